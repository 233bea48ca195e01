//! The dispatch of operations on a shared mount, and its maintenance.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use clock::Clock;
use extents::Extents;
use meta_client::{SessionError, SharedSession};
use namespace::{Answer, Attr, Command, Query, Reply, row_of_session};
use types::{Errno, Ino, VolumeId};
use vfs::{Ctx, DiskRoom, Handle, Op, OpenFlags, Outcome, TimeToLive, errno};

use crate::claims::LastLookups;
use crate::compact::Pieces;
use crate::in_flight::InFlight;
use crate::locks::Locks;
use crate::nodeid::{self, NodeId};
use crate::orphans::{AskKernel, PruneKernel};
use crate::references::{Place, References};
use crate::rollback::Rollbacks;
use crate::room::Removed;
use crate::statfs::Released;

/// Names and attributes are not cached by the kernel.
pub(crate) const NO_TIME: TimeToLive = TimeToLive { entry: Duration::ZERO, attr: Duration::ZERO };

/// The bits of a handle's number that count the open files of one process; the other 20 are the session's epoch.
const HANDLE_BITS: u32 = 40;

/// The parts that a shared mount is made of.
pub struct Parts {
    /// The session with the metadata service.
    pub session: Arc<SharedSession>,
    /// The client of file data.
    pub extents: Arc<Extents>,
    /// The free space of the disks, without the reservations of other mounts.
    pub room: DiskRoom,
    /// The clock for waits. Timestamps of files come from the metadata service.
    pub clock: Arc<dyn Clock>,
    /// After a failover: asks the kernel to which node IDs it still refers.
    pub before: Option<AskKernel>,
    /// Drops the kernel's unused dentries.
    pub prune_kernel: PruneKernel,
}

/// A shared mount: one of several of its volume.
pub struct Through {
    pub(crate) session: Arc<SharedSession>,
    pub(crate) extents: Arc<Extents>,
    pub(crate) room: DiskRoom,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) references: References,
    pub(crate) before: Option<AskKernel>,
    pub(crate) prune_kernel: PruneKernel,
    /// Operations in flight that may give the kernel a reference.
    pub(crate) entering: InFlight,
    pub(crate) renaming: InFlight,
    pub(crate) removed: Removed,
    pub(crate) released: Released,
    pub(crate) rollbacks: Rollbacks,
    pub(crate) pieces: Pieces,
    pub(crate) locks: Locks,
    pub(crate) last_lookups: LastLookups,
    /// Whether a quota may still have to be counted; `true` at the start, since an earlier process may have left one.
    pub(crate) counting: AtomicBool,
    is_over: AtomicBool,
    /// The number of the next open file. Locks are found by it, so it is unique in the session.
    next_handle: AtomicU64,
}

impl Through {
    /// A mount over `parts`. [`Through::tidy`] has to be called once a second.
    pub fn new(parts: Parts) -> Through {
        let Parts { session, extents, room, clock, before, prune_kernel } = parts;
        // Each process that serves the mount has an epoch of its own.
        let first_handle = u64::from(session.session().info().epoch.0) << HANDLE_BITS;
        Through {
            session,
            extents,
            room,
            clock,
            references: References::default(),
            before,
            prune_kernel,
            entering: InFlight::default(),
            renaming: InFlight::default(),
            removed: Removed::default(),
            released: Released::default(),
            rollbacks: Rollbacks::default(),
            pieces: Pieces::default(),
            locks: Locks::default(),
            last_lookups: LastLookups::default(),
            counting: AtomicBool::new(true),
            is_over: AtomicBool::new(false),
            next_handle: AtomicU64::new(first_handle),
        }
    }

    /// Serves one operation; [`Op`] says which [`Outcome`] answers it.
    ///
    /// What it did is durable when it returns, and shows to every operation on any mount of the volume that begins then. An
    /// error means that nothing changed, but for `EIO` after the session ended: then it is unknown. A future that was polled is to
    /// be polled to its end, and a request that changes something is [`Through::answered`] at last.
    ///
    /// A request that is resent and was run is not run again.
    pub async fn handle(&self, mut op: Op, ctx: Ctx) -> Result<Outcome, Errno> {
        if let Some((ino, count)) = op.drops_references() {
            self.references.drop_some(NodeId(ino), count);
            return Ok(Outcome::Done);
        }
        if self.is_over() && !matches!(op, Op::Flush { .. } | Op::Release { .. } | Op::ReleaseDir { .. }) {
            return Err(Errno::EIO);
        }
        self.last_lookups.note_request(ctx.pid, &op);
        self.references.note_request(ctx.pid, &op);
        nodeid::resolve(&mut op);
        if ctx.resent
            && let Some(reply) = self.session.reply_to(ctx.unique)
        {
            return Box::pin(self.replay_outcome(op, ctx, reply)).await;
        }
        match op {
            Op::Lookup { parent, name } => self.lookup(ctx, Place::new(parent, name)).await,
            Op::GetAttr { ino } => self.getattr(ino).await,
            Op::SetAttr { ino, set, kill_priv } => self.setattr(ctx, ino, set, kill_priv).await,
            Op::ReadLink { ino } => self.readlink(ino).await,
            Op::Create { parent, name, kind, mode, umask, open } => {
                let place = Place::new(parent, name.clone());
                let parent = place.parent.ino();
                let command = Command::Create { parent, name, kind, mode, umask, cred: ctx.cred };
                self.create(ctx, place, command, open).await
            }
            Op::CreateNameless { parent, mode, umask, open } => {
                let command = Command::CreateNameless { parent, mode, umask, cred: ctx.cred };
                self.create_nameless(ctx, command, open).await
            }
            Op::Unlink { parent, name } => self.unlink(ctx, parent, name, false).await,
            Op::Rmdir { parent, name } => self.unlink(ctx, parent, name, true).await,
            Op::Rename { parent, name, new_parent, new_name, flags } => {
                self.rename(ctx, Place::new(parent, name), Place::new(new_parent, new_name), flags).await
            }
            Op::Link { ino, parent, name } => self.link(ctx, ino, Place::new(parent, name)).await,
            Op::Open { ino, flags } => self.open(ctx, ino, flags).await,
            Op::OpenDir { ino } => self.opendir(ino).await,
            Op::ReadDir { ino, handle: _, after, max, plus } => self.readdir(ino, after, max, plus).await,
            Op::Read { ino, handle, offset, len, flags: _ } => self.read(ino, handle, offset, len).await,
            Op::Write { ino, handle, offset, data, flags } => {
                self.write(ctx, ino, handle, offset, &data, flags).await
            }
            Op::GetLock { ino, owner, range } => self.test_lock(ino, owner, range).await,
            Op::SetLock { ino, lock, waits } => self.lock(ctx, ino, lock, waits).await,
            Op::Unlock { ino, owner, start, last } => self.unlock(ino, owner, start, last).await,
            Op::Flush { ino, handle: _, owner } => self.close(ino, owner).await,
            Op::Release { ino, handle } => self.release(ino, handle).await,
            // Everything is durable already, and a handle is nothing but its bits.
            Op::Fsync { .. } | Op::ReleaseDir { .. } | Op::FsyncDir { .. } | Op::SyncFs => Ok(Outcome::Done),
            Op::StatFs { ino } => self.statfs(ino).await,
            Op::SetXattr { ino, name, value, mode, in_group } => {
                self.setxattr(ctx, (ino, name), value, mode, in_group).await
            }
            Op::GetXattr { ino, name } => self.getxattr(ino, name).await,
            Op::ListXattr { ino } => self.listxattr(ctx, ino).await,
            Op::RemoveXattr { ino, name } => self.removexattr(ctx, ino, name).await,
            Op::Seek { ino, handle, offset, to } => self.seek(ino, handle, offset, to).await,
            Op::CopyRange { ino, handle, offset, to, to_handle, to_offset, len } => {
                self.copy_range(ctx, (ino, handle, offset), (to, to_handle, to_offset), len).await
            }
            Op::Fallocate { ino, handle, mode, offset, len } => {
                self.fallocate(ctx, ino, handle, mode, offset..offset.saturating_add(len)).await
            }
            // What drops references is done above.
            _ => Ok(Outcome::Done),
        }
    }

    /// Maintenance, to be called once a second: releases orphans that the kernel has forgotten, compacts small writes, and counts new
    /// quotas. What fails is retried the next time.
    pub async fn tidy(&self) {
        self.check_session().await;
        let given_up = self.give_up_forgotten().await.map(drop);
        let compacted = self.compact().await;
        let counted = self.count_quota().await;
        if let Err(error) = given_up.and(compacted).and(counted) {
            tracing::debug!(%error, "maintenance of a shared mount failed; retrying");
        }
    }

    /// Whether the session is over, by fencing for example: nothing can be read or changed any more.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// How many owners have locks, counted once for each file, and how many requests wait for one.
    pub fn locks(&self) -> (usize, usize) {
        self.locks.count()
    }

    /// How many inodes the kernel refers to.
    pub fn nodes(&self) -> usize {
        self.references.len()
    }

    pub(crate) fn volume(&self) -> VolumeId {
        self.session.session().info().volume
    }

    pub(crate) fn new_handle(&self, flags: OpenFlags) -> Handle {
        let number = self.next_handle.fetch_add(1, Ordering::Relaxed);
        Handle::new(flags, (number >> u32::BITS) as u32, number as u32)
    }

    /// Sends a query. `Answer::Failed` is an error here.
    pub(crate) async fn ask(&self, query: Query) -> Result<Answer, Errno> {
        match self.session.session().read(query).await {
            Ok(Answer::Failed(errno)) => Err(errno),
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.no_answer(&error)),
        }
    }

    pub(crate) async fn attr(&self, ino: Ino) -> Result<Attr, Errno> {
        match self.ask(Query::GetAttr { volume: self.volume(), ino }).await? {
            Answer::Attr(attr) => Ok(attr),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }

    /// Runs the command of a FUSE request, once. `Reply::Failed` is an error here.
    pub(crate) async fn call(&self, ctx: Ctx, command: Command) -> Result<Reply, Errno> {
        match self.session.call_for(ctx.unique, command).await {
            Ok(Reply::Failed(errno)) => Err(errno),
            Ok(reply) => Ok(reply),
            Err(error) => Err(self.no_answer(&error)),
        }
    }

    /// Notices that the session was fenced. Reads alone would not: the service answers them as long as this node has any session of
    /// the volume.
    async fn check_session(&self) {
        let session = self.session.session();
        match session.read(row_of_session(&session.info())).await {
            Ok(Answer::Rows(rows)) if rows.is_empty() => _ = self.no_answer(&SessionError::Fenced),
            Ok(_) => {}
            Err(error) => _ = self.no_answer(&error),
        }
    }

    /// The errno of a failed call; notes if the session is over.
    pub(crate) fn no_answer(&self, error: &SessionError) -> Errno {
        if !errno::session_goes_on(error) && !self.is_over.swap(true, Ordering::Relaxed) {
            tracing::error!(%error, "the mount has lost access to its volume; remount the volume");
        }
        errno::of_session(error)
    }
}
