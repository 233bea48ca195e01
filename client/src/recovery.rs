//! Resumes a shared mount in a new session after the metadata service has fenced it; see [`Resumable`].

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use clock::Clock;
use fuse::BackgroundRoom;
use meta_client::{CallError, OpenSessionError, find_fence_record};
use namespace::FenceRecord;
use parking_lot::Mutex;
use shared_mount::Resumable;
use vfs::Loss;

use crate::error::StartError;
use crate::open_volume::{OpenVolume, blocking, tell_left_open};
use crate::options::SessionOptions;
use crate::running::RunningVolume;
use crate::shared::{self, Kernel};

/// The pause before a new session is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// How long calls wait while the volume has an exclusive session, which may only be committing the intents of lost mounts.
const BUSY_MAX: Duration = Duration::from_secs(120);

/// How long an engine that is starting retries one mount. Its other mounts wait meanwhile.
const START_MAX: Duration = Duration::from_secs(15);

/// While pages are dropped, the kernel's limit of background requests is the number of paused calls plus this margin,
/// for requests not yet read.
const SPARE_REQUESTS: usize = 64;

/// How often the limit of background requests is adjusted.
const RECOUNT: Duration = Duration::from_millis(100);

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
        Arc::clone(&self.volume.lock())
    }

    pub(crate) fn note_resume(&self, lost: u64) {
        self.resumes.fetch_add(1, Ordering::Relaxed);
        self.lost.fetch_add(lost, Ordering::Relaxed);
    }

    pub(crate) fn stats(&self) -> (u64, u64) {
        (self.resumes.load(Ordering::Relaxed), self.lost.load(Ordering::Relaxed))
    }
}

/// The state needed to resume one mount after a fence.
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
    pub(crate) async fn run(self: Arc<Self>, current: Arc<Current>, room: BackgroundRoom) {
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
            if let Err(error) = Box::pin(self.replace(&current, record, &room)).await {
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

    async fn replace(
        &self,
        current: &Current,
        mut record: FenceRecord,
        room: &BackgroundRoom,
    ) -> Result<(), StartError> {
        let old = current.get();
        self.filesystem.drain().await;
        old.abandon().await;
        if let Some(shared) = &old.shared {
            shared.retain_known_locks(&mut record.locks);
        }
        let vfs = Arc::clone(&old.vfs);
        let loss = blocking(move || Loss::of_mount(&vfs, record)).await??;
        let lost = old.vfs.stats().lost.max(loss.files() as u64);
        self.drop_pages(room).await?;
        let SessionOptions { clock, volume, .. } = &self.options;
        let may_retry =
            |error: &StartError, waited| may_pass(error, waited) && !self.is_stopping.load(Ordering::Acquire);
        let reopen = || shared::reopen(&self.options, old.session.info(), &loss);
        let volume = retry(clock.as_ref(), volume, may_retry, reopen).await?;
        let running = self.resume(volume, loss).await?;
        *current.volume.lock() = Arc::new(running);
        current.note_resume(lost);
        Ok(())
    }

    /// Drops the kernel's cached pages. This must precede handing the holder a new arena, or a successor engine would
    /// consider the pages current.
    ///
    /// The kernel first writes back dirty pages, which needs a free background request slot. Paused asynchronous I/O
    /// may occupy all slots.
    pub(crate) async fn drop_pages(&self, room: &BackgroundRoom) -> Result<(), StartError> {
        let Some(mut table) = self.kernel.open_files()? else { return Ok(()) };
        let notify = self.kernel.notify();
        let mut dropped = pin!(self.filesystem.drop_pages(&mut table, &notify));
        loop {
            room.set(self.filesystem.paused_calls() + SPARE_REQUESTS);
            if tokio::time::timeout(RECOUNT, dropped.as_mut()).await.is_ok() {
                break;
            }
        }
        room.set(0);
        Ok(())
    }

    /// Serves the mount with a new session, which is closed after an error.
    pub(crate) async fn resume(
        &self,
        volume: OpenVolume,
        mut loss: Loss,
    ) -> Result<RunningVolume, StartError> {
        let clock = Arc::clone(&self.options.clock);
        let kept = (self.keep)(volume.arena.as_fd()).map_err(StartError::Keep);
        let shared =
            match kept.and_then(|()| self.kernel.mount(Arc::clone(&volume.vfs), Arc::clone(&clock), true)) {
                Ok(shared) => shared,
                Err(error) => {
                    tell_left_open(volume.session.close().await);
                    return Err(error);
                }
            };
        let locks = loss.locks.len();
        self.filesystem.restore_locks(&shared, &mut loss).await;
        tracing::warn!(
            volume = self.options.volume,
            session = %volume.session.info().session,
            files_with_lost_changes = loss.files(),
            restored_locks = locks - loss.locks.len(),
            lost_locks = loss.locks.len(),
            "resumed a fenced mount in a new session"
        );
        self.filesystem.resume(Arc::clone(&shared), loss);
        let poll = tokio::spawn(Arc::clone(&shared).run_leases());
        Ok(RunningVolume::start(volume, Some(shared), clock, poll))
    }
}

/// Repeats `reopen` for as long as `may_retry` accepts its error and the time since the first attempt.
pub(crate) async fn retry<T, F: Future<Output = Result<T, StartError>>>(
    clock: &dyn Clock,
    volume: &str,
    may_retry: impl Fn(&StartError, Duration) -> bool,
    reopen: impl Fn() -> F,
) -> Result<T, StartError> {
    let began = clock.elapsed();
    loop {
        let waited = clock.elapsed() - began;
        match reopen().await {
            Err(error) if may_retry(&error, waited) => {
                let error = format!("{:#}", anyhow::Error::new(error));
                request_id::warn_limited!(volume, error, "cannot resume a fenced mount yet; retrying");
            }
            opened => return opened,
        }
        clock.sleep(RETRY).await;
    }
}

/// Like [`may_pass`], for a starting engine. Without the metadata service, that engine could not serve its other mounts
/// either.
pub(crate) fn may_pass_at_start(error: &StartError, waited: Duration) -> bool {
    may_pass(error, waited) && (waited < START_MAX || matches!(error, StartError::Call(CallError::Lost(_))))
}

/// Whether a new session may succeed later.
fn may_pass(error: &StartError, waited: Duration) -> bool {
    match error {
        StartError::CommitIntents { .. } | StartError::Replay { .. } | StartError::WriteBackClient { .. } => {
            true
        }
        StartError::Call(CallError::Lost(_)) => true,
        StartError::Session { source: OpenSessionError::Busy { .. }, .. } => waited < BUSY_MAX,
        StartError::Session { source, .. } => {
            matches!(source, OpenSessionError::HasIntents | OpenSessionError::Refused(types::Errno::EAGAIN))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use clock::SimClock;
    use types::{Errno, Nanos};

    use super::{CallError, OpenSessionError, StartError, may_pass_at_start, retry};

    /// Whether a starting engine gets a session that fails so many times, and its number of attempts.
    async fn start(failures: u32, error: fn() -> StartError) -> (bool, u32) {
        let attempts = Cell::new(0);
        let reopen = || {
            attempts.set(attempts.get() + 1);
            std::future::ready(if attempts.get() > failures { Ok(()) } else { Err(error()) })
        };
        (retry(&SimClock::new(Nanos(0)), "v", may_pass_at_start, reopen).await.is_ok(), attempts.get())
    }

    fn refused(source: OpenSessionError) -> StartError {
        StartError::Session { volume: "v".into(), source }
    }

    #[tokio::test]
    async fn a_starting_engine_retries_what_may_pass_but_keeps_no_other_mount_waiting_for_long() {
        assert_eq!(start(3, || refused(OpenSessionError::Busy { node: 1 })).await, (true, 4));
        assert_eq!(start(3, || refused(OpenSessionError::RollingBack)).await, (false, 1));
        assert_eq!(
            start(99, || StartError::Replay { volume: "v".into(), errno: Errno::EIO }).await,
            (false, 16)
        );
        assert_eq!(start(99, || StartError::Call(CallError::Lost("away".into()))).await, (true, 100));
    }
}
