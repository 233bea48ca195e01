//! Formats, opens and grows a disk.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use device::{BlockDev, Durability, IoBuf, IoClass, IoError};
use journal::{Log, LogGeometry};
use types::{BLOCK, ByteOffset, ByteSize, FragmentId};

use crate::checkpointer::no_checkpoint;
use crate::commit::Driver;
use crate::error::{Damage, FormatError, GrowError, OpenError};
use crate::layout::{ClusterId, DiskId, ENDS, FormatOptions, Layout};
use crate::store::Store;
use crate::superblock::{OpenState, Superblock, VERSION, segment_is_sound};
use crate::{rebuild, recovery, roots};

/// How to open a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenOptions {
    /// The expected cluster. A disk of another cluster is rejected.
    pub cluster: Option<ClusterId>,
    /// The expected disk ID. A disk with another ID is rejected.
    pub disk: Option<DiskId>,
    /// Change nothing on the disk, and refuse puts and deletes: for `fsck` and `dump`.
    pub read_only: bool,
    /// The share of the data region that is kept free, in thousandths, so that contiguous runs remain
    /// available.
    pub reserve_per_mille: u16,
    /// The size in bytes of an allocator shard, the unit in which the data region is searched for free runs.
    pub allocation_shard_bytes: u64,
    /// How many bytes a growing disk file preallocates at a time. The area for small fragments uses a quarter
    /// of this.
    pub step_bytes: u64,
    /// The share of its filesystem that a disk file leaves free, plus half a percent. With 0, the file never shrinks.
    pub keep_free_percent: u8,
    /// The limit on bytes of puts and deletes in flight. It bounds memory and the data that recovery must
    /// verify. It must be at least 4 MiB, which one batch of deletes needs.
    pub in_flight_bytes: u64,
    /// The memory for cached fragment headers, in bytes. Each MiB covers about 0.8 GiB of large fragments.
    pub header_cache_bytes: u64,
}

impl Default for OpenOptions {
    fn default() -> OpenOptions {
        OpenOptions {
            cluster: None,
            disk: None,
            read_only: false,
            reserve_per_mille: 50,
            allocation_shard_bytes: 1 << 30,
            step_bytes: 256 << 20,
            keep_free_percent: 0,
            in_flight_bytes: 64 << 20,
            header_cache_bytes: 5 << 20,
        }
    }
}

/// The results of the recovery that ran when a disk was opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// How often the disk was opened, this time included.
    pub incarnation: u64,
    /// The journal is durable below this LSN.
    pub flushed: u64,
    /// Whether the disk had been closed cleanly.
    pub was_closed: bool,
    /// The number of fragments on the disk.
    pub fragments: u64,
    /// The number of fragments loaded from the checkpoint.
    pub from_checkpoint: u64,
    /// How many journal records were replayed.
    pub replayed: u64,
    /// How many fragments were read because they may not have been acknowledged.
    pub verified: u64,
    /// The fragments whose unacknowledged puts were incomplete and were rolled back.
    pub undone: Vec<FragmentId>,
    /// The number of valid journal batches that were dropped because they follow a torn one.
    pub batches_dropped: usize,
    /// The number of stale or corrupt superblock copies. They were repaired, unless the disk is open
    /// read-only.
    pub copies_healed: u32,
    /// Why the index was rebuilt from the fragments, if it was. A read-only open rebuilds it only in memory.
    pub rebuilt_after: Option<OpenError>,
    /// How long the open took.
    pub took: Duration,
}

/// Formats a disk, destroying its content. The result is durable on return. If formatting is interrupted,
/// opening the disk fails with [`OpenError::Blank`] or [`OpenError::HalfFormatted`].
#[border::boxed]
pub async fn format(dev: &dyn BlockDev, options: &FormatOptions) -> Result<(), FormatError> {
    if !segment_is_sound(options.segment_bytes) {
        return Err(FormatError::SegmentSize(options.segment_bytes));
    }
    let bytes = dev.geometry().bytes;
    let layout = Layout::of(bytes, options)?;
    crate::room::reserve_fixed(dev, &layout).await?;
    // Erase both ends of the disk first, so that no old superblock can be found during or after formatting.
    for at in [0, bytes / BLOCK * BLOCK - ENDS] {
        let zeros = vec![IoBuf::zeroed(ENDS as usize)];
        dev.write(ByteOffset(at), zeros, Durability::Buffered, IoClass::Log).await?;
    }
    dev.flush().await?;
    let shape = shape_of(&layout, options.disk, options.segment_bytes);
    Log::format(dev, &shape).await.map_err(|error| match error {
        journal::OpenError::Disk { source, .. } => source,
        other => unreachable!("the layout was made for a journal: {other}"),
    })?;
    let superblock = Superblock {
        version: VERSION,
        incompat: 0,
        ro_compat: 0,
        cluster: options.cluster,
        disk: options.disk,
        sequence: 1,
        incarnation: 0,
        state: OpenState::Closed,
        disk_bytes: bytes,
        layout,
        checkpoint: no_checkpoint(shape.first()),
        journal_flushed: shape.first().0,
        segment_bytes: options.segment_bytes,
    };
    Ok(roots::write(dev, &superblock).await?)
}

/// Opens a disk. The store serves reads immediately, and puts and deletes while the driver runs.
///
/// Crash recovery completes before this returns, so every acknowledged change is present. A damaged index is rebuilt, which
/// reads the whole disk and can undo deletions and fences.
#[border::boxed]
pub async fn open(
    dev: Arc<dyn BlockDev>,
    clock: Arc<dyn Clock>,
    options: OpenOptions,
) -> Result<(Store, Driver, RecoveryReport), OpenError> {
    let started = clock.elapsed();
    let copies = roots::read_copies(&*dev).await;
    let superblock = match roots::pick(&copies, dev.geometry().bytes) {
        Err(OpenError::Blank) if !roots::ends_are_blank(&*dev).await? => return Err(OpenError::NotHoldfast),
        picked => picked?,
    };
    check_identity(&superblock, &options)?;
    let stray = roots::stray(&copies, &superblock);
    let read_only = options.read_only || superblock.unknown_ro_compat() != 0;
    let options = OpenOptions { read_only, ..options };
    let recover = || recovery::recover(Arc::clone(&dev), Arc::clone(&clock), superblock, options, &stray);
    let mut opened = recover().await;
    // A read error may pass, and a rebuild takes long.
    if opened.as_ref().is_err_and(rebuild::mends) {
        opened = recover().await;
    }
    let (store, driver, mut report) = match opened {
        Err(cause) if rebuild::mends(&cause) => {
            rebuild::rebuild(dev, Arc::clone(&clock), superblock, options, &stray, cause).await?
        }
        opened => opened?,
    };
    report.copies_healed = stray.len() as u32;
    report.took = clock.elapsed().saturating_sub(started);
    Ok((store, driver, report))
}

/// Grows a disk that is not open to `bytes`, which must not exceed the device's size. Only the data region
/// grows.
///
/// If this is interrupted, the disk has either its old or its new size, and no data is lost.
#[border::boxed]
pub async fn grow(dev: &dyn BlockDev, bytes: u64) -> Result<(), GrowError> {
    let bytes = bytes / BLOCK * BLOCK;
    let have = dev.geometry().bytes;
    if bytes > have {
        return Err(GrowError::DeviceTooSmall { have: ByteSize(have), asked: ByteSize(bytes) });
    }
    let old = roots::pick(&roots::read_copies(dev).await, have)?;
    check_writable(&old)?;
    if bytes < old.disk_bytes {
        return Err(GrowError::Shrink { have: ByteSize(old.disk_bytes), asked: ByteSize(bytes) });
    }
    if bytes == old.disk_bytes {
        return Ok(());
    }
    let layout = old.layout.grown(bytes);
    let new = Superblock { disk_bytes: bytes, layout, sequence: old.sequence + 1, ..old };
    // Write the copies at the new end first. Meanwhile, the copies at the start and the old end still agree
    // on the old size.
    roots::write_pair(dev, &new, [2, 3]).await?;
    Ok(roots::write_pair(dev, &new, [0, 1]).await?)
}

fn check_identity(superblock: &Superblock, options: &OpenOptions) -> Result<(), OpenError> {
    if let Some(expected) = options.cluster.filter(|cluster| *cluster != superblock.cluster) {
        return Err(OpenError::OtherCluster { found: superblock.cluster, expected });
    }
    if let Some(expected) = options.disk.filter(|disk| *disk != superblock.disk) {
        return Err(OpenError::OtherDisk { found: superblock.disk, expected });
    }
    Ok(())
}

/// Fails if the disk uses read-only-compatible features that this release does not know.
fn check_writable(superblock: &Superblock) -> Result<(), OpenError> {
    match superblock.unknown_ro_compat() {
        0 => Ok(()),
        features => Err(OpenError::NewerFormat { version: superblock.version, features }),
    }
}

/// Returns the journal's location and segment size.
pub(crate) fn shape_of(layout: &Layout, disk: DiskId, segment_bytes: u32) -> LogGeometry {
    LogGeometry { at: ByteOffset(layout.journal.at), bytes: layout.journal.len, uuid: disk.0, segment_bytes }
}

/// Converts a journal error into an error for opening the disk.
pub(crate) fn journal_error(error: journal::OpenError) -> OpenError {
    match error {
        journal::OpenError::Damaged { at, lsn, .. } | journal::OpenError::Malformed { at, lsn } => {
            OpenError::Damaged(Damage::Journal { at: at.0, lsn: lsn.0 })
        }
        journal::OpenError::Disk { source, .. } => OpenError::Io(source),
        journal::OpenError::Shape(_) | journal::OpenError::Exhausted => {
            OpenError::Damaged(Damage::JournalExhausted)
        }
    }
}

impl From<crate::checkpoint::CheckpointError> for OpenError {
    fn from(error: crate::checkpoint::CheckpointError) -> OpenError {
        match error {
            crate::checkpoint::CheckpointError::Damaged { at } => {
                OpenError::Damaged(Damage::Checkpoint { at })
            }
            crate::checkpoint::CheckpointError::Io(error) => OpenError::Io(error),
        }
    }
}

/// Returns the error for a write to a disk that is open read-only.
pub(crate) fn read_only_error() -> IoError {
    IoError::Failed { op: "write", at: 0, len: 0, errno: types::Errno::EROFS }
}
