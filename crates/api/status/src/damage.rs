//! What can be read, and with how many copies: the results of a check, and of the leader's check in the background.

use serde::{Deserialize, Serialize};

use crate::admin::FileFault;
use crate::text::{count, listed};

states! {
    /// Whether the files of a snapshot can be read. The faults are those of [`FileFault`].
    SnapshotData {
        /// All of them can.
        Readable = "readable",
        /// Some data is lost.
        Lost = "lost",
        /// Some data is missing, but may return.
        Missing = "missing",
        /// Some data is only on unavailable disks.
        Unavailable = "unavailable",
        /// It has not been checked since it was taken, or since the disks changed.
        Unchecked = "unchecked",
    }
    /// Whether a volume's data can be read. It is unknown while a new leader waits for the disks to report.
    Condition {
        /// All of it can, and has all its copies.
        Healthy = "healthy",
        /// Its files can be read, but some data lacks a copy, or a snapshot is damaged.
        Degraded = "degraded",
        /// Some data is only on disks that are away. That includes a destroyed node until it is removed.
        Unavailable = "unavailable",
        /// Some data of its files is lost.
        Lost = "lost",
    }
}

impl SnapshotData {
    /// What a report of an older server means.
    pub(crate) fn unchecked() -> SnapshotData {
        SnapshotData::Unchecked
    }
}

impl From<FileFault> for SnapshotData {
    fn from(fault: FileFault) -> SnapshotData {
        match fault {
            FileFault::Lost => SnapshotData::Lost,
            FileFault::Missing => SnapshotData::Missing,
            FileFault::Unavailable => SnapshotData::Unavailable,
            FileFault::Unknown => SnapshotData::Unknown,
        }
    }
}

impl FileFault {
    /// Orders faults: the worst one has the highest number.
    pub fn severity(self) -> u8 {
        match self {
            FileFault::Unknown => 0,
            FileFault::Unavailable => 1,
            FileFault::Missing => 2,
            FileFault::Lost => 3,
        }
    }

    /// The worse of two faults.
    pub fn worse(self, other: FileFault) -> FileFault {
        if other.severity() > self.severity() { other } else { self }
    }

    /// What it says about data, as in "some data is lost".
    pub fn phrase(self) -> &'static str {
        match self {
            FileFault::Lost => "lost",
            FileFault::Missing => "not found yet",
            FileFault::Unavailable => "only on unavailable disks",
            FileFault::Unknown => "unreadable",
        }
    }
}

/// Consecutive snapshots of a volume.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SnapshotRange {
    /// The name of the oldest one.
    pub first: String,
    /// The name of the newest one.
    pub last: String,
    /// How many they are.
    pub count: u64,
}

/// A snapshot with a file that cannot be read in full.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DamagedSnapshot {
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name.
    pub name: String,
    /// The worst fault of its files.
    pub fault: FileFault,
}

/// A protected metadata backup whose kept data cannot be read. Its restore would damage files that are intact now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DamagedBackup {
    /// Its ID.
    pub id: u64,
    /// The worst fault of its kept data.
    pub fault: FileFault,
}

impl DamagedBackup {
    /// Each of these backups once, with its worst fault, newest first.
    pub fn merged(all: impl IntoIterator<Item = DamagedBackup>) -> Vec<DamagedBackup> {
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|backup| std::cmp::Reverse((backup.id, backup.fault.severity())));
        all.dedup_by_key(|backup| backup.id);
        all
    }

    /// A sentence for each fault that some of these backups have, worst first.
    pub fn summaries(all: &[DamagedBackup]) -> impl Iterator<Item = (FileFault, String)> {
        [FileFault::Lost, FileFault::Missing, FileFault::Unavailable].into_iter().filter_map(|fault| {
            let ids: Vec<u64> = all.iter().filter(|one| one.fault == fault).map(|one| one.id).collect();
            let backups = count(ids.len() as u64, "metadata backup");
            let text = format!("data that was kept for {backups} ({}) is {}", listed(&ids), fault.phrase());
            (!ids.is_empty()).then_some((fault, text))
        })
    }
}

/// What to do about backups whose kept data is lost.
pub const LOST_BACKUP_ADVICE: &str =
    "take a new metadata backup, then release the damaged ones with `holdfast metadata release`";

/// The result of the leader's background check of all volumes. It verifies no checksums, and does not read the bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Readability {
    /// When the last finished pass began, in seconds since 1970; `None` before this leader's first one.
    pub checked_at: Option<u64>,
    /// Whether that pass saw the disks as they are now.
    pub is_current: bool,
    /// Files of volumes, clones and the trash that have lost data. Each file is counted once, by its worst fault.
    pub lost_files: u64,
    /// Files with data that is missing, but may return.
    pub missing_files: u64,
    /// Files with data that is only on unavailable disks.
    pub unavailable_files: u64,
    /// Snapshots with any such file.
    pub damaged_snapshots: u64,
    /// The protected metadata backups whose kept data cannot be read.
    pub backups: Vec<DamagedBackup>,
    /// The first few affected volumes, worst first.
    pub volumes: Vec<VolumeDamage>,
    /// Why missing data may return.
    pub may_return: Vec<String>,
    /// Volumes that could not be checked, usually because their metadata partition is down.
    pub skipped_volumes: u64,
    /// Volumes with data that is not where their options want it, and that nothing is moving.
    pub misplaced_volumes: u64,
    /// The names of the first few of them.
    pub misplaced: Vec<String>,
}

impl Readability {
    /// The worst fault of any file or snapshot.
    pub fn fault(&self) -> Option<FileFault> {
        self.volumes.first().map(|volume| volume.fault)
    }

    /// Why the figures may be wrong, as the end of a sentence that begins with "not checked:".
    pub fn gap(&self) -> Option<String> {
        let why = match (self.checked_at, self.skipped_volumes) {
            (None, _) => "the leader's first check has not finished".to_owned(),
            (Some(_), 0) if self.is_current => return None,
            (Some(_), 0) => {
                "the disks or the metadata partitions have changed since the last check".to_owned()
            }
            (Some(_), skipped) => format!("the last check skipped {}", count(skipped, "volume")),
        };
        Some(format!("whether all files and snapshots can be read, because {why}"))
    }
}

/// What cannot be read in a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeDamage {
    /// The volume's name.
    pub volume: String,
    /// The worst fault of its files and snapshots.
    pub fault: FileFault,
    /// The affected files of its present state.
    pub files: u64,
    /// The names of the first few affected snapshots.
    pub snapshots: Vec<String>,
    /// The number of all affected snapshots.
    pub snapshot_count: u64,
}

impl std::fmt::Display for VolumeDamage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let more = if self.snapshot_count > self.snapshots.len() as u64 { ", ..." } else { "" };
        let files = (self.files > 0).then(|| count(self.files, "file"));
        let snapshots = (self.snapshot_count > 0).then(|| {
            format!("{} ({}{more})", count(self.snapshot_count, "snapshot"), listed(&self.snapshots))
        });
        let what = files.into_iter().chain(snapshots).collect::<Vec<_>>().join(" and ");
        write!(f, "data of {what} of volume {} is {}", self.volume, self.fault.phrase())
    }
}

/// How the data of a volume and its snapshots is actually stored, including the data that a clone inherits.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredData {
    /// When it was checked, in seconds since 1970.
    pub checked_at: u64,
    /// Whether the check saw the disks as they are now.
    pub is_current: bool,
    /// The redundancies of its data on the disks.
    pub redundancies: Vec<String>,
    /// The fewest reachable copies of any of that data; a code `K+M` counts as `M + 1`. `None` without data on the disks.
    pub fewest_copies: Option<u64>,
    /// The fewest copies that the policies of the volume, its paths and its cold data allow.
    pub wanted_copies: u64,
    /// Some data has a lower redundancy than that, and no job is converting it.
    pub is_below_policy: bool,
    /// Some data is only in the bucket, which was not read.
    pub has_offloaded: bool,
    /// What cannot be read.
    pub damage: Option<VolumeDamage>,
    /// Its state with the disks as they are now, even if the check is older. `None` from an older server.
    pub condition: Option<Condition>,
    /// The first few nodes that hold some of its data on disks that do not work.
    pub away_nodes: Vec<String>,
    /// Where the data is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<crate::location::DataLocation>,
}
