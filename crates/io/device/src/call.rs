//! Performs a disk operation with blocking system calls on the current thread.

use std::io::{IoSlice, IoSliceMut};
use std::time::Duration;

use rustix::io::{ReadWriteFlags, preadv, pwritev2};
use types::Errno;

use crate::file_disk::Shared;
use crate::request::{Request, Step, Waiter};
use crate::{Durability, IoError};

/// The pause before retrying a system call that found the device busy.
const BUSY: Duration = Duration::from_millis(1);

impl Shared {
    /// Performs an operation on the calling thread and completes its future. If it was a flush and other
    /// callers are waiting for one, returns the next flush to run.
    pub(crate) fn complete(&self, mut request: Request) -> Option<Request> {
        let result = self.refusal().and_then(|()| {
            let _in_kernel = self.hangs.begin(request.len);
            self.serve(&mut request)
        });
        self.finish(request, result)
    }

    fn serve(&self, request: &mut Request) -> Result<(), IoError> {
        loop {
            let result = self.call(request);
            match request.advance(result) {
                Step::Finished => return Ok(()),
                Step::Again => {}
                Step::AgainByCall => std::thread::sleep(BUSY),
                Step::Failed(errno) => {
                    return Err(IoError::Failed {
                        op: request.name(),
                        at: request.at,
                        len: request.len,
                        errno,
                    });
                }
            }
        }
    }

    /// Makes one system call for the request. Returns the bytes transferred, or a negative errno.
    fn call(&self, request: &mut Request) -> i64 {
        let file = &self.file;
        let at = request.at + request.done;
        let result = match &request.waiter {
            Waiter::Flush(_) => rustix::fs::fdatasync(file).map(|()| 0),
            Waiter::Read(_) => {
                let mut slices: Vec<IoSliceMut<'_>> =
                    request.bufs.iter_mut().map(|buf| IoSliceMut::new(buf)).collect();
                let mut rest = &mut slices[..];
                IoSliceMut::advance_slices(&mut rest, request.done as usize);
                // qemu-user lacks preadv2, and runs `fsck` in the tests of arm64.
                preadv(file, rest, at)
            }
            Waiter::Write(sync, _) => {
                let mut slices: Vec<IoSlice<'_>> = request.bufs.iter().map(|buf| IoSlice::new(buf)).collect();
                let mut rest = &mut slices[..];
                IoSlice::advance_slices(&mut rest, request.done as usize);
                let flags = match sync {
                    Durability::Durable => ReadWriteFlags::DSYNC,
                    Durability::Buffered => ReadWriteFlags::empty(),
                };
                pwritev2(file, rest, at, flags)
            }
        };
        match result {
            Ok(bytes) => bytes as i64,
            Err(errno) => -i64::from(Errno(errno.raw_os_error()).0),
        }
    }
}
