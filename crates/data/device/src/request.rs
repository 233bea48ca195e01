//! One operation on its way through a real disk.

use crate::admission::Ticket;
use crate::oneshot::Promise;
use crate::{Durability, IoBuf, IoClass, IoError, IoVec};
use types::Errno;

/// So often io_uring may end an operation with EAGAIN, as it does where the device's queue is full (SCSI), before a plain call does
/// it, which waits for a place.
pub(crate) const BUSY_MAX: u32 = 8;

/// So often there may be no place for it at all.
const TRIES_MAX: u32 = 1000;

/// The longest write that is short, in bytes.
const SHORT: u64 = 64 << 10;

/// The future that waits for the operation, which also says what it is.
pub(crate) enum Waiter {
    /// One promise for each buffer.
    Read(Vec<Promise<IoBuf>>),
    Write(Durability, Promise<IoVec>),
    /// Several callers may share one flush.
    Flush(Vec<Promise<()>>),
}

/// An operation, its buffers and how far it has come.
pub(crate) struct Request {
    pub(crate) waiter: Waiter,
    pub(crate) at: u64,
    pub(crate) bufs: IoVec,
    /// Bytes that are done; a short read or write is resumed from here.
    pub(crate) done: u64,
    pub(crate) len: u64,
    /// How often there was no place for it.
    pub(crate) busy: u32,
    pub(crate) class: IoClass,
    /// Set once it is admitted. Flushes, and writes that their caller performs, need none.
    pub(crate) ticket: Option<Ticket>,
}

/// What to do after the kernel answered one call.
pub(crate) enum Step {
    Finished,
    Again,
    /// The same, by a call that waits.
    AgainByCall,
    Failed(Errno),
}

impl Request {
    pub(crate) fn new(waiter: Waiter, at: u64, bufs: IoVec, class: IoClass) -> Request {
        let len = bufs.iter().map(|buf| buf.len() as u64).sum();
        Request { waiter, at, bufs, done: 0, len, busy: 0, class, ticket: None }
    }

    /// One flush for all of these callers.
    pub(crate) fn flush(promises: Vec<Promise<()>>) -> Request {
        Request::new(Waiter::Flush(promises), 0, Vec::new(), IoClass::Log)
    }

    /// Whether it is a read that nobody waits for any more.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(&self.waiter, Waiter::Read(promises) if promises.iter().all(Promise::is_abandoned))
    }

    pub(crate) fn name(&self) -> &'static str {
        match self.waiter {
            Waiter::Read(_) => "read",
            Waiter::Write(..) => "write",
            Waiter::Flush(_) => "flush",
        }
    }

    /// Whether a thread of its own does it quicker than io_uring, and few threads are enough for all of them.
    pub(crate) fn is_short(&self) -> bool {
        match self.waiter {
            Waiter::Read(_) => false,
            Waiter::Write(..) => self.len <= SHORT,
            Waiter::Flush(_) => true,
        }
    }

    /// A failed read leaves the disk as it was; a failed write or flush does not.
    pub(crate) fn poisons(&self) -> bool {
        !matches!(self.waiter, Waiter::Read(_))
    }

    /// Takes the result of a system call: bytes done, or a negative errno.
    pub(crate) fn advance(&mut self, result: i64) -> Step {
        match result {
            _ if result == -i64::from(Errno::EINTR.0) => Step::Again,
            _ if self.finds_no_place(result) && self.busy < TRIES_MAX => {
                self.busy += 1;
                if self.busy <= BUSY_MAX { Step::Again } else { Step::AgainByCall }
            }
            errno if errno < 0 => Step::Failed(Errno(-errno as i32)),
            _ if matches!(self.waiter, Waiter::Flush(_)) => Step::Finished,
            // The end of the disk came too early: it shrank under us.
            0 => Step::Failed(Errno::EIO),
            bytes => {
                self.done += bytes as u64;
                if self.done >= self.len { Step::Finished } else { Step::Again }
            }
        }
    }

    /// Whether the device's queue was full, or the kernel short of memory for a moment, and nothing was done. What a flush did that
    /// failed for want of memory is not known.
    ///
    /// io_uring also cancels the waiting operations of a thread that exits, as an idle FUSE reader does. That is no fault of the disk.
    fn finds_no_place(&self, result: i64) -> bool {
        let is_flush = matches!(self.waiter, Waiter::Flush(_));
        let is_transient = result == -i64::from(Errno::ENOMEM.0) || result == -i64::from(libc::ECANCELED);
        result == -i64::from(Errno::EAGAIN.0) || (is_transient && !is_flush)
    }

    /// Completes the future.
    pub(crate) fn finish(self, result: Result<(), IoError>) {
        match self.waiter {
            Waiter::Read(promises) => {
                for (promise, buf) in promises.into_iter().zip(self.bufs) {
                    promise.answer(result.clone().map(|()| buf));
                }
            }
            Waiter::Write(_, promise) => promise.answer(result.map(|()| self.bufs)),
            Waiter::Flush(promises) => {
                for promise in promises {
                    promise.answer(result.clone());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BUSY_MAX, Request, Step, TRIES_MAX, Waiter};
    use crate::{IoBuf, IoClass, IoError, oneshot};
    use types::Errno;

    #[test]
    fn a_write_that_the_kernel_cancelled_is_tried_again() {
        let waiter = Waiter::Write(crate::Durability::Buffered, oneshot::promise().0);
        let mut request = Request::new(waiter, 0, vec![IoBuf::zeroed(4096)], IoClass::Write);
        assert!(matches!(request.advance(-i64::from(libc::ECANCELED)), Step::Again));
        assert!(matches!(request.advance(4096), Step::Finished));
    }

    #[test]
    fn short_and_interrupted_calls_are_resumed_and_an_early_end_is_an_error() {
        let (promise, answer) = oneshot::promise();
        let mut request =
            Request::new(Waiter::Read(vec![promise]), 0, vec![IoBuf::zeroed(8192)], IoClass::Read);
        assert!(matches!(request.advance(-4), Step::Again));
        assert!(matches!(request.advance(4096), Step::Again));
        assert_eq!(request.done, 4096);
        assert!(matches!(request.advance(0), Step::Failed(Errno::EIO)));
        assert!(matches!(request.advance(-28), Step::Failed(Errno::ENOSPC)));
        let steps: Vec<Step> =
            (0..=TRIES_MAX).map(|_| request.advance(-i64::from(Errno::EAGAIN.0))).collect();
        let (busy, rest) = steps.split_at(BUSY_MAX as usize);
        assert!(busy.iter().all(|step| matches!(step, Step::Again)));
        assert!(matches!(rest, [Step::AgainByCall, .., Step::Failed(Errno::EAGAIN)]));
        request.busy = 0;
        assert!(matches!(request.advance(-i64::from(Errno::ENOMEM.0)), Step::Again));
        assert!(matches!(request.advance(4096), Step::Finished));
        drop(request);
        let mut answer = answer;
        let polled = answer.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(matches!(polled, std::task::Poll::Ready(Err(IoError::Gone))), "it does not wait for ever");
        let mut flush = Request::flush(Vec::new());
        assert!(matches!(flush.advance(-i64::from(Errno::ENOMEM.0)), Step::Failed(Errno::ENOMEM)));
    }
}
