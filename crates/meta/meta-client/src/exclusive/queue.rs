//! The write-back queue: commands that were run here, or wait to be, on their way to the service in one order, sent
//! in batches.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use namespace::{Command, Content, Expected, JOURNAL_COMMANDS_MAX, Journaled, NewKind, Reply};
use request_id::RequestId;
use tokio::sync::{Notify, oneshot};

use super::cache::Seq;
use crate::{CallError, SessionError};

/// Commands that may wait to be sent or answered; beyond, callers wait (backpressure).
const WAITING_MAX: usize = 8192;

/// Bytes of such commands.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// Bytes of a batch beyond which no command is added: a log entry holds 256 KiB.
const BATCH_BYTES: usize = 192 << 10;

const _: () = {
    use namespace::limits::{INLINE_MAX, NAME_MAX, SYMLINK_MAX, XATTR_NAME_MAX, XATTR_VALUE_MAX};
    assert!(XATTR_NAME_MAX + XATTR_VALUE_MAX < BATCH_BYTES, "the longest attribute fits a batch");
    assert!((namespace::INTENT_MAX as usize) < BATCH_BYTES, "so does the largest intent");
    assert!(INLINE_MAX as usize + NAME_MAX + SYMLINK_MAX < BATCH_BYTES, "so does any other single command");
};

/// Commands of a batch whose replies are wanted: their replies are in the batch's, which the slot keeps.
const BATCH_REPLIES: usize = 32;

/// The most waiting requests whose IDs are kept for the log.
const REQUESTS_MAX: usize = 64;

/// The receiver of the service's reply.
pub(super) type Waiter = oneshot::Sender<Result<Reply, SessionError>>;

/// How far the service has come.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Progress {
    /// The last command that is durable at the service, with all before it.
    pub(super) acked: Seq,
    /// Why nothing more will be, once that is so.
    pub(super) over: Option<SessionError>,
    /// Why the service refuses changes at the moment.
    pub(super) refusing: Option<CallError>,
    /// How often it did.
    refusals: u64,
}

struct Item {
    journaled: Journaled,
    /// The request that asked for it; 0: none.
    unique: u64,
    bytes: usize,
    waiter: Option<Waiter>,
    /// Its caller was answered before there is a reply: it is not taken out of the order.
    promised: bool,
}

/// Taken to be sent, in order; they stay in the queue until they are acked.
pub(super) struct Taken {
    pub(super) commands: Vec<Journaled>,
    /// Those whose replies are wanted: place, and the request that is answered with it; 0: none.
    pub(super) wanting: Vec<(Seq, u64)>,
    /// They may be at the service already: they are sent until there is a reply, and never otherwise.
    pub(super) may_be_there: bool,
    /// The first of them.
    pub(super) first: Seq,
    /// The last of them.
    pub(super) last: Seq,
    /// A deletion is among them or waits behind them.
    pub(super) precedes_deletion: bool,
    /// The ID of the request that has waited longest, or a new one if none waits.
    pub(super) request_id: RequestId,
}

/// A command that was taken out of the order, because the service refused changes and its caller got the error.
pub(super) struct Withdrawn {
    pub(super) seq: Seq,
    pub(super) command: Command,
}

struct State {
    items: VecDeque<Item>,
    /// Those that were not taken by [`Queue::take_withdrawn`] yet.
    withdrawn: Vec<Withdrawn>,
    /// The place of the first of `items`.
    first: Seq,
    bytes: usize,
    /// A caller waits for this one, so it is to be sent at once.
    wanted: Seq,
    /// The last command of a batch that an earlier engine may have sent.
    sent: Option<Seq>,
    /// A deletion needs the commands up to this one to be applied.
    deletion: Seq,
    /// The requests that wait, oldest first, each with the command that it waits for.
    requests: Vec<(Seq, RequestId)>,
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
    /// There is something to send, or a caller waits.
    pub(super) work: Notify,
    /// A request was answered, so that its entry can go.
    pub(super) room: Notify,
}

impl Queue {
    /// A queue behind `acked`. `sent`: the last command, of those that are pushed next, of a batch that an earlier
    /// engine may have sent.
    pub(super) fn new(acked: Seq, sent: Option<Seq>) -> Arc<Queue> {
        let (items, withdrawn) = (VecDeque::new(), Vec::new());
        let state = State {
            items,
            withdrawn,
            first: acked + 1,
            bytes: 0,
            wanted: 0,
            sent,
            deletion: 0,
            requests: Vec::new(),
        };
        Arc::new(Queue {
            state: Mutex::new(state),
            progress: Mutex::new(Progress { acked, ..Progress::default() }),
            progressed: Notify::new(),
            work: Notify::new(),
            room: Notify::new(),
        })
    }

    /// Puts a command behind all others, at the place `seq`, which is the next.
    pub(super) fn push(&self, seq: Seq, unique: u64, journaled: Journaled, waiter: Option<Waiter>) {
        let bytes = weight(&journaled.command);
        let mut state = self.state();
        assert_eq!(seq, state.first + state.items.len() as u64, "the journal has another order");
        if waiter.is_some() {
            state.wanted = seq;
            state.note_request(seq);
        }
        if journaled.command.deletes() && journaled.command != nothing() {
            state.deletion = seq;
        }
        let was_empty = state.items.is_empty();
        let tell = was_empty || waiter.is_some() || state.items.len() + 1 == JOURNAL_COMMANDS_MAX;
        state.bytes += bytes;
        state.items.push_back(Item { journaled, unique, bytes, waiter, promised: false });
        drop(state);
        if tell {
            self.work.notify_one();
        }
    }

    /// The command of a request is done whatever comes, as if it had been answered. `false`: it is not on its way.
    pub(super) fn promise(&self, unique: u64) -> bool {
        let mut state = self.state();
        let item = state.items.iter_mut().find(|item| item.unique == unique);
        item.map(|item| item.promised = true).is_some()
    }

    /// The place of the last command so far.
    pub(super) fn last(&self) -> Seq {
        let state = self.state();
        state.first + state.items.len() as u64 - 1
    }

    /// How many commands wait, and whether that is too many.
    pub(super) fn is_full(&self) -> bool {
        let state = self.state();
        state.items.len() >= WAITING_MAX || state.bytes >= WAITING_BYTES_MAX
    }

    /// How many commands wait.
    pub(super) fn len(&self) -> usize {
        self.state().items.len()
    }

    /// Whether a command waits whose loss an application would notice. Access times do not count, and removed files are released
    /// with the session in any case.
    pub(super) fn has_changes(&self) -> bool {
        self.state().items.iter().any(|item| {
            let command = &item.journaled.command;
            !matches!(command, Command::Touch { .. } | Command::Unpin { .. } | Command::UnpinAll { .. })
        })
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn advance(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress());
        self.progressed.notify_waiters();
    }

    async fn until(&self, is_reached: impl Fn(&Progress) -> bool) -> Progress {
        loop {
            let (progressed, now) = (self.progressed.notified(), self.progress().clone());
            if is_reached(&now) {
                return now;
            }
            progressed.await;
        }
    }

    pub(super) fn acked(&self) -> Seq {
        self.progress().acked
    }

    pub(super) fn over(&self) -> Option<SessionError> {
        self.progress().over.clone()
    }

    /// Whether the service was read-only when it was last heard from.
    pub(super) fn is_refused(&self) -> bool {
        self.progress().refusing.is_some()
    }

    /// The service accepts all changes again.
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
            let mut state = self.state();
            state.deletion = state.deletion.max(last);
        }
        match self.wait(last).await {
            Ok(()) => Ok(()),
            // The refused batch may have been sent before this call.
            Err(_) => self.wait(last).await,
        }
    }

    /// Waits until the command at `seq`, and all before it, are durable at the service.
    ///
    /// # Errors
    /// If they will not be, or not soon: the service refuses changes.
    pub(super) async fn wait(&self, seq: Seq) -> Result<(), SessionError> {
        if self.acked() >= seq {
            return Ok(());
        }
        let refusals = self.progress().refusals;
        // A service that refuses is asked once more for each waiting caller.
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

    /// Waits until the command at `seq`, and all before it, are durable at the service, or never will be. Does not hurry.
    pub(super) async fn passed(&self, seq: Seq) {
        self.until(|now| now.acked >= seq || now.over.is_some()).await;
    }

    /// Waits until there is room for one more, or a reason that there will not be any.
    pub(super) async fn wait_for_room(&self) {
        while self.is_full() {
            let first = self.state().first;
            if self.wait(first).await.is_err() {
                return;
            }
        }
    }

    /// Waits until something happens that may make room in the journal: `has_room` looks.
    pub(super) async fn wait_for_journal(&self, has_room: impl Fn() -> bool) {
        let answered = self.room.notified();
        if has_room() {
            return;
        }
        let (first, is_empty) = {
            let state = self.state();
            (state.first, state.items.is_empty())
        };
        match is_empty {
            // All of it is acked, so requests are waited for that are about to be answered.
            true => answered.await,
            // The waiting command meets the error again.
            false => drop(self.wait(first).await),
        }
    }

    /// A caller waits for the command at `seq`.
    pub(super) fn want(&self, seq: Seq) {
        let mut state = self.state();
        state.wanted = state.wanted.max(seq);
        state.note_request(seq);
        drop(state);
        self.work.notify_one();
    }

    /// Whether there is something to send, and whether a caller waits for it or a batch is full.
    pub(super) fn due(&self) -> (bool, bool) {
        let state = self.state();
        let full = state.items.len() >= JOURNAL_COMMANDS_MAX || state.bytes >= BATCH_BYTES;
        (!state.items.is_empty(), full || state.wanted >= state.first)
    }

    /// The next batch.
    pub(super) fn take(&self) -> Taken {
        let state = self.state();
        let (mut commands, mut wanting, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (seq, item) in (state.first..).zip(&state.items) {
            let wants = item.journaled.expected == Expected::Reply;
            let full = bytes + item.bytes > BATCH_BYTES || wanting.len() + usize::from(wants) > BATCH_REPLIES;
            let ends = match state.sent {
                // The same bytes as then, whatever they were chosen by.
                Some(sent) => seq > sent,
                None => full || commands.len() == JOURNAL_COMMANDS_MAX,
            };
            if !commands.is_empty() && ends {
                break;
            }
            bytes += item.bytes;
            if wants {
                wanting.push((seq, item.unique));
            }
            commands.push(item.journaled.clone());
        }
        let (first, last) = (state.first, state.first + commands.len() as u64 - 1);
        let (may_be_there, precedes_deletion) = (state.sent.is_some(), state.deletion >= first);
        let request_id = state.requests.first().map_or_else(RequestId::generate, |(_, id)| *id);
        Taken { commands, wanting, may_be_there, first, last, precedes_deletion, request_id }
    }

    /// The IDs of the requests that wait for the service, for the log.
    pub(super) fn waiting_requests(&self) -> Vec<RequestId> {
        self.state().requests.iter().map(|(_, id)| *id).collect()
    }

    /// A batch is durable, and these are the replies that were wanted. `read_only`: why the service refuses other changes.
    pub(super) fn ack(&self, last: Seq, replies: Vec<Reply>, read_only: Option<String>) {
        let mut replies = replies.into_iter();
        let mut told = Vec::new();
        let mut state = self.state();
        state.sent = None;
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

    /// The service refuses changes for now: what was answered waits here until it takes them, what was not is refused, if
    /// `withdraw` can take it out of the journal.
    pub(super) fn refuse(&self, why: &CallError, withdraw: impl Fn(Seq) -> bool) {
        let mut refused = Vec::new();
        let mut state = self.state();
        let State { items, withdrawn, first, .. } = &mut *state;
        for (seq, item) in (*first..).zip(items) {
            let Some(waiter) = item.waiter.take_if(|_| !item.promised && withdraw(seq)) else { continue };
            // Its place in the order stays, and it does nothing there.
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

    /// Commands that were taken out of the order since this was asked last.
    pub(super) fn take_withdrawn(&self) -> Vec<Withdrawn> {
        std::mem::take(&mut self.state().withdrawn)
    }

    /// Nothing more will be acked.
    pub(super) fn end(&self, why: &SessionError) {
        let waiters: Vec<Waiter> =
            self.state().items.iter_mut().filter_map(|item| item.waiter.take()).collect();
        self.advance(|progress| {
            progress.over.get_or_insert_with(|| why.clone());
        });
        for waiter in waiters {
            let _ = waiter.send(Err(why.clone()));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A command that changes nothing.
pub(super) fn nothing() -> Command {
    Command::Unpin { ino: types::Ino(0) }
}

/// About how many bytes a command has, and not less than its encoding in a journal.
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
mod tests {
    use namespace::{Expected, Journaled};
    use request_id::RequestId;
    use types::Nanos;

    use super::{Queue, nothing};

    #[test]
    fn a_batch_has_the_id_of_the_first_request_that_waits_for_it() {
        let queue = Queue::new(0, None);
        let ids = [RequestId::generate(), RequestId::generate()];
        for (seq, id) in (1..).zip(ids) {
            queue.push(
                seq,
                0,
                Journaled { time: Nanos(1), expected: Expected::Reply, command: nothing() },
                None,
            );
            id.during(|| queue.want(seq));
        }
        assert_eq!((queue.take().request_id, queue.waiting_requests()), (ids[0], ids.to_vec()));
        queue.ack(1, Vec::new(), None);
        assert_eq!((queue.take().request_id, queue.waiting_requests()), (ids[1], vec![ids[1]]));
    }
}
