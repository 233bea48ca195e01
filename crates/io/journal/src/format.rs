//! Log sequence numbers, and the geometry of the disk region that holds a log.

use device::BlockDev;
use types::{BLOCK, ByteOffset};

/// The maximum size of a batch in bytes, including its header and padding.
pub(crate) const BATCH_MAX: u32 = 1 << 20;
/// The minimum number of segments in a log, of which two are kept in reserve.
const SEGMENTS_MIN: u64 = 4;

/// A log sequence number (LSN): a segment's sequence number combined with a byte offset in that segment. LSNs
/// only increase and are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

impl std::fmt::Debug for Lsn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "lsn {:#x}", self.0)
    }
}

impl std::fmt::Display for Lsn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// The location of a log on its disk and its segment size. They never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogGeometry {
    /// The block-aligned byte offset of the region on its disk.
    pub at: ByteOffset,
    /// The region's size in bytes, at least four segments. A partial segment at the end is unused.
    pub bytes: u64,
    /// The log's unique ID, which distinguishes its batches from those of other logs.
    pub uuid: [u8; 16],
    /// The segment size in bytes: a power of two from 8 KiB to 64 MiB. Real disks use 4 MiB.
    pub segment_bytes: u32,
}

/// Why a region cannot hold a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GeometryError {
    /// The segment's size is not a power of two from 8 KiB to 64 MiB.
    #[error("segment size {0} is out of range (a power of two from 8 KiB to 64 MiB)")]
    Segment(u32),
    /// The region's offset is not block-aligned.
    #[error("log offset {0} is not a multiple of {BLOCK}")]
    Unaligned(u64),
    /// The region has room for fewer than four segments.
    #[error("a log of {bytes} bytes is too small for four segments of {segment_bytes} bytes")]
    TooSmall {
        /// The region's size in bytes.
        bytes: u64,
        /// The segment's size.
        segment_bytes: u32,
    },
    /// The region extends past the end of the disk.
    #[error("a log of {bytes} bytes at offset {at} extends past the end of the disk")]
    OverTheEnd {
        /// The region's byte offset.
        at: u64,
        /// The region's size in bytes.
        bytes: u64,
    },
}

impl LogGeometry {
    /// Returns the LSN at which a newly formatted log starts.
    pub fn first(&self) -> Lsn {
        self.begin_of(1)
    }

    /// Returns the number of segments in the region.
    pub fn segments(&self) -> u64 {
        self.bytes / u64::from(self.segment_bytes)
    }

    /// Returns the maximum size of a batch in bytes, including its header and padding.
    pub fn batch_max(&self) -> u32 {
        BATCH_MAX.min(self.segment_bytes)
    }

    /// Returns the disk offset of the byte at `lsn`.
    pub fn offset_of(&self, lsn: Lsn) -> ByteOffset {
        ByteOffset(self.ring_offset(self.ring_index(self.sequence(lsn))).0 + self.offset_in_segment(lsn))
    }

    pub(crate) fn check(&self, dev: &dyn BlockDev) -> Result<(), GeometryError> {
        let LogGeometry { at, bytes, segment_bytes, .. } = *self;
        if !segment_bytes.is_power_of_two() || !(2 * BLOCK as u32..=64 << 20).contains(&segment_bytes) {
            return Err(GeometryError::Segment(segment_bytes));
        }
        if !at.0.is_multiple_of(BLOCK) {
            return Err(GeometryError::Unaligned(at.0));
        }
        if self.segments() < SEGMENTS_MIN {
            return Err(GeometryError::TooSmall { bytes, segment_bytes });
        }
        if at.0.checked_add(bytes).is_none_or(|end| end > dev.geometry().bytes) {
            return Err(GeometryError::OverTheEnd { at: at.0, bytes });
        }
        Ok(())
    }

    pub(crate) fn bits(&self) -> u32 {
        self.segment_bytes.trailing_zeros()
    }

    pub(crate) fn sequence(&self, lsn: Lsn) -> u64 {
        lsn.0 >> self.bits()
    }

    pub(crate) fn begin_of(&self, sequence: u64) -> Lsn {
        Lsn(sequence << self.bits())
    }

    /// Returns the largest segment sequence number whose LSNs all fit in 64 bits.
    pub(crate) fn sequence_max(&self) -> u64 {
        (u64::MAX >> self.bits()) - 1
    }

    pub(crate) fn offset_in_segment(&self, lsn: Lsn) -> u64 {
        lsn.0 & (u64::from(self.segment_bytes) - 1)
    }

    /// Returns the index of the physical segment that holds the given sequence number.
    pub(crate) fn ring_index(&self, sequence: u64) -> u64 {
        sequence % self.segments()
    }

    pub(crate) fn ring_offset(&self, ring_index: u64) -> ByteOffset {
        ByteOffset(self.at.0 + ring_index * u64::from(self.segment_bytes))
    }
}
