//! Sessions. A session registers a mount with its volume's metadata partition, and applies each of the
//! mount's commands exactly once.
//!
//! Replies can be lost, so commands are retried, and the service must recognize the duplicates. A session has
//! 256 *command slots* for this. A command takes a free slot and that slot's next sequence number. The
//! service stores each slot's last sequence number and reply, and answers a duplicate with the stored reply.
//!
//! The rules that make this safe:
//!
//! - A slot is reused only after the outcome of its command is known. If the caller is canceled, a background
//!   task waits for the reply.
//! - A command that a read-only service refuses was never logged, so the slot's next command reuses its
//!   sequence number.
//! - After any other error the outcome is unknown. The session then ends, and the slot is never reused.
//! - Journal batches have a slot of their own, whose rules are in `exclusive::sender`. A shared session reserves
//!   [`JOURNAL_SLOT`] for them, so that they never wait for a slot behind commands that wait for another mount.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clock::SystemClock;
use namespace::{
    Answer, AnswerError, Command, Envelope, LeaseRequest, LeaseResponse, Query, Reply, SessionInfo, SlotRef,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use types::{Errno, VolumeId};

use self::make_way::MakeWay;
use self::withdrawal::{WITHDRAWN, Withdrawal};
use crate::retry::{draw, until_answered};
use crate::run_to_end::RunToEnd;
use crate::slots::{JOURNAL_SLOT, SLOTS, SlotTable};
use crate::{CallError, MetaService};

/// How many session numbers are tried when opening a session. A number can be taken by another mount between
/// the query and the command.
const NUMBERS_MAX: u32 = 16;

/// Why a session was not opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenSessionError {
    /// Another session has the volume exclusively.
    #[error("the volume is mounted on node {node:016x}")]
    Busy {
        /// The node of that session, which may be this node.
        node: u64,
    },
    /// There is no such volume.
    #[error("volume {0} does not exist")]
    NoVolume(VolumeId),
    /// The node has been restarted since this process started, so this process is obsolete.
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
        "the volume is a replication secondary; run `holdfast replication promote` first, or mount a clone of it. If it is \
         being restored from a backup, wait until `holdfast backup restores` no longer lists it"
    )]
    Secondary,
    /// Two-way replication also changes the volume, so it cannot be mounted exclusively.
    #[error("the volume is replicated both ways, so it must be mounted with --shared, or as ReadWriteMany")]
    TwoWay,
    /// The service returned an error that is not expected when opening a session.
    #[error("the metadata service refused the session: {0}")]
    Refused(Errno),
    /// The service's response does not match the request.
    #[error(transparent)]
    Answer(#[from] AnswerError),
    /// The call to the service failed.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why a command or query of a session failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionError {
    /// The session was closed or fenced by the service: the command was not applied, and no later one will be.
    #[error("the session was fenced; another mount may be using the volume")]
    Fenced,
    /// This process has closed the session.
    #[error("the session is closed")]
    Closed,
    /// The service found a command slot used out of order. This is a bug, and the session cannot be used any
    /// more.
    #[error("a command slot was used out of order; this is a bug; remount the volume")]
    SlotMisuse,
    /// The service's result for a command differs from the result that this mount had already returned. This
    /// is a bug, and the changes that the mount acknowledged since then are lost.
    #[error("this mount has diverged from the metadata service: {0}; this is a bug; remount the volume")]
    Diverged(String),
    /// The call failed. After `ReadOnly` the session stays usable. After any other error it is unusable, and
    /// it is unknown whether the command was applied. A lost reply is retried instead of causing this error.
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
    /// The session reserves [`JOURNAL_SLOT`] for its journal, because other commands run concurrently with
    /// journal batches.
    is_shared: bool,
    /// The journal's slot is not among the free ones.
    has_journal: AtomicBool,
    /// One permit for each free slot in `slots`.
    permits: Semaphore,
    slots: Mutex<SlotTable>,
    make_way: MakeWay,
    /// Set when the session ends, with the reason.
    over: Mutex<Option<SessionError>>,
    /// All commands are sent as promised, because they were already acknowledged to applications.
    promises: AtomicBool,
    /// [`Session::close`] has sent its command.
    is_closing: AtomicBool,
}

impl Session {
    /// Registers an exclusive mount of `volume` on `node`; `incarnation` counts the starts of that node.
    /// Exactly one session is opened, however many replies are lost. The caller must replay the volume's
    /// intents before it reads or changes a file.
    ///
    /// Durable on return. Dropping the future may leave a session open, which the node's next start closes.
    #[border::boxed]
    pub async fn open(
        service: Arc<dyn MetaService>,
        volume: VolumeId,
        node: u64,
        incarnation: u64,
    ) -> Result<Session, OpenSessionError> {
        Session::open_as(service, volume, node, incarnation, false).await
    }

    /// As [`Session::open`]. With `is_shared`, other mounts may use the volume at the same time.
    async fn open_as(
        service: Arc<dyn MetaService>,
        volume: VolumeId,
        node: u64,
        incarnation: u64,
        is_shared: bool,
    ) -> Result<Session, OpenSessionError> {
        let (clock, nonce) = (SystemClock::new(), draw());
        // Older releases do not know `OpenAdopting` and `JoinShared`, so these are sent only after the
        // service has refused the plain command.
        let mut adopts = false;
        for _ in 0..NUMBERS_MAX {
            let ask = || service.read(Query::NextSession { volume });
            let session = match until_answered(&clock, || false, ask).await? {
                Answer::NextSession(session) => session,
                Answer::Failed(Errno::ENOENT) => return Err(OpenSessionError::NoVolume(volume)),
                other => return Err(other.unexpected("a query for the next session").into()),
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
                // Another session has taken this number meanwhile.
                Reply::Failed(Errno::EAGAIN) => {}
                Reply::Failed(Errno::EUCLEAN) if is_shared => return Err(OpenSessionError::HasIntents),
                Reply::Failed(Errno::EUCLEAN) => adopts = true,
                Reply::Failed(Errno::EOPNOTSUPP) if is_shared && !adopts => adopts = true,
                Reply::Failed(Errno::EMEDIUMTYPE) => return Err(OpenSessionError::TwoWay),
                Reply::Failed(Errno::EBUSY) => return Err(OpenSessionError::RollingBack),
                Reply::Failed(Errno::EROFS) => return Err(OpenSessionError::Secondary),
                Reply::Failed(Errno::ENOENT) => return Err(OpenSessionError::NoVolume(volume)),
                // Metadata that was restored from a backup may not know this incarnation of the node.
                // Registering it fails if a later incarnation is known.
                Reply::Failed(Errno::ESTALE) => {
                    let command = Command::RegisterNode { node, incarnation };
                    let register = || service.call(Envelope { slot: None, command: command.clone() });
                    if until_answered(&clock, || false, register).await? != Reply::Done {
                        return Err(OpenSessionError::OldIncarnation);
                    }
                }
                Reply::Failed(errno) => return Err(OpenSessionError::Refused(errno)),
                other => return Err(other.unexpected("a request to open a session").into()),
            }
        }
        Err(OpenSessionError::Refused(Errno::EAGAIN))
    }

    /// Resumes an exclusive session that another process opened. That process used only slot 0, and
    /// `answered` is the last sequence number whose outcome is known. It must be dead, because two processes
    /// would invalidate each other's commands.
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
                has_journal: AtomicBool::new(is_shared),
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

    /// The identity of the session.
    pub fn info(&self) -> SessionInfo {
        self.inner.info
    }

    /// Logs and applies a command of the mount, once. Its effect is durable when the reply arrives; `Reply::Failed`
    /// is a reply.
    ///
    /// At most 256 commands are in flight; further ones wait for a slot. Dropping the future before it has a
    /// slot does nothing. After that the command is still applied, and a task on the current tokio runtime
    /// waits for its reply, because the slot must not be reused earlier.
    #[border::boxed]
    pub async fn call(&self, command: Command) -> Result<Reply, SessionError> {
        self.call_and_keep(command, |_| false, Withdrawal::default()).await.map(|(reply, _)| reply)
    }

    /// Sends a request about the session's leases until it is answered. Dropping it is safe.
    #[border::boxed]
    pub async fn lease(&self, request: LeaseRequest) -> Result<LeaseResponse, SessionError> {
        let inner = &self.inner;
        if let Some(over) = inner.over().clone() {
            return Err(over);
        }
        match until_answered(&inner.clock, || inner.over().is_some(), || inner.service.lease(request.clone()))
            .await?
        {
            // A poll can learn that the session is closed before the reply to this process's own close
            // arrives.
            LeaseResponse::Fenced if inner.is_closing.load(Ordering::Acquire) => Err(SessionError::Closed),
            LeaseResponse::Fenced => Err(inner.end(SessionError::Fenced)),
            response => Ok(response),
        }
    }

    /// Why the volume's partition is read-only, according to its last reply.
    pub(crate) fn read_only(&self) -> Option<String> {
        self.inner.service.read_only_for(self.inner.info.volume)
    }

    /// Fails while the service is read-only. Sends a command that is not essential and changes nothing.
    pub(crate) async fn check_writable(&self) -> Result<(), SessionError> {
        self.settle(0).await
    }

    /// As [`Session::call`], but also returns the slot that was used. The slot stays taken if `kept` accepts
    /// the reply.
    async fn call_and_keep(
        &self,
        command: Command,
        kept: fn(&Reply) -> bool,
        withdrawal: Withdrawal,
    ) -> Result<(Reply, Option<u8>), SessionError> {
        let inner = &self.inner;
        let Some(_admitted) = withdrawal.unless_requested(self.admit_command(&command)).await.transpose()?
        else {
            return Ok((WITHDRAWN, None));
        };
        let permit = inner.permits.acquire().await.map_err(|_closed| inner.why_over())?;
        let (slot, seq) = inner.slots().take().expect("a permit is a free slot");
        permit.forget();
        let SessionInfo { volume, session, epoch, .. } = inner.info;
        let envelope = Envelope { slot: Some(SlotRef { volume, session, epoch, slot, seq }), command };
        let reply = RunToEnd::new(Arc::clone(inner).use_slot(slot, envelope, kept, withdrawal)).await?;
        Ok((reply, Some(slot)))
    }

    /// Sets whether further commands are sent as promised; see [`MetaService::call_promised`].
    pub(crate) fn promises(&self, promises: bool) {
        self.inner.promises.store(promises, Ordering::Relaxed);
    }

    /// Runs a query. The answer reflects every command whose reply arrived before this call. Dropping the
    /// future is safe.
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

    /// Tells the service that all of this session's extent IDs with a counter below `mark` are committed or
    /// abandoned. The service then refuses commits of those IDs, and their fragments are garbage unless a row
    /// refers to them.
    ///
    /// Durable on return. The mark never moves down, so a repeat or a dropped future does no harm.
    pub async fn settle(&self, mark: u64) -> Result<(), SessionError> {
        let SessionInfo { volume, session, .. } = self.inner.info;
        let command = Command::Settle { volume, session, settled: mark };
        if let Some(over) = self.inner.over().clone() {
            return Err(over);
        }
        match self.inner.send(&Envelope { slot: None, command }, false).await? {
            Reply::Done => Ok(()),
            _ => Err(self.inner.end(SessionError::Fenced)),
        }
    }

    /// Changes the state that the mount maintains for its volume's storage policy. Dropping the future is
    /// safe.
    pub async fn change_policy(&self, change: namespace::PolicyChange) -> Result<Reply, SessionError> {
        let SessionInfo { volume, session, .. } = self.inner.info;
        if let Some(over) = self.inner.over().clone() {
            return Err(over);
        }
        match self
            .inner
            .send(&Envelope { slot: None, command: Command::Policy(volume, session, change) }, false)
            .await?
        {
            Reply::Fenced => Err(self.inner.end(SessionError::Fenced)),
            reply => Ok(reply),
        }
    }

    /// Closes the session once all commands in flight have their replies. Later commands fail with `Closed`.
    ///
    /// Durable on return. Dropping the future leaves the session open until the node's next start.
    pub async fn close(&self) -> Result<(), SessionError> {
        let inner = &self.inner;
        let slots = SLOTS as u32 - u32::from(inner.has_journal.load(Ordering::Relaxed));
        let all = inner.permits.acquire_many(slots).await.map_err(|_closed| inner.why_over())?;
        all.forget();
        inner.is_closing.store(true, Ordering::Release);

        let SessionInfo { volume, session, .. } = inner.info;
        let command = Command::CloseSession { volume, session };
        let reply = inner.send(&Envelope { slot: None, command }, false).await;
        inner.end(SessionError::Closed);
        match reply? {
            Reply::Done => Ok(()),
            _ => Err(SessionError::Fenced),
        }
    }
}

impl Inner {
    /// Sends a command in a slot that the caller has taken. The outcome decides whether the slot is freed.
    async fn use_slot(
        self: Arc<Inner>,
        slot: u8,
        envelope: Envelope,
        kept: fn(&Reply) -> bool,
        withdrawal: Withdrawal,
    ) -> Result<Reply, SessionError> {
        let sent = match withdrawal.unless_requested(self.send(&envelope, false)).await {
            Some(sent) => sent,
            None => Box::pin(self.withdraw(&envelope)).await,
        };
        match sent {
            Ok(Reply::Fenced) => Err(self.end(SessionError::Fenced)),
            // `ReplyGone` is a bug too: a slot is reused only after its reply, so no caller waits for an
            // older sequence number.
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

    /// Frees a slot for another command.
    fn give_back(&self, slot: u8) {
        if self.is_shared && slot == JOURNAL_SLOT {
            return;
        }
        self.slots().give_back(slot);
        self.permits.add_permits(1);
    }

    /// Sends the same envelope until there is a reply or a permanent error. The service recognizes a
    /// duplicate by its slot, and the commands that a session sends without a slot are idempotent.
    async fn send(&self, envelope: &Envelope, is_promised: bool) -> Result<Reply, CallError> {
        // Releasing a lock, or leaving a lock's wait queue, must work even on a read-only service, because
        // other mounts may be waiting.
        let is_unlock = matches!(
            envelope.command,
            Command::Unlock { .. } | Command::Lock { request: 1.., waits: false, .. }
        );
        // Check before the first attempt, because afterwards the command may have been applied.
        if is_promised && !self.promises.load(Ordering::Relaxed) {
            self.service.check_reserve(self.info.volume).await?;
        }
        let send = || match is_promised || is_unlock || self.promises.load(Ordering::Relaxed) {
            true => self.service.call_promised(envelope.clone()),
            false => self.service.call(envelope.clone()),
        };
        until_answered(&self.clock, || self.over().is_some(), send).await
    }

    /// Ends the session and fails the callers that wait for a slot. Only the first reason is kept.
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
        self.over.lock()
    }

    fn slots(&self) -> MutexGuard<'_, SlotTable> {
        self.slots.lock()
    }
}

mod journal;
mod make_way;
#[cfg(test)]
mod once;
pub(crate) mod shared;
#[cfg(test)]
mod tests;
mod withdrawal;
