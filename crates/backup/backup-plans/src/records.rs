//! The replicated records. Times are seconds since 1970, and *numbers* are milliseconds since then.

use std::collections::{BTreeMap, BTreeSet};

use backup::upkeep::Verification;
use backup_format::{BackupId, ManifestName, SeriesId};
use namespace::backup_plans::PlanId;
use placement::Driver;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use status::replication::Requests;
use status::volume_backup::{LastBackup, PlanSpec, RestoreSpec, TargetSpec};
use types::VolumeId;

use crate::ending::Ending;
use crate::protocol::{Source, Subject, Taken, Usage};

/// A kind of record.
pub(crate) trait Record: Serialize + DeserializeOwned + Send + Sync {
    /// What the keys of such records begin with. A name follows.
    const PREFIX: &str;

    fn table(records: &mut Records) -> &mut BTreeMap<String, Self>;

    /// The subject of the tasks for the record with this name.
    fn subject(name: String) -> Subject;
}

macro_rules! records {
    ($($table:ident: $record:ident of $subject:ident = $prefix:literal,)*) => {
        /// All records, by their names. The leader is their only writer, so it parses them once.
        #[derive(Default)]
        pub(crate) struct Records {
            $(pub(crate) $table: BTreeMap<String, $record>,)*
        }

        impl Records {
            pub(crate) fn load(driver: &Driver) -> Records {
                Records { $($table: driver.records_under($prefix),)* }
            }
        }

        $(impl Record for $record {
            const PREFIX: &str = $prefix;

            fn table(records: &mut Records) -> &mut BTreeMap<String, Self> {
                &mut records.$table
            }

            fn subject(name: String) -> Subject {
                Subject::$subject(name)
            }
        })*
    };
}

records! {
    targets: TargetRecord of Target = "volume-backup/target/",
    series: SeriesRecord of Series = "volume-backup/series/",
    plans: PlanRecord of Plan = "volume-backup/plan/",
    restores: RestoreRecord of Restore = "volume-backup/restore/",
}

impl Records {
    /// The series of a target, with the names of their records.
    pub(crate) fn series_of(&self, target: &str) -> impl Iterator<Item = (&String, &SeriesRecord)> + use<'_> {
        // `0` is the character after `/`.
        self.series.range(format!("{target}/")..format!("{target}0"))
    }

    /// Until when the series of a plan's new backup is locked. Call this before the plan takes note of the backup.
    pub(crate) fn locked_until_with(&self, plan: &PlanRecord, taken: &Taken) -> Option<u64> {
        let lock = self.targets.get(&plan.spec.target)?.spec.lock_seconds?;
        // All objects of a first backup were uploaded after its snapshot.
        let first_locks_end = Some(taken.backup.taken + 2 * lock);
        match self.series.get(&series_name(&plan.spec.target, taken.series)) {
            None => first_locks_end,
            Some(series) if plan.series == Some(taken.series) => series.locked_until,
            // A worker of release 0.3 has skipped its packs if it stalled for long.
            Some(series) => series.locked_until.min(first_locks_end),
        }
    }

    /// The new values of [`SeriesRecord::is_begun`] in a target. If not all plans' rows were read, no series loses that protection.
    pub(crate) fn first_backup_changes(
        &self,
        target: &str,
        begun: &BTreeSet<String>,
        is_complete: bool,
    ) -> Vec<(String, bool)> {
        let change = |(name, series): (&String, &SeriesRecord)| {
            let is_begun = begun.contains(name) || series.is_begun && !is_complete;
            (is_begun != series.is_begun).then(|| (name.clone(), is_begun))
        };
        self.series_of(target).filter_map(change).collect()
    }

    /// The series that a plan writes.
    pub(crate) fn series_of_plan(&self, plan: &PlanRecord) -> Option<&SeriesRecord> {
        self.series.get(&series_name(&plan.spec.target, plan.series?))
    }

    /// The plan that writes a series.
    pub(crate) fn writer_of(&self, series: SeriesId) -> Option<&PlanRecord> {
        self.plans.values().find(|plan| plan.series == Some(series))
    }
}

/// The backup that a user has named by its ID, or by the full name of its manifest.
pub(crate) fn backup_id(text: &str) -> Option<BackupId> {
    text.parse().ok().or_else(|| Some(text.parse::<ManifestName>().ok()?.id))
}

/// Whether a user's text names this backup.
pub(crate) fn is_named(name: &ManifestName, text: &str) -> bool {
    text.parse() == Ok(name.id) || text.parse() == Ok(*name)
}

/// The name of a series' record.
pub(crate) fn series_name(target: &str, series: SeriesId) -> String {
    format!("{target}/{series}")
}

/// The target and the series in the name of a series' record.
pub(crate) fn split_series_name(name: &str) -> Option<(&str, SeriesId)> {
    let (target, series) = name.split_once('/')?;
    Some((target, series.parse().ok()?))
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TargetRecord {
    pub(crate) spec: TargetSpec,
    /// The number of the last change of its settings. Older tasks have other settings.
    pub(crate) changed: u64,
    /// When these settings were last tested with success.
    pub(crate) surveyed: Option<u64>,
    /// Whether uploads were allowed then.
    pub(crate) is_writable: bool,
    /// Until when its marker is locked.
    pub(crate) locked_until: Option<u64>,
    /// Why its backups will be lost, and what else its last test has found.
    pub(crate) danger: Option<String>,
    pub(crate) warnings: Vec<String>,
    /// What somebody else has done to its objects. It stays after their recovery, until a user has verified the target.
    pub(crate) tampering: Option<String>,
}

/// A series in a target, whether or not a plan of this cluster writes it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SeriesRecord {
    /// Until when all its kept backups are locked; `None` if that is not known.
    pub(crate) locked_until: Option<u64>,
    /// When its daily work was last done; 0 if that is due now.
    pub(crate) maintained: u64,
    /// When it was last verified.
    pub(crate) verified: Option<u64>,
    pub(crate) verification: Verification,
    /// At the last survey of its target, a plan was taking its first backup.
    pub(crate) is_begun: bool,
    /// Its plan was deleted before its first backup, so that nobody will use its packs.
    pub(crate) is_discarded: bool,
    /// Its plan was deleted after a backup, so that no later one will build on its newest.
    pub(crate) is_abandoned: bool,
    pub(crate) usage: Option<Usage>,
    pub(crate) ending: Option<Ending>,
    /// The Kubernetes namespace of the first claim in its newest backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
}

impl SeriesRecord {
    /// Takes note that its target has this lock from `now` on. The locks of new objects may end before those of the old ones.
    pub(crate) fn change_lock(&mut self, lock: Option<u64>, now: u64) {
        self.locked_until = self.locked_until.zip(lock).map(|(until, lock)| until.min(now + 2 * lock));
    }

    pub(crate) fn has_damage(&self) -> bool {
        !self.verification.damaged_backups.is_empty()
    }

    pub(crate) fn is_damaged(&self, backup: &str) -> bool {
        self.verification.damaged_backups.iter().any(|name| is_named(name, backup))
    }
}

fn stored_spec<'de, D: serde::Deserializer<'de>>(from: D) -> Result<PlanSpec, D::Error> {
    let spec = PlanSpec::deserialize(from)?;
    Ok(PlanSpec { schedule: types::Schedule::respelled(&spec.schedule), ..spec })
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PlanRecord {
    #[serde(deserialize_with = "stored_spec")]
    pub(crate) spec: PlanSpec,
    /// The IDs of `spec.volumes`.
    pub(crate) volume_ids: Vec<u32>,
    /// The volume that selects the partition of its row.
    pub(crate) home: u32,
    /// The number of its creation, its last reset, or the last change of its schedule. Older tasks are obsolete.
    pub(crate) changed: u64,
    /// Since when its schedule has demanded backups this often.
    pub(crate) since: u64,
    /// The series of its newest backup.
    pub(crate) series: Option<SeriesId>,
    /// When its newest scheduled backup was taken, by the leader's clock.
    pub(crate) scheduled: Option<u64>,
    /// With a time or a zone: when the backup after `scheduled` is due. It is stored, because a calendar is slow to compute.
    pub(crate) due: Option<u64>,
    /// With a cron line: when it is overdue.
    pub(crate) overdue_after: Option<u64>,
    /// Its newest backup, which may be partial.
    pub(crate) newest: Option<LastBackup>,
    pub(crate) last_complete: Option<LastBackup>,
    pub(crate) manual: Requests,
    pub(crate) manual_backup: Option<LastBackup>,
    /// Of its newest backup.
    pub(crate) warning: Option<String>,
}

impl PlanRecord {
    pub(crate) fn row(&self) -> PlanId {
        PlanId { home: VolumeId(self.home), name: self.spec.name.clone().into_bytes() }
    }

    /// The number of the request for a manual backup, until it is finished.
    pub(crate) fn request(&self) -> Option<u64> {
        (self.manual.finished < self.manual.requested).then_some(self.manual.requested)
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RestoreRecord {
    pub(crate) spec: RestoreSpec,
    /// The number of its request.
    pub(crate) id: u64,
    pub(crate) phase: Phase,
    /// Known from [`Phase::Creating`] on.
    pub(crate) source: Option<Source>,
    /// The ID of the new volume, from [`Phase::Preparing`] on.
    pub(crate) volume: Option<u32>,
    /// Why it has failed, or which options were not kept.
    pub(crate) message: Option<String>,
    pub(crate) damaged: u64,
    pub(crate) damaged_paths: Vec<String>,
    pub(crate) ended: Option<u64>,
}

impl RestoreRecord {
    pub(crate) fn target(&self) -> Option<&str> {
        self.source.as_ref().map(|source| source.target.as_str()).or(self.spec.target.as_deref())
    }
}

/// The steps of a restore, in order. Each is recorded before it begins, and can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Phase {
    /// The worker looks for the backup.
    #[default]
    Locating,
    /// The leader creates the volume under a temporary name.
    Creating,
    /// The leader makes it unmountable, and gives it its name.
    Preparing,
    /// The worker copies the data.
    Copying,
    /// The leader makes it an ordinary volume.
    Finishing,
    Done,
    /// After an error, the leader deletes the volume.
    Discarding,
    Failed,
}
