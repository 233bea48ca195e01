//! Metadata write-back: a mount runs commands itself and sends them later, in their order. An exclusive mount does so for all
//! of its volume, a shared mount for the inodes on which it has leases.
//!
//! A command that finds all its rows in the cache is run here, answered at once and journaled; the service comes to
//! the same result, at the same time, when it gets there. What reads rows that are not kept (maps, extents) takes its
//! place in the same order and is answered by the service; until then the inodes it is about are unknown here, and
//! calls that need them wait.
//!
//! What is durable is always a prefix of that order. [`WriteBackClient::sync`] waits for it. What is not durable yet outlives the
//! engine: each command is in the journal of the mount's arena before it shows ([`WriteBackClient::resume`]).
//!
//! | module | has |
//! |---|---|
//! | `cache`, `ranges`, `view` | the metadata cache and its eviction (LRU); key ranges that it has completely; commands run over it |
//! | `fetch`, `beside` | cache misses; reads in flight, and what makes their answers stale |
//! | `command_log` | the write-back log in the arena, which outlives the engine |
//! | `queue`, `sender` | commands on their way to the service: order, batches (group commit), backpressure |
//! | `about` | the read and write sets of commands and queries |
//! | `read` | queries, from the cache or the service |
//! | `maps`, `read_map` | the cache of file maps; queries for maps, their misses and prefetches |
//! | `shared` | shared mounts: which commands and queries their leases cover, and the way of the others to the service |
//! | `resume` | failover: the next engine sends what the last one had not |

mod about;
mod beside;
mod cache;
mod command_log;
mod fetch;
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
use std::sync::atomic::AtomicU64;

use arena::CommandJournal;
use budget::Budget;
use clock::Clock;
use inline_poll::Helped;
use namespace::{Answer, Batch, Command, Expected, Journaled, Reply, RowsError, SessionInfo, SlotRef};
use tokio::sync::{Mutex, MutexGuard, oneshot};
use tokio::task::JoinHandle;
use types::{ExtentId, Ino, Nanos};

use self::about::{content_of, fresh_extents, inode_with_map, inodes_of, released};
use self::cache::{Cache, Seq};
use self::command_log::CommandLog;
use self::fetch::Fetched;
use self::maps::Maps;
pub use self::maps::Prefetch;
use self::queue::{Queue, Withdrawn, weight};
pub use self::resume::ResumeError;
use self::shared::{Plan, Shared};
use self::view::{Missing, View};
use crate::{CallError, Session, SessionError};

/// A place in the order of a mount's commands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LogPosition(Seq);

/// A precondition, checked before a command is run: see [`WriteBackClient::call_if`].
pub type Precondition<'a> = &'a mut (dyn FnMut(Option<&Reply>) -> bool + Send);

/// How a mount keeps rows.
#[derive(Clone, Debug)]
pub struct WriteBackOptions {
    /// About how many bytes of memory rows may take, those of all mounts that have this budget together. Rows that are not at the
    /// service yet are kept beyond it.
    pub budget: Arc<Budget>,
}

impl Default for WriteBackOptions {
    /// 32 MiB.
    fn default() -> WriteBackOptions {
        WriteBackOptions { budget: Budget::alone(32 << 20) }
    }
}

/// See the module. Cheap to share behind an `Arc`.
pub struct WriteBackClient {
    session: Arc<Session>,
    queue: Arc<Queue>,
    log: CommandLog,
    clock: Arc<dyn Clock>,
    /// Held while a command is run and put into the order. Rows are fetched beside it.
    state: Mutex<State>,
    /// Readers use it without `state`.
    maps: Arc<Maps>,
    map_misses: AtomicU64,
    sender: JoinHandle<()>,
    /// What a shared mount has in addition.
    shared: Option<Shared>,
    /// Names that requests had made or taken away, or were about to, when an earlier engine died.
    names_changed: std::sync::Mutex<Vec<(Ino, Vec<u8>)>>,
}

struct State {
    cache: Cache,
    /// The time of the last command.
    last: Nanos,
    /// A command of which it is not known what it changes; 0: there is none. Until it is answered no row is looked at, and
    /// then they are forgotten.
    unknown: Seq,
    /// Inode numbers that a shared mount has reserved and not used yet.
    reserved: Range<u64>,
}

/// What a look at the cache comes to.
enum Look<T> {
    Found(T),
    Missing(Missing),
}

impl WriteBackClient {
    /// A mount over a session that was just opened, and the journal of an arena that was just made. Starts a task of the
    /// current tokio runtime, which ends with this.
    ///
    /// # Errors
    /// If the service does not answer.
    pub async fn new(
        session: Arc<Session>,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        journal: Arc<CommandJournal>,
    ) -> Result<WriteBackClient, SessionError> {
        let last = applied_time(&session).await?;
        let (queue, log) = (Queue::new(0, None), CommandLog::new(journal, Arc::clone(&clock)));
        Ok(WriteBackClient::with(session, queue, log, clock, options, last))
    }

    fn with(
        session: Arc<Session>,
        queue: Arc<Queue>,
        log: CommandLog,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        last: Nanos,
    ) -> WriteBackClient {
        let maps = Arc::new(Maps::new(options.budget.join()));
        let sender = sender::run(
            Arc::clone(&session),
            Arc::clone(&queue),
            log.clone(),
            Arc::clone(&maps),
            Arc::clone(&clock),
        );
        let sender = tokio::spawn(Helped::new(sender));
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
            sender,
            shared: None,
            names_changed: std::sync::Mutex::default(),
        }
    }

    /// Forgets rows that others need the memory of. To be called now and then: a mount that is in use does it by itself.
    pub async fn trim(&self) {
        self.maps.trim();
        let mut state = self.lock().await;
        if self.shared.is_some() {
            // A mount that held no lease when a quota was set has got no recall.
            state.cache.forget_owner_quotas();
        }
        state.cache.evict_now(self.queue.acked());
    }

    /// Which session it is.
    pub fn info(&self) -> SessionInfo {
        self.session.info()
    }

    /// Commands that were answered and are not at the service yet.
    pub fn pending(&self) -> usize {
        self.queue.len()
    }

    /// Whether any [pending](WriteBackClient::pending) command changes data, names, or attributes other than access times.
    pub fn has_pending_changes(&self) -> bool {
        self.queue.has_changes()
    }

    /// Runs a command of the mount. `Reply::Failed` is a reply, and changes nothing.
    ///
    /// On return its effect is visible to every later call, and survives the engine. It is durable after the next [`WriteBackClient::sync`]; that of
    /// what only the service could run is on return, with that of all commands before it.
    /// Dropping the future leaves the command either undone or in the order.
    pub async fn call(&self, command: Command) -> Result<Reply, SessionError> {
        self.call_of(0, command).await
    }

    /// As [`WriteBackClient::call`], of the request `unique` whose one effect it is (0: of none): as long as the request may come
    /// again its reply is kept, unless it is a refusal. See [`WriteBackClient::answered`].
    pub async fn call_of(&self, unique: u64, command: Command) -> Result<Reply, SessionError> {
        // Only a precondition can prevent a reply.
        let reply = self.run(unique, command, None).await?;
        Ok(reply.expect("no precondition was given"))
    }

    /// As [`WriteBackClient::call_of`], if `precondition` accepts the reply, which it gets before anything is done:
    /// `None` if it does not. It does not get a refusal of the command itself; of a command that only the service can
    /// run it gets `None`.
    ///
    /// `precondition` is called at most once with each look at the rows, while no other command is run; after it has
    /// returned `true`, the command is in the order. It must not call back.
    pub async fn call_if(
        &self,
        unique: u64,
        command: Command,
        precondition: Precondition<'_>,
    ) -> Result<Option<Reply>, SessionError> {
        self.run(unique, command, Some(precondition)).await
    }

    async fn run(
        &self,
        unique: u64,
        command: Command,
        mut precondition: Option<Precondition<'_>>,
    ) -> Result<Option<Reply>, SessionError> {
        // What is seldom waited for is on the heap: the future is as large as its largest branch, and one is made for
        // each operation.
        let (fresh, released, slot) = (fresh_extents(&command), released(&command), self.slot());
        let (mut fetched, bytes) = (Fetched::default(), weight(&command));
        let (mut has_drained, mut may_delete) = (false, false);
        let mut route = self.route(unique, &command);
        loop {
            if self.queue.is_full() {
                Box::pin(self.queue.wait_for_room()).await;
            }
            let mut state = self.lock().await;
            self.check()?;
            if self.queue.is_refused() && !may_delete {
                drop(state);
                may_delete = command.deletes();
                Box::pin(self.admit_while_read_only(may_delete)).await?;
                continue;
            }
            if let Some(barrier) = state.barrier(&self.queue) {
                drop(state);
                Box::pin(self.queue.wait(barrier)).await?;
                continue;
            }
            if self.log.is_full_for(bytes) {
                drop(state);
                Box::pin(self.queue.wait_for_journal(|| !self.log.is_full_for(bytes))).await;
                continue;
            }
            let time = namespace::next_time(state.last, self.clock.now());
            let is_hopeless =
                inode_with_map(&command).is_some_and(|ino| !state.knows(&self.queue, slot, ino));
            let fresh = fresh.as_deref().filter(|_| !is_hopeless);
            let found = match (&self.shared, fresh) {
                (Some(shared), _) => match shared.plan(
                    &mut state,
                    &self.queue,
                    (slot, time),
                    &command,
                    fresh.map(|fresh| (fresh, &*fetched.absent)),
                    &mut route,
                )? {
                    Plan::Journal(found) => found,
                    Plan::Prepare(need) => {
                        drop(state);
                        Box::pin(self.prepare(shared, need, &mut route)).await?;
                        continue;
                    }
                    Plan::Direct => {
                        if precondition.as_mut().is_some_and(|precondition| !precondition(None)) {
                            return Ok(None);
                        }
                        return Box::pin(self.call_directly(shared, state, unique, command)).await.map(Some);
                    }
                },
                // Neither can be refused, and neither changes a cached row.
                _ if !released.is_empty() || matches!(command, Command::Intent(_)) => {
                    Look::Found((Batch::new(), Reply::Done))
                }
                (None, Some(fresh)) => {
                    state.predict(&self.queue, slot, time, &command, (fresh, &fetched.absent))?
                }
                (None, None) => Look::Missing(Missing::Foreign),
            };
            match found {
                Look::Found((_, reply)) if namespace::is_for_space(&reply) && !has_drained => {
                    // Reclaim may have given space back since the rows came here.
                    Box::pin(self.queue.wait(self.queue.last())).await?;
                    state.cache.forget_shared(self.queue.acked());
                    has_drained = true;
                }
                // The service has answered that with the rows.
                Look::Found((_, Reply::Fenced)) => {
                    self.queue.end(&SessionError::Fenced);
                    return Err(SessionError::Fenced);
                }
                Look::Found((_, reply @ Reply::Failed(_))) => {
                    state.cache.evict(self.queue.acked());
                    return Ok(Some(reply));
                }
                Look::Found((batch, reply)) => {
                    if precondition.as_mut().is_some_and(|precondition| !precondition(Some(&reply))) {
                        return Ok(None);
                    }
                    let expected = Expected::of(&command, &reply);
                    let content_of = content_of(&command);
                    if let Some(shared) = &self.shared {
                        shared.note_predicted(&mut state, &command, expected);
                    }
                    state.last = time;
                    let journaled = Journaled { time, expected, command };
                    let seq = self.log.append(unique, &journaled, Some(&reply)).await;
                    self.queue.push(seq, unique, journaled, None);
                    if let Some(ino) = content_of {
                        state.cache.changed_content(ino, seq);
                    }
                    let mapped = self.mapped_files_in(&batch);
                    state.cache.change(seq, batch);
                    self.update_mapped_files(&state, mapped);
                    for ino in &released {
                        state.cache.block(*ino, seq);
                        state.cache.unmap(*ino, seq);
                    }
                    state.cache.evict(self.queue.acked());
                    if state.cache.is_overfull() && Box::pin(self.queue.wait(seq)).await.is_ok() {
                        // A directory that grows all the time is never idle otherwise.
                        state.cache.evict_now(self.queue.acked());
                    }
                    return Ok(Some(reply));
                }
                Look::Missing(Missing::Foreign) => {
                    if precondition.as_mut().is_some_and(|precondition| !precondition(None)) {
                        return Ok(None);
                    }
                    let (waiter, reply) = oneshot::channel();
                    let inodes = inodes_of(&command);
                    state.last = time;
                    let journaled = Journaled { time, expected: Expected::Reply, command };
                    let seq = self.log.append(unique, &journaled, None).await;
                    // Before the push, after which the reply may come at any time.
                    state.cache.prepare_maps(seq, &journaled.command);
                    self.queue.push(seq, unique, journaled, Some(waiter));
                    match inodes {
                        Some(inodes) => inodes.into_iter().for_each(|ino| state.cache.block(ino, seq)),
                        None => state.unknown = seq,
                    }
                    drop(state);
                    return self.reply(reply.await).map(Some);
                }
                Look::Missing(missing) => Box::pin(self.fetch(state, missing, &mut fetched)).await?,
            }
        }
    }

    /// The service was read-only when it was last heard from. A deletion may go ahead once the queue is empty; any other
    /// command only if the service is writable again.
    async fn admit_while_read_only(&self, is_deletion: bool) -> Result<(), SessionError> {
        if is_deletion {
            return self.queue.drain_for_deletion().await;
        }
        self.queue.wait(self.queue.last()).await?;
        if self.queue.is_refused() {
            self.session.check_writable().await?;
            self.queue.clear_refusal();
        }
        Ok(())
    }

    /// Promises that the command of the request `unique` is done, even if the service refuses changes for now: its
    /// caller was answered. `false` if it is not on its way: not yet in the order, or answered.
    pub fn promise(&self, unique: u64) -> bool {
        self.queue.promise(unique)
    }

    /// Waits until every command that was answered before this was called is durable.
    ///
    /// # Errors
    /// If it is not. After `SessionError::Call(CallError::ReadOnly)` they are kept and may be durable later, after
    /// anything else they are lost.
    pub async fn sync(&self) -> Result<(), SessionError> {
        self.sync_to(self.mark()).await
    }

    /// As [`WriteBackClient::sync`], for what was answered up to this place.
    pub async fn sync_to(&self, place: LogPosition) -> Result<(), SessionError> {
        match self.queue.wait(place.0).await {
            Ok(()) => self.check(),
            error => error,
        }
    }

    /// Nothing new is called from now on, only what was accepted before: a service that refuses changes takes it as long as it has any
    /// room.
    pub fn only_finishes(&self) {
        self.session.promises(true);
    }

    /// The end of the order as it is now.
    pub fn mark(&self) -> LogPosition {
        LogPosition(self.queue.last())
    }

    /// Whether everything up to this place is durable.
    pub fn is_durable(&self, place: LogPosition) -> bool {
        self.queue.acked() >= place.0
    }

    /// Whether nothing can become durable any more.
    pub fn is_over(&self) -> bool {
        self.queue.over().is_some()
    }

    /// Resolves when everything up to this place is durable or never will be. Nothing is sent earlier for it.
    pub async fn passed(&self, place: LogPosition) {
        self.queue.passed(place.0).await;
    }

    /// The session, for what needs no order: the watermark of its extents, and its end.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Makes everything durable and ends the session; later commands get an error.
    ///
    /// Durable on return. With an error the session may be open until a later incarnation of the node.
    pub async fn close(&self) -> Result<(), SessionError> {
        // A command that is being run ends first, and none is run after this.
        let _guard = self.lock().await;
        let synced = self.sync().await;
        self.queue.end(&SessionError::Closed);
        self.sender.abort();
        if let Err(SessionError::Call(CallError::ReadOnly(_))) = synced {
            // What could not be sent for now, another engine can send as long as the session is open.
            return synced;
        }
        let closed = self.session.close().await;
        synced?;
        closed
    }

    /// The rows and the order, without what was taken out of it.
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

    /// Why nothing can be run any more, or for now.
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
        // The queue completes every waiting call, unless the sender was ended with it.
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
    /// The command that has to be answered before any row is looked at.
    fn barrier(&mut self, queue: &Queue) -> Option<Seq> {
        if self.unknown > queue.acked() {
            return Some(self.unknown);
        }
        if self.unknown != 0 {
            self.cache.forget_acked(std::mem::take(&mut self.unknown));
        }
        None
    }

    /// Whether the row of an inode is here, or will be once its last command is answered.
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

/// The time up to which the service has changed rows.
async fn applied_time(session: &Session) -> Result<Nanos, SessionError> {
    let (query, parse) = namespace::lookup_time(session.info().volume);
    match session.read(query).await? {
        Answer::Rows(rows) => Ok(parse(&rows).map_err(|error| CallError::Stopped(error.to_string()))?),
        other => Err(wrong_answer(&other)),
    }
}

fn wrong_answer(answer: &Answer) -> SessionError {
    let what = std::mem::discriminant(answer);
    CallError::Stopped(format!("unexpected response from the metadata service: {what:?}")).into()
}

#[cfg(test)]
mod tests;
