//! Mappings of the memory files that the holder keeps for the next engine.

use std::io;
use std::os::fd::BorrowedFd;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU32;

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// A range of a memory file, mapped until this is dropped.
pub(crate) struct Mapping {
    pub(crate) at: NonNull<u8>,
    pub(crate) len: usize,
    /// The offset in the memory file.
    pub(crate) offset: u64,
}

// SAFETY: the mapping is plain memory that is not tied to any thread.
#[allow(unsafe_code)]
unsafe impl Send for Mapping {}
// SAFETY: threads share only the length word, which is atomic. The other bytes are accessed only by the thread that
// is handling the slot's request, or through a mutable reference.
#[allow(unsafe_code)]
unsafe impl Sync for Mapping {}

impl Mapping {
    pub(crate) fn new(memory: BorrowedFd<'_>, offset: u64, len: usize) -> io::Result<Mapping> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so the new mapping overlaps no existing memory.
        #[allow(unsafe_code)]
        let at = unsafe { mmap(std::ptr::null_mut(), len, access, MapFlags::SHARED, memory, offset)? };
        let at = NonNull::new(at.cast()).ok_or_else(|| io::Error::other("mmap returned a null address"))?;
        Ok(Mapping { at, len, offset })
    }

    /// The first word. In a request slot it is the length of the request, or 0 if the slot is empty.
    pub(crate) fn length(&self) -> &AtomicU32 {
        // SAFETY: the mapping is page-aligned and at least one page long.
        #[allow(unsafe_code)]
        unsafe {
            AtomicU32::from_ptr(self.at.as_ptr().cast())
        }
    }

    /// The first `len` bytes, capped at the size of the mapping.
    pub(crate) fn bytes(&self, len: usize) -> &[u8] {
        // SAFETY: the slice lies within the mapping, which lives as long as `self`.
        #[allow(unsafe_code)]
        unsafe {
            std::slice::from_raw_parts(self.at.as_ptr(), len.min(self.len))
        }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: the slice covers exactly the mapping, which lives as long as `self`, and `self` is mutably
        // borrowed.
        #[allow(unsafe_code)]
        unsafe {
            std::slice::from_raw_parts_mut(self.at.as_ptr(), self.len)
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and no reference to it is left.
        #[allow(unsafe_code)]
        let unmapped = unsafe { munmap(self.at.as_ptr().cast(), self.len) };
        debug_assert!(unmapped.is_ok(), "{unmapped:?}");
    }
}
