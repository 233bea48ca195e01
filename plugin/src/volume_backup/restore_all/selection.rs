//! Chooses the backup of each claim, or says why it has none.

use std::collections::BTreeMap;

use backup_format::order::{self, Saved, series};
use status::text::listed;
use status::volume_backup::{BackedUpVolume, BackupEntry, BackupState};

use super::{Item, State};
use crate::text::{span, time};
use crate::volume_backup::choice::title;

/// A backup that is this many seconds older than the newest may be that of a deleted claim.
const OLD_SECONDS: u64 = 8 * 86_400;

/// What the user has asked for.
#[derive(Default)]
pub(super) struct Scope<'a> {
    /// Whether volumes are known by their claims, which outlast them.
    pub by_claim: bool,
    /// Empty for all.
    pub namespaces: &'a [String],
    pub at: Option<u64>,
    pub since: Option<u64>,
}

/// The newest complete backup of each series, by target and series.
type Heads<'a> = BTreeMap<(&'a str, &'a str), Saved<'a>>;

/// Whether a backup that has not ended has a claim in this namespace.
pub(super) fn has_namespace(backups: &[BackupEntry], namespace: &str) -> bool {
    let mut volumes =
        backups.iter().filter(|one| one.state != BackupState::Deleted).flat_map(|one| &one.volumes);
    volumes.any(|volume| is_in(volume, namespace))
}

fn is_in(volume: &BackedUpVolume, namespace: &str) -> bool {
    volume.claim.as_ref().is_some_and(|claim| claim.namespace == namespace)
}

/// One item for each name in `backups`, which are sorted by time.
pub(super) fn select<'a>(backups: &'a [BackupEntry], scope: &Scope<'_>) -> Vec<Item<'a>> {
    let (mut by_name, mut heads) = (BTreeMap::<String, Vec<Saved<'a>>>::new(), Heads::new());
    for (time, backup) in order::times(backups).into_iter().zip(backups) {
        for volume in backup.volumes.iter().filter(|_| backup.state != BackupState::Deleted) {
            let saved = Saved { time, backup, volume };
            if backup.state == BackupState::Complete && scope.at.is_none_or(|at| time <= at) {
                heads.insert((backup.target.as_str(), series(backup)), saved);
            }
            if scope.namespaces.is_empty() || scope.namespaces.iter().any(|one| is_in(volume, one)) {
                by_name.entry(name_of(volume, scope)).or_default().push(saved);
            }
        }
    }
    let newest = heads.values().map(|head| head.time).max().unwrap_or(0);
    let mut items =
        Vec::from_iter(by_name.into_iter().map(|(name, all)| choose(name, &all, &heads, newest, scope)));
    note_partners(&mut items, scope);
    items
}

fn name_of(volume: &BackedUpVolume, scope: &Scope<'_>) -> String {
    if scope.by_claim { title(volume) } else { volume.name.clone() }
}

/// Notes where the volumes of one backup do not return together, because another plan has a newer backup of one of them.
fn note_partners(items: &mut [Item<'_>], scope: &Scope<'_>) {
    let chosen =
        BTreeMap::from_iter(items.iter().filter_map(|item| Some((item.name.clone(), item.source?.0))));
    for item in items {
        let Some((backup, _)) = item.source else { continue };
        let partners = backup.volumes.iter().map(|volume| name_of(volume, scope));
        let apart =
            listed(partners.filter(|name| chosen.get(name).is_some_and(|other| other.id != backup.id)));
        if !apart.is_empty() {
            let note = format!(
                "not from the same instant as {apart}; `backup restore {}` restores them together",
                backup.id
            );
            item.note = Some(item.note.take().map_or(note.clone(), |other| format!("{other}; {note}")));
        }
    }
}

/// The item of one name, which has `all` these backups. `newest` is the time of the newest backup of any name.
fn choose<'a>(
    name: String,
    all: &[Saved<'a>],
    heads: &Heads<'_>,
    newest: u64,
    scope: &Scope<'_>,
) -> Item<'a> {
    let mut item = Item {
        name,
        state: State::Planned,
        backup: None,
        taken: None,
        used_bytes: None,
        note: None,
        source: None,
        begun: None,
    };
    let (in_time, later) = all.split_at(all.partition_point(|one| scope.at.is_none_or(|at| one.time <= at)));
    let Some(&found) = in_time.iter().rfind(|one| one.backup.state == BackupState::Complete) else {
        let why = match (in_time.last(), later.first()) {
            (Some(Saved { backup, .. }), _) => format!(
                "backup {} is {}, and no earlier one is complete; `backup restore --partial` restores what remains",
                backup.id, backup.state
            ),
            (None, Some(Saved { backup, .. })) => {
                format!("it has only later backups, such as {} of {}", backup.id, time(backup.taken))
            }
            (None, None) => "it has no backup".to_owned(),
        };
        item.end(State::NoBackup, why);
        return item;
    };
    let Saved { backup, volume, .. } = found;
    item.show_source(backup, volume);
    let is_in_a_plan = in_time.iter().any(|one| {
        heads
            .get(&(one.backup.target.as_str(), series(one.backup)))
            .is_some_and(|head| head.backup.id == one.backup.id)
    });
    let replaced = order::replaced(in_time, found);
    match (order::of_other_cluster(in_time, found), order::emptied(in_time, found)) {
        _ if scope.since.is_some_and(|since| in_time.iter().all(|one| one.time < since)) => {
            item.end(State::Skipped, "its last backup is from before --since".to_owned());
        }
        _ if !is_in_a_plan => {
            item.end(State::Skipped, "it had left its plan by then; `backup restore` restores it".to_owned());
        }
        _ if scope.by_claim && volume.claim.is_none() => {
            item.end(State::Skipped, "it had no claim; use `backup restore --as NAMESPACE/NAME`".to_owned());
        }
        (Some(rival), _) => {
            let why = format!("several clusters back it up, as also in {}; restore it by an ID", rival.id);
            item.end(State::Failed, why);
        }
        (None, Some(earlier)) => {
            let why = format!(
                "it was created again, and this backup is empty; the last one with data is {} of {}: restore that, or use --at",
                earlier.backup.id,
                time(earlier.backup.taken)
            );
            item.end(State::Failed, why);
        }
        (None, None) => {
            let passed = in_time.last().filter(|one| one.backup.state != BackupState::Complete);
            let notes = [
                passed.map(|one| format!("the newer backup {} is {}", one.backup.id, one.backup.state)),
                replaced.map(|one| format!("it was created again after backup {}", one.backup.id)),
                (newest - found.time > OLD_SECONDS)
                    .then(|| format!("{} older than others", span(newest - found.time))),
                backup.unflushed.then(|| "only synced writes".to_owned()),
            ];
            let notes = Vec::from_iter(notes.into_iter().flatten()).join("; ");
            (item.note, item.source) =
                (Some(notes).filter(|notes| !notes.is_empty()), Some((backup, volume)));
        }
    }
    item
}
