//! The handle of a running mount: unmount, flush, quotas, counters, and a clean stop.

use std::path::Path;
use std::sync::{Arc, Weak};

use clock::Clock;
use file_cache::CachedMount;
use fuse::{Ended, UnmountError, User};
use meta_client::SessionError;
use shared_mount::SharedMount;
use types::Errno;

use crate::figures::Figures;
use crate::running::{RunningVolume, StopError};
use crate::snapshots;
use crate::start::OpenVolume;

/// A mounted volume.
///
/// Dropping it leaves the mount served as long as the process lives; [`Mount::stop`] ends it without loss.
pub struct Mount {
    kernel: Arc<fuse::Session>,
    volume: RunningVolume,
    /// What a read-only volume may have around that.
    cached: Weak<CachedMount>,
}

/// Why accepted data or commands are not durable yet.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// Accepted data could not be written; it waits for the next try.
    #[error("cannot flush written data")]
    Flush(#[from] vfs::FlushAllError),
    /// Changes of names and attributes could not be sent.
    #[error("cannot send pending changes to the metadata service")]
    Send(#[from] SessionError),
}

impl Mount {
    pub(crate) fn new(
        kernel: fuse::Session,
        volume: OpenVolume,
        shared: Option<Arc<SharedMount>>,
        cached: Weak<CachedMount>,
        clock: Arc<dyn Clock>,
    ) -> Mount {
        let kernel = Arc::new(kernel);
        let poll = match shared.clone() {
            Some(shared) => tokio::spawn(shared.run_leases()),
            None => tokio::spawn(snapshots::flush_on_request(Arc::clone(&kernel), Arc::clone(&volume.vfs))),
        };
        Mount { kernel, cached, volume: RunningVolume::start(volume, shared, clock, poll) }
    }

    /// The mount point as the mount table shows it.
    pub fn dir(&self) -> &Path {
        self.kernel.dir()
    }

    /// Resolves when no more requests come, however the mount was taken away. Dropping it has no effect.
    pub async fn ended(&self) -> Ended {
        self.kernel.ended().await
    }

    /// Unmounts, unless it is in use: then the error names the processes. A mount that is gone already is not an
    /// error.
    /// Dropping the future leaves it to be done.
    pub async fn unmount(&self) -> Result<(), UnmountError> {
        let kernel = Arc::clone(&self.kernel);
        beside(move || kernel.unmount()).await
    }

    /// Takes the mount out of the tree although it is in use; what is open stays usable until [`Mount::stop`].
    pub async fn detach(&self) -> Result<(), UnmountError> {
        let kernel = Arc::clone(&self.kernel);
        beside(move || kernel.detach()).await
    }

    /// The processes that use the mount or a copy of it in another mount namespace, as far as can be seen.
    pub async fn users(&self) -> Vec<User> {
        let kernel = Arc::clone(&self.kernel);
        beside(move || kernel.users_of_copies()).await
    }

    /// Sets or removes a quota; see [`Vfs::change_quota`].
    pub async fn change_quota(&self, command: namespace::Command) -> Result<(), Errno> {
        self.volume.vfs.change_quota(command).await
    }

    /// Wraps the key of an encrypted volume with the current master key, if the master keys have changed.
    pub async fn rewrap(&self, master: &codec::MasterKeys) -> Result<(), crate::UnlockError> {
        self.volume.rewrap(master).await
    }

    /// What the mount has done and holds.
    pub fn figures(&self) -> Figures {
        let kernel = self.kernel.figures();
        let (operations, running) = (kernel.snapshot(), kernel.running());
        let (mut files, (mut locks, mut lock_waits)) = (self.volume.vfs.figures(), (0, 0));
        if let Some(shared) = &self.volume.shared {
            (files.nodes, (locks, lock_waits)) = (shared.nodes() as u64, shared.locks());
        }
        Figures {
            operations,
            running,
            oldest_request: kernel.waiting_since().map(|since| since.elapsed()).unwrap_or_default(),
            files,
            pending: self.volume.session.pending() as u64,
            locks: locks as u64,
            lock_waits: lock_waits as u64,
            file_cache: self.cached.upgrade().map(|cached| cached.figures()).unwrap_or_default(),
            arena_used: self.volume.arena.used(),
            arena_capacity: self.volume.arena.capacity(),
        }
    }

    /// Writes what has been accepted until now; what comes meanwhile may wait for its turn. The metadata service has all
    /// of it when this returns `Ok`.
    pub async fn flush(&self) -> Result<(), FlushError> {
        let flushed = self.volume.vfs.flush_accepted().await;
        // Names and attributes are written back too, and failed data must not keep them from being sent.
        self.volume.session.sync().await?;
        Ok(flushed?)
    }

    /// Whether applications have made changes that exist only in this node's memory. Access times do not count.
    pub fn has_buffered_writes(&self) -> bool {
        self.volume.has_buffered_writes()
    }

    /// Whether the volume is out of reach for good, as after another node has opened it: what is not stored never will be.
    pub fn is_over(&self) -> bool {
        self.volume.vfs.is_over()
    }

    /// See [`RunningVolume::stop`]. To be called when the mount has ended or is detached.
    pub async fn stop(&self) -> Result<(), StopError> {
        self.volume.stop().await
    }
}

/// Runs what blocks beside the runtime's own threads: unmounting may need them to write mapped pages.
async fn beside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // Only at the runtime's own end, when no task can wait for this any more.
        Err(_) => std::future::pending().await,
    }
}
