//! `holdfast session`: lists the sessions of mounted volumes, and evicts the session of a failed node.

use std::process::ExitCode;

use admin_api::routes::{EVICT, SESSIONS, V1};
use anyhow::Context;
use local_server::admin_client::OldServer;
use local_server::runtime::on_this_thread;
use status::admin::AdminAnswer;
use status::api::Eviction;
use status::text::{count, span};
use status::volume::AVAILABLE;
use status::{LateCause, LateHolderReport, SessionReport};

use crate::args::{SessionArgs, SessionWhat};
use crate::confirm::Question;
use crate::output::{print, print_line};
use crate::server::{Server, print_json};
use crate::table::Table;
use crate::volume::{limit, limited, or_available};

/// Lists the sessions, or ends one.
pub fn run(args: &SessionArgs) -> anyhow::Result<ExitCode> {
    let (server, runtime) = (Server::of(&args.server)?, on_this_thread()?);
    let volume = match &args.what {
        SessionWhat::List { volume, .. } => runtime.block_on(limit(&server, volume.as_deref()))?,
        SessionWhat::Show { id, .. } | SessionWhat::Evict { id, .. } => {
            id.split_once('/').map(|(volume, _)| volume.to_owned())
        }
    };
    let mut text = String::new();
    let full = runtime.block_on(async {
        text = server.get(&limited(SESSIONS, volume.as_deref())).await.context("cannot list the sessions")?;
        serde_json::from_str::<Vec<SessionReport>>(&text).context("cannot parse the session list")
    });
    let may_lack = matches!(args.what, SessionWhat::List { volume: None, json: false });
    let route = limited(SESSIONS, Some(AVAILABLE));
    let (mut sessions, outcome) = runtime.block_on(or_available(full, may_lack, server.fetch(&route)))?;
    let listed = sessions.len();
    sessions.retain(|session| volume.as_ref().is_none_or(|volume| *volume == session.volume));
    match &args.what {
        // The response is not parsed: a newer server may report fields that this binary does not know.
        SessionWhat::List { json: true, .. } if sessions.len() == listed => {
            print_line(admin_api::exact::add(&text))?
        }
        SessionWhat::List { json: true, .. } => print_json(&sessions)?,
        SessionWhat::List { .. } => {
            print(
                runtime
                    .block_on(server.with_claims(table(&sessions), sessions.iter().map(|one| &one.volume)))?,
            )?;
            if sessions.iter().any(|session| !session.late.is_empty()) {
                print_line("\nMounts that have kept others waiting in the last 10 minutes:")?;
                print(late(&sessions))?;
            }
            if late_holders(&sessions).any(|holder| !holder.stalled.is_empty()) {
                print_line("\nFiles whose last writes those mounts have not stored:")?;
                print(stalled(&sessions))?;
            }
            if sessions.iter().any(|session| !session.contended.is_empty()) {
                print_line("\nContended in the last seconds, and therefore not cached:")?;
                print(contended(&sessions))?;
            }
            outcome?;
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

/// The late holders of all volumes. Each session repeats those of its volume.
pub(crate) fn late_holders(sessions: &[SessionReport]) -> impl Iterator<Item = &LateHolderReport> {
    sessions.chunk_by(|a, b| a.volume == b.volume).flat_map(|of_volume| &of_volume[0].late)
}

fn file_name(path: Option<&String>, ino: u64) -> String {
    match (path, ino) {
        (Some(path), _) => path.clone(),
        (None, 0) => "(any)".to_string(),
        (None, ino) => format!("(removed, inode {ino})"),
    }
}

fn stalled(sessions: &[SessionReport]) -> Table {
    let mut table = Table::new(&["SESSION", "NODE", "STATE", "FILE"]);
    for holder in late_holders(sessions).filter(|holder| !holder.stalled.is_empty()) {
        let more = holder.stalled_files.saturating_sub(holder.stalled.len() as u64);
        let named = holder.stalled.iter().map(|file| file_name(file.path.as_ref(), file.ino));
        for file in named.chain((more > 0).then(|| format!("(and {more} more)"))) {
            table.row([holder.session.clone(), holder.node.clone(), holder.state().to_string(), file]);
        }
    }
    table
}

fn late(sessions: &[SessionReport]) -> Table {
    let mut table = Table::new(&["SESSION", "NODE", "WAITED", "CAUSE", "STATE", "FILE"]);
    for holder in late_holders(sessions) {
        let cause = match holder.cause {
            LateCause::Silent => "no response",
            LateCause::Stuck => "cannot flush",
            LateCause::Flushing => "slow flush",
        };
        let ago = holder.ended_seconds_ago.map(|seconds| format!(" {} ago", span(seconds)));
        let file = file_name(holder.path.as_ref(), holder.ino);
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
            let path = file_name(file.path.as_ref(), file.ino);
            table.row([of_volume[0].volume.clone(), file.recalls.to_string(), path]);
        }
    }
    table
}

/// The question before an eviction.
fn question(SessionReport { id, volume, node, silent_seconds, late, .. }: &SessionReport) -> Question {
    let heard = silent_seconds.map_or(String::new(), |seconds| format!(" (last seen {seconds} s ago)"));
    let effect = "Applications on that node will get errors and lose unsynced writes.";
    let stalled = late
        .iter()
        .find(|holder| holder.session == *id && holder.outcome.is_none() && holder.stalled_files > 0);
    let stalled = stalled.map_or(String::new(), |holder| {
        format!(" It has such writes to {}.", count(holder.stalled_files, "file"))
    });
    Question::new(format!("Evict {node}{heard} from volume {volume}? {effect}{stalled}"))
        .required(&format!("evict session {id}"))
}
