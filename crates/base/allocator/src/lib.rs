//! Makes jemalloc the allocator of any program that uses this crate.
//!
//! Every allocation passes through code that is compiled here. It must be optimized, however little the command itself is.

use tikv_jemallocator::Jemalloc;

/// Each request is allocated on one thread and freed on another, which causes lock contention in glibc's allocator.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Lets jemalloc return freed memory to the kernel from threads of its own. Otherwise each arena does so only while its
/// thread allocates, and an idle server keeps the buffers of its last burst.
pub fn purge_in_background() {
    let mut enabled = true;
    let (name, none) = (c"background_thread".as_ptr(), std::ptr::null_mut::<std::ffi::c_void>());
    // SAFETY: the name is a C string, and jemalloc(3) documents its value as a bool. The old value is not requested.
    #[allow(unsafe_code)]
    let errno = unsafe {
        tikv_jemalloc_sys::mallctl(name, none, none.cast(), (&raw mut enabled).cast(), size_of::<bool>())
    };
    if errno != 0 {
        tracing::debug!(errno, "cannot start the allocator's background threads");
    }
}
