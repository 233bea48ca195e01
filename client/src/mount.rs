//! The handle of a running mount: unmount, flush, quotas, counters, and a clean stop.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arena::Arena;
use clock::Clock;
use file_cache::CachedMount;
use fuse::{Ended, UnmountError, User};
use futures_util::FutureExt;
use meta_client::{SessionError, WriteBackClient};
use shared_mount::SharedMount;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinHandle;
use types::Errno;
use vfs::Vfs;

use crate::figures::Figures;
use crate::start::OpenVolume;
use crate::{heartbeat, snapshots};

/// The pause of deduplication while it has nothing to do.
const DEDUPE_PAUSE: Duration = Duration::from_secs(1);

/// How long an unmount waits for the deduplication of the last writes.
const DEDUPE_AT_STOP: Duration = Duration::from_secs(5);

/// A mounted volume.
///
/// Dropping it leaves the mount served as long as the process lives; [`Mount::stop`] ends it without loss.
pub struct Mount {
    kernel: Arc<fuse::Session>,
    /// What a shared mount has around `vfs`.
    shared: Option<Arc<SharedMount>>,
    /// What a read-only volume may have around that.
    cached: Weak<CachedMount>,
    vfs: Arc<Vfs>,
    arena: Arc<Arena>,
    session: Arc<WriteBackClient>,
    /// The master keys that were last found to protect the volume.
    master: Mutex<Option<codec::MasterKeys>>,
    /// Until it is stopped.
    loops: Mutex<Option<Loops>>,
}

/// The background tasks of a mount.
struct Loops {
    heartbeat: JoinHandle<()>,
    flusher: JoinHandle<()>,
    counting: JoinHandle<()>,
    stop_flusher: oneshot::Sender<()>,
    /// Compaction and deduplication.
    compactor: JoinHandle<()>,
    stop_compactor: oneshot::Sender<()>,
    /// The poll for recalls or, on an exclusive mount, for flush requests.
    poll: JoinHandle<()>,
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

/// Why a mount was not stopped cleanly.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Accepted data could not be written; it is lost with the arena.
    #[error("cannot flush written data")]
    Flush(#[from] vfs::FlushAllError),
    /// The session was not closed. The next start of the node closes it.
    #[error("cannot close the session")]
    Close(#[from] SessionError),
}

impl Mount {
    pub(crate) fn new(
        kernel: fuse::Session,
        volume: OpenVolume,
        shared: Option<Arc<SharedMount>>,
        cached: Weak<CachedMount>,
        clock: Arc<dyn Clock>,
    ) -> Mount {
        let OpenVolume { vfs, arena, session, extents, .. } = volume;
        let tidied = (Arc::clone(&vfs), shared.clone());
        let tidy = move || {
            let (vfs, shared) = tidied.clone();
            async move {
                match shared {
                    Some(shared) => shared.tidy().await,
                    None => vfs.trim().await,
                }
            }
        };
        let heartbeat = heartbeat::spawn(Arc::clone(&session), extents, clock, tidy);
        let kernel = Arc::new(kernel);
        let poll = match shared.clone() {
            Some(shared) => tokio::spawn(shared.run_leases()),
            None => tokio::spawn(snapshots::flush_on_request(Arc::clone(&kernel), Arc::clone(&vfs))),
        };
        let (flushed, compacted) = (Arc::clone(&vfs), Arc::clone(&vfs));
        let (stop_flusher, stop) = stop_channel();
        let flusher = tokio::spawn(async move { flushed.run_flusher(stop).await });
        let counted = Arc::clone(&vfs);
        let counting = tokio::spawn(async move {
            counted.learn_size().await;
            counted.run_counting().await;
        });
        let (stop_compactor, stop) = stop_channel();
        // A shared mount compacts in its heartbeat.
        let is_exclusive = shared.is_none();
        let compactor = tokio::spawn(async move {
            let stop = stop.shared();
            let compact = async {
                if is_exclusive {
                    compacted.run_compactor(stop.clone()).await;
                }
            };
            tokio::join!(compact, deduplicate(&compacted, stop.clone()));
        });
        let loops = Mutex::new(Some(Loops {
            heartbeat,
            flusher,
            counting,
            stop_flusher,
            compactor,
            stop_compactor,
            poll,
        }));
        Mount { kernel, shared, cached, vfs, arena, session, master: Mutex::default(), loops }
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
        self.vfs.change_quota(command).await
    }

    /// Wraps the key of an encrypted volume with the current master key, if the master keys have changed.
    pub async fn rewrap(&self, master: &codec::MasterKeys) -> Result<(), crate::UnlockError> {
        let mut previous = self.master.lock().await;
        if previous.as_ref() != Some(master) && self.vfs.is_encrypted() {
            crate::keys::unwrap(self.session.session(), master, previous.as_ref()).await?;
            *previous = Some(master.clone());
        }
        Ok(())
    }

    /// What the mount has done and holds.
    pub fn figures(&self) -> Figures {
        let kernel = self.kernel.figures();
        let (operations, running) = (kernel.snapshot(), kernel.running());
        let (mut files, (mut locks, mut lock_waits)) = (self.vfs.figures(), (0, 0));
        if let Some(shared) = &self.shared {
            (files.nodes, (locks, lock_waits)) = (shared.nodes() as u64, shared.locks());
        }
        Figures {
            operations,
            running,
            oldest_request: kernel.waiting_since().map(|since| since.elapsed()).unwrap_or_default(),
            files,
            pending: self.session.pending() as u64,
            locks: locks as u64,
            lock_waits: lock_waits as u64,
            file_cache: self.cached.upgrade().map(|cached| cached.figures()).unwrap_or_default(),
            arena_used: self.arena.used(),
            arena_capacity: self.arena.capacity(),
        }
    }

    /// Writes what has been accepted until now; what comes meanwhile may wait for its turn. The metadata service has all
    /// of it when this returns `Ok`.
    pub async fn flush(&self) -> Result<(), FlushError> {
        let flushed = self.vfs.flush_accepted().await;
        // Names and attributes are written back too, and failed data must not keep them from being sent.
        self.session.sync().await?;
        Ok(flushed?)
    }

    /// Whether applications have made changes that exist only in this node's memory. Access times do not count.
    pub fn has_buffered_writes(&self) -> bool {
        // In this order: data leaves the arena only after its commit was queued.
        self.vfs.has_unlogged_writes() || self.session.has_pending_changes()
    }

    /// Whether the volume is out of reach for good, as after another node has opened it: what is not stored never will be.
    pub fn is_over(&self) -> bool {
        self.vfs.is_over()
    }

    /// Writes all that was accepted, and closes the session. To be called when the mount has ended or is detached;
    /// what is still open fails from then on.
    ///
    /// Everything done and written to the mount is durable when it returns `Ok`. If writes are left that only
    /// this node has, the session stays open:
    /// another engine may go on with what is in the arena, and the next start of the node closes it. A second call
    /// waits for the first one, which gets the result. Not cancel safe.
    pub async fn stop(&self) -> Result<(), StopError> {
        let mut loops = self.loops.lock().await;
        let Some(Loops { heartbeat, flusher, counting, stop_flusher, compactor, stop_compactor, poll }) =
            loops.take()
        else {
            return Ok(());
        };
        // Without this a write that comes between the flush and the end of the process would be acknowledged and lost.
        self.vfs.end_writes();
        self.session.only_finishes();
        // Safe between two steps and within one: the rows have its result, and the next start goes on from there.
        counting.abort();
        // It is gone already if it panicked, which the flush below makes good for what it left.
        let _ = stop_flusher.send(());
        if let Err(error) = flusher.await {
            tracing::error!(%error, "the flusher panicked");
        }
        let _ = stop_compactor.send(());
        if let Err(error) = compactor.await {
            tracing::error!(%error, "compaction panicked");
        }
        let flushed = self.vfs.flush_everything().await;
        let deadline = tokio::time::Instant::now() + DEDUPE_AT_STOP;
        while flushed.is_ok()
            && tokio::time::Instant::now() < deadline
            && self.vfs.deduplicate().await == Ok(true)
        {}
        heartbeat.abort();
        if let Err(error) = flushed {
            if let Err(error) = self.session.sync().await {
                tracing::warn!(%error, "cannot send pending metadata changes");
            }
            if self.has_buffered_writes() {
                // Not closed: an engine that goes on with the arena can still store what waits there.
                return Err(error.into());
            }
            tracing::warn!(%error, "synced writes stay in the intent log until the volume is mounted again");
        }
        let closed = self.session.close().await;
        // Only now: other mounts may be waiting for a lease until the session is closed.
        poll.abort();
        Ok(closed?)
    }
}

/// Deduplicates new data until it is told to stop. What fails stays duplicated.
async fn deduplicate(vfs: &Vfs, stop: impl Future<Output = ()> + Clone) {
    loop {
        let pause = if vfs.deduplicate().await == Ok(true) { Duration::ZERO } else { DEDUPE_PAUSE };
        if tokio::time::timeout(pause, stop.clone()).await.is_ok() {
            return;
        }
    }
}

/// A stop signal for a background task. Dropping the sender does not send it: a mount that is dropped is still served.
fn stop_channel() -> (oneshot::Sender<()>, impl Future<Output = ()> + Send) {
    let (stop, stopped) = oneshot::channel::<()>();
    let stopped = async {
        if stopped.await.is_err() {
            std::future::pending().await
        }
    };
    (stop, stopped)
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
