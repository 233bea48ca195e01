//! An ioctl that fetches a range of a file into the node's read cache.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use types::Nanos;

/// The ioctl number, `_IOWR('H', 'W', uint64_t[3])`. The argument is the offset, the length, and the start of the warm-up in
/// nanoseconds since 1970. The first number is replaced by the bytes that were fetched.
pub const WARM: u32 = 3 << 30 | (size_of::<[u64; 3]>() as u32) << 16 | (b'H' as u32) << 8 | b'W' as u32;

/// Why a range is not in the read cache.
#[derive(Debug, thiserror::Error)]
pub enum WarmError {
    /// `ENOTTY`.
    #[error("the mount does not support warm-up")]
    Unsupported,
    /// `ENODEV`.
    #[error("the node has no read cache")]
    NoCache,
    /// `EOPNOTSUPP`.
    #[error("the volume is kept out of the read cache")]
    KeptOut,
    /// `EFBIG`.
    #[error("the read cache is full")]
    NoRoom,
    /// `EBUSY`.
    #[error("the disk of the read cache has failed or does not respond")]
    Unavailable,
    /// The file cannot be read.
    #[error(transparent)]
    Read(io::Error),
}

/// Fetches up to 64 MiB of a file that is open for reading, and returns the bytes that were not cached yet. With a length of 0 it
/// only checks that the mount has a cache, and `file` may be a directory.
///
/// The volume's cached data that was last used before `began` may be evicted to make room.
pub fn warm(file: &File, offset: u64, len: u64, began: Nanos) -> Result<u64, WarmError> {
    loop {
        let mut argument = [offset, len, began.0 as u64];
        // SAFETY: the request reads and writes as many bytes as its number says, which is the size of `argument`.
        #[allow(unsafe_code)]
        let result = unsafe { libc::ioctl(file.as_raw_fd(), WARM as _, argument.as_mut_ptr()) };
        if result >= 0 {
            return Ok(argument[0]);
        }
        let error = io::Error::last_os_error();
        return Err(match error.raw_os_error() {
            Some(libc::EINTR) => continue,
            Some(libc::ENOTTY) => WarmError::Unsupported,
            Some(libc::ENODEV) => WarmError::NoCache,
            Some(libc::EOPNOTSUPP) => WarmError::KeptOut,
            Some(libc::EFBIG) => WarmError::NoRoom,
            Some(libc::EBUSY) => WarmError::Unavailable,
            _ => WarmError::Read(error),
        });
    }
}
