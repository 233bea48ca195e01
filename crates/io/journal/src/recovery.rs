//! Reading a log back after a restart.

use crate::batch::{Header, Records, padded};
use crate::chain::{Beginning, Chain, Missing, link};
use crate::format::{GeometryError, LogGeometry, Lsn};
use crate::scan::{Found, READ_MAX, Unreadable, read, scan};
use device::{BlockDev, IoBuf, IoError};
use std::collections::HashMap;
use std::sync::Arc;
use types::{BLOCK, ByteOffset};

/// The position from which recovery reads a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// Start at a known LSN: the start or end of a batch, or [`LogGeometry::first`].
    At {
        /// The first LSN to recover. Earlier segments may have been freed.
        start: Lsn,
        /// An LSN below which the caller knows that the log was durable, or [`Lsn::default`] if it knows
        /// none.
        flushed: Lsn,
    },
    /// Start at the highest LSN that any batch records as the first one needed, or slightly later if segments
    /// were freed and reused after that batch was written. Corruption that ends at a segment boundary looks
    /// like such reuse, so the caller must check that the records start early enough.
    Oldest,
}

/// Why a log was not opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The region cannot hold a log.
    #[error(transparent)]
    Shape(#[from] GeometryError),
    /// A batch that was durable is missing or damaged.
    #[error("the log is damaged at byte {} of the disk ({lsn}), although it was flushed up to {flushed}", .at.0)]
    Damaged {
        /// The disk offset of the missing batch.
        at: ByteOffset,
        /// The LSN of the missing batch.
        lsn: Lsn,
        /// The LSN below which the log was known to be durable.
        flushed: Lsn,
    },
    /// A batch has a valid checksum, but this release cannot parse its records.
    #[error("the batch at byte {} of the disk ({lsn}) has a valid checksum but is malformed", .at.0)]
    Malformed {
        /// The batch's disk offset.
        at: ByteOffset,
        /// The batch's LSN.
        lsn: Lsn,
    },
    /// A read, write or flush failed.
    #[error("I/O error in the log at byte {} of the disk", .at.0)]
    Disk {
        /// The disk offset of the failed operation.
        at: ByteOffset,
        /// The disk's error.
        source: IoError,
    },
    /// Sequence numbers ran out.
    #[error("the log has no sequence numbers left")]
    Exhausted,
}

impl From<Unreadable> for OpenError {
    fn from(unreadable: Unreadable) -> OpenError {
        OpenError::Disk { at: unreadable.at, source: unreadable.source }
    }
}

/// Reads the recovered batches of a log, oldest first, and reports the state of its tail.
pub struct Recovery {
    dev: Arc<dyn BlockDev>,
    geometry: LogGeometry,
    batches: std::vec::IntoIter<Header>,
    flushed: Lsn,
    end: Lsn,
    dropped: usize,
    /// The segments that the scan has already read, by physical index.
    segments: HashMap<u64, Vec<u8>>,
    /// A read-ahead buffer and its disk offset, for segments that are not cached. It serves runs of small
    /// batches with one read.
    window: (ByteOffset, IoBuf),
}

/// One batch that was read back.
#[derive(Debug)]
pub struct RecoveredBatch {
    /// The LSN at which the batch starts.
    pub lsn: Lsn,
    /// The LSN at which the batch ends.
    pub end: Lsn,
    bytes: Vec<u8>,
}

impl RecoveredBatch {
    /// Returns the batch's records, in order.
    pub fn records(&self) -> Records<'_> {
        Records::of(&self.bytes)
    }

    /// Returns the batch's length in bytes, without the padding of its last block.
    pub fn used(&self) -> u64 {
        self.bytes.len() as u64
    }
}

impl Recovery {
    /// Reads a log without opening it: nothing is written, so a torn tail is still there afterwards.
    pub async fn read(
        dev: Arc<dyn BlockDev>,
        geometry: LogGeometry,
        start: Start,
    ) -> Result<Recovery, OpenError> {
        Ok(find(dev, geometry, start).await?.0)
    }

    /// Returns the highest flushed mark from the log or the caller. The log was durable below it before the
    /// restart. Batches that end above it may be unacknowledged, and the data written along with them may be
    /// missing.
    pub fn flushed(&self) -> Lsn {
        self.flushed
    }

    /// Returns the LSN at which the last batch ends, or the start position if the log is empty.
    pub fn end(&self) -> Lsn {
        self.end
    }

    /// Returns how many valid batches were dropped because they follow a torn one.
    pub fn dropped(&self) -> usize {
        self.dropped
    }

    /// Returns how many batches are left to read, including empty batches between the others.
    pub fn remaining(&self) -> usize {
        self.batches.len()
    }

    /// Reads the next batch, or returns `None` after the last batch with records. Only one batch is decoded
    /// at a time.
    pub async fn next(&mut self) -> Result<Option<RecoveredBatch>, OpenError> {
        let Some(header) = self.batches.next() else { return Ok(None) };
        let lsn = header.lsn;
        let at = self.geometry.offset_of(lsn);
        let mut bytes = self.fetch(&header).await?;
        // The batch was valid during the scan, so different bytes now mean that the disk is corrupt.
        if Header::read(&self.geometry, &bytes) != Some(header) || !header.proves(&bytes) {
            return Err(OpenError::Damaged { at, lsn, flushed: self.flushed });
        }
        if !header.well_formed(&bytes) {
            return Err(OpenError::Malformed { at, lsn });
        }
        bytes.truncate(header.len as usize);
        Ok(Some(RecoveredBatch { lsn, end: header.end(), bytes }))
    }

    /// Returns the blocks of a batch. If they are not cached, this also reads ahead within the segment.
    async fn fetch(&mut self, header: &Header) -> Result<Vec<u8>, OpenError> {
        let (at, len) = (self.geometry.offset_of(header.lsn), padded(header.len));
        if let Some(segment) =
            self.segments.get(&self.geometry.ring_index(self.geometry.sequence(header.lsn)))
        {
            let begin = self.geometry.offset_in_segment(header.lsn) as usize;
            return Ok(segment[begin..begin + len as usize].to_vec());
        }
        let (from, have) = (self.window.0.0, self.window.1.len() as u64);
        if at.0 < from || at.0 + len > from + have {
            let left = u64::from(self.geometry.segment_bytes) - self.geometry.offset_in_segment(header.lsn);
            self.window = (at, read(&*self.dev, at, READ_MAX.min(left).max(len)).await?);
        }
        let begin = (at.0 - self.window.0.0) as usize;
        Ok(self.window.1[begin..begin + len as usize].to_vec())
    }
}

/// The recovered state that is needed to continue appending to a log.
pub(crate) struct Past {
    pub(crate) flushed: Lsn,
    /// Recovery does not need the log below this LSN.
    pub(crate) needed: Lsn,
    /// The LSN of the last batch that contains records.
    pub(crate) last: Option<Lsn>,
    /// The sequence numbers of the segments in use, up to the last batch with records, oldest first.
    pub(crate) live: Vec<u64>,
    /// The index of the physical segment that follows the segments in use.
    pub(crate) next_index: u64,
    /// The highest segment sequence number found. A lost batch can exceed it by at most the number of
    /// segments.
    pub(crate) sequence: u64,
}

pub(crate) async fn find(
    dev: Arc<dyn BlockDev>,
    geometry: LogGeometry,
    start: Start,
) -> Result<(Recovery, Past), OpenError> {
    geometry.check(&*dev)?;
    let (start, durable, begins) = match start {
        Start::At { start, flushed } => {
            (start, flushed.max(start), Beginning::Segment(geometry.sequence(start).max(1)))
        }
        Start::Oldest => (Lsn::default(), Lsn::default(), Beginning::Anywhere),
    };
    let wanted = match begins {
        Beginning::Segment(first) => first,
        Beginning::Anywhere => 1,
    };
    let Found { batches, sequence, segments } = scan(&*dev, &geometry, wanted).await?;
    let chain = link(&geometry, batches, begins, durable);
    let Chain { batches, flushed, needed, dropped } = chain.map_err(|Missing { at, flushed }| {
        OpenError::Damaged { at: geometry.offset_of(at), lsn: at, flushed }
    })?;
    let end = batches.last().map_or(start, Header::end);
    // Drop trailing empty batches, so that their segments can be reused. They hold only the flushed mark,
    // which the next batch records again.
    let with_records = batches.iter().rposition(|batch| !batch.is_empty()).map_or(0, |n| n + 1);
    let mut kept = batches;
    kept.truncate(with_records);
    let live = live_segments(&geometry, &mut kept);
    let start = start.max(needed);
    let past = Past {
        flushed,
        needed: start,
        last: kept.last().map(|batch| batch.lsn),
        next_index: live.last().map_or(geometry.ring_index(geometry.sequence(start).max(1)), |last| {
            geometry.ring_index(last + 1)
        }),
        live,
        sequence: sequence.max(geometry.sequence(durable)),
    };
    kept.retain(|batch| batch.lsn >= start);
    let window = (ByteOffset(0), IoBuf::zeroed(0));
    let batches = kept.into_iter();
    Ok((Recovery { dev, geometry, batches, flushed, end, dropped, segments, window }, past))
}

/// Returns the sequence numbers of the segments in use. Appends with records always leave one segment free,
/// so if all appear in use, the oldest had been freed and its batches are dropped.
fn live_segments(geometry: &LogGeometry, batches: &mut Vec<Header>) -> Vec<u64> {
    let segments = |batches: &[Header]| {
        let mut segments: Vec<u64> = batches.iter().map(|batch| geometry.sequence(batch.lsn)).collect();
        segments.dedup();
        segments
    };
    let mut live = segments(batches);
    if live.len() as u64 >= geometry.segments() {
        let spare = live.len() - (geometry.segments() as usize - 1);
        live.drain(..spare);
        let first = live[0];
        batches.retain(|batch| geometry.sequence(batch.lsn) >= first);
    }
    live
}

/// Durably zeroes a log's region. This also spares later appends the filesystem journal commit that the first
/// write to a block of a file costs.
pub(crate) async fn blank(dev: &dyn BlockDev, geometry: &LogGeometry) -> Result<(), OpenError> {
    let step = u64::from(dev.geometry().max_io).min(1 << 20);
    let end = geometry.at.0 + geometry.bytes - geometry.bytes % BLOCK;
    let mut at = geometry.at.0;
    let mut zeros = Vec::new();
    while at < end {
        let len = step.min(end - at);
        if zeros.iter().map(|buf: &device::IoBuf| buf.len() as u64).sum::<u64>() != len {
            zeros = vec![device::IoBuf::zeroed(len as usize)];
        }
        let place = ByteOffset(at);
        let written = dev.write(place, zeros, device::Durability::Buffered, device::IoClass::Log).await;
        zeros = written.map_err(|source| OpenError::Disk { at: place, source })?;
        at += len;
    }
    dev.flush().await.map_err(|source| OpenError::Disk { at: geometry.at, source })
}
