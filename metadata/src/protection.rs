//! The protection of metadata backups from compaction and deduplication, on the leader or on one machine.
//!
//! A record in partition 0 says for how long each backup is protected. The holds themselves are in the partition of each volume;
//! see [`namespace::BackupChange`]. A backup is opened in all partitions before its rows are read, and kept afterwards. Everything
//! else follows from the records in the background, so a new leader continues where the old one stopped.
//!
//! | module | has |
//! |---|---|
//! | `record` | the record of one backup |
//! | `upkeep` | expiry, the release of holds, and the limit on their space |
//! | `deferred` | backups that were taken or restored while no server ran |

pub mod deferred;
pub(crate) mod record;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use meta_client::{CallError, MetaService};
use namespace::{
    BackupChange, BackupHolds, Command, Envelope, PROTECTED_BACKUPS_MAX, PlacementChange, Reply,
};
use parking_lot::Mutex;
use status::admin::AdminAnswer;
use status::backup::{BackupProtection, BackupRequest, ProtectedBackups};
use status::damage::DamagedBackup;
use tokio::sync::Notify;
use types::{Errno, Feature};

use self::record::{DAY, Record};
use crate::partitions::look_up;

/// How long a request, or a round of the upkeep, may take.
const TIMEOUT: Duration = Duration::from_secs(20);

/// What the protection needs of a cluster or of one machine.
pub(crate) trait Installation: Send + Sync {
    /// The partitions in use, by number.
    fn partitions(&self) -> Vec<Arc<dyn MetaService>>;

    /// The committed feature level.
    fn level(&self) -> u32;

    /// The space of the disks, before redundancy.
    fn space(&self) -> store::Space;

    /// The backups whose kept data cannot be read. `None` while the background check is not up to date.
    fn damaged_backups(&self) -> Option<Vec<DamagedBackup>>;
}

/// Why a backup is not protected, or a request had no effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtectionError {
    #[error("the protection of backups needs feature level 2; `holdfast status` shows the level")]
    LevelTooLow,
    #[error(
        "{PROTECTED_BACKUPS_MAX} backups are protected already; release some with `holdfast metadata release`"
    )]
    TooMany,
    #[error("it was released, or its protection could not begin; the server's log says which")]
    Unprotected,
    #[error("no protected backup has the ID {0}; `holdfast metadata backups --protected` lists them")]
    NoSuchId(u64),
    #[error("a metadata partition did not answer in time")]
    TimedOut,
    #[error("a metadata partition refused the change: {0}")]
    Refused(Errno),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Keeps the records of protected backups, and the partitions in line with them.
pub(crate) struct Protector {
    installation: Box<dyn Installation>,
    clock: Arc<dyn Clock>,
    /// Held from reading the records until what follows from them is written.
    turn: tokio::sync::Mutex<()>,
    /// The result of the last round of the upkeep.
    summary: Mutex<Option<BackupProtection>>,
    changed: Notify,
    /// When it was created, in seconds since 1970.
    started: u64,
}

impl Protector {
    pub(crate) fn new(installation: impl Installation + 'static, clock: Arc<dyn Clock>) -> Arc<Protector> {
        let (turn, summary, changed) = Default::default();
        let (installation, started) =
            (Box::new(installation), u64::try_from(clock.now().secs()).unwrap_or(0));
        Arc::new(Protector { installation, clock, turn, summary, changed, started })
    }

    /// The figures for the status; `None` below the feature level, and before the first round.
    pub(crate) fn summary(&self) -> Option<BackupProtection> {
        *self.summary.lock()
    }

    /// Answers a request of an administrator or of another replica.
    pub(crate) async fn handle(&self, by: &str, request: BackupRequest) -> AdminAnswer {
        let done = match request {
            BackupRequest::List => self.records().await,
            BackupRequest::Begin { taken } => self.begin(taken).await.map(|record| vec![record]),
            BackupRequest::Scheduled { kept, deleted } => {
                self.note_scheduled(&kept, &deleted).await.map(|()| Vec::new())
            }
            BackupRequest::Keep { taken, name, days } => self.extend(taken, &name, days).await,
            BackupRequest::Release { ids } => self.release(by, ids.as_deref()).await,
        };
        match done {
            Ok(records) => AdminAnswer::Backups(ProtectedBackups {
                backups: records.iter().rev().map(Record::report).collect(),
                protection: self.summary().unwrap_or_default(),
            }),
            Err(
                error @ (ProtectionError::TimedOut | ProtectionError::Refused(_) | ProtectionError::Call(_)),
            ) => AdminAnswer::later(error.to_string()),
            Err(error) => AdminAnswer::refused(error.to_string()),
        }
    }

    /// Opens a backup in every partition. Its rows may be read once they include that. It expires soon unless it is kept.
    pub(crate) async fn begin(&self, taken: u64) -> Result<Record, ProtectionError> {
        self.in_turn(async |records| {
            if records.len() >= PROTECTED_BACKUPS_MAX {
                return Err(ProtectionError::TooMany);
            }
            // An attempt whose answer was lost may have opened it only in some partitions.
            for earlier in records.iter().filter(|record| record.taken == taken) {
                self.delete(earlier).await?;
            }
            // From the clock, so that a restored cluster does not give the ID of one backup to another.
            let mut id = self.now().max(records.last().map_or(0, |record| record.id + 1));
            let partitions = self.installation.partitions();
            for partition in &partitions {
                id = id.max(holds_of(partition.as_ref()).await?.last + 1);
            }
            let record = Record::begun(id, taken, partitions.len(), self.now());
            self.store(&record).await?;
            for partition in &partitions {
                change(partition.as_ref(), PlacementChange::Backups(BackupChange::Open(id))).await?;
            }
            Ok(record)
        })
        .await
    }

    /// Protects a backup that was begun until this time, for the sake of a file that no replica manages. A time that has passed
    /// ends that, and returns `None` unless the backup is also a scheduled one.
    pub(crate) async fn keep(
        &self,
        taken: u64,
        name: &str,
        until: u64,
    ) -> Result<Option<Record>, ProtectionError> {
        self.in_turn(async |records| {
            let is_wanted = until > self.now();
            let Some(mut record) = records.into_iter().find(|record| record.taken == taken) else {
                return if is_wanted { Err(ProtectionError::Unprotected) } else { Ok(None) };
            };
            record.manual_until = is_wanted.then_some(until);
            if is_wanted && record.scheduled_until.is_none() {
                record.rename(name);
            }
            self.store_if_kept(record).await
        })
        .await
    }

    /// As [`Protector::keep`], for a caller that cannot know whether the protection began before the rows were read.
    async fn extend(&self, taken: u64, name: &str, days: u16) -> Result<Vec<Record>, ProtectionError> {
        if days > 0 && !self.records().await?.iter().any(|record| record.taken == taken && record.is_kept()) {
            return Err(ProtectionError::Unprotected);
        }
        self.keep(taken, name, self.now() + u64::from(days) * DAY).await.map(Vec::from_iter)
    }

    async fn note_scheduled(&self, kept: &[(u64, String)], deleted: &[u64]) -> Result<(), ProtectionError> {
        let kept: std::collections::BTreeMap<_, _> =
            kept.iter().map(|(taken, name)| (*taken, name)).collect();
        self.in_turn(async |records| {
            for mut record in records {
                if deleted.contains(&record.taken) {
                    self.store_if_kept(Record { scheduled_until: None, ..record }).await?;
                } else if kept.get(&record.taken).is_some_and(|name| record.renew(name, self.now())) {
                    self.store(&record).await?;
                }
            }
            Ok(())
        })
        .await
    }

    async fn release(&self, by: &str, ids: Option<&[u64]>) -> Result<Vec<Record>, ProtectionError> {
        self.in_turn(async |mut records| {
            if let Some(ids) = ids {
                records.retain(|record| ids.contains(&record.id));
                if let Some(id) = ids.iter().find(|id| records.iter().all(|record| record.id != **id)) {
                    return Err(ProtectionError::NoSuchId(*id));
                }
            }
            for record in &records {
                self.delete(record).await?;
                tracing::info!(by, id = record.id, name = record.name, "released a metadata backup");
            }
            Ok(records)
        })
        .await
    }

    /// Runs a change with the current records, and has the upkeep follow it. Whatever a timeout cuts short, the upkeep completes
    /// or undoes.
    async fn in_turn<T>(
        &self,
        work: impl AsyncFnOnce(Vec<Record>) -> Result<T, ProtectionError>,
    ) -> Result<T, ProtectionError> {
        let done = tokio::time::timeout(TIMEOUT, async {
            let _turn = self.turn.lock().await;
            work(self.records().await?).await
        });
        let done = done.await;
        self.changed.notify_one();
        done.map_err(|_| ProtectionError::TimedOut)?
    }

    /// The records, oldest first.
    async fn records(&self) -> Result<Vec<Record>, ProtectionError> {
        // Every change begins here, so no command reaches a replica that could not decode it.
        if !Feature::BackupHolds.is_in(self.installation.level()) {
            return Err(ProtectionError::LevelTooLow);
        }
        let main = self.main();
        Ok(record::parse_all(&look_up(namespace::lookup_backup_records(), |query| main.read(query)).await?))
    }

    async fn store_if_kept(&self, record: Record) -> Result<Option<Record>, ProtectionError> {
        match record.is_kept() {
            true => self.store(&record).await.map(|()| Some(record)),
            false => self.delete(&record).await.map(|()| None),
        }
    }

    async fn store(&self, record: &Record) -> Result<(), ProtectionError> {
        let value = Some(serde_json::to_vec(record).expect("a record serializes to JSON"));
        change(self.main().as_ref(), PlacementChange::PutRecord { key: record.key(), value }).await.map(drop)
    }

    async fn delete(&self, record: &Record) -> Result<(), ProtectionError> {
        change(self.main().as_ref(), PlacementChange::PutRecord { key: record.key(), value: None })
            .await
            .map(drop)
    }

    fn main(&self) -> Arc<dyn MetaService> {
        self.installation.partitions().swap_remove(0)
    }

    /// Seconds since 1970.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.clock.now().secs()).unwrap_or(0)
    }
}

async fn holds_of(partition: &dyn MetaService) -> Result<BackupHolds, CallError> {
    look_up(namespace::lookup_backup_holds(), |query| partition.read(query)).await
}

async fn change(partition: &dyn MetaService, change: PlacementChange) -> Result<Reply, ProtectionError> {
    match partition.call(Envelope { slot: None, command: Command::Placement(change) }).await? {
        Reply::Failed(errno) => Err(ProtectionError::Refused(errno)),
        reply => Ok(reply),
    }
}
