//! Exemption from dirty-page throttling (PR_SET_IO_FLUSHER) for the process that serves a mount.
//!
//! The kernel throttles a heavy writer until dirty pages are written back. A mount's engine performs that writeback, so
//! a throttled engine would wait for itself and block all its callers.

use std::io;

/// From linux/prctl.h. The `libc` crate defines these constants only for Android.
const SET_IO_FLUSHER: libc::c_int = 57;

/// Exempts the calling thread and those that it starts from now on from being slowed down for dirty pages, and from waiting for them
/// when memory is short. To be called by the first thread of a process that serves a mount.
///
/// It needs the capability `CAP_SYS_RESOURCE`; without it the process is throttled like any other.
pub fn exempt_from_dirty_throttling() {
    if let Err(error) = set() {
        tracing::debug!(%error, "cannot exempt this process from dirty-page throttling; it may stall under memory pressure");
    }
}

const ON: libc::c_ulong = 1;

fn set() -> io::Result<()> {
    // SAFETY: the call changes flags of this thread, and has no pointers.
    #[allow(unsafe_code)]
    let result = unsafe { libc::prctl(SET_IO_FLUSHER, ON, 0_u64, 0_u64, 0_u64) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::set;

    const GET_IO_FLUSHER: libc::c_int = 58;

    #[test]
    fn it_is_inherited_or_refused_for_want_of_the_right() {
        #[allow(unsafe_code)]
        // SAFETY: as above.
        let get = || unsafe { libc::prctl(GET_IO_FLUSHER, 0_u64, 0_u64, 0_u64, 0_u64) };
        let in_thread = move || match set() {
            Ok(()) => assert_eq!(std::thread::spawn(get).join().expect("no panic"), 1),
            Err(error) => assert_eq!(error.raw_os_error(), Some(libc::EPERM)),
        };
        std::thread::spawn(in_thread).join().expect("no panic");
    }
}
