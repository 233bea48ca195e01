//! The state of the bucket, and the temperature of data.

use serde::{Deserialize, Serialize};

use crate::problem::{Code, Problem};
use crate::text::count;

/// The most volumes without a tier that a report names.
const NAMED_MAX: usize = 100;

states! {
    /// The state of the copy in the bucket.
    BucketState {
        /// The first recovery point of this leader is being made or verified.
        Starting = "starting",
        /// The recovery point is within the objective, and no object that it needs is known to be lost.
        Current = "current",
        /// The same, but it lacks the data of volumes that have no tier, or whose upload has only begun.
        Incomplete = "incomplete",
        /// The recovery point is older than the objective, or the leader cannot read it.
        Behind = "behind",
        /// An object that a rebuild needs is missing or damaged, and has not been replaced.
        Damaged = "damaged",
        /// The bucket is not written, because it belongs to another cluster or lacks this one's data.
        Refused = "refused",
        /// This installation is a drill, which only reads the bucket.
        ReadOnly = "read-only",
    }
}

/// The bucket, as the metadata leader sees it. Its counters begin when the leader does.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BucketReport {
    /// The bucket and the prefix.
    pub location: String,
    /// Its state.
    pub state: BucketState,
    /// Why uploads or reads fail at the moment.
    pub error: Option<String>,
    /// The recovery point objective.
    pub rpo_seconds: u64,
    /// A rebuild would lose at most the changes of so many seconds; `None` before this leader's first recovery point.
    pub recovery_point_age_seconds: Option<u64>,
    /// The stored bytes of extents that wait for their upload.
    pub backlog_bytes: u64,
    /// The volumes whose existing data is still being uploaded, so that recovery points lack some of it.
    pub syncing: Vec<String>,
    /// The number of volumes for which nobody has chosen a tier, so that their data is not uploaded.
    #[serde(default)]
    pub volumes_without_tier: u64,
    /// The names of the first 100 of them.
    #[serde(default)]
    pub without_tier: Vec<String>,
    /// The blobs with file data, at the last garbage collection.
    pub blobs: u64,
    /// Their size.
    pub blob_bytes: u64,
    /// The blobs that are missing or damaged.
    pub damaged_blobs: u64,
    /// Bytes of file data that were uploaded.
    pub uploaded_bytes: u64,
    /// Reads by applications that needed a GET.
    pub fetched_reads: u64,
    /// Those that a mover's cache served.
    pub cached_reads: u64,
    /// Failed uploads, recovery points and garbage collections.
    pub failures: u64,
    /// The roots and the objects with metadata that are missing or damaged, and have not been replaced yet.
    #[serde(default)]
    pub damaged_metadata: u64,
    /// All objects that were found missing or damaged, including those that have been replaced.
    #[serde(default)]
    pub lost_objects: u64,
    /// The garbage objects whose deletion the store denies.
    #[serde(default)]
    pub undeletable_objects: u64,
    /// Whether the store refuses uploads for lack of space.
    #[serde(default)]
    pub is_full: bool,
    /// The names of the lifecycle rules that delete or archive its objects.
    #[serde(default)]
    pub harmful_rules: Vec<String>,
    /// Which storage classes of its lifecycle rules are not known to keep objects readable, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifecycle_doubt: Option<String>,
    /// Every object was looked for within so many seconds; `None` until this leader has looked for all of them.
    #[serde(default)]
    pub verified_age_seconds: Option<u64>,
}

impl Default for BucketReport {
    fn default() -> BucketReport {
        BucketReport {
            location: String::new(),
            state: BucketState::Starting,
            error: None,
            rpo_seconds: 0,
            recovery_point_age_seconds: None,
            backlog_bytes: 0,
            syncing: Vec::new(),
            volumes_without_tier: 0,
            without_tier: Vec::new(),
            blobs: 0,
            blob_bytes: 0,
            damaged_blobs: 0,
            uploaded_bytes: 0,
            fetched_reads: 0,
            cached_reads: 0,
            failures: 0,
            damaged_metadata: 0,
            lost_objects: 0,
            undeletable_objects: 0,
            is_full: false,
            harmful_rules: Vec::new(),
            lifecycle_doubt: None,
            verified_age_seconds: None,
        }
    }
}

impl BucketReport {
    /// Adds the volumes for which nobody has chosen a tier, and takes back `current` if the files of any volume are lacking.
    pub fn note_volumes<'a>(&mut self, without_tier: impl ExactSizeIterator<Item = &'a String>) {
        if self.state == BucketState::ReadOnly {
            return;
        }
        self.volumes_without_tier = without_tier.len() as u64;
        self.without_tier = without_tier.take(NAMED_MAX).cloned().collect();
        if self.state == BucketState::Current && (self.volumes_without_tier > 0 || !self.syncing.is_empty()) {
            self.state = BucketState::Incomplete;
        }
    }

    /// Which volumes a rebuild would lose, although nobody has decided that.
    pub fn tier_warning(&self) -> Option<String> {
        let first = self.without_tier.first()?;
        let others = match self.volumes_without_tier.saturating_sub(1) {
            0 => String::new(),
            others => format!(" and {}", count(others, "other volume")),
        };
        Some(format!(
            "{} lacks the data of volume {first}{others}, for which nobody has chosen a tier",
            self.location
        ))
    }

    /// What needs attention.
    pub fn problems(&self) -> Vec<Problem> {
        let warnings = [
            (Code::BucketBehind, self.delay_warning()),
            (Code::BucketIncomplete, self.tier_warning()),
            (Code::BucketDamaged, self.damage_warning().or_else(|| self.rule_warning())),
            (Code::BucketGarbage, self.deletion_warning()),
        ];
        warnings.into_iter().filter_map(|(code, warning)| Some(Problem::new(code, warning?))).collect()
    }

    /// Why the bucket is going to lose objects.
    pub fn rule_warning(&self) -> Option<String> {
        let (location, rules) = (&self.location, crate::text::listed(&self.harmful_rules));
        (!self.harmful_rules.is_empty())
            .then(|| format!("lifecycle rules delete or archive the objects in {location}: {rules}"))
    }

    /// Why the bucket is not kept up to date.
    pub fn delay_warning(&self) -> Option<String> {
        let (location, rpo) = (&self.location, self.rpo_seconds);
        let cause = self.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        match (self.state, self.recovery_point_age_seconds) {
            (BucketState::Refused, _) => Some(format!("{location} is not used{cause}")),
            _ if self.is_full => Some(format!("{location} is full{cause}")),
            (BucketState::Behind, None) => {
                Some(format!("{location} has no current recovery point yet{cause}"))
            }
            (BucketState::Behind | BucketState::Damaged, Some(age)) if age >= rpo => {
                Some(format!("the recovery point in {location} is older than {rpo} s{cause}"))
            }
            (BucketState::Behind, Some(_)) => {
                Some(format!("cannot verify the recovery point in {location}{cause}"))
            }
            _ => self.error.as_ref().map(|_| format!("requests to {location} fail{cause}")),
        }
    }

    /// What is missing or damaged.
    pub fn damage_warning(&self) -> Option<String> {
        let (location, blobs) = (&self.location, self.damaged_blobs);
        let data = (blobs > 0).then(|| {
            format!(
                "missing or damaged blobs in {location}: {blobs}; `holdfast fsck` lists the files that lack data"
            )
        });
        let is_unexplained = self.state == BucketState::Damaged && blobs == 0;
        let metadata = (self.damaged_metadata > 0 || is_unexplained).then(|| {
            format!("the recovery points in {location} have lost objects, and are being written again")
        });
        data.into_iter().chain(metadata).reduce(|data, metadata| format!("{data}; {metadata}"))
    }

    /// What cannot be deleted.
    pub fn deletion_warning(&self) -> Option<String> {
        (self.undeletable_objects > 0).then(|| {
            format!(
                "{} denies the deletion of {}, because of a hold, a retention period or a missing permission",
                self.location,
                count(self.undeletable_objects, "unused object")
            )
        })
    }
}

/// The stored bytes of some extents of a volume, by temperature and by place.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HeatPage {
    /// On the disks, and read again and again in the last hours.
    pub hot_bytes: u64,
    /// On the disks, and new or read now and then.
    pub warm_bytes: u64,
    /// On the disks, and hardly read for days.
    pub cold_bytes: u64,
    /// Only in the bucket.
    pub offloaded_bytes: u64,
    /// In the bucket, whether or not on the disks too.
    pub uploaded_bytes: u64,
    /// The cursor of the next page, or `None` at the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<[u8; 16]>,
}

#[cfg(test)]
mod tests {
    use super::BucketState::{Behind, Current, Incomplete, ReadOnly};
    use super::{BucketReport, Code};

    #[test]
    fn a_bucket_that_lacks_the_files_of_a_volume_is_not_current() {
        let names = ["a".to_owned(), "b".to_owned()];
        for (before, syncing, without_tier, after, warns) in [
            (Current, 0, 0, Current, false),
            (Current, 1, 0, Incomplete, false),
            (Current, 0, 2, Incomplete, true),
            (Behind, 0, 1, Behind, true),
            (ReadOnly, 0, 1, ReadOnly, false),
        ] {
            let mut report =
                BucketReport { state: before, syncing: names[..syncing].to_vec(), ..BucketReport::default() };
            report.note_volumes(names[..without_tier].iter());
            let has_warning = report.problems().iter().any(|problem| problem.code == Code::BucketIncomplete);
            assert_eq!((report.state, has_warning), (after, warns), "{report:?}");
        }
    }
}
