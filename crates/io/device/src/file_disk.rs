//! A block device or preallocated file, driven by io_uring or by threads.
//!
//! # Path of an operation
//!
//! A call checks alignment and bounds, and queues the request by priority class (`admission`). Admitted reads
//! and long writes go to io_uring if it is available, and all others to a thread pool (`dispatch`). Flushes
//! bypass admission control. A caller that would otherwise sleep may perform a short write or a flush on its
//! own thread (`inline_poll`).
//!
//! # Invariants
//!
//! - At most one flush is in the kernel. Linux reports a write-back error only once, so one of two concurrent
//!   flushes could wrongly succeed. Flushes requested meanwhile share the next one.
//! - A failed write or flush poisons the disk: every queued or later operation fails. After such an error the
//!   page cache and the medium may disagree, so a read would prove nothing.
//! - An operation that completes after the disk was poisoned fails too, even if its system call succeeded.
//! - A failed read does not poison the disk. A failed merged read is split and retried, so that a bad sector
//!   fails only the read that covers it.
//!
//! # Closing
//!
//! Dropping the disk waits for the submitted operations and then releases the exclusive lock. If an operation
//! hangs, the lock is kept until the process exits, because the write could still land after another process
//! has opened the disk.

use crate::admission::Admission;
use crate::dispatch::Backends;
use crate::hang::Hangs;
use crate::later::Later;
use crate::oneshot::{Promise, promise, ready};
use crate::request::{Request, Waiter};
use crate::ring::{Core, ReadRing, Ring};
use crate::threads::Threads;
use crate::{BlockDev, Durability, Geometry, IoBuf, IoClass, IoError, IoFuture, IoVec};
use crate::{merge, room};
use parking_lot::Mutex;
use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use types::{BLOCK, ByteOffset, Errno};

/// The maximum size of one read or write, in bytes.
pub(crate) const MAX_IO: u32 = 2 << 20;

/// The size of the thread pool when io_uring handles reads and long writes.
const SHORT_THREADS: usize = 4;
/// The size of the thread pool when io_uring is unavailable.
const ALL_THREADS: usize = 8;

static IO_URING_ERROR: OnceLock<String> = OnceLock::new();

/// Why a disk of this process has fallen back from io_uring to threads, if one has.
pub fn io_uring_error() -> Option<String> {
    IO_URING_ERROR.get().cloned()
}

/// How a disk's operations reach the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    /// Use io_uring if the kernel and the seccomp profile allow it, and threads otherwise.
    Auto,
    /// Use io_uring for reads and long writes, and four threads for short writes and flushes. Callers submit
    /// to the ring, and one thread reaps completions.
    ///
    /// A blocking system call is faster for short writes. The kernel completes an asynchronous write on one
    /// of its workers if it is synchronous (`RWF_DSYNC`) or the first to its block. It completes all others
    /// on the submitting thread, which may be busy or asleep.
    IoUring,
    /// Eight threads with preadv and pwritev2.
    Threads,
}

/// A block device or file that this process holds exclusively.
///
/// A failed write or flush poisons the disk: every later operation returns [`IoError::Gone`], because reads
/// might return data that is not on the medium. Calls never block on other operations, which queue by
/// [`IoClass`]. Dropping the disk waits for the submitted operations and then releases it. A hung disk is
/// released only when the process exits.
pub struct FileDisk {
    shared: Arc<Shared>,
    /// The io_uring backend, for reads and long writes.
    ring: Option<Ring>,
    /// The thread pool, for short writes and flushes, or for all operations if io_uring is unavailable.
    threads: Threads,
    direct: bool,
    /// The descriptor that holds the exclusive lock. It is never passed to io_uring, which may keep a file
    /// referenced briefly after its operations complete. Closing it therefore releases the disk at once.
    claim: Option<File>,
}

/// The state that a disk shares with its I/O threads.
pub(crate) struct Shared {
    pub(crate) file: File,
    bytes: u64,
    /// Whether the disk is a regular file instead of a block device.
    is_file: bool,
    poisoned: AtomicBool,
    pub(crate) hangs: Arc<Hangs>,
    flushes: Mutex<Flushes>,
    pub(crate) admission: Mutex<Admission<Request>>,
    pub(crate) backends: OnceLock<Backends>,
    pub(crate) read_ring: OnceLock<Weak<Core>>,
}

/// Serializes flushes. The kernel reports a write-back error to only one caller, so one of two concurrent
/// flushes could miss it. Flushes requested while one is running share the next one (group commit).
#[derive(Default)]
struct Flushes {
    running: bool,
    waiting: Vec<Promise<()>>,
}

impl Shared {
    pub(crate) fn of(file: File, bytes: u64) -> std::io::Result<Shared> {
        let is_file = file.metadata()?.is_file();
        let (poisoned, hangs, flushes) = (AtomicBool::new(false), Arc::default(), Mutex::default());
        let (admission, backends, read_ring) =
            (Mutex::new(Admission::new()), OnceLock::new(), OnceLock::new());
        Ok(Shared { file, bytes, is_file, poisoned, hangs, flushes, admission, backends, read_ring })
    }

    /// Returns an error if the disk is poisoned, in which case no operation may start.
    pub(crate) fn refusal(&self) -> Result<(), IoError> {
        if self.poisoned.load(Ordering::Acquire) { Err(IoError::Gone) } else { Ok(()) }
    }

    /// Marks the disk as failed, so that all queued and future operations fail.
    pub(crate) fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
        self.take_waiting().into_iter().for_each(|request| request.finish(Err(IoError::Gone)));
    }

    /// Completes `request`, and poisons the disk if a write or flush failed. If the request was a flush and
    /// other callers are waiting for one, returns the next flush to run.
    pub(crate) fn finish(&self, mut request: Request, result: Result<(), IoError>) -> Option<Request> {
        if result.is_err() && request.poisons() && !self.poisoned.swap(true, Ordering::AcqRel) {
            tracing::error!(
                op = request.name(),
                at = request.at,
                ?result,
                "a write or flush failed; the disk is now marked as failed"
            );
            self.poison();
        }
        if let Some(ticket) = request.ticket.take() {
            self.release(ticket);
        }
        if merge::is_to_be_split(&request, &result) {
            self.enqueue(merge::split(request));
            return None;
        }
        // If another operation has poisoned the disk meanwhile, this one's success cannot be trusted.
        let result = result.and_then(|()| self.refusal());
        let was_flush = matches!(request.waiter, Waiter::Flush(_));
        request.finish(result);
        if was_flush { self.next_flush() } else { None }
    }

    fn reserved_end(&self, part: &Range<u64>) -> Result<u64, IoError> {
        if !self.is_file {
            return Ok(part.end);
        }
        room::reserved_end(&self.file, part).map_err(|error| cannot_reserve(part, &error))
    }

    fn reserve(&self, part: Range<u64>) -> Result<bool, IoError> {
        let from = self.reserved_end(&part)?;
        if from == part.end {
            return Ok(true);
        }
        if part.end - from > room::left_for(&self.file) {
            return Ok(false);
        }
        match room::reserve(&self.file, from..part.end) {
            Ok(()) => Ok(true),
            Err(error) if room::is_full(&error) => Ok(false),
            Err(error) => Err(cannot_reserve(&part, &error)),
        }
    }

    fn next_flush(&self) -> Option<Request> {
        let mut flushes = self.flushes.lock();
        debug_assert!(flushes.running, "only the running flush starts the next one");
        let waiting = std::mem::take(&mut flushes.waiting);
        flushes.running = !waiting.is_empty();
        flushes.running.then(|| Request::flush(waiting))
    }
}

impl FileDisk {
    pub(crate) fn start(
        file: File,
        claim: File,
        bytes: u64,
        direct: bool,
        backend: Backend,
    ) -> std::io::Result<FileDisk> {
        let shared = Arc::new(Shared::of(file, bytes)?);
        let ring = match backend {
            Backend::Threads => None,
            Backend::IoUring => Some(Ring::start(Arc::clone(&shared))?),
            Backend::Auto => Ring::start(Arc::clone(&shared))
                .inspect_err(|error| {
                    tracing::info!(%error, "io_uring is unavailable; using threads for disk I/O");
                    IO_URING_ERROR.get_or_init(|| error.to_string());
                })
                .ok(),
        };
        let count = if ring.is_some() { SHORT_THREADS } else { ALL_THREADS };
        let threads = Threads::start(Arc::clone(&shared), count)?;
        shared.backends.get_or_init(|| Backends {
            ring: ring.as_ref().map(|ring| Arc::downgrade(&ring.core)),
            threads: Arc::downgrade(&threads.queue),
        });
        Ok(FileDisk { shared, ring, threads, direct, claim: Some(claim) })
    }

    /// The time between two calls of [`FileDisk::tick`].
    pub const TICK: Duration = Duration::from_secs(1);

    /// Advances the hang watchdog, and returns whether an operation has been in the kernel for more than 30
    /// s. Time in the disk's own queues does not count. A hung operation keeps its buffers and may still take
    /// effect.
    pub fn tick(&self) -> bool {
        self.shared.hangs.tick()
    }

    /// Returns how long the oldest operation has been in the kernel, rounded up to ticks and at most 30 s.
    pub fn longest_wait(&self) -> Duration {
        FileDisk::TICK * self.shared.hangs.oldest() as u32
    }

    /// Returns the number of operations since the last call. A long transfer counts as several.
    pub fn take_operations(&self) -> u64 {
        self.shared.hangs.take_operations()
    }

    /// Returns the backend in use, which is never [`Backend::Auto`].
    pub fn backend(&self) -> Backend {
        if self.ring.is_some() { Backend::IoUring } else { Backend::Threads }
    }

    /// Moves the small reads to a ring that the caller reaps. `None` without io_uring, and at a second call.
    ///
    /// # Errors
    /// If the kernel refuses another ring.
    pub fn read_ring(&self) -> std::io::Result<Option<ReadRing>> {
        self.ring.as_ref().map_or(Ok(None), |_| ReadRing::start(&self.shared))
    }

    /// Returns whether I/O bypasses the page cache (O_DIRECT).
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    fn submit(&self, request: Request) {
        match request.waiter {
            _ if request.is_short() && inline_poll::waits_here() => self.serve_here(request),
            // Flushes bypass admission control, because only one runs at a time.
            Waiter::Flush(_) => self.threads.queue.submit(request),
            _ => self.shared.enqueue([request]),
        }
    }

    /// Builds a read request and the future for its result. An invalid read gets no request, only an error.
    fn prepare_read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> (Option<Request>, IoFuture<IoBuf>) {
        if let Err(error) = check_fit(self.shared.bytes, at.0, buf.len() as u64) {
            return (None, ready(Err(error)));
        }
        let (promise, answer) = promise();
        (Some(Request::new(Waiter::Read(vec![promise]), at.0, vec![buf], class)), answer)
    }

    /// Preallocates or punches. That is rare and may block on the filesystem's journal, so it gets its own thread instead
    /// of occupying an I/O thread. The thread shares the lock, so that a late hole cannot hit the next owner's data.
    fn change_room(
        &self,
        change: impl FnOnce(&Shared) -> Result<bool, IoError> + Send + 'static,
    ) -> IoFuture<bool> {
        let (promise, answer) = promise();
        let shared = Arc::clone(&self.shared);
        let started = self.claim.as_ref().map(File::try_clone).transpose().and_then(|claim| {
            std::thread::Builder::new().name("disk-room".into()).spawn(move || {
                let in_kernel = shared.hangs.begin(0);
                let changed = change(&shared);
                drop((in_kernel, claim));
                promise.answer(changed);
            })
        });
        match started {
            Ok(_) => answer,
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread to resize a disk file");
                ready(Ok(false))
            }
        }
    }

    /// Performs an operation synchronously on the calling thread.
    fn serve_here(&self, request: Request) {
        inline_poll::before_waiting();
        if let Some(next) = self.shared.complete(request) {
            // The next flush belongs to other callers, so a pool thread runs it instead of this thread.
            self.threads.queue.submit(next);
        }
    }
}

fn cannot_reserve(part: &Range<u64>, error: &std::io::Error) -> IoError {
    let errno = error.raw_os_error().map_or(Errno::EIO, Errno);
    IoError::Failed { op: "reserve", at: part.start, len: part.end - part.start, errno }
}

/// Rejects a range that is unaligned, empty, too long, or extends past the end of a disk of `bytes`.
pub(crate) fn check_fit(bytes: u64, at: u64, len: u64) -> Result<(), IoError> {
    let aligned = at.is_multiple_of(BLOCK) && len.is_multiple_of(BLOCK);
    let inside = at.checked_add(len).is_some_and(|end| end <= bytes);
    if aligned && inside && len > 0 && len <= u64::from(MAX_IO) {
        Ok(())
    } else {
        Err(IoError::Misfit { at, len })
    }
}

/// Rejects a write that has an empty buffer, or whose range fails [`check_fit`].
pub(crate) fn check_write(bytes: u64, at: u64, bufs: &IoVec) -> Result<(), IoError> {
    let len = bufs.iter().map(|buf| buf.len() as u64).sum();
    if bufs.iter().any(|buf| buf.is_empty()) {
        return Err(IoError::Misfit { at, len });
    }
    check_fit(bytes, at, len)
}

impl BlockDev for FileDisk {
    fn geometry(&self) -> Geometry {
        Geometry {
            bytes: self.shared.bytes,
            max_io: MAX_IO,
            volatile_cache: true,
            first_writes_cost: self.shared.is_file,
        }
    }

    fn read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> IoFuture<IoBuf> {
        let (request, answer) = self.prepare_read(at, buf, class);
        self.shared.enqueue(request);
        answer
    }

    fn read_many(&self, reads: Vec<(ByteOffset, IoBuf)>, class: IoClass) -> Vec<IoFuture<IoBuf>> {
        let (requests, answers): (Vec<_>, Vec<_>) =
            reads.into_iter().map(|(at, buf)| self.prepare_read(at, buf, class)).unzip();
        self.shared.enqueue(merge::merged(requests.into_iter().flatten().collect()));
        answers
    }

    fn write(&self, at: ByteOffset, bufs: IoVec, sync: Durability, class: IoClass) -> IoFuture<IoVec> {
        let fits = check_write(self.shared.bytes, at.0, &bufs);
        if let Err(error) = fits.and_then(|()| self.shared.refusal()) {
            return ready(Err(error));
        }
        let (promise, answer) = promise();
        let request = Request::new(Waiter::Write(sync, promise), at.0, bufs, class);
        if request.is_short() && inline_poll::in_scope() {
            return Box::pin(Later::new(Arc::clone(&self.shared), request, answer));
        }
        self.submit(request);
        answer
    }

    fn flush(&self) -> IoFuture<()> {
        if let Err(error) = self.shared.refusal() {
            return ready(Err(error));
        }
        if planted_bugs::is(planted_bugs::Bug::NoFlush) {
            return ready(Ok(()));
        }
        let (promise, answer) = promise();
        {
            let mut flushes = self.shared.flushes.lock();
            if flushes.running {
                flushes.waiting.push(promise);
                return answer;
            }
            flushes.running = true;
        }
        self.submit(Request::flush(vec![promise]));
        answer
    }

    fn reserved_end(&self, part: Range<u64>) -> Result<u64, IoError> {
        self.shared.reserved_end(&part)
    }

    fn is_written(&self, part: Range<u64>) -> bool {
        room::is_written(&self.shared.file, &part)
    }

    fn reserve(&self, part: Range<u64>) -> IoFuture<bool> {
        self.change_room(move |shared| shared.reserve(part))
    }

    fn hole_end(&self, part: Range<u64>) -> Result<u64, IoError> {
        if !self.shared.is_file {
            return Ok(part.start);
        }
        room::hole_end(&self.shared.file, &part).map_err(|error| cannot_reserve(&part, &error))
    }

    fn punch(&self, part: Range<u64>) -> IoFuture<bool> {
        self.change_room(move |shared| {
            Ok(shared.is_file
                && room::punch(&shared.file, &part).map_err(|error| cannot_reserve(&part, &error))?)
        })
    }

    fn free_above(&self, per_mille: u16) -> i64 {
        if self.shared.is_file { room::free_above(&self.shared.file, per_mille) } else { i64::MAX }
    }

    fn unreserved(&self) -> u64 {
        if self.shared.is_file { room::left_for(&self.shared.file) } else { 0 }
    }
}

impl Drop for FileDisk {
    fn drop(&mut self) {
        // Move all queued requests to the thread pool, which finishes them before it exits.
        self.shared.take_waiting().into_iter().for_each(|request| self.threads.queue.submit(request));
        // Its reads change nothing on the disk, so nobody waits for them here.
        if let Some(ring) = self.shared.read_ring.get().and_then(Weak::upgrade) {
            ring.close();
        }
        if let Some(ring) = &mut self.ring {
            ring.close();
        }
        self.threads.close();
        // Fail any operation that has not started yet.
        self.shared.poison();
        if self.shared.hangs.is_hung() {
            // A hung write may still reach the disk. Leak the lock, so that no other process can open the
            // disk before this one exits.
            std::mem::forget(self.claim.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Backend, FileDisk};
    use crate::request::Request;
    use crate::{BlockDev, Durability, IoBuf, IoClass, IoError, oneshot};
    use std::task::{Context, Poll, Waker};
    use std::time::Instant;
    use types::ByteOffset;

    #[tokio::test]
    async fn a_backlog_blocks_no_caller_is_no_hang_and_fails_with_the_disk() {
        for backend in [Backend::Auto, Backend::Threads] {
            let file = tempfile::tempfile().expect("a file");
            file.set_len(8192).expect("a length");
            let claim = file.try_clone().expect("a descriptor");
            let disk = FileDisk::start(file, claim, 8192, false, backend).expect("a disk");
            let read = || disk.read(ByteOffset(0), IoBuf::zeroed(4096), IoClass::Read);
            // Fill the whole admission window, as operations on a slow disk would.
            let occupy = || {
                let mut admission = disk.shared.admission.lock();
                admission.push(
                    IoClass::Write,
                    budget::NO_VOLUME,
                    32 << 20,
                    Instant::now(),
                    Request::flush(Vec::new()),
                );
                admission.pop(Instant::now()).expect("an idle disk").0
            };
            let mut cx = Context::from_waker(Waker::noop());
            let ticket = occupy();
            let mut reads: Vec<_> = (0..2000).map(|_| read()).collect();
            assert!((0..100).all(|_| !disk.tick()));
            let logged = vec![IoBuf::from_bytes(&[7; 4096])];
            disk.write(ByteOffset(0), logged, Durability::Buffered, IoClass::Log).await.expect("written");
            assert!(reads.iter_mut().all(|read| read.as_mut().poll(&mut cx).is_pending()));
            disk.shared.release(ticket);
            for read in reads {
                assert_eq!(read.await.expect("read")[0], 7);
            }
            let _ticket = occupy();
            let waiting = read();
            disk.shared.poison();
            assert_eq!(waiting.await.map(drop), Err(IoError::Gone));
        }
    }

    #[test]
    fn a_flush_that_is_asked_for_while_one_runs_comes_after_it() {
        let file = tempfile::tempfile().expect("a file");
        let claim = file.try_clone().expect("a descriptor");
        let disk = FileDisk::start(file, claim, 8192, false, Backend::Threads).expect("a disk");
        let mut cx = Context::from_waker(Waker::noop());
        // Simulate a running flush, so that the test controls when it completes.
        disk.shared.flushes.lock().running = true;
        let (promise, mut first) = oneshot::promise();
        let running = Request::flush(vec![promise]);
        // The running flush does not cover writes made after it began, so this call needs its own flush.
        let mut second = disk.flush();
        assert!(second.as_mut().poll(&mut cx).is_pending());
        let next = disk.shared.finish(running, Ok(())).expect("another flush");
        assert_eq!(first.as_mut().poll(&mut cx), Poll::Ready(Ok(())));
        assert!(second.as_mut().poll(&mut cx).is_pending(), "its own flush is still to come");
        assert!(disk.shared.finish(next, Ok(())).is_none());
        assert_eq!(second.as_mut().poll(&mut cx), Poll::Ready(Ok(())));
    }
}
