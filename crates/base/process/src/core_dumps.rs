//! Keeps the memory of a process off the disk when it crashes.

/// Forbids core dumps of this process. To be called before it handles keys, or the plaintext of an encrypted volume.
pub fn forbid_core_dumps() {
    // SAFETY: the call changes a flag of this process, and has no pointers. It fails only for other values.
    #[allow(unsafe_code)]
    unsafe {
        libc::prctl(libc::PR_SET_DUMPABLE, 0_u64, 0_u64, 0_u64, 0_u64);
    }
}
