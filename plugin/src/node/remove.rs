//! `holdfast node remove`: gives up stopped nodes, with or without disks.

use admin_api::routes::SESSIONS;
use anyhow::{Context, bail, ensure};
use status::SessionReport;
use status::admin::{AdminAnswer, AdminRequest, NodeIntent, NodeReport, NodeState, NodeUpdate};
use status::cache::DropRequest;
use status::members::{Member, MemberRole, SILENT_SECONDS};

use super::{NO_NODES, intend, print_states, refreshed, update};
use crate::output::{note, print_line};
use crate::server::Server;
use crate::text::escaped;

/// Removes the nodes with these names. `all` lists the storage nodes.
pub(super) async fn run(server: &Server, names: &[String], all: &[NodeReport]) -> anyhow::Result<()> {
    let storage: Vec<NodeReport> = all.iter().filter(|node| names.contains(&node.name)).cloned().collect();
    if let Some(node) = storage.iter().find(|node| node.online) {
        bail!(
            "node {} is still online; run `holdfast node drain --wait` for it, stop its agent, and try again",
            escaped(&node.name)
        );
    }
    let others: Vec<&String> =
        names.iter().filter(|name| storage.iter().all(|node| node.name != **name)).collect();
    ensure!(!all.is_empty(), NO_NODES);
    // Giving up disks is urgent, and must work while a metadata partition is down.
    let sessions = match sessions(server).await {
        Err(_) if others.is_empty() => Vec::new(),
        sessions => sessions?,
    };
    if !others.is_empty() {
        let members = members(server).await?;
        for name in &others {
            check_stopped(server, name, &members, &sessions).await?;
        }
    }

    let removal =
        |name: &String| NodeUpdate { name: name.clone(), zone: None, intent: Some(NodeIntent::Remove) };
    let storage = refreshed(&update(server, names.iter().map(removal).collect()).await?, storage);
    let (removed, refused): (Vec<_>, Vec<_>) =
        storage.into_iter().partition(|node| node.state == NodeState::Removed);
    print_states(server, &removed)?;
    if let Some(first) = refused.first() {
        // The leader drains a node that it cannot remove yet.
        let was_active = |node: &&NodeReport| {
            all.iter().any(|before| before.name == node.name && before.state == NodeState::Active)
        };
        let stay = refused.iter().filter(was_active).cloned().collect();
        intend(server, stay, NodeIntent::Stay).await.context("cannot withdraw a refused removal")?;
        bail!(
            "the leader cannot confirm yet that node {} is down; try again in a minute",
            escaped(&first.name)
        );
    }
    if !others.is_empty()
        && let Some(member) = members(server).await?.iter().find(|member| others.contains(&&member.node))
    {
        bail!(
            "node {} has returned, or the metadata leader runs an older release; stop the node or finish the upgrade",
            escaped(&member.node)
        );
    }
    others.iter().try_for_each(|name| print_line(escaped(&format!("{name}: removed"))))?;
    for SessionReport { id, node, .. } in
        sessions.iter().filter(|one| names.contains(&one.node) && may_stay(one))
    {
        let evict = server.command(&format!("session evict {id}"));
        note(escaped(&format!(
            "session {id} of {node} may have unsynced writes, so it stays until another node needs its files; {evict} ends it now"
        )));
    }
    Ok(())
}

async fn sessions(server: &Server) -> anyhow::Result<Vec<SessionReport>> {
    let text = server.get(SESSIONS).await.context("cannot list the sessions")?;
    serde_json::from_str(&text).context("cannot parse the session list")
}

/// The processes that a removal applies to. A metadata replica leaves in another way.
async fn members(server: &Server) -> anyhow::Result<Vec<Member>> {
    let overview = server.overview().await?;
    Ok(overview.members().filter(|member| member.role != MemberRole::Metadata).cloned().collect())
}

/// Checks that a node without disks is known and silent. The server would accept any name.
async fn check_stopped(
    server: &Server,
    name: &str,
    members: &[Member],
    sessions: &[SessionReport],
) -> anyhow::Result<()> {
    let of_members = members.iter().filter(|member| member.node == name).map(|member| member.silent);
    let of_sessions = sessions.iter().filter(|session| session.node == name).map(is_silent);
    let mut silent: Vec<bool> = of_members.chain(of_sessions).collect();
    if silent.is_empty() {
        // The leader may remember only its cache, and then fails to empty it. It refuses an unknown name.
        let request = AdminRequest::DropCache(DropRequest { volume: None, node: Some(name.to_owned()) });
        if let Ok(AdminAnswer::CacheDropped { nodes }) = server.ask(request).await {
            silent.extend(nodes.iter().map(|node| node.error.is_some()));
        }
    }
    let name = escaped(name);
    ensure!(
        !silent.is_empty(),
        "node {name} not found; `holdfast node list` shows the storage nodes, and `holdfast session list` those with mounts"
    );
    ensure!(
        !silent.contains(&false),
        "node {name} is still online; stop it, and try again after {SILENT_SECONDS} s"
    );
    Ok(())
}

fn is_silent(session: &SessionReport) -> bool {
    session.silent_seconds.is_some_and(|seconds| seconds > SILENT_SECONDS)
}

/// Whether the leader keeps a silent session, because its mount may have accepted writes.
fn may_stay(session: &SessionReport) -> bool {
    is_silent(session) && (!session.shared || session.write_leases > 0)
}
