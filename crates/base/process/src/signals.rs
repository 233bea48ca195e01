//! The signal mask.

/// Blocks SIGHUP, SIGINT and SIGTERM: between two programs there is no handler for them, and by default each ends the
/// process.
pub fn block_signals() {
    mask(libc::SIG_BLOCK);
}

/// Unblocks them; one that came meanwhile is delivered now.
pub fn unblock_signals() {
    mask(libc::SIG_UNBLOCK);
}

fn mask(how: libc::c_int) {
    // SAFETY: a set is made whole by sigemptyset(3) before it is read, and the old mask is not asked for.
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
