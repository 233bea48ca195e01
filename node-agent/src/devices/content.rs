//! Tells what a device holds, from its first and last MiB. It opens the device read-only and without a lock, so it disturbs
//! neither the device's user nor udev.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use store::{ClusterId, DiskId, Superblock};
use types::BLOCK;

/// Both ends of a blank device have this many zeros. The store applies the same test before it formats.
const END: u64 = 1 << 20;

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

/// The size and the content of a file or block device.
pub(super) fn read(path: &Path) -> io::Result<(u64, Content)> {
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
    let foreign = || {
        let is_there = |at: usize, magic: &[u8]| first.get(at..at + magic.len()) == Some(magic);
        SIGNATURES.iter().find(|(at, magic, _)| is_there(*at, magic)).map(|(.., name)| Content::Foreign(name))
    };
    let other_copy = || Superblock::places(2 * END).into_iter().find_map(disk);
    match disk(0).or_else(foreign).or_else(other_copy) {
        // Enough superblocks survive most formats for the store to open the disk, and to write over its new content.
        Some(Content::Disk { .. }) if has_data_between_superblocks(first) => {
            foreign().unwrap_or(Content::Foreign("other data"))
        }
        content => content.unwrap_or(Content::Unknown),
    }
}

/// Whether the first MiB has data where a disk of Holdfast has zeros. The last MiB proves nothing, because a device can grow.
fn has_data_between_superblocks(first: &[u8]) -> bool {
    let places = Superblock::places(2 * END);
    let mut blocks = first.chunks(BLOCK as usize).zip(0u64..);
    blocks.any(|(block, index)| !places.contains(&(index * BLOCK)) && block.iter().any(|byte| *byte != 0))
}
