//! The write-back queue: the journaled commands that are not yet durable at the service, in journal order.
//!
//! Callers [`push`](Queue::push) commands. The sender task copies some as a batch with [`Queue::take`],
//! and removes them with [`Queue::ack`] once the service has replied, oldest batch first. A refused
//! batch is simply taken again. Commands normally wait briefly to form larger batches, but are sent at once
//! when a caller waits for one or a batch is full.
//!
//! Invariants:
//!
//! - Positions are consecutive and equal those in the arena's journal. A withdrawn command keeps its position
//!   as a no-op.
//! - `acked` only grows, and all commands up to it are durable.
//! - A command is withdrawn only while its caller still waits for the reply.
//!
//! The queue is bounded in commands and bytes; beyond that, callers wait for acks.

use std::collections::VecDeque;
use std::sync::Arc;

use namespace::{Command, Content, Expected, JOURNAL_COMMANDS_MAX, Journaled, NewKind, Reply};
use parking_lot::Mutex;
use request_id::RequestId;
use tokio::sync::{Notify, oneshot};

use super::cache::Seq;
use crate::{CallError, SessionError};

/// The most commands in the queue. Further callers wait (backpressure).
const WAITING_MAX: usize = 8192;

// The margin is for the commands in flight, and for callers that have passed the check together.
const _: () = assert!(4 * WAITING_MAX as u64 <= namespace::limits::UNCOMMITTED_INODES_MAX);

/// The most bytes of commands in the queue.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The size limit of a batch in bytes. It must fit in a Raft log entry of 256 KiB.
const BATCH_BYTES: usize = 192 << 10;

/// The most commands in a batch while other volumes use the same log. Their commands wait while a batch is applied, and that time
/// depends on the number of commands far more than on their bytes. A command counts with its [work](Command::work).
const COMMANDS_IF_CONTENDED: usize = 64;

const _: () = {
    use namespace::limits::{INLINE_MAX, NAME_MAX, SYMLINK_MAX, XATTR_NAME_MAX, XATTR_VALUE_MAX};
    assert!(XATTR_NAME_MAX + XATTR_VALUE_MAX < BATCH_BYTES, "the longest attribute fits a batch");
    assert!((namespace::INTENT_MAX as usize) < BATCH_BYTES, "so does the largest intent");
    assert!(INLINE_MAX as usize + NAME_MAX + SYMLINK_MAX < BATCH_BYTES, "so does any other single command");
};

/// The most commands per batch that need a reply from the service. Their replies are part of the batch's
/// reply, which the service stores in the command slot.
const BATCH_REPLIES: usize = 32;

/// The most waiting requests whose IDs are kept for the log.
const REQUESTS_MAX: usize = 64;

/// The receiver of the service's reply.
pub(super) type Waiter = oneshot::Sender<Result<Reply, SessionError>>;

/// How much of the queue the service has made durable, and whether it accepts more.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Progress {
    /// The last command that is durable at the service, as are all commands before it.
    pub(super) acked: Seq,
    /// Set once no further command can become durable, with the reason.
    pub(super) over: Option<SessionError>,
    /// Why the service refuses changes at the moment.
    pub(super) refusing: Option<CallError>,
    /// How many times the service has refused a batch.
    refusals: u64,
}

struct Item {
    journaled: Journaled,
    /// The ID of the kernel request that issued the command, or 0.
    unique: u64,
    bytes: usize,
    waiter: Option<Waiter>,
    /// The caller was acknowledged before the service replied, so the command must not be withdrawn.
    promised: bool,
}

/// A batch to send. Its commands stay in the queue until they are acked.
pub(super) struct Taken {
    pub(super) commands: Vec<Journaled>,
    /// The commands that need a reply from the service: each one's position and kernel request ID (0: none).
    pub(super) wanting: Vec<(Seq, u64)>,
    /// The sums of their [work](Command::work) and their [`weight`].
    work: usize,
    bytes: usize,
    /// The position of the first command.
    pub(super) first: Seq,
    /// The position of the last command.
    pub(super) last: Seq,
    /// A deletion is in this batch or queued behind it.
    pub(super) precedes_deletion: bool,
    /// The ID of the request that has waited longest, or a new one if none waits.
    pub(super) request_id: RequestId,
}

/// A command that was canceled because the service is read-only. Its caller got the error.
pub(super) struct Withdrawn {
    pub(super) seq: Seq,
    pub(super) command: Command,
}

struct State {
    items: VecDeque<Item>,
    /// Withdrawn commands that [`Queue::take_withdrawn`] has not returned yet.
    withdrawn: Vec<Withdrawn>,
    /// The position of the first of `items`.
    first: Seq,
    bytes: usize,
    /// The last command that is neither a lock nor an unlock.
    last_change: Seq,
    /// The last command that a caller waits for. Commands up to it are sent without delay.
    wanted: Seq,
    /// A deletion needs the commands up to this one to be applied.
    deletion: Seq,
    /// The requests that wait, oldest first, each with the command that it waits for.
    requests: Vec<(Seq, RequestId)>,
    /// The most commands in a batch.
    batch_max: usize,
}

impl State {
    /// Notes that the current request waits for the command at `seq`.
    fn note_request(&mut self, seq: Seq) {
        if let Some(id) = RequestId::current()
            && seq >= self.first
            && self.requests.len() < REQUESTS_MAX
            && !self.requests.contains(&(seq, id))
        {
            self.requests.push((seq, id));
        }
    }
}

/// See the module.
pub(super) struct Queue {
    state: Mutex<State>,
    progress: Mutex<Progress>,
    /// Wakes callers in the order in which they began to wait, so that a simulation can be repeated.
    progressed: Notify,
    /// Wakes the sender task: there are commands to send, or a caller waits.
    pub(super) work: Notify,
    /// Signals that a kernel request was answered, so that its journal entry can be freed.
    pub(super) room: Notify,
}

impl Queue {
    /// Creates an empty queue whose first command has the position `acked + 1`.
    pub(super) fn new(acked: Seq) -> Arc<Queue> {
        let (items, withdrawn) = (VecDeque::new(), Vec::new());
        let state = State {
            items,
            withdrawn,
            first: acked + 1,
            bytes: 0,
            last_change: acked,
            wanted: 0,
            deletion: 0,
            requests: Vec::new(),
            batch_max: JOURNAL_COMMANDS_MAX,
        };
        Arc::new(Queue {
            state: Mutex::new(state),
            progress: Mutex::new(Progress { acked, ..Progress::default() }),
            progressed: Notify::new(),
            work: Notify::new(),
            room: Notify::new(),
        })
    }

    /// Appends a command. `seq` must be the next position.
    pub(super) fn push(&self, seq: Seq, unique: u64, journaled: Journaled, waiter: Option<Waiter>) {
        let bytes = weight(&journaled.command);
        let mut state = self.state.lock();
        assert_eq!(seq, state.first + state.items.len() as u64, "the journal has another order");
        if waiter.is_some() {
            state.wanted = seq;
            state.note_request(seq);
        }
        if journaled.command.deletes() && journaled.command != nothing() {
            state.deletion = seq;
        }
        if !journaled.command.is_of_locks() {
            state.last_change = seq;
        }
        let was_empty = state.items.is_empty();
        let tell = was_empty || waiter.is_some() || state.items.len() + 1 == state.batch_max;
        state.bytes += bytes;
        state.items.push_back(Item { journaled, unique, bytes, waiter, promised: false });
        drop(state);
        if tell {
            self.work.notify_one();
        }
    }

    /// Makes batches smaller while other volumes use the same log.
    pub(super) fn set_contended(&self, is_contended: bool) {
        self.state.lock().batch_max = if is_contended { COMMANDS_IF_CONTENDED } else { JOURNAL_COMMANDS_MAX };
    }

    pub(super) fn is_contended(&self) -> bool {
        self.state.lock().batch_max == COMMANDS_IF_CONTENDED
    }

    /// Protects the queued command of the request `unique` from being withdrawn. Returns `false` if there is
    /// no such command.
    pub(super) fn promise(&self, unique: u64) -> bool {
        let mut state = self.state.lock();
        let item = state.items.iter_mut().find(|item| item.unique == unique);
        item.map(|item| item.promised = true).is_some()
    }

    /// The position of the last command that was pushed.
    pub(super) fn last(&self) -> Seq {
        let state = self.state.lock();
        state.first + state.items.len() as u64 - 1
    }

    /// As [`Queue::last`], without locks and unlocks.
    pub(super) fn last_change(&self) -> Seq {
        self.state.lock().last_change
    }

    /// Whether the queue has reached its limit of commands or bytes.
    pub(super) fn is_full(&self) -> bool {
        let state = self.state.lock();
        state.items.len() >= WAITING_MAX || state.bytes >= WAITING_BYTES_MAX
    }

    /// The number of queued commands.
    pub(super) fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    /// Whether a command waits whose loss an application would notice. Access times do not count, and removed files and locks are
    /// released with the session in any case.
    pub(super) fn has_changes(&self) -> bool {
        self.state.lock().items.iter().any(|item| {
            let command = &item.journaled.command;
            !matches!(command, Command::Touch { .. } | Command::Unpin { .. } | Command::UnpinAll { .. })
                && !command.is_of_locks()
        })
    }

    fn advance(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
        self.progressed.notify_waiters();
    }

    async fn until(&self, is_reached: impl Fn(&Progress) -> bool) -> Progress {
        loop {
            let (progressed, now) = (self.progressed.notified(), self.progress.lock().clone());
            if is_reached(&now) {
                return now;
            }
            progressed.await;
        }
    }

    pub(super) fn acked(&self) -> Seq {
        self.progress.lock().acked
    }

    pub(super) fn over(&self) -> Option<SessionError> {
        self.progress.lock().over.clone()
    }

    /// Whether the service was read-only when it was last heard from.
    pub(super) fn is_refused(&self) -> bool {
        self.progress.lock().refusing.is_some()
    }

    /// Records that the service accepts all changes again.
    pub(super) fn clear_refusal(&self) {
        self.advance(|progress| progress.refusing = None);
    }

    /// Sends all waiting commands, even to a read-only service, so that a deletion can follow them.
    ///
    /// # Errors
    /// If the service has no room even for deletions.
    pub(super) async fn drain_for_deletion(&self) -> Result<(), SessionError> {
        let last = self.last();
        {
            let mut state = self.state.lock();
            state.deletion = state.deletion.max(last);
        }
        match self.wait(last).await {
            Ok(()) => Ok(()),
            // The refused batch may have been sent before this call.
            Err(_) => self.wait(last).await,
        }
    }

    /// Waits until the command at `seq`, and all before it, are durable at the service. They are sent without
    /// delay.
    ///
    /// # Errors
    /// If the session has ended, or the service refuses the commands because it is read-only.
    pub(super) async fn wait(&self, seq: Seq) -> Result<(), SessionError> {
        if self.acked() >= seq {
            return Ok(());
        }
        let refusals = self.progress.lock().refusals;
        // Each waiting caller causes one more attempt, even if the service refused the last batch.
        self.want(seq);
        let now = self.until(|now| now.acked >= seq || now.over.is_some() || now.refusals > refusals).await;
        match now {
            Progress { acked, .. } if acked >= seq => Ok(()),
            Progress { over: Some(over), .. } => Err(over),
            Progress { refusing, .. } => Err(refusing
                .unwrap_or_else(|| CallError::ReadOnly(String::from("it recently refused a change")))
                .into()),
        }
    }

    /// Waits until the command at `seq`, and all before it, are durable or the session has ended. Does not
    /// make the sender send them sooner.
    pub(super) async fn passed(&self, seq: Seq) {
        self.until(|now| now.acked >= seq || now.over.is_some()).await;
    }

    /// Waits until the queue has room for another command, or sending fails.
    pub(super) async fn wait_for_room(&self) {
        while self.is_full() {
            let first = self.state.lock().first;
            if self.wait(first).await.is_err() {
                return;
            }
        }
    }

    /// Unless `has_room` is already true, waits for an event that may free space in the arena's journal.
    pub(super) async fn wait_for_journal(&self, has_room: impl Fn() -> bool) {
        let answered = self.room.notified();
        if has_room() {
            return;
        }
        let (first, is_empty) = {
            let state = self.state.lock();
            (state.first, state.items.is_empty())
        };
        match is_empty {
            // All commands are acked, so the journal is held only by requests that are about to be answered.
            true => answered.await,
            // The error can be ignored: the caller's next attempt runs into it again.
            false => drop(self.wait(first).await),
        }
    }

    /// Records that a caller waits for the command at `seq`, and wakes the sender task.
    pub(super) fn want(&self, seq: Seq) {
        let mut state = self.state.lock();
        state.wanted = state.wanted.max(seq);
        state.note_request(seq);
        drop(state);
        self.work.notify_one();
    }

    /// Whether there is something to send, and whether a caller waits for it or a batch is full.
    pub(super) fn due(&self) -> (bool, bool) {
        let state = self.state.lock();
        let full = state.items.len() >= state.batch_max || state.bytes >= BATCH_BYTES;
        (!state.items.is_empty(), full || state.wanted >= state.first)
    }

    /// Whether a caller waits for the command at `seq` or a later one.
    pub(super) fn is_wanted(&self, seq: Seq) -> bool {
        let state = self.state.lock();
        state.wanted >= seq && seq < state.first + state.items.len() as u64
    }

    /// Whether these batches together reach the limits of one.
    pub(super) fn fill_a_batch<'a>(&self, batches: impl Iterator<Item = &'a Taken>) -> bool {
        let (work, bytes) =
            batches.fold((0, 0), |(work, bytes), batch| (work + batch.work, bytes + batch.bytes));
        work >= self.state.lock().batch_max || bytes >= BATCH_BYTES
    }

    /// Returns a batch that begins with the queued command at `first`, without removing its commands.
    pub(super) fn take(&self, first: Seq) -> Taken {
        self.take_until(first, None)
    }

    /// Returns a batch that was sent before, whatever size limits applied to it then.
    pub(super) fn take_again(&self, first: Seq, last: Seq) -> Taken {
        self.take_until(first, Some(last))
    }

    fn take_until(&self, first: Seq, last: Option<Seq>) -> Taken {
        let state = self.state.lock();
        let (mut commands, mut wanting, mut bytes, mut work) = (Vec::new(), Vec::new(), 0, 0);
        for (seq, item) in (first..).zip(state.items.range((first - state.first) as usize..)) {
            let (wants, its_work) =
                (item.journaled.expected == Expected::Reply, item.journaled.command.work());
            let full = bytes + item.bytes > BATCH_BYTES || wanting.len() + usize::from(wants) > BATCH_REPLIES;
            let ends = last.map_or(full || work + its_work > state.batch_max, |last| seq > last);
            if !commands.is_empty() && ends {
                break;
            }
            (bytes, work) = (bytes + item.bytes, work + its_work);
            if wants {
                wanting.push((seq, item.unique));
            }
            commands.push(item.journaled.clone());
        }
        assert!(!commands.is_empty(), "a batch has at least one command");
        let (last, precedes_deletion) = (first + commands.len() as u64 - 1, state.deletion >= first);
        let waiting = state.requests.iter().find(|(seq, _)| *seq >= first);
        let request_id = waiting.map_or_else(RequestId::generate, |(_, id)| *id);
        Taken { commands, wanting, work, bytes, first, last, precedes_deletion, request_id }
    }

    /// The IDs of the requests that wait for the service, for the log.
    pub(super) fn waiting_requests(&self) -> Vec<RequestId> {
        self.state.lock().requests.iter().map(|(_, id)| *id).collect()
    }

    /// Removes the commands up to `last`, which are durable, and passes `replies` to their waiting callers.
    /// `read_only` says why the service refuses other changes, if it does.
    pub(super) fn ack(&self, last: Seq, replies: Vec<Reply>, read_only: Option<String>) {
        let mut replies = replies.into_iter();
        let mut told = Vec::new();
        let mut state = self.state.lock();
        state.requests.retain(|(seq, _)| *seq > last);
        while state.first <= last
            && let Some(item) = state.items.pop_front()
        {
            state.first += 1;
            state.bytes -= item.bytes;
            let reply = match item.journaled.expected {
                Expected::Reply => replies.next(),
                _ => None,
            };
            told.extend(item.waiter.zip(reply));
        }
        debug_assert_eq!(state.first, last + 1, "an acked batch is a prefix of the queue");
        debug_assert!(!state.items.is_empty() || state.bytes == 0, "an empty queue counts no bytes");
        drop(state);
        self.advance(|progress| {
            progress.acked = last;
            progress.refusing = read_only.map(CallError::ReadOnly);
        });
        for (waiter, reply) in told {
            // The receiver may have been dropped.
            let _ = waiter.send(Ok(reply));
        }
    }

    /// Handles a batch that the read-only service refused. Commands that were acknowledged to their callers
    /// stay queued. Each other command fails with `why`, provided that `withdraw` succeeds in canceling it in
    /// the journal.
    pub(super) fn refuse(&self, why: &CallError, withdraw: impl Fn(Seq) -> bool) {
        let mut refused = Vec::new();
        let mut state = self.state.lock();
        let State { items, withdrawn, first, .. } = &mut *state;
        for (seq, item) in (*first..).zip(items) {
            let Some(waiter) = item.waiter.take_if(|_| !item.promised && withdraw(seq)) else { continue };
            // Keep the command's position, but replace it with a no-op.
            let time = item.journaled.time;
            let nothing = Journaled { time, expected: Expected::Reply, command: nothing() };
            let command = std::mem::replace(&mut item.journaled, nothing).command;
            item.unique = 0;
            withdrawn.push(Withdrawn { seq, command });
            refused.push(waiter);
        }
        drop(state);
        self.advance(|progress| {
            progress.refusing = Some(why.clone());
            progress.refusals += 1;
        });
        for waiter in refused {
            let _ = waiter.send(Err(why.clone().into()));
        }
    }

    /// Returns the commands that were withdrawn since the last call.
    pub(super) fn take_withdrawn(&self) -> Vec<Withdrawn> {
        std::mem::take(&mut self.state.lock().withdrawn)
    }

    /// Ends the queue: no further command will be acked, and all waiting callers get `why`.
    pub(super) fn end(&self, why: &SessionError) {
        let waiters: Vec<Waiter> =
            self.state.lock().items.iter_mut().filter_map(|item| item.waiter.take()).collect();
        self.advance(|progress| {
            progress.over.get_or_insert_with(|| why.clone());
        });
        for waiter in waiters {
            let _ = waiter.send(Err(why.clone()));
        }
    }
}

/// A command that changes nothing.
pub(super) fn nothing() -> Command {
    Command::Unpin { ino: types::Ino(0) }
}

/// The approximate size of a command in bytes. It is never less than the command's encoding in the journal.
pub(super) fn weight(command: &Command) -> usize {
    const FIXED: usize = 128;
    const SEGMENT: usize = 80;
    FIXED
        + match command {
            Command::Create { name, kind: NewKind::Symlink(target), .. } => name.len() + target.len(),
            Command::Create { name, .. }
            | Command::Link { name, .. }
            | Command::Unlink { name, .. }
            | Command::Rmdir { name, .. }
            | Command::RemoveXattr { name, .. } => name.len(),
            Command::Rename { name, new_name, .. } => name.len() + new_name.len(),
            Command::SetXattr { name, value, .. } => name.len() + value.len(),
            Command::Intent(intent) => intent.cost() as usize,
            Command::Write { head, .. } => head.len() + SEGMENT,
            Command::UnpinAll { inos } => size_of_val(&inos[..]),
            Command::Rewrite { from, extents, to, .. } => (from.len() + extents.len() + to.len()) * SEGMENT,
            Command::Commit(commit) | Command::Replay(namespace::Replay { commit, .. }) => {
                match &commit.content {
                    Content::Inline(bytes) => bytes.len(),
                    Content::Segments { extents, segments } => (extents.len() + segments.len()) * SEGMENT,
                }
            }
            _ => 0,
        }
}

#[cfg(test)]
mod tests;
