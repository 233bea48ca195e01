//! The io_uring backend, for reads and long writes. Callers submit, and one thread reaps completions.

mod reads;

pub use self::reads::ReadRing;
use crate::Durability;
use crate::IoError;
use crate::admission::IN_FLIGHT_MAX;
use crate::file_disk::Shared;
use crate::hang::InKernel;
use crate::request::{Request, Step, Waiter};
use io_uring::{IoUring, opcode, squeue, types};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Mutex, MutexGuard};

/// The `user_data` of the no-op that wakes the completion thread for shutdown.
const CLOSE: u64 = u64::MAX;
/// The capacity of the submission queue. The queue is empty whenever its lock is not held.
const ENTRIES: u32 = 64;

pub(crate) struct Ring {
    pub(crate) core: Arc<Core>,
    reaper: Option<JoinHandle<()>>,
}

pub(crate) struct Core {
    shared: Arc<Shared>,
    ring: IoUring,
    /// Never held during a system call, so that completions do not wait for a submission.
    in_flight: Mutex<InFlight>,
    /// Taken before `in_flight`.
    submission_queue: Mutex<SubmissionQueue>,
}

/// The right to use the ring's submission queue.
struct SubmissionQueue;

/// The operations that the kernel may be working on. Each stays here, keeping its buffers alive, until its
/// completion is reaped.
#[derive(Default)]
struct InFlight {
    slots: Vec<Option<Submitted>>,
    free: Vec<usize>,
    /// The entries that have not been handed to the kernel yet.
    queued: Vec<squeue::Entry>,
    /// Whether a thread is submitting, and will then look at `queued` again.
    is_collected: bool,
    closed: bool,
    /// Set after `io_uring_enter` failed permanently. Operations in flight will never be reaped.
    broken: bool,
}

struct Submitted {
    request: Request,
    /// The vectors passed to the kernel. They point into the request's buffers, whose heap memory stays in
    /// place when the request is moved.
    iovecs: Vec<libc::iovec>,
    _in_kernel: InKernel,
}

// SAFETY: the pointers in `iovecs` point into buffers that the same value owns, and are used by the kernel only.
#[allow(unsafe_code)]
unsafe impl Send for Submitted {}

impl Submitted {
    fn new(request: Request, in_kernel: InKernel) -> Submitted {
        let mut flying = Submitted { request, iovecs: Vec::new(), _in_kernel: in_kernel };
        flying.point_at_rest();
        flying
    }

    /// Rebuilds the I/O vectors to cover the bytes that have not been transferred yet.
    fn point_at_rest(&mut self) {
        let mut skip = self.request.done as usize;
        self.iovecs.clear();
        for buf in &mut self.request.bufs {
            let skipped = skip.min(buf.len());
            skip -= skipped;
            let iov_len = buf.len() - skipped;
            // Use a const pointer for writes: the kernel only reads the buffer, and mutable access would copy
            // a shared one.
            let start = match self.request.waiter {
                Waiter::Read(_) => buf[skipped..].as_mut_ptr(),
                _ => buf[skipped..].as_ptr().cast_mut(),
            };
            if iov_len > 0 {
                self.iovecs.push(libc::iovec { iov_base: start.cast(), iov_len });
            }
        }
    }

    fn entry(&self, fd: types::Fd, slot: usize) -> squeue::Entry {
        let at = self.request.at + self.request.done;
        let (iovecs, count) = (self.iovecs.as_ptr(), self.iovecs.len() as u32);
        let entry = match &self.request.waiter {
            Waiter::Flush(_) => unreachable!("a flush is short"),
            Waiter::Read(_) => opcode::Readv::new(fd, iovecs, count).offset(at).build(),
            Waiter::Write(sync, _) => {
                let flags = match sync {
                    Durability::Durable => libc::RWF_DSYNC,
                    Durability::Buffered => 0,
                };
                opcode::Writev::new(fd, iovecs, count).offset(at).rw_flags(flags).build()
            }
        };
        entry.user_data(slot as u64)
    }
}

impl InFlight {
    fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn put(&mut self, flying: Submitted) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(flying);
        debug_assert!(self.count() <= IN_FLIGHT_MAX as usize, "admission bounds the operations in flight");
        slot
    }

    fn take(&mut self, slot: usize) -> Option<Submitted> {
        let flying = self.slots.get_mut(slot)?.take()?;
        self.free.push(slot);
        Some(flying)
    }
}

impl Core {
    fn new(shared: Arc<Shared>) -> std::io::Result<Arc<Core>> {
        // Size the completion queue for the maximum number of operations in flight, so that it cannot
        // overflow.
        let ring = IoUring::builder().setup_cqsize(IN_FLIGHT_MAX + 1).dontfork().build(ENTRIES)?;
        let (in_flight, submission_queue) = (Mutex::default(), Mutex::new(SubmissionQueue));
        Ok(Arc::new(Core { shared, ring, in_flight, submission_queue }))
    }

    /// Starts the completion thread. Nobody else may take completions from now on.
    fn start_reaper(self: &Arc<Self>) -> std::io::Result<JoinHandle<()>> {
        let core = Arc::clone(self);
        std::thread::Builder::new().name("disk-ring".into()).spawn(move || core.reap())
    }

    /// Refuses further operations, and wakes the reaper, which ends when none is in flight.
    pub(crate) fn close(&self) {
        let mut in_flight = self.in_flight();
        if !std::mem::replace(&mut in_flight.closed, true) && !in_flight.broken {
            in_flight.queued.push(opcode::Nop::new().build().user_data(CLOSE));
            self.enter_queued(in_flight);
        }
    }

    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock()
    }

    fn fd(&self) -> types::Fd {
        types::Fd(self.shared.file.as_raw_fd())
    }

    /// Hands the queued entries to the kernel, or leaves them to a thread that is submitting. That saves a wait and often a
    /// system call. A thread submits for others only once, so that they cannot keep it from its own work.
    fn enter_queued(&self, in_flight: MutexGuard<'_, InFlight>) {
        if in_flight.is_collected {
            return;
        }
        drop(in_flight);
        let mut queue = self.submission_queue.lock();
        for returns in [true, false] {
            let mut in_flight = self.in_flight();
            let entries = std::mem::take(&mut in_flight.queued);
            in_flight.is_collected = returns && !entries.is_empty();
            drop(in_flight);
            if entries.is_empty() {
                return;
            }
            let entered = entries.chunks(ENTRIES as usize).try_for_each(|some| self.enter(&mut queue, some));
            if let Err(error) = entered {
                let in_flight = self.in_flight();
                drop(queue);
                return self.give_up(in_flight, &error);
            }
        }
    }

    /// Hands up to [`ENTRIES`] entries to the kernel.
    #[allow(unsafe_code)]
    fn enter(&self, _alone: &mut SubmissionQueue, entries: &[squeue::Entry]) -> std::io::Result<()> {
        // SAFETY: the submission queue is used here only, and `_alone` is behind a lock, so there is one user at a time.
        let mut queue = unsafe { self.ring.submission_shared() };
        // SAFETY: the memory that the entries point to stays in `in_flight` until their completions are
        // reaped, or is leaked. The file lives as long as `shared`, which the completion thread keeps until
        // nothing is in flight.
        unsafe { queue.push_multiple(entries) }
            .map_err(|_| std::io::Error::from_raw_os_error(libc::EBUSY))?;
        drop(queue);
        let mut left = entries.len();
        while left > 0 {
            match self.ring.submit() {
                // The kernel stops submitting after an entry that fails immediately, so loop for the rest.
                Ok(taken) if taken > 0 => left = left.saturating_sub(taken),
                Ok(_) => return Err(std::io::ErrorKind::WriteZero.into()),
                // EAGAIN and EBUSY are transient: the kernel is low on memory, or the completion queue is
                // full until the completion thread drains it.
                Err(error) => match error.raw_os_error() {
                    Some(libc::EINTR) => {}
                    Some(libc::EAGAIN | libc::EBUSY) => std::thread::yield_now(),
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }

    /// Starts admitted requests. A ring that is closing returns them.
    pub(crate) fn submit(&self, requests: Vec<Request>) -> Vec<Request> {
        if requests.is_empty() {
            return requests;
        }
        let in_flight = self.in_flight();
        if in_flight.closed {
            return requests;
        }
        let hangs = &self.shared.hangs;
        self.launch(
            in_flight,
            requests.into_iter().map(|request| {
                let in_kernel = hangs.begin(request.len);
                Submitted::new(request, in_kernel)
            }),
        );
        Vec::new()
    }

    fn launch(&self, mut in_flight: MutexGuard<'_, InFlight>, all: impl IntoIterator<Item = Submitted>) {
        if in_flight.broken {
            drop(in_flight);
            return all.into_iter().for_each(|flying| flying.request.finish(Err(IoError::Gone)));
        }
        let entry = |flying| {
            let slot = in_flight.put(flying);
            in_flight.slots[slot].as_ref().map(|flying| flying.entry(self.fd(), slot))
        };
        let entries: Vec<squeue::Entry> = all.into_iter().filter_map(entry).collect();
        in_flight.queued.extend(entries);
        self.enter_queued(in_flight);
    }

    /// Fails the disk and all operations in flight after io_uring itself has failed. Their buffers are
    /// leaked, because the kernel may still use them.
    fn give_up(&self, mut in_flight: MutexGuard<'_, InFlight>, error: &std::io::Error) {
        tracing::error!(%error, "io_uring failed; the disk is now marked as failed");
        in_flight.broken = true;
        let stuck: Vec<Submitted> = in_flight.slots.drain(..).flatten().collect();
        in_flight.free.clear();
        in_flight.queued.clear();
        drop(in_flight);
        self.shared.poison();
        for mut flying in stuck {
            std::mem::forget(std::mem::take(&mut flying.request.bufs));
            std::mem::forget(std::mem::take(&mut flying.iovecs));
            flying.request.finish(Err(IoError::Gone));
        }
    }

    #[allow(unsafe_code)]
    fn reap(&self) {
        loop {
            // Nothing is submitted here: entries are pushed and submitted under the queue's lock.
            // SAFETY: with no argument structure the call reads and writes the ring only.
            let waited = unsafe { self.ring.submitter().enter::<()>(0, 1, libc_getevents(), None) };
            if let Err(error) = waited {
                match error.raw_os_error() {
                    Some(libc::EINTR | libc::EAGAIN | libc::EBUSY) => {}
                    _ => return self.give_up(self.in_flight(), &error),
                }
            }
            if !self.take_completions() {
                return;
            }
        }
    }

    /// Handles the completions that the kernel has posted. Returns whether more can follow.
    #[allow(unsafe_code)]
    fn take_completions(&self) -> bool {
        // SAFETY: only the completion thread calls this, or the owner of a `ReadRing`, which starts that thread when it is
        // dropped.
        let queue = unsafe { self.ring.completion_shared() };
        let done: Vec<_> = queue.map(|entry| (entry.user_data(), entry.result())).collect();
        for (slot, result) in done.into_iter().filter(|(slot, _)| *slot != CLOSE) {
            self.handle_completion(slot as usize, i64::from(result));
        }
        let in_flight = self.in_flight();
        !in_flight.broken && (!in_flight.closed || in_flight.count() > 0)
    }

    fn handle_completion(&self, slot: usize, result: i64) {
        let taken = self.in_flight().take(slot);
        let Some(mut flying) = taken else { return };
        let result = match flying.request.advance(result) {
            Step::Finished => Ok(()),
            Step::Again => {
                flying.point_at_rest();
                return self.launch(self.in_flight(), [flying]);
            }
            // The reaper may be an event loop, which must not block.
            Step::AgainByCall if flying.request.is_small_read() => {
                return self.shared.start_on_threads([flying.request]);
            }
            Step::AgainByCall => {
                // Block the completion thread on the system call. The call does not depend on this thread,
                // and delaying other completions costs little while the device is busy anyway.
                let next = self.shared.complete(flying.request);
                assert!(next.is_none(), "only a flush is followed by another one, and a flush is short");
                return;
            }
            Step::Failed(errno) => {
                let Request { at, len, .. } = flying.request;
                Err(IoError::Failed { op: flying.request.name(), at, len, errno })
            }
        };
        let next = self.shared.finish(flying.request, result);
        assert!(next.is_none(), "only a flush is followed by another one, and a flush is short");
    }
}

/// `IORING_ENTER_GETEVENTS` from io_uring_enter(2), which the io-uring crate does not export.
const fn libc_getevents() -> u32 {
    1
}

impl Ring {
    pub(crate) fn start(shared: Arc<Shared>) -> std::io::Result<Ring> {
        let core = Core::new(shared)?;
        Ok(Ring { reaper: Some(core.start_reaper()?), core })
    }

    /// Returns whether the caller is the completion thread. A waker may drop the disk there, and the thread
    /// must not join itself.
    fn on_reaper(&self) -> bool {
        self.reaper.as_ref().is_some_and(|reaper| reaper.thread().id() == std::thread::current().id())
    }

    /// Lets the kernel finish what is in flight and waits for it, unless the disk hangs.
    pub(crate) fn close(&mut self) {
        self.core.close();
        let ends = !self.core.in_flight().broken && !self.core.shared.hangs.is_hung();
        let on_reaper = self.on_reaper();
        if let Some(reaper) = self.reaper.take().filter(|_| !on_reaper && ends) {
            // Ignore a panic of the completion thread: it aborts a release build, and a test has already
            // printed it.
            let _ = reaper.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Ring, Submitted};
    use crate::file_disk::Shared;
    use crate::request::{BUSY_MAX, Request, Waiter};
    use crate::{Durability, IoBuf, IoClass, oneshot};
    use std::io::Read;
    use std::sync::Arc;

    #[test]
    fn what_the_ring_finds_busy_again_and_again_is_done_by_a_plain_call() {
        let mut file = tempfile::tempfile().expect("a file");
        file.set_len(8192).expect("room");
        let shared = Arc::new(Shared::of(file.try_clone().expect("a descriptor"), 8192).expect("a disk"));
        let Ok(mut ring) = Ring::start(Arc::clone(&shared)) else {
            return test_support::skip::because("no io_uring");
        };
        let (promise, mut answer) = oneshot::promise();
        let mut buf = IoBuf::zeroed(4096);
        buf.fill(7);
        let waiter = Waiter::Write(Durability::Buffered, promise);
        let request = Request { busy: BUSY_MAX, ..Request::new(waiter, 4096, vec![buf], IoClass::Write) };
        let slot = ring.core.in_flight().put(Submitted::new(request, shared.hangs.begin(4096)));
        ring.core.handle_completion(slot, -i64::from(libc::EAGAIN));
        let polled = answer.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(
            matches!(polled, std::task::Poll::Ready(Ok(_))),
            "it is written, and the disk is as good as before"
        );
        assert!(shared.refusal().is_ok());
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).expect("read");
        assert_eq!(bytes, [vec![0; 4096], vec![7; 4096]].concat());
        ring.close();
    }
}
