//! An open volume with its background tasks, whether a kernel or a gateway uses it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arena::Arena;
use clock::Clock;
use futures_util::FutureExt;
use meta_client::{SessionError, WriteBackClient};
use shared_mount::SharedMount;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinHandle;
use types::Backoff;
use vfs::Vfs;

use crate::heartbeat;
use crate::open_volume::OpenVolume;

/// The pause of deduplication while it has nothing to do.
const DEDUPE_PAUSE: Duration = Duration::from_secs(1);

/// How long an unmount waits for the deduplication of the last writes.
const DEDUPE_AT_STOP: Duration = Duration::from_secs(5);

/// The first and the longest pause before a stop repeats a failed flush.
const RETRY_FIRST: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// An open volume. Its tasks run until [`RunningVolume::stop`], even if this is dropped.
pub struct RunningVolume {
    /// The lease layer that wraps `vfs` on a shared mount.
    pub(crate) shared: Option<Arc<SharedMount>>,
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) arena: Arc<Arena>,
    pub(crate) session: Arc<WriteBackClient>,
    rotation: Mutex<crate::keys::Rotation>,
    /// The background tasks; `None` after the stop.
    loops: Mutex<Option<Loops>>,
    is_abandoned: AtomicBool,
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

/// Why a mount was not stopped cleanly.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// The session ended before all accepted data was written.
    #[error("cannot flush written data")]
    Flush(#[from] vfs::FlushAllError),
    /// The session was not closed. The next start of the node closes it.
    #[error("cannot close the session")]
    Close(#[from] SessionError),
}

impl RunningVolume {
    /// Starts the tasks other than `poll`.
    pub(crate) fn start(
        volume: OpenVolume,
        shared: Option<Arc<SharedMount>>,
        clock: Arc<dyn Clock>,
        poll: JoinHandle<()>,
    ) -> RunningVolume {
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
        let heartbeat = heartbeat::spawn(
            Arc::clone(&session),
            Arc::clone(&arena),
            extents,
            Arc::clone(vfs.throttle()),
            clock,
            tidy,
        );
        let (flushed, compacted) = (Arc::clone(&vfs), Arc::clone(&vfs));
        let (stop_flusher, stop) = stop_channel();
        let flusher = tokio::spawn(async move {
            tokio::select! {
                () = flushed.run_flusher(stop) => {}
                () = flushed.watch_stalls() => {}
            }
        });
        let counted = Arc::clone(&vfs);
        let counting = tokio::spawn(async move {
            counted.learn_size().await;
            counted.run_counting().await;
        });
        let (stop_compactor, stop) = stop_channel();
        // A shared mount compacts in its heartbeat, unless it is a block volume.
        let runs_compactor = shared.is_none() || vfs.is_block();
        let compactor = tokio::spawn(async move {
            let stop = stop.shared();
            let compact = async {
                if runs_compactor {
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
        RunningVolume {
            shared,
            vfs,
            arena,
            session,
            rotation: Mutex::default(),
            loops,
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// The filesystem, if the volume is shared.
    pub fn shared(&self) -> Option<Arc<SharedMount>> {
        self.shared.clone()
    }

    /// Wraps the key of an encrypted volume with the current master key, if the master keys have changed.
    #[border::boxed]
    pub async fn rewrap(&self, master: &codec::MasterKeys) -> Result<(), crate::UnlockError> {
        if self.vfs.is_encrypted() {
            self.rotation.lock().await.follow(self.session.session(), master).await?;
        }
        Ok(())
    }

    pub(crate) fn has_buffered_writes(&self) -> bool {
        self.vfs.has_buffered_changes()
    }

    /// Aborts the tasks of a volume whose session has ended.
    pub(crate) async fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.vfs.throttle().lift();
        let Some(Loops { heartbeat, flusher, counting, compactor, poll, .. }) =
            self.loops.lock().await.take()
        else {
            return;
        };
        for task in [heartbeat, flusher, counting, compactor, poll] {
            task.abort();
            let _ = task.await;
        }
    }

    /// Flushes all accepted writes and closes the session. Operations on open files fail afterward.
    ///
    /// This waits for as long as the session lasts and writes exist only here. On `Ok`, every change to the mount is
    /// durable. A second call waits for the first, which gets the result. Dropping the future leaves the session open,
    /// as a crash does.
    #[border::boxed]
    pub async fn stop(&self) -> Result<(), StopError> {
        let mut loops = self.loops.lock().await;
        let Some(Loops { heartbeat, flusher, counting, stop_flusher, compactor, stop_compactor, poll }) =
            loops.take()
        else {
            return if self.is_abandoned.load(Ordering::Relaxed) {
                Err(SessionError::Fenced.into())
            } else {
                Ok(())
            };
        };
        // Without this a write that comes between the flush and the end of the process would be acknowledged and lost.
        self.vfs.end_writes();
        self.vfs.throttle().lift();
        self.session.only_finishes();
        // Aborting is safe at any point: the progress is in the metadata, and the next start resumes from it.
        counting.abort();
        // The send fails if the flusher has panicked. The flush below writes what it left behind.
        let _ = stop_flusher.send(());
        if let Err(error) = flusher.await {
            tracing::error!(%error, "the flusher panicked");
        }
        let _ = stop_compactor.send(());
        if let Err(error) = compactor.await {
            tracing::error!(%error, "compaction panicked");
        }
        let flushed = self.flush_until_stored().await;
        let deadline = tokio::time::Instant::now() + DEDUPE_AT_STOP;
        while flushed.is_ok()
            && tokio::time::Instant::now() < deadline
            && self.vfs.deduplicate().await == Ok(true)
        {}
        heartbeat.abort();
        if let Err(error) = flushed {
            if self.has_buffered_writes() {
                return Err(error.into());
            }
            tracing::warn!(%error, "synced writes stay in the intent log until the volume is mounted again");
        }
        let closed = self.session.close().await;
        // Stop polling only now: other mounts may wait for a lease until the session is closed.
        poll.abort();
        Ok(closed?)
    }

    /// Repeats a failed flush until the session ends, or the intent log has all that is left.
    async fn flush_until_stored(&self) -> Result<(), vfs::FlushAllError> {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        self.vfs.send_last_reads().await;
        loop {
            let flushed = self.vfs.flush_everything().await;
            let is_stored = self.session.sync().await.is_ok() && flushed.is_ok();
            if is_stored || self.vfs.is_over() || self.session.is_over() || !self.has_buffered_writes() {
                return flushed;
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }
}

/// Deduplicates new data until `stop` resolves. Data for which that fails stays duplicated.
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
