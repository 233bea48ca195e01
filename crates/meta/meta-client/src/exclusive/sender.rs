//! Sends the write-back queue to the service in batches.
//!
//! All batches use one command slot, with consecutive sequence numbers. The service therefore applies each one once, and only
//! after its predecessor. If pipelining is allowed, a caller that waits need not wait for the batches in flight: its commands
//! follow them at once. Replies are still handled in order.
//!
//! - A batch that arrives before its predecessor is refused. It is sent again, with all behind it, once the predecessor is durable.
//! - If a reply is lost, the repeat may arrive after a later batch. The service has kept the reply if it has results, and
//!   otherwise says only that the batch was applied. On a shared mount, no batch follows one with results.
//! - A copy of a batch may arrive at any later time. So its commands and its number are final from the first attempt on, unless
//!   that attempt was refused and no other batch follows it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use clock::Clock;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use namespace::{Command, JOURNAL_BATCHES_MAX, Reply};
use request_id::{RequestId, SLOW, warn_limited};

use super::cache::Seq;
use super::command_log::CommandLog;
use super::maps::Maps;
use super::queue::{Queue, Taken};
use crate::{CallError, Session, SessionError};

/// How long the sender collects commands for a batch while no caller waits.
const LINGER: Duration = Duration::from_millis(10);

/// How many times as long it waits while it has only locks and unlocks. Most of those cancel each other.
const LOCK_LINGERS: u32 = 10;

/// The pause before retrying a batch that the service refused because its own disk is full.
const RETRY: Duration = Duration::from_millis(250);

const _: () = assert!(JOURNAL_BATCHES_MAX <= arena::BATCHES_MAX, "the arena records all batches in flight");

type Outcome = Result<Reply, SessionError>;

/// A batch in flight.
struct Sent {
    /// Without its commands, which are still in the queue.
    batch: Taken,
    /// This engine or an earlier one has sent it before.
    is_repeat: bool,
    /// It was sent before its predecessor was durable.
    may_be_early: bool,
    began: Instant,
    outcome: MaybeDone<BoxFuture<'static, Outcome>>,
}

/// The task that sends a mount's batches.
pub(super) struct Sender {
    session: Arc<Session>,
    queue: Arc<Queue>,
    log: CommandLog,
    maps: Arc<Maps>,
    clock: Arc<dyn Clock>,
    /// The sequence number of the oldest batch in flight, or of the next one if there is none.
    seq: u64,
    /// Oldest first.
    sent: VecDeque<Sent>,
}

impl Sender {
    /// Takes the session's slot for journal batches.
    pub(super) fn new(
        session: Arc<Session>,
        queue: Arc<Queue>,
        log: CommandLog,
        maps: Arc<Maps>,
        clock: Arc<dyn Clock>,
    ) -> Sender {
        let seq = session.take_journal_slot();
        Sender { session, queue, log, maps, clock, seq, sent: VecDeque::new() }
    }

    /// Sends batches until the session ends. `inherited` has the first and last command of each batch that a previous engine had
    /// in flight. Dropping the future has the same effect as a crash: the queued commands are not sent.
    pub(super) async fn run(mut self, inherited: Vec<(Seq, Seq)>) {
        self.repeat(inherited);
        loop {
            if self.sent.is_empty() {
                wait_until_due(&self.queue, self.clock.as_ref()).await;
            } else if let Some(outcome) = self.wait_for_oldest().await {
                if let Err(error) = self.settle(outcome).await {
                    let lost = self.queue.len();
                    tracing::error!(%error, lost, "pending metadata changes were lost");
                    return self.queue.end(&error);
                }
                continue;
            }
            let batch = self.queue.take(self.first_unsent());
            let mut ranges = self.ranges();
            ranges.push((batch.first, batch.last));
            self.log.sends(self.seq + self.sent.len() as u64, &ranges).await;
            self.send(batch, false);
        }
    }

    fn first_unsent(&self) -> Seq {
        self.sent.back().map_or_else(|| self.queue.acked(), |sent| sent.batch.last) + 1
    }

    /// The first and last command of each batch in flight.
    fn ranges(&self) -> Vec<(Seq, Seq)> {
        self.sent.iter().map(|sent| (sent.batch.first, sent.batch.last)).collect()
    }

    /// Whether another batch may follow those in flight. Only small ones are followed, so that a mount has hardly more at the
    /// leader than without pipelining.
    fn may_follow(&self) -> bool {
        self.log.is_pipelined()
            && self.sent.len() < JOURNAL_BATCHES_MAX
            && !self.queue.fill_a_batch(self.sent.iter().map(|sent| &sent.batch))
            && (self.session.keeps_earlier_results()
                || self.sent.iter().all(|sent| sent.batch.wanting.is_empty()))
            && !self.queue.is_refused()
            && self.session.read_only().is_none()
    }

    /// Adds a batch behind those in flight. It leaves when they are next polled.
    fn send(&mut self, mut batch: Taken, is_repeat: bool) {
        let mut commands = std::mem::take(&mut batch.commands);
        namespace::coalesce_locks(&mut commands);
        let journal = Command::Journal { commands };
        // A read-only service accepts deletions, but a deletion cannot overtake earlier commands. So those
        // commands use the service's reserved space too. They are few, because the mount accepts no more once
        // it knows that the service is read-only. So do repeats, which cannot be withdrawn.
        let is_read_only = self.queue.is_refused() || self.session.read_only().is_some();
        let is_promised = is_repeat || batch.precedes_deletion && is_read_only && !journal.is_essential();
        let (session, seq) = (Arc::clone(&self.session), self.seq + self.sent.len() as u64);
        let call = async move { session.call_journal(seq, journal, is_promised).await };
        let call: BoxFuture<'static, Outcome> = Box::pin(batch.request_id.scope(call));
        let (may_be_early, began) = (!self.sent.is_empty(), Instant::now());
        self.sent.push_back(Sent { batch, is_repeat, may_be_early, began, outcome: maybe_done(call) });
    }

    /// Sends batches again with the same numbers and commands, in place of those in flight.
    fn repeat(&mut self, ranges: Vec<(Seq, Seq)>) {
        self.sent.clear();
        for (first, last) in ranges {
            let batch = self.queue.take_again(first, last);
            self.send(batch, true);
        }
    }

    /// Waits for the outcome of the oldest batch. Returns `None` earlier if another batch is to follow.
    async fn wait_for_oldest(&mut self) -> Option<Outcome> {
        let (may_follow, unsent) = (self.may_follow(), self.first_unsent());
        let (sent, queue) = (&mut self.sent, &self.queue);
        let is_wanted = async {
            while !queue.is_wanted(unsent) {
                queue.work.notified().await;
            }
        };
        // Both waits are cancel safe: their state is in `sent` and `queue`.
        tokio::select! {
            biased;
            outcome = poll_fn(|context| poll_oldest(sent, context)) => Some(outcome),
            () = is_wanted, if may_follow => None,
        }
    }

    /// Handles the outcome of the oldest batch. An error ends the mount.
    async fn settle(&mut self, outcome: Outcome) -> Result<(), SessionError> {
        let Sent { batch, is_repeat, may_be_early, began, .. } =
            self.sent.pop_front().expect("a batch has an outcome");
        log_batch(&self.queue, batch.request_id, began.elapsed(), outcome.as_ref().err());
        let is_followed = !self.sent.is_empty();
        match outcome {
            Ok(Reply::Journaled { replies, differs: None }) => {
                self.complete(&batch, replies.into_iter().map(|reply| *reply.0).collect()).await;
            }
            // A later batch was applied, so this one was too, and in full.
            Ok(Reply::ReplyGone) if is_followed && batch.wanting.is_empty() => {
                self.complete(&batch, Vec::new()).await;
            }
            Ok(Reply::SlotMisuse) if may_be_early => self.repeat_from(&batch),
            Ok(Reply::SlotMisuse | Reply::ReplyGone) => {
                return Err(self.session.end(SessionError::SlotMisuse));
            }
            Ok(other) => return Err(SessionError::Diverged(format!("{other:?}"))),
            Err(SessionError::Call(error @ CallError::ReadOnly(_))) if is_repeat || is_followed => {
                let last = self.sent.back().map_or(batch.last, |sent| sent.batch.last);
                self.queue.refuse(&error, |seq| seq > last && self.log.withdraw(seq));
                pause(&self.queue, self.clock.as_ref()).await;
                self.repeat_from(&batch);
            }
            Err(SessionError::Call(error @ CallError::ReadOnly(_))) => {
                // Clear the journal's record of the batch in flight first: commands must not change while
                // it lists them.
                self.log.refused(self.seq).await;
                self.queue.refuse(&error, |seq| self.log.withdraw(seq));
                pause(&self.queue, self.clock.as_ref()).await;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Repeats the oldest batch, which has left `sent`, and all that follow it.
    fn repeat_from(&mut self, oldest: &Taken) {
        let mut ranges = self.ranges();
        ranges.insert(0, (oldest.first, oldest.last));
        self.repeat(ranges);
    }

    /// Records that the oldest batch is durable, and answers its callers.
    async fn complete(&mut self, batch: &Taken, replies: Vec<Reply>) {
        let asked = batch.wanting.iter().zip(&replies).filter(|((_, unique), _)| *unique != 0);
        let asked: Vec<_> = asked.map(|((seq, _), reply)| (*seq, reply.clone())).collect();
        let freed = self.sent.is_empty().then_some(self.seq);
        self.log.acked(batch.last, &asked, freed).await;
        self.seq += 1;
        batch.wanting.iter().zip(&replies).for_each(|((seq, _), reply)| self.maps.complete(*seq, reply));
        self.queue.ack(batch.last, replies, self.session.read_only());
    }
}

/// Drives all batches in their order, and takes the outcome of the oldest.
fn poll_oldest(sent: &mut VecDeque<Sent>, context: &mut Context<'_>) -> Poll<Outcome> {
    for sent in sent.iter_mut() {
        let _ = sent.outcome.poll_unpin(context);
    }
    let outcome = sent.front_mut().and_then(|oldest| Pin::new(&mut oldest.outcome).take_output());
    outcome.map_or(Poll::Pending, Poll::Ready)
}

/// Logs the ID that a batch was sent with, together with the IDs of all requests that waited for it.
fn log_batch(queue: &Queue, request_id: RequestId, took: Duration, error: Option<&SessionError>) {
    match error {
        // A read-only service refuses the batch again and again, and the status reports that.
        Some(SessionError::Call(CallError::ReadOnly(_))) => {}
        Some(error) => {
            warn_limited!(%request_id, waiting = ?queue.waiting_requests(), ?took, %error, "a metadata batch failed")
        }
        None if took > SLOW => {
            warn_limited!(%request_id, waiting = ?queue.waiting_requests(), ?took, "a metadata batch was slow")
        }
        None => {
            tracing::debug!(%request_id, waiting = ?queue.waiting_requests(), ?took, "sent a metadata batch")
        }
    }
}

/// Waits until there are commands, and they have lingered or a caller waits for them.
async fn wait_until_due(queue: &Queue, clock: &dyn Clock) {
    while !queue.due().0 {
        queue.work.notified().await;
    }
    if !queue.due().1 {
        gather(queue, clock).await;
    }
    for _ in 1..LOCK_LINGERS {
        if queue.due().1 || queue.last_change() > queue.acked() {
            break;
        }
        gather(queue, clock).await;
    }
}

/// Waits for more commands to batch, until [`LINGER`] has passed, a caller waits or a batch is full.
async fn gather(queue: &Queue, clock: &dyn Clock) {
    let mut linger = clock.sleep(LINGER);
    loop {
        tokio::select! {
            biased;
            () = &mut linger => return,
            () = queue.work.notified() => if queue.due().1 { return },
        }
    }
}

/// Waits before a refused batch is tried again.
async fn pause(queue: &Queue, clock: &dyn Clock) {
    tokio::select! {
        biased;
        () = clock.sleep(RETRY) => {}
        // A caller waits, so retry at once.
        () = queue.work.notified() => {}
    }
    // A simulated clock returns at once, so yield to let other tasks run.
    tokio::task::yield_now().await;
}
