//! The signal mask.

/// Blocks SIGHUP, SIGINT and SIGTERM. No handlers are installed during an exec, so these signals would kill the
/// process.
pub fn block_signals() {
    mask(libc::SIG_BLOCK);
}

/// Unblocks SIGHUP, SIGINT and SIGTERM. Pending signals are delivered now.
pub fn unblock_signals() {
    mask(libc::SIG_UNBLOCK);
}

fn mask(how: libc::c_int) {
    // SAFETY: sigemptyset(3) initializes the set before it is read, and the old mask is not requested.
    #[allow(unsafe_code)]
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
            libc::sigaddset(&mut set, signal);
        }
        libc::pthread_sigmask(how, &set, std::ptr::null_mut());
    }
}
