//! The order of backups in time. Within a series their numbers decide, because a cluster's clock may have been wrong.
//!
//! All functions expect the backups of each series in the order of their numbers, as listings have them.

use std::collections::BTreeMap;

use backup_format::Timeline;
use status::volume_backup::{BackupEntry, BackupState};

/// The ID of a backup's series.
pub(super) fn series(backup: &BackupEntry) -> &str {
    backup.id.split('-').next().unwrap_or_default()
}

/// For each backup, the time that it counts as taken at.
pub(super) fn times(backups: &[BackupEntry]) -> Vec<u64> {
    let (mut timelines, mut times) = (BTreeMap::<_, Timeline>::new(), Vec::new());
    for backup in backups {
        let timeline = timelines.entry((backup.target.as_str(), series(backup))).or_default();
        times.push(timeline.place(backup.taken, backup.uploaded));
    }
    times
}

/// The backups, oldest first.
pub(super) fn sorted(backups: Vec<BackupEntry>) -> Vec<BackupEntry> {
    let mut timed = Vec::from_iter(times(&backups).into_iter().zip(backups));
    // The sort is stable, so the backups of one second stay in the order of their series.
    timed.sort_by_key(|(time, _)| *time);
    timed.into_iter().map(|(_, backup)| backup).collect()
}

/// A backup of another writer that was at work at the same time as `own`. Each of `backups` comes with its time and its writer,
/// oldest first. Writers that follow each other, as a plan's series do after a restore of the metadata, are no rivals.
pub(super) fn rival<'a>(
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
