//! Keeps the page cache of an exclusive mount coherent in three cases that the kernel does not handle.
//!
//! # Direct writes
//!
//! The kernel drops the cached pages of a range before and after an O_DIRECT write. But it skips the second drop if
//! the write completes after its system call (io_submit(2), io_uring(7)), and older kernels also skip it for a file
//! that was opened for parallel writes. A concurrent buffered read would then leave stale pages forever. So if the
//! file's page cache was used recently, the range is invalidated before the write is answered.
//!
//! # Failed buffered writes
//!
//! A buffered write is copied into the page cache before it is sent. If it fails or is short, Linux 7.3 keeps those
//! bytes, and reads would return data that was never stored. So they are invalidated: whole pages before the reply,
//! and a partial last page right after it, because the write may hold that page's lock.
//!
//! # Dirty shared mappings
//!
//! The filesystem does not see stores to a shared mapping until the kernel writes them back: at msync(2), at
//! munmap(2), or after about 30 seconds. A range that looks like a hole may therefore contain data, which a sparse
//! copy (cp(1), `tar -S`) would skip. So the kernel is made to write back its dirty pages before a hole is reported
//! in a file that may be mapped, and before the whole mount is synced.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use namespace::SetAttr;
use parking_lot::Mutex;
use process::page_size;
use tokio::sync::oneshot;
use types::{Errno, FILE_SIZE_MAX, Ino};
use vfs::{Ctx, Filesystem, Handle, Op, OpFuture, Outcome, SeekTo, StaleKernelState, Throttle};

use crate::channel::{drop_pages, forget_attributes};
use crate::open_caches::{CacheDropper, OpenCaches};
use crate::truncations::Truncations;

/// How long a use of the page cache counts as recent. Writes normally take far less time, and the kernel itself drops
/// pages that were filled before a write began.
const LATELY: Duration = Duration::from_secs(60);

/// The maximum number of files whose page cache use is tracked. An untracked file is assumed to have cached pages.
const FILES_MAX: usize = 4096;

/// How long a write waits for an invalidation before it completes anyway. This breaks a deadlock: the invalidation
/// waits for reads, which may wait for background slots that are held by the waiting writes.
const PATIENCE: Duration = Duration::from_secs(2);

/// The smallest page size, and so the smallest part of a file that the kernel caches.
const PAGE: u64 = 4096;

/// The number of invalidation threads. There are several because each invalidation may wait for a read.
const THREADS: usize = 4;

/// A request to invalidate a file range, with the channel that reports its completion.
struct Job {
    ino: Ino,
    offset: u64,
    len: u64,
    done: oneshot::Sender<()>,
}

/// A filesystem wrapper that keeps the kernel's page cache coherent with the inner filesystem.
pub(crate) struct PageCoherence {
    inner: Arc<dyn Filesystem>,
    /// The [notifier](fuse_mount::notifier) of the mount.
    device: Arc<OwnedFd>,
    pub(crate) caches: Arc<OpenCaches>,
    /// The files that are written with O_DIRECT, each with the time of its last page cache use.
    files: Mutex<HashMap<Ino, Option<Instant>>>,
    /// The ranges to invalidate once a request has been answered, by request ID.
    after_reply: Mutex<HashMap<u64, (Ino, Range<u64>)>>,
    jobs: OnceLock<Option<Sender<Job>>>,
    /// Allows only one write-back of the kernel's dirty pages at a time.
    writing: tokio::sync::Mutex<()>,
    /// The number of writes so far to any file. It shows whether a write-back produced any writes.
    writes: AtomicU64,
    truncations: Truncations,
}

impl PageCoherence {
    pub(crate) fn new(inner: Arc<dyn Filesystem>, device: OwnedFd, caches: Arc<OpenCaches>) -> PageCoherence {
        PageCoherence {
            inner,
            device: Arc::new(device),
            caches,
            files: Mutex::default(),
            after_reply: Mutex::default(),
            jobs: OnceLock::new(),
            writing: tokio::sync::Mutex::default(),
            writes: AtomicU64::new(0),
            truncations: Truncations::default(),
        }
    }

    fn pass(&self, op: Op, ctx: Ctx) -> OpFuture {
        self.caches.handle(Arc::clone(&self.inner), op, ctx)
    }

    pub(crate) fn cache_dropper(&self) -> CacheDropper {
        CacheDropper::new(Some((Arc::clone(&self.caches), Arc::clone(&self.device))))
    }

    /// Starts tracking a file that was opened for direct writes. The kernel itself drops the pages that it has cached
    /// so far.
    fn track_direct_file(&self, ino: Ino) {
        let mut files = self.files.lock();
        if files.len() >= FILES_MAX {
            files.clear();
        }
        files.entry(ino).or_insert(None);
    }

    /// Records that the kernel is filling or changing cached pages of a file.
    fn uses_pages(&self, ino: Ino) {
        if let Some(used) = self.files.lock().get_mut(&ino) {
            *used = Some(Instant::now());
        }
    }

    /// Whether stale pages may have been cached during a direct write that started at `since`.
    fn may_be_stale(&self, ino: Ino, since: Instant) -> bool {
        let mut files = self.files.lock();
        if files.len() >= FILES_MAX {
            files.clear();
        }
        // An untracked file, such as one that an earlier engine opened, is assumed to have cached pages.
        let used = files.entry(ino).or_insert(Some(since));
        used.is_some_and(|used| since.saturating_duration_since(used) < LATELY)
    }

    /// Invalidates a range on behalf of a write that waits for it. Gives up after `PATIENCE`.
    async fn drop_pages(&self, ino: Ino, offset: u64, len: u64) {
        let dropped = self.unblocked(ino, PATIENCE / 4, self.ask(ino, offset..offset + len));
        if tokio::time::timeout(PATIENCE, dropped).await.is_err() {
            tracing::warn!(ino = ino.0, "timed out invalidating the page cache; completing the write anyway");
        }
    }

    /// Runs work on the pages of a file, which throttled requests may delay only for about `patience`.
    async fn unblocked(&self, ino: Ino, patience: Duration, work: impl Future<Output = ()>) {
        match self.inner.throttle() {
            Some(throttle) => throttle.unblock_pages(ino, patience, work).await,
            None => work.await,
        }
    }

    /// Invalidates the cached bytes that the buffered write `unique` failed to store.
    ///
    /// The last page stays locked until the reply if the write fills it in part and it was not cached (`fuse_fill_write_pages` in
    /// fs/fuse/file.c). A thread that waited for it could not be killed, and would keep the mount from ending.
    async fn drop_refused(&self, unique: u64, ino: Ino, refused: Range<u64>) {
        let partial = refused.start.max(refused.end / page_size() * page_size());
        let partial = if refused.end - refused.start < page_size() { refused.start } else { partial };
        if refused.start < partial {
            self.drop_pages(ino, refused.start, partial - refused.start).await;
        }
        if partial < refused.end {
            self.after_reply.lock().insert(unique, (ino, partial..refused.end));
        }
    }

    /// Makes the kernel write back its dirty pages of a range. That can be slow, so only one runs at a time, which
    /// leaves threads for direct writes.
    async fn write_pages(&self, ino: Ino, range: Range<u64>) {
        let _one = self.writing.lock().await;
        self.ask(ino, range).await;
    }

    /// Makes the kernel write back and drop its cached pages of a range, and waits for that.
    async fn ask(&self, ino: Ino, range: Range<u64>) {
        // An error means that the invalidation threads have exited with the mount.
        let _ = self.submit(ino, range).await;
    }

    /// Queues the invalidation of a range for the worker threads.
    fn submit(&self, ino: Ino, range: Range<u64>) -> oneshot::Receiver<()> {
        let (done, ended) = oneshot::channel();
        if let Some(jobs) = self.jobs.get_or_init(|| start(&self.device)) {
            let _ = jobs.send(Job { ino, offset: range.start, len: range.end - range.start, done });
        }
        ended
    }

    /// Runs `SEEK_DATA` or `SEEK_HOLE`, and makes sure that no dirty mapped pages hide in a range that it reports as
    /// a hole.
    async fn seek(
        &self,
        (ino, handle): (Ino, Handle),
        offset: u64,
        to: SeekTo,
        ctx: Ctx,
    ) -> Result<Outcome, Errno> {
        let (mut written, mut window) = (0..0, PAGE);
        loop {
            let op = Op::Seek { ino, handle, offset, to };
            let found = self.pass(op, ctx).await;
            let hole = match (to, &found) {
                (SeekTo::Data, Ok(Outcome::Offset(data))) => offset..*data,
                (SeekTo::Data, Err(Errno::ENXIO)) => offset..FILE_SIZE_MAX,
                // Only the hole's first byte matters, because only its start is reported.
                (SeekTo::Hole, Ok(Outcome::Offset(hole))) => *hole..hole + 1,
                _ => return found,
            };
            if hole.is_empty() || (written.start <= hole.start && hole.end <= written.end) {
                return found;
            }
            written = hole.start..hole.end.max(hole.start.saturating_add(window).min(FILE_SIZE_MAX));
            let before = self.writes.load(Ordering::SeqCst);
            // The kernel holds the inode lock for this caller, but write-back does not need that lock.
            self.write_pages(ino, written.clone()).await;
            if self.writes.load(Ordering::SeqCst) == before {
                return found;
            }
            window = window.saturating_mul(2);
        }
    }
}

impl Filesystem for PageCoherence {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        if matches!(op, Op::Write { .. }) {
            self.writes.fetch_add(1, Ordering::SeqCst);
        }
        match &op {
            Op::Open { ino, flags } if flags.direct && flags.write => self.track_direct_file(*ino),
            Op::Create { open: Some(flags), .. } if flags.direct => {
                return Box::pin(async move {
                    let outcome = self.pass(op, ctx).await?;
                    if let Outcome::Created { attr, .. } = &outcome {
                        self.track_direct_file(attr.ino);
                    }
                    Ok(outcome)
                });
            }
            // A mapping fills pages even if its descriptor has O_DIRECT.
            Op::Read { ino, offset, len, flags, .. } if flags.fills_pages => {
                let (ino, offset, len) = (*ino, *offset, *len as usize);
                self.uses_pages(ino);
                let fill = self.pass(op, ctx);
                return Box::pin(async move {
                    let filled = fill.await?;
                    if let Some(short) = filled.bytes_read().filter(|read| *read < len) {
                        self.truncations.outlast(ino, offset, short as u64).await;
                    }
                    Ok(filled)
                });
            }
            Op::SetAttr { ino, set: SetAttr { size: Some(size), .. }, .. } => {
                self.truncations.begin(*ino, *size, ctx)
            }
            Op::Write { ino, offset, flags, .. } if flags.direct => {
                let (ino, offset, since) = (*ino, *offset, Instant::now());
                return Box::pin(async move {
                    let outcome = self.pass(op, ctx).await?;
                    if let Outcome::Written(len @ 1..) = outcome
                        && self.may_be_stale(ino, since)
                    {
                        self.drop_pages(ino, offset, len.into()).await;
                    }
                    Ok(outcome)
                });
            }
            // These pages cannot be dropped before the reply. msync(2) reports a failed write-back.
            Op::Write { ino, flags, .. } if flags.write_back => self.uses_pages(*ino),
            Op::Write { ino, offset, data, .. } => {
                let (ino, mut refused) = (*ino, *offset..offset.saturating_add(data.len() as u64));
                self.uses_pages(ino);
                self.truncations.note_write(ino);
                let write = self.pass(op, ctx);
                return Box::pin(async move {
                    let result = write.await;
                    if let Ok(Outcome::Written(len)) = result {
                        refused.start += u64::from(len);
                    }
                    if !refused.is_empty() {
                        self.drop_refused(ctx.unique, ino, refused).await;
                    }
                    result
                });
            }
            Op::Seek { ino, handle, offset, to } if self.inner.may_be_mapped(*ino) => {
                let (file, offset, to) = ((*ino, *handle), *offset, *to);
                return Box::pin(async move { self.seek(file, offset, to, ctx).await });
            }
            Op::SyncFs => {
                return Box::pin(async move {
                    for ino in self.inner.mapped() {
                        let written = self.write_pages(ino, 0..FILE_SIZE_MAX);
                        // The engine's own sync is for a snapshot, which must not wait for the volume's limits.
                        match ctx.unique {
                            0 => self.unblocked(ino, Duration::ZERO, written).await,
                            _ => written.await,
                        }
                    }
                    self.pass(op, ctx).await
                });
            }
            // A parallel write may have cleared set-ID bits, which the kernel does not notice. The file cannot be executed
            // before this descriptor is closed.
            Op::Flush { ino, handle, .. } if handle.writes() && handle.is_sync() => {
                forget_attributes(self.device.as_fd(), *ino);
            }
            // Reads from the page cache do not update the kernel's cached atime, so invalidate the attributes. This
            // cannot block, because the kernel holds the inode until this request is answered.
            Op::Release { ino, .. } if self.inner.atime_moved(*ino) => {
                forget_attributes(self.device.as_fd(), *ino);
            }
            _ => {}
        }
        self.pass(op, ctx)
    }

    fn attach(&self, kernel: std::sync::Weak<dyn vfs::Kernel>) {
        self.inner.attach(kernel);
    }

    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.inner.throttle()
    }

    fn answered(&self, unique: u64) {
        let refused = self.after_reply.lock().remove(&unique);
        if let Some((ino, range)) = refused {
            drop(self.submit(ino, range));
        }
        self.truncations.answered(unique);
        self.inner.answered(unique);
    }

    fn replied(&self, ctx: Ctx) {
        self.inner.replied(ctx);
    }

    fn resends_ended(&self, running: &[u64]) {
        self.inner.resends_ended(running);
    }

    fn stale_kernel_state(&self) -> StaleKernelState {
        self.inner.stale_kernel_state()
    }

    fn atime_moved(&self, ino: Ino) -> bool {
        self.inner.atime_moved(ino)
    }

    fn may_be_mapped(&self, ino: Ino) -> bool {
        self.inner.may_be_mapped(ino)
    }

    fn mapped(&self) -> Vec<Ino> {
        self.inner.mapped()
    }

    fn interrupt(&self, unique: u64, is_killed: bool) -> Option<Result<Outcome, Errno>> {
        self.inner.interrupt(unique, is_killed)
    }
}

/// Starts the invalidation threads, which exit when the returned sender is dropped. Returns `None` if they cannot be
/// started.
fn start(device: &Arc<OwnedFd>) -> Option<Sender<Job>> {
    let (jobs, taken) = channel();
    let (ended, told) = channel::<oneshot::Sender<()>>();
    let taken = Arc::new(Mutex::new(taken));
    let threads = (0..THREADS).map(|_| {
        let (taken, ended) = (Arc::clone(&taken), ended.clone());
        fuse_mount::stay_apart(Arc::clone(device), move |device| work(device, &taken, &ended))
    });
    let threads: io::Result<Vec<_>> = threads.collect();
    drop(ended);
    // The workers have private descriptor tables and cannot wake async tasks, so this ordinary thread reports their
    // completions.
    let tell = std::thread::Builder::new().name("fuse-pages".to_string());
    let started = threads.and_then(|threads| {
        tell.spawn(move || {
            told.into_iter().for_each(|done| _ = done.send(()));
            threads.into_iter().for_each(|thread| drop(thread.join()));
        })
    });
    match started {
        Ok(_) => Some(jobs),
        Err(error) => {
            tracing::error!(%error, "cannot start page cache invalidation; reads may return stale data after direct writes");
            None
        }
    }
}

/// Runs invalidation jobs until the queue is closed.
fn work(device: BorrowedFd<'_>, jobs: &Mutex<Receiver<Job>>, ended: &Sender<oneshot::Sender<()>>) {
    let next = || jobs.lock().recv();
    while let Ok(Job { ino, offset, len, done }) = next() {
        drop_pages(device, ino, offset, len);
        if ended.send(done).is_err() {
            return;
        }
    }
}
