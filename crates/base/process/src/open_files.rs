//! The limit of open files. Its usual soft value of 1,024 is too low for a server with a few hundred peers or mounts.

/// Raises the soft limit of open files to the hard limit, for this process and the ones that it starts. If that fails, the limit
/// stays, and a server logs a warning when it reaches it.
pub fn raise_open_files_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a pointer to a live `rlimit`, and keep no reference to it.
    #[allow(unsafe_code)]
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
    }
}
