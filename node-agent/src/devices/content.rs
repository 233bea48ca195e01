//! Tells what a device holds, from its first and last MiB.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use device::{BlockDev, IoBuf, IoClass};
use rustix::fs::{Mode, OFlags};
use store::{ClusterId, DiskId, Superblock};
use types::{BLOCK, ByteOffset};

use crate::opening::LATE_AFTER;

/// Both ends of a blank device have this many zeros. The store applies the same test before it formats.
const END: u64 = 1 << 20;

/// Up to this many set bits between the superblocks count as damage. Any label sets more: a UUID alone has about 64.
const FLIPPED_BITS_MAX: u32 = 16;

/// Offsets and magic numbers of common formats. Unknown data is left alone too.
const SIGNATURES: [(usize, &[u8], &str); 9] = [
    (0, b"XFSB", "an XFS filesystem"),
    (0, b"LUKS\xba\xbe", "a LUKS volume"),
    (0, b"bluestore block device", "a Ceph OSD"),
    (512, b"LABELONE", "an LVM volume"),
    (4086, b"SWAPSPACE2", "swap space"),
    (4096, b"\xfc\x4e\x2b\xa9", "a member of a RAID"),
    (65600, b"_BHRfS_M", "a Btrfs filesystem"),
    (1080, b"\x53\xef", "an ext2, ext3 or ext4 filesystem"),
    (510, b"\x55\xaa", "a partition table or a boot sector"),
];

/// What a device holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Content {
    Blank,
    /// A disk of Holdfast. Unless `is_intact`, its first block is damaged or overwritten.
    Disk {
        cluster: ClusterId,
        disk: DiskId,
        is_intact: bool,
    },
    /// A known format of other software, or anything that was written over a disk of Holdfast.
    Foreign(&'static str),
    Unknown,
}

/// The size and the content of a file or block device. It is opened read-only and without a lock, which disturbs neither its user
/// nor udev. A device that hangs is left to its own thread.
pub(super) fn read(path: &Path) -> io::Result<(u64, Content)> {
    let ((tell, result), path) = (mpsc::channel(), path.to_owned());
    // The receiver may have been dropped.
    thread::Builder::new().name("disk-survey".into()).spawn(move || drop(tell.send(read_ends(&path))))?;
    result.recv_timeout(LATE_AFTER).map_err(|_| io::ErrorKind::TimedOut)?
}

fn read_ends(path: &Path) -> io::Result<(u64, Content)> {
    let mut file = open(path, OFlags::empty())?;
    let bytes = file.seek(SeekFrom::End(0))? / BLOCK * BLOCK;
    let len = bytes.min(END);
    let (mut first, mut last) = (vec![0; len as usize], vec![0; len as usize]);
    file.read_exact_at(&mut first, 0)?;
    file.read_exact_at(&mut last, bytes - len)?;
    Ok((bytes, classify(&first, &last)))
}

/// Whether a block device is mounted or claimed, which makes an exclusive open fail.
pub(super) fn is_claimed(path: &Path) -> bool {
    open(path, OFlags::EXCL).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
}

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    // Without O_NONBLOCK, a drive for removable media would wait for its medium.
    Ok(rustix::fs::open(path, flags | OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?
        .into())
}

fn classify(first: &[u8], last: &[u8]) -> Content {
    if first.iter().chain(last).all(|byte| *byte == 0) {
        return Content::Blank;
    }
    let ends = [first, last].concat();
    let disk = |at: u64| {
        let (Superblock { cluster, disk, .. }, _) =
            Superblock::decode(ends.get(at as usize..(at + BLOCK) as usize)?).ok()?;
        Some(Content::Disk { cluster, disk, is_intact: at == 0 })
    };
    match Superblock::places(2 * END).into_iter().find_map(disk) {
        Some(disk) => foreign_data(first).map_or(disk, Content::Foreign),
        None => signature(first).map_or(Content::Unknown, Content::Foreign),
    }
}

/// What other software has written over a disk that the store could still open, if anything.
///
/// Enough superblocks survive most formats for the store to open the disk, and to write over its new content. Read errors are left
/// to the store, which does without a part of its superblocks.
pub(crate) async fn overwritten_by(disk: &dyn BlockDev) -> Option<&'static str> {
    if disk.geometry().bytes < END {
        return None;
    }
    let first = disk.read(ByteOffset(0), IoBuf::zeroed(END as usize), IoClass::Log).await.ok()?;
    let what = foreign_data(&first)?;
    store::describe::superblocks(disk).await.1.is_ok().then_some(what)
}

fn signature(first: &[u8]) -> Option<&'static str> {
    let is_there = |at: usize, magic: &[u8]| first.get(at..at + magic.len()) == Some(magic);
    SIGNATURES.iter().find(|(at, magic, _)| is_there(*at, magic)).map(|(.., name)| *name)
}

/// What the first MiB of a disk of Holdfast has besides superblocks and zeros. The last MiB proves nothing, because a device can grow.
fn foreign_data(first: &[u8]) -> Option<&'static str> {
    let (places, zeros) = (Superblock::places(2 * END), [0; BLOCK as usize]);
    let blocks = first.chunks(BLOCK as usize).zip(0u64..);
    let written = blocks.filter(|(block, index)| !places.contains(&(index * BLOCK)) && *block != zeros);
    let bits: u32 = written.flat_map(|(block, _)| block).map(|byte| byte.count_ones()).sum();
    signature(first).or((bits > FLIPPED_BITS_MAX).then_some("other data"))
}
