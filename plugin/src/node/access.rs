//! `holdfast node revoke`, `admit` and `revoked`.

use anyhow::bail;
use status::access::{AccessRequest, RefusedNode};
use status::admin::{AdminAnswer, AdminRequest, NodeReport, NodeState};

use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{escaped, time};

async fn send(server: &Server, request: AccessRequest) -> anyhow::Result<Vec<RefusedNode>> {
    match server.ask(AdminRequest::Access(request)).await? {
        AdminAnswer::RefusedNodes { nodes } => Ok(nodes),
        _ => bail!(UNEXPECTED),
    }
}

/// Revokes nodes. `storage` lists the storage nodes.
pub async fn revoke(server: &Server, names: &[String], storage: &[NodeReport]) -> anyhow::Result<()> {
    let refused = send(server, AccessRequest::Revoke { nodes: names.to_vec() }).await?;
    for RefusedNode { name, seen, .. } in refused.iter().filter(|node| names.contains(&node.name)) {
        let state = storage.iter().find(|node| node.name == *name && node.has_data).map(|node| node.state);
        let next = match state {
            Some(NodeState::Active | NodeState::Draining | NodeState::Drained) => {
                let remove = server.command(&format!("node remove {name}"));
                format!("; its disks go offline, and {remove} then starts the rebuild")
            }
            None if !seen && storage.iter().all(|node| node.name != *name) => {
                "; no node of this name has connected recently, so check the spelling".to_owned()
            }
            _ => String::new(),
        };
        print_line(escaped(&format!("{name}: revoked{next}")))?;
    }
    Ok(())
}

/// Accepts nodes again.
pub async fn admit(server: &Server, names: &[String]) -> anyhow::Result<()> {
    let refused = send(server, AccessRequest::List).await?;
    if let Some(name) = names.iter().find(|name| refused.iter().all(|node| node.name != **name)) {
        bail!(
            "node {} is not refused; {} lists those that are",
            escaped(name),
            server.command("node revoked")
        );
    }
    send(server, AccessRequest::Admit { nodes: names.to_vec() }).await?;
    names.iter().try_for_each(|name| print_line(escaped(&format!("{name}: admitted"))))
}

/// Lists the refused nodes.
pub async fn list(server: &Server, json: bool) -> anyhow::Result<()> {
    let refused = send(server, AccessRequest::List).await?;
    if json {
        return print_json(&refused);
    }
    if refused.is_empty() {
        note("no node is refused");
    }
    let mut table = Table::new(&["NODE", "REASON", "SINCE", "BY"]);
    for node in refused {
        table.row([node.name, node.reason.to_string(), time(node.since), node.by]);
    }
    print(table)
}
