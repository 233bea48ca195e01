//! The dispatch of operations on a shared mount, and its maintenance.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use meta_client::{Leases, Session, SessionError};
use namespace::{Answer, Attr, Query, row_of_session};
use types::{Consistency, Errno, Ino, VolumeId};
use vfs::{Ctx, InFlight, Notice, Op, Outcome, TimeToLive, Vfs, errno};

use crate::claims::LastLookups;
use crate::dentries::Dentries;
use crate::lifetimes::Lifetimes;
use crate::locks::Locks;
use crate::nodeid::{self, NodeId};
use crate::open_files::OpenFiles;
use crate::orphans::{AskKernel, InodesLater, PruneKernel};
use crate::pages::Pages;
use crate::recent::Recent;
use crate::references::{Place, References};
use crate::rollback::Rollbacks;
use crate::room::Removed;
use crate::stalls::Stalls;
use crate::statfs::Released;
use crate::turns::Turns;

/// Neither the name nor the attributes are cached by the kernel.
pub(crate) const NO_TIME: TimeToLive = TimeToLive { entry: Duration::ZERO, attr: Duration::ZERO };

/// While a compaction takes long, the rest of the maintenance is repeated at this interval.
const RELEASE_AGAIN: Duration = Duration::from_secs(1);

/// Sends notices to the kernel, in their order. The result lists the inodes of [`Notice::Attributes`] that it does not have. The
/// notices are sent even if the future is dropped.
pub type Notify = Arc<dyn Fn(Vec<Notice>) -> InodesLater + Send + Sync>;

/// The parts that a shared mount is made of.
pub struct Parts {
    /// The filesystem, over a shared session.
    pub vfs: Arc<Vfs>,
    /// The clock for waits other than those of leases.
    pub clock: Arc<dyn Clock>,
    /// After a failover: asks the kernel to which node IDs it still refers.
    pub before: Option<AskKernel>,
    /// Drops the kernel's unused dentries.
    pub prune_kernel: PruneKernel,
    /// Invalidates the kernel's caches.
    pub notify: Notify,
    /// Whether the kernel understands [`Notice::Name`].
    pub expires_names: bool,
    /// The table of open files. Without one, as on a mount of release 0.1, the kernel caches no pages.
    pub open_files: Option<OpenFiles>,
}

/// A shared mount: one of several of its volume.
pub struct SharedMount {
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) references: References,
    pub(crate) before: Option<AskKernel>,
    pub(crate) prune_kernel: PruneKernel,
    pub(crate) notify: Notify,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) dentries: Dentries,
    pub(crate) recent: Recent,
    pub(crate) pages: Option<Pages>,
    pub(crate) turns: Turns,
    pub(crate) stalls: Stalls,
    /// Signals that another mount is reading many files that this one has written.
    pub(crate) is_scanned: tokio::sync::Notify,
    /// Operations in flight that may give the kernel a reference.
    pub(crate) entering: InFlight,
    pub(crate) renaming: InFlight,
    pub(crate) removed: Removed,
    pub(crate) released: Released,
    pub(crate) rollbacks: Rollbacks,
    pub(crate) locks: Locks,
    /// The handles that were open on files with lost locks when this mount began.
    pub(crate) lost_handles: Vec<(Ino, vfs::Handle)>,
    pub(crate) last_lookups: LastLookups,
}

impl SharedMount {
    /// Creates a mount from `parts`. The caller must run [`SharedMount::run_leases`], and call [`SharedMount::tidy`]
    /// once a second.
    pub fn new(parts: Parts) -> SharedMount {
        let Parts { vfs, clock, before, prune_kernel, notify, expires_names, mut open_files } = parts;
        let leases = vfs.leases().expect("a shared mount has a shared session");
        leases.set_supported(vfs.may_take_leases());
        let expiry = open_files.as_mut().and_then(OpenFiles::take_expiry);
        let callers = open_files.as_mut().map(OpenFiles::take_callers).unwrap_or_default();
        let lost_handles =
            open_files.iter().flat_map(|table| table.handles_of(&vfs.files_with_lost_locks())).collect();
        let pages = open_files.map(|open_files| Pages::new(open_files, before.is_some(), leases));
        SharedMount {
            lifetimes: Lifetimes::new(expires_names, before.is_some(), expiry, callers),
            dentries: Dentries::default(),
            recent: Recent::default(),
            pages,
            turns: Turns::default(),
            stalls: Stalls::default(),
            is_scanned: tokio::sync::Notify::new(),
            vfs,
            clock,
            references: References::default(),
            before,
            prune_kernel,
            notify,
            entering: InFlight::default(),
            renaming: InFlight::default(),
            removed: Removed::default(),
            released: Released::default(),
            rollbacks: Rollbacks::default(),
            locks: Locks::default(),
            lost_handles,
            last_lookups: LastLookups::default(),
        }
    }

    /// Serves one operation, as [`Vfs::handle`] does. Its effect shows to every operation that begins afterwards, on any mount of
    /// the volume that is not in the mode `close-to-open`.
    pub async fn serve(&self, mut op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        self.serve_in_place(&mut op, ctx).await
    }

    /// Like [`SharedMount::serve`]. An [`Op::Write`] stays with the caller, with its node ID replaced by the inode
    /// number; any other operation is consumed.
    pub(crate) async fn serve_in_place(&self, op: &mut Op, ctx: Ctx) -> Result<Outcome, Errno> {
        if let Some((id, count)) = op.drops_references() {
            return self.forget(ctx, NodeId(id), count).await;
        }
        if self.is_over() && !matches!(op, Op::Flush { .. } | Op::Release { .. } | Op::ReleaseDir { .. }) {
            return Err(Errno::EIO);
        }
        self.lifetimes.wakeups.note_request(ctx, op);
        self.last_lookups.note_request(ctx.pid, op);
        self.references.note_request(ctx.pid, op);
        let id = nodeid::resolve(op);
        // The kernel updates what it caches of the node ID that it used. Only an inode's own number has such caches.
        let is_through_alias = op.is_non_idempotent() && !id.is_primary();
        let _changing = self.begin_change(op);
        let _locker = self.caches_names().then(|| self.lifetimes.lockers.enter(id, op));
        if let Err(errno) = self.vfs.admit(op, ctx).await {
            if matches!(op, Op::Write { flags, .. } if flags.direct) {
                self.rollbacks.expect(id.ino(), ctx);
            }
            return Err(errno);
        }
        let _using = self.use_turn(id, op);
        let is_write = matches!(op, Op::Write { .. });
        let taken = if is_write { Op::SyncFs } else { std::mem::replace(op, Op::SyncFs) };
        let (kept, op) = (&*op, taken);
        let outcome = match op {
            _ if is_write => self.write(ctx, id, kept).await,
            Op::Lookup { parent, name } => self.lookup(ctx, &Place::new(parent, name)).await,
            Op::GetAttr { .. } => self.getattr(ctx, id).await,
            Op::GetXattr { ino, name } => self.getxattr(ctx, ino, name).await,
            Op::Open { flags, .. } => Box::pin(self.open(ctx, id, flags)).await,
            Op::Read { ino, handle, offset, len, mut flags } => {
                if flags.fills_pages {
                    return Box::pin(self.fill(id, offset..offset + u64::from(len), op, ctx)).await;
                }
                flags.uses_memory_cache =
                    !flags.direct && self.leases().consistency() != Consistency::Uncached;
                self.run(Op::Read { ino, handle, offset, len, flags }, ctx).await
            }
            Op::Flush { ino, handle, owner } => {
                Box::pin(self.close(ino, handle, owner)).await;
                self.run(op, ctx).await
            }
            Op::Release { ino, handle } => {
                Box::pin(self.release(ino, handle)).await;
                self.pages.iter().for_each(|pages| pages.close(id, handle));
                self.run(op, ctx).await
            }
            op => Box::pin(self.handle_others(op, id, ctx)).await,
        };
        if is_through_alias {
            Box::pin(self.invalidate_primary(id.ino())).await;
        }
        outcome
    }

    /// Handles the rarer operations. They are separate because a future is as large as its largest branch.
    async fn handle_others(&self, op: Op, id: NodeId, ctx: Ctx) -> Result<Outcome, Errno> {
        match op {
            Op::SetAttr { .. } => self.setattr(ctx, id, op).await,
            Op::Create { parent, name, kind, mode, umask, open } => {
                let place = Place::new(parent, name.clone());
                self.create(ctx, place, Op::Create { parent: id.ino(), name, kind, mode, umask, open }, open)
                    .await
            }
            Op::CreateNameless { .. } => self.create_nameless(ctx, op).await,
            Op::Unlink { ref name, .. } | Op::Rmdir { ref name, .. } => {
                self.unlink(ctx, Place { parent: id, name: name.clone() }, op).await
            }
            Op::Rename { parent, name, new_parent, new_name, flags } => {
                self.rename(ctx, Place::new(parent, name), Place::new(new_parent, new_name), flags).await
            }
            Op::Link { parent, name, .. } => self.link(ctx, id.ino(), Place::new(parent, name)).await,
            Op::OpenDir { .. } => match self.run(op, ctx).await? {
                // The kernel would keep a listing without any lifetime.
                Outcome::Opened { handle, .. } => {
                    Ok(Outcome::Opened { handle, keep_cache: false, direct: true })
                }
                other => Ok(other),
            },
            Op::ReadDir { .. } => self.readdir(ctx, id, op).await,
            Op::GetLock { ino, owner, range } => self.get_lock(ino, owner, range).await,
            Op::SetLock { ino, lock, waits } => self.lock(ctx, ino, lock, waits).await,
            Op::Unlock { ino, owner, start, last } => self.unlock(ino, owner, start, last).await,
            Op::StatFs { ino } => self.statfs(ino).await,
            Op::CopyRange { .. } | Op::Fallocate { .. } => self.change_range(ctx, id, op).await,
            // A hole may have data in dirty mapped pages, and syncing the mount must include those pages too.
            Op::Seek { .. } | Op::SyncFs => {
                self.write_mapped_pages(matches!(op, Op::Seek { .. }).then_some(id)).await;
                self.run(op, ctx).await
            }
            op => self.run(op, ctx).await,
        }
    }

    /// Passes an operation on. It must name inodes by their numbers.
    pub(crate) fn run(&self, op: Op, ctx: Ctx) -> impl Future<Output = Result<Outcome, Errno>> + Send + '_ {
        Vfs::handle(&self.vfs, op, ctx)
    }

    async fn forget(&self, ctx: Ctx, id: NodeId, count: u64) -> Result<Outcome, Errno> {
        self.references.drop_some(id, count);
        let left = self.references.ids_of(id.ino());
        if !left.contains(&id) {
            self.pages.iter().for_each(|pages| pages.forget(id));
            self.dentries.forget(id, || !self.references.ids_of(id.ino()).contains(&id));
        }
        match left.is_empty() {
            true => self.run(Op::Forget { ino: id.ino(), count: u64::MAX }, ctx).await,
            false => Ok(Outcome::Done),
        }
    }

    /// Maintenance, to be called once a second: releases orphans that the kernel has forgotten, and compacts small writes. What
    /// fails is retried the next time.
    #[border::boxed]
    pub async fn tidy(&self) {
        let released = self.release_unused().await;
        let has_compacted = tokio::sync::Notify::new();
        let compact = async {
            let compacted = self.vfs.compact_shared().await;
            has_compacted.notify_one();
            compacted
        };
        // Compaction may wait for a blocked file, whose replay may need the space of removed files.
        let keep_releasing = async {
            while tokio::time::timeout(RELEASE_AGAIN, has_compacted.notified()).await.is_err() {
                let _ = self.release_unused().await;
            }
        };
        let (compacted, ()) = tokio::join!(compact, keep_releasing);
        if let Err(error) = released.and(compacted) {
            tracing::debug!(%error, "maintenance of a shared mount failed; retrying");
        }
    }

    async fn release_unused(&self) -> Result<(), Errno> {
        self.vfs.trim().await;
        self.recent.trim();
        self.check_session().await;
        Box::pin(self.free_deleted_stalls()).await;
        Box::pin(self.give_up_forgotten()).await.map(drop)
    }

    /// Whether the session is over, by fencing for example: nothing can be read or changed any more.
    pub fn is_over(&self) -> bool {
        self.vfs.is_over()
    }

    /// How many owners have locks, counted once for each file, and how many requests wait for one.
    pub fn locks(&self) -> (usize, usize) {
        self.locks.count()
    }

    /// How many inodes the kernel refers to.
    pub fn nodes(&self) -> usize {
        self.references.len()
    }

    pub(crate) fn session(&self) -> &Session {
        self.vfs.client().session()
    }

    pub(crate) fn leases(&self) -> &Leases {
        self.vfs.leases().expect("checked when the mount was made")
    }

    pub(crate) fn volume(&self) -> VolumeId {
        self.session().info().volume
    }

    /// Sends a query. `Answer::Failed` is an error here.
    pub(crate) async fn ask(&self, query: Query) -> Result<Answer, Errno> {
        self.vfs.ask(query).await
    }

    /// The attributes of the rows, without the effect of buffered writes.
    pub(crate) async fn attr(&self, ino: Ino) -> Result<Attr, Errno> {
        match self.ask(Query::GetAttr { volume: self.volume(), ino }).await? {
            Answer::Attr(attr) => Ok(attr),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Detects that the session was fenced. Without leases, reads alone would not: the service answers them while this
    /// node has any session on the volume.
    async fn check_session(&self) {
        if self.leases().is_supported() {
            return;
        }
        match self.session().read(row_of_session(&self.session().info())).await {
            Ok(Answer::Rows(rows)) if rows.is_empty() => _ = self.vfs.session_failed(&SessionError::Fenced),
            Ok(_) => {}
            Err(error) => _ = self.vfs.session_failed(&error),
        }
    }
}
