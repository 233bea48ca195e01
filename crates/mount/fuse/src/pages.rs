//! Keeps the kernel's page cache coherent where the kernel does not.
//!
//! Before a write with O_DIRECT the kernel drops its pages of that range, and after it once more; but not after one
//! that ends later than its system call (io_submit(2), io_uring(7)). A read through the page cache meanwhile leaves
//! stale pages there for good. So before such a write is answered the kernel is told to drop them, if the page cache
//! of the file was used lately.
//!
//! A buffered write is copied into the page cache before it is sent. If it fails or is short, Linux 7.3 keeps those
//! bytes, and reads would return what was never stored. So the kernel is told to drop them: whole pages before the reply, and
//! a partial last page right after it, since the write may have that one locked.
//!
//! Stores through a shared mapping are not seen until the kernel writes them: at msync(2), munmap(2), or half a
//! minute later. What is a hole here may have data there, which a copy by holes (cp(1), `tar -S`) would leave out. So
//! before a hole is found in a file that may be mapped, and before a whole mount is synced, the kernel is told to
//! write its dirty pages.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use types::{Errno, FILE_SIZE_MAX, Ino};
use vfs::{Ctx, Filesystem, Handle, Op, OpFuture, Outcome, SeekTo, StaleKernelState};

use crate::channel::{drop_pages, forget_attributes};

/// A write is under way for less than that, as a rule by far. Pages that were filled before it began are dropped by then.
const LATELY: Duration = Duration::from_secs(60);

/// So many files are remembered. Of any other it is not known whether its pages were used.
const FILES_MAX: usize = 4096;

/// The kernel waits for reads that fill the pages, and these may wait for room among background requests, which is
/// taken by writes that wait for this. Then a write ends first.
const PATIENCE: Duration = Duration::from_secs(2);

/// What the kernel has at least of a file.
const PAGE: u64 = 4096;

/// How many ranges are dropped at once: each may wait for a read.
const THREADS: usize = 4;

/// A range to be dropped, and the sender that is told when it is.
struct Job {
    ino: Ino,
    offset: u64,
    len: u64,
    done: oneshot::Sender<()>,
}

/// A filesystem of which the kernel has nothing old.
pub(crate) struct PageCoherence {
    inner: Arc<dyn Filesystem>,
    /// The [notifier](fuse_mount::notifier) of the mount.
    device: Arc<OwnedFd>,
    /// Files that are written directly, and when their pages were used last since.
    files: Mutex<HashMap<Ino, Option<Instant>>>,
    /// Pages to be dropped when a request is answered, by its `unique`.
    after_reply: Mutex<HashMap<u64, (Ino, Range<u64>)>>,
    jobs: OnceLock<Option<Sender<Job>>>,
    /// One flush of the kernel's pages at a time.
    writing: tokio::sync::Mutex<()>,
    /// How many writes there were, of whatever file.
    writes: AtomicU64,
}

impl PageCoherence {
    pub(crate) fn new(inner: Arc<dyn Filesystem>, device: OwnedFd) -> PageCoherence {
        PageCoherence {
            inner,
            device: Arc::new(device),
            files: Mutex::default(),
            after_reply: Mutex::default(),
            jobs: OnceLock::new(),
            writing: tokio::sync::Mutex::default(),
            writes: AtomicU64::new(0),
        }
    }

    /// A file is opened to be written directly. What the kernel has of it now it drops by itself.
    fn is_opened(&self, ino: Ino) {
        let mut files = self.files.lock();
        if files.len() >= FILES_MAX {
            files.clear();
        }
        files.entry(ino).or_insert(None);
    }

    /// The kernel fills or changes pages of a file.
    fn uses_pages(&self, ino: Ino) {
        if let Some(used) = self.files.lock().get_mut(&ino) {
            *used = Some(Instant::now());
        }
    }

    /// Whether pages may have been filled while a write was under way that began `since`.
    fn may_be_old(&self, ino: Ino, since: Instant) -> bool {
        let mut files = self.files.lock();
        if files.len() >= FILES_MAX {
            files.clear();
        }
        // Of a file that an earlier engine opened nothing is known.
        let used = files.entry(ino).or_insert(Some(since));
        used.is_some_and(|used| since.saturating_duration_since(used) < LATELY)
    }

    /// Has the kernel drop its pages of a range, for a write that waits for it.
    async fn drop_pages(&self, ino: Ino, offset: u64, len: u64) {
        if tokio::time::timeout(PATIENCE, self.ask(ino, offset..offset + len)).await.is_err() {
            tracing::warn!(ino = ino.0, "timed out invalidating the page cache; completing the write anyway");
        }
    }

    /// Has the kernel drop the bytes that the buffered write `unique` did not store.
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

    /// Has the kernel write what was stored into its pages of a range. That may take long: direct writes are to find a thread.
    async fn write_pages(&self, ino: Ino, range: Range<u64>) {
        let _one = self.writing.lock().await;
        self.ask(ino, range).await;
    }

    /// Has the kernel write and drop its pages of a range, and waits for that.
    async fn ask(&self, ino: Ino, range: Range<u64>) {
        // An error says that the threads have ended, with the mount.
        let _ = self.submit(ino, range).await;
    }

    /// Queues that for the threads.
    fn submit(&self, ino: Ino, range: Range<u64>) -> oneshot::Receiver<()> {
        let (done, ended) = oneshot::channel();
        if let Some(jobs) = self.jobs.get_or_init(|| start(&self.device)) {
            let _ = jobs.send(Job { ino, offset: range.start, len: range.end - range.start, done });
        }
        ended
    }

    /// Finds data, or a hole of which the kernel has nothing that is still to be written.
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
            let found = Arc::clone(&self.inner).handle(op, ctx).await;
            let hole = match (to, &found) {
                (SeekTo::Data, Ok(Outcome::Offset(data))) => offset..*data,
                (SeekTo::Data, Err(Errno::ENXIO)) => offset..FILE_SIZE_MAX,
                // Whatever comes behind its first byte, it begins there.
                (SeekTo::Hole, Ok(Outcome::Offset(hole))) => *hole..hole + 1,
                _ => return found,
            };
            if hole.is_empty() || (written.start <= hole.start && hole.end <= written.end) {
                return found;
            }
            written = hole.start..hole.end.max(hole.start.saturating_add(window).min(FILE_SIZE_MAX));
            let before = self.writes.load(Ordering::SeqCst);
            // The kernel has the file locked for this caller, but not against what it writes now.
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
            Op::Open { ino, flags } if flags.direct && flags.write => self.is_opened(*ino),
            Op::Create { open: Some(flags), .. } if flags.direct => {
                return Box::pin(async move {
                    let outcome = Arc::clone(&self.inner).handle(op, ctx).await?;
                    if let Outcome::Created { attr, .. } = &outcome {
                        self.is_opened(attr.ino);
                    }
                    Ok(outcome)
                });
            }
            Op::Read { ino, flags, .. } if !flags.direct => self.uses_pages(*ino),
            Op::Write { ino, offset, flags, .. } if flags.direct => {
                let (ino, offset, since) = (*ino, *offset, Instant::now());
                return Box::pin(async move {
                    let outcome = Arc::clone(&self.inner).handle(op, ctx).await?;
                    if let Outcome::Written(len @ 1..) = outcome
                        && self.may_be_old(ino, since)
                    {
                        self.drop_pages(ino, offset, len.into()).await;
                    }
                    Ok(outcome)
                });
            }
            // Its pages cannot be dropped before the reply, and msync(2) tells of a failure.
            Op::Write { ino, flags, .. } if flags.write_back => self.uses_pages(*ino),
            Op::Write { ino, offset, data, .. } => {
                let (ino, mut refused) = (*ino, *offset..offset.saturating_add(data.len() as u64));
                self.uses_pages(ino);
                let write = Arc::clone(&self.inner).handle(op, ctx);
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
                        self.write_pages(ino, 0..FILE_SIZE_MAX).await;
                    }
                    Arc::clone(&self.inner).handle(op, ctx).await
                });
            }
            // What is read from its own pages moves no time that the kernel has. It has the inode until this is answered, so
            // nothing is waited for.
            Op::Release { ino, .. } if self.inner.atime_moved(*ino) => {
                forget_attributes(self.device.as_fd(), *ino);
            }
            _ => {}
        }
        Arc::clone(&self.inner).handle(op, ctx)
    }

    fn answered(&self, unique: u64) {
        let refused = self.after_reply.lock().remove(&unique);
        if let Some((ino, range)) = refused {
            drop(self.submit(ino, range));
        }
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

/// The size of the kernel's pages.
fn page_size() -> u64 {
    // SAFETY: sysconf(3) takes no pointer and changes nothing.
    #[allow(unsafe_code)]
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    u64::try_from(size).unwrap_or(PAGE)
}

/// Starts the threads that ask the kernel, which end with the sender. `None` if there are none.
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
    // The threads that stand apart have none of the descriptors by which tasks are woken.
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

/// Does jobs until no more come.
fn work(device: BorrowedFd<'_>, jobs: &Mutex<Receiver<Job>>, ended: &Sender<oneshot::Sender<()>>) {
    let next = || jobs.lock().recv();
    while let Ok(Job { ino, offset, len, done }) = next() {
        drop_pages(device, ino, offset, len);
        if ended.send(done).is_err() {
            return;
        }
    }
}
