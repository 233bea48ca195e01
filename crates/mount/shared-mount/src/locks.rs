//! Locks of fcntl(2) and flock(2), which exclude processes on all mounts of the volume.
//!
//! The metadata service has them, and queues requests that have to wait. Of those that wait on this mount one polls for all: so
//! they cost the service no more than one query now and then for each mount.
//!
//! To lock a range again is to have it locked as before. So a request that comes again after the death of a process is simply
//! run, and takes no command slot for as long as it waits.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use namespace::{
    Answer, Command, Lock, LockKind, LockOwner, LockRange, LockedFile, LostLock, Query, Reply,
    granted_requests, granted_to, locked_by, locked_files,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OnceCell, RwLock};
use types::{Backoff, Errno, Ino, SessionId};
use vfs::{Ctx, Handle, Outcome, errno};

use crate::mount::SharedMount;

/// From one poll for requests that have got their locks to the next: at first, and at most. It doubles each time.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(50);

/// The kernel tells of the last close of an open file after close(2) has returned. An flock(2) that does not wait is tried once more
/// after this time, as such a close on another mount may be under way.
const CLOSE_MAX: Duration = Duration::from_millis(10);

/// How often the service is asked for the owners of the locks that are waited for: so it notices nodes that are gone.
const TEST_EVERY: Duration = Duration::from_secs(2);

/// Owners are divided among so many orders.
const ORDERS: usize = 32;

/// An owner that may have locks on a file.
#[derive(Clone, Copy)]
struct Owned {
    /// The open file by which it has asked last.
    handle: u64,
    /// Raised each time it asks: what was locked before an unlock is told from what is locked after it.
    asked: u64,
    /// It may believe that it has a lock. Until then the service may have granted a request whose caller still waits.
    is_told: bool,
}

/// The locks that this mount may have, and the requests that wait for one.
#[derive(Default)]
pub(crate) struct Locks {
    owned: Mutex<BTreeMap<(Ino, LockOwner), Owned>>,
    /// Those of an earlier process are among them.
    are_found: OnceCell<()>,
    waiting: Mutex<HashMap<u64, Arc<Waiting>>>,
    /// Held by the request that polls.
    turn: tokio::sync::Mutex<()>,
    /// Commands of one owner follow one another: the kernel gives the number of a closed file to the next one that is opened, and a
    /// late unlock would take that one's lock.
    order: [tokio::sync::Mutex<()>; ORDERS],
    /// Read by each close of an open file that gives up locks.
    releasing: RwLock<()>,
    /// Something was unlocked here: another one on this mount may have it now.
    unlocked: Notify,
}

/// A request that waits.
struct Waiting {
    ino: Ino,
    lock: Lock,
    is_interrupted: AtomicBool,
    /// There is a reason to ask for the lock again.
    called: Notify,
}

/// The same, until it is dropped.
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

    /// An owner may have locks on a file from now on.
    fn note(&self, ino: Ino, owner: LockOwner, handle: u64) {
        let mut owned = self.owned();
        let known = owned.entry((ino, owner)).or_insert(Owned { handle, asked: 0, is_told: false });
        *known = Owned { handle, asked: known.asked + 1, is_told: known.is_told };
    }

    /// The same for one that is told of a lock.
    fn note_told(&self, ino: Ino, owner: LockOwner, handle: u64) {
        let mut owned = self.owned();
        let asked = owned.get(&(ino, owner)).map_or(0, |known| known.asked);
        owned.insert((ino, owner), Owned { handle, asked: asked + 1, is_told: true });
    }

    fn order(&self, ino: Ino, owner: LockOwner) -> &tokio::sync::Mutex<()> {
        &self.order[((ino.0 ^ owner.id ^ owner.id >> 8) % ORDERS as u64) as usize]
    }

    fn find(&self, ino: Ino, owner: LockOwner) -> Option<Owned> {
        self.owned().get(&(ino, owner)).copied()
    }

    /// The owners that have asked through an open file last.
    fn of_handle(&self, ino: Ino, handle: Handle) -> Vec<LockOwner> {
        let first = (ino, LockOwner { kind: LockKind::Record, id: 0 });
        let last = (ino, LockOwner { kind: LockKind::Flock, id: u64::MAX });
        let owned = self.owned();
        let found = owned.range(first..=last).filter(|(_, owned)| owned.handle == handle.0);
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
    /// served yet.
    pub(crate) async fn take_over_locks(
        &self,
        fenced: SessionId,
        locks: Vec<(Ino, LockOwner)>,
    ) -> Result<(), Errno> {
        match self.call_lock(Command::ResumeFrom { fenced, locks }).await? {
            Reply::Done => self.find_locks().await,
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    /// Whether an owner may have locks on a file.
    pub(crate) fn has_locks(&self, ino: Ino, owner: LockOwner) -> bool {
        self.locks.find(ino, owner).is_some()
    }

    /// A signal reached the caller of a request. If that waits for a lock it ends soon: with the lock, or with `EINTR`.
    pub(crate) fn interrupt_lock(&self, request: u64) {
        if let Some(waiting) = self.locks.waiting().get(&request) {
            waiting.is_interrupted.store(true, Ordering::Relaxed);
            waiting.called.notify_one();
        }
    }

    pub(crate) async fn lock(&self, ctx: Ctx, ino: Ino, lock: Lock, waits: bool) -> Result<Outcome, Errno> {
        self.find_locks().await?;
        // The file may have been created in the journal.
        self.vfs.client().sync().await.map_err(|error| match self.vfs.session_failed(&error) {
            Errno::ENOSPC => Errno::ENOLCK,
            error => error,
        })?;
        let entry = waits.then(|| self.locks.begin(ctx.unique, ino, lock));
        let request = entry.as_ref().map_or(0, |entry| entry.request);
        self.locks.note(ino, lock.owner, lock.handle);
        let mut is_retry = false;
        loop {
            let waits = entry.as_ref().is_some_and(|entry| !entry.waiting.is_interrupted());
            let reply = {
                let _order = self.locks.order(ino, lock.owner).lock().await;
                self.call_lock(Command::Lock { ino, lock, request, waits }).await
            };
            match reply {
                Err(_) if entry.is_some() && self.leave_queue(ino, lock, request).await => {
                    self.locks.note_told(ino, lock.owner, lock.handle);
                    return Ok(Outcome::Done);
                }
                // The service takes no changes now.
                Err(Errno::ENOSPC) => return Err(Errno::ENOLCK),
                Err(error) => return Err(error),
                Ok(Reply::Done) => {
                    // Again: a close may have looked in between, and found what was locked before.
                    self.locks.note_told(ino, lock.owner, lock.handle);
                    return Ok(Outcome::Done);
                }
                Ok(Reply::Blocked) => {}
                Ok(other) => return Err(errno::of_wrong_reply(&other)),
            }
            let Some(entry) = &entry else {
                if is_retry || !self.may_be_closed(lock.owner.kind).await {
                    return Err(Errno::EAGAIN);
                }
                is_retry = true;
                continue;
            };
            if !waits {
                return Err(Errno::EINTR);
            }
            self.wait(&entry.waiting).await;
        }
    }

    /// Takes a request that failed out of the queue, where it would get a lock that no caller gives up. Returns whether it has the lock.
    async fn leave_queue(&self, ino: Ino, lock: Lock, request: u64) -> bool {
        loop {
            match self.call_lock(Command::Lock { ino, lock, request, waits: false }).await {
                Err(Errno::ENOSPC) if !self.is_over() => self.clock.sleep(POLL_MAX).await,
                reply => return reply == Ok(Reply::Done),
            }
        }
    }

    /// Whether an open file may have given up a lock since the last look, which that may not have shown yet. Waits for its end.
    async fn may_be_closed(&self, kind: LockKind) -> bool {
        if kind == LockKind::Flock {
            self.clock.sleep(CLOSE_MAX).await;
        }
        let is_closing = self.locks.releasing.try_write().is_err();
        if is_closing {
            drop(self.locks.releasing.write().await);
        }
        is_closing || kind == LockKind::Flock
    }

    /// Has a command run that can be run again, and belongs to no request. `Reply::Failed` is an error here.
    async fn call_lock(&self, command: Command) -> Result<Reply, Errno> {
        match self.session().call(command).await {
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
        // Dropped, the turn is another one's.
        tokio::select! {
            () = waiting.called.notified() => {}
            () = poll => {}
        }
    }

    /// Calls requests that have got their locks, until the session is over.
    async fn poll(&self) {
        let began = self.clock.elapsed();
        let (mut backoff, mut asked, mut tested) = (Backoff::new(POLL_MIN, POLL_MAX), began, began);
        loop {
            // A service of another process answers when there is something to tell: then the pause is over.
            let rest = (asked + backoff.next_pause()).saturating_sub(self.clock.elapsed());
            // Dropping either loses nothing: it is asked now.
            tokio::select! {
                () = self.locks.unlocked.notified() => {}
                () = self.clock.sleep(rest) => {}
            }
            asked = self.clock.elapsed();
            let info = self.session().info();
            match self.ask(granted_to(&info)).await {
                Ok(Answer::Rows(rows)) => {
                    granted_requests(&rows).into_iter().for_each(|request| self.locks.call(request));
                }
                // Each finds out by itself.
                _ => return self.locks.call_all(),
            }
            if self.clock.elapsed() >= tested + TEST_EVERY {
                self.test_all().await;
                tested = self.clock.elapsed();
            }
        }
    }

    /// Asks for the owner of each lock that is waited for. Requests for what is free are called.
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

    pub(crate) async fn test_lock(
        &self,
        ino: Ino,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<Outcome, Errno> {
        let info = self.session().info();
        let (volume, session) = (info.volume, info.session);
        match self.ask(Query::TestLock { volume, ino, session, owner, range }).await? {
            Answer::Locks(found) => Ok(Outcome::Lock(found.first().map(|lock| {
                // The kernel looks for the process here: that of another node would be a stranger.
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
        match self.call_lock(Command::Unlock { ino, owner, start, last }).await? {
            Reply::Done => {}
            other => return Err(errno::of_wrong_reply(&other)),
        }
        self.locks.unlocked.notify_one();
        let mut owned = self.locks.owned();
        let is_unchanged = owned.get(&(ino, owner)).is_some_and(|now| now.asked == before.asked);
        if start == 0 && last >= LockRange::LAST && is_unchanged {
            owned.remove(&(ino, owner));
        }
        Ok(Outcome::Done)
    }

    /// All of an owner's locks on a file go.
    async fn unlock_all(&self, ino: Ino, owner: LockOwner) {
        loop {
            match self.unlock(ino, owner, 0, u64::MAX).await {
                // The service takes no changes now, and others wait for the locks.
                Err(Errno::ENOSPC) if !self.is_over() => self.clock.sleep(POLL_MAX).await,
                // They have gone with the session.
                Err(error) => {
                    return tracing::debug!(%ino, %error, "cannot release the locks of a closed file");
                }
                Ok(_) => return,
            }
        }
    }

    /// close(2) of one descriptor: the record locks of its process go, whichever descriptor they were taken by.
    pub(crate) async fn close(&self, ino: Ino, owner: u64) {
        self.unlock_all(ino, LockOwner { kind: LockKind::Record, id: owner }).await;
    }

    /// The last descriptor of an open file is closed: its own locks go, of which the kernel tells nothing.
    pub(crate) async fn release(&self, ino: Ino, handle: Handle) {
        // An earlier process may have taken them.
        _ = self.find_locks().await;
        let owners = self.locks.of_handle(ino, handle);
        if !owners.is_empty() {
            let _releasing = self.locks.releasing.read().await;
            for owner in owners {
                let _order = self.locks.order(ino, owner).lock().await;
                if self.locks.find(ino, owner).is_some_and(|now| now.handle == handle.0) {
                    self.unlock_all(ino, owner).await;
                }
            }
        }
    }

    /// Learns what an earlier process has locked.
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
                }
            }
        };
        self.locks.are_found.get_or_try_init(find).await.map(|_| ())
    }
}
