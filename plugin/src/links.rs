//! The table of links in `holdfast status`.

use std::collections::BTreeMap;

use status::network::NetworkReport;
use status::text::listed;

use crate::table::Table;

/// One row for all links that have the same role, transport and reason, so that a large cluster has few rows.
pub(crate) fn link_table(network: &NetworkReport) -> Table {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for link in &network.links {
        // The details of a failure can name the peer. They are in the JSON.
        let key = (&link.role, link.transport.to_string(), link.reason.as_deref().unwrap_or("-"));
        groups.entry(key).or_default().push(link.peer());
    }
    let mut table = Table::new(&["LINKS TO", "TRANSPORT", "WHY NOT RDMA", "PEERS"]);
    for ((role, transport, reason), mut peers) in groups {
        peers.dedup();
        table.row([role.clone(), transport, reason.to_owned(), listed(peers)]);
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn links_are_grouped_by_role_transport_and_reason() {
        let links = [("a", "rdma", None), ("b", "tcp", Some("lost")), ("c", "rdma", None)].map(|(node, transport, reason)| {
            json!({"role": "agent", "node": node, "transport": transport, "reason": reason, "tcp_bytes": 0, "rdma_bytes": 0})
        });
        let network = serde_json::from_value(json!({"links": links})).expect("a valid report");
        let text = super::link_table(&network).to_string();
        let rows: Vec<_> =
            text.lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows[1..], ["agent rdma - a, c", "agent tcp lost b"]);
    }
}
