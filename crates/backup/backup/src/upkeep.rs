//! Everything that happens to backups after they are written: expiry, keeping and deleting, locks, and verification.
//!
//! No operation has state outside the bucket, and each may stop after any request. Clusters that share a target do not coordinate,
//! so these rules must make every overlap safe:
//!
//! - **A writer.** A backup needs only the packs of its base and packs with its own, greater number. So the newest manifest stays,
//!   even if it is deleted, and no pack above its number is removed. Only the deletion of a whole series removes them. That waits
//!   while packs are arriving, and a writer checks after its upload that its base still exists.
//! - **`keep`.** It writes its mark, and then looks for the manifest's first copy. A removal deletes that copy, looks for the mark,
//!   and only then deletes the second copy. So at least one of them sees the other.
//! - **A restore.** It holds its backup with an object that a removal looks for at the same points.
//! - **An incomplete listing.** The newest manifest names the earlier ones, and a manifest counts as gone only if it cannot be fetched
//!   by name. So such a listing only delays freeing space.
//!
//! A pack stays for as long as any manifest lists it. So an expired backup that a lock keeps can still be restored.

mod decisions;
mod locks;
mod probe;
mod retention;
mod survey;
mod sweep;
#[cfg(test)]
mod tests;
mod verification;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backup_calendar::Calendar;
use backup_format::{BackupId, ManifestName, Repository, SeriesId};
use clock::Clock;
use object::{BackupStore, Depth};
use types::{Nanos, Schedule};

pub use self::decisions::{Deleted, withdraw};
pub use self::probe::{Probed, probe};
pub use self::sweep::Swept;
pub use self::verification::Verification;
use crate::Error;

/// The most requests without content that are sent at once.
const PARALLEL: usize = 32;

/// A series that a plan of this cluster writes.
#[derive(Clone, Copy, Debug)]
pub struct Live<'a> {
    /// The plan's last confirmed backup.
    pub newest: &'a ManifestName,
    /// An empty schedule expires nothing.
    pub schedule: &'a Schedule,
    /// Where its slots begin.
    pub calendar: &'a Calendar,
    /// The backups that this cluster is restoring.
    pub in_use: &'a [BackupId],
    /// Those that the last verification has found damaged.
    pub damaged: &'a [ManifestName],
}

/// The upkeep of one target.
#[derive(Clone)]
pub struct Upkeep {
    repository: Repository,
    /// The least time for which a kept backup is locked. Objects are locked for twice as long.
    lock: Option<Duration>,
    clock: Arc<dyn Clock>,
}

/// `time` plus `span`, in whole seconds, because stores keep no fractions of a lock's date.
fn after(time: Nanos, span: Duration) -> Nanos {
    Nanos::from_parts(time.secs().saturating_add_unsigned(span.as_secs()), 0)
}

impl Upkeep {
    /// The upkeep of a target with this value of `--lock`.
    pub fn new(repository: Repository, lock: Option<Duration>, clock: Arc<dyn Clock>) -> Upkeep {
        let repository = match lock {
            Some(lock) => repository.with_lock(lock.saturating_mul(2), Arc::clone(&clock)),
            None => repository,
        };
        Upkeep { repository, lock, clock }
    }

    /// All series that have an object in the target, including those of other clusters and those without a backup.
    #[border::boxed]
    pub async fn series(&self) -> Result<Vec<SeriesId>, Error> {
        let mut all = BTreeSet::new();
        for prefix in ["backups/", "checkpoints/", backup_format::LABELS, "marks/", "packs/"] {
            for folder in self.store().list(prefix, Depth::Folder).await?.folders {
                let id = folder.strip_prefix(prefix).and_then(|rest| rest.strip_suffix('/'));
                all.extend(id.and_then(|id| id.parse::<SeriesId>().ok()));
            }
        }
        Ok(all.into_iter().collect())
    }

    fn store(&self) -> &dyn BackupStore {
        self.repository.store().as_ref()
    }

    /// When a lock ends that is set at `time`.
    fn lock_end(&self, time: Nanos) -> Option<Nanos> {
        self.lock.map(|lock| after(time, lock.saturating_mul(2)))
    }
}
