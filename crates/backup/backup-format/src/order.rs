//! The order of backups in time. Within a series their numbers decide, because a cluster's clock may have been wrong.
//!
//! All functions expect the backups of each series in the order of their numbers, as listings have them.

use std::collections::{BTreeMap, BTreeSet};

use status::volume_backup::{BackedUpVolume, BackupEntry, BackupState};

use crate::Timeline;

/// The annotation of a migrated claim that names its old PersistentVolume. That has its volume's name, perhaps after `holdfast-`.
pub const MIGRATED_FROM: &str = "holdfast.io/migrated-from";

/// A volume in a backup.
#[derive(Clone, Copy, Debug)]
pub struct Saved<'a> {
    /// The backup's time, from [`times`].
    pub time: u64,
    /// The backup.
    pub backup: &'a BackupEntry,
    /// The volume.
    pub volume: &'a BackedUpVolume,
}

/// The ID of a backup's series.
pub fn series(backup: &BackupEntry) -> &str {
    backup.id.split('-').next().unwrap_or_default()
}

/// For each backup, the time that it counts as taken at.
pub fn times(backups: &[BackupEntry]) -> Vec<u64> {
    let (mut timelines, mut times) = (BTreeMap::<_, Timeline>::new(), Vec::new());
    for backup in backups {
        let timeline = timelines.entry((backup.target.as_str(), series(backup))).or_default();
        times.push(timeline.place(backup.taken, backup.uploaded));
    }
    times
}

/// The backups, oldest first.
pub fn sorted(backups: Vec<BackupEntry>) -> Vec<BackupEntry> {
    let mut timed = Vec::from_iter(times(&backups).into_iter().zip(backups));
    // The sort is stable, so the backups of one second stay in the order of their series.
    timed.sort_by_key(|(time, _)| *time);
    timed.into_iter().map(|(_, backup)| backup).collect()
}

/// A backup of another writer that was at work at the same time as `own`. Each of `backups` comes with its time and its writer,
/// oldest first. Writers that follow each other, as a plan's series do after a restore of the metadata, are no rivals.
pub fn rival<'a>(
    own: &str,
    backups: impl IntoIterator<Item = (u64, &'a str, &'a BackupEntry)>,
) -> Option<&'a BackupEntry> {
    let mut spans: BTreeMap<&str, (u64, u64, &'a BackupEntry)> = BTreeMap::new();
    for (time, writer, backup) in backups {
        if backup.state != BackupState::Deleted {
            let first = spans.get(writer).map_or(time, |(first, _, _)| *first);
            spans.insert(writer, (first, time, backup));
        }
    }
    let (began, ended, _) = spans.remove(own)?;
    spans.into_values().find(|(first, last, _)| *first < ended && *last > began).map(|(_, _, backup)| backup)
}

/// Among `all` backups of one name, oldest first, one from another cluster than `found`. One cluster gives a name to one volume at a
/// time, and writes one series of a plan at a time. A claim that has gone back after a migration has stayed in its cluster.
pub fn of_other_cluster<'a>(all: &[Saved<'a>], found: Saved<'a>) -> Option<&'a BackupEntry> {
    let mut copies: BTreeSet<&str> = BTreeSet::new();
    for &Saved { volume, .. } in all.iter().filter(|one| one.volume.name != found.volume.name) {
        let Some(old) = volume.claim.as_ref().and_then(|claim| claim.annotations.get(MIGRATED_FROM)) else {
            continue;
        };
        let names = [old.as_str(), old.strip_prefix("holdfast-").unwrap_or(old)];
        if names.into_iter().any(|name| name == found.volume.name || copies.contains(name)) {
            copies.insert(&volume.name);
        }
    }
    let volumes = all.iter().filter(|one| !copies.contains(one.volume.name.as_str()));
    let volumes = volumes.map(|one| (one.time, one.volume.name.as_str(), one.backup));
    let of_plan = all.iter().filter(|one| one.backup.plan == found.backup.plan);
    rival(&found.volume.name, volumes).or_else(|| {
        rival(series(found.backup), of_plan.map(|one| (one.time, series(one.backup), one.backup)))
    })
}

/// Among the same, the last complete backup of a volume that had the name before the one in `found`.
pub fn replaced<'a>(all: &[Saved<'a>], found: Saved<'a>) -> Option<Saved<'a>> {
    all.iter()
        .rfind(|one| one.backup.state == BackupState::Complete && one.volume.name != found.volume.name)
        .copied()
}

/// If the volume in `found` is empty, the last complete backup with data of a volume that had the name before. GitOps and StatefulSets
/// replace a lost claim at once with an empty one, whose backup must not count as the latest.
pub fn emptied<'a>(all: &[Saved<'a>], found: Saved<'a>) -> Option<Saved<'a>> {
    let with_data = Vec::from_iter(all.iter().filter(|one| one.volume.used_bytes > 0).copied());
    replaced(&with_data, found).filter(|_| found.volume.used_bytes == 0)
}
