//! `holdfast node`: lists storage nodes, and tells the cluster what is planned for them.

mod access;
mod remove;
mod stretch;

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest, NodeIntent, NodeReport, NodeState, NodeUpdate};
use types::Feature;

use crate::args::{NodeArgs, NodeWhat};
use crate::job::Watch;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::escaped;

/// Runs a subcommand of `node`.
pub fn run(args: &NodeArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        let all = update(&server, Vec::new()).await?;
        match &args.what {
            NodeWhat::List { revoked: true, json } | NodeWhat::Revoked { json } => {
                access::list(&server, *json).await
            }
            NodeWhat::Show { node, json } => {
                let found = select(&all, std::slice::from_ref(node))?;
                if *json { print_json(&found[0]) } else { print(node_table(&found)) }
            }
            NodeWhat::List { json: true, .. } => print_json(&all),
            NodeWhat::List { json: false, .. } => {
                if all.is_empty() {
                    note(NO_NODES);
                }
                print(node_table(&all))
            }
            NodeWhat::Drain { nodes, wait } => {
                let mut nodes = intend(&server, select(&all, nodes)?, NodeIntent::Drain).await?;
                if *wait {
                    nodes = drained(&server, nodes).await?;
                }
                print_states(&server, &nodes)
            }
            NodeWhat::Undrain { nodes } => {
                print_states(&server, &intend(&server, select(&all, nodes)?, NodeIntent::Stay).await?)
            }
            NodeWhat::Remove { nodes } => remove::run(&server, nodes, &all).await,
            NodeWhat::Stretch(args) => stretch::run(&server, args).await,
            NodeWhat::Revoke { nodes } => access::revoke(&server, nodes, &all).await,
            NodeWhat::Admit { nodes } => access::admit(&server, nodes).await,
            NodeWhat::Set { node, zone } | NodeWhat::Zone { node, zone } => {
                if all.iter().all(|known| known.name != *node) {
                    check_client(&server, node).await?;
                }
                if zone != "none" && zone.eq_ignore_ascii_case("none") {
                    note(format_args!(
                        "{zone} is taken as the name of a zone; to remove the zone, write none"
                    ));
                }
                let stored = if zone == "none" { String::new() } else { zone.clone() };
                update(&server, vec![NodeUpdate { name: node.clone(), zone: Some(stored), intent: None }])
                    .await?;
                print_line(escaped(&format!("{node}: zone set to {zone}")))
            }
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

const NO_NODES: &str = "there are no storage nodes; on one machine, use `holdfast disk` instead";

async fn update(server: &Server, nodes: Vec<NodeUpdate>) -> anyhow::Result<Vec<NodeReport>> {
    match server.ask(AdminRequest::UpdateNodes { nodes }).await? {
        AdminAnswer::Nodes { nodes } => Ok(nodes),
        _ => bail!(UNEXPECTED),
    }
}

/// The nodes with these names. The server would ignore a misspelled one.
fn select(all: &[NodeReport], names: &[String]) -> anyhow::Result<Vec<NodeReport>> {
    let hint = if all.is_empty() { NO_NODES } else { "`holdfast node list` shows the storage nodes" };
    let find = |name: &String| {
        let found = all.iter().find(|node| node.name == *name).cloned();
        found.with_context(|| format!("node {} not found; {hint}", escaped(name)))
    };
    names.iter().map(find).collect()
}

/// Checks that a node without disks can be given a zone. The server would accept a misspelled name.
async fn check_client(server: &Server, node: &str) -> anyhow::Result<()> {
    let overview = server.overview().await?;
    ensure!(
        overview.members().any(|member| member.node == node),
        "node {} not found; `holdfast node list` shows the storage nodes, and any other node must be connected",
        escaped(node)
    );
    let level = overview.report.and_then(|report| report.metadata).map(|metadata| metadata.feature_level);
    ensure!(
        level.is_none_or(|level| Feature::Locality.is_in(level)),
        "cannot set the zone of a node without disks during an upgrade; finish the upgrade and try again"
    );
    Ok(())
}

/// Sets the intent of all nodes in one request, and returns their new reports.
async fn intend(
    server: &Server,
    nodes: Vec<NodeReport>,
    intent: NodeIntent,
) -> anyhow::Result<Vec<NodeReport>> {
    let change = |node: &NodeReport| NodeUpdate { name: node.name.clone(), zone: None, intent: Some(intent) };
    Ok(refreshed(&update(server, nodes.iter().map(change).collect()).await?, nodes))
}

/// The reports of `nodes` in `all`. A node that is no longer listed has no disks left.
fn refreshed(all: &[NodeReport], nodes: Vec<NodeReport>) -> Vec<NodeReport> {
    let refresh = |old: NodeReport| match all.iter().find(|node| node.name == old.name) {
        Some(node) => node.clone(),
        None => NodeReport { state: NodeState::Removed, message: None, ..old },
    };
    nodes.into_iter().map(refresh).collect()
}

/// Waits until all of the nodes may be stopped.
async fn drained(server: &Server, mut nodes: Vec<NodeReport>) -> anyhow::Result<Vec<NodeReport>> {
    let mut watch = Watch::start();
    loop {
        let is_pending = |node: &&NodeReport| !matches!(node.state, NodeState::Drained | NodeState::Removed);
        let pending: Vec<&NodeReport> = nodes.iter().filter(is_pending).collect();
        if let Some(node) = pending.iter().find(|node| node.state == NodeState::Active) {
            bail!("the drain of node {} was canceled; do not stop the node", escaped(&node.name));
        }
        let Some(first) = pending.first() else { return Ok(nodes) };
        watch.line.show(&format!("{} of {} nodes drained", nodes.len() - pending.len(), nodes.len()));
        watch.explain(first.message.as_ref().map(|why| format!("{}: {why}", first.name)));
        let all = watch.poll(async || update(server, Vec::new()).await).await;
        nodes = refreshed(&all.context("lost track of the drain, which continues in the background")?, nodes);
    }
}

fn print_states(server: &Server, nodes: &[NodeReport]) -> anyhow::Result<()> {
    for NodeReport { name, state, message, .. } in nodes {
        let next = match state {
            NodeState::Draining => {
                format!("; do not stop it until {} shows it as drained", server.command("node list"))
            }
            NodeState::Drained => {
                format!(
                    "; you can stop it; if it returns, run {}",
                    server.command(&format!("node undrain {name}"))
                )
            }
            NodeState::Removed => format!("; {} shows the progress of the rebuild", server.command("status")),
            NodeState::Active | NodeState::Unknown => String::new(),
        };
        let message = message.as_ref().map_or(String::new(), |message| format!(" ({message})"));
        print_line(escaped(&format!("{name}: {state}{message}{next}")))?;
    }
    Ok(())
}

/// Formats storage nodes as a table.
pub fn node_table(nodes: &[NodeReport]) -> Table {
    let mut table = Table::new(&["NODE", "ZONE", "STATE", "ONLINE", "DISKS", "HAS DATA", "MESSAGE"]);
    let yes_no = |is: bool| if is { "yes" } else { "no" }.to_string();
    for node in nodes {
        table.row([
            node.name.clone(),
            if node.zone.is_empty() { "-".to_string() } else { node.zone.clone() },
            node.state.to_string(),
            yes_no(node.online),
            node.disks.len().to_string(),
            yes_no(node.has_data),
            node.message.clone().unwrap_or_default(),
        ]);
    }
    table
}
