//! The handle of a running partition (one replica of a Raft group): commands, linearizable reads, leadership and
//! shutdown.
//!
//! | module | has |
//! |---|---|
//! | `lead` | leadership: the lease within which reads need no quorum, and when a leader without a quorum steps down |
//! | `open`, `tasks` | election timeout, recovery; the start of the background tasks, log retention |
//! | `ticks` | the heartbeat interval; when openraft's timer runs |
//! | `batcher`, `turns` | group commit of commands, and backpressure while the log is nearly full; the order of commands among volumes |
//! | `checkpointer` | checkpoints of the rows, and the log purge that follows |
//! | `membership`, `bootstrap` | membership changes: learners, voters, removal; how a group begins, and how a replica joins it |
//! | `moves`, `roster` | the steps of a move to other servers; its progress, and when a replica may be deleted |
//! | `level` | the feature levels that other replicas support, and the check of a replica that joins |
//! | `space` | the free space of replicas; when a full follower refuses entries |
//! | `answers`, `transfer` | requests of other replicas: votes, entries, snapshots, and confirmation of reads by a quorum; leadership transfer |
//! | `arrivals` | restores the order of pipelined appends on a follower |

mod answers;
mod arrivals;
mod batcher;
mod bootstrap;
mod checkpointer;
mod lead;
mod level;
mod membership;
mod moves;
mod open;
mod roster;
mod space;
mod tasks;
mod ticks;
mod transfer;
mod turns;

pub use answers::LeaveError;
pub use checkpointer::CheckpointPolicy;
pub use lead::{LeaderInfo, Tenure};
pub use open::{Group, ONLY, OpenError, Setup, entries, open};
pub use roster::Roster;
pub use space::Space;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clock::Clock;
use namespace::{Envelope, Reply};
use openraft_rt::WatchReceiver;
use tokio::sync::{mpsc, oneshot, watch};
use types::Errno;

use crate::log::LogShared;
use crate::machine::Progress;
use crate::members::Members;
use crate::record::Position;
use crate::rows::RowStore;
use crate::runtime::now;
use crate::stop::{Stop, Stopped};

/// The capacity of the command queue. When it is full, callers wait (backpressure).
const CALLS: usize = 4096;

/// The sender of a command's reply.
type ReplySender = oneshot::Sender<Result<Reply, Deposed>>;

/// A command that is queued for the log.
struct Call {
    /// The only tenure in which the command may be logged. `None` allows any, and is for standalone replicas.
    tenure: Option<Tenure>,
    envelope: Envelope,
    bytes: usize,
    /// When it arrived, by [`Clock::elapsed`].
    queued: Duration,
    reply: ReplySender,
}

/// The replica has lost its leadership. Only the next leader can tell whether the command was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this replica is no longer the leader")]
pub struct Deposed;

/// The reason why a command got no reply. The command may or may not have been applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unanswered {
    /// The partition has stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// Another replica leads now.
    #[error(transparent)]
    Deposed(#[from] Deposed),
}

/// The pending reply to a command.
struct Answer {
    /// The command and its queue, if the queue was full and the command still has to be sent.
    unsent: Option<(mpsc::Sender<Call>, Call)>,
    answer: oneshot::Receiver<Result<Reply, Deposed>>,
    stop: Stop,
}

impl Answer {
    async fn wait(self) -> Result<Reply, Unanswered> {
        if let Some((calls, call)) = self.unsent
            && calls.send(call).await.is_err()
        {
            return Err(self.stop.reason().into());
        }
        Ok(self.answer.await.map_err(|_| self.stop.reason())??)
    }
}

/// A control request to the checkpoint task.
enum Order {
    /// Make the rows durable now.
    Sync(oneshot::Sender<()>),
    /// Finish the commands in flight, make the rows durable, and stop.
    Close,
}

/// Counters since the partition was opened.
#[derive(Default)]
struct Counts {
    entries: AtomicU64,
    syncs: AtomicU64,
}

/// The statistics of a partition at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartitionStats {
    /// The number of log entries proposed since the partition was opened.
    pub entries: u64,
    /// The number of commands applied since the partition was opened, including replayed ones.
    pub commands: u64,
    /// The bytes that those commands take in the log, without its headers.
    pub command_bytes: u64,
    /// The number of row store syncs since the partition was opened.
    pub syncs: u64,
    /// The last applied entry.
    pub applied: Option<Position>,
    /// The last entry whose changes are durable in the row store.
    pub synced: Option<Position>,
    /// The index of the first unpurged entry, whether or not that entry exists yet.
    pub log_first: u64,
    /// The number of log purges since the partition was opened.
    pub purges: u64,
    /// Bytes of the log in use.
    pub log_used: u64,
    /// The size of the log in bytes.
    pub log_capacity: u64,
    /// The approximate size of the row changes that are not durable yet.
    pub unsynced_bytes: u64,
    /// The bytes of purged entries that the leader keeps for lagging replicas.
    pub backlog_bytes: u64,
    /// The number of rows that were looked up or scanned since the partition was opened.
    pub rows_read: u64,
    /// The feature level of the rows; 0 if they cannot be read.
    pub feature_level: u32,
}

/// A replica of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The replica's ID.
    pub id: u64,
    /// The replica's network address.
    pub address: String,
    /// Whether the replica is a voter. Otherwise it is a learner, which receives the log but does not vote.
    pub votes: bool,
    /// Whether the replica is the leader.
    pub leads: bool,
    /// The index of the last entry in the replica's log. Only the leader knows this for other replicas.
    pub has: Option<u64>,
    /// The time since the replica last responded to the leader. Known only on the leader.
    pub silent: Option<Duration>,
}

/// A handle to a running partition. Clones refer to the same partition. It stops permanently when it is closed, when
/// its executor is dropped, or at the first failure of its log, its row store or Raft.
pub struct Partition<R> {
    rows: Arc<R>,
    log: Arc<LogShared>,
    progress: Arc<Progress>,
    counts: Arc<Counts>,
    calls: mpsc::Sender<Call>,
    clock: Arc<dyn Clock>,
    orders: mpsc::Sender<Order>,
    command_max: usize,
    id: u64,
    /// openraft's metrics: term, leader, membership and replication.
    raft: lead::MetricsReceiver,
    leads: Arc<lead::Leadership>,
    asks: mpsc::Sender<answers::Ask>,
    space: space::OwnSpace,
    stop: Stop,
}

impl<R> Clone for Partition<R> {
    fn clone(&self) -> Partition<R> {
        Partition {
            rows: self.rows.clone(),
            log: self.log.clone(),
            progress: self.progress.clone(),
            counts: self.counts.clone(),
            calls: self.calls.clone(),
            clock: self.clock.clone(),
            orders: self.orders.clone(),
            command_max: self.command_max,
            id: self.id,
            raft: self.raft.clone(),
            leads: self.leads.clone(),
            asks: self.asks.clone(),
            space: self.space.clone(),
            stop: self.stop.clone(),
        }
    }
}

impl<R: RowStore> Partition<R> {
    /// Logs and applies a command whose encoded size is `bytes`. The command is durable when the reply arrives. A
    /// command that is too large for a log entry fails with `E2BIG` and changes nothing, not even its command slot.
    ///
    /// The command is queued by the call unless the queue is full, so dropping the future does not undo it. After
    /// `Err` it is unknown whether the command was applied. Commands are applied in the order in which they were queued, except
    /// that the routine commands of different volumes take turns.
    pub fn call(
        &self,
        envelope: Envelope,
        bytes: usize,
    ) -> impl Future<Output = Result<Reply, Unanswered>> + Send + use<R> {
        self.call_in(None, envelope, bytes)
    }

    /// Like [`Partition::call`], but logs the command only during `tenure`, which is required unless the replica is
    /// standalone.
    pub fn call_in(
        &self,
        tenure: Option<Tenure>,
        envelope: Envelope,
        bytes: usize,
    ) -> impl Future<Output = Result<Reply, Unanswered>> + Send + use<R> {
        let (reply, answer) = oneshot::channel();
        if bytes > self.command_max {
            // Cannot fail: the receiver is still in scope.
            let _ = reply.send(Ok(Reply::Failed(Errno::E2BIG)));
            return Answer { unsent: None, answer, stop: self.stop.clone() }.wait();
        }
        let unsent = match self.calls.try_send(Call {
            tenure,
            envelope,
            bytes,
            queued: self.clock.elapsed(),
            reply,
        }) {
            Ok(()) => None,
            Err(mpsc::error::TrySendError::Full(call) | mpsc::error::TrySendError::Closed(call)) => {
                Some((self.calls.clone(), call))
            }
        };
        Answer { unsent, answer, stop: self.stop.clone() }.wait()
    }

    /// Returns a read view that includes every command acknowledged so far. In a replicated group this is true only
    /// if the replica is still the leader after the read; see [`Partition::is_certain`].
    pub fn view(&self) -> R::View {
        self.rows.view()
    }

    /// The ID of this replica.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Subscribes to changes of the leader. A standalone replica always reports itself as the leader, whatever the
    /// term.
    pub fn standing(&self) -> watch::Receiver<LeaderInfo> {
        self.leads.standing()
    }

    /// Returns whether the executor's thread is blocked, as by a hung disk. If so, [`Partition::standing`] names no
    /// leader until it runs again. Call this regularly from another thread. It has no effect on a sole voter.
    pub fn step_down_if_blocked(&self) -> bool {
        self.leads.withdraw_if_blocked();
        self.leads.is_blocked()
    }

    /// Whether `tenure` continues, and the leader's lease is valid. If so, reads from a view taken before
    /// this call are linearizable, because the view contains every command that any leader had acknowledged by then.
    /// Otherwise use [`Partition::confirm`], which asks a quorum.
    pub fn is_certain(&self, tenure: Tenure) -> bool {
        self.leads.is_certain(tenure)
    }

    /// Like [`Partition::is_certain`], but asks a quorum if the lease has expired.
    pub async fn confirm(&self, tenure: Tenure) -> bool {
        if self.leads.is_certain(tenure) || planted_bugs::is(planted_bugs::Bug::ReadUnconfirmed) {
            return true;
        }
        let (answer, confirmed) = oneshot::channel();
        let asked = self.asks.send(answers::Ask::Confirm(tenure.term, answer)).await;
        asked.is_ok() && confirmed.await.unwrap_or(false) && self.leads.is_current(tenure)
    }

    /// Handles an encoded request that another replica sent through [`Peers`](crate::Peers), and returns the encoded
    /// response.
    pub async fn answer(&self, request: Vec<u8>) -> Result<Vec<u8>, Stopped> {
        let (answer, answered) = oneshot::channel();
        let asked = self.asks.send(answers::Ask::Message(request, answer)).await;
        asked.map_err(|_| self.stop.reason())?;
        answered.await.map_err(|_| self.stop.reason())
    }

    /// Transfers leadership to another voter, if this replica is the leader and a successor exists. Returns when the
    /// transfer is complete or has timed out.
    pub async fn hand_over(&self) {
        self.hand_over_except(Vec::new()).await;
    }

    /// As [`Partition::hand_over`], but only to one of `successors`.
    pub async fn hand_over_to(&self, successors: &[u64]) {
        let others = self.replicas().0.nodes.into_keys().filter(|id| !successors.contains(id)).collect();
        self.hand_over_except(others).await;
    }

    async fn hand_over_except(&self, ids: Vec<u64>) {
        let (done, is_done) = oneshot::channel();
        if self.asks.send(answers::Ask::HandOver(ids, done)).await.is_ok() {
            let _ = is_done.await; // Fails only if the partition has stopped.
        }
    }

    /// Sets the free space that this replica reports to others. A full replica refuses snapshots, and eventually log
    /// entries too.
    pub fn set_space(&self, space: Space) {
        self.space.set(space);
    }

    /// The free space of another member; `None` if it does not answer within a second.
    pub async fn space_of(&self, member: &Member) -> Option<Space> {
        let (answer, answered) = oneshot::channel();
        self.asks.send(answers::Ask::Space(member.id, member.address.clone(), answer)).await.ok()?;
        answered.await.ok()?
    }

    /// The highest feature level that a member supports; `None` if it does not answer within a second.
    pub async fn level_of(&self, member: &Member) -> Option<u32> {
        if member.id == self.id {
            return Some(namespace::FEATURE_LEVEL);
        }
        let (answer, answered) = oneshot::channel();
        self.asks.send(answers::Ask::Level(member.id, member.address.clone(), answer)).await.ok()?;
        answered.await.ok()?
    }

    /// Removes replicas from the group. A follower forwards the request to the leader.
    pub async fn leave(&self, ids: Vec<u64>) -> Result<(), LeaveError> {
        let (done, is_done) = oneshot::channel();
        let stopped = |_| LeaveError(self.stop.reason().to_string());
        self.asks.send(answers::Ask::Leave(ids, done)).await.map_err(|_| stopped(()))?;
        is_done.await.map_err(|_| stopped(()))?
    }

    /// Returns the membership, and each replica's progress as far as this replica knows it.
    pub fn replicas(&self) -> (Members, Vec<Member>) {
        let told = self.raft.borrow_watched();
        let mut members = lead::members(&told);
        if members.configs.is_empty() {
            // openraft has not published metrics since the start, or the replica belongs to no group yet.
            members = self.rows.applied().members;
        }
        let of = |(id, address): (&u64, &String)| Member {
            id: *id,
            address: address.clone(),
            votes: members.votes(*id),
            leads: told.current_leader == Some(*id) && !self.leads.is_blocked(),
            has: match (&told.replication, *id == self.id) {
                (_, true) => told.last_log_index,
                (Some(all), false) => {
                    all.get(id).and_then(|has| has.map(|has| has.index())).max(self.log.backlog.reached(*id))
                }
                (None, false) => None,
            },
            silent: told.heartbeat.as_ref().filter(|_| *id != self.id).map(|all| {
                let heard = all.get(id).copied().flatten();
                heard.map_or(Duration::MAX, |heard| now().saturating_sub(heard.since_start()))
            }),
        };
        let replicas = members.nodes.iter().map(of).collect();
        (members, replicas)
    }

    /// Whether this replica has won the last election. It may not serve yet, or no longer.
    pub fn is_elected(&self) -> bool {
        self.replicas().1.iter().any(|member| member.leads && member.id == self.id)
    }

    /// The reason why the partition stopped, if it has. The result of reading a view is valid only if this returns
    /// `None` afterwards.
    pub fn stopped(&self) -> Option<Stopped> {
        self.stop.stopped()
    }

    /// Stops the partition immediately with the given failure reason.
    pub fn fail(&self, reason: &str) {
        self.stop.fail(reason);
    }

    /// Resolves when the partition has stopped.
    pub fn wait_stopped(&self) -> impl Future<Output = Stopped> + Send + use<R> {
        let stop = self.stop.clone();
        async move { stop.wait().await }
    }

    /// Makes the rows durable up to what is applied now; the log is purged soon after.
    pub async fn sync(&self) -> Result<(), Stopped> {
        let (done, synced) = oneshot::channel();
        self.orders.send(Order::Sync(done)).await.map_err(|_| self.stop.reason())?;
        synced.await.map_err(|_| self.stop.reason())
    }

    /// Shuts down cleanly: transfers leadership if possible, finishes the commands in flight, and makes the rows
    /// durable. Resolves when the partition has stopped.
    pub async fn close(&self) -> Stopped {
        self.hand_over().await;
        // Without a receiver the partition has stopped already.
        let _ = self.orders.send(Order::Close).await;
        self.stop.wait().await
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> PartitionStats {
        let (log_used, log_capacity) = *self.log.space.borrow();
        PartitionStats {
            entries: self.counts.entries.load(Ordering::Relaxed),
            commands: self.progress.commands.load(Ordering::Relaxed),
            command_bytes: self.progress.command_bytes.load(Ordering::Relaxed),
            syncs: self.counts.syncs.load(Ordering::Relaxed),
            applied: *self.progress.applied.borrow(),
            synced: self.progress.synced().and_then(|applied| applied.position),
            log_first: self.log.contents().first(),
            purges: self.log.purges.load(Ordering::Relaxed),
            log_used,
            log_capacity,
            unsynced_bytes: self.rows.unsynced_bytes(),
            backlog_bytes: self.log.backlog.bytes(),
            rows_read: self.rows.rows_read(),
            feature_level: self.rows.feature_level().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests;
