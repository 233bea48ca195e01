//! The lifecycle of a mount: serving, syncing and unmounting it.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use fuse_mount::{MountPoint, MountState, SyncMethod};
use rustix::io::Errno;
use tokio::runtime::Handle as Runtime;
use tokio::sync::watch;
use vfs::Filesystem;

use crate::background::{BackgroundLimit, BackgroundRoom};
use crate::channel::{self, ReaderLimits, SyncFileServer};
use crate::open_caches::{CacheDropper, OpenCaches};
use crate::pages::PageCoherence;
use crate::resume::{HeldMount, ResumeError, SyncPath, request_memory};
use crate::server::Server;
use crate::stats::FuseStats;
use crate::users::{self, User};

/// The reason why a mount receives no more requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ended {
    /// The mount was unmounted, and its last open file is closed.
    Unmounted,
    /// The connection was aborted; the mount is still in the table and answers `ENOTCONN`.
    Aborted,
    /// Reading requests failed.
    Failed(String),
}

/// The reason why a mount could not be unmounted.
#[derive(Debug, thiserror::Error)]
pub enum UnmountError {
    /// The mount is in use.
    #[error("{} is in use{}", .dir.display(), list(.users))]
    Busy {
        /// The mount point.
        dir: PathBuf,
        /// The processes and mounts that use it, as far as they are visible.
        users: Vec<User>,
    },
    /// The system call, or fusermount3, failed.
    #[error("cannot unmount {}", .dir.display())]
    System {
        /// The mount point.
        dir: PathBuf,
        /// The error that the unmount returned.
        #[source]
        source: io::Error,
    },
}

fn list(users: &[User]) -> String {
    let each: Vec<String> = users.iter().map(User::to_string).collect();
    if each.is_empty() { String::new() } else { format!(": {}", each.join(", ")) }
}

/// A mount and the threads that serve it.
///
/// Dropping it neither unmounts nor stops the threads: they run until the mount is gone or the process ends. A mount
/// that is left behind by its process answers `ENOTCONN` until it is detached.
pub struct Session {
    place: MountPoint,
    stats: Arc<FuseStats>,
    ended: watch::Receiver<Option<Ended>>,
    filesystem: Weak<dyn Filesystem>,
    background: Weak<BackgroundLimit>,
    /// Of an exclusive mount.
    pages: Weak<PageCoherence>,
    sync_method: SyncMethod,
}

impl Session {
    /// Starts serving a mount whose device another process keeps open, with at least one reader thread. Any previous
    /// engine must be completely dead. The requests that it had read arrive again, marked as [resent](vfs::Ctx), and
    /// `filesystem` must know which of them were already run. The mount is usable on return.
    ///
    /// Operations that must wait are spawned on `runtime`, which needs at least one worker thread of its own and must
    /// live as long as the session.
    ///
    /// Neither an error, nor dropping the session, nor the death of the process unmounts the mount. After an error no
    /// request has been read, so a retry loses nothing.
    pub fn resume(
        filesystem: Arc<dyn Filesystem>,
        kept: &HeldMount,
        readers: impl Into<ReaderLimits>,
        runtime: Runtime,
    ) -> Result<Session, ResumeError> {
        Session::resume_with(filesystem, kept, None, readers.into(), runtime)
    }

    /// As [`Session::resume`]. An exclusive mount lists its open files in `open_files`, a memory file that is empty at first and
    /// that the next engine gets too.
    pub fn resume_with(
        filesystem: Arc<dyn Filesystem>,
        kept: &HeldMount,
        open_files: Option<OwnedFd>,
        readers: ReaderLimits,
        runtime: Runtime,
    ) -> Result<Session, ResumeError> {
        let (stats, mut pages) = (Arc::new(FuseStats::new()), Weak::new());
        // A shared mount keeps the kernel's pages coherent itself, under its leases.
        let filesystem: Arc<dyn Filesystem> = match kept.agreed.is_shared() {
            true => filesystem,
            false => {
                let notifier = fuse_mount::notifier(kept.device.as_fd());
                let notifier = notifier.map_err(|source| ResumeError::System { call: "fcntl(2)", source })?;
                let memory = open_files.map_or_else(request_memory, Ok);
                let caches = memory.and_then(|memory| OpenCaches::new(memory, kept));
                let caches = caches.map_err(ResumeError::OpenFiles)?;
                let coherent = Arc::new(PageCoherence::new(filesystem, notifier, caches));
                pages = Arc::downgrade(&coherent);
                coherent
            }
        };
        let (served, filesystem) = (Arc::clone(&filesystem), Arc::downgrade(&filesystem));
        let background = BackgroundLimit::new(kept, runtime.clone())
            .map_err(|source| ResumeError::System { call: "fcntl(2)", source })?;
        let limit = Arc::downgrade(&background);
        // First, because a sync must wait for every change that the mount accepts.
        let sync_file = match &kept.sync {
            SyncPath::Device { device, requests } => {
                let started =
                    SyncFileServer::start(kept, (device, requests), filesystem.clone(), runtime.clone());
                Some(started.map_err(ResumeError::SyncFile)?)
            }
            SyncPath::Request | SyncPath::AtClose => None,
        };
        let server = Server::new(served, runtime, Arc::clone(&stats), background, readers.min, kept);
        let ended = channel::take_over(server, kept, readers)
            .inspect_err(|_| sync_file.into_iter().for_each(SyncFileServer::stop))?;
        if kept.agreed.is_shared() {
            fuse_mount::mark_bind_mounts(fuse_mount::Watched::Device(kept.place.dev));
        }
        let (place, sync_method) = (kept.place.clone(), kept.sync_method());
        Ok(Session { place, stats, ended, filesystem, background: limit, pages, sync_method })
    }

    /// Returns the means to drop the kernel's caches of an exclusive mount's open files.
    pub fn cache_dropper(&self) -> CacheDropper {
        self.pages.upgrade().map_or_else(|| CacheDropper::new(None), |pages| pages.cache_dropper())
    }

    /// When the lease of an exclusive mount ends, as this or an earlier engine has recorded it.
    pub fn recorded_lease(&self) -> Option<Duration> {
        self.pages.upgrade()?.caches.lease()
    }

    /// Records that time for the next engine.
    pub fn record_lease(&self, until: Duration) {
        self.pages.upgrade().inspect(|pages| pages.caches.set_lease(until));
    }

    /// How sync(2) waits for this mount.
    pub fn sync_method(&self) -> SyncMethod {
        self.sync_method
    }

    /// Returns a handle for raising the kernel's limit on background requests.
    pub fn background_room(&self) -> BackgroundRoom {
        BackgroundRoom::new(Weak::clone(&self.background))
    }

    /// Stores all writes, including the kernel's dirty pages.
    pub async fn sync(&self) -> Result<(), types::Errno> {
        let Some(filesystem) = self.filesystem.upgrade() else { return Ok(()) };
        let ctx = vfs::Ctx { cred: namespace::Cred { uid: 0, gid: 0 }, pid: 0, unique: 0, resent: false };
        filesystem.handle(vfs::Op::SyncFs, ctx).await.map(drop)
    }

    /// The mount point as the mount table shows it.
    pub fn dir(&self) -> &Path {
        &self.place.dir
    }

    /// The operation metrics of this session.
    pub fn stats(&self) -> &Arc<FuseStats> {
        &self.stats
    }

    /// Waits until the connection ends, for whatever reason. Dropping the future has no effect.
    pub async fn ended(&self) -> Ended {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(ended) => ended.clone().unwrap_or(Ended::Unmounted),
            Err(_) => Ended::Failed("the mount's FUSE thread exited".to_string()),
        }
    }

    /// Unmounts, unless it is in use. A mount that is gone already is not an error.
    ///
    /// Blocks, and may need requests answered meanwhile (dirty mapped pages are written), so it must not be called on
    /// the runtime's own threads. The last requests may still be running when it returns: see [`Session::ended`].
    pub fn unmount(&self) -> Result<(), UnmountError> {
        self.take_away(false)
    }

    /// Unmounts lazily. Open files stay usable as long as this process serves the mount.
    pub fn detach(&self) -> Result<(), UnmountError> {
        self.take_away(true)
    }

    /// The processes and mounts that keep this mount busy, as far as they are visible.
    pub fn users(&self) -> Vec<User> {
        users::find(&self.place)
    }

    /// The processes that keep the connection open, through this mount or any copy of it, even after a lazy unmount.
    pub fn users_of_copies(&self) -> Vec<User> {
        users::find_in_copies(&self.place)
    }

    fn take_away(&self, lazily: bool) -> Result<(), UnmountError> {
        let dir = || self.place.dir.clone();
        let system = |source| UnmountError::System { dir: dir(), source };
        match self.place.look().map_err(system)? {
            MountState::Gone => return Ok(()),
            MountState::There => {}
            // umount2(2) would remove the covering mount instead of this one.
            MountState::Covered => {
                return Err(UnmountError::Busy { dir: dir(), users: vec![User::Mount { path: dir() }] });
            }
        }
        match self.place.unmount(lazily) {
            Ok(()) => Ok(()),
            Err(error) if error.raw_os_error() == Some(Errno::BUSY.raw_os_error()) => {
                Err(UnmountError::Busy { dir: dir(), users: self.users() })
            }
            Err(error) => match self.place.look() {
                Ok(MountState::Gone) => Ok(()), // another umount was faster
                _ => Err(system(error)),
            },
        }
    }
}
