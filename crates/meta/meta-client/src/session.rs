//! Sessions: a mount's registration with its volume's partition, whose command slots apply each command once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clock::SystemClock;
use namespace::{Answer, Command, Envelope, LeaseRequest, LeaseResponse, Query, Reply, SessionInfo, SlotRef};
use tokio::sync::Semaphore;
use types::{Errno, VolumeId};

use self::make_way::MakeWay;
use crate::retry::{draw, until_answered};
use crate::run_to_end::RunToEnd;
use crate::slots::{JOURNAL_SLOT, SLOTS, SlotTable};
use crate::{CallError, MetaService};

/// How many numbers are asked for to open a session. One is not enough if another mount began and ended meanwhile.
const NUMBERS_MAX: u32 = 16;

/// Why a session was not opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenSessionError {
    /// Another session has the volume exclusively.
    #[error("the volume is mounted on node {node:016x}")]
    Busy {
        /// Its node, which can be the same.
        node: u64,
    },
    /// There is no such volume.
    #[error("volume {0} does not exist")]
    NoVolume(VolumeId),
    /// The node has been started again since: this process is an old one.
    #[error("a newer process has started with this node's identity")]
    OldIncarnation,
    /// The last mount was lost with synced writes in the intent log. An exclusive session must replay them first.
    #[error("the volume has synced writes that an exclusive mount must replay first")]
    HasIntents,
    /// A rollback of the volume has not finished.
    #[error("the volume is being rolled back to a snapshot; mount it when that has finished")]
    RollingBack,
    /// The volume is replicated, and this site is not its primary.
    #[error(
        "the volume is a replication secondary; run `holdfast replication promote` first, or mount a clone of it"
    )]
    Secondary,
    /// Two-way replication changes the volume, so no mount can have it alone.
    #[error("the volume is replicated both ways, so it must be mounted with --shared, or as ReadWriteMany")]
    TwoWay,
    /// The service refused with an error that opening a session does not have.
    #[error("the metadata service refused the session: {0}")]
    Refused(Errno),
    /// The service answered something that is no answer to the command.
    #[error("unexpected response from the metadata service")]
    Protocol,
    /// There was no answer.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why a command or a read of a session has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionError {
    /// The session was closed or fenced by the service: the command was not applied, and no later one will be.
    #[error("the session was fenced; another mount may be using the volume")]
    Fenced,
    /// The session was closed here.
    #[error("the session is closed")]
    Closed,
    /// The service found a slot used out of order. It is a bug, and the session is of no more use.
    #[error("a command slot was used out of order; this is a bug; remount the volume")]
    SlotMisuse,
    /// The service came to another result than this mount, which had answered for it already. It is a bug: what the
    /// mount answered since cannot be kept.
    #[error("this mount has diverged from the metadata service: {0}; this is a bug; remount the volume")]
    Diverged(String),
    /// The service gave no answer, and will not. After `ReadOnly` the session goes on; after anything else it is of no
    /// more use, and whether the command was applied is unknown. A reply that is only lost is waited for.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// One mount's registration with the partition of its volume. Cheap to share behind an `Arc`.
pub struct Session {
    inner: Arc<Inner>,
}

struct Inner {
    service: Arc<dyn MetaService>,
    info: SessionInfo,
    clock: SystemClock,
    /// The session keeps [`JOURNAL_SLOT`] for its journal, because other commands run beside that.
    is_shared: bool,
    /// As many permits as `slots` has free ones.
    permits: Semaphore,
    slots: Mutex<SlotTable>,
    make_way: MakeWay,
    /// Why the session is over, once it is.
    over: Mutex<Option<SessionError>>,
    /// What is sent was answered before.
    promises: AtomicBool,
    /// [`Session::close`] has sent its command.
    is_closing: AtomicBool,
}

impl Session {
    /// Registers a mount of `volume` on `node`, in the start `incarnation` of that node. However many replies are lost,
    /// it opens one session. The caller must replay the volume's intents before it reads or changes a file.
    ///
    /// Durable on return. Dropping the future may leave an open session behind, which a later incarnation of the node
    /// closes.
    pub async fn open(
        service: Arc<dyn MetaService>,
        volume: VolumeId,
        node: u64,
        incarnation: u64,
    ) -> Result<Session, OpenSessionError> {
        Session::open_as(service, volume, node, incarnation, false).await
    }

    /// As [`Session::open`]; others may have the volume too if it is shared.
    async fn open_as(
        service: Arc<dyn MetaService>,
        volume: VolumeId,
        node: u64,
        incarnation: u64,
        is_shared: bool,
    ) -> Result<Session, OpenSessionError> {
        let (clock, nonce) = (SystemClock::new(), draw());
        // Older releases do not know the commands, so they are sent only once the service has reported intents.
        let mut adopts = false;
        for _ in 0..NUMBERS_MAX {
            let ask = || service.read(Query::NextSession { volume });
            let session = match until_answered(&clock, || false, ask).await? {
                Answer::NextSession(session) => session,
                Answer::Failed(Errno::ENOENT) => return Err(OpenSessionError::NoVolume(volume)),
                _ => return Err(OpenSessionError::Protocol),
            };
            let command = match is_shared {
                false if adopts => Command::OpenAdopting { volume, node, incarnation, session, nonce },
                false => Command::OpenNumbered { volume, node, incarnation, session, nonce },
                true if adopts => Command::JoinShared { volume, node, incarnation, session, nonce },
                true => Command::OpenShared { volume, node, incarnation, session, nonce },
            };
            let open = || service.call(Envelope { slot: None, command: command.clone() });
            match until_answered(&clock, || false, open).await? {
                Reply::Session(info) => return Ok(Session::with(service, info, SlotTable::new(), is_shared)),
                Reply::Held(holder) => return Err(OpenSessionError::Busy { node: holder.node }),
                // The number was another one's meanwhile.
                Reply::Failed(Errno::EAGAIN) => {}
                Reply::Failed(Errno::EUCLEAN) if is_shared => return Err(OpenSessionError::HasIntents),
                Reply::Failed(Errno::EUCLEAN) => adopts = true,
                Reply::Failed(Errno::EOPNOTSUPP) if is_shared && !adopts => adopts = true,
                Reply::Failed(Errno::EMEDIUMTYPE) => return Err(OpenSessionError::TwoWay),
                Reply::Failed(Errno::EBUSY) => return Err(OpenSessionError::RollingBack),
                Reply::Failed(Errno::EROFS) => return Err(OpenSessionError::Secondary),
                Reply::Failed(Errno::ENOENT) => return Err(OpenSessionError::NoVolume(volume)),
                // Metadata that was restored from a backup may not know this start of the node. Registering it
                // fails if there is a later one.
                Reply::Failed(Errno::ESTALE) => {
                    let command = Command::RegisterNode { node, incarnation };
                    let register = || service.call(Envelope { slot: None, command: command.clone() });
                    if until_answered(&clock, || false, register).await? != Reply::Done {
                        return Err(OpenSessionError::OldIncarnation);
                    }
                }
                Reply::Failed(errno) => return Err(OpenSessionError::Refused(errno)),
                _ => return Err(OpenSessionError::Protocol),
            }
        }
        Err(OpenSessionError::Refused(Errno::EAGAIN))
    }

    /// Goes on with a session that another process opened, which used its first slot only, and there `answered` as the last
    /// sequence whose fate is known. That process is dead: two would void each other's commands.
    ///
    /// # Errors
    /// `Fenced` if the session is not open any more.
    pub(crate) async fn resume(
        service: Arc<dyn MetaService>,
        info: SessionInfo,
        answered: u64,
    ) -> Result<Session, SessionError> {
        let ask = || service.read(Query::Sessions { volume: info.volume });
        match until_answered(&SystemClock::new(), || false, ask).await? {
            Answer::Sessions(open) if open.contains(&info) => {
                Ok(Session::with(service, info, SlotTable::resumed(answered), false))
            }
            _ => Err(SessionError::Fenced),
        }
    }

    fn with(service: Arc<dyn MetaService>, info: SessionInfo, slots: SlotTable, is_shared: bool) -> Session {
        let slots = if is_shared { slots.with_journal_slot() } else { slots };
        let (permits, slots) = (Semaphore::new(slots.free_count()), Mutex::new(slots));
        let (over, promises) = (Mutex::new(None), AtomicBool::new(false));
        let clock = SystemClock::new();
        Session {
            inner: Arc::new(Inner {
                service,
                info,
                is_shared,
                clock,
                permits,
                slots,
                make_way: MakeWay::new(),
                over,
                promises,
                is_closing: AtomicBool::new(false),
            }),
        }
    }

    /// The sequence of the next [`Session::call_journal`].
    pub(crate) fn next_sequence(&self) -> u64 {
        self.inner.slots().next_of(if self.inner.is_shared { JOURNAL_SLOT } else { 0 })
    }

    /// Which session it is.
    pub fn info(&self) -> SessionInfo {
        self.inner.info
    }

    /// Logs and applies a command of the mount, once. Its effect is durable when the reply arrives; `Reply::Failed`
    /// is a reply.
    ///
    /// At most 256 are in flight; more wait for their turn. Dropping the future before it was first polled, or while
    /// it waits for its turn, does nothing; later it leaves the command to be applied, and a task of the current tokio
    /// runtime waits for its reply, because the slot must not be used before.
    pub async fn call(&self, command: Command) -> Result<Reply, SessionError> {
        self.call_and_keep(command, |_| false, false).await.map(|(reply, _)| reply)
    }

    /// As [`Session::call`], for a batch of the journal; only one may be in flight. One that `is_promised` goes through
    /// [`MetaService::call_promised`], and is refused if the reserve is used up.
    pub(crate) async fn call_journal(
        &self,
        command: Command,
        is_promised: bool,
    ) -> Result<Reply, SessionError> {
        if !self.inner.is_shared {
            return self.call_and_keep(command, |_| false, is_promised).await.map(|(reply, _)| reply);
        }
        if let Some(over) = self.inner.over().clone() {
            return Err(over);
        }
        self.call_in(JOURNAL_SLOT, self.next_sequence(), command, |_| false, is_promised).await
    }

    /// Sends a request about the session's leases until it is answered. Dropping it is safe.
    pub async fn lease(&self, request: LeaseRequest) -> Result<LeaseResponse, SessionError> {
        let inner = &self.inner;
        if let Some(over) = inner.over().clone() {
            return Err(over);
        }
        match until_answered(&inner.clock, || inner.over().is_some(), || inner.service.lease(request.clone()))
            .await?
        {
            // A poll can learn of the close before the reply to it arrives.
            LeaseResponse::Fenced if inner.is_closing.load(Ordering::Acquire) => Err(SessionError::Closed),
            LeaseResponse::Fenced => Err(inner.end(SessionError::Fenced)),
            response => Ok(response),
        }
    }

    /// Why the service is read-only, according to its last reply.
    pub(crate) fn read_only(&self) -> Option<String> {
        self.inner.service.read_only()
    }

    /// Fails while the service is read-only. Sends a command that is not essential and changes nothing.
    pub(crate) async fn check_writable(&self) -> Result<(), SessionError> {
        self.settle(0).await
    }

    /// As [`Session::call`], and answers which slot was used. It stays taken if its reply is to be `kept`.
    async fn call_and_keep(
        &self,
        command: Command,
        kept: fn(&Reply) -> bool,
        is_promised: bool,
    ) -> Result<(Reply, u8), SessionError> {
        let inner = &self.inner;
        let _admitted = self.admit_command(&command).await?;
        let permit = inner.permits.acquire().await.map_err(|_closed| inner.why_over())?;
        let (slot, seq) = inner.slots().take().expect("a permit is a free slot");
        permit.forget();
        self.call_in(slot, seq, command, kept, is_promised).await.map(|reply| (reply, slot))
    }

    async fn call_in(
        &self,
        slot: u8,
        seq: u64,
        command: Command,
        kept: fn(&Reply) -> bool,
        is_promised: bool,
    ) -> Result<Reply, SessionError> {
        let (inner, info) = (&self.inner, self.inner.info);
        let slot_ref = SlotRef { volume: info.volume, session: info.session, epoch: info.epoch, slot, seq };
        let envelope = Envelope { slot: Some(slot_ref), command };
        let slot_use = Arc::clone(inner).use_slot(slot, envelope, kept, is_promised);
        RunToEnd::new(slot_use).await
    }

    /// Whether what is called from now on was answered already: see [`MetaService::call_promised`].
    pub(crate) fn promises(&self, promises: bool) {
        self.inner.promises.store(promises, Ordering::Relaxed);
    }

    /// Reads rows that hold the effect of every command answered before this was called. Dropping it is safe.
    pub async fn read(&self, query: Query) -> Result<Answer, SessionError> {
        self.check_open()?;
        let inner = &self.inner;
        let ask = || inner.service.read(query.clone());
        Ok(until_answered(&inner.clock, || inner.over().is_some(), ask).await?)
    }

    /// Fails if the session is known to be over.
    pub(crate) fn check_open(&self) -> Result<(), SessionError> {
        self.inner.over().clone().map_or(Ok(()), Err)
    }

    /// Tells the service that every extent counter below `mark` is committed or given up: later commits of them are
    /// refused, and fragments of them that no row names are garbage.
    ///
    /// Durable on return. The mark never moves down, so a repeat or a dropped future does no harm.
    pub async fn settle(&self, mark: u64) -> Result<(), SessionError> {
        let SessionInfo { volume, session, .. } = self.inner.info;
        let command = Command::Settle { volume, session, settled: mark };
        if let Some(over) = self.inner.over().clone() {
            return Err(over);
        }
        match self.inner.send(Envelope { slot: None, command }, false).await? {
            Reply::Done => Ok(()),
            _ => Err(self.inner.end(SessionError::Fenced)),
        }
    }

    /// Changes what the mount keeps for its volume's storage policy. Dropping the future is safe.
    pub async fn change_policy(&self, change: namespace::PolicyChange) -> Result<Reply, SessionError> {
        let SessionInfo { volume, session, .. } = self.inner.info;
        if let Some(over) = self.inner.over().clone() {
            return Err(over);
        }
        match self
            .inner
            .send(Envelope { slot: None, command: Command::Policy(volume, session, change) }, false)
            .await?
        {
            Reply::Fenced => Err(self.inner.end(SessionError::Fenced)),
            reply => Ok(reply),
        }
    }

    /// Ends the session when every command in flight has its reply; later ones get `Closed`.
    ///
    /// Durable on return. Dropping the future leaves the session open until a later incarnation of the node.
    pub async fn close(&self) -> Result<(), SessionError> {
        let inner = &self.inner;
        let slots = SLOTS as u32 - u32::from(inner.is_shared);
        let all = inner.permits.acquire_many(slots).await.map_err(|_closed| inner.why_over())?;
        all.forget();
        inner.is_closing.store(true, Ordering::Release);

        let SessionInfo { volume, session, .. } = inner.info;
        let command = Command::CloseSession { volume, session };
        let reply = inner.send(Envelope { slot: None, command }, false).await;
        inner.end(SessionError::Closed);
        match reply? {
            Reply::Done => Ok(()),
            _ => Err(SessionError::Fenced),
        }
    }
}

impl Inner {
    /// Sends a command under a taken slot. What comes back decides whether the slot is free again.
    async fn use_slot(
        self: Arc<Inner>,
        slot: u8,
        envelope: Envelope,
        kept: fn(&Reply) -> bool,
        is_promised: bool,
    ) -> Result<Reply, SessionError> {
        match self.send(envelope, is_promised).await {
            Ok(Reply::Fenced) => Err(self.end(SessionError::Fenced)),
            // An older sequence of a slot is never waited for: it is taken again only after its reply.
            Ok(Reply::SlotMisuse | Reply::ReplyGone) => Err(self.end(SessionError::SlotMisuse)),
            Ok(reply) => {
                self.slots().answered(slot);
                if !kept(&reply) {
                    self.give_back(slot);
                }
                Ok(reply)
            }
            Err(error @ CallError::ReadOnly(_)) => {
                self.give_back(slot);
                Err(error.into())
            }
            Err(error) => Err(self.end(error.into())),
        }
    }

    /// The slot can be used for another command.
    fn give_back(&self, slot: u8) {
        if self.is_shared && slot == JOURNAL_SLOT {
            return;
        }
        self.slots().give_back(slot);
        self.permits.add_permits(1);
    }

    /// Sends until there is a reply or an error that a repeat does not help. The same envelope each time: the service
    /// knows a repeat by its slot, and those that a session sends without a slot do the same again.
    async fn send(&self, envelope: Envelope, is_promised: bool) -> Result<Reply, CallError> {
        // Others may wait for a lock that is given up, whatever room there is. So may a request leave the queue.
        let is_unlock = matches!(
            envelope.command,
            Command::Unlock { .. } | Command::Lock { request: 1.., waits: false, .. }
        );
        // Before the first sending: afterwards the command may have been applied.
        if is_promised && !self.promises.load(Ordering::Relaxed) {
            self.service.check_reserve().await?;
        }
        let send = || match is_promised || is_unlock || self.promises.load(Ordering::Relaxed) {
            true => self.service.call_promised(envelope.clone()),
            false => self.service.call(envelope.clone()),
        };
        until_answered(&self.clock, || self.over().is_some(), send).await
    }

    /// Notes why the session is of no more use, unless a reason is known, and turns waiting callers away.
    fn end(&self, why: SessionError) -> SessionError {
        let mut over = self.over();
        if over.is_none() {
            tracing::debug!(session = %self.info.session, reason = %why, "the session ended");
            *over = Some(why.clone());
            self.permits.close();
        }
        why
    }

    fn why_over(&self) -> SessionError {
        self.over().clone().unwrap_or(SessionError::Closed)
    }

    fn over(&self) -> MutexGuard<'_, Option<SessionError>> {
        self.over.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slots(&self) -> MutexGuard<'_, SlotTable> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

mod make_way;
#[cfg(test)]
mod once;
pub(crate) mod shared;
#[cfg(test)]
mod tests;
