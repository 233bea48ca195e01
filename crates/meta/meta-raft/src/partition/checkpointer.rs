//! Periodic checkpoints ("beats"): the rows are synced to disk, and the log is then purged up to the synced entry.
//!
//! Applying an entry changes the rows only in memory, so the log is the only durable copy until the next checkpoint.
//! Checkpoints therefore bound both the size of the log and the replay time after a crash. The log is never purged
//! past the synced rows.
//!
//! # When a checkpoint runs
//!
//! - Enough bytes, commands or time have accumulated since the last checkpoint.
//! - More than a quarter of the log is in use and some applied entries are not synced.
//! - Commands are waiting for log space, or a caller asks for a sync or a shutdown.
//!
//! # How far the log is purged
//!
//! openraft purges only what a snapshot covers, so each checkpoint is reported to it as a snapshot without rows. A
//! standalone replica purges everything up to the checkpoint. A replicated group keeps some older entries, so that a
//! replica that was briefly away can catch up from the log. Before each purge, the leader adds the entries that a replica
//! lacks to its backlog (`log/backlog.rs`).
//!
//! A slow replica must not fill the leader's log, so the limits tighten as the log grows:
//!
//! 1. Above a quarter of the capacity, the older entries are no longer kept.
//! 2. Above half, the leader stops sending the older half of its entries, because openraft does not purge entries
//!    that it is sending. A replica that needs them gets them from the backlog.
//! 3. Above three quarters, new commands wait (`batcher.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Raft;
use openraft_rt::{AsyncRuntime, Select3, WatchReceiver};
use tokio::sync::{Notify, Semaphore, mpsc};

use super::{Counts, Order};
use crate::log::{Followers, GroupLog};
use crate::machine::{Machine, Progress, StateMachine};
use crate::raft_types::Types;
use crate::record::Position;
use crate::rows::{RowStore, SyncError};
use crate::runtime::{Rt, now, sleep_aligned};
use crate::stop::Stop;

/// The limits that trigger a checkpoint of the rows; the first one reached applies. They bound the log replay at a
/// restart, which applications must wait for after an engine crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointPolicy {
    /// The size of the unsynced row changes.
    pub bytes: u64,
    /// The number of commands since the last checkpoint.
    pub commands: u64,
    /// The time since the last checkpoint, if anything has changed.
    pub span: Duration,
}

impl Default for CheckpointPolicy {
    fn default() -> CheckpointPolicy {
        CheckpointPolicy { bytes: 16 << 20, commands: 4_000, span: Duration::from_secs(10) }
    }
}

/// With so many unsynced bytes, a checkpoint is due after this shorter time. Searches of a large memtable miss the processor's
/// caches and pass old versions of each hot row, which slows random writes by about a tenth.
const BUSY_BYTES: u64 = 2 << 20;
const BUSY_SPAN: Duration = Duration::from_secs(1);

/// How often the task checks whether a checkpoint is due.
const LOOK: Duration = Duration::from_millis(100);

/// How often it checks while all is checkpointed and purged, and no entry is applied.
const IDLE_LOOK: Duration = Duration::from_secs(1);

/// How long the shutdown of a replicated partition waits for commands in flight. Without a majority they would never
/// commit.
const DRAINED_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Checkpointer<R: RowStore, M: StateMachine> {
    pub(super) raft: Raft<Types, Machine<R, M>>,
    pub(super) rows: Arc<R>,
    pub(super) storage: GroupLog,
    pub(super) progress: Arc<Progress>,
    pub(super) counts: Arc<Counts>,
    pub(super) orders: mpsc::Receiver<Order>,
    pub(super) pressed: Arc<Notify>,
    pub(super) slots: Arc<Semaphore>,
    pub(super) checkpoint_policy: CheckpointPolicy,
    /// The number of synced entries to keep in the log, so that a replica that was away can catch up without a
    /// snapshot. It is 0 for a standalone replica, where openraft purges automatically.
    pub(super) kept: u64,
    pub(super) stop: Stop,
}

impl<R: RowStore, M: StateMachine> Checkpointer<R, M> {
    /// Runs until the partition stops.
    pub(super) async fn run(mut self) {
        // Checkpoint the replayed entries right away, so that another restart does not replay them again.
        let mut elapsed = self.checkpoint_policy.span;
        let mut commands = 0;
        loop {
            let look = LOOK.min(self.checkpoint_policy.span);
            let (began, pause) = (now(), self.pause(look));
            let due = match Rt::select3(self.orders.recv(), self.pressed.notified(), pause).await {
                Select3::First(Some(Order::Sync(done))) => {
                    self.checkpoint().await;
                    commands = self.progress.commands.load(Ordering::Relaxed);
                    elapsed = Duration::ZERO;
                    // The caller may have gone away.
                    let _ = done.send(());
                    continue;
                }
                Select3::First(Some(Order::Close)) => return self.close().await,
                Select3::First(None) => return,
                Select3::Second(()) => true,
                Select3::Third(()) => {
                    elapsed += now() - began;
                    let changed = self.progress.commands.load(Ordering::Relaxed) - commands;
                    let behind = *self.progress.applied.borrow() != self.synced();
                    let unsynced = self.rows.unsynced_bytes();
                    (elapsed >= self.checkpoint_policy.span && behind)
                        || (elapsed >= BUSY_SPAN && unsynced >= BUSY_BYTES)
                        || changed >= self.checkpoint_policy.commands
                        || unsynced >= self.checkpoint_policy.bytes
                        || self.log_is_filling()
                }
            };
            if due {
                commands = self.progress.commands.load(Ordering::Relaxed);
                elapsed = Duration::ZERO;
                self.checkpoint().await;
            } else if self.needs_purge_retry() {
                self.purge().await;
            } else if self.storage.shared.backlog.bytes() > 0 {
                self.update_backlog(None).await;
            }
        }
    }

    /// Waits until the next check. Cancel safe.
    fn pause(&self, look: Duration) -> impl Future<Output = ()> + Send + use<R, M> {
        let log = &self.storage.shared;
        let (mut applied, mut sent_from) = (self.progress.applied.subscribe(), log.sent_from.subscribe());
        let is_synced = *self.progress.applied.borrow() == self.synced();
        let is_idle = is_synced && !self.needs_purge_retry() && log.backlog.bytes() == 0;
        async move {
            if is_idle {
                let first =
                    Rt::select3(applied.changed(), sent_from.changed(), sleep_aligned(IDLE_LOOK)).await;
                if matches!(first, Select3::Third(())) {
                    return;
                }
            }
            Rt::sleep(look).await;
        }
    }

    /// Drops from the backlog what no replica needs, and adds the entries up to index `upto` that one does.
    async fn update_backlog(&self, upto: Option<u64>) {
        let followers = {
            let metrics = self.raft.metrics();
            let told = metrics.borrow_watched();
            told.replication.as_ref().map(|replicas| {
                let others = replicas.iter().filter(|(id, _)| **id != told.id);
                let next = others.map(|(id, has)| (*id, has.map(|has| has.index() + 1))).collect();
                Followers { term: told.current_term, next }
            })
        };
        let log = &self.storage.shared;
        log.backlog.keep(log, &self.rows, followers.as_ref(), upto).await;
    }

    fn synced(&self) -> Option<Position> {
        self.progress.synced().and_then(|applied| applied.position)
    }

    /// Whether the log needs a checkpoint to free space. Even a small command takes a whole log block, so the log can
    /// fill before any other limit is reached.
    fn log_is_filling(&self) -> bool {
        self.is_filling() && *self.progress.applied.borrow() != self.synced()
    }

    /// Whether a purge must be retried: the log is filling with entries that are already synced, or still has entries
    /// that are no longer replicated. An earlier purge can have no effect because Raft did not know of the checkpoint
    /// yet, or was sending the entries to a slow replica. No other task retries it while writers wait for space.
    fn needs_purge_retry(&self) -> bool {
        let (synced, first) = (self.synced(), self.storage.shared.contents().first());
        let is_synced = synced.is_some_and(|synced| first <= synced.index);
        first < *self.storage.shared.sent_from.borrow() || self.is_filling() && is_synced
    }

    fn is_filling(&self) -> bool {
        let (used, capacity) = *self.storage.shared.space.borrow();
        used > capacity / 4
    }

    /// Syncs the rows and purges the log up to the synced position. A failure stops the partition. The rows cannot
    /// get ahead of the log, because only durable entries are applied.
    async fn checkpoint(&mut self) {
        let rows = self.rows.clone();
        let synced = match Rt::spawn_blocking(move || rows.sync()).await {
            Ok(Ok(synced)) => synced,
            Ok(Err(error)) => return self.failed(&error),
            Err(error) => return self.stop.fail(format!("cannot sync the metadata store: {error}")),
        };
        self.counts.syncs.fetch_add(1, Ordering::Relaxed);
        self.progress.note_synced(synced);
        self.purge().await;
    }

    async fn purge(&self) {
        if let Err(error) = self.report().await {
            self.stop.fail(format!("Raft stopped: {error}"));
        }
    }

    /// Reports the checkpoint to Raft and asks it to purge. If the log is filling, this also frees space that an
    /// earlier run purged but could not free, because Raft itself purges only when the checkpoint advances.
    async fn report(&self) -> Result<(), String> {
        self.raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
        let is_filling = self.is_filling();
        let kept = if is_filling { 0 } else { self.kept };
        let upto = self.synced().map_or(0, |synced| synced.index.saturating_sub(kept));
        // Entries that are no longer replicated must be purged, because openraft sends a snapshot only in place of
        // purged entries.
        let upto = upto.max(self.storage.shared.sent_from.borrow().saturating_sub(1));
        if (is_filling || self.kept > 0) && upto > 0 {
            self.update_backlog(Some(upto)).await;
            let purged = self.raft.trigger().purge_log(upto).await;
            purged.map_err(|error| error.to_string())?;
        }
        if is_filling {
            self.storage.tidy().await.map_err(|error| error.to_string())?;
        }
        let (used, capacity) = *self.storage.shared.space.borrow();
        if let Some(synced) = self.synced()
            && used > capacity / 2
        {
            self.storage.shared.give_up_old(synced.index);
        }
        Ok(())
    }

    fn failed(&self, error: &SyncError) {
        self.stop.fail(error.to_string());
    }

    /// Waits for the commands in flight if they can commit, syncs the rows, and stops the partition.
    async fn close(mut self) {
        // Holding all slots means that no entry is in flight. Commands that are still queued fail when the partition
        // stops.
        let all = self.slots.clone().acquire_many_owned(super::batcher::SLOTS as u32);
        let (stop, has_others) = (self.stop.clone(), self.kept > 0);
        let given_up = async {
            match has_others {
                true => Rt::sleep(DRAINED_WITHIN).await,
                false => std::future::pending().await,
            }
        };
        if let Select3::Second(_) = Rt::select3(all, stop.wait(), given_up).await {
            return;
        }
        self.checkpoint().await;
        // The owner then drops the executor, which stops Raft.
        self.stop.close();
    }
}
