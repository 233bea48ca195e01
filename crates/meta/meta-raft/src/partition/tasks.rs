//! Spawns the background tasks of a partition whose Raft has started, and connects them to its handle.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use openraft::Raft;
use openraft_rt::{AsyncRuntime, WatchReceiver};
use tokio::sync::{Notify, RwLock, Semaphore, mpsc};

use super::answers::{ASKS, Answers, Ask};
use super::arrivals::Arrivals;
use super::batcher::{Batcher, SLOTS};
use super::checkpointer::Checkpointer;
use super::lead::Leadership;
use super::space::OwnSpace;
use super::turns::Turns;
use super::{
    CALLS, Call, CheckpointPolicy, Counts, Group, Order, Partition, bootstrap, lead, membership, ticks,
};
use crate::log::GroupLog;
use crate::machine::{Machine, Progress, StateMachine};
use crate::network::PeerClient;
use crate::raft_types::Types;
use crate::rows::RowStore;
use crate::runtime::{Rt, now};
use crate::snapshot::Receiving;
use crate::stop::Stop;

/// How many checkpoints' worth of entries stay in the log for replicas that were away. They are purged anyway if the
/// log fills.
const KEPT_CHECKPOINTS: u64 = 5;

/// The components that the tasks share.
pub(super) struct Tasks<R: RowStore, M: StateMachine> {
    pub(super) id: u64,
    pub(super) raft: Raft<Types, Machine<R, M>>,
    pub(super) leads: Arc<Leadership>,
    pub(super) rows: Arc<R>,
    pub(super) machine: Arc<M>,
    pub(super) storage: GroupLog,
    pub(super) progress: Arc<Progress>,
    pub(super) client: PeerClient,
    pub(super) stop: Stop,
    /// The time from which this replica may vote.
    pub(super) votes_from: Duration,
}

/// The settings of single tasks.
pub(super) struct Settings {
    pub(super) others: Option<Group>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) checkpoint_policy: CheckpointPolicy,
    /// The most bytes of commands in one log entry.
    pub(super) command_max: usize,
    /// Whether the replica had a member list when it was opened.
    pub(super) was_member: bool,
}

impl<R: RowStore, M: StateMachine> Tasks<R, M> {
    /// Spawns all tasks, and returns the partition's handle.
    pub(super) fn spawn(self, settings: Settings) -> Partition<R> {
        let (counts, space) = (Arc::new(Counts::default()), OwnSpace::default());
        let (calls, orders) = self.spawn_writers(&settings, &counts);
        Rt::spawn(watch_raft(self.raft.clone(), self.stop.clone()));
        let asks = self.spawn_answers(space.clone(), settings.was_member);
        let Tasks { id, raft, leads, rows, storage, progress, client, stop, votes_from, .. } = self;
        let log = storage.shared;
        Rt::spawn(ticks::run(raft.clone(), leads.clone()));
        if let Some(others) = settings.others {
            Rt::spawn(enable_elections_later(raft.clone(), votes_from));
            Rt::spawn(lead::follow(raft.metrics(), leads.clone(), stop.clone()));
            Rt::spawn(membership::run(raft.clone(), leads.clone(), rows.clone(), id));
            Rt::spawn(bootstrap::run(raft.clone(), rows.clone(), log.clone(), client, others));
        }
        let (raft, command_max) = (raft.metrics(), settings.command_max);
        Partition {
            rows,
            log,
            progress,
            counts,
            calls,
            clock: settings.clock,
            orders,
            command_max,
            id,
            raft,
            leads,
            asks,
            space,
            stop,
        }
    }

    /// Spawns the batcher and the checkpointer, and returns their queues.
    fn spawn_writers(
        &self,
        settings: &Settings,
        counts: &Arc<Counts>,
    ) -> (mpsc::Sender<Call>, mpsc::Sender<Order>) {
        let (calls, call_queue) = mpsc::channel(CALLS);
        let (orders, order_queue) = mpsc::channel(16);
        let (pressed, slots) = (Arc::new(Notify::new()), Arc::new(Semaphore::new(SLOTS)));
        let batcher = Batcher {
            raft: self.raft.clone(),
            machine: self.machine.clone(),
            clock: settings.clock.clone(),
            calls: Turns::new(call_queue),
            leads: self.leads.clone(),
            entry_max: settings.command_max,
            has_others: settings.others.is_some(),
            space: self.storage.shared.space.subscribe(),
            pressed: pressed.clone(),
            counts: counts.clone(),
            slots: slots.clone(),
            stop: self.stop.clone(),
        };
        let kept_checkpoints = if settings.others.is_some() { KEPT_CHECKPOINTS } else { 0 };
        let checkpointer = Checkpointer {
            raft: self.raft.clone(),
            rows: self.rows.clone(),
            storage: self.storage.clone(),
            progress: self.progress.clone(),
            counts: counts.clone(),
            orders: order_queue,
            pressed,
            slots,
            checkpoint_policy: settings.checkpoint_policy,
            kept: settings.checkpoint_policy.commands.saturating_mul(kept_checkpoints),
            stop: self.stop.clone(),
        };
        Rt::spawn(batcher.run());
        Rt::spawn(checkpointer.run());
        (calls, orders)
    }

    /// Spawns the task that answers other replicas, and returns its queue.
    fn spawn_answers(&self, space: OwnSpace, was_member: bool) -> mpsc::Sender<Ask> {
        let (asks, queue) = mpsc::channel(ASKS);
        let answers = Answers {
            space,
            raft: self.raft.clone(),
            id: self.id,
            client: self.client.clone(),
            leads: self.leads.clone(),
            log: self.storage.shared.clone(),
            rows: self.rows.clone(),
            receiving: Receiving::new(self.rows.clone()),
            arrivals: Arrivals::new(),
            appending: RwLock::default(),
            votes_from: self.votes_from,
            was_member,
        };
        Rt::spawn(answers.run(queue));
        asks
    }
}

/// Enables elections once this replica may vote. A candidate votes for itself, which could break the lease of a
/// leader that the replica acknowledged just before its restart.
async fn enable_elections_later<R: RowStore, M: StateMachine>(
    raft: Raft<Types, Machine<R, M>>,
    votes_from: Duration,
) {
    Rt::sleep(votes_from.saturating_sub(now())).await;
    raft.runtime_config().elect(true);
}

/// Stops the partition when Raft stops, for whatever reason.
async fn watch_raft<R: RowStore, M: StateMachine>(raft: Raft<Types, Machine<R, M>>, stop: Stop) {
    let mut all = raft.metrics();
    loop {
        let running = all.borrow_watched().running_state.clone();
        if let Err(error) = running {
            return stop.fail(format!("Raft stopped: {error}"));
        }
        if all.changed().await.is_err() {
            return stop.fail("Raft stopped");
        }
    }
}
