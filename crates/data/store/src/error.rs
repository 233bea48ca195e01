//! Why a disk could not be formatted, opened, grown or closed.

use device::IoError;
use types::{ByteSize, FragmentId};

use crate::layout::{ClusterId, DiskId, TooSmall};
use crate::record::RecordError;

/// What is damaged on a disk.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    /// No two copies of the superblock agree.
    #[error("no two copies of its superblock agree")]
    Superblocks,
    /// The checkpoint is corrupt, or does not match the superblock's reference to it.
    #[error("its checkpoint is damaged at byte {at} of the disk")]
    Checkpoint {
        /// The disk offset of the corruption.
        at: u64,
    },
    /// A journal batch that was known to be durable is missing or corrupt.
    #[error("its journal is damaged at byte {at} of the disk (lsn {lsn:#x})")]
    Journal {
        /// The batch's disk offset.
        at: u64,
        /// The batch's LSN.
        lsn: u64,
    },
    /// The journal has run out of space or sequence numbers.
    #[error("its journal has run out of space or sequence numbers")]
    JournalExhausted,
    /// A journal record is malformed for its type.
    #[error("its journal contains an invalid record: {0}")]
    Record(RecordError),
    /// Two fragments claim one block, or one lies outside the data region.
    #[error("the blocks of fragment {0} are outside the data region or overlap another fragment")]
    Overlap(FragmentId),
    /// The header of this fragment was unreadable when the index was rebuilt.
    #[error("its index lacks fragment {0}, which has become readable")]
    Unlisted(FragmentId),
    /// A rebuilt index does not fit its checkpoint area, because deleted fragments have returned.
    #[error("its index cannot be rebuilt, because it has no room for the {0} fragments that were found")]
    TooManyFragments(u64),
}

/// Why a disk cannot be opened. Nothing was changed on it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk was never formatted.
    #[error("the disk is blank; format it first")]
    Blank,
    /// Formatting was interrupted, so the disk holds no data.
    #[error("formatting of the disk was interrupted; format it again")]
    HalfFormatted,
    /// The disk contains data that Holdfast did not write.
    #[error("the disk contains data that Holdfast did not write")]
    NotHoldfast,
    /// The disk belongs to another cluster.
    #[error("the disk belongs to cluster {found}, not to {expected}")]
    OtherCluster {
        /// The cluster ID on the disk.
        found: ClusterId,
        /// The expected cluster ID.
        expected: ClusterId,
    },
    /// The disk's ID is not the expected one.
    #[error("found disk {found}, expected disk {expected}")]
    OtherDisk {
        /// The ID on the disk.
        found: DiskId,
        /// The expected ID.
        expected: DiskId,
    },
    /// The device or file is smaller than what was formatted.
    #[error("the disk is truncated: its size is {have}, expected {need}")]
    Truncated {
        /// The device's current size.
        have: ByteSize,
        /// The size with which the disk was formatted.
        need: ByteSize,
    },
    /// A newer release wrote the disk, in a format that this release does not support.
    #[error(
        "the disk was written by a newer release (format {version}, features {features:#x}); upgrade Holdfast"
    )]
    NewerFormat {
        /// The format's version.
        version: u32,
        /// The features that this release does not know.
        features: u64,
    },
    /// The journal contains a record type from a newer release.
    #[error("the disk's journal was written by a newer release ({0}); upgrade Holdfast")]
    NewerJournal(RecordError),
    /// Data that was durable is now missing or corrupt.
    #[error("the disk is damaged: {0}")]
    Damaged(Damage),
    /// A read or write failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Why a disk was not formatted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// The disk is too small for its regions.
    #[error(transparent)]
    TooSmall(#[from] TooSmall),
    /// The journal segment size is not a power of two from 8 KiB to 4 MiB.
    #[error("journal segment size {0} is out of range (a power of two from 8 KiB to 4 MiB)")]
    SegmentSize(u32),
    /// A write failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Why a disk was not grown. The disk has either its old or its new size.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GrowError {
    /// The disk cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The requested size is smaller than the disk.
    #[error("cannot shrink a disk from {have} to {asked}")]
    Shrink {
        /// The disk's current size.
        have: ByteSize,
        /// The requested size.
        asked: ByteSize,
    },
    /// The device is smaller than the requested size.
    #[error("the device size is {have}, less than the requested {asked}")]
    DeviceTooSmall {
        /// The device's size.
        have: ByteSize,
        /// The requested size.
        asked: ByteSize,
    },
    /// A write failed.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// Why a store was not closed cleanly. Acknowledged changes are durable regardless.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CloseError {
    /// The disk failed, or the driver is gone.
    #[error(transparent)]
    Io(#[from] IoError),
}
