use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use types::Nanos;

use super::BackupSchedule;
use super::directory::Directory;
use crate::backup::headroom::SCHEDULED_RESERVE;
use crate::{Backup, FreeSpace, Head};

const HOUR: i64 = 3_600_000_000_000;

struct Free(u64);

impl FreeSpace for Free {
    fn free(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0)
    }
}

fn directory(data: &Path, free: u64) -> Directory {
    let schedule =
        BackupSchedule { dir: data.join("backups"), interval: Duration::from_secs(3_600), keep: 2 };
    Directory { schedule, cluster: [1; 16], data: data.to_path_buf(), free: Arc::new(Free(free)) }
}

fn head(hour: i64, index: u64) -> Head {
    Head {
        cluster: [1; 16],
        position: metadata_backup::Position { term: 1, index },
        made: Nanos(hour * HOUR),
        level: 0,
    }
}

fn names(directory: &Directory) -> Vec<String> {
    let entries = fs::read_dir(&directory.schedule.dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn name(hour: i64) -> String {
    format!("holdfast-metadata-19700101T{hour:02}0000Z.backup")
}

#[test]
fn the_newest_file_tells_when_a_backup_is_due() {
    let tmp = tempfile::tempdir().unwrap();
    let due_in = |now| directory(tmp.path(), u64::MAX).due_in(Nanos(now)).unwrap();
    assert_eq!(due_in(5 * HOUR), None);
    directory(tmp.path(), u64::MAX).add(Backup::empty(head(5, 1))).unwrap();
    assert_eq!(due_in(5 * HOUR + HOUR / 4), Some(Duration::from_secs(2_700)));
    assert_eq!(due_in(6 * HOUR), None);
    assert_eq!(due_in(4 * HOUR), None, "the clock was set back");
}

#[test]
fn a_former_node_keeps_only_the_backups_of_other_histories_and_of_a_successor() {
    let tmp = tempfile::tempdir().unwrap();
    let mut directory = directory(tmp.path(), u64::MAX);
    directory.schedule.keep = 9;
    for head in [Head { cluster: [2; 16], ..head(0, 1) }, head(1, 100), head(2, 5), head(4, 6)] {
        directory.add(Backup::empty(head)).unwrap();
    }
    let cluster = uuid::Uuid::from_bytes([1; 16]);
    crate::leftovers::erase_backups(cluster, &directory.schedule.dir, Nanos(3 * HOUR), 7).unwrap();
    assert_eq!(names(&directory), [0, 1, 4].map(name));
}

#[test]
fn only_old_backups_of_this_history_are_deleted() {
    let tmp = tempfile::tempdir().unwrap();
    let directory = directory(tmp.path(), u64::MAX);
    directory.add(Backup::empty(Head { cluster: [2; 16], ..head(0, 1) })).unwrap();
    for hour in 1..=3 {
        directory.add(Backup::empty(head(hour, 100))).unwrap();
    }
    assert_eq!(names(&directory), [0, 2, 3].map(name));
    // All replicas were lost, and started again with empty directories.
    for hour in 4..=7 {
        directory.add(Backup::empty(head(hour, 5))).unwrap();
    }
    assert_eq!(names(&directory), [0, 2, 3, 6, 7].map(name));
}

#[test]
fn a_backup_leaves_room_for_the_metadata() {
    let tmp = tempfile::tempdir().unwrap();
    directory(tmp.path(), u64::MAX).add(Backup::empty(head(1, 1))).unwrap();
    let rows = tmp.path().join("meta/partitions/1/meta/rows");
    fs::create_dir_all(&rows).unwrap();
    fs::File::create(rows.join("table")).unwrap().set_len(5 << 30).unwrap();
    let full = directory(tmp.path(), SCHEDULED_RESERVE + (5 << 30));
    let error = format!("{:#}", full.add(Backup::empty(head(2, 2))).unwrap_err());
    assert!(error.contains("free up space"), "{error}");
    assert_eq!(names(&full), [name(1)], "no partial file is left");
    directory(tmp.path(), SCHEDULED_RESERVE + (5 << 30) + 1_000).add(Backup::empty(head(2, 2))).unwrap();
}

#[test]
fn backups_are_compressed_only_once_a_rollback_is_impossible() {
    let tmp = tempfile::tempdir().unwrap();
    let versions = [0, 1, 2, 3].map(|level| {
        let backup = Backup::empty(Head { level, ..head(level.into(), 1) });
        fs::read(directory(tmp.path(), u64::MAX).add(backup).unwrap()).unwrap()[8]
    });
    assert_eq!(versions, [1, 2, 2, 3]);
}

#[test]
fn times_are_written_in_utc() {
    let time = |seconds: i64| Head { made: Nanos(seconds * 1_000_000_000), ..head(0, 0) }.time();
    assert_eq!(time(1_709_251_199), "20240229T235959Z");
    assert_eq!(time(1_735_689_600), "20250101T000000Z");
    assert_eq!(time(1_798_312_663), "20261226T191743Z");
}
