//! Group commit for commands: those that arrive while earlier entries are in flight are combined into one log entry.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use clock::Clock;
use namespace::Entry;
use openraft::Raft;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft_rt::AsyncRuntime;
use tokio::sync::{Notify, Semaphore, watch};

use super::lead::{Leadership, Tenure};
use super::turns::{TURN, Turns, cost_of};
use super::{Counts, Deposed, ReplySender};
use crate::machine::{Machine, StateMachine};
use crate::raft_types::{LogIdT, Proposal, Types};
use crate::record::Position;
use crate::rows::RowStore;
use crate::runtime::Rt;
use crate::stop::Stop;

/// An entry holds slots from its proposal until it is applied: a large one so many, a small one fewer.
const SLOTS_PER_ENTRY: usize = 4;

/// Eight small entries can be in flight, so that they need not wait for each other's round trips. Only two large ones can,
/// because every later command waits while they are applied.
pub(super) const SLOTS: usize = 7 + SLOTS_PER_ENTRY;

/// The cost of commands for which an entry holds one slot.
const COST_PER_SLOT: usize = TURN as usize / SLOTS_PER_ENTRY;

/// The task that combines queued commands into log entries and proposes them.
pub(super) struct Batcher<R: RowStore, M: StateMachine> {
    pub(super) raft: Raft<Types, Machine<R, M>>,
    pub(super) machine: Arc<M>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) calls: Turns,
    pub(super) leads: Arc<Leadership>,
    /// The maximum size of a log entry in bytes.
    pub(super) entry_max: usize,
    /// Without other replicas an entry waits only for the disk. More entries in flight would then only share fewer flushes.
    pub(super) has_others: bool,
    pub(super) space: watch::Receiver<(u64, u64)>,
    pub(super) pressed: Arc<Notify>,
    pub(super) counts: Arc<Counts>,
    pub(super) slots: Arc<Semaphore>,
    pub(super) stop: Stop,
}

impl<R: RowStore, M: StateMachine> Batcher<R, M> {
    /// Runs until all senders of commands are gone.
    pub(super) async fn run(mut self) {
        while self.calls.wait().await {
            // Collect the commands only after getting the slots, so that all commands that arrive during the wait
            // share one entry.
            let Ok(mut slots) = self.slots.clone().acquire_many_owned(SLOTS_PER_ENTRY as u32).await else {
                return;
            };
            self.wait_for_space().await;
            let calls = self.calls.take_entry(self.entry_max, self.clock.elapsed());
            if self.has_others {
                let needed = calls.iter().map(cost_of).sum::<usize>().div_ceil(COST_PER_SLOT);
                drop(slots.split(SLOTS_PER_ENTRY - needed.clamp(1, SLOTS_PER_ENTRY)));
            }
            let tenure = calls.first().and_then(|first| first.tenure);
            let (commands, replies): (Vec<_>, Vec<_>) =
                calls.into_iter().map(|call| (call.envelope, call.reply)).unzip();
            let in_flight = tenure.and_then(|tenure| self.leads.admit(tenure));
            if tenure.is_some() && in_flight.is_none() {
                refuse(replies);
                continue;
            }
            let entry = Entry { time: self.clock.now(), commands };
            let proposal = Proposal(self.machine.encode(&entry).into());
            let (responder, answered) = ProgressResponder::complete_only();
            let mut write = self.raft.write(proposal).responder(responder);
            if let Some(Tenure { term, .. }) = tenure {
                // Refuse the entry in any other term, even if this replica is the leader again. The clients of the
                // old term have been told that it lost its leadership.
                let of_term = LogIdT::from(Position { term, index: 0 });
                write = write.with_leader(*of_term.committed_leader_id());
            }
            if let Err(error) = write.await {
                self.stop.fail(format!("Raft stopped: {error}"));
                return;
            }
            self.counts.entries.fetch_add(1, Ordering::Relaxed);
            let stop = self.stop.clone();
            Rt::spawn(async move {
                let result = answered.await;
                drop((slots, in_flight));
                match result {
                    Ok(Ok(response)) => answer(replies, response.data),
                    // Refused, or truncated by the next leader, which did not have the entry.
                    Ok(Err(
                        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
                    )) if tenure.is_some() => refuse(replies),
                    // A standalone replica is always the leader, so a refused entry is fatal.
                    Ok(Err(error)) => stop.fail(format!("Raft refused an entry: {error}")),
                    Err(_) => stop.fail("Raft stopped and dropped an entry"),
                }
            });
        }
    }

    /// Applies backpressure: waits while more than three quarters of the log are in use, and requests a checkpoint to
    /// free space.
    async fn wait_for_space(&mut self) {
        loop {
            let (used, capacity) = *self.space.borrow_and_update();
            if used <= capacity / 4 * 3 {
                return;
            }
            self.pressed.notify_one();
            if self.space.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Tells the callers that the tenure of their commands has ended.
fn refuse(callers: Vec<ReplySender>) {
    for caller in callers {
        // The caller may have gone away.
        let _ = caller.send(Err(Deposed));
    }
}

/// Sends each caller the reply to its command.
fn answer(callers: Vec<ReplySender>, replies: Vec<namespace::Reply>) {
    assert!(callers.len() == replies.len(), "the state machine answers each command of an entry");
    for (caller, reply) in callers.into_iter().zip(replies) {
        // The caller may have gone away.
        let _ = caller.send(Ok(reply));
    }
}
