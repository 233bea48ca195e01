//! A mount: its components, and the dispatch of operations to the functions that serve them.

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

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
use crate::hold::{Hold, HoldReason};
use crate::intents::Intents;
use crate::interrupt::Changes;
use crate::memory::{Memory, SealBudget};
use crate::name_locks::NameLocks;
use crate::op::{Ctx, Handle, Op, Outcome};
use crate::orphans::Orphans;
use crate::pending_commits::PendingCommits;
use crate::quota::Quotas;
use crate::read::MemoryCacheStats;
use crate::read_ahead::{ReadAhead, ReadAheadStats};
use crate::reservations::DiskReservations;
use crate::room::DiskRoom;
use crate::shared::{BeingLogged, Pieces, Tallies, Unreported, UnsentReads};
use crate::space::Space;
use crate::table::{NodeRef, Table};
use crate::throttle::Throttle;
use crate::volume::{Volume, succeeded};

/// Each engine numbers its handles in a range of this many bits, before it runs into the next engine's range.
const SERIAL_BITS: u32 = 20;

/// The components from which a mount is built.
pub struct Parts {
    /// The client of the metadata service.
    pub session: Arc<WriteBackClient>,
    /// The shared memory for buffered writes. It must be empty, except for [`Vfs::resume`].
    pub arena: Arc<Arena>,
    /// Reads and writes file data.
    pub extents: Arc<Extents>,
    /// The clock for the timestamps of writes. It should agree with the metadata service's clock.
    pub clock: Arc<dyn Clock>,
    /// The space reservations of all mounts that use the same disks.
    pub reservations: Arc<DiskReservations>,
    /// The memory budgets that all mounts of this process share.
    pub memory: Arc<Memory>,
}

/// A mount's counters and gauges, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VfsStats {
    /// Inodes in the inode cache.
    pub nodes: u64,
    /// Buffered bytes that are not flushed yet.
    pub dirty_bytes: u64,
    /// Syncs that were served by the intent log.
    pub intents: u64,
    /// Bytes in the intent log that are not flushed yet.
    pub intent_bytes: u64,
    /// Lookups of a file's map that waited for the metadata service.
    pub map_misses: u64,
    /// Successful file flushes.
    pub flushes: u64,
    /// Failed file flushes. Their data stays buffered for the next attempt.
    pub flush_failures: u64,
    /// Files that have lost buffered writes.
    pub lost: u64,
    /// A block device that is still open has failed a request, because it had lost writes.
    pub device_failed: bool,
    /// Why requests are held back, if they are.
    pub held: Option<HoldReason>,
    /// How often [`Op::Persist`] had to wait.
    pub persist_waits: u64,
    /// What compaction has done.
    pub compaction: CompactionStats,
    /// What read-ahead has fetched and wasted.
    pub read_ahead: ReadAheadStats,
    /// The hits, misses and size of the memory cache.
    pub memory_cache: MemoryCacheStats,
}

/// One mount of a volume.
pub struct Vfs {
    pub(crate) volume: Arc<Volume>,
    pub(crate) arena: Arc<Arena>,
    pub(crate) table: Table,
    pub(crate) space: Arc<Space>,
    pub(crate) quotas: Quotas,
    /// Commits that are not yet durable at the metadata service.
    pub(crate) pending_commits: Arc<PendingCommits>,
    pub(crate) compaction: Compaction,
    pub(crate) read_ahead: Arc<ReadAhead>,
    pub(crate) seals: SealBudget,
    /// Bounds the extents that warm-up is fetching, with memory of read-ahead.
    pub(crate) warming: SealBudget,
    pub(crate) changes: Changes,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) hold: Hold,
    pub(crate) flusher: Flusher,
    pub(crate) intents: Intents,
    pub(crate) being_logged: BeingLogged,
    /// The files of an exclusive mount whose intents are corrupt.
    pub(crate) unreplayed: RwLock<HashSet<Ino>>,
    /// Inodes without a name that are not open any more.
    pub(crate) orphans: Orphans,
    /// Whether the mount refuses all further writes. Each write holds the read lock while it is buffered, so
    /// none is in progress once this is set.
    pub(crate) writes_ended: RwLock<bool>,
    pub(crate) names: NameLocks,
    /// Disk reservations for the write-through writes of a shared mount.
    pub(crate) room: DiskRoom,
    /// The file ranges to which a shared mount has made small writes, for compaction.
    pub(crate) pieces: Pieces,
    pub(crate) tallies: Tallies,
    pub(crate) unreported: Unreported,
    pub(crate) unsent_reads: UnsentReads,
    pub(crate) kernel: std::sync::OnceLock<std::sync::Weak<dyn crate::Kernel>>,
    /// The open handles of a block volume's file that have failed a request, because they had lost writes.
    pub(crate) failed_devices: Mutex<HashSet<Handle>>,
    /// See [`VfsStats::persist_waits`].
    pub(crate) persist_waits: AtomicU64,
    serial: AtomicU32,
    /// A previous engine served this mount, so files that it opened may still be open.
    pub(crate) resumed: bool,
    /// Nameless inodes that a previous engine kept for the kernel.
    found_nameless: Mutex<Vec<Ino>>,
    /// Directories that have moved to another parent since they were last opened. The kernel's cached listing
    /// of each still has the old parent as `..`.
    reparented: Mutex<HashSet<Ino>>,
}

impl Vfs {
    /// A mount over `parts` that has not recovered any writes yet.
    pub(crate) fn new(parts: Parts) -> Vfs {
        let Parts { session, arena, extents, clock, reservations, memory } = parts;
        arena.share(&memory.writes);
        // The handles of previous engines are still in use, so start above their serial numbers.
        let serial = (arena.engines_before() as u32) << SERIAL_BITS | 1;
        let throttle = Arc::<Throttle>::default();
        extents.limit_fills(throttle.clone());
        let volume = Arc::new(Volume::new(session, extents, clock));
        let freed = Arc::clone(&volume.freed);
        arena.on_freed(move || freed.notify_waiters());
        let room = DiskRoom::beside(&reservations);
        let (space, flusher) = (Arc::new(Space::new(reservations)), Flusher::default());
        let (pending_commits, unreported) = (Arc::default(), Unreported::of(&arena));
        Vfs {
            arena,
            table: Table::new(),
            quotas: Quotas::new(),
            compaction: Compaction::new(&volume, &space, &flusher.flushes, &pending_commits),
            pending_commits,
            read_ahead: ReadAhead::new(&memory),
            seals: SealBudget::new(&memory.seals),
            warming: SealBudget::new(&memory.reads),
            changes: Changes::default(),
            throttle,
            hold: Hold::default(),
            intents: Intents::default(),
            being_logged: BeingLogged::default(),
            unreplayed: RwLock::default(),
            orphans: Orphans::default(),
            writes_ended: RwLock::new(false),
            names: NameLocks::new(),
            room,
            pieces: Pieces::default(),
            tallies: Tallies::default(),
            unreported,
            unsent_reads: UnsentReads::default(),
            kernel: std::sync::OnceLock::new(),
            failed_devices: Mutex::default(),
            persist_waits: AtomicU64::new(0),
            serial: AtomicU32::new(serial),
            resumed: false,
            found_nameless: Mutex::default(),
            reparented: Mutex::default(),
            volume,
            space,
            flusher,
        }
    }

    /// Frees cached and spare memory that is idle, or that other mounts need more. Call it once a second.
    #[border::boxed]
    pub async fn trim(&self) {
        self.read_ahead.trim();
        self.throttle.charge_waste(self.read_ahead.stats().unused_bytes);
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

    /// Serves one operation. [`Op`] documents the [`Outcome`] of each.
    ///
    /// An operation's effect is visible to every later operation. A change of names or attributes is durable
    /// once a later `Fsync` or `FsyncDir` of any inode returns, or a later write through a `sync` handle.
    /// Such changes become durable in order, without gaps. Data written to other files may become durable
    /// later.
    ///
    /// An error means that nothing changed, except for `EIO` after the session has ended, when the outcome is
    /// unknown. Once polled, the future must be polled to completion. If it is dropped early, its work may or
    /// may not be done, and the references and pins that it counted are leaked.
    ///
    /// A resent request that has already run does not run again, and returns the same outcome.
    #[border::boxed]
    pub async fn handle(&self, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        self.dispatch(op, ctx).await
    }

    /// [`Vfs::handle`] without its box.
    pub(crate) async fn dispatch(&self, op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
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
            Op::Read { ino, handle, offset, len, flags } => {
                self.read(ctx, ino, handle, offset, len, flags).await
            }
            Op::Write { ino, handle, offset, data, flags } => {
                self.write(ctx, ino, handle, offset, &data, flags).await
            }
            Op::Flush { ino, handle, owner: _ } => self.close(ino, handle),
            Op::Open { ino, flags } => self.open(ctx, ino, flags).await,
            Op::Release { ino, handle } | Op::ReleaseDir { ino, handle } => self.release(ino, handle),
            Op::Fsync { ino, handle, data_only: _ } => self.fsync(ino, handle).await,
            Op::OpenDir { ino } => self.opendir(ctx, ino).await,
            Op::ReadDir { ino, handle: _, after, max, plus } => self.readdir(ino, after, max, plus).await,
            Op::SyncAccepted => {
                if !self.is_all_durable() {
                    Box::pin(self.flush_accepted()).await.map_err(|failed| failed.errno)?;
                }
                Box::pin(self.report_loss_to_syncfs(ctx)).await.map(|()| Outcome::Done)
            }
            Op::SyncFs => match Box::pin(self.flush_accepted()).await {
                Ok(()) => self.report_loss(arena::MountSync::Command).map(|()| Outcome::Done),
                Err(failed) => Err(failed.errno),
            },
            Op::Persist { ino } => Box::pin(self.persist(ino)).await.map(|()| Outcome::Done),
            Op::FsyncDir { ino, handle, .. } => self.fsync_dir(ino, handle).await,
            // The rarer operations are boxed, because a future is as large as its largest branch.
            Op::SetAttr { ino, set, kill_priv }
                if set.uid.or(set.gid).is_some() && self.volume.allowances.apply() =>
            {
                Box::pin(self.chown(ctx, ino, set, kill_priv)).await
            }
            Op::SetAttr { ino, set, kill_priv } => Box::pin(self.setattr(ctx, ino, set, kill_priv)).await,
            Op::ReadLink { ino } => self.readlink(ctx, ino).await,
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
            // On an exclusive mount the kernel manages file locks itself, and sends no lock requests.
            Op::GetLock { .. } | Op::SetLock { .. } | Op::Unlock { .. } => Err(Errno::ENOLCK),
            Op::StatFs { ino } => self.statfs(ino).await,
            Op::SetXattr { ino, name, value, mode, in_group } => {
                self.setxattr(ctx, ino, name, value, mode, in_group).await
            }
            Op::GetXattr { ino, name } => self.getxattr(ino, name).await,
            Op::ListXattr { ino } => self.listxattr(ctx, ino).await,
            Op::RemoveXattr { ino, name } => self.removexattr(ctx, ino, name).await,
            Op::Seek { ino, handle, offset, to } => Box::pin(self.seek(ino, handle, offset, to)).await,
            Op::Warm { ino, handle, offset, len, began } => {
                Box::pin(self.warm(ino, handle, offset, len, began)).await
            }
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
    #[border::boxed]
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

    /// Makes all further writes fail with `EIO`, so that a following [`Vfs::flush_everything`] stores every
    /// write that was ever accepted. Used to shut down a mount that is still in use.
    pub fn end_writes(&self) {
        *self.writes_ended.write() = true;
    }

    /// Compacts fragmented data in the background until `stop` resolves. Dropping the future may leave an
    /// unreferenced extent, which is freed when the session ends.
    pub async fn run_compactor(&self, stop: impl Future<Output = ()> + Send) {
        self.compaction.run(std::pin::pin!(stop)).await;
    }

    /// The mount's counters and gauges.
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
            persist_waits: self.persist_waits.load(Ordering::Relaxed),
            device_failed: !self.failed_devices.lock().is_empty(),
            held: self.hold.reason().filter(|_| !self.is_over()),
            compaction: self.compaction.stats(),
            read_ahead: self.read_ahead.stats(),
            memory_cache: self.read_ahead.memory_cache.stats(),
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

    /// As [`Volume::call`], for the command that carries out a request. Its journal entry is the evidence
    /// that the request has run. Fails with `EINTR` if the caller was interrupted first.
    pub(crate) async fn call_for(&self, ctx: Ctx, command: Command) -> Result<Reply, Errno> {
        let mut begins = |_: Option<&Reply>| self.changes.begin(ctx.unique);
        let reply = self.volume.session.call_if(ctx.unique, command, &mut begins).await;
        succeeded(reply.map_err(|error| self.volume.session_failed(&error))?.ok_or(Errno::EINTR)?)
    }

    /// Whether the session has ended, so that nothing can be read or stored any more.
    pub fn is_over(&self) -> bool {
        self.volume.broken().is_some()
    }
}
