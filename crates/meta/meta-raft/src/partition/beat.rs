//! The beat, a checkpoint of the rows: they become durable at intervals of their own, and then the log is purged up
//! to there.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Raft;
use openraft_rt::{AsyncRuntime, Select3};
use tokio::sync::{Notify, Semaphore, mpsc};

use super::{Counts, Order};
use crate::log::GroupLog;
use crate::machine::{Machine, Progress, StateMachine};
use crate::raft_types::Types;
use crate::record::Position;
use crate::rows::{RowStore, SyncError};
use crate::runtime::Rt;
use crate::stop::Stop;

/// When the rows are made durable: at whichever comes first. A restart replays no more than that, and applications wait for
/// it when an engine has died.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Beat {
    /// So many bytes of changes.
    pub bytes: u64,
    /// So many commands.
    pub commands: u64,
    /// So long after the last, if anything changed.
    pub span: Duration,
}

impl Default for Beat {
    fn default() -> Beat {
        Beat { bytes: 16 << 20, commands: 4_000, span: Duration::from_secs(1) }
    }
}

/// How often the beat looks whether it is time.
const LOOK: Duration = Duration::from_millis(100);

/// How long a stop waits for commands in flight while there are other replicas: without a majority they never commit.
const DRAINED_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Beater<R: RowStore, M: StateMachine> {
    pub(super) raft: Raft<Types, Machine<R, M>>,
    pub(super) rows: Arc<R>,
    pub(super) storage: GroupLog,
    pub(super) progress: Arc<Progress>,
    pub(super) counts: Arc<Counts>,
    pub(super) orders: mpsc::Receiver<Order>,
    pub(super) pressed: Arc<Notify>,
    pub(super) slots: Arc<Semaphore>,
    pub(super) beat: Beat,
    /// So many entries stay in the log for replicas that were away, which need no snapshot then; 0 if there are none,
    /// and Raft purges by itself.
    pub(super) kept: u64,
    pub(super) stop: Stop,
}

impl<R: RowStore, M: StateMachine> Beater<R, M> {
    /// Runs until the partition stops.
    pub(super) async fn run(mut self) {
        // What was replayed is due at once: a next start, however soon, is not to replay it again.
        let mut elapsed = self.beat.span;
        let mut commands = 0;
        loop {
            let look = LOOK.min(self.beat.span);
            let due = match Rt::select3(self.orders.recv(), self.pressed.notified(), Rt::sleep(look)).await {
                Select3::First(Some(Order::Sync(done))) => {
                    self.beat().await;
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
                    elapsed += look;
                    let changed = self.progress.commands.load(Ordering::Relaxed) - commands;
                    let behind = *self.progress.applied.borrow() != self.synced();
                    (elapsed >= self.beat.span && behind)
                        || changed >= self.beat.commands
                        || self.rows.unsynced_bytes() >= self.beat.bytes
                        || self.log_is_filling()
                }
            };
            if due {
                commands = self.progress.commands.load(Ordering::Relaxed);
                elapsed = Duration::ZERO;
                self.beat().await;
            } else if self.is_held() {
                self.purge().await;
            }
        }
    }

    fn synced(&self) -> Option<Position> {
        self.progress.synced().and_then(|applied| applied.position)
    }

    /// Small commands take a block of the log each, so it can fill before the rows are worth a beat.
    fn log_is_filling(&self) -> bool {
        self.is_filling() && *self.progress.applied.borrow() != self.synced()
    }

    /// The log fills with entries that the synced rows have, or has some that are not sent any more: Raft had not heard of
    /// these rows when it was last asked to purge, or sends the entries to a slow replica. No other task asks again while
    /// writers wait for the space.
    fn is_held(&self) -> bool {
        let (synced, first) = (self.synced(), self.storage.shared.contents().first());
        let is_synced = synced.is_some_and(|synced| first <= synced.index);
        first < *self.storage.shared.sent_from.borrow() || self.is_filling() && is_synced
    }

    fn is_filling(&self) -> bool {
        let (used, capacity) = *self.storage.shared.space.borrow();
        used > capacity / 4
    }

    /// Makes the rows durable and lets the log be purged that far. A failure stops the partition. The log has all that is in
    /// the rows: nothing else is applied.
    async fn beat(&mut self) {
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

    /// Lets Raft purge the log up to what is synced. While the log fills, what an earlier run had purged and could not
    /// free goes too: Raft itself purges only when the report changes.
    async fn report(&self) -> Result<(), String> {
        self.raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
        let is_filling = self.is_filling();
        let kept = if is_filling { 0 } else { self.kept };
        let upto = self.synced().map_or(0, |synced| synced.index.saturating_sub(kept));
        // What is not sent any more has to go: openraft sends rows only in the place of purged entries.
        let upto = upto.max(self.storage.shared.sent_from.borrow().saturating_sub(1));
        if (is_filling || self.kept > 0) && upto > 0 {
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

    /// Answers what was called if it can commit, makes the rows durable, stops.
    async fn close(mut self) {
        // With every slot nothing is in flight. A call that is queued behind this is refused by the end.
        let all = self.slots.clone().acquire_many_owned(super::batcher::IN_FLIGHT as u32);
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
        self.beat().await;
        // The executor is dropped now, and Raft with it.
        self.stop.close();
    }
}
