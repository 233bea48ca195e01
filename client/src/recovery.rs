//! Resumes a shared mount in a new session after the metadata service has fenced it; see [`Resumable`].

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use meta_client::{OpenSessionError, find_fence_record};
use namespace::FenceRecord;
use shared_mount::Resumable;
use vfs::Loss;

use crate::running::RunningVolume;
use crate::shared::{self, Kernel};
use crate::start::{OpenVolume, SessionOptions, StartError};

/// The pause before a new session is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// How long calls wait while the volume has an exclusive session, which may only be committing the intents of lost mounts.
const BUSY_MAX: Duration = Duration::from_secs(120);

/// Gives the holder the arena of a new session, in the place of the last one.
pub type KeepArena = Arc<dyn Fn(BorrowedFd<'_>) -> io::Result<()> + Send + Sync>;

/// The volume of a mount, which is replaced with its session.
pub(crate) struct Current {
    volume: Mutex<Arc<RunningVolume>>,
    /// How often the mount has resumed, and how many files lost changes in its earlier sessions.
    resumes: AtomicU64,
    lost: AtomicU64,
}

impl Current {
    pub(crate) fn new(volume: RunningVolume) -> Arc<Current> {
        let (resumes, lost) = Default::default();
        Arc::new(Current { volume: Mutex::new(Arc::new(volume)), resumes, lost })
    }

    pub(crate) fn get(&self) -> Arc<RunningVolume> {
        Arc::clone(&self.volume.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn note_resume(&self, lost: u64) {
        self.resumes.fetch_add(1, Ordering::Relaxed);
        self.lost.fetch_add(lost, Ordering::Relaxed);
    }

    pub(crate) fn figures(&self) -> (u64, u64) {
        (self.resumes.load(Ordering::Relaxed), self.lost.load(Ordering::Relaxed))
    }
}

/// What it takes to resume one mount.
pub(crate) struct Recovery {
    pub(crate) filesystem: Arc<Resumable>,
    options: SessionOptions,
    kernel: Kernel,
    keep: KeepArena,
    is_stopping: AtomicBool,
    /// Held while the session is being replaced.
    replacing: tokio::sync::Mutex<()>,
}

impl Recovery {
    pub(crate) fn new(
        filesystem: Resumable,
        mut options: SessionOptions,
        kernel: Kernel,
        keep: KeepArena,
    ) -> Recovery {
        // The volume's key is kept, and the master keys may change.
        options.keys.iter_mut().for_each(|keys| keys.master = None);
        let (is_stopping, replacing) = Default::default();
        Recovery { filesystem: Arc::new(filesystem), options, kernel, keep, is_stopping, replacing }
    }

    /// Replaces each session that is fenced, until one ends in another way.
    pub(crate) async fn run(self: Arc<Self>, current: Arc<Current>) {
        loop {
            self.filesystem.until_over().await;
            let _replacing = self.replacing.lock().await;
            if self.is_stopping.load(Ordering::Acquire) {
                return;
            }
            let (volume, info) = (&self.options.volume, current.get().session.info());
            let Some(record) = find_fence_record(self.options.service.as_ref(), info).await else {
                tracing::error!(volume, "the mount has lost access to its volume; remount the volume");
                return self.filesystem.stop_resuming();
            };
            if let Err(error) = Box::pin(self.replace(&current, record)).await {
                let error = format!("{:#}", anyhow::Error::new(error));
                tracing::error!(volume, error, "cannot resume a fenced mount; remount the volume");
                return self.filesystem.stop_resuming();
            }
        }
    }

    /// Waits for a replacement that is under way, and allows no other.
    pub(crate) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        let _replacing = self.replacing.lock().await;
        self.filesystem.stop_resuming();
    }

    async fn replace(&self, current: &Current, mut record: FenceRecord) -> Result<(), StartError> {
        let old = current.get();
        self.filesystem.drain().await;
        old.abandon().await;
        if let Some(shared) = &old.shared {
            shared.retain_known_locks(&mut record.locks);
        }
        let vfs = Arc::clone(&old.vfs);
        let loss = crate::start::blocking(move || Loss::of_mount(&vfs, record)).await??;
        let lost = old.vfs.figures().lost.max(loss.files() as u64);
        self.drop_pages().await?;
        let began = self.options.clock.elapsed();
        let volume = loop {
            let waited = self.options.clock.elapsed() - began;
            match shared::reopen(&self.options, old.session.info(), &loss).await {
                Err(error) if may_pass(&error, waited) && !self.is_stopping.load(Ordering::Acquire) => {
                    let error = format!("{:#}", anyhow::Error::new(error));
                    request_id::warn_limited!(
                        volume = self.options.volume,
                        error,
                        "cannot resume a fenced mount yet; retrying"
                    );
                    self.options.clock.sleep(RETRY).await;
                }
                volume => break volume?,
            }
        };
        let running = self.resume(volume, loss).await?;
        *current.volume.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(running);
        current.note_resume(lost);
        Ok(())
    }

    /// Drops the kernel's pages. The holder must get no new arena before: the next engine would take them for current.
    pub(crate) async fn drop_pages(&self) -> Result<(), StartError> {
        if let Some(mut table) = self.kernel.open_files()? {
            self.filesystem.drop_pages(&mut table, &self.kernel.notify()).await;
        }
        Ok(())
    }

    /// Serves the mount with a new session, which is closed after an error.
    pub(crate) async fn resume(&self, volume: OpenVolume, loss: Loss) -> Result<RunningVolume, StartError> {
        let clock = Arc::clone(&self.options.clock);
        let kept = (self.keep)(volume.arena.as_fd()).map_err(StartError::Keep);
        let shared =
            match kept.and_then(|()| self.kernel.mount(Arc::clone(&volume.vfs), Arc::clone(&clock), true)) {
                Ok(shared) => shared,
                Err(error) => {
                    crate::start::tell_left_open(volume.session.close().await);
                    return Err(error);
                }
            };
        tracing::warn!(
            volume = self.options.volume,
            session = %volume.session.info().session,
            files_with_lost_changes = loss.files(),
            lost_locks = loss.locks.len(),
            "resumed a fenced mount in a new session"
        );
        self.filesystem.resume(Arc::clone(&shared), loss);
        let poll = tokio::spawn(Arc::clone(&shared).run_leases());
        Ok(RunningVolume::start(volume, Some(shared), clock, poll))
    }
}

/// Whether a new session may succeed later.
fn may_pass(error: &StartError, waited: Duration) -> bool {
    match error {
        StartError::CommitIntents { .. } | StartError::Replay { .. } | StartError::WriteBackClient { .. } => {
            true
        }
        StartError::Call(meta_client::CallError::Lost(_)) => true,
        StartError::Session { source: OpenSessionError::Busy { .. }, .. } => waited < BUSY_MAX,
        StartError::Session { source, .. } => {
            matches!(source, OpenSessionError::HasIntents | OpenSessionError::Refused(types::Errno::EAGAIN))
        }
        _ => false,
    }
}
