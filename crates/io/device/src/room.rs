//! Finds the holes in a disk file, preallocates them, and punches new ones.
//!
//! A write to a hole in a sparse file can fail with `ENOSPC`, so a disk that grows on demand preallocates
//! each range before it writes there.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::IoBuf;

/// The free space, in bytes, that a growing disk file leaves on its filesystem for the metadata log and
/// database.
pub const KEPT_FREE: u64 = 256 << 20;

/// The maximum number of extents that one FIEMAP call returns.
const BATCH: usize = 256;
/// `FS_IOC_FIEMAP` of linux/fs.h.
const FIEMAP: u32 = 0xC020_660B;
/// `FIEMAP_EXTENT_LAST` of linux/fiemap.h.
const LAST: u32 = 1;

/// `struct fiemap` of linux/fiemap.h, with its array.
#[repr(C)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    count: u32,
    reserved: u32,
    extents: [Extent; BATCH],
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// Returns the offset of the first hole in a range, or the end of the range if it has none. Preallocated
/// blocks do not count as holes, even if they are unwritten.
pub(crate) fn reserved_end(file: &File, part: &Range<u64>) -> std::io::Result<u64> {
    let mut at = part.start;
    while at < part.end {
        let (extents, mapped) = match extents(file, at..part.end) {
            Err(Errno::OPNOTSUPP | Errno::NOTTY) => return written_end(file, at, part.end),
            found => found?,
        };
        let before = at;
        for extent in &extents[..mapped] {
            if extent.logical > at {
                return Ok(at);
            }
            at = at.max(extent.logical + extent.length);
            if extent.flags & LAST != 0 {
                return Ok(at.min(part.end));
            }
        }
        if at == before {
            return Ok(at);
        }
    }
    Ok(part.end)
}

/// Returns the offset of the first preallocated byte in a range, or the end of the range if it has none.
pub(crate) fn hole_end(file: &File, part: &Range<u64>) -> std::io::Result<u64> {
    let next = match extents(file, part.clone()) {
        Ok((extents, mapped)) => Ok(extents[..mapped].first().map_or(part.end, |extent| extent.logical)),
        Err(Errno::OPNOTSUPP | Errno::NOTTY) => {
            rustix::fs::seek(file, rustix::fs::SeekFrom::Data(part.start))
        }
        Err(errno) => Err(errno),
    };
    match next {
        Err(Errno::NXIO) => Ok(part.end),
        next => Ok(next?.clamp(part.start, part.end)),
    }
}

/// Whether ordinary extents cover a range. Any flag but [`LAST`], such as for unwritten or shared blocks, may mean that a
/// write has to change the filesystem's metadata.
pub(crate) fn is_written(file: &File, part: &Range<u64>) -> bool {
    let Ok((extents, mapped)) = extents(file, part.clone()) else { return false };
    let end = extents[..mapped].iter().try_fold(part.start, |at, extent| {
        (extent.logical <= at && extent.flags & !LAST == 0).then_some(extent.logical + extent.length)
    });
    end.is_some_and(|end| end >= part.end)
}

/// Whether the file's filesystem lacks FIEMAP.
pub(crate) fn lacks_extents(file: &File) -> bool {
    matches!(extents(file, 0..1), Err(Errno::OPNOTSUPP))
}

/// Turns a range into a hole. Returns `false` if the filesystem cannot do that.
pub(crate) fn punch(file: &File, part: &Range<u64>) -> std::io::Result<bool> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match rustix::fs::fallocate(file, flags, part.start, part.end - part.start) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}

/// Calls FIEMAP, and returns the first extents of a range and their count.
#[allow(unsafe_code)]
fn extents(file: &File, part: Range<u64>) -> Result<([Extent; BATCH], usize), Errno> {
    let mut map = Fiemap {
        start: part.start,
        length: part.end - part.start,
        flags: 0,
        mapped: 0,
        count: BATCH as u32,
        reserved: 0,
        extents: [Extent::default(); BATCH],
    };
    // SAFETY: the descriptor is open. The kernel writes only to `map`: its header, and at most `count`
    // extents, which fit its array. Any bytes are valid values of its fields.
    let answer = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP as _, &raw mut map) };
    if answer < 0 {
        let error = std::io::Error::last_os_error();
        return Err(Errno::from_io_error(&error).unwrap_or(Errno::IO));
    }
    Ok((map.extents, (map.mapped as usize).min(BATCH)))
}

/// Finds the first hole with `SEEK_HOLE`, for filesystems without FIEMAP. It may report unwritten
/// preallocated blocks as holes.
fn written_end(file: &File, at: u64, end: u64) -> std::io::Result<u64> {
    match rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(at)) {
        Ok(hole) => Ok(hole.clamp(at, end)),
        Err(Errno::NXIO) => Ok(at),
        Err(errno) => Err(errno.into()),
    }
}

/// Preallocates a range without changing its content. The range must not be written concurrently.
pub(crate) fn reserve(file: &File, part: Range<u64>) -> std::io::Result<()> {
    if part.is_empty() {
        return Ok(());
    }
    match rustix::fs::fallocate(file, FallocateFlags::empty(), part.start, part.end - part.start) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP) => rewrite(file, part),
        Err(errno) => Err(errno.into()),
    }
}

/// Allocates a range without `fallocate`, by rewriting its content. Holes are written as zeros.
fn rewrite(file: &File, part: Range<u64>) -> std::io::Result<()> {
    let length = file.metadata()?.len();
    let mut at = part.start;
    while at < part.end {
        let len = (part.end - at).min(1 << 20) as usize;
        let mut bytes = IoBuf::zeroed(len);
        let there = length.saturating_sub(at).min(len as u64) as usize;
        file.read_exact_at(&mut bytes[..there], at)?;
        file.write_all_at(&bytes, at)?;
        at += len as u64;
    }
    Ok(())
}

/// Returns the free bytes of the file's filesystem, minus [`KEPT_FREE`].
pub(crate) fn left_for(file: &File) -> u64 {
    let free = rustix::fs::fstatvfs(file).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize));
    free.saturating_sub(KEPT_FREE)
}

/// Returns by how many bytes the free space of the file's filesystem exceeds `per_mille` of it, or falls short of that.
pub(crate) fn free_above(file: &File, per_mille: u16) -> i64 {
    let Ok(stat) = rustix::fs::fstatvfs(file) else { return 0 };
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(stat.f_frsize)).unwrap_or(i64::MAX);
    let total = bytes(counted_blocks(stat.f_blocks, stat.f_bfree.saturating_sub(stat.f_bavail)));
    bytes(stat.f_bavail) - total / 1000 * i64::from(per_mille.min(1000))
}

/// The size of a filesystem. As for kubelet, it includes the blocks that only root may use. A reserve above a tenth is
/// rather a quota, under which even an empty filesystem could lack its share.
fn counted_blocks(all: u64, reserved: u64) -> u64 {
    let usable = all.saturating_sub(reserved);
    usable + reserved.min(usable / 9)
}

/// Returns whether an error means that the filesystem or a quota is full.
pub(crate) fn is_full(error: &std::io::Error) -> bool {
    let full = [Errno::NOSPC, Errno::DQUOT].map(|errno| Some(errno.raw_os_error()));
    full.contains(&error.raw_os_error())
}

#[cfg(test)]
mod tests {
    use super::{is_written, lacks_extents, reserve, reserved_end, rewrite};
    use std::os::unix::fs::{FileExt, MetadataExt};

    #[test]
    fn an_ordinary_reserve_for_root_counts_as_used() {
        assert_eq!(
            [0, 50, 100, 910].map(|reserved| super::counted_blocks(1000, reserved)),
            [1000, 1000, 1000, 100]
        );
    }

    #[test]
    fn reserved_blocks_are_no_hole_and_keep_what_was_written() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(64 << 20).expect("a length");
        let hole = |from: u64, to: u64| reserved_end(&file, &(from..to)).expect("a map");
        assert_eq!(hole(0, 64 << 20), 0);
        file.write_all_at(&[7; 8192], 4 << 20).expect("write");
        reserve(&file, 0..8 << 20).expect("room");
        reserve(&file, 60 << 20..64 << 20).expect("room");
        assert_eq!(
            (hole(0, 64 << 20), hole(4096, 1 << 20), hole(61 << 20, 64 << 20)),
            (8 << 20, 1 << 20, 64 << 20)
        );
        // Use the fallback for filesystems without `fallocate`.
        rewrite(&file, 4 << 20..12 << 20).expect("room");
        assert!(file.metadata().expect("stat").blocks() * 512 >= 16 << 20);
        let mut read = [0; 8193];
        file.read_exact_at(&mut read, 4 << 20).expect("read");
        assert!(read[..8192] == [7; 8192] && read[8192] == 0);
        let part = 20 << 20..(20 << 20) + 4096;
        rewrite(&file, part.clone()).expect("room");
        assert_eq!(hole(part.start, 24 << 20), part.end, "others may write behind the part");
    }

    #[test]
    fn only_blocks_with_data_count_as_written() {
        const MIB: u64 = 1 << 20;
        let file = tempfile::tempfile().expect("a file");
        file.set_len(12 * MIB).expect("a length");
        reserve(&file, 0..8 * MIB).expect("room");
        file.write_all_at(&vec![7; 2 << 20], 0).expect("write");
        file.sync_all().expect("sync");
        let written = [MIB, MIB + 4096, 6 * MIB, 10 * MIB].map(|at| is_written(&file, &(at..at + MIB)));
        assert_eq!(written, [!lacks_extents(&file), false, false, false]);
    }

    #[test]
    fn a_file_in_many_pieces_is_followed_to_its_first_hole() {
        let file = tempfile::tempfile().expect("a file");
        // Alternate written and unwritten blocks, to create more extents than one FIEMAP call returns.
        reserve(&file, 0..2000 * 4096).expect("room");
        for block in (0..2000).step_by(2) {
            file.write_all_at(&[1; 4096], block * 4096).expect("write");
        }
        file.set_len(4000 * 4096).expect("a length");
        assert_eq!(reserved_end(&file, &(0..4000 * 4096)).expect("a map"), 2000 * 4096);
    }
}
