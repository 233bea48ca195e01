//! `holdfast backup restore-all`: restores all claims of some namespaces, or everything in the backups.
//!
//! The command keeps no state. A repeated one reads from the claims, or from the leader's records, what its predecessor has begun.
//!
//! | module | has |
//! |---|---|
//! | `selection` | which backup each claim gets, or why it gets none |
//! | `destination` | beginning and following the restores, on Kubernetes and elsewhere |

mod destination;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use backup_format::order;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use status::text::listed;
use status::volume_backup::{BackedUpVolume, BackupEntry, BackupList, Search};
use types::ByteSize;

use self::destination::{Begun, Destination};
use super::choice::{is_within_a_series, search};
use super::source::Source;
use super::warn;
use crate::args::RestoreAllArgs;
use crate::job::Watch;
use crate::output::{print, print_line};
use crate::server::{Server, print_json};
use crate::table::Table;
use crate::text::{count, time};

/// How many backups are checked and begun at once.
const PARALLEL: usize = 8;

/// What has become of a claim or a volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    Restored,
    Restoring,
    Planned,
    Skipped,
    NoBackup,
    Failed,
}

impl State {
    fn text(self) -> &'static str {
        match self {
            State::Restored => "restored",
            State::Restoring => "restoring",
            State::Planned => "to restore",
            State::Skipped => "skipped",
            State::NoBackup => "without a backup",
            State::Failed => "failed",
        }
    }

    fn is_failure(self) -> bool {
        matches!(self, State::NoBackup | State::Failed)
    }
}

/// A claim or, outside Kubernetes, a volume.
#[derive(Debug, Serialize)]
struct Item<'a> {
    /// Its name in the backup.
    name: String,
    state: State,
    backup: Option<String>,
    taken: Option<u64>,
    used_bytes: Option<u64>,
    /// Why it is not restored, or what is unusual about its backup.
    note: Option<String>,
    /// The backup that was chosen for it.
    #[serde(skip)]
    source: Option<(&'a BackupEntry, &'a BackedUpVolume)>,
    #[serde(skip)]
    begun: Option<Begun>,
}

impl Item<'_> {
    fn end(&mut self, state: State, note: String) {
        (self.state, self.note) = (state, Some(note));
    }

    fn show_source(&mut self, backup: &BackupEntry, volume: &BackedUpVolume) {
        (self.backup, self.taken, self.used_bytes) =
            (Some(backup.id.clone()), Some(backup.taken), Some(volume.used_bytes));
    }
}

/// Returns whether everything was restored, or would be.
pub(super) async fn run(server: &Server, source: &Source, args: &RestoreAllArgs) -> anyhow::Result<bool> {
    let (at, since) = (args.at.map(|at| at.0), args.since.map(|since| since.0));
    ensure!(at.is_none() || since <= at, "--since is later than --at, so no backup can match");
    ensure!(
        args.claim.to_namespace.is_none() || args.only.len() == 1,
        "with --to-namespace, name the one namespace whose claims go there"
    );
    let destination = Destination::open(server, source, args).await?;
    let noun = if server.kubernetes().is_some() { "claim" } else { "volume" };
    // An outdated label must not cause a claim to be left out.
    let wanted = Search {
        namespaces: args.only.clone(),
        thorough: true,
        depth: Some(1),
        until: at,
        ..Search::default()
    };
    let found = search(source, wanted).await?;
    let is_all_read = check_problems(&found)?;
    let scope =
        selection::Scope { by_claim: server.kubernetes().is_some(), namespaces: &args.only, at, since };
    let items = selection::select(&found.backups, &scope);
    let list = source.command("list");
    let absent =
        listed(args.only.iter().filter(|namespace| !selection::has_namespace(&found.backups, namespace)));
    ensure!(
        absent.is_empty(),
        "there is no backup of a claim in namespace {absent}; {list} shows the backups"
    );
    ensure!(!items.is_empty(), "there is no backup to restore; {list} shows the backups");

    let mut items = begin(&destination, items, noun).await;
    if !args.dry_run && !args.no_wait {
        wait(&destination, &mut items, noun).await?;
    }
    if args.json {
        print_json(&items)?;
    } else {
        print(table(&items, noun))?;
        print_line(format_args!("\n{}", summary(&items, noun)))?;
    }
    if !args.dry_run && items.iter().any(|item| item.state == State::Failed) {
        warn("repeat the command once the causes are solved; it restores nothing twice");
    }
    Ok(is_all_read && !items.iter().any(|item| item.state.is_failure()))
}

/// Returns `false` if nothing is known about the claims of a series, because none of its backups can be read.
fn check_problems(found: &BackupList) -> anyhow::Result<bool> {
    let (known, mut is_all_read) = (BTreeSet::from_iter(found.backups.iter().map(order::series)), true);
    for problem in &found.problems {
        if !is_within_a_series(problem) {
            bail!(
                "cannot tell which backups there are: {problem}; solve that, or choose a target with --target"
            );
        }
        warn(problem);
        let series = problem.subject.as_deref().and_then(|id| id.split('-').next());
        is_all_read &= series.is_some_and(|series| known.contains(series));
    }
    Ok(is_all_read)
}

/// Begins the restores. The volumes of one backup belong together, so either all of them begin, or none.
async fn begin<'a>(destination: &Destination<'_>, items: Vec<Item<'a>>, noun: &str) -> Vec<Item<'a>> {
    let (total, mut all, mut groups) = (items.len(), Vec::new(), BTreeMap::<_, Vec<Item<'a>>>::new());
    for item in items {
        match item.source {
            Some((backup, _)) => groups.entry((&backup.target, &backup.id)).or_default().push(item),
            None => all.push(item),
        }
    }
    let watch = Watch::start();
    let mut begun =
        stream::iter(groups.into_values()).map(|group| destination.begin(group)).buffer_unordered(PARALLEL);
    while let Some(group) = begun.next().await {
        all.extend(group);
        watch.line.show(&format!("prepared {} of {}", all.len(), count(total as u64, noun)));
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// Updates the items until no restore runs any more.
async fn wait(destination: &Destination<'_>, items: &mut [Item<'_>], noun: &str) -> anyhow::Result<()> {
    let (mut watch, mut told) = (Watch::start(), BTreeSet::new());
    loop {
        let running = items.iter().filter(|item| item.state == State::Restoring).count();
        if running == 0 {
            return Ok(());
        }
        // The rest may take hours, and the user can deal with these meanwhile.
        for item in items.iter().filter(|item| item.state.is_failure()) {
            if told.insert(item.name.clone()) {
                watch.line.note(&format!("{}: {}", item.name, item.note.as_deref().unwrap_or_default()));
            }
        }
        let seen = watch.poll(async || destination.look(items).await).await;
        let seen =
            seen.context("lost track of the restores, which continue; repeat the command to wait for them")?;
        destination.update(items, &seen).await?;
        let progress = progress_text(items, seen.copied_bytes, noun);
        watch.line.show(&progress);
        let restored = items.iter().filter(|item| item.state == State::Restored).count();
        let waits = seen.obstacle.map(|why| format!("; {why}")).unwrap_or_default();
        watch.explain(Some(format!("{} restored so far{waits}", count(restored as u64, noun))));
        // Each look lists all restores.
        tokio::time::sleep(Duration::from_millis(10 * running.min(500) as u64)).await;
    }
}

fn bytes(items: &[Item<'_>], states: &[State]) -> u64 {
    let chosen = items.iter().filter(|item| states.contains(&item.state));
    chosen.filter_map(|item| item.used_bytes).fold(0, u64::saturating_add)
}

fn progress_text(items: &[Item<'_>], copied_bytes: u64, noun: &str) -> String {
    let number = |state| items.iter().filter(|item| item.state == state).count() as u64;
    let (restored, total_bytes) =
        (number(State::Restored), bytes(items, &[State::Restored, State::Restoring]));
    format!(
        "restored {restored} of {}, {} of {}",
        count(restored + number(State::Restoring), noun),
        ByteSize(bytes(items, &[State::Restored]).saturating_add(copied_bytes).min(total_bytes)),
        ByteSize(total_bytes)
    )
}

fn table(items: &[Item<'_>], noun: &str) -> Table {
    let mut table = Table::new(&[noun.to_uppercase().as_str(), "BACKUP", "TAKEN", "DATA", "STATE", "NOTE"]);
    for item in items {
        let cells = [
            Some(item.name.clone()),
            item.backup.clone(),
            item.taken.map(time),
            item.used_bytes.map(|bytes| ByteSize(bytes).to_string()),
            Some(item.state.text().to_owned()),
            item.note.clone(),
        ];
        table.row(cells.map(|cell| cell.unwrap_or("-".to_owned())));
    }
    table
}

/// One line that counts the items in each state, and names those that are not restored.
fn summary(items: &[Item<'_>], noun: &str) -> String {
    let mut names: BTreeMap<State, Vec<&str>> = BTreeMap::new();
    for item in items {
        names.entry(item.state).or_default().push(&item.name);
    }
    let parts = names.into_iter().map(|(state, names)| {
        let detail = match state {
            State::Restored | State::Restoring | State::Planned => {
                ByteSize(bytes(items, &[state])).to_string()
            }
            State::Skipped | State::NoBackup | State::Failed => crate::text::escaped(&listed(&names)),
        };
        format!("{} {} ({detail})", names.len(), state.text())
    });
    format!("{}: {}", count(items.len() as u64, noun), Vec::from_iter(parts).join(", "))
}
