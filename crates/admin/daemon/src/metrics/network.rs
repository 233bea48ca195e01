//! Metrics of the connections of a process, by transport.

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use status::network::NetworkReport;

use super::Labels;

pub(super) fn register(registry: &mut Registry, report: &NetworkReport) {
    let [links, accepted] = std::array::from_fn(|_| Family::<Labels, Gauge>::default());
    for link in &report.links {
        let labels = [
            ("peer_role", link.role.clone()),
            ("peer", link.peer().to_owned()),
            ("transport", link.transport.to_string()),
            ("reason", link.reason.clone().unwrap_or_default()),
        ];
        links.get_or_create(&labels.map(|(name, value)| (name.to_owned(), value)).into()).inc();
    }
    let [sent, received] = std::array::from_fn(|_| Family::<Labels, Counter>::default());
    for (name, transport) in [("tcp", report.tcp), ("rdma", report.rdma)] {
        let labels = vec![("transport".to_owned(), name.to_owned())];
        accepted.get_or_create(&labels).set(transport.accepted as i64);
        sent.get_or_create(&labels).inc_by(transport.sent_bytes);
        received.get_or_create(&labels).inc_by(transport.received_bytes);
    }
    registry.register("rpc_links", "Links to a server, with the reason if they do not use RDMA", links);
    registry.register("rpc_accepted_connections", "Open connections from other processes", accepted);
    registry.register_with_unit("rpc_sent", "Bytes of requests and responses sent", Unit::Bytes, sent);
    let help = "Bytes of requests and responses received";
    registry.register_with_unit("rpc_received", help, Unit::Bytes, received);
    let help = "RDMA connections to servers that failed while TCP kept working";
    registry.register("rdma_fallbacks", help, ConstCounter::new(report.rdma_fallbacks));
    let locked = ConstGauge::new(report.rdma_locked_bytes as i64);
    registry.register_with_unit("rdma_locked", "Memory locked for RDMA buffers", Unit::Bytes, locked);
}
