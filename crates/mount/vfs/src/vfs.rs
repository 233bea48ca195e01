//! A mount: its parts, and which function serves which operation.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arena::Arena;
use clock::Clock;
use extents::Extents;
use meta_client::WriteBackClient;
use namespace::{Command, Reply};
use parking_lot::{Mutex, MutexGuard, RwLock};
use types::{Errno, Ino};

use crate::compact::{Compaction, CompactionStats};
use crate::copy;
use crate::flusher::Flusher;
use crate::intents::Intents;
use crate::interrupt::Changes;
use crate::memory::{Memory, SealBudget};
use crate::name_locks::NameLocks;
use crate::op::{Ctx, Op, Outcome};
use crate::orphans::Orphans;
use crate::pending_commits::PendingCommits;
use crate::quota::Quotas;
use crate::read_ahead::{ReadAhead, ReadAheadStats};
use crate::room::DiskRoom;
use crate::shared::{Pieces, Unreported};
use crate::space::{DiskReservations, Space};
use crate::table::{NodeRef, Table};
use crate::volume::{Volume, succeeded};

/// Handles that one engine makes before their numbers are those of the next one's.
const SERIAL_BITS: u32 = 20;

/// What a mount stands on.
pub struct Parts {
    /// Its way to the metadata service.
    pub session: Arc<WriteBackClient>,
    /// Where its accepted writes are: empty, but for [`Vfs::resume`].
    pub arena: Arc<Arena>,
    /// Its way to file data.
    pub extents: Arc<Extents>,
    /// The time that writes are stamped with. It should be the metadata service's.
    pub clock: Arc<dyn Clock>,
    /// What all mounts on the same disks were promised of them.
    pub reservations: Arc<DiskReservations>,
    /// The memory of all mounts of this process.
    pub memory: Arc<Memory>,
}

/// What a mount has done and holds, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VfsStats {
    /// Inodes that are remembered.
    pub nodes: u64,
    /// Bytes accepted and not flushed yet.
    pub dirty_bytes: u64,
    /// Syncs that were served by the intent log.
    pub intents: u64,
    /// Bytes in the intent log that are not flushed yet.
    pub intent_bytes: u64,
    /// Lookups of a file's map that waited for the metadata service.
    pub map_misses: u64,
    /// Flushes of one file that succeeded.
    pub flushes: u64,
    /// Flushes of one file that failed; their data waits for the next.
    pub flush_failures: u64,
    /// Files whose accepted data was lost.
    pub lost: u64,
    /// What compaction has done.
    pub compaction: CompactionStats,
    /// What read-ahead has fetched and wasted.
    pub read_ahead: ReadAheadStats,
}

/// One mount of a volume.
pub struct Vfs {
    pub(crate) volume: Arc<Volume>,
    pub(crate) arena: Arc<Arena>,
    pub(crate) table: Table,
    pub(crate) space: Arc<Space>,
    pub(crate) quotas: Quotas,
    /// Commits on their way to the service.
    pub(crate) pending_commits: PendingCommits,
    pub(crate) compaction: Compaction,
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) seals: SealBudget,
    pub(crate) changes: Changes,
    pub(crate) flusher: Flusher,
    pub(crate) intents: Intents,
    /// Inodes without a name that are not open any more.
    pub(crate) orphans: Orphans,
    /// Whether no write is accepted any more. Read-locked while one is, so that none is under way once it is set.
    pub(crate) writes_ended: RwLock<bool>,
    pub(crate) names: NameLocks,
    /// The free space for writes that a shared mount stores at once.
    pub(crate) room: DiskRoom,
    /// What a shared mount has written in pieces.
    pub(crate) pieces: Pieces,
    pub(crate) unreported: Unreported,
    serial: AtomicU32,
    /// There was an engine before this one: what it had open may still be.
    pub(crate) resumed: bool,
    /// Inodes without a name that an earlier engine kept.
    found_nameless: Mutex<Vec<Ino>>,
    /// Directories that went to another parent since they were opened last: what the kernel remembers of their names has
    /// the old one as `..`.
    reparented: Mutex<HashSet<Ino>>,
}

impl Vfs {
    /// A mount over `parts` that has not recovered any writes yet.
    pub(crate) fn new(parts: Parts) -> Vfs {
        let Parts { session, arena, extents, clock, reservations, memory } = parts;
        arena.share(&memory.writes);
        // Those of earlier engines are still in use.
        let serial = (arena.engines_before() as u32) << SERIAL_BITS | 1;
        let volume = Arc::new(Volume::new(session, extents, clock));
        let freed = Arc::clone(&volume.freed);
        arena.on_freed(move || freed.notify_waiters());
        let room = DiskRoom::beside(&reservations);
        let (space, flusher) = (Arc::new(Space::new(reservations)), Flusher::default());
        Vfs {
            arena,
            table: Table::new(),
            quotas: Quotas::new(),
            pending_commits: PendingCommits::default(),
            compaction: Compaction::new(&volume, &space, &flusher.flushes),
            read_ahead: ReadAhead::new(&memory.reads),
            seals: SealBudget::new(&memory.seals),
            changes: Changes::default(),
            intents: Intents::default(),
            orphans: Orphans::default(),
            writes_ended: RwLock::new(false),
            names: NameLocks::new(),
            room,
            pieces: Pieces::default(),
            unreported: Unreported::default(),
            serial: AtomicU32::new(serial),
            resumed: false,
            found_nameless: Mutex::default(),
            reparented: Mutex::default(),
            volume,
            space,
            flusher,
        }
    }

    /// Gives memory back that is kept for what may come, if nothing comes, or others need it more. To be called once a second.
    pub async fn trim(&self) {
        self.read_ahead.trim();
        if let Some(leases) = self.leases() {
            leases.trim();
            self.expire_credit();
            self.help_counting();
        }
        self.volume.allowances.trim();
        self.volume.session.trim().await;
        if let Err(error) = self.arena.trim() {
            tracing::debug!(%error, "cannot release unused arena memory");
        }
    }

    /// Serves one operation; [`Op`] says which [`Outcome`] answers it.
    ///
    /// What an operation did shows to every later one. It is durable when an `Fsync` or `FsyncDir` returns that came
    /// later, whatever it is of, or a write through a handle that was opened `sync`: what changes names and attributes
    /// becomes durable in its order, and never with a gap; written data of other files may come later. An error means
    /// that nothing changed, but for `EIO` after the session ended: then it is unknown. A future that was polled is to be polled to its end: dropped early, it may have done its
    /// work or not, and references and pins that it counted stay counted.
    ///
    /// A request that is resent and was run is not run again, and has the same outcome.
    pub async fn handle(&self, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        let _running = op.is_non_idempotent().then(|| self.changes.start(ctx.unique));
        if ctx.resent
            && let Some(outcome) = Box::pin(self.replay_outcome(&op, ctx)).await?
        {
            return Ok(outcome);
        }
        match op {
            Op::GetAttr { ino } => self.getattr(ino).await,
            Op::Lookup { parent, name } => self.lookup(parent, &name).await,
            Op::Forget { ino, count } => self.forget(ino, count),
            Op::UndoLookup { ino } => self.undo_lookup(ino),
            Op::Read { ino, handle, offset, len, flags } => self.read(ino, handle, offset, len, flags).await,
            Op::Write { ino, handle, offset, data, flags } => {
                self.write(ctx, ino, handle, offset, &data, flags).await
            }
            Op::Flush { ino, handle, owner: _ } => self.close(ino, handle),
            Op::Open { ino, flags } => self.open(ctx, ino, flags).await,
            Op::Release { ino, handle } | Op::ReleaseDir { ino, handle } => self.release(ino, handle),
            Op::Fsync { ino, handle, data_only: _ } => self.fsync(ino, handle).await,
            Op::OpenDir { ino } => self.opendir(ino).await,
            Op::ReadDir { ino, handle: _, after, max, plus } => self.readdir(ino, after, max, plus).await,
            Op::SyncFs => match Box::pin(self.flush_accepted()).await {
                Ok(()) => self.unreported.take_any().map(|()| Outcome::Done),
                Err(failed) => Err(failed.errno),
            },
            Op::FsyncDir { ino, handle, .. } => self.fsync_dir(ino, handle).await,
            // The rarer ones on the heap: the future is as large as its largest branch.
            Op::SetAttr { ino, set, kill_priv, by_path: _ }
                if set.uid.or(set.gid).is_some() && self.volume.allowances.apply() =>
            {
                Box::pin(self.chown(ctx, ino, set, kill_priv)).await
            }
            Op::SetAttr { ino, set, kill_priv, by_path: _ } => {
                Box::pin(self.setattr(ctx, ino, set, kill_priv)).await
            }
            Op::ReadLink { ino } => self.readlink(ino).await,
            Op::Create { parent, name, kind, mode, umask, open } => {
                Box::pin(self.create(ctx, parent, name, kind, mode, umask, open)).await
            }
            Op::CreateNameless { parent, mode, umask, open } => {
                Box::pin(self.create_tmpfile(ctx, parent, mode, umask, open)).await
            }
            Op::Unlink { parent, name } => Box::pin(self.unlink(ctx, parent, name, false)).await,
            Op::Rmdir { parent, name } => Box::pin(self.unlink(ctx, parent, name, true)).await,
            Op::Rename { parent, name, new_parent, new_name, flags } => {
                Box::pin(self.rename(ctx, (parent, name), (new_parent, new_name), flags)).await
            }
            Op::Link { ino, parent, name } => Box::pin(self.link(ctx, ino, parent, name)).await,
            // The kernel has the locks of the only mount itself, and asks for none.
            Op::GetLock { .. } | Op::SetLock { .. } | Op::Unlock { .. } => Err(Errno::ENOLCK),
            Op::StatFs { ino } => self.statfs(ino).await,
            Op::SetXattr { ino, name, value, mode, in_group } => {
                self.setxattr(ctx, ino, name, value, mode, in_group).await
            }
            Op::GetXattr { ino, name } => self.getxattr(ino, name).await,
            Op::ListXattr { ino } => self.listxattr(ctx, ino).await,
            Op::RemoveXattr { ino, name } => self.removexattr(ctx, ino, name).await,
            Op::Seek { ino, handle, offset, to } => Box::pin(self.seek(ino, handle, offset, to)).await,
            Op::CopyRange { ino, handle, offset, to, to_handle, to_offset, len } => {
                let from = copy::FilePosition { ino, handle, offset };
                let to = copy::FilePosition { ino: to, handle: to_handle, offset: to_offset };
                Box::pin(self.copy_range(ctx, from, to, len)).await
            }
            Op::Fallocate { ino, handle, mode, offset, len } => {
                Box::pin(self.fallocate(ctx, ino, handle, mode, offset, len)).await
            }
        }
    }

    /// As [`Vfs::handle`] for an [`Op::Write`], which the caller keeps in order to retry it.
    pub async fn handle_write(&self, op: &Op, ctx: Ctx) -> Result<Outcome, Errno> {
        let Op::Write { ino, handle, offset, data, flags } = op else { return Err(Errno::EINVAL) };
        let _running = self.changes.start(ctx.unique);
        if ctx.resent
            && let Some(outcome) = Box::pin(self.replay_outcome(op, ctx)).await?
        {
            return Ok(outcome);
        }
        self.write(ctx, *ino, *handle, *offset, data, *flags).await
    }

    /// From now on every write is refused with `EIO`: what [`Vfs::flush_everything`] stores after this is all that was
    /// ever accepted. For the end of a mount that is still in use.
    pub fn end_writes(&self) {
        *self.writes_ended.write() = true;
    }

    /// Rewrites scattered data in the background until `stop` resolves. Dropping the future leaves at most an extent
    /// that nothing names, which is given up with the session.
    pub async fn run_compactor(&self, stop: impl Future<Output = ()>) {
        self.compaction.run(stop).await;
    }

    /// What the mount has done and holds.
    pub fn stats(&self) -> VfsStats {
        let (intents, intent_bytes) = self.intents.stats();
        VfsStats {
            intents,
            intent_bytes,
            nodes: self.table.len() as u64,
            dirty_bytes: self.arena.dirty_bytes(),
            map_misses: self.volume.session.map_misses(),
            flushes: self.flusher.flushes.load(Ordering::Relaxed),
            flush_failures: self.flusher.failures.load(Ordering::Relaxed),
            lost: self.flusher.lost.load(Ordering::Relaxed),
            compaction: self.compaction.stats(),
            read_ahead: self.read_ahead.stats(),
        }
    }

    pub(crate) fn node(&self, ino: Ino) -> NodeRef<'_> {
        self.table.node(ino)
    }

    pub(crate) fn found_nameless(&self) -> MutexGuard<'_, Vec<Ino>> {
        self.found_nameless.lock()
    }

    pub(crate) fn reparented(&self) -> MutexGuard<'_, HashSet<Ino>> {
        self.reparented.lock()
    }

    pub(crate) fn next_serial(&self) -> u32 {
        self.serial.fetch_add(1, Ordering::Relaxed)
    }

    /// As [`Volume::call`], of the command that is the effect of a request: it shows that the request was run. `EINTR`
    /// if its caller was killed.
    pub(crate) async fn call_for(&self, ctx: Ctx, command: Command) -> Result<Reply, Errno> {
        let mut begins = |_: Option<&Reply>| self.changes.begin(ctx.unique);
        let reply = self.volume.session.call_if(ctx.unique, command, &mut begins).await;
        succeeded(reply.map_err(|error| self.volume.session_failed(&error))?.ok_or(Errno::EINTR)?)
    }

    /// As [`Vfs::call_for`], if `precondition` says so of what the command comes to; `None` if not, and then nothing was done.
    pub(crate) async fn call_if(
        &self,
        ctx: Ctx,
        command: Command,
        precondition: &mut (dyn FnMut(&Reply) -> bool + Send),
    ) -> Result<Option<Reply>, Errno> {
        let mut is_unwanted = false;
        let mut begins = |reply: Option<&Reply>| {
            let Some(reply) = reply else { return false };
            is_unwanted = !self.changes.begin(ctx.unique);
            let holds = !is_unwanted && precondition(reply);
            if !holds {
                self.changes.take_back(ctx.unique);
            }
            holds
        };
        let reply = self.volume.session.call_if(ctx.unique, command, &mut begins).await;
        if is_unwanted {
            return Err(Errno::EINTR);
        }
        reply.map_err(|error| self.volume.session_failed(&error))?.map(succeeded).transpose()
    }

    /// Whether the session is over: nothing can be read or stored any more.
    pub fn is_over(&self) -> bool {
        self.volume.broken().is_some()
    }
}
