//! execv(2), and the descriptors that a program inherits.

use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Sets close-on-exec on every open descriptor, including inherited ones, except standard input, output and error.
///
/// A process must not hold a file open on the mount that it serves: closing the file at exit would wait for the
/// process's own reply, so it would never terminate.
pub fn close_files_on_exec() {
    // SAFETY: with CLOSE_RANGE_CLOEXEC nothing is closed, only marked; see close_range(2).
    #[allow(unsafe_code)]
    let marked =
        unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    // The flag needs Linux 5.11.
    if marked != 0
        && let Err(error) = mark_each_file()
    {
        tracing::debug!(%error, "cannot set close-on-exec; child processes will inherit open files");
    }
}

fn mark_each_file() -> io::Result<()> {
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let number = entry?.file_name().to_str().and_then(|name| name.parse::<libc::c_int>().ok());
        if let Some(number @ 3..) = number {
            // SAFETY: F_SETFD changes only a flag, and fails if the descriptor has been closed meanwhile.
            #[allow(unsafe_code)]
            unsafe {
                libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC);
            }
        }
    }
    Ok(())
}

/// Replaces this process's program, with `input` as standard input of the new one. Returns only with an error. Signals
/// that are [blocked](crate::block_signals) stay so in that program.
pub fn exec<'a>(
    program: &'a Path,
    arguments: impl IntoIterator<Item = &'a OsStr>,
    input: &OwnedFd,
) -> io::Error {
    let words = [program.as_os_str()].into_iter().chain(arguments);
    let words: Result<Vec<CString>, _> = words.map(|word| CString::new(word.as_bytes())).collect();
    let words = match words {
        Ok(words) => words,
        Err(error) => return error.into(),
    };
    let mut pointers: Vec<*const libc::c_char> = words.iter().map(|word| word.as_ptr()).collect();
    pointers.push(std::ptr::null());
    // SAFETY: both descriptors are open; 0 is the standard input, which is not read after this. The words end with
    // NUL, the list of them with a null pointer, and all of them live until the call returns.
    #[allow(unsafe_code)]
    unsafe {
        if libc::dup2(input.as_raw_fd(), 0) == 0 {
            libc::execv(pointers[0], pointers.as_ptr());
        }
    }
    io::Error::last_os_error()
}
