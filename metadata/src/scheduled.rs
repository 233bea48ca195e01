//! Scheduled backups.
//!
//! Every replica of partition 0 backs up its own rows and those of the other partitions, so a change of leader does not affect
//! the schedule, and the backups survive as long as one directory does. The newest file in the directory tells when the next
//! backup is due, so a restart does not affect it either. A backup that would have the same files as the last one is skipped.

pub(crate) mod directory;
mod download;
mod leader;
#[cfg(test)]
mod tests;
mod unchanged;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::{Clock, SystemClock};
use daemon::data_dir::DataDir;
use parking_lot::Mutex;
use status::MetadataReport;
use types::Nanos;

use self::directory::Directory;
pub(crate) use self::leader::Leader;
pub(crate) use self::unchanged::Positions;
use self::unchanged::{Stamp, Written};
use crate::last_backup::LastBackup;
use crate::partitions::source::{Need, Source};
use crate::{Backup, Filesystem, Replica, last_backup};

/// How often a replica that cannot back up yet looks again.
const POLL: Duration = Duration::from_secs(2);

/// How long a backup that is due waits for the partitions on other servers.
const REMOTE_PATIENCE: Duration = Duration::from_secs(30);

/// The longest wait after a failure.
const RETRY: Duration = Duration::from_secs(300);

/// The longest time between two reports of the kept backups to the leader.
const RENEWAL: Duration = Duration::from_secs(3_600);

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
    /// Why the last backup is not protected, although the cluster has the feature level.
    unprotected: Option<String>,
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
        leader: Leader,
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
            tokio::spawn(backups.clone().run(directory, leader, Arc::downgrade(replica)));
        }
        backups
    }

    /// Adds the interval and the failures to the status of the metadata.
    pub(crate) fn report(&self, report: MetadataReport) -> MetadataReport {
        let Failures { count, last, .. } = self.failures();
        let backup_interval_seconds = self.interval.map(|interval| interval.as_secs());
        MetadataReport { backup_interval_seconds, backup_failures: count, backup_error: last, ..report }
    }

    /// The warning in the status, if the last attempt failed or its backup is not protected.
    pub(crate) fn warning(&self) -> Option<String> {
        let Failures { last, unprotected, .. } = self.failures();
        let unprotected =
            unprotected.map(|why| format!("the last scheduled metadata backup is not protected: {why}"));
        last.map(|error| format!("the scheduled metadata backup failed: {error}")).or(unprotected)
    }

    fn failures(&self) -> Failures {
        self.failures.lock().clone()
    }

    async fn run(self, directory: Arc<Directory>, leader: Leader, replica: Weak<Replica>) {
        // The backups that are gone, until the leader knows it.
        let mut deleted = Vec::new();
        let mut last = None;
        while let Some(replica) = replica.upgrade() {
            if !is_current(&replica) {
                drop(replica);
                tokio::time::sleep(POLL).await;
                continue;
            }
            let done = self.back_up_if_due(&directory, &leader, &replica, &mut last, &mut deleted).await;
            self.note(done.as_ref().err().map(|error| format!("{error:#}")));
            let mut pause = done.unwrap_or(RETRY).min(directory.schedule.interval).min(RENEWAL);
            if let Err(error) = renew(&directory, &leader, &replica, &mut deleted).await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot renew the protection of the backups; will retry"
                );
                pause = pause.min(RETRY);
            }
            drop(replica);
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the time until the next backup is due. Adds the backups that are gone afterwards to `deleted`.
    async fn back_up_if_due(
        &self,
        directory: &Arc<Directory>,
        leader: &Leader,
        replica: &Arc<Replica>,
        last: &mut Option<Written>,
        deleted: &mut Vec<u64>,
    ) -> anyhow::Result<Duration> {
        let now = SystemClock::new().now();
        if let Some(wait) = in_directory(directory, move |directory| directory.due_in(now)).await? {
            return Ok(wait);
        }
        wait_for_remote(replica).await;
        let now = SystemClock::new().now();
        let mut files = in_directory(directory, move |directory| directory.backups(now)).await?;
        if let Some(((head, file), last)) = files.first().zip(last.as_ref())
            && *head == last.head
            && last.is_current(replica, now).await
            && stamp_of(directory, file).await.is_some_and(|stamp| Some(stamp) == last.stamp)
        {
            // The age in the status is how much a restore could lose.
            let note = LastBackup { made: now.secs(), entry: head.position.index, file: file.clone() };
            in_directory(directory, move |directory| last_backup::store(&directory.data, &note)).await?;
            return Ok(directory.schedule.interval);
        }
        let (taken, is_protectable) = (crate::backup::taken_at(now), leader::has_protection(replica));
        // A backup without protection is far better than none.
        let protected = if is_protectable { leader.begin(replica, taken).await } else { Ok(Vec::new()) };
        let written = async {
            let positions = Positions::of(replica, protected.as_deref().unwrap_or_default()).await?;
            let backup =
                replica.unconfirmed().backup_of_all(&positions.needs(), directory.cluster, now).await?;
            let file = [(*backup.head(), directory.path_of(backup.head()))];
            files.extend_from_slice(&file);
            if is_protectable && protected.is_ok() {
                // Before the long write: until now, all rewritten data is held. If this fails, `renew` repeats it.
                let _ = leader.report(replica, &file, Vec::new()).await;
            }
            in_directory(directory, move |directory| write(directory, backup)).await?;
            anyhow::Ok(Written { head: file[0].0, positions, stamp: stamp_of(directory, &file[0].1).await })
        };
        let written = written.await;
        // Even a failed request may have begun a protection, which would not cover these rows.
        if protected.is_err() {
            deleted.push(taken);
        }
        let unprotected = protected.err().map(|error| format!("{error:#}"));
        if let Some(error) = &unprotected {
            tracing::warn!(error, "a scheduled metadata backup is not protected from compaction");
        }
        self.failures.lock().unprotected = unprotected;
        let gone = in_directory(directory, move |_| Ok(directory::gone(files))).await;
        deleted.extend(gone.unwrap_or_default());
        *last = Some(written?);
        Ok(directory.schedule.interval)
    }

    fn note(&self, error: Option<String>) {
        if let Some(error) = &error {
            tracing::warn!(error, "a scheduled metadata backup failed; will retry");
        }
        let mut failures = self.failures.lock();
        failures.count += u64::from(error.is_some());
        failures.last = error;
    }
}

/// Whether the replica is a voter that has a leader, in every partition that is not remote. Backups of a replica that is cut off
/// would push out newer ones.
fn is_current(replica: &Replica) -> bool {
    let is_led = |source: Source| source.is_remote() || source.local().is_some_and(|one| one.has_leader());
    replica.has_leader() && others(replica).all(is_led)
}

/// The partitions from 1 on.
fn others(replica: &Replica) -> impl Iterator<Item = Source> {
    (1..replica.partitions().map_or(1, |row| row.count)).map(|partition| replica.source(partition))
}

/// Gives the remote partitions some time to answer, as after the start of a cluster. If one does not, the backup fails.
async fn wait_for_remote(replica: &Replica) {
    let answered = async {
        for source in others(replica).filter(Source::is_remote).collect::<Vec<_>>() {
            while source.last_change(Need::LED).await.is_err() {
                tokio::time::sleep(POLL).await;
            }
        }
    };
    let _ = tokio::time::timeout(REMOTE_PATIENCE, answered).await;
}

/// Runs work that blocks.
async fn in_directory<T: Send + 'static>(
    directory: &Arc<Directory>,
    work: impl FnOnce(&Directory) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let directory = Arc::clone(directory);
    tokio::task::spawn_blocking(move || work(&directory)).await?
}

async fn stamp_of(directory: &Arc<Directory>, file: &Path) -> Option<Stamp> {
    let file = file.to_owned();
    in_directory(directory, move |_| Ok(Stamp::of(&file))).await.ok().flatten()
}

/// Blocks.
fn write(directory: &Directory, backup: Backup) -> anyhow::Result<()> {
    let head = *backup.head();
    let file = directory.add(backup)?;
    tracing::info!(file = %file.display(), entry = head.position.index, "wrote a scheduled metadata backup");
    last_backup::write(&directory.data, &head, &file)
}

/// Tells the leader which backups the directory has, and which were deleted.
async fn renew(
    directory: &Arc<Directory>,
    leader: &Leader,
    replica: &Replica,
    deleted: &mut Vec<u64>,
) -> anyhow::Result<()> {
    if leader::has_protection(replica) {
        let kept = in_directory(directory, |directory| directory.backups(Nanos(i64::MAX))).await;
        leader.report(replica, kept.as_deref().unwrap_or_default(), deleted.clone()).await?;
    }
    deleted.clear();
    Ok(())
}
