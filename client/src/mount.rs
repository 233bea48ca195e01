//! The handle of a running mount: unmount, flush, quotas, counters, and a clean stop.

use std::path::Path;
use std::sync::{Arc, Weak};

use file_cache::CachedMount;
use fuse::{Ended, UnmountError, User};
use meta_client::SessionError;
use namespace::Command;
use tokio::task::JoinHandle;
use types::Errno;
use vfs::{Ctx, Op};

use crate::recovery::{Current, Recovery};
use crate::running::StopError;
use crate::stats::ClientStats;

/// A mounted volume.
///
/// Dropping it leaves the mount served as long as the process lives; [`Mount::stop`] ends it without loss.
pub struct Mount {
    kernel: Arc<fuse::Session>,
    volume: Arc<Current>,
    /// The state and task that resume a shared mount after it is fenced.
    recovery: Option<(Arc<Recovery>, JoinHandle<()>)>,
    /// The file cache layer, if the volume is read-only and uses one.
    cached: Weak<CachedMount>,
}

/// Why accepted data or commands are not durable yet.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// Accepted data could not be written. It stays buffered for the next attempt.
    #[error("cannot flush written data")]
    Flush(#[from] vfs::FlushAllError),
    /// Changes of names and attributes could not be sent.
    #[error("cannot send pending changes to the metadata service")]
    Send(#[from] SessionError),
}

impl Mount {
    pub(crate) fn new(
        kernel: Arc<fuse::Session>,
        volume: Arc<Current>,
        recovery: Option<Arc<Recovery>>,
        cached: Weak<CachedMount>,
    ) -> Mount {
        let recovery = recovery.map(|recovery| {
            (Arc::clone(&recovery), tokio::spawn(recovery.run(Arc::clone(&volume), kernel.background_room())))
        });
        Mount { kernel, volume, recovery, cached }
    }

    /// The mount point as the mount table shows it.
    pub fn dir(&self) -> &Path {
        self.kernel.dir()
    }

    /// Resolves when the kernel sends no more requests, however the mount was removed. Cancel safe.
    #[border::boxed]
    pub async fn ended(&self) -> Ended {
        self.kernel.ended().await
    }

    /// Unmounts the volume. If it is in use, the error names the processes. An already removed mount is not an error.
    /// The unmount continues if the future is dropped.
    #[border::boxed]
    pub async fn unmount(&self) -> Result<(), UnmountError> {
        let kernel = Arc::clone(&self.kernel);
        self.without_limits(beside(move || kernel.unmount())).await
    }

    /// Lazily unmounts the volume, even if it is in use. Open files stay usable until [`Mount::stop`].
    pub async fn detach(&self) -> Result<(), UnmountError> {
        let kernel = Arc::clone(&self.kernel);
        self.volume.get().vfs.throttle().lift();
        beside(move || kernel.detach()).await
    }

    /// Runs work that must not wait behind throttled requests.
    pub(crate) async fn without_limits<T>(&self, work: impl Future<Output = T>) -> T {
        let throttle = Arc::clone(self.volume.get().vfs.throttle());
        let _waiver = throttle.waive();
        work.await
    }

    /// The processes that use the mount or a copy of it in another mount namespace, as far as can be seen.
    pub async fn users(&self) -> Vec<User> {
        let kernel = Arc::clone(&self.kernel);
        beside(move || kernel.users_of_copies()).await
    }

    /// Sets or removes a quota, or the attribute that marks one; see [`Vfs::change_quota`].
    #[border::boxed]
    pub async fn change_quota(&self, command: Command) -> Result<(), Errno> {
        let volume = self.volume.get();
        let (op, cred) = match command {
            Command::SetXattr { ino, name, value, mode, cred } => {
                (Op::SetXattr { ino, name, value, mode, in_group: None }, cred)
            }
            Command::RemoveXattr { ino, name, cred } => (Op::RemoveXattr { ino, name }, cred),
            command => return volume.vfs.change_quota(command).await,
        };
        volume.vfs.handle(op, Ctx { cred, pid: 0, unique: 0, resent: false }).await.map(drop)
    }

    /// Wraps the key of an encrypted volume with the current master key, if the master keys have changed.
    #[border::boxed]
    pub async fn rewrap(&self, master: &codec::MasterKeys) -> Result<(), crate::UnlockError> {
        self.volume.get().rewrap(master).await
    }

    /// The mount's counters and gauges.
    pub fn stats(&self) -> ClientStats {
        let (kernel, volume) = (self.kernel.stats(), self.volume.get());
        let (operations, running) = (kernel.snapshot(), kernel.running());
        let (mut files, (mut locks, mut lock_waits)) = (volume.vfs.stats(), (0, 0));
        if let Some(shared) = &volume.shared {
            (files.nodes, (locks, lock_waits)) = (shared.nodes() as u64, shared.locks());
        }
        let (resumes, lost_before) = self.volume.stats();
        files.lost += lost_before;
        ClientStats {
            resumes,
            operations,
            running,
            oldest_request: kernel.waiting_since().map(|since| since.elapsed()).unwrap_or_default(),
            sync_method: self.kernel.sync_method(),
            files,
            pending: volume.session.pending() as u64,
            locks: locks as u64,
            lock_waits: lock_waits as u64,
            file_cache: self.cached.upgrade().map(|cached| cached.stats()).unwrap_or_default(),
            throttle: volume.vfs.throttle().stats(),
            arena_used: volume.arena.used(),
            arena_capacity: volume.arena.capacity(),
        }
    }

    /// The writes in the mode `strict` since the last call.
    pub(crate) fn take_write_tally(&self) -> vfs::WriteTally {
        self.volume.get().vfs.take_write_tally()
    }

    /// Flushes all writes accepted so far; later writes may stay buffered. On `Ok`, the metadata service has committed
    /// all of them.
    #[border::boxed]
    pub async fn flush(&self) -> Result<(), FlushError> {
        let volume = self.volume.get();
        let flushed = volume.vfs.flush_accepted().await;
        // Sync names and attributes even if the data flush failed.
        volume.session.sync().await?;
        Ok(flushed?)
    }

    /// Whether applications have made changes that exist only in this node's memory. Access times do not count.
    pub fn has_buffered_writes(&self) -> bool {
        self.volume.get().has_buffered_writes()
    }

    /// Whether the session has ended for good, for example because another node opened the volume. Buffered writes are
    /// then lost.
    pub fn is_over(&self) -> bool {
        match &self.recovery {
            Some((recovery, _)) => recovery.filesystem.has_failed(),
            None => self.volume.get().vfs.is_over(),
        }
    }

    /// The mount's current session.
    pub(crate) fn session(&self) -> namespace::SessionInfo {
        self.volume.get().session.info()
    }

    /// See [`RunningVolume::stop`](crate::RunningVolume::stop). To be called when the mount has ended or is detached.
    #[border::boxed]
    pub async fn stop(&self) -> Result<(), StopError> {
        if let Some((recovery, task)) = &self.recovery {
            recovery.stop().await;
            task.abort();
        }
        self.volume.get().stop().await
    }
}

/// Runs blocking work off the runtime's workers, which an unmount may need to write back mapped pages.
async fn beside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // This happens only while the runtime shuts down, when no task waits for the result.
        Err(_) => std::future::pending().await,
    }
}
