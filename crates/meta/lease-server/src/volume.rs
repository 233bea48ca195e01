//! The lease table of one volume, and the tasks that wait on it.

use std::collections::{BTreeSet, HashMap};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use budget::Shares;
use leases::{Event, Request, Table, Ticket, Verdict};
use meta_client::CallError;
use namespace::{Answer, Envelope, Query};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};
use types::{Ino, SessionId, VolumeId};

use crate::blocked::{Blocked, Rota};
use crate::exclusive::ExclusiveLease;
use crate::flushes::Flushes;
use crate::late::{LateHolders, Outcome};
use crate::records::Records;
use crate::server::Common;
use crate::stats::{SessionLeases, VolumeLeases};
use crate::waiters;

/// After this time a request that waits is sent back to be retried, because its caller may have gone. The longest recall, that of
/// a name, takes 1.1 s.
const WAIT_MAX: Duration = Duration::from_millis(1500);

/// A commit or a read of the service that takes this long has stalled.
const STALL: Duration = Duration::from_secs(3);

/// The pause before a session that could not be closed is tried again.
const FENCE_RETRY: Duration = Duration::from_millis(500);

pub(crate) struct Volume {
    pub(crate) id: VolumeId,
    pub(crate) common: Arc<Common>,
    state: Mutex<State>,
    pub(crate) records: Records,
    /// Locked after `state`, if both are.
    pub(crate) late: Mutex<LateHolders>,
    /// Held while the blocked files are read, so that an older result cannot replace a newer one. It guards the set of
    /// files already reported as overdue.
    pub(crate) finding: tokio::sync::Mutex<BTreeSet<Ino>>,
    pub(crate) flushes: Flushes,
    pub(crate) atimes: Mutex<crate::atimes::Atimes>,
    pub(crate) exclusive: ExclusiveLease,
    /// One table for each limit.
    pub(crate) shares: Mutex<[Shares; 3]>,
}

struct State {
    table: Table,
    waiters: HashMap<Ticket, oneshot::Sender<Verdict>>,
    polls: HashMap<SessionId, Arc<Notify>>,
    /// How many writers were fenced.
    fenced: u64,
    rota: Rota,
}

/// A request in the table, until this is dropped. No lease is granted on the inodes that it changes meanwhile.
pub(crate) struct Admission {
    volume: Arc<Volume>,
    ticket: Ticket,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.volume.state().waiters.remove(&self.ticket);
        self.volume.with(|table, now| table.end(self.ticket, now));
    }
}

impl Volume {
    pub(crate) fn new(id: VolumeId, table: Table, common: Arc<Common>) -> Arc<Volume> {
        let (waiters, polls, rota, records, late, finding, exclusive, shares) = Default::default();
        let state = Mutex::new(State { table, waiters, polls, fenced: 0, rota });
        let flushes = Flushes::new(common.leader);
        Arc::new(Volume {
            id,
            common,
            state,
            records,
            late,
            finding,
            flushes,
            atimes: Mutex::default(),
            exclusive,
            shares,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Runs `action` on the table with the current time, and carries out what follows from it.
    pub(crate) fn with<T>(self: &Arc<Self>, action: impl FnOnce(&mut Table, Duration) -> T) -> T {
        let mut state = self.state();
        let result = action(&mut state.table, self.common.now());
        self.dispatch(&mut state);
        result
    }

    /// Waits until a request may proceed.
    ///
    /// # Errors
    /// [`CallError::Lost`], which makes the caller retry, if that takes long or its node has too many waiting requests. Its recalls
    /// remain in effect.
    pub(crate) async fn admit(self: &Arc<Self>, request: Request) -> Result<(Verdict, Admission), CallError> {
        let (mut verdict, admission) = self.begin(request);
        if let Ok(verdict) = verdict.try_recv() {
            return Ok((verdict, admission));
        }
        let began = Instant::now();
        let verdict = timeout(WAIT_MAX, waiters::wait(verdict)).await;
        self.common.counters.waits.add(1);
        self.common.counters.waited_micros.add(began.elapsed().as_micros() as u64);
        match verdict {
            Ok(Some(Ok(verdict))) => Ok((verdict, admission)),
            _ => Err(CallError::Lost("another mount has not returned its lease yet".into())),
        }
    }

    /// Starts the recalls that a request needs, and returns whether it needs none.
    pub(crate) fn is_admitted_at_once(self: &Arc<Self>, request: Request) -> bool {
        let (mut verdict, _admission) = self.begin(request);
        verdict.try_recv().is_ok()
    }

    fn begin(self: &Arc<Self>, request: Request) -> (oneshot::Receiver<Verdict>, Admission) {
        let ((waiter, verdict), mut state) = (oneshot::channel(), self.state());
        let ticket = state.table.begin(request, self.common.now());
        state.waiters.insert(ticket, waiter);
        self.dispatch(&mut state);
        (verdict, Admission { volume: Arc::clone(self), ticket })
    }

    /// Awaits service `work` that a session needs in order to flush. While the work stalls, the session counts as
    /// making progress, so that a slow metadata disk does not cost a healthy mount its writes.
    pub(crate) async fn excuse_stall<T>(
        self: &Arc<Self>,
        session: SessionId,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            match timeout(STALL, work.as_mut()).await {
                Ok(output) => return output,
                Err(_) => self.with(|table, now| table.note_progress(session, now)),
            }
        }
    }

    /// How many writers were fenced.
    pub(crate) fn fenced(&self) -> u64 {
        self.state().fenced
    }

    /// What wakes a session's poll.
    pub(crate) fn poll_of(&self, session: SessionId) -> Arc<Notify> {
        Arc::clone(self.state().polls.entry(session).or_default())
    }

    /// Drops a closed session's leases and notifies its mount. Files with intents from that session are blocked first.
    pub(crate) async fn remove(self: &Arc<Self>, session: SessionId) -> Result<(), CallError> {
        self.find_blocked().await?;
        if self.with(|table, now| table.may_lose_writes(session, now))
            && let Answer::Time(time) = self.common.service.read(Query::Time).await?
        {
            self.with(|table, now| table.note_loss(session, time, now));
        }
        self.late().note_closed(session);
        self.with(|table, now| table.remove(session, now));
        if let Some(poll) = self.state().polls.remove(&session) {
            poll.notify_waiters();
        }
        Ok(())
    }

    pub(crate) fn set_blocked(self: &Arc<Self>, files: Blocked) {
        let (mut state, count) = (self.state(), files.len());
        if count > state.table.blocked() {
            tracing::warn!(volume = %self.id, files = count, "files wait until a mount has replayed the synced writes of a lost one");
            state.rota = Rota::default();
            state.polls.values().for_each(|poll| poll.notify_waiters());
        }
        state.table.set_blocked(files.into_keys().collect(), self.common.now());
        self.dispatch(&mut state);
    }

    /// Whether a session that is polling is asked to replay the blocked files now.
    pub(crate) fn asks_for_replay(&self, session: SessionId) -> bool {
        let mut state = self.state();
        state.table.blocked() > 0 && state.rota.asks(session, self.common.now())
    }

    /// Returns whether a file that a mount asks for is blocked.
    pub(crate) fn note_use_if_blocked(&self, ino: Ino) -> bool {
        let (mut state, now) = (self.state(), self.common.now());
        let is_blocked = state.table.blocked_for(ino, now).is_some();
        if is_blocked {
            state.rota.hear(now);
        }
        is_blocked
    }

    /// Whether mounts have been asked to replay the blocked files for long enough.
    pub(crate) fn has_asked_enough(&self) -> bool {
        self.state().rota.is_exhausted(self.common.now())
    }

    pub(crate) fn report(&self) -> VolumeLeases {
        let table = &self.state().table;
        let leases = |(session, held, writes)| SessionLeases {
            session,
            read: (held - writes) as u64,
            write: writes as u64,
        };
        let (contended, blocked_files) = (table.contended(), table.blocked() as u64);
        VolumeLeases { sessions: table.sessions().map(leases).collect(), contended, blocked_files }
    }

    fn dispatch(self: &Arc<Self>, state: &mut State) {
        for event in state.table.take_events() {
            match event {
                Event::Decided(ticket, verdict) => {
                    _ = state.waiters.remove(&ticket).map(|waiter| waiter.send(verdict))
                }
                Event::Recalled(session) => {
                    self.common.counters.recalls.add(1);
                    state.polls.get(&session).into_iter().for_each(|poll| poll.notify_waiters());
                }
                Event::Expired(session) => {
                    self.common.counters.expired.add(1);
                    self.late().note_loss(session, Outcome::Expired);
                }
                Event::Fence(session) => {
                    self.late().note_loss(session, Outcome::Fenced);
                    tokio::spawn(Arc::clone(self).fence(session));
                }
            }
        }
    }

    /// Closes a session whose time is up, so that none of the changes that it has buffered can be applied later.
    async fn fence(self: Arc<Self>, session: SessionId) {
        let (service, node) = (self.common.service.as_ref(), self.node_name(session));
        let volume = self.id;
        let close = || async move {
            let command = meta_client::fence_command(service, volume, session).await?;
            service.call_promised(Envelope { slot: None, command }).await
        };
        // Counted first, because a poll may find the session closed and remove it, which ends the wait of a snapshot.
        self.state().fenced += 1;
        loop {
            match close().await {
                Ok(_) => break,
                // The next leader decides anew.
                Err(CallError::Stopped(_)) => return,
                Err(_) => sleep(FENCE_RETRY).await,
            }
        }
        tracing::warn!(volume = %self.id, %session, %node, "fenced an unresponsive mount: it did not return the lease on a file that another mount needs, and loses its unsynced writes");
        self.common.counters.fenced.add(1);
        while let Err(error) = self.remove(session).await {
            if matches!(error, CallError::Stopped(_)) {
                return;
            }
            sleep(FENCE_RETRY).await;
        }
    }
}
