//! The files and snapshots that cannot be read, and what to do about them, in the same words for every command.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use status::admin::{CheckPage, FaultyFile, FileFault};
use status::damage::{DamagedBackup, DamagedSnapshot, LOST_BACKUP_ADVICE};
use status::text::{count, escaped, listed};
use types::ByteSize;

/// The result of a check.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Damage {
    /// By volume and inode, with one entry for each fault and range of snapshots.
    pub files: Vec<FaultyFile>,
    /// Each snapshot with such a file.
    pub snapshots: Vec<DamagedSnapshot>,
    /// The protected metadata backups whose kept data cannot be read, newest first.
    pub backups: Vec<DamagedBackup>,
    /// Why missing data may return.
    pub may_return: Vec<String>,
    /// What could not be checked.
    pub skipped: Vec<String>,
    /// The check may not have known of a disk that has the lost data.
    #[serde(skip)]
    may_have_unknown_disks: bool,
    /// The extents that cannot be read, if no file, snapshot or backup was found to use any of them.
    #[serde(skip)]
    unused_extents: u64,
}

impl From<CheckPage> for Damage {
    /// Takes the lists of all pages, in which a file or a snapshot can appear several times.
    fn from(all: CheckPage) -> Damage {
        let CheckPage { mut files, may_return, mut skipped, may_have_unknown_disks, .. } = all;
        let backups = DamagedBackup::merged(all.backups);
        let is_unused = files.is_empty() && backups.is_empty() && skipped.is_empty();
        let unused_extents = if is_unused { all.unreadable } else { 0 };
        fn key(file: &FaultyFile) -> impl Ord {
            (&file.volume, file.ino, &file.snapshots, file.fault.severity())
        }
        files.sort_by(|a, b| key(a).cmp(&key(b)));
        files.dedup_by(|next, kept| {
            let is_same = key(next) == key(kept);
            kept.bytes += if is_same { next.bytes } else { 0 };
            is_same
        });
        let (mut snapshots, mut known) = (Vec::<DamagedSnapshot>::new(), BTreeMap::new());
        for snapshot in all.snapshots {
            let at =
                *known.entry((snapshot.volume.clone(), snapshot.name.clone())).or_insert(snapshots.len());
            match snapshots.get_mut(at) {
                Some(kept) => kept.fault = kept.fault.worse(snapshot.fault),
                None => snapshots.push(snapshot),
            }
        }
        if !all.is_extended {
            skipped.push("snapshots, because the server runs an older release".to_owned());
        }
        let unique = |texts: Vec<String>| BTreeSet::from_iter(texts).into_iter().collect();
        Damage {
            files,
            snapshots,
            backups,
            may_return: unique(may_return),
            skipped: unique(skipped),
            may_have_unknown_disks,
            unused_extents,
        }
    }
}

/// The word before the line of a file.
fn label(fault: FileFault) -> &'static str {
    match fault {
        FileFault::Lost => "damaged",
        FileFault::Missing => "missing",
        FileFault::Unavailable | FileFault::Unknown => "unavailable",
    }
}

/// A file with its volume or its snapshots first, safe for terminals.
pub fn by_volume(file: &FaultyFile) -> String {
    let (volume, bytes) = (&file.volume, ByteSize(file.bytes));
    let place = match &file.snapshots {
        None => format!("volume {volume}"),
        Some(range) if range.count == 1 => format!("snapshot {volume}@{}", range.last),
        Some(range) => format!("snapshots {volume}@{} to {volume}@{}", range.first, range.last),
    };
    let path = file.path.clone().unwrap_or_else(|| format!("inode {} (deleted but still open)", file.ino));
    escaped(&format!("{place}: {path}: {bytes} {}", file.fault.phrase()))
}

/// The same as the offline commands print it: a present file begins with its path.
pub fn by_path(file: &FaultyFile) -> String {
    match &file.snapshots {
        None => format!("{} (volume {})", without_volume(file), escaped(&file.volume)),
        Some(_) => by_volume(file),
    }
}

/// A present file in a list that is about one volume.
pub fn without_volume(file: &FaultyFile) -> String {
    let path = escaped(file.path.as_deref().unwrap_or_default());
    format!("{path}: {} of its data cannot be read", ByteSize(file.bytes))
}

/// The whole line of a file.
pub fn line(file: &FaultyFile, describe: fn(&FaultyFile) -> String) -> String {
    format!("{}: {}", label(file.fault), describe(file))
}

impl Damage {
    /// The present files that have lost data.
    pub fn lost_files(&self) -> impl Iterator<Item = &FaultyFile> {
        self.files.iter().filter(|file| file.fault == FileFault::Lost && file.snapshots.is_none())
    }

    /// A line for each file, and then the [notes](Damage::notes).
    pub fn lines(&self, describe: fn(&FaultyFile) -> String) -> Vec<String> {
        let skipped = self.skipped.iter().map(|what| escaped(&format!("not checked: {what}")));
        self.files.iter().map(|file| line(file, describe)).chain(self.notes()).chain(skipped).collect()
    }

    /// The affected snapshots and backups, and why data may return.
    pub fn notes(&self) -> Vec<String> {
        let snapshots =
            [FileFault::Lost, FileFault::Missing, FileFault::Unavailable].into_iter().filter_map(|fault| {
                let affected = self.snapshots.iter().filter(|snapshot| snapshot.fault == fault);
                let names = listed(affected.map(|snapshot| format!("{}@{}", snapshot.volume, snapshot.name)));
                (!names.is_empty())
                    .then(|| format!("snapshots with data that is {}: {names}", fault.phrase()))
            });
        let reasons = self.may_return.iter().map(|why| format!("missing data may return: {why}"));
        let backups = DamagedBackup::summaries(&self.backups).map(|(_, summary)| summary);
        let unused = (self.unused_extents > 0).then(|| {
            format!(
                "no available disk has {} that no file or snapshot uses; existing metadata backups may need that data, so \
                 take a new one",
                count(self.unused_extents, "extent")
            )
        });
        snapshots.chain(backups).chain(reasons).chain(unused).map(|line| escaped(&line)).collect()
    }

    /// How many present files and snapshots have a fault, such as `2 files and 1 snapshot`; `None` if none has.
    pub fn affected(&self, fault: FileFault) -> Option<String> {
        let files = self.files.iter().filter(|file| file.fault == fault && file.snapshots.is_none()).count();
        let snapshots = self.snapshots.iter().filter(|snapshot| snapshot.fault == fault).count();
        let counts = [(files, "file"), (snapshots, "snapshot")].into_iter().filter(|(number, _)| *number > 0);
        counts
            .map(|(number, noun)| count(number as u64, noun))
            .reduce(|files, more| format!("{files} and {more}"))
    }

    /// What to do about lost and missing data. Deleting is advised only if the data cannot return.
    pub fn advice(&self) -> Vec<String> {
        let lost = self.affected(FileFault::Lost).map(|what| {
            if self.may_have_unknown_disks {
                return format!(
                    "data of {what} is on no disk that the cluster knows; a disk that was added after the restored backup \
                     may have it, so delete nothing until every agent runs and another check still lists it"
                );
            }
            let advice = match (self.lost_files().next(), self.may_return.is_empty() && self.skipped.is_empty()) {
                (_, false) => "this check was incomplete, so repeat it before you give any data up",
                (Some(_), true) => "if you still have a disk that has left the cluster, attach it again first; otherwise delete the damaged files, \
                     or restore them from a file backup",
                (None, true) => "the other files of those snapshots can still be read",
            };
            format!("data of {what} is lost; {advice}")
        });
        let missing = self.affected(FileFault::Missing);
        let missing =
            missing.map(|what| format!("data of {what} is not found yet, and may return; delete nothing"));
        let backups = self.backups.iter().any(|backup| backup.fault == FileFault::Lost).then(|| {
            format!("a restore of a damaged metadata backup would lose data that is intact now; {LOST_BACKUP_ADVICE}")
        });
        let waiting = self.backups.iter().any(|backup| backup.fault != FileFault::Lost).then(|| {
            "some kept data of metadata backups cannot be read now; take a new backup, which does not need it".to_owned()
        });
        lost.into_iter().chain(missing).chain(backups).chain(waiting).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use status::damage::SnapshotRange;

    use super::{
        CheckPage, Damage, DamagedBackup, DamagedSnapshot, FaultyFile, FileFault, by_path, by_volume,
    };

    pub(crate) fn file(ino: u64, fault: FileFault) -> FaultyFile {
        FaultyFile { volume: "v".into(), ino, path: Some("/a\nb".into()), fault, bytes: 5, snapshots: None }
    }

    pub(crate) fn page(files: Vec<FaultyFile>) -> CheckPage {
        CheckPage { files, is_extended: true, ..CheckPage::default() }
    }

    #[test]
    fn files_and_snapshots_that_span_pages_are_listed_once() {
        let range = SnapshotRange { first: "mon".into(), last: "wed".into(), count: 3 };
        let old = FaultyFile { snapshots: Some(range), ..file(7, FileFault::Lost) };
        let (lost, waits) = (file(7, FileFault::Lost), file(7, FileFault::Unavailable));
        let snapshot = |fault| DamagedSnapshot { volume: "v".into(), name: "mon".into(), fault };
        let damage = Damage::from(CheckPage {
            snapshots: [FileFault::Unavailable, FileFault::Lost, FileFault::Missing].map(snapshot).into(),
            ..page(vec![lost.clone(), old.clone(), waits, file(8, FileFault::Lost), lost, old])
        });
        assert_eq!(
            damage.lines(by_volume),
            [
                "unavailable: volume v: /a\\nb: 5 B only on unavailable disks",
                "damaged: volume v: /a\\nb: 10 B lost",
                "damaged: snapshots v@mon to v@wed: /a\\nb: 10 B lost",
                "damaged: volume v: /a\\nb: 5 B lost",
                "snapshots with data that is lost: v@mon",
            ]
        );
        assert_eq!(damage.affected(FileFault::Lost).as_deref(), Some("2 files and 1 snapshot"));
        assert_eq!(by_path(&damage.files[1]), "/a\\nb: 10 B of its data cannot be read (volume v)");
    }

    #[test]
    fn data_that_only_backups_can_need_is_mentioned() {
        let notes = |files| Damage::from(CheckPage { unreadable: 3, ..page(files) }).notes().concat();
        assert!(notes(Vec::new()).contains("3 extents that no file or snapshot uses"));
        assert_eq!(notes(vec![file(7, FileFault::Lost)]), "");

        let backups = [(5, FileFault::Unavailable), (5, FileFault::Lost), (6, FileFault::Lost)]
            .map(|(id, fault)| DamagedBackup { id, fault });
        let damage =
            Damage::from(CheckPage { backups: backups.into(), ..page(vec![file(7, FileFault::Lost)]) });
        assert_eq!(damage.notes(), ["data that was kept for 2 metadata backups (6, 5) is lost"]);
        assert!(damage.advice().concat().contains("take a new metadata backup"));
    }

    #[test]
    fn deleting_is_advised_only_if_the_data_cannot_return() {
        let advises = |page: CheckPage| Damage::from(page).advice().concat().contains("delete the damaged");
        let lost = || page(vec![file(7, FileFault::Lost)]);
        assert!(advises(lost()));
        assert!(!advises(page(vec![file(7, FileFault::Missing)])));
        assert!(!advises(page(vec![file(7, FileFault::Unavailable)])));
        assert!(!advises(CheckPage { may_return: vec!["a disk is away".into()], ..lost() }));
        assert!(!advises(CheckPage { may_have_unknown_disks: true, ..lost() }));
        assert!(!advises(CheckPage { is_extended: false, ..lost() }), "an older server does not know");
    }
}
