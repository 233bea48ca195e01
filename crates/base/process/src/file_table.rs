//! A private descriptor table for a thread that may block without limit.
//!
//! The kernel closes a process's files when the last thread that shares them exits. A thread in an uninterruptible system call
//! survives even SIGKILL, so it would keep them open, and nobody would see that the process has died.

use std::os::fd::{AsRawFd, BorrowedFd};

/// Gives the calling thread a descriptor table that contains only `kept`. Threads that it starts later share that table.
///
/// From then on, the thread must not use or close any other descriptor of the process. That rules out logging, and waking a task,
/// which writes to a descriptor of its runtime. All signals are blocked on the thread, because their handlers use descriptors too.
pub fn leave_file_table(kept: Option<BorrowedFd<'_>>) {
    // SAFETY: `sigfillset` initializes the set before it is read, and the mask concerns only this thread.
    #[allow(unsafe_code)]
    unsafe {
        let mut all = std::mem::MaybeUninit::uninit();
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, all.as_ptr(), std::ptr::null_mut());
    }
    // The C library has no wrapper for this call before glibc 2.34.
    let close = |first: libc::c_uint, last: libc::c_uint, flags: libc::c_uint| {
        // SAFETY: the table is this thread's alone from the first successful call on, and callers promise to use
        // nothing that is closed here; see close_range(2).
        #[allow(unsafe_code)]
        unsafe {
            libc::syscall(libc::SYS_close_range, first, last, flags) == 0
        }
    };
    let after = kept.map_or(0, |kept| kept.as_raw_fd() as libc::c_uint + 1);
    // If it fails the table is still shared, and nothing may be closed.
    if close(after, libc::c_uint::MAX, libc::CLOSE_RANGE_UNSHARE) && after > 1 {
        close(0, after - 2, 0);
    }
}
