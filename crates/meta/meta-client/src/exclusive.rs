//! Metadata write-back: a mount runs commands against its own cache, replies at once, and sends the commands
//! to the metadata service later, in order. This saves a round trip and a log flush per operation. An
//! exclusive mount does it for its whole volume, a shared mount for the inodes on which it has write leases.
//!
//! # Method
//!
//! The client *predicts* a command: it runs the service's state machine over the cached rows. It then appends
//! the command, its timestamp and the predicted outcome to the journal, and updates the cache. A background
//! task sends the journal in batches. The service runs each command with the same timestamp, so it reaches
//! the same result. If it does not, the session ends with [`SessionError::Diverged`].
//!
//! A command that needs rows which are never cached (map rows, extent rows) cannot be predicted. It joins the
//! same journal, and its caller waits for the service's reply. Until then its inodes are *blocked*: calls
//! that need their rows wait. If the affected inodes are not known, the command is a *barrier* for all calls.
//!
//! # Invariants
//!
//! - The journal, the queue and the service see the commands in one order.
//! - The durable (*acked*) commands are always a prefix of that order. [`WriteBackClient::sync`] waits for
//!   it.
//! - A command is in the journal before any caller can see its effect. The journal is in the mount's arena
//!   (shared memory), so it survives a crash of the engine; see [`WriteBackClient::resume`].
//! - A fetched row never replaces a cached row, which may contain changes that the service has not received.
//!
//! # A read-only service
//!
//! A service that is short of disk space refuses changes. Commands whose callers already have a reply stay
//! queued and are retried. Commands whose callers still wait are *withdrawn*: they become no-ops, and the
//! callers get the error. Deletions are still sent, together with all earlier commands, because they free
//! space.
//!
//! | module | has |
//! |---|---|
//! | `call` | the steps of running one command |
//! | `cache`, `ranges`, `view` | the metadata cache and its eviction (LRU); the fully cached key ranges; the cache as input for the state machine |
//! | `fetch`, `beside` | cache misses; reads in flight, and detection of stale results |
//! | `command_log` | the write-back log in the arena, which outlives the engine |
//! | `queue`, `sender` | commands that are not yet durable: order, batches (group commit) and their pipelining, backpressure |
//! | `about` | the read and write sets of commands and queries |
//! | `read` | queries, from the cache or the service |
//! | `maps`, `read_map` | the cache of file maps; queries for maps, their misses and prefetches |
//! | `shared` | shared mounts: which commands and queries the leases cover |
//! | `direct` | shared mounts: commands that bypass the journal, and the cached directories that follow them |
//! | `locks` | shared mounts: file locks that the mount grants itself, under a lease |
//! | `resume` | failover: a new engine sends the commands that the previous one left in the journal |

mod about;
mod beside;
mod cache;
mod call;
mod command_log;
mod direct;
mod fetch;
mod locks;
mod maps;
mod queue;
mod ranges;
mod read;
mod read_map;
mod resume;
mod sender;
mod shared;
mod view;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arena::{Arena, CommandJournal};
use budget::Budget;
use clock::Clock;
use inline_poll::InlinePolled;
use namespace::{Answer, Batch, Command, Reply, RowsError, SessionInfo, SlotRef};
use tokio::sync::{Mutex, MutexGuard, oneshot};
use tokio::task::JoinHandle;
use types::{ExtentId, Ino, Nanos};

use self::about::inodes_of;
use self::cache::{Cache, Seq};
use self::command_log::CommandLog;
pub use self::locks::{LockRequest, LockRoute};
use self::maps::Maps;
pub use self::maps::Prefetch;
use self::queue::{Queue, Withdrawn};
pub use self::resume::ResumeError;
use self::sender::Sender;
use self::shared::Shared;
use self::view::{Missing, View};
use crate::{CallError, Session, SessionError};

/// A position in the sequence of a mount's metadata commands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LogPosition(Seq);

/// A precondition, checked before a command is run: see [`WriteBackClient::call_if`].
pub type Precondition<'a> = &'a mut (dyn FnMut(Option<&Reply>) -> bool + Send);

/// Settings of a mount's metadata cache.
#[derive(Clone, Debug)]
pub struct WriteBackOptions {
    /// The approximate memory limit for cached rows, shared by all mounts that use this budget. Changed rows
    /// that are not yet durable at the service are kept even above the limit.
    pub budget: Arc<Budget>,
}

impl Default for WriteBackOptions {
    /// A private budget of 32 MiB.
    fn default() -> WriteBackOptions {
        WriteBackOptions { budget: Budget::alone(32 << 20) }
    }
}

/// The metadata client of one mount, with its cache and write-back journal. Cheap to share behind an `Arc`.
pub struct WriteBackClient {
    session: Arc<Session>,
    queue: Arc<Queue>,
    log: CommandLog,
    clock: Arc<dyn Clock>,
    /// Held while a command is predicted and journaled. Most fetches from the service release it.
    state: Mutex<State>,
    /// Cached file maps. Readers use them without locking `state`.
    maps: Arc<Maps>,
    map_misses: AtomicU64,
    pauses_intents: AtomicBool,
    sender: JoinHandle<()>,
    /// The additional state of a shared mount; `None` on an exclusive mount.
    shared: Option<Shared>,
    /// The directory entries that requests had created or removed, or were about to, when the previous engine
    /// died.
    names_changed: parking_lot::Mutex<Vec<(Ino, Vec<u8>)>>,
}

struct State {
    cache: Cache,
    /// The timestamp of the last command.
    last: Nanos,
    /// The position of a pending command that may change any inode, or 0. The cache is not used until the
    /// service has replied to that command, and the cached rows are then dropped.
    unknown: Seq,
    /// Inode numbers that a shared mount has reserved and not used yet.
    reserved: Range<u64>,
}

/// The result of running a command or query against the cache.
enum Look<T> {
    Found(T),
    Missing(Missing),
}

impl WriteBackClient {
    /// Creates the client for a newly opened session and the empty journal of a new arena. Spawns the sender
    /// task on the current tokio runtime; dropping the client stops that task.
    ///
    /// # Errors
    /// If the service does not answer.
    #[border::boxed]
    pub async fn new(
        session: Arc<Session>,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        journal: Arc<CommandJournal>,
    ) -> Result<WriteBackClient, SessionError> {
        let last = applied_time(&session).await?;
        let (queue, log) = (Queue::new(0), CommandLog::new(journal, Arc::clone(&clock)));
        Ok(WriteBackClient::with(session, queue, log, clock, options, last, Vec::new()))
    }

    /// `in_flight` has the batches that a previous engine may have sent.
    fn with(
        session: Arc<Session>,
        queue: Arc<Queue>,
        log: CommandLog,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        last: Nanos,
        in_flight: Vec<(Seq, Seq)>,
    ) -> WriteBackClient {
        let maps = Arc::new(Maps::new(options.budget.join()));
        let sender = Sender::new(
            Arc::clone(&session),
            Arc::clone(&queue),
            log.clone(),
            Arc::clone(&maps),
            Arc::clone(&clock),
        );
        let sender = tokio::spawn(InlinePolled::new(sender.run(in_flight)));
        let cache = Cache::new(options.budget.join(), Arc::clone(&maps));
        let state = Mutex::new(State { cache, last, unknown: 0, reserved: 0..0 });
        WriteBackClient {
            session,
            queue,
            log,
            clock,
            state,
            maps,
            map_misses: AtomicU64::new(0),
            pauses_intents: AtomicBool::new(false),
            sender,
            shared: None,
            names_changed: parking_lot::Mutex::default(),
        }
    }

    /// Lets several batches be in flight from now on, if the volume's partition has [`namespace::PIPELINED_BATCHES`]. Otherwise
    /// call it again later. `arena` is the one that contains this mount's journal.
    #[border::boxed]
    pub async fn allow_pipelining(&self, arena: &Arc<Arena>) {
        if self.log.is_pipelined() {
            return;
        }
        let (query, parse) = namespace::lookup_pipelining(self.info().volume);
        if let Ok(Answer::Rows(rows)) = self.session.read(query).await
            && parse(&rows).unwrap_or(false)
        {
            self.log.allow_pipelining(arena);
        }
    }

    /// Follows the leader's advice on sharing its log with other volumes.
    pub fn follow(&self, pace: &namespace::Pace) {
        self.queue.set_contended(pace.is_contended);
        self.pauses_intents.store(pace.pauses_intents, Ordering::Relaxed);
    }

    /// Whether other volumes compete for the leader's log.
    pub fn is_contended(&self) -> bool {
        self.queue.is_contended()
    }

    /// Whether the volume is above its share of the intent log.
    pub fn pauses_intents(&self) -> bool {
        self.pauses_intents.load(Ordering::Relaxed)
    }

    /// Evicts cached rows if other mounts need the memory. Call it periodically, because an idle mount evicts
    /// nothing by itself.
    pub async fn trim(&self) {
        self.maps.trim();
        let mut state = self.lock().await;
        if let Some(shared) = &self.shared {
            shared.locks.trim(&shared.leases, self.queue.acked());
            // Setting a quota recalls leases, so a mount that held none was not notified of it.
            state.cache.forget_owner_quotas();
        }
        state.cache.evict_now(self.queue.acked());
    }

    /// The identity of the mount's session.
    pub fn info(&self) -> SessionInfo {
        self.session.info()
    }

    /// The number of journaled commands that are not yet durable at the service.
    pub fn pending(&self) -> usize {
        self.queue.len()
    }

    /// Whether any [pending](WriteBackClient::pending) command changes data, names, or attributes other than access times.
    pub fn has_pending_changes(&self) -> bool {
        self.queue.has_changes()
    }

    /// Runs a command of the mount. `Reply::Failed` is a reply, and changes nothing.
    ///
    /// On return the effect is visible to every later call, and survives a crash of the engine. It is durable
    /// after the next [`WriteBackClient::sync`]. A command that only the service could run is already durable
    /// on return, as are all commands before it. If the future is dropped, the command either has no effect
    /// or is journaled and will be applied.
    pub async fn call(&self, command: Command) -> Result<Reply, SessionError> {
        self.call_of(0, command).await
    }

    /// As [`WriteBackClient::call`], for the only command of the kernel request `unique` (0: no request). A
    /// successful reply is kept for as long as the kernel may resend the request. See
    /// [`WriteBackClient::answered`].
    pub async fn call_of(&self, unique: u64, command: Command) -> Result<Reply, SessionError> {
        // Only a precondition can prevent a reply.
        let reply = self.run(unique, command, None).await?;
        Ok(reply.expect("no precondition was given"))
    }

    /// As [`WriteBackClient::call_of`], but first passes the predicted reply to `precondition`. If that
    /// returns `false`, nothing changes and the result is `None`. The precondition is skipped if the command
    /// is predicted to fail, and receives `None` if only the service can run the command.
    ///
    /// `precondition` is called at most once per attempt, while no other command runs. Once it has returned
    /// `true`, the command is submitted. It must not call back into this client.
    pub async fn call_if(
        &self,
        unique: u64,
        command: Command,
        precondition: Precondition<'_>,
    ) -> Result<Option<Reply>, SessionError> {
        self.run(unique, command, Some(precondition)).await
    }

    /// Marks the queued command of the request `unique` as acknowledged to its caller, so that it is not
    /// withdrawn if the service is read-only. Returns `false` if the command is not queued: it is not
    /// journaled yet, or already durable.
    pub fn promise(&self, unique: u64) -> bool {
        self.queue.promise(unique)
    }

    /// Waits until every command that had returned before this call is durable.
    ///
    /// # Errors
    /// If the commands are not durable. After `SessionError::Call(CallError::ReadOnly)` they stay queued and
    /// may become durable later. After any other error they are lost.
    pub async fn sync(&self) -> Result<(), SessionError> {
        self.sync_to(self.mark()).await
    }

    /// As [`WriteBackClient::sync`], for the commands up to `place`.
    pub async fn sync_to(&self, place: LogPosition) -> Result<(), SessionError> {
        match self.queue.wait(place.0).await {
            Ok(()) => self.check(),
            error => error,
        }
    }

    /// Declares that all further commands only complete work that the mount has already accepted. A read-only
    /// service applies such commands as long as it has any space left.
    pub fn only_finishes(&self) {
        self.session.promises(true);
    }

    /// The position of the last journaled command. Locks and unlocks do not count, because no sync needs them.
    pub fn mark(&self) -> LogPosition {
        LogPosition(self.queue.last_change())
    }

    /// Whether all commands up to `place` are durable.
    pub fn is_durable(&self, place: LogPosition) -> bool {
        self.queue.acked() >= place.0
    }

    /// The position up to which all commands are durable.
    pub fn durable(&self) -> LogPosition {
        LogPosition(self.queue.acked())
    }

    /// Whether the service refused changes when it was last heard from, because it is read-only.
    pub fn is_refused(&self) -> bool {
        self.queue.is_refused()
    }

    /// Whether the session has ended, so that no further command can become durable.
    pub fn is_over(&self) -> bool {
        self.queue.over().is_some()
    }

    /// Resolves when all commands up to `place` are durable, or the session has ended. Unlike a sync, it does
    /// not make the sender send them sooner.
    pub async fn passed(&self, place: LogPosition) {
        self.queue.passed(place.0).await;
    }

    /// The underlying session, for calls that need no ordering with the journal: advancing the mark of
    /// settled extent IDs, and closing.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Makes everything durable and ends the session; later commands get an error.
    ///
    /// Durable on return. After an error the session may stay open until the node registers again after a
    /// restart.
    #[border::boxed]
    pub async fn close(&self) -> Result<(), SessionError> {
        // The lock waits for a running command, and keeps new commands out.
        let _guard = self.lock().await;
        let synced = self.sync().await;
        self.queue.end(&SessionError::Closed);
        self.sender.abort();
        if let Err(SessionError::Call(CallError::ReadOnly(_))) = synced {
            // Leave the session open, so that a later engine can still send the queued commands.
            return synced;
        }
        if synced.is_ok() {
            self.return_lock_leases().await;
        }
        let closed = self.session.close().await;
        synced?;
        closed
    }

    /// Locks the cache, after unblocking the inodes of commands that were withdrawn from the queue.
    async fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().await;
        for Withdrawn { seq, command } in self.queue.take_withdrawn() {
            match inodes_of(&command) {
                Some(inodes) => inodes.into_iter().for_each(|ino| state.cache.withdraw(ino, seq)),
                None if state.unknown == seq => state.unknown = 0,
                None => {}
            }
        }
        state
    }

    /// Fails if the queue has ended, with the reason.
    fn check(&self) -> Result<(), SessionError> {
        match self.queue.over() {
            Some(over) => Err(over),
            None => Ok(()),
        }
    }

    fn reply(
        &self,
        told: Result<Result<Reply, SessionError>, oneshot::error::RecvError>,
    ) -> Result<Reply, SessionError> {
        // The queue completes every waiting call, unless the sender task was aborted.
        told.unwrap_or_else(|_gone| Err(self.queue.over().unwrap_or(SessionError::Closed)))
    }

    fn slot(&self) -> SlotRef {
        let SessionInfo { volume, session, .. } = self.info();
        namespace::any_slot(volume, session)
    }
}

impl Drop for WriteBackClient {
    fn drop(&mut self) {
        self.sender.abort();
    }
}

impl State {
    /// Returns the pending command that must be acked before the cache may be used. Once that command is
    /// acked, this drops the rows that it may have changed.
    fn barrier(&mut self, queue: &Queue) -> Option<Seq> {
        if self.unknown > queue.acked() {
            return Some(self.unknown);
        }
        if self.unknown != 0 {
            self.cache.forget_acked(std::mem::take(&mut self.unknown));
        }
        None
    }

    /// Whether an inode's row is cached, even if a pending command blocks the inode.
    fn knows(&self, queue: &Queue, slot: SlotRef, ino: Ino) -> bool {
        let group = self.cache.group(ino, queue.acked());
        group.is_some_and(|group| group.knows(&namespace::inode_key(slot.volume, ino)))
    }

    fn predict(
        &self,
        queue: &Queue,
        slot: SlotRef,
        time: Nanos,
        command: &Command,
        (fresh, absent): (&[ExtentId], &[Vec<u8>]),
    ) -> Result<Look<(Batch, Reply)>, SessionError> {
        let view = View::new(&self.cache, slot.volume, queue.acked()).with(fresh, absent);
        let found = namespace::predict(&view, slot, time, command);
        look(view, found)
    }
}

fn look<T>(view: View<'_>, found: Result<T, RowsError>) -> Result<Look<T>, SessionError> {
    match (found, view.into_missing()) {
        (Ok(found), _) => Ok(Look::Found(found)),
        (Err(_), Some(missing)) => Ok(Look::Missing(missing)),
        (Err(error), None) => Err(CallError::Stopped(format!("cannot read metadata rows: {error}")).into()),
    }
}

/// The timestamp up to which the service has applied changes.
async fn applied_time(session: &Session) -> Result<Nanos, SessionError> {
    let (query, parse) = namespace::lookup_time(session.info().volume);
    let rows = session.read(query).await?.into_rows().map_err(CallError::of_answer)?;
    Ok(parse(&rows).map_err(|error| CallError::Stopped(error.to_string()))?)
}

#[cfg(test)]
mod tests;
