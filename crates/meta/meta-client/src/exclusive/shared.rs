//! Metadata write-back on a shared mount, where other mounts may change the same volume.
//!
//! [`Shared::plan`] chooses one of three paths for each command:
//!
//! 1. The command is predicted and journaled, as on an exclusive mount. This needs write leases on all inodes
//!    that it reads or changes, and a reserved inode number if it creates an inode.
//! 2. The command is journaled without a prediction, and its caller waits for the reply. This needs the same
//!    leases, and is only for commands that involve no directory entry.
//! 3. The command is sent *directly*: it waits until the journal is durable, and then uses a command slot of
//!    its own while the service recalls conflicting leases; see `direct`.
//!
//! Because leases cover the journal's commands, the service never delays a journal batch to recall a lease.
//! So returning a lease, which flushes the journal, never waits for another mount, and two mounts cannot
//! deadlock.
//!
//! Commands that depend on state outside the leases are never predicted: those subject to a quota, those that
//! seem to exceed the volume's space, and renames that move a directory to another parent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use arena::{CommandJournal, FoundCommandJournal};
use clock::Clock;
use namespace::{
    Answer, Batch, Command, DirEntry, Expected, FileKind, Lease, Mark, Query, RenameMode, Reply, SlotRef,
    WHOLE_VOLUME,
};
use types::{Consistency, Errno, ExtentId, Ino, Nanos};

use super::locks::LeasedLocks;
use super::queue::Queue;
use super::view::{Missing, View};
use super::{Look, ResumeError, State, WriteBackClient, WriteBackOptions, look};
use crate::leasing::Leases;
use crate::{CallError, SessionError, SharedSession};

/// How many leases one command asks for before it is sent directly. A rename needs four.
const ACQUISITIONS_MAX: u32 = 6;

/// The additional client state of a shared mount.
pub(super) struct Shared {
    pub(super) session: SharedSession,
    pub(super) leases: Leases,
    pub(super) locks: LeasedLocks,
    /// Held while inode numbers are being reserved.
    reserving: tokio::sync::Mutex<()>,
    /// The number of direct commands in flight that remove or move a name. Each changes an inode that is not
    /// known until its reply arrives.
    pub(super) unlinking: AtomicU32,
    /// See [`WriteBackClient::keep_replies_at_service`].
    keeps_replies: AtomicBool,
}

/// Tracks one command's attempts to get what its prediction needs.
pub(super) struct Route {
    may_predict: bool,
    acquisitions: u32,
}

/// The next step of a command.
#[allow(clippy::large_enum_variant)] // it is matched at once, and the large variant is the common one
pub(super) enum Plan {
    /// Handle the command as on an exclusive mount.
    Journal(Look<(Batch, Reply)>),
    /// Get a lease or inode numbers, then try the prediction again.
    Prepare(Need),
    /// Send the command to the service outside the journal.
    Direct,
}

/// What a prediction lacks.
pub(super) enum Need {
    /// A write lease. `is_first` says that this is the first inode that the command changes.
    Lease { ino: Ino, is_first: bool },
    /// Numbers for new inodes.
    Numbers,
}

impl Route {
    fn of(command: &Command) -> Route {
        // Commands not listed here depend on the volume's free space, on other sessions or on the volume's
        // inode counter.
        let may_predict = match command {
            Command::Rename { mode, .. } => {
                !matches!(mode, RenameMode::Whiteout | RenameMode::NoReplaceWhiteout)
            }
            Command::Create { .. }
            | Command::CreateNameless { .. }
            | Command::Link { .. }
            | Command::Unlink { .. }
            | Command::Rmdir { .. }
            | Command::SetAttr { .. }
            | Command::SetXattr { .. }
            | Command::RemoveXattr { .. }
            | Command::GrantWrite { .. }
            | Command::Commit(_) => true,
            _ => false,
        };
        Route { may_predict, acquisitions: 0 }
    }
}

impl Shared {
    /// Decides how to run a command. `known` holds the arguments for [`View::with`], or is `None` if the
    /// command cannot be predicted.
    pub(super) fn plan(
        &self,
        state: &mut State,
        queue: &Queue,
        (slot, time): (SlotRef, Nanos),
        command: &Command,
        known: Option<(&[ExtentId], &[Vec<u8>])>,
        route: &mut Route,
    ) -> Result<Plan, SessionError> {
        match command {
            // The write lease is held while the intent's writes are buffered. Once they are committed, the
            // service ignores the intent.
            Command::Intent(_) => return Ok(Plan::Journal(Look::Found((Batch::new(), Reply::Done)))),
            // A replay needs no lease. It must not wait for a command slot, because requests that wait for
            // the replayed file may hold all slots.
            Command::Replay(_) => return Ok(Plan::Journal(Look::Missing(Missing::Foreign))),
            _ => {}
        }
        let creates = matches!(command, Command::Create { .. } | Command::CreateNameless { .. });
        // A direct unlink in flight may be changing this same file. A prediction could then give two
        // different states the same change counter.
        let may_be_unlinked =
            self.unlinking.load(Ordering::Relaxed) > 0 && command.targets().names.is_empty();
        let may_predict = route.may_predict && self.leases.writes_back() && !may_be_unlinked;
        if let Some((fresh, absent)) = known.filter(|_| may_predict) {
            // If no inode number is reserved, predict with a dummy number, only to learn whether reserving
            // some is worthwhile.
            let number = creates.then_some(Ino(if state.reserved.is_empty() {
                u64::MAX
            } else {
                state.reserved.start
            }));
            let is_leased = |ino| Some(ino) == number || self.leases.may_predict(ino);
            let view =
                View::new(&state.cache, slot.volume, queue.acked()).with(fresh, absent).leased(&is_leased);
            let found = namespace::predict_shared(&view, slot, time, command, number);
            match look(view, found)? {
                _ if self.moves_directory(state, queue, slot, command) => {}
                // The cached usage of the volume lacks what other mounts have freed.
                Look::Found((_, reply)) if namespace::is_space_error(&reply) => {
                    state.cache.forget_shared(queue.acked())
                }
                Look::Found((_, Reply::Attr(_))) if creates && state.reserved.is_empty() => {
                    return Ok(Plan::Prepare(Need::Numbers));
                }
                Look::Missing(Missing::Unleased(ino)) => {
                    let targets = command.targets();
                    let is_first = targets.changed.first().copied().or(targets.read) == Some(ino);
                    return Ok(Plan::Prepare(Need::Lease { ino, is_first }));
                }
                // `EAGAIN`: the command is subject to the quota of a user or group.
                Look::Missing(Missing::Foreign) | Look::Found((_, Reply::Failed(Errno::EAGAIN))) => {}
                found => return Ok(Plan::Journal(found)),
            }
        }
        let targets = command.targets();
        let is_leased = |ino: &Ino| *ino != WHOLE_VOLUME && self.leases.may_journal(*ino);
        let concerns_files = targets.names.is_empty() && !targets.changed.is_empty();
        Ok(match concerns_files && targets.changed.iter().chain(&targets.read).all(is_leased) {
            true => Plan::Journal(Look::Missing(Missing::Foreign)),
            false => Plan::Direct,
        })
    }

    /// Whether a rename may move a directory to another parent. The service must run such a rename, because
    /// it checks for cycles with the parent links that it has stored.
    fn moves_directory(&self, state: &State, queue: &Queue, slot: SlotRef, command: &Command) -> bool {
        let Command::Rename { parent, new_parent, .. } = command else { return false };
        let is_leased = |ino| self.leases.may_cache(ino);
        parent != new_parent
            && command.targets().names.iter().any(|name| {
                let view = View::new(&state.cache, slot.volume, queue.acked()).leased(&is_leased);
                let query = Query::Lookup { volume: slot.volume, parent: name.parent, name: name.name.to_vec() };
                matches!(namespace::query_present(&view, &query), Ok(Answer::Attr(attr)) if attr.kind == FileKind::Directory)
            })
    }

    /// Updates the reserved inode numbers and the leases for a predicted command that is about to enter the
    /// journal.
    pub(super) fn note_predicted(&self, state: &mut State, command: &Command, expected: Expected) {
        let created = match expected {
            Expected::Ino(ino) => {
                state.reserved.next();
                Some(ino)
            }
            _ => None,
        };
        self.leases.note_journaled(&command.targets().changed, created);
    }
}

impl WriteBackClient {
    /// As [`WriteBackClient::new`], for one of several mounts of a volume. It holds no leases until [`Leases::join`].
    ///
    /// # Errors
    /// If the service does not answer.
    #[border::boxed]
    pub async fn new_shared(
        session: SharedSession,
        consistency: Consistency,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        journal: Arc<CommandJournal>,
    ) -> Result<WriteBackClient, SessionError> {
        let client = WriteBackClient::new(Arc::clone(session.session()), clock, options, journal).await?;
        Ok(client.sharing(session, consistency))
    }

    /// As [`WriteBackClient::resume`], over a shared session that has been resumed.
    ///
    /// # Errors
    /// If the journal cannot be sent.
    #[border::boxed]
    pub async fn resume_shared(
        session: SharedSession,
        consistency: Consistency,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        left: (Arc<CommandJournal>, FoundCommandJournal),
    ) -> Result<WriteBackClient, ResumeError> {
        if !left.1.busy.is_empty() {
            session.repeat_journal(left.1.answered_seq() + 1);
        }
        let client = WriteBackClient::send_left(Arc::clone(session.session()), clock, options, left).await?;
        Ok(client.sharing(session, consistency))
    }

    fn sharing(mut self, session: SharedSession, consistency: Consistency) -> WriteBackClient {
        let leases = Leases::new(Arc::clone(&self.session), consistency);
        let (locks, reserving, unlinking, keeps_replies) = Default::default();
        self.shared = Some(Shared { session, leases, locks, reserving, unlinking, keeps_replies });
        self
    }

    /// From now on, requests that change names bypass the journal. The service then has their replies until they are answered,
    /// where a process on another machine can find them.
    pub fn keep_replies_at_service(&self) {
        self.shared.iter().for_each(|shared| shared.keeps_replies.store(true, Ordering::Relaxed));
    }

    /// Whether [`WriteBackClient::keep_replies_at_service`] was called, as it is by gateways.
    pub fn keeps_replies_at_service(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.keeps_replies.load(Ordering::Relaxed))
    }

    /// The initial routing state for a command of the request `unique`.
    pub(super) fn route(&self, unique: u64, command: &Command) -> Route {
        let mut route = Route::of(command);
        route.may_predict &= unique == 0 || !self.keeps_replies_at_service();
        route
    }

    /// The leases of a shared mount; `None` on an exclusive one, which needs none.
    pub fn leases(&self) -> Option<&Leases> {
        self.shared.as_ref().map(|shared| &shared.leases)
    }

    /// Acquires a write lease on a file if that is possible without waiting. Returns whether the mount holds
    /// the lease.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn lease_for_writing(&self, ino: Ino) -> Result<bool, SessionError> {
        let Some(leases) = self.leases() else { return Ok(true) };
        if let Some(time) = leases.acquire_for_cache(ino, &[], Lease::Write).await? {
            let mut state = self.lock().await;
            state.last = state.last.max(time);
        }
        Ok(leases.may_predict(ino))
    }

    /// Gives up leases whose return has begun, and waits until the changes that were made under them are durable.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn lower_leases(&self, lowered: &[(Ino, Lease)]) -> Result<(), SessionError> {
        let Some(leases) = self.leases() else { return Ok(()) };
        let mut state = self.lock().await;
        let mut may_have_changes = false;
        for (ino, keeps) in lowered.iter().copied() {
            may_have_changes |= ino == WHOLE_VOLUME
                || namespace::is_lock_lease(ino)
                || state
                    .cache
                    .group(ino, self.queue.acked())
                    .is_some_and(|group| group.is_busy(self.queue.acked()));
            leases.lower(ino, keeps);
            if keeps < Lease::Read {
                state.cache.invalidate(ino, self.queue.acked());
            }
        }
        let last = self.queue.last();
        drop(state);
        if may_have_changes { self.send_journal(last).await } else { self.check() }
    }

    /// Updates the cached atimes for reads that the service has recorded.
    #[border::boxed]
    pub async fn follow_reads(&self, reads: &[(Ino, types::Nanos)]) {
        let (volume, mut state) = (self.info().volume, self.lock().await);
        for (ino, at) in reads {
            state.cache.touch(*ino, &namespace::inode_key(volume, *ino), *at);
        }
    }

    /// Marks files as stalled, so that their write leases can be returned without a flush. That return must have begun. Returns
    /// `false` if the leader is too old to know marks.
    ///
    /// `marks` is called when no other mark is being set.
    ///
    /// # Errors
    /// If the session is over.
    pub async fn mark_stalled(&self, marks: impl FnOnce() -> Vec<Mark>) -> Result<bool, SessionError> {
        let Some(leases) = self.leases() else { return Ok(false) };
        let mut marking = leases.marking().await;
        let marks = marks();
        if !marks.is_empty() {
            // The service must know the files, and their write grants.
            self.send_journal(self.queue.last()).await?;
        }
        marking.set(&marks).await
    }

    /// Ends the marks of files that have no buffered writes any more, once their commits are durable.
    ///
    /// # Errors
    /// If the session is over.
    #[border::boxed]
    pub async fn end_marks(&self, inos: &[Ino]) -> Result<(), SessionError> {
        let Some(leases) = self.leases() else { return Ok(()) };
        let mut marking = leases.marking().await;
        let mut state = self.lock().await;
        marking.forget(inos);
        inos.iter().for_each(|ino| state.cache.invalidate(*ino, self.queue.acked()));
        let last = self.queue.last();
        drop(state);
        self.send_journal(last).await?;
        marking.end(inos).await
    }

    /// Waits until the journal is durable up to `last`. Other mounts are waiting, so the commands may use the reserved space of
    /// a read-only service. If that is used up, they wait for space.
    pub(super) async fn send_journal(&self, last: u64) -> Result<(), SessionError> {
        let _ = self.queue.drain_for_deletion().await;
        self.queue.passed(last).await;
        self.check()
    }

    /// As [`Session::call`](crate::Session::call), but [`WriteBackClient::withdraw`] of `unique` may end it with `EINTR`.
    ///
    /// # Errors
    /// If the session is over, or the service is read-only.
    pub async fn call_withdrawably(&self, unique: u64, command: Command) -> Result<Reply, SessionError> {
        match &self.shared {
            Some(shared) => shared.session.call_withdrawably(unique, command).await,
            None => self.session.call(command).await,
        }
    }

    /// See [`SharedSession::withdraw`].
    pub fn withdraw(&self, unique: u64) {
        self.shared.iter().for_each(|shared| shared.session.withdraw(unique));
    }

    /// Whether the cached rows of an inode may be used.
    pub(super) fn may_cache(&self, ino: Ino) -> bool {
        self.leases().is_none_or(|leases| leases.may_cache(ino))
    }

    /// Asks for a read lease on an inode and its siblings. Returns whether the inode's rows can now be cached.
    pub(super) async fn lease_for_reading(
        &self,
        ino: Ino,
        siblings: &[DirEntry],
    ) -> Result<bool, SessionError> {
        let Some(leases) = self.leases() else { return Ok(true) };
        let others: Vec<Ino> = siblings.iter().map(|entry| entry.ino).filter(|other| *other != ino).collect();
        leases.acquire_for_cache(ino, &others, Lease::Read).await?;
        Ok(leases.may_cache(ino))
    }

    /// Has the service answer a query that the leases do not cover.
    pub(super) async fn read_directly(&self, ino: Ino, query: Query) -> Result<Answer, SessionError> {
        let state = self.lock().await;
        let own =
            state.cache.group(ino, self.queue.acked()).map_or(0, |group| group.changed.max(group.blocked));
        drop(state);
        self.queue.wait(own).await?;
        if matches!(
            query,
            Query::Lookup { .. } | Query::LookupMany { .. } | Query::ReadDir { attrs: true, .. }
        ) {
            // The inodes behind the names may have commands in the journal too.
            match self.sync().await {
                Ok(()) | Err(SessionError::Call(CallError::ReadOnly(_))) => {}
                Err(error) => return Err(error),
            }
        }
        self.read_inode(ino, query).await
    }

    /// Sends a query about an inode to the service.
    pub(super) async fn read_inode(&self, ino: Ino, query: Query) -> Result<Answer, SessionError> {
        match self.leases() {
            Some(leases) => leases.read(ino, query).await,
            None => self.session.read(query).await,
        }
    }

    /// Acquires the lease or the inode numbers that a prediction needs. If that fails, the command will not
    /// be predicted.
    pub(super) async fn prepare(
        &self,
        shared: &Shared,
        need: Need,
        route: &mut Route,
    ) -> Result<(), SessionError> {
        route.acquisitions += 1;
        route.may_predict = match need {
            _ if route.acquisitions > ACQUISITIONS_MAX => false,
            // A single change is cheaper without a lease, which another mount would have to recall.
            Need::Lease { ino, is_first: true } if !shared.leases.was_changed_lately(ino) => false,
            Need::Lease { ino, .. } => self.lease_for_writing(ino).await?,
            Need::Numbers => self.reserve_numbers(shared).await?,
        };
        Ok(())
    }

    /// Reserves inode numbers if none are left. Returns whether the mount has any.
    async fn reserve_numbers(&self, shared: &Shared) -> Result<bool, SessionError> {
        let _one = shared.reserving.lock().await;
        if !self.lock().await.reserved.is_empty() {
            return Ok(true);
        }
        let Reply::Reserved { first, count } = self.session.call(Command::ReserveInodes).await? else {
            return Ok(false);
        };
        let mut state = self.lock().await;
        state.reserved = first.0..first.0 + count;
        state.cache.forget_shared(self.queue.acked());
        Ok(count > 0)
    }
}
