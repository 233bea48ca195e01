//! One partition, a replica of its Raft group: commands, linearizable reads, snapshots, leadership and shutdown.
//!
//! | module | has |
//! |---|---|
//! | `lead` | leadership: the lease within which reads need no quorum, and when a leader without a quorum steps down |
//! | `open` | election timeout and heartbeat interval, log retention; recovery |
//! | `batcher` | group commit of commands; backpressure while the log is nearly full |
//! | `beat` | checkpoints of the rows, and the log purge that follows |
//! | `membership`, `bootstrap` | membership changes: learners, voters, removal; how a group begins, and how a replica joins it |
//! | `level` | the feature levels that other replicas support, and the check of a replica that joins |
//! | `space` | the free space of replicas; when a full follower refuses entries |
//! | `answers` | requests of other replicas: votes, entries, snapshots; confirmation of reads by a quorum; leadership transfer |

mod answers;
mod batcher;
mod beat;
mod bootstrap;
mod lead;
mod level;
mod membership;
mod open;
mod space;

pub use answers::LeaveError;
pub use beat::Beat;
pub use lead::Standing;
pub use open::{Group, ONLY, OpenError, Setup, entries, open};
pub use space::Space;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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

/// Commands that may wait for a log entry; beyond, callers wait (backpressure).
const CALLS: usize = 4096;

/// The sender of a command's reply.
type ReplySender = oneshot::Sender<Result<Reply, Deposed>>;

/// One command on its way into the log.
struct Call {
    /// The only term in which it may be logged; any, where there are no other replicas.
    term: Option<u64>,
    envelope: Envelope,
    bytes: usize,
    reply: ReplySender,
}

/// The replica does not lead any more. Whether the command was applied is unknown; the next leader knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this replica is no longer the leader")]
pub struct Deposed;

/// Why there is no reply. Whether the command was applied is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unanswered {
    /// The partition has stopped.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// Another replica leads now.
    #[error(transparent)]
    Deposed(#[from] Deposed),
}

/// A reply that will come.
struct Answer {
    /// The call, if the queue was full.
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

/// Orders to a partition, besides commands.
enum Order {
    /// Make the rows durable now.
    Sync(oneshot::Sender<()>),
    /// Finish what was called, make the rows durable, stop.
    Close,
}

/// Counts of a partition; all since it was opened.
#[derive(Default)]
struct Counts {
    entries: AtomicU64,
    syncs: AtomicU64,
}

/// Figures of a partition at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// Entries that were proposed since it was opened.
    pub entries: u64,
    /// Commands that were applied since it was opened, replayed ones included.
    pub commands: u64,
    /// Syncs of the rows since it was opened.
    pub syncs: u64,
    /// The last applied entry.
    pub applied: Option<Position>,
    /// The last entry that is in durable rows.
    pub synced: Option<Position>,
    /// The first entry that the log holds, or would hold.
    pub log_first: u64,
    /// How often the log was purged since it was opened.
    pub purges: u64,
    /// Bytes of the log in use.
    pub log_used: u64,
    /// Bytes that the log has.
    pub log_capacity: u64,
    /// Bytes of row changes that are not durable yet, about.
    pub unsynced_bytes: u64,
    /// The feature level of the rows; 0 if they cannot be read.
    pub feature_level: u32,
}

/// A replica of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its number.
    pub id: u64,
    /// The address at which others reach it.
    pub address: String,
    /// It is a voter; else a learner, which gets the log and has no vote.
    pub votes: bool,
    /// It leads.
    pub leads: bool,
    /// The last entry that its log has. Only the leader knows that of others.
    pub has: Option<u64>,
    /// Time since the leader last heard of it, if this one leads.
    pub silent: Option<Duration>,
}

/// A running partition. Clones are the same one. It stops for good at the first failure of its log, its rows or Raft,
/// when its executor is dropped, or when it is closed.
pub struct Partition<R> {
    rows: Arc<R>,
    log: Arc<LogShared>,
    progress: Arc<Progress>,
    counts: Arc<Counts>,
    calls: mpsc::Sender<Call>,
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
    /// Logs and applies a command; `bytes` is its size, encoded. Durable when the reply arrives. A command that is too
    /// large for any entry is refused with `E2BIG` and leaves no trace, in its slot neither.
    ///
    /// The command is queued by the call unless the queue is full, so dropping the future does not undo it. After
    /// `Err` it is unknown whether the command was applied.
    pub fn call(
        &self,
        envelope: Envelope,
        bytes: usize,
    ) -> impl Future<Output = Result<Reply, Unanswered>> + Send + use<R> {
        self.call_in(None, envelope, bytes)
    }

    /// As [`Partition::call`], but only as long as this replica leads in `term`; where there are others, that has to be
    /// named.
    pub fn call_in(
        &self,
        term: Option<u64>,
        envelope: Envelope,
        bytes: usize,
    ) -> impl Future<Output = Result<Reply, Unanswered>> + Send + use<R> {
        let (reply, answer) = oneshot::channel();
        if bytes > self.command_max {
            // Both ends are here, so it cannot fail.
            let _ = reply.send(Ok(Reply::Failed(Errno::E2BIG)));
            return Answer { unsent: None, answer, stop: self.stop.clone() }.wait();
        }
        let unsent = match self.calls.try_send(Call { term, envelope, bytes, reply }) {
            Ok(()) => None,
            Err(mpsc::error::TrySendError::Full(call) | mpsc::error::TrySendError::Closed(call)) => {
                Some((self.calls.clone(), call))
            }
        };
        Answer { unsent, answer, stop: self.stop.clone() }.wait()
    }

    /// The rows with every command that was answered before. Where there are others, this holds only if this replica still leads
    /// afterwards: see [`Partition::is_certain`].
    pub fn view(&self) -> R::View {
        self.rows.view()
    }

    /// The number of this replica in its group.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The leader, now and whenever that changes. Where there are no others this one always does, in any term.
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.leads.standing()
    }

    /// Whether this replica leads in `term` and its lease holds: then a read from a view before this call is
    /// linearizable, since it has all that any leader had answered by then. If not, [`Partition::confirm`] asks the
    /// others.
    pub fn is_certain(&self, term: u64) -> bool {
        self.leads.is_certain(term)
    }

    /// As [`Partition::is_certain`], and asks a quorum if the lease is over.
    pub async fn confirm(&self, term: u64) -> bool {
        if self.leads.is_certain(term) || planted_bugs::is(planted_bugs::Bug::ReadUnconfirmed) {
            return true;
        }
        let (answer, confirmed) = oneshot::channel();
        let asked = self.asks.send(answers::Ask::Confirm(term, answer)).await;
        asked.is_ok() && confirmed.await.unwrap_or(false)
    }

    /// Answers a request of another replica, in [`Peers`](crate::Peers)' bytes.
    pub async fn answer(&self, request: Vec<u8>) -> Result<Vec<u8>, Stopped> {
        let (answer, answered) = oneshot::channel();
        let asked = self.asks.send(answers::Ask::Message(request, answer)).await;
        asked.map_err(|_| self.stop.reason())?;
        answered.await.map_err(|_| self.stop.reason())
    }

    /// Transfers leadership to another replica, if this one leads and there is one that can. Returns when that is
    /// done, or after some time.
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
            let _ = is_done.await; // stopped
        }
    }

    /// Sets the free space that this replica reports to others. A full one refuses snapshots, and in time entries too.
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

    /// Removes replicas from the group, wherever its leader is.
    pub async fn leave(&self, ids: Vec<u64>) -> Result<(), LeaveError> {
        let (done, is_done) = oneshot::channel();
        let stopped = |_| LeaveError(self.stop.reason().to_string());
        self.asks.send(answers::Ask::Leave(ids, done)).await.map_err(|_| stopped(()))?;
        is_done.await.map_err(|_| stopped(()))?
    }

    /// The replicas of the group, and how far each is as far as this one knows.
    pub fn replicas(&self) -> (Members, Vec<Member>) {
        let told = self.raft.borrow_watched();
        let mut members = lead::members(&told);
        if members.configs.is_empty() {
            // openraft has told nothing since the start yet, or the replica is blank.
            members = self.rows.applied().members;
        }
        let of = |(id, address): (&u64, &String)| Member {
            id: *id,
            address: address.clone(),
            votes: members.votes(*id),
            leads: told.current_leader == Some(*id),
            has: match (&told.replication, *id == self.id) {
                (_, true) => told.last_log_index,
                (Some(all), false) => all.get(id).and_then(|has| has.map(|has| has.index())),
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

    /// Why it stopped, if it has. An answer that was read from a view counts only if this is `None` afterwards.
    pub fn stopped(&self) -> Option<Stopped> {
        self.stop.stopped()
    }

    /// Stops at once, because `reason`.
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

    /// Transfers leadership if there is another replica, answers what was called, makes the rows durable, and stops.
    /// Resolves when it has stopped.
    pub async fn close(&self) -> Stopped {
        self.hand_over().await;
        // Without a receiver the partition has stopped already.
        let _ = self.orders.send(Order::Close).await;
        self.stop.wait().await
    }

    /// Figures of this moment.
    pub fn figures(&self) -> Figures {
        let (log_used, log_capacity) = *self.log.space.borrow();
        Figures {
            entries: self.counts.entries.load(Ordering::Relaxed),
            commands: self.progress.commands.load(Ordering::Relaxed),
            syncs: self.counts.syncs.load(Ordering::Relaxed),
            applied: *self.progress.applied.borrow(),
            synced: self.progress.synced().and_then(|applied| applied.position),
            log_first: self.log.contents().first(),
            purges: self.log.purges.load(Ordering::Relaxed),
            log_used,
            log_capacity,
            unsynced_bytes: self.rows.unsynced_bytes(),
            feature_level: self.rows.feature_level().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests;
