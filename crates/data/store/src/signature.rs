//! The signature by which other programs see that a disk is in use.
//!
//! Rook, ceph-volume and mkfs ask libblkid, which does not know Holdfast. Of the formats that it knows, only the spare
//! superblock of NILFS2 lies outside the first MiB, has a label and a UUID, and makes udev start nothing. docs/design/data.md
//! has the alternatives. The fields are those that `libblkid/src/superblocks/nilfs.c` of util-linux reads.

use device::{BlockDev, Durability, IoBuf, IoClass, IoError};
use types::{BLOCK, ByteOffset};

use crate::bytes::put;
use crate::layout::DiskId;

const SECTOR: usize = 512;
const MAGIC: u16 = 0x3434;
/// The checksum covers only this many bytes, which are the same on all disks.
const CHECKED_BYTES: u16 = 20;
/// Their CRC-32, with the checksum's own field zero, from the seed 0 and without a final inversion.
const CHECKSUM: u32 = 0x7aa4_9a95;

/// The last block of a device with `bytes` in whole blocks. The revision is 0, which Linux refuses to mount.
fn encode(disk: DiskId, bytes: u64) -> IoBuf {
    let label = format!("holdfast-{}", &disk.to_string()[..8]);
    let mut block = IoBuf::zeroed(BLOCK as usize);
    // libblkid looks one block before the true end, which may be up to seven sectors later. Each case gets its copy.
    for (sector, extra) in block.chunks_mut(SECTOR).zip((0..).step_by(SECTOR)) {
        put(sector, 6, &MAGIC.to_le_bytes());
        put(sector, 8, &CHECKED_BYTES.to_le_bytes());
        put(sector, 16, &CHECKSUM.to_le_bytes());
        put(sector, 32, &u64::to_le_bytes(bytes + extra));
        put(sector, 152, &disk.0);
        put(sector, 168, label.as_bytes());
    }
    block
}

/// Writes the signature unless it is there. It is durable after the next flush.
pub(crate) async fn write(dev: &dyn BlockDev, disk: DiskId) -> Result<(), IoError> {
    let bytes = dev.geometry().bytes;
    let (at, block) = (ByteOffset(bytes - BLOCK), encode(disk, bytes));
    let found = dev.read(at, IoBuf::zeroed(BLOCK as usize), IoClass::Log).await;
    // The block can be a hole in a full filesystem, where a write would fail the disk.
    if !found.is_ok_and(|found| found[..] == block[..]) && crate::room::has_room(dev, at.0..bytes).await? {
        dev.write(at, vec![block], Durability::Buffered, IoClass::Log).await?;
    }
    Ok(())
}
