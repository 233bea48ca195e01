//! The locks of fcntl(2) and flock(2), which exclude processes on all mounts of the volume.
//!
//! The metadata service stores the locks and queues the requests that must wait. One waiting request on this mount
//! polls on behalf of all, so waiting costs the service only an occasional query per mount.
//!
//! A mount that alone uses the locks of a file grants them itself. So each request is first routed by the metadata client.
//!
//! Locking a range is idempotent. A request that the kernel resends after an engine failure is therefore simply run
//! again, and needs no command slot while it waits.

mod closing;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use meta_client::{LockRoute, SessionError};
use namespace::{
    Answer, Command, Lock, LockKind, LockOwner, LockRange, LockedFile, LostLock, Query, Reply,
    UNSENT_PER_COMMAND, granted_requests, granted_to, locked_by, locked_files,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OnceCell, OwnedMutexGuard, RwLock};
use types::{Backoff, Errno, Ino, SessionId};
use vfs::{Ctx, Handle, Outcome, errno};

use crate::mount::SharedMount;

/// The first and the longest interval between polls for granted locks. The interval doubles after each poll.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(50);

/// How often the service is asked who owns the awaited locks, which makes it notice dead nodes.
const TEST_EVERY: Duration = Duration::from_secs(2);

/// Serializes the commands of one owner on one file.
type Order = Arc<tokio::sync::Mutex<()>>;

/// An owner that may have locks on a file.
#[derive(Clone, Copy, Default)]
struct Owned {
    /// The file handle of the owner's latest request.
    handle: u64,
    /// Incremented for each request, to distinguish locks taken before an unlock from those taken after it.
    asked: u64,
    /// Whether the owner may believe that it holds a lock. Before that, the service may have granted a request whose
    /// caller still waits.
    is_told: bool,
    /// Whether a descriptor of `handle` was closed after that request. It may have been the last one.
    is_closed: bool,
}

/// The locks that this mount may have, and the requests that wait for one.
#[derive(Default)]
pub(crate) struct Locks {
    owned: Mutex<BTreeMap<(Ino, LockOwner), Owned>>,
    /// Set once the locks taken under an earlier engine have been loaded.
    are_found: OnceCell<()>,
    waiting: Mutex<HashMap<u64, Arc<Waiting>>>,
    /// Held by the request that polls.
    turn: tokio::sync::Mutex<()>,
    /// Serializes each owner's commands. The kernel reuses a closed file's owner ID for the next file opened, so a late
    /// unlock could otherwise release the new file's lock.
    orders: Mutex<BTreeMap<(Ino, LockOwner), Order>>,
    /// Read-locked by each final close that releases locks.
    releasing: RwLock<()>,
    /// Counts those closes when they end.
    releases: AtomicU64,
    /// Signals a local unlock, after which a waiter on this mount may have been granted the lock.
    unlocked: Notify,
}

/// A request that waits.
struct Waiting {
    ino: Ino,
    lock: Lock,
    is_interrupted: AtomicBool,
    /// Signals that the request should ask for the lock again.
    called: Notify,
}

/// A guard that keeps a request registered as waiting.
struct Entry<'a> {
    of: &'a Locks,
    request: u64,
    waiting: Arc<Waiting>,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.of.waiting().remove(&self.request);
    }
}

/// Holds back the other commands of an owner on a file, until it is dropped.
struct InOrder<'a> {
    of: &'a Locks,
    key: (Ino, LockOwner),
    guard: Option<OwnedMutexGuard<()>>,
}

impl Drop for InOrder<'_> {
    fn drop(&mut self) {
        self.guard = None;
        let mut orders = self.of.orders.lock();
        if orders.get(&self.key).is_some_and(|order| Arc::strong_count(order) == 1) {
            orders.remove(&self.key);
        }
    }
}

/// The keys of all owners of a file's locks.
fn owners_of(ino: Ino) -> RangeInclusive<(Ino, LockOwner)> {
    let first = (ino, LockOwner { kind: LockKind::Record, id: 0 });
    first..=(ino, LockOwner { kind: LockKind::Flock, id: u64::MAX })
}

impl Locks {
    fn owned(&self) -> MutexGuard<'_, BTreeMap<(Ino, LockOwner), Owned>> {
        self.owned.lock()
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<u64, Arc<Waiting>>> {
        self.waiting.lock()
    }

    pub(crate) fn count(&self) -> (usize, usize) {
        (self.owned().len(), self.waiting().len())
    }

    /// Records that an owner may hold locks on a file from now on.
    fn note(&self, ino: Ino, owner: LockOwner, handle: u64) {
        let mut owned = self.owned();
        let known = owned.entry((ino, owner)).or_default();
        *known = Owned { handle, asked: known.asked + 1, is_told: known.is_told, is_closed: false };
    }

    /// Like `note`, for an owner that is being told that it holds a lock.
    fn note_told(&self, ino: Ino, owner: LockOwner, handle: u64) {
        let mut owned = self.owned();
        let asked = owned.get(&(ino, owner)).map_or(0, |known| known.asked);
        owned.insert((ino, owner), Owned { handle, asked: asked + 1, is_told: true, is_closed: false });
    }

    async fn order(&self, ino: Ino, owner: LockOwner) -> InOrder<'_> {
        let order = Arc::clone(self.orders.lock().entry((ino, owner)).or_default());
        InOrder { of: self, key: (ino, owner), guard: Some(order.lock_owned().await) }
    }

    fn find(&self, ino: Ino, owner: LockOwner) -> Option<Owned> {
        self.owned().get(&(ino, owner)).copied()
    }

    /// The owners whose latest request used this file handle.
    fn of_handle(&self, ino: Ino, handle: Handle) -> Vec<LockOwner> {
        let owned = self.owned();
        let found = owned.range(owners_of(ino)).filter(|(_, owned)| owned.handle == handle.0);
        found.map(|((_, owner), _)| *owner).collect()
    }

    fn begin(&self, request: u64, ino: Ino, lock: Lock) -> Entry<'_> {
        let (is_interrupted, called) = (AtomicBool::new(false), Notify::new());
        let waiting = Arc::new(Waiting { ino, lock, is_interrupted, called });
        self.waiting().insert(request, Arc::clone(&waiting));
        Entry { of: self, request, waiting }
    }

    fn call(&self, request: u64) {
        if let Some(waiting) = self.waiting().get(&request) {
            waiting.called.notify_one();
        }
    }

    fn call_all(&self) {
        self.waiting().values().for_each(|waiting| waiting.called.notify_one());
    }
}

impl Waiting {
    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }
}

impl SharedMount {
    /// Removes those of a fenced session's locks that were granted without their owners' knowledge. Their requests are simply
    /// repeated. No call may be running.
    pub fn retain_known_locks(&self, locks: &mut Vec<LostLock>) {
        locks.retain(|lock| self.locks.find(lock.ino, lock.owner).is_none_or(|owned| owned.is_told));
    }

    /// Asks for these locks of the mount's fenced session; [`SharedMount::has_locks`] then shows which it got. No call may have been
    /// served yet. The fence record has the `recorded` ones as they are, and lacks the last changes of the `unsent` ones.
    pub(crate) async fn take_over_locks(
        &self,
        fenced: SessionId,
        recorded: &[LostLock],
        unsent: &[LostLock],
    ) -> Result<(), Errno> {
        for some in unsent.chunks(UNSENT_PER_COMMAND) {
            if let Err(error) = self.call_lock(Command::RestoreUnsent { fenced, locks: some.to_vec() }).await
            {
                tracing::warn!(%error, "cannot restore the locks that a fenced session had not sent");
            }
        }
        let locks = recorded.iter().map(|lock| (lock.ino, lock.owner)).collect();
        match self.call_lock(Command::ResumeFrom { fenced, locks }).await? {
            Reply::Done => self.find_locks().await,
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Whether an owner may have locks on a file.
    pub(crate) fn has_locks(&self, ino: Ino, owner: LockOwner) -> bool {
        self.locks.find(ino, owner).is_some()
    }

    /// Handles a signal to a request's caller. If the request waits for a lock, it soon ends with the lock or with
    /// `EINTR`. So does one that must not block, but only if its caller is killed.
    pub(crate) fn interrupt_lock(&self, request: u64, is_killed: bool) {
        if let Some(waiting) = self.locks.waiting().get(&request) {
            waiting.is_interrupted.store(true, Ordering::Relaxed);
            waiting.called.notify_one();
        } else if !is_killed {
            return;
        }
        self.vfs.client().withdraw(request);
    }

    pub(crate) async fn lock(&self, ctx: Ctx, ino: Ino, lock: Lock, waits: bool) -> Result<Outcome, Errno> {
        self.find_locks().await?;
        let entry = waits.then(|| self.locks.begin(ctx.unique, ino, lock));
        let closes = self.locks.closes(ino);
        let mut is_retry = false;
        let request = loop {
            let order = self.locks.order(ino, lock.owner).await;
            match self.route(ino, Command::Lock { ino, lock, request: 0, waits }).await? {
                LockRoute::Service(request) => break request,
                LockRoute::Local(Reply::Done) => {
                    self.locks.note_told(ino, lock.owner, lock.handle);
                    return Ok(Outcome::Done);
                }
                LockRoute::Local(_) => drop(order),
            }
            if is_retry || !self.has_released(&closes).await {
                return Err(Errno::EAGAIN);
            }
            is_retry = true;
        };
        self.lock_at_service(ctx, entry, ino, lock).await?;
        // Taking the lease would wait for those requests, which may wait for this caller.
        let is_awaited = self.locks.waiting().values().any(|waiting| waiting.ino == ino);
        if !is_awaited && self.vfs.may_take_lock_leases() {
            self.vfs.client().consider_lock_lease(ino, request).await;
        }
        // Record the owner again: a concurrent close may have removed the earlier record.
        self.locks.note_told(ino, lock.owner, lock.handle);
        Ok(Outcome::Done)
    }

    async fn route(&self, ino: Ino, command: Command) -> Result<LockRoute<Reply>, Errno> {
        self.vfs.client().route_lock(ino, command).await.map_err(|error| self.vfs.session_failed(&error))
    }

    /// Has the service grant a lock. A request that waits for it has an `entry`.
    async fn lock_at_service(
        &self,
        ctx: Ctx,
        entry: Option<Entry<'_>>,
        ino: Ino,
        lock: Lock,
    ) -> Result<(), Errno> {
        // The file may have been created in the journal.
        self.vfs.client().sync().await.map_err(|error| match self.vfs.session_failed(&error) {
            Errno::ENOSPC => Errno::ENOLCK,
            error => error,
        })?;
        let request = entry.as_ref().map_or(0, |entry| entry.request);
        self.locks.note(ino, lock.owner, lock.handle);
        let closes = self.locks.closes(ino);
        let mut is_retry = false;
        loop {
            let waits = entry.as_ref().is_some_and(|entry| !entry.waiting.is_interrupted());
            let reply = {
                let _order = self.locks.order(ino, lock.owner).await;
                let command = Command::Lock { ino, lock, request, waits };
                match entry.is_none() || waits && !is_retry {
                    // The service holds it back while it recalls the lock lease of another mount, which may be dead.
                    true => self.reply_of(self.vfs.client().call_withdrawably(ctx.unique, command).await),
                    false => self.call_lock(command).await,
                }
            };
            match reply {
                // It was withdrawn before it was queued.
                Err(Errno::EINTR) => return Err(Errno::EINTR),
                Err(_) if entry.is_some() && self.leave_queue(ino, lock, request).await => return Ok(()),
                // The service is not accepting changes.
                Err(Errno::ENOSPC) => return Err(Errno::ENOLCK),
                Err(error) => return Err(error),
                Ok(Reply::Done) => return Ok(()),
                Ok(Reply::Blocked) => {}
                Ok(other) => return Err(errno::of_wrong_reply(&other)),
            }
            let Some(entry) = &entry else {
                if is_retry || !self.has_released(&closes).await {
                    return Err(Errno::EAGAIN);
                }
                is_retry = true;
                continue;
            };
            if !waits {
                return Err(Errno::EINTR);
            }
            self.wait(&entry.waiting).await;
            is_retry = true;
        }
    }

    /// Removes a failed request from the service's queue, where it would be granted a lock that no caller releases.
    /// Returns whether it was already granted.
    async fn leave_queue(&self, ino: Ino, lock: Lock, request: u64) -> bool {
        loop {
            match self.call_lock(Command::Lock { ino, lock, request, waits: false }).await {
                Err(Errno::ENOSPC) if !self.is_over() => self.clock.sleep(POLL_MAX).await,
                reply => return reply == Ok(Reply::Done),
            }
        }
    }

    /// Runs an idempotent command that belongs to no kernel request. `Reply::Failed` becomes an error.
    async fn call_lock(&self, command: Command) -> Result<Reply, Errno> {
        self.reply_of(self.session().call(command).await)
    }

    fn reply_of(&self, called: Result<Reply, SessionError>) -> Result<Reply, Errno> {
        match called {
            Ok(Reply::Failed(errno)) => Err(errno),
            Ok(reply) => Ok(reply),
            Err(error) => Err(self.vfs.session_failed(&error)),
        }
    }

    /// Resolves when there is a reason to ask for a lock again.
    async fn wait(&self, waiting: &Waiting) {
        let poll = async {
            let _turn = self.locks.turn.lock().await;
            self.poll().await;
        };
        // If this future is dropped, another waiter takes over the polling.
        tokio::select! {
            biased;
            () = waiting.called.notified() => {}
            () = poll => {}
        }
    }

    /// Wakes the requests whose locks were granted, until the session ends.
    async fn poll(&self) {
        let began = self.clock.elapsed();
        let (mut backoff, mut asked, mut tested) = (Backoff::new(POLL_MIN, POLL_MAX), began, began);
        loop {
            // A remote service holds the poll until it has news, and that time counts toward the pause.
            let rest = (asked + backoff.next_pause()).saturating_sub(self.clock.elapsed());
            // Both branches are cancel safe: the service is polled next in either case.
            tokio::select! {
                biased;
                () = self.locks.unlocked.notified() => {}
                () = self.clock.sleep(rest) => {}
            }
            asked = self.clock.elapsed();
            let info = self.session().info();
            match self.ask(granted_to(&info)).await {
                Ok(Answer::Rows(rows)) => {
                    granted_requests(&rows).into_iter().for_each(|request| self.locks.call(request));
                }
                // Wake all waiters; each discovers the error with its own request.
                _ => return self.locks.call_all(),
            }
            if self.clock.elapsed() >= tested + TEST_EVERY {
                self.test_all().await;
                tested = self.clock.elapsed();
            }
        }
    }

    /// Asks who owns each awaited lock, and wakes the requests whose lock is free.
    async fn test_all(&self) {
        let all: Vec<(u64, Arc<Waiting>)> =
            self.locks.waiting().iter().map(|(request, waiting)| (*request, Arc::clone(waiting))).collect();
        let mut seen = HashSet::new();
        for (request, waiting) in all {
            let Lock { owner, range, .. } = waiting.lock;
            if seen.insert((waiting.ino, owner.kind, range))
                && let Ok(Outcome::Lock(None)) = self.test_lock(waiting.ino, owner, range).await
            {
                self.locks.call(request);
            }
        }
    }

    /// Serves `F_GETLK`, which must not report the lock of a file whose last close has returned.
    pub(crate) async fn get_lock(
        &self,
        ino: Ino,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<Outcome, Errno> {
        self.find_locks().await?;
        let closes = self.locks.closes(ino);
        let found = self.test_lock(ino, owner, range).await?;
        if matches!(found, Outcome::Lock(Some(_))) && self.has_released(&closes).await {
            return self.test_lock(ino, owner, range).await;
        }
        Ok(found)
    }

    async fn test_lock(&self, ino: Ino, owner: LockOwner, range: LockRange) -> Result<Outcome, Errno> {
        let routed = self.vfs.client().route_lock_test(ino, owner, range).await;
        let _request = match routed.map_err(|error| self.vfs.session_failed(&error))? {
            LockRoute::Local(found) => return Ok(Outcome::Lock(found)),
            LockRoute::Service(request) => request,
        };
        let info = self.session().info();
        let (volume, session) = (info.volume, info.session);
        match self.ask(Query::TestLock { volume, ino, session, owner, range }).await? {
            Answer::Locks(found) => Ok(Outcome::Lock(found.first().map(|lock| {
                // The kernel resolves the PID locally, so another node's PID would name an unrelated process.
                (lock.range, if lock.node == info.node { lock.pid } else { 0 })
            }))),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    pub(crate) async fn unlock(
        &self,
        ino: Ino,
        owner: LockOwner,
        start: u64,
        last: u64,
    ) -> Result<Outcome, Errno> {
        self.find_locks().await?;
        let Some(before) = self.locks.find(ino, owner) else { return Ok(Outcome::Done) };
        let command = Command::Unlock { ino, owner, start, last };
        if let LockRoute::Service(_request) = self.route(ino, command.clone()).await? {
            match self.call_lock(command).await? {
                Reply::Done => self.locks.unlocked.notify_one(),
                other => return Err(errno::of_wrong_reply(&other)),
            }
        }
        let mut owned = self.locks.owned();
        let is_unchanged = owned.get(&(ino, owner)).is_some_and(|now| now.asked == before.asked);
        if start == 0 && last >= LockRange::LAST && is_unchanged {
            owned.remove(&(ino, owner));
        }
        Ok(Outcome::Done)
    }

    /// Releases all of an owner's locks on a file.
    async fn unlock_all(&self, ino: Ino, owner: LockOwner) {
        loop {
            match self.unlock(ino, owner, 0, u64::MAX).await {
                // The service is not accepting changes. Retry, because others wait for these locks.
                Err(Errno::ENOSPC) if !self.is_over() => self.clock.sleep(POLL_MAX).await,
                // The locks ended with the session.
                Err(error) => {
                    return tracing::debug!(%ino, %error, "cannot release the locks of a closed file");
                }
                Ok(_) => return,
            }
        }
    }

    /// Loads the locks that were taken under an earlier engine.
    async fn find_locks(&self) -> Result<(), Errno> {
        if self.before.is_none() {
            return Ok(());
        }
        let find = || async {
            let (info, mut last) = (self.session().info(), None);
            loop {
                let rows = match self.ask(locked_by(&info, last.as_deref())).await? {
                    Answer::Rows(rows) => rows,
                    other => return Err(errno::of_wrong_answer(&other)),
                };
                let Some((key, _)) = rows.last() else { return Ok(()) };
                last = Some(key.clone());
                let found = locked_files(&rows).map_err(|error| {
                    tracing::error!(%error, "cannot read the previous engine's locks");
                    Errno::EIO
                })?;
                for LockedFile { ino, owner, handle } in found {
                    self.locks.note_told(ino, owner, handle);
                    self.locks.note_closed(ino, Handle(handle));
                }
            }
        };
        self.locks.are_found.get_or_try_init(find).await.map(|_| ())
    }
}
