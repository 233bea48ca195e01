//! Shared sessions, which let several mounts use one volume.
//!
//! When the service runs a request's command directly, the result stays in the command's slot until the request is answered. A
//! process that resumes the session therefore runs no request twice.

use std::collections::HashMap;
use std::sync::Arc;

use clock::SystemClock;
use namespace::{Answer, Command, Envelope, LeafCommand, Query, Reply, SlotUse, slots_of, used_slots};
use parking_lot::Mutex;
use types::{Errno, Feature, SessionId, VolumeId};

use super::withdrawal::Withdrawal;
use super::{OpenSessionError, Session, SessionError};
use crate::retry::{draw, until_answered};
use crate::slots::{JOURNAL_SLOT, SlotTable};
use crate::{CallError, MetaService};

/// How many times resuming is tried if another process resumes the same session concurrently.
const TRIES: u32 = 16;

/// The session of one of several mounts of a volume. Cheap to share behind an `Arc`.
pub struct SharedSession {
    session: Arc<Session>,
    requests: Mutex<Requests>,
}

/// The requests that were run, and their results.
#[derive(Default)]
struct Requests {
    /// The command slot that holds each request's result, by request ID.
    slots: HashMap<u64, u8>,
    /// The results of requests that a previous process ran.
    found: HashMap<u64, Reply>,
    /// The requests whose commands are in flight.
    running: HashMap<u64, Withdrawal>,
}

/// Whether a reply shows that its request took effect. A request that changed nothing may safely run again.
fn took_effect(reply: &Reply) -> bool {
    !matches!(reply, Reply::Failed(_) | Reply::Copied { bytes: 0, .. })
}

impl SharedSession {
    /// As [`Session::open`], but fails with `Busy` only while the volume is mounted exclusively.
    #[border::boxed]
    pub async fn open(
        service: Arc<dyn MetaService>,
        volume: VolumeId,
        node: u64,
        incarnation: u64,
    ) -> Result<SharedSession, OpenSessionError> {
        let session = Session::open_as(service, volume, node, incarnation, true).await?;
        Ok(SharedSession { session: Arc::new(session), requests: Mutex::default() })
    }

    /// Resumes a session that another process opened. That process's commands in flight can no longer be
    /// applied, and [`SharedSession::reply_to`] returns the results of the requests that it ran.
    ///
    /// # Errors
    /// `Fenced` if the session is not open any more.
    #[border::boxed]
    pub async fn resume(
        service: Arc<dyn MetaService>,
        volume: VolumeId,
        session: SessionId,
    ) -> Result<SharedSession, SessionError> {
        let (clock, nonce) = (SystemClock::new(), draw());
        for _ in 0..TRIES {
            let ask = || service.read(Query::Sessions { volume });
            let Answer::Sessions(open) = until_answered(&clock, || false, ask).await? else { break };
            let Some(known) = open.into_iter().find(|info| info.session == session) else { break };
            let (epoch, ask) = (known.epoch, || service.read(namespace::row_of_level()));
            let level = until_answered(&clock, || false, ask).await?;
            let command = match namespace::shows_feature(&level, Feature::ExtendedIntents) {
                true => Command::ReopenBeside { volume, session, epoch, nonce },
                false => Command::Reopen { volume, session, epoch, nonce },
            };
            // Reopen even on a read-only service: data that this session acknowledged must stay accessible.
            let reopen = || service.call_promised(Envelope { slot: None, command: command.clone() });
            let info = match until_answered(&clock, || false, reopen).await? {
                Reply::Session(info) => info,
                Reply::Failed(Errno::EAGAIN) => continue,
                _ => break,
            };
            let ask = || service.read(slots_of(&info));
            let Answer::Rows(rows) = until_answered(&clock, || false, ask).await? else { break };
            let used = used_slots(&rows).map_err(|error| CallError::Stopped(error.to_string()))?;
            let (slots, requests) = found(used);
            let session = Arc::new(Session::with(Arc::clone(&service), info, slots, true));
            return Ok(SharedSession { session, requests: Mutex::new(requests) });
        }
        Err(SessionError::Fenced)
    }

    /// Takes over the results of requests that were run in the mount's previous session, so that they are not run again.
    pub fn inherit_replies(&self, replies: impl IntoIterator<Item = (u64, Reply)>) {
        self.requests.lock().found.extend(replies);
    }

    /// The session itself, for commands that belong to no request, and for reads.
    pub fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Makes the next journal batch reuse the sequence number `seq`, under which a previous process sent that
    /// batch.
    pub(crate) fn repeat_journal(&self, seq: u64) {
        self.session.inner.slots().found(JOURNAL_SLOT, seq - 1, false);
    }

    /// As [`Session::call`], for the command of the kernel request `request` (0: none). Each request must
    /// eventually be passed to [`SharedSession::answered`], or its slot leaks. The future must be polled to
    /// completion.
    pub async fn call_for(&self, request: u64, command: Command) -> Result<Reply, SessionError> {
        if request == 0 {
            return self.session.call(command).await;
        }
        let command = Command::ForRequest { request, command: LeafCommand(Box::new(command)) };
        let (reply, slot) = self.run(request, command, took_effect).await?;
        if let Some(slot) = slot.filter(|_| took_effect(&reply))
            && let Some(older) = self.requests.lock().slots.insert(request, slot)
        {
            self.session.inner.give_back(older);
        }
        Ok(reply)
    }

    /// As [`Session::call`], for an idempotent command that [`SharedSession::withdraw`] may end.
    pub(crate) async fn call_withdrawably(
        &self,
        request: u64,
        command: Command,
    ) -> Result<Reply, SessionError> {
        self.run(request, command, |_| false).await.map(|(reply, _)| reply)
    }

    async fn run(
        &self,
        request: u64,
        command: Command,
        kept: fn(&Reply) -> bool,
    ) -> Result<(Reply, Option<u8>), SessionError> {
        let withdrawal = Withdrawal::possible();
        self.requests.lock().running.insert(request, withdrawal.clone());
        let called = self.session.call_and_keep(command, kept, withdrawal).await;
        self.requests.lock().running.remove(&request);
        called
    }

    /// Makes the command that a request has in flight fail with `EINTR`, unless the service has applied it.
    pub fn withdraw(&self, request: u64) {
        self.requests.lock().running.get(&request).into_iter().for_each(Withdrawal::request);
    }

    /// The result of a request that a previous process ran. `None` if the request still has to run.
    pub fn reply_to(&self, request: u64) -> Option<Reply> {
        self.requests.lock().found.get(&request).cloned()
    }

    /// The results of all requests that a previous process ran, by request ID.
    pub fn replies(&self) -> HashMap<u64, Reply> {
        self.requests.lock().found.clone()
    }

    /// Discards the stored result of a request that has been answered, and frees its slot.
    pub fn answered(&self, request: u64) {
        let slot = {
            let mut requests = self.requests.lock();
            requests.found.remove(&request);
            requests.slots.remove(&request)
        };
        if let Some(slot) = slot {
            self.session.inner.give_back(slot);
        }
    }

    /// Declares that the kernel has resent all requests of the previous process. Frees their stored results,
    /// except those of the `running` requests, which are not answered yet.
    pub fn have_come(&self, running: &[u64]) {
        let found: Vec<u64> = self.requests.lock().found.keys().copied().collect();
        found.iter().filter(|request| !running.contains(request)).for_each(|request| self.answered(*request));
    }
}

/// Rebuilds the slot table that a previous process left. Slots that hold the result of an effective request
/// stay taken.
fn found(used: Vec<SlotUse>) -> (SlotTable, Requests) {
    let (mut table, mut requests) = (SlotTable::new(), Requests::default());
    for SlotUse { slot, seq, request, reply } in used {
        let request = request.filter(|_| took_effect(&reply));
        table.found(slot, seq, request.is_some());
        if let Some(request) = request {
            requests.slots.insert(request, slot);
            requests.found.insert(request, reply);
        }
    }
    (table, requests)
}

#[cfg(test)]
mod tests;
