//! The size of the kernel's pages.

/// The size of the kernel's pages in bytes. On arm64 it depends on how the kernel was built: 4, 16 or 64 KiB.
pub fn page_size() -> u64 {
    // SAFETY: sysconf(3) takes no pointer and changes nothing.
    #[allow(unsafe_code)]
    let size = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    u64::try_from(size).unwrap_or(4096)
}
