//! A memfd of fixed length.

use std::io::IoSlice;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{FallocateFlags, MemfdFlags, SealFlags};
use rustix::io::Errno;

/// A system call on the arena's memfd failed, because memory ran out or the descriptor is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{op} on the arena's memory failed: {errno}")]
pub struct MemoryFailed {
    /// `creation`, `read`, `write` or `freeing`.
    pub op: &'static str,
    /// The error code.
    pub errno: types::Errno,
}

impl MemoryFailed {
    pub(crate) fn of(op: &'static str) -> impl Fn(Errno) -> MemoryFailed {
        move |errno| MemoryFailed { op, errno: types::Errno(errno.raw_os_error()) }
    }
}

/// Shared memory backed by a memfd. Every process that has the descriptor sees the same bytes.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    fd: Arc<OwnedFd>,
    len: u64,
}

impl Memory {
    /// Creates a zero-filled memfd of `len` bytes with a sealed size. It uses no pages yet.
    pub(crate) fn create(len: u64) -> Result<Memory, MemoryFailed> {
        let failed = MemoryFailed::of("creation");
        let fd = rustix::fs::memfd_create("holdfast-arena", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)
            .map_err(&failed)?;
        rustix::fs::ftruncate(&fd, len).map_err(&failed)?;
        rustix::fs::fcntl_add_seals(&fd, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)
            .map_err(&failed)?;
        Ok(Memory { fd: Arc::new(fd), len })
    }

    /// Wraps a memfd that another process created.
    pub(crate) fn from_fd(fd: OwnedFd) -> Result<Memory, MemoryFailed> {
        let stat = rustix::fs::fstat(&fd).map_err(MemoryFailed::of("read"))?;
        Ok(Memory { fd: Arc::new(fd), len: stat.st_size as u64 })
    }

    /// Returns the memfd's descriptor.
    pub(crate) fn fd(&self) -> Arc<OwnedFd> {
        Arc::clone(&self.fd)
    }

    /// Returns the memfd's length in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the bytes of the memfd's resident pages.
    pub(crate) fn resident(&self) -> Result<u64, MemoryFailed> {
        let stat = rustix::fs::fstat(&self.fd).map_err(MemoryFailed::of("read"))?;
        Ok(stat.st_blocks as u64 * 512)
    }

    /// Fills `buf` with the bytes that start at offset `at`.
    pub(crate) fn read(&self, mut at: u64, mut buf: &mut [u8]) -> Result<(), MemoryFailed> {
        while !buf.is_empty() {
            match rustix::io::pread(&self.fd, &mut *buf, at) {
                Ok(0) => return Err(MemoryFailed::of("read")(Errno::NXIO)),
                Ok(n) => {
                    at += n as u64;
                    buf = &mut buf[n..];
                }
                Err(Errno::INTR) => {}
                Err(errno) => return Err(MemoryFailed::of("read")(errno)),
            }
        }
        Ok(())
    }

    /// Writes `head` followed by `tail` at offset `at`. If the process is killed, any prefix may remain, but
    /// the part within each page is written either completely or not at all.
    pub(crate) fn write(&mut self, at: u64, head: &[u8], tail: &[u8]) -> Result<(), MemoryFailed> {
        self.write_parts(at, [head, tail, &[]])
    }

    /// Like [`Memory::write`], for three contiguous parts.
    pub(crate) fn write_parts(&mut self, mut at: u64, parts: [&[u8]; 3]) -> Result<(), MemoryFailed> {
        #[cfg(test)]
        crate::tests::stored(at, &parts);
        let end = at + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let mut slices = parts.map(IoSlice::new);
        let mut rest = &mut slices[..];
        while at < end {
            match rustix::io::pwritev(&self.fd, rest, at) {
                Ok(0) => return Err(MemoryFailed::of("write")(Errno::NOSPC)),
                Ok(n) => {
                    at += n as u64;
                    IoSlice::advance_slices(&mut rest, n);
                }
                Err(Errno::INTR) => {}
                Err(errno) => return Err(MemoryFailed::of("write")(errno)),
            }
        }
        Ok(())
    }

    /// Releases the pages of `len` bytes at offset `at`, which then read as zeros. If the kernel's pages are
    /// larger than 4 KiB, one that lies only partly in the range is zeroed there, and stays resident.
    pub(crate) fn punch(&mut self, at: u64, len: u64) -> Result<(), MemoryFailed> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.fd, flags, at, len).map_err(MemoryFailed::of("freeing"))
    }
}
