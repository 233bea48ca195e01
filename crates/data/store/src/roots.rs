//! Reads and writes the four copies of a disk's superblock.
//!
//! Two copies lie at the start of the disk and two at its end. An open uses the newest superblock on which
//! two copies agree, so it tolerates the loss of any two copies, and never trusts a single one.
//!
//! # Updates
//!
//! An update writes and flushes the pair at the start, and then the pair at the end. A crash can tear only
//! the pair being written, and the other pair then holds either the old or the new version. This requires all
//! four copies to agree beforehand, so an open first repairs the copies that differ, without touching the
//! others.
//!
//! Growing a disk moves its end. It writes the pair at the new end first, so after a crash there may be
//! copies at two ends, and both are read.
//!
//! # Without agreement
//!
//! If no two copies agree, their content decides the error: the disk is blank, foreign, half formatted,
//! truncated, from a newer release, or damaged.

use std::collections::BTreeMap;

use device::{BlockDev, Durability, IoBuf, IoClass, IoError};
use types::{BLOCK, ByteOffset, ByteSize};

use crate::error::OpenError;
use crate::layout::ENDS;
use crate::superblock::{Superblock, SuperblockError, choose};

/// Why a superblock location does not hold a valid copy.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CopyError {
    /// The block is not a valid superblock.
    #[error(transparent)]
    Invalid(#[from] SuperblockError),
    /// The block is a valid copy that belongs at another location.
    #[error("found copy {found} in the location of copy {expected}")]
    Misplaced {
        /// The copy that was found.
        found: u32,
        /// The copy that belongs there.
        expected: u32,
    },
    /// The block could not be read.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// One superblock location and the result of reading it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Copy {
    /// The disk offset in bytes.
    pub at: u64,
    /// Which copy belongs there, 0 to 3.
    pub number: u32,
    /// The decoded superblock, or the reason why there is none.
    pub found: Result<Superblock, CopyError>,
}

/// Reads every possible superblock location: both at the start, the pair at the end of the device, and the
/// pair at the end that a start copy records. The two ends differ after an interrupted grow.
pub async fn read_copies(dev: &dyn BlockDev) -> Vec<Copy> {
    let bytes = dev.geometry().bytes;
    let mut copies: BTreeMap<u64, Copy> = BTreeMap::new();
    let mut ends = vec![bytes];
    for number in 0..2 {
        let at = Superblock::places(u64::MAX)[number as usize];
        if let Some(copy) = read_copy(dev, at, number).await {
            ends.extend(copy.found.as_ref().ok().map(|superblock| superblock.disk_bytes));
            copies.insert(at, copy);
        }
    }
    for end in ends.into_iter().filter(|end| *end >= 2 * ENDS) {
        for number in 2..4 {
            let at = Superblock::places(end)[number as usize];
            if let Some(copy) = read_copy(dev, at, number).await {
                copies.insert(at, copy);
            }
        }
    }
    copies.into_values().collect()
}

/// Reads one superblock location. Returns `None` if it is past the end of the device.
async fn read_copy(dev: &dyn BlockDev, at: u64, number: u32) -> Option<Copy> {
    if at + BLOCK > dev.geometry().bytes {
        return None;
    }
    let read = dev.read(ByteOffset(at), IoBuf::zeroed(BLOCK as usize), IoClass::Log).await;
    let found = match read {
        Err(error) => Err(CopyError::Io(error)),
        Ok(block) => match Superblock::decode(&block) {
            Err(error) => Err(CopyError::Invalid(error)),
            Ok((_, found)) if found != number => Err(CopyError::Misplaced { found, expected: number }),
            Ok((superblock, _)) => Ok(superblock),
        },
    };
    Some(Copy { at, number, found })
}

/// Returns whether the first and last MiB of a disk are all zeros. Other formats keep their labels in these
/// areas at different offsets, so blank superblock locations alone do not prove that a disk is blank.
pub(crate) async fn ends_are_blank(dev: &dyn BlockDev) -> Result<bool, IoError> {
    let bytes = dev.geometry().bytes / BLOCK * BLOCK;
    let len = bytes.min(ENDS);
    for at in [0, bytes - len] {
        if len > 0 {
            let end = dev.read(ByteOffset(at), IoBuf::zeroed(len as usize), IoClass::Log).await?;
            if end.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Selects the current superblock from the copies, or returns why the disk cannot be opened.
pub(crate) fn pick(copies: &[Copy], device_bytes: u64) -> Result<Superblock, OpenError> {
    let valid: Vec<Superblock> = copies.iter().filter_map(|copy| copy.found.as_ref().ok().copied()).collect();
    let agreed = choose(&valid);
    // One valid copy is enough to report a truncated disk.
    if let Some(need) = agreed.or(valid.first().copied()).map(|superblock| superblock.disk_bytes)
        && need > device_bytes
    {
        return Err(OpenError::Truncated { have: ByteSize(device_bytes), need: ByteSize(need) });
    }
    if let Some(superblock) = agreed {
        return Ok(superblock);
    }
    let mut blank = true;
    let mut foreign = true;
    for copy in copies {
        match &copy.found {
            Err(CopyError::Io(error)) => return Err(OpenError::Io(error.clone())),
            Err(CopyError::Invalid(SuperblockError::Newer { version, incompat })) => {
                return Err(OpenError::NewerFormat { version: *version, features: *incompat });
            }
            Err(CopyError::Invalid(SuperblockError::Blank)) => {}
            Err(CopyError::Invalid(SuperblockError::NotSuperblock)) => blank = false,
            Ok(_) | Err(_) => (blank, foreign) = (false, false),
        }
    }
    // Formatting writes the copies at the start before those at the end. Only an interrupted format leaves
    // the end copies blank.
    let unfinished = copies.iter().all(|copy| match &copy.found {
        Ok(superblock) => copy.number < 2 && superblock.sequence == 1,
        Err(CopyError::Invalid(SuperblockError::Blank)) => true,
        Err(CopyError::Invalid(SuperblockError::BadCrc)) => copy.number < 2,
        Err(_) => false,
    });
    Err(match (blank, foreign) {
        (true, _) => OpenError::Blank,
        (_, true) => OpenError::NotHoldfast,
        _ if unfinished => OpenError::HalfFormatted,
        _ => OpenError::Damaged(crate::error::Damage::Superblocks),
    })
}

/// Writes all four copies, two at a time, so that at every moment two that agree are durable. Durable on return.
pub(crate) async fn write(dev: &dyn BlockDev, superblock: &Superblock) -> Result<(), IoError> {
    write_pair(dev, superblock, [0, 1]).await?;
    write_pair(dev, superblock, [2, 3]).await
}

/// Returns the numbers (0 to 3) of the copies that differ from `superblock`.
pub(crate) fn stray(copies: &[Copy], superblock: &Superblock) -> Vec<u32> {
    let places = Superblock::places(superblock.disk_bytes);
    let intact = |number: &u32| {
        let at = places[*number as usize];
        copies.iter().any(|copy| copy.at == at && copy.found.as_ref() == Ok(superblock))
    };
    (0..4).filter(|number| !intact(number)).collect()
}

/// Durably rewrites only the stale or corrupt copies. A later update relies on the pair that it is not
/// writing being valid.
pub(crate) async fn heal(dev: &dyn BlockDev, superblock: &Superblock, stray: &[u32]) -> Result<(), IoError> {
    if stray.is_empty() {
        return Ok(());
    }
    let places = Superblock::places(superblock.disk_bytes);
    for number in stray {
        let at = ByteOffset(places[*number as usize]);
        let block = vec![superblock.encode(*number)];
        dev.write(at, block, Durability::Buffered, IoClass::Log).await?;
    }
    dev.flush().await
}

/// Writes two copies and flushes.
pub(crate) async fn write_pair(
    dev: &dyn BlockDev,
    superblock: &Superblock,
    pair: [u32; 2],
) -> Result<(), IoError> {
    let places = Superblock::places(superblock.disk_bytes);
    let [one, other] = pair.map(|number| {
        let at = ByteOffset(places[number as usize]);
        dev.write(at, vec![superblock.encode(number)], Durability::Buffered, IoClass::Log)
    });
    one.await?;
    other.await?;
    dev.flush().await
}
