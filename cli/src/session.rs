//! `holdfast session`: lists the sessions of mounted volumes, and evicts the session of a failed node.

use std::process::ExitCode;

use anyhow::Context;
use daemon::admin_client::OldServer;
use daemon::routes::{EVICT, SESSIONS, V1};
use daemon::runtime::on_this_thread;
use status::admin::AdminAnswer;
use status::api::Eviction;
use status::text::span;
use status::{LateCause, SessionReport};

use crate::args::{SessionArgs, SessionWhat};
use crate::confirm::Question;
use crate::output::{print, print_line};
use crate::server::{Server, print_json};
use crate::table::Table;

/// Lists the sessions, or ends one.
pub fn run(args: &SessionArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let text = runtime.block_on(server.get(SESSIONS)).context("cannot list the sessions")?;
    let sessions: Vec<SessionReport> =
        serde_json::from_str(&text).context("cannot parse the session list")?;
    match &args.what {
        // The response is not parsed: a newer server may report fields that this binary does not know.
        SessionWhat::List { json: true, .. } => print_line(admin_api::exact::add(&text))?,
        SessionWhat::List { .. } => {
            print(
                runtime
                    .block_on(server.with_claims(table(&sessions), sessions.iter().map(|one| &one.volume)))?,
            )?;
            if sessions.iter().any(|session| !session.late.is_empty()) {
                print_line("\nMounts that have kept others waiting in the last 10 minutes:")?;
                print(late(&sessions))?;
            }
            if sessions.iter().any(|session| !session.contended.is_empty()) {
                print_line("\nContended in the last seconds, and therefore not cached:")?;
                print(contended(&sessions))?;
            }
        }
        SessionWhat::Show { id, json: true } => print_json(find(&sessions, id)?)?,
        SessionWhat::Show { id, json: false } => print(table(std::slice::from_ref(find(&sessions, id)?)))?,
        SessionWhat::Evict { id, yes, .. } => {
            let session = find(&sessions, id)?;
            question(session).ask(*yes)?;
            runtime.block_on(evict(&server, session))?;
            if session.node.ends_with(identity::GATEWAY_SUFFIX) {
                print_line(format_args!("{id}: evicted; if {} is running, it restarts", session.node))?;
                return Ok(ExitCode::SUCCESS);
            }
            let next =
                if server.kubernetes().is_some() { "delete its pods" } else { "restart `holdfast up`" };
            print_line(format_args!(
                "{id}: evicted; {next} on {} to mount the volume there again",
                session.node
            ))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn find<'a>(sessions: &'a [SessionReport], id: &str) -> anyhow::Result<&'a SessionReport> {
    let found = sessions.iter().find(|session| session.id == id);
    found.with_context(|| format!("session {id} not found; `holdfast session list` shows the open sessions"))
}

async fn evict(server: &Server, SessionReport { id, node, .. }: &SessionReport) -> anyhow::Result<()> {
    let request = Eviction { id: id.clone(), node: Some(node.clone()) };
    match server.call::<AdminAnswer>(&format!("{V1}sessions/evict"), &request).await {
        Err(error) if error.is::<OldServer>() => {
            server.post(&format!("{EVICT}{id}"), String::new()).await.map(drop)
        }
        answer => answer.map(drop),
    }
}

fn table(sessions: &[SessionReport]) -> Table {
    let mut table =
        Table::new(&["SESSION", "VOLUME", "NODE", "SHARED", "LAST SEEN", "READ LEASES", "WRITE LEASES"]);
    for session in sessions {
        table.row([
            session.id.clone(),
            session.volume.clone(),
            format!("{}{}", session.node, if session.gateway_locks { " (locks)" } else { "" }),
            if session.shared { "yes" } else { "no" }.to_string(),
            session.silent_seconds.map_or("-".to_string(), |seconds| format!("{seconds} s ago")),
            session.read_leases.to_string(),
            session.write_leases.to_string(),
        ]);
    }
    table
}

fn late(sessions: &[SessionReport]) -> Table {
    let mut table = Table::new(&["SESSION", "NODE", "WAITED", "CAUSE", "STATE", "FILE"]);
    for holder in sessions.chunk_by(|a, b| a.volume == b.volume).flat_map(|of_volume| &of_volume[0].late) {
        let cause = match holder.cause {
            LateCause::Silent => "no response",
            LateCause::Stuck => "cannot flush",
            LateCause::Flushing => "slow flush",
        };
        let ago = holder.ended_seconds_ago.map(|seconds| format!(" {} ago", span(seconds)));
        let file = match (&holder.path, holder.ino) {
            (Some(path), _) => path.clone(),
            (None, 0) => "(any)".to_string(),
            (None, ino) => format!("(removed, inode {ino})"),
        };
        table.row([
            holder.session.clone(),
            holder.node.clone(),
            span(holder.seconds),
            cause.to_string(),
            format!("{}{}", holder.state(), ago.unwrap_or_default()),
            file,
        ]);
    }
    table
}

fn contended(sessions: &[SessionReport]) -> Table {
    let mut table = Table::new(&["VOLUME", "RECALLS", "FILE"]);
    for of_volume in sessions.chunk_by(|a, b| a.volume == b.volume) {
        for file in &of_volume[0].contended {
            let path =
                file.path.as_ref().map_or_else(|| format!("(removed, inode {})", file.ino), String::clone);
            table.row([of_volume[0].volume.clone(), file.recalls.to_string(), path]);
        }
    }
    table
}

/// The question before an eviction.
fn question(SessionReport { id, volume, node, silent_seconds, .. }: &SessionReport) -> Question {
    let heard = silent_seconds.map_or(String::new(), |seconds| format!(" (last seen {seconds} s ago)"));
    let effect = "Applications on that node will get errors and lose unsynced writes.";
    Question::new(format!("Evict {node}{heard} from volume {volume}? {effect}"))
        .required(&format!("evict session {id}"))
}
