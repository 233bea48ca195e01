//! `holdfast conflict`: the changes that have lost in two-way replication.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::conflict::{ConflictAction, ConflictPage, ConflictReport, ConflictRequest, ConflictSide};

use crate::args::{ConflictArgs, ConflictWhat, KeepArg};
use crate::confirm::Question;
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{count, escaped, time};

/// Runs a subcommand of `conflict`.
pub fn run(args: &ConflictArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?
        .block_on(handle(&server, args.volume.as_deref(), &args.what))
        .map(|()| ExitCode::SUCCESS)
}

async fn handle(server: &Server, volume: Option<&str>, what: &ConflictWhat) -> anyhow::Result<()> {
    match what {
        ConflictWhat::List { json: true } => print_json(&list(server, volume).await?),
        ConflictWhat::List { json: false } => print(listing(&list(server, volume).await?)),
        ConflictWhat::Show { id, json } => {
            let conflict = ask_one(server, volume, ConflictAction::Show { id: *id }).await?;
            if *json { print_json(&conflict) } else { print(details(&conflict)) }
        }
        ConflictWhat::Resolve { ids, all, keep, delete_tree, yes } => {
            let listed = if *all { list(server, volume).await? } else { Vec::new() };
            let listed = listed.iter().map(|conflict| (Some(conflict.volume.as_str()), conflict.id));
            let conflicts: Vec<_> = ids.iter().map(|id| (volume, *id)).chain(listed).collect();
            if !conflicts.is_empty() {
                let deleted = if *keep == KeepArg::Loser { "winning" } else { "losing" };
                let number = count(conflicts.len() as u64, "conflict");
                Question::new(format!(
                    "Resolve {number} and delete the {deleted} versions at both sites? This cannot be undone."
                ))
                .ask(*yes)?;
            }
            resolve(server, &conflicts, *keep == KeepArg::Loser, *delete_tree).await
        }
    }
}

/// Resolves conflicts, given by volume and ID. One that is refused does not keep the others from being resolved.
async fn resolve(
    server: &Server,
    conflicts: &[(Option<&str>, u64)],
    keep_loser: bool,
    delete_tree: bool,
) -> anyhow::Result<()> {
    let mut failures = 0;
    for &(volume, id) in conflicts {
        match ask_one(server, volume, ConflictAction::Resolve { id, keep_loser, delete_tree }).await {
            Ok(conflict) => {
                let ConflictSide { site, path, .. } =
                    if keep_loser { conflict.loser } else { conflict.winner };
                print_line(escaped(&format!("resolved conflict {id} on {path} in favor of {site}")))?;
            }
            Err(error) if conflicts.len() == 1 => return Err(error),
            Err(error) => {
                note(format!("conflict {id}: {error:#}"));
                failures += 1;
                // Stops if the server is gone, and not just this conflict refused. The page after the last volume is empty.
                ask(server, volume, ConflictAction::List { cursor: Some((u32::MAX, 0)) }).await?;
            }
        }
    }
    ensure!(failures == 0, "could not resolve {failures} of {} conflicts", conflicts.len());
    Ok(())
}

async fn ask(server: &Server, volume: Option<&str>, action: ConflictAction) -> anyhow::Result<ConflictPage> {
    match server
        .ask(AdminRequest::Conflict(ConflictRequest { volume: volume.map(Into::into), action }))
        .await?
    {
        AdminAnswer::Conflicts(page) => Ok(page),
        _ => bail!(UNEXPECTED),
    }
}

async fn ask_one(
    server: &Server,
    volume: Option<&str>,
    action: ConflictAction,
) -> anyhow::Result<ConflictReport> {
    ask(server, volume, action).await?.conflicts.pop().context(UNEXPECTED)
}

async fn list(server: &Server, volume: Option<&str>) -> anyhow::Result<Vec<ConflictReport>> {
    let mut page = ask(server, volume, ConflictAction::List { cursor: None }).await?;
    let mut conflicts = page.conflicts;
    while page.next.is_some() {
        page = ask(server, volume, ConflictAction::List { cursor: page.next }).await?;
        conflicts.extend(page.conflicts);
    }
    conflicts.sort_by_key(|conflict| (conflict.winner.time, conflict.id));
    Ok(conflicts)
}

fn listing(conflicts: &[ConflictReport]) -> String {
    let mut table = Table::new(&["ID", "VOLUME", "KIND", "WINNER", "TIME", "PATH"]);
    for ConflictReport { id, volume, kind, winner, .. } in conflicts.iter().cloned() {
        table.row([id.to_string(), volume, kind, winner.site, time(winner.time), winner.path]);
    }
    table.to_string()
}

fn details(conflict: &ConflictReport) -> String {
    let ConflictReport { volume, kind, explanation, winner, loser, kept, .. } = conflict;
    let side = |side: &ConflictSide| {
        escaped(&format!("{} {} {} at {}", side.site, side.change, side.path, time(side.time)))
    };
    let kept =
        kept.as_deref().unwrap_or("nothing at this site; the losing change has no content, or was skipped");
    format!(
        "Volume: {volume}\nKind:   {kind} ({explanation})\nWinner: {}\nLoser:  {}\nKept:   {kept}\n",
        side(winner),
        side(loser)
    )
}
