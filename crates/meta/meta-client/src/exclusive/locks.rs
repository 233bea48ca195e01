//! File locks that a shared mount grants itself. docs/design/lock-leases.md explains the design.
//!
//! A file's *table* has all its locks, and is valid for one term of its lock lease. Every lock request of the mount is routed here,
//! and holds the file's *gate* shared until it ends:
//!
//! - If the table can answer it, it is journaled like a predicted command.
//! - Otherwise the table is dropped, the file's journaled locks are sent, and the caller asks the service.
//!
//! A table is read from the rows with the gate held exclusively, so no command of this mount changes them meanwhile.

use std::sync::Arc;
use std::time::Duration;

use namespace::{
    Command, Downgrade, Expected, Journaled, Lease, LockOwner, LockRange, LockTable, Query, Reply,
    is_lock_lease, lock_lease,
};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::{Instant, timeout};
use types::Ino;

use super::WriteBackClient;
use super::cache::Seq;
use super::queue::weight;
use crate::{CallError, Leases, SessionError};

/// The mount asks for a lease once the service has granted it this many locks on a file within [`WINDOW`].
const GRANTS_MIN: u32 = 3;
const WINDOW: Duration = Duration::from_secs(1);

/// The shortest time between two attempts, which bounds what they cost mounts that compete for a file's locks.
const ATTEMPT_PAUSE: Duration = Duration::from_secs(2);

/// How long an attempt waits for the file's requests in flight, and holds back new ones.
const GATE_WAIT: Duration = Duration::from_millis(100);

/// Who answers a lock request.
pub enum LockRoute<T> {
    /// The mount has answered it.
    Local(T),
    /// The caller must ask the service, which has all earlier locks of the file.
    Service(LockRequest),
}

/// Keeps the mount from granting the locks of a file itself, until it is dropped.
pub struct LockRequest {
    file: Arc<File>,
    _gate: OwnedRwLockReadGuard<()>,
}

/// The files that the mount has locked lately.
#[derive(Default)]
pub(super) struct LeasedLocks(Mutex<FxHashMap<Ino, Arc<File>>>);

#[derive(Default)]
struct File {
    gate: Arc<RwLock<()>>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The [term](Leases::write_term) of the lease, and the table.
    table: Option<(u64, LockTable)>,
    /// The position of the file's last journaled command; `None` if it has never had a table.
    journaled: Option<Seq>,
    /// When the current window began, and the grants of the service in it.
    grants: Option<(Instant, u32)>,
    attempted: Option<Instant>,
}

impl Known {
    fn valid_table(&mut self, leases: &Leases, ino: Ino) -> Option<&mut LockTable> {
        let (term, table) = self.table.as_mut()?;
        (leases.write_term(lock_lease(ino)) == Some(*term)).then_some(table)
    }

    /// Counts a grant of the service. Returns whether to ask for the lease now.
    fn note_grant(&mut self, now: Instant) -> bool {
        let (began, count) = self.grants.filter(|(began, _)| now < *began + WINDOW).unwrap_or((now, 0));
        self.grants = Some((began, count + 1));
        let is_due = count + 1 >= GRANTS_MIN && self.attempted.is_none_or(|at| now >= at + ATTEMPT_PAUSE);
        if is_due {
            self.attempted = Some(now);
        }
        is_due
    }
}

impl LeasedLocks {
    fn file(&self, ino: Ino) -> Arc<File> {
        Arc::clone(self.0.lock().entry(ino).or_default())
    }

    async fn begin(&self, ino: Ino) -> LockRequest {
        let file = self.file(ino);
        LockRequest { _gate: Arc::clone(&file.gate).read_owned().await, file }
    }

    /// Forgets the files that are not in use.
    pub(super) fn trim(&self, leases: &Leases, acked: Seq) {
        let now = Instant::now();
        self.0.lock().retain(|ino, file| {
            let known = file.known.lock();
            Arc::strong_count(file) > 1
                || known.journaled > Some(acked)
                || known.table.is_some() && leases.holds(lock_lease(*ino), Lease::Write)
                || known.grants.is_some_and(|(began, _)| now < began + WINDOW + ATTEMPT_PAUSE)
        });
    }
}

impl WriteBackClient {
    /// Routes a `Lock` or an `Unlock` of the file `ino`. A local reply is `Done` or `Blocked`. Its effect survives a crash of the
    /// engine, and the service has it before it answers another mount about the file's locks.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn route_lock(&self, ino: Ino, command: Command) -> Result<LockRoute<Reply>, SessionError> {
        let request = self.begin_lock_request(ino).await;
        match self.journal_lock(&request.file, ino, command).await {
            Some(reply) => Ok(LockRoute::Local(reply)),
            None => self.leave_to_service(request).await,
        }
    }

    /// Routes `F_GETLK`. A local answer is the conflicting lock, and its process.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn route_lock_test(
        &self,
        ino: Ino,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<LockRoute<Option<(LockRange, u32)>>, SessionError> {
        let request = self.begin_lock_request(ino).await;
        let found = self.leases().and_then(|leases| {
            let mut known = request.file.known.lock();
            known.valid_table(leases, ino).map(|table| table.conflict(ino, owner, range))
        });
        match found {
            Some(found) => Ok(LockRoute::Local(found)),
            None => self.leave_to_service(request).await,
        }
    }

    /// Ends a request that the service has granted. Takes the file's lock lease if more are likely to follow, and no other mount
    /// uses its locks. The cluster must have the feature level for that.
    #[border::boxed]
    pub async fn consider_lock_lease(&self, ino: Ino, granted: LockRequest) {
        let file = Arc::clone(&granted.file);
        drop(granted);
        // A gateway's successor on another machine would not have its journal.
        let Some(leases) =
            self.leases().filter(|leases| leases.caches_reads() && !self.keeps_replies_at_service())
        else {
            return;
        };
        let is_due = file.known.lock().note_grant(Instant::now());
        if is_due && let Err(error) = self.read_lock_table(leases, &file, ino).await {
            tracing::debug!(%ino, %error, "cannot take the lease on the locks of a file");
        }
    }

    /// Returns the lock leases before the session is closed. Other mounts would otherwise wait for the end of their term.
    pub(super) async fn return_lock_leases(&self) {
        let Some(leases) = self.leases() else { return };
        let (generation, serial) = leases.position();
        let keys = leases.list().into_iter().map(|(key, ..)| key).filter(|key| is_lock_lease(*key));
        let returned = Vec::from_iter(keys.map(|ino| Downgrade { ino, keeps: Lease::None, serial }));
        // If the session is over, closing it reports that.
        let _ = leases.release(generation, &returned).await;
    }

    async fn begin_lock_request(&self, ino: Ino) -> LockRequest {
        match &self.shared {
            Some(shared) => shared.locks.begin(ino).await,
            None => LeasedLocks::default().begin(ino).await,
        }
    }

    /// Runs a command over the file's table. `None` if that is not possible.
    async fn journal_lock(&self, file: &File, ino: Ino, command: Command) -> Option<Reply> {
        let has_table = file.known.lock().table.is_some();
        let leases = self.leases().filter(|_| has_table && !self.queue.is_refused())?;
        // The return of the lease takes this lock too, and then sends the journal.
        let mut state = self.lock_when_admitted(&command, weight(&command), &mut false).await.ok()?;
        {
            let mut known = file.known.lock();
            let table = known.valid_table(leases, ino)?;
            let reply = table.predict(&command)?;
            if reply != Reply::Done || !table.apply(&command) {
                return Some(reply);
            }
        }
        let command = match command {
            Command::Lock { lock, .. } => Command::Lock { ino, lock, request: 0, waits: false },
            unlock => unlock,
        };
        state.last = namespace::next_time(state.last, self.clock.now());
        let journaled = Journaled { time: state.last, expected: Expected::Success, command };
        // A resent request is simply run again, so the entry needs no request ID.
        let seq = self.log.append(0, &journaled, None).await;
        self.queue.push(seq, 0, journaled, None);
        file.known.lock().journaled = Some(seq);
        Some(Reply::Done)
    }

    async fn leave_to_service<T>(&self, request: LockRequest) -> Result<LockRoute<T>, SessionError> {
        let had_table = {
            let mut known = request.file.known.lock();
            known.table = None;
            known.journaled.is_some()
        };
        if had_table {
            // This waits for a command that the table has answered to enter the journal.
            drop(self.lock().await);
            let last = request.file.known.lock().journaled.unwrap_or(0);
            if last > self.queue.acked() {
                self.send_journal(last).await?;
            }
        }
        Ok(LockRoute::Service(request))
    }

    /// Takes the lease, and reads the file's table if the mount may use one.
    async fn read_lock_table(&self, leases: &Leases, file: &File, ino: Ino) -> Result<(), SessionError> {
        let (info, key) = (self.info(), lock_lease(ino));
        leases.acquire_for_cache(key, &[], Lease::Write).await?;
        let Some(term) = leases.write_term(key) else { return Ok(()) };
        let Ok(_alone) = timeout(GATE_WAIT, file.gate.write()).await else { return Ok(()) };
        if file.known.lock().journaled > Some(self.queue.acked()) {
            return Ok(());
        }
        let answer = self.session.read(Query::LockRows { volume: info.volume, ino }).await?;
        let rows = answer.into_rows().map_err(CallError::of_answer)?;
        let mut known = file.known.lock();
        known.table = LockTable::of_rows(info.session, ino, &rows).map(|table| (term, table));
        known.journaled.get_or_insert(0);
        Ok(())
    }
}
