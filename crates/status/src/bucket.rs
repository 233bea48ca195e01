//! The state of the bucket, and the temperature of data.

use serde::{Deserialize, Serialize};

states! {
    /// The state of the copy in the bucket.
    BucketState {
        /// The first recovery point of this leader is being made.
        Starting = "starting",
        /// The recovery point is within the objective.
        Current = "current",
        /// The recovery point is older than that.
        Behind = "behind",
        /// The bucket is not written, because it belongs to another cluster or lacks this one's data.
        Refused = "refused",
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
    /// Those that a gateway's cache served.
    pub cached_reads: u64,
    /// Failed uploads, recovery points and garbage collections.
    pub failures: u64,
}

impl BucketReport {
    /// What needs attention, if anything does.
    pub fn warning(&self) -> Option<String> {
        let cause = self.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let age = match (self.state, self.recovery_point_age_seconds) {
            (BucketState::Refused, _) => Some(format!("{} is not used{cause}", self.location)),
            (BucketState::Behind, Some(_)) => Some(format!(
                "the recovery point in {} is older than {} s{cause}",
                self.location, self.rpo_seconds
            )),
            (BucketState::Behind, None) => {
                Some(format!("{} has no current recovery point yet{cause}", self.location))
            }
            _ => self.error.as_ref().map(|_| format!("requests to {} fail{cause}", self.location)),
        };
        let damage = (self.damaged_blobs > 0).then(|| {
            format!(
                "missing or damaged blobs in {}: {}; `holdfast fsck` lists the files that lack data",
                self.location, self.damaged_blobs
            )
        });
        age.into_iter().chain(damage).reduce(|age, damage| format!("{age}; {damage}"))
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
