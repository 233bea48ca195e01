//! A block device or preallocated file, driven by io_uring or by threads.

use crate::admission::Admission;
use crate::dispatch::Backends;
use crate::hang::Hangs;
use crate::later::Later;
use crate::oneshot::{Promise, promise, ready};
use crate::request::{Request, Waiter};
use crate::ring::Ring;
use crate::threads::Threads;
use crate::{BlockDev, Durability, Geometry, IoBuf, IoClass, IoError, IoFuture, IoVec};
use crate::{merge, room};
use parking_lot::Mutex;
use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use types::{BLOCK, ByteOffset, Errno};

/// The most bytes that one operation carries.
pub(crate) const MAX_IO: u32 = 2 << 20;

/// Threads beside a ring.
const SHORT_THREADS: usize = 4;
/// Threads without a ring.
const ALL_THREADS: usize = 8;

/// How a disk's operations reach the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    /// io_uring where the kernel and its seccomp profile let us, else threads.
    Auto,
    /// io_uring, submitted by the caller and reaped by one thread, for reads and long writes; four threads for short
    /// writes and flushes. The kernel ends an asynchronous write that is durable on completion, or that is the first
    /// one to its block, on a worker of its own, and all others on the thread that submitted them, which is busy or
    /// asleep: a thread that waits for its own write is quicker.
    IoUring,
    /// Eight threads with preadv2 and pwritev2.
    Threads,
}

/// A block device or file that this process holds exclusively.
///
/// After a write or flush failed it is poisoned: every later operation answers [`IoError::Gone`], because what reads
/// return then may not be what the disk keeps. A call never waits for other operations: they queue by [`IoClass`].
/// Dropping it waits for what was submitted, then releases the disk; one that hangs is released when the process ends.
pub struct FileDisk {
    shared: Arc<Shared>,
    /// For what is long.
    ring: Option<Ring>,
    /// For what is short, and without a ring for everything.
    threads: Threads,
    direct: bool,
    /// Carries the lock. Never given to a ring, which may keep a file referenced a moment longer than its operations
    /// take: closing this one releases the disk at once.
    claim: Option<File>,
}

/// What the disk's threads need of it.
pub(crate) struct Shared {
    pub(crate) file: File,
    bytes: u64,
    /// Not a block device.
    is_file: bool,
    poisoned: AtomicBool,
    pub(crate) hangs: Arc<Hangs>,
    flushes: Mutex<Flushes>,
    pub(crate) admission: Mutex<Admission<Request>>,
    pub(crate) backends: OnceLock<Backends>,
}

/// At most one flush is in the kernel: it reports a write-back error to one caller only, so of two at once one could
/// miss it. Flushes that are asked for meanwhile share the next one (group commit).
#[derive(Default)]
struct Flushes {
    running: bool,
    waiting: Vec<Promise<()>>,
}

impl Shared {
    pub(crate) fn of(file: File, bytes: u64) -> std::io::Result<Shared> {
        let is_file = file.metadata()?.is_file();
        let (poisoned, hangs, flushes) = (AtomicBool::new(false), Arc::default(), Mutex::default());
        let (admission, backends) = (Mutex::new(Admission::new()), OnceLock::new());
        Ok(Shared { file, bytes, is_file, poisoned, hangs, flushes, admission, backends })
    }

    /// Why an operation must not start any more, if so.
    pub(crate) fn refusal(&self) -> Result<(), IoError> {
        if self.poisoned.load(Ordering::Acquire) { Err(IoError::Gone) } else { Ok(()) }
    }

    /// Fails every operation that has not started, now and later.
    pub(crate) fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
        self.take_waiting().into_iter().for_each(|request| request.finish(Err(IoError::Gone)));
    }

    /// Answers `request` and gives back the next flush, if it was a flush and another one is waiting.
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
        // What succeeded beside a failure proves nothing.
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
    pub const TICK: Duration = Duration::from_secs(5);

    /// Looks for operations that the kernel does not end: whether one began more than 30 s ago. Time in the disk's own queues
    /// does not count. What hangs keeps its buffers, and may still take effect.
    pub fn tick(&self) -> bool {
        self.shared.hangs.tick()
    }

    /// Which backend serves it: never [`Backend::Auto`].
    pub fn backend(&self) -> Backend {
        if self.ring.is_some() { Backend::IoUring } else { Backend::Threads }
    }

    /// Whether it is read and written around the page cache (O_DIRECT).
    pub fn is_direct(&self) -> bool {
        self.direct
    }

    fn submit(&self, request: Request) {
        match request.waiter {
            _ if request.is_short() && inline_poll::waits_here() => self.serve_here(request),
            // There is only one at a time.
            Waiter::Flush(_) => self.threads.queue.submit(request),
            _ => self.shared.enqueue([request]),
        }
    }

    /// The request for a read, unless it is refused, and its result.
    fn prepare_read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> (Option<Request>, IoFuture<IoBuf>) {
        if let Err(error) = check_fit(self.shared.bytes, at.0, buf.len() as u64) {
            return (None, ready(Err(error)));
        }
        let (promise, answer) = promise();
        (Some(Request::new(Waiter::Read(vec![promise]), at.0, vec![buf], class)), answer)
    }

    /// Does an operation before this returns.
    fn serve_here(&self, request: Request) {
        inline_poll::before_waiting();
        if let Some(next) = self.shared.complete(request) {
            // The flush that others wait for is not for this thread to wait for.
            self.threads.queue.submit(next);
        }
    }
}

fn cannot_reserve(part: &Range<u64>, error: &std::io::Error) -> IoError {
    let errno = error.raw_os_error().map_or(Errno::EIO, Errno);
    IoError::Failed { op: "reserve", at: part.start, len: part.end - part.start, errno }
}

/// Refuses what is not in whole blocks, too long, or over the end of a disk of `bytes`.
pub(crate) fn check_fit(bytes: u64, at: u64, len: u64) -> Result<(), IoError> {
    let aligned = at.is_multiple_of(BLOCK) && len.is_multiple_of(BLOCK);
    let inside = at.checked_add(len).is_some_and(|end| end <= bytes);
    if aligned && inside && len > 0 && len <= u64::from(MAX_IO) {
        Ok(())
    } else {
        Err(IoError::Misfit { at, len })
    }
}

/// The length of a write, refused if it does not fit or has an empty buffer.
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

    fn reserve(&self, part: Range<u64>) -> IoFuture<bool> {
        let (promise, answer) = promise();
        let shared = Arc::clone(&self.shared);
        // It is rare, and may wait for the filesystem's journal: the threads that write have other things to do.
        let reserving = std::thread::Builder::new().name("disk-room".into()).spawn(move || {
            let in_kernel = shared.hangs.begin();
            let reserved = shared.reserve(part);
            drop(in_kernel);
            promise.answer(reserved);
        });
        match reserving {
            Ok(_) => answer,
            Err(error) => {
                tracing::warn!(%error, "cannot start a thread to preallocate disk space");
                ready(Ok(false))
            }
        }
    }

    fn unreserved(&self) -> u64 {
        if self.shared.is_file { room::left_for(&self.shared.file) } else { 0 }
    }
}

impl Drop for FileDisk {
    fn drop(&mut self) {
        // The threads take the whole backlog, and finish it before they end.
        self.shared.take_waiting().into_iter().for_each(|request| self.threads.queue.submit(request));
        if let Some(ring) = &mut self.ring {
            ring.close();
        }
        self.threads.close();
        // What was not begun never will be.
        self.shared.poison();
        if self.shared.hangs.is_hung() {
            // A write that hangs may still reach the disk, which must not be another one's by then.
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
            // Takes the whole window, as operations on a slow disk do.
            let occupy = || {
                let mut admission = disk.shared.admission.lock();
                admission.push(IoClass::Write, 32 << 20, Request::flush(Vec::new()));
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
        // The one that runs is in our hands, so that nothing ends it too early.
        disk.shared.flushes.lock().running = true;
        let (promise, mut first) = oneshot::promise();
        let running = Request::flush(vec![promise]);
        // What was written since it began is not in it.
        let mut second = disk.flush();
        assert!(second.as_mut().poll(&mut cx).is_pending());
        let next = disk.shared.finish(running, Ok(())).expect("another flush");
        assert_eq!(first.as_mut().poll(&mut cx), Poll::Ready(Ok(())));
        assert!(second.as_mut().poll(&mut cx).is_pending(), "its own flush is still to come");
        assert!(disk.shared.finish(next, Ok(())).is_none());
        assert_eq!(second.as_mut().poll(&mut cx), Poll::Ready(Ok(())));
    }
}
