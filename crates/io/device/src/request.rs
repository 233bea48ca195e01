//! The state of one operation on a real disk, from submission to completion.

use crate::admission::Ticket;
use crate::oneshot::Promise;
use crate::{Durability, IoBuf, IoClass, IoError, IoVec};
use types::Errno;

/// How many times an operation is resubmitted at once after EAGAIN, which io_uring returns when a SCSI
/// device's queue is full. After that, a blocking system call performs it and waits for a queue slot.
pub(crate) const BUSY_MAX: u32 = 8;

/// How many transient failures an operation may have in total before it fails.
const TRIES_MAX: u32 = 1000;

/// The maximum length of a write that counts as short and runs on a thread instead of io_uring, in bytes.
const SHORT: u64 = 64 << 10;

/// The kind of an operation, with the promises that deliver its result.
pub(crate) enum Waiter {
    /// One promise for each buffer.
    Read(Vec<Promise<IoBuf>>),
    Write(Durability, Promise<IoVec>),
    /// Several callers may share one flush.
    Flush(Vec<Promise<()>>),
}

/// An operation with its buffers and its progress.
pub(crate) struct Request {
    pub(crate) waiter: Waiter,
    pub(crate) at: u64,
    pub(crate) bufs: IoVec,
    /// The bytes transferred so far. A partial read or write resumes from here.
    pub(crate) done: u64,
    pub(crate) len: u64,
    /// How many times the operation failed transiently, for example because the device's queue was full.
    pub(crate) busy: u32,
    pub(crate) class: IoClass,
    /// The request's share of the admission window, set when it is admitted. Flushes and inline writes have
    /// none.
    pub(crate) ticket: Option<Ticket>,
}

/// What to do with a request after a system call or io_uring completion.
pub(crate) enum Step {
    Finished,
    Again,
    /// Retry with a blocking system call.
    AgainByCall,
    Failed(Errno),
}

impl Request {
    pub(crate) fn new(waiter: Waiter, at: u64, bufs: IoVec, class: IoClass) -> Request {
        let len = bufs.iter().map(|buf| buf.len() as u64).sum();
        Request { waiter, at, bufs, done: 0, len, busy: 0, class, ticket: None }
    }

    /// Creates one flush that completes all of these promises.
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

    /// Returns whether this is a flush or a small write. A blocking thread performs those faster than
    /// io_uring, and a few threads are enough for them.
    pub(crate) fn is_short(&self) -> bool {
        match self.waiter {
            Waiter::Read(_) => false,
            Waiter::Write(..) => self.len <= SHORT,
            Waiter::Flush(_) => true,
        }
    }

    /// Returns whether a failure of this request poisons the disk. Failed writes and flushes do, because they
    /// leave its content undefined. Failed reads do not.
    pub(crate) fn poisons(&self) -> bool {
        !matches!(self.waiter, Waiter::Read(_))
    }

    /// Applies the result of a system call (bytes transferred, or a negative errno), and returns the next
    /// step.
    pub(crate) fn advance(&mut self, result: i64) -> Step {
        match result {
            _ if result == -i64::from(Errno::EINTR.0) => Step::Again,
            _ if self.is_retryable(result) && self.busy < TRIES_MAX => {
                self.busy += 1;
                if self.busy <= BUSY_MAX { Step::Again } else { Step::AgainByCall }
            }
            errno if errno < 0 => Step::Failed(Errno(-errno as i32)),
            _ if matches!(self.waiter, Waiter::Flush(_)) => Step::Finished,
            // Unexpected end of file: the disk shrank while it was open.
            0 => Step::Failed(Errno::EIO),
            bytes => {
                self.done += bytes as u64;
                if self.done >= self.len { Step::Finished } else { Step::Again }
            }
        }
    }

    /// Returns whether the call had no effect and can be retried: the device's queue was full, or the kernel
    /// was briefly out of memory. A flush that failed with ENOMEM is not retried, because its effect is
    /// unknown.
    ///
    /// io_uring also cancels the pending operations of a thread that exits, such as an idle FUSE reader. That
    /// is not a disk failure either.
    fn is_retryable(&self, result: i64) -> bool {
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
