//! Scheduled backups.
//!
//! Every replica backs up its own rows, so a change of leader does not affect the schedule, and the backups survive as
//! long as one directory does. The newest file in the directory tells when the next backup is due, so a restart does not
//! affect it either.

mod directory;
mod download;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use clock::{Clock, SystemClock};
use daemon::data_dir::DataDir;
use status::MetadataReport;

use self::directory::Directory;
use crate::{Filesystem, Replica, last_backup};

/// How often a replica that cannot back up yet looks again.
const POLL: Duration = Duration::from_secs(2);

/// The longest wait after a failure.
const RETRY: Duration = Duration::from_secs(300);

/// Where and when a replica writes backups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupSchedule {
    /// The directory, which is created if it does not exist.
    pub dir: PathBuf,
    /// The time between two backups.
    pub interval: Duration,
    /// How many backups are kept; at least 1.
    pub keep: usize,
}

#[derive(Clone, Default)]
struct Failures {
    count: u64,
    /// The error of the last attempt.
    last: Option<String>,
}

/// The state of the scheduled backups of this process.
#[derive(Clone, Default)]
pub(crate) struct ScheduledBackups {
    interval: Option<Duration>,
    directory: Option<Arc<Directory>>,
    failures: Arc<Mutex<Failures>>,
}

impl ScheduledBackups {
    /// Starts the schedule, if there is one. It runs in the current tokio runtime until the replica is dropped.
    pub(crate) fn start(
        schedule: Option<BackupSchedule>,
        dir: &DataDir,
        replica: &Arc<Replica>,
    ) -> ScheduledBackups {
        let interval = schedule.as_ref().map(|schedule| schedule.interval);
        let mut backups = ScheduledBackups { interval, directory: None, failures: Arc::default() };
        if let Some(schedule) = schedule {
            let directory = Directory {
                schedule,
                cluster: *dir.identity().cluster.as_bytes(),
                data: dir.path().to_path_buf(),
                free: Arc::new(Filesystem),
            };
            let directory = Arc::clone(backups.directory.insert(Arc::new(directory)));
            tokio::spawn(backups.clone().run(directory, Arc::downgrade(replica)));
        }
        backups
    }

    /// Adds the interval and the failures to the status of the metadata.
    pub(crate) fn report(&self, report: MetadataReport) -> MetadataReport {
        let Failures { count, last } = self.failures();
        let backup_interval_seconds = self.interval.map(|interval| interval.as_secs());
        MetadataReport { backup_interval_seconds, backup_failures: count, backup_error: last, ..report }
    }

    /// The warning in the status, if the last attempt failed.
    pub(crate) fn warning(&self) -> Option<String> {
        self.failures().last.map(|error| format!("the scheduled metadata backup failed: {error}"))
    }

    fn failures(&self) -> Failures {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn run(self, directory: Arc<Directory>, replica: Weak<Replica>) {
        while let Some(replica) = replica.upgrade() {
            if !is_current(&replica) {
                drop(replica);
                tokio::time::sleep(POLL).await;
                continue;
            }
            let target = Arc::clone(&directory);
            let done = tokio::task::spawn_blocking(move || back_up_if_due(&target, &replica)).await;
            let done = done.unwrap_or_else(|error| Err(error.into()));
            self.note(done.as_ref().err().map(|error| format!("{error:#}")));
            tokio::time::sleep(done.unwrap_or(directory.schedule.interval.min(RETRY))).await;
        }
    }

    fn note(&self, error: Option<String>) {
        if let Some(error) = &error {
            tracing::warn!(error, "a scheduled metadata backup failed; will retry");
        }
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.count += u64::from(error.is_some());
        failures.last = error;
    }
}

/// Whether the replica is a voter that has a leader, in every partition. Backups of a replica that is cut off would push out newer
/// ones.
fn is_current(replica: &Replica) -> bool {
    let is_sibling_current =
        |partition| replica.siblings().filled(partition).is_some_and(|one| has_leader(&one));
    has_leader(replica) && (1..replica.partitions().map_or(1, |row| row.count)).all(is_sibling_current)
}

fn has_leader(replica: &Replica) -> bool {
    let standing = replica.standing().borrow().clone();
    let has_rows = replica.figures().partition.applied.is_some();
    has_rows
        && (standing.leads.is_some() || standing.leader.is_some() && replica.replicas().0.votes(replica.id()))
}

/// Returns the time until the next backup is due. Blocks.
fn back_up_if_due(directory: &Directory, replica: &Replica) -> anyhow::Result<Duration> {
    let now = SystemClock::new().now();
    if let Some(wait) = directory.due_in(now)? {
        return Ok(wait);
    }
    let backup = replica.backup(directory.cluster, now)?;
    let head = *backup.head();
    let file = directory.add(backup)?;
    tracing::info!(file = %file.display(), entry = head.position.index, "wrote a scheduled metadata backup");
    last_backup::write(&directory.data, &head, &file)?;
    Ok(directory.schedule.interval)
}
