//! Scans a log's region for batches with valid checksums.
//!
//! The scan reads the first batch of every segment, and skips the segments that it shows to be obsolete or
//! unused. It searches the others block by block, because valid batches can follow a torn one.

use crate::batch::{Header, padded};
use crate::format::LogGeometry;
use device::{BlockDev, IoBuf, IoClass, IoError};
use std::collections::{BTreeSet, HashMap};
use types::{BLOCK, ByteOffset};

/// The maximum size of one read, in bytes.
pub(crate) const READ_MAX: u64 = 1 << 20;

/// The maximum bytes of scanned segments that stay cached for replay.
const KEPT_MAX: usize = 32 << 20;

/// A read error during the scan. It is never treated as the end of the log, which may continue there.
#[derive(Debug)]
pub(crate) struct Unreadable {
    pub(crate) at: ByteOffset,
    pub(crate) source: IoError,
}

/// The result of scanning a log's region.
#[derive(Default, Debug)]
pub(crate) struct Found {
    /// The valid batches in the segments that recovery needs.
    pub(crate) batches: Vec<Header>,
    /// The highest segment sequence number of any valid batch, including obsolete ones.
    pub(crate) sequence: u64,
    /// The content of the segments that have needed batches, by physical index, up to the cache limit.
    pub(crate) segments: HashMap<u64, Vec<u8>>,
}

/// The classification of a segment by its first block.
enum FirstBlock {
    /// The segment starts with this valid batch.
    Whole(Header),
    /// The first block is zeros: the segment was never written, or the write of that block was lost.
    Blank,
    /// The first block is neither valid nor zeros, so the whole segment must be searched.
    Unknown,
}

/// Finds the valid batches in all needed segments whose sequence number is at least `wanted`.
pub(crate) async fn scan(
    dev: &dyn BlockDev,
    geometry: &LogGeometry,
    wanted: u64,
) -> Result<Found, Unreadable> {
    let mut found = Found::default();
    let mut blank = BTreeSet::new();
    let mut looked = BTreeSet::new();
    let mut openings = Vec::with_capacity(geometry.segments() as usize);
    for ring_index in 0..geometry.segments() {
        openings.push(opening(dev, geometry, ring_index).await?);
    }
    // Skip the segments that any valid batch declares obsolete. Their content was durable elsewhere before
    // that batch was written.
    let needed = openings.iter().filter_map(|opening| match opening {
        FirstBlock::Whole(header) => Some(geometry.sequence(header.needed)),
        _ => None,
    });
    let wanted = needed.fold(wanted, u64::max);
    for (ring_index, opening) in (0..).zip(openings) {
        match opening {
            FirstBlock::Whole(header) if geometry.sequence(header.lsn) < wanted => {
                found.sequence = found.sequence.max(geometry.sequence(header.lsn));
            }
            FirstBlock::Blank => {
                blank.insert(ring_index);
            }
            FirstBlock::Whole(_) | FirstBlock::Unknown => {
                scan_segment(dev, geometry, ring_index, wanted, &mut found).await?;
                looked.insert(ring_index);
            }
        }
    }
    // Also search blank-looking segments that follow a scanned one: their first batch may be lost while later
    // batches survived.
    let mut next: Vec<u64> =
        looked.iter().copied().chain([geometry.ring_index(wanted.wrapping_sub(1))]).collect();
    while let Some(ring_index) = next.pop() {
        let after = geometry.ring_index(ring_index + 1);
        if blank.remove(&after) && scan_segment(dev, geometry, after, wanted, &mut found).await? {
            next.push(after);
        }
    }
    Ok(found)
}

async fn opening(
    dev: &dyn BlockDev,
    geometry: &LogGeometry,
    ring_index: u64,
) -> Result<FirstBlock, Unreadable> {
    let at = geometry.ring_offset(ring_index);
    let block = read(dev, at, BLOCK).await?;
    if block.iter().all(|byte| *byte == 0) {
        return Ok(FirstBlock::Blank);
    }
    let Some(header) =
        Header::read(geometry, &block).filter(|header| belongs(geometry, header, ring_index, 0))
    else {
        return Ok(FirstBlock::Unknown);
    };
    // Verify the checksum, so that a corrupt header cannot make a needed segment look obsolete.
    let proven = match padded(header.len) {
        BLOCK => header.proves(&block),
        len => header.proves(&read(dev, at, len).await?),
    };
    Ok(if proven { FirstBlock::Whole(header) } else { FirstBlock::Unknown })
}

/// Returns whether a header's LSN and length match the segment and offset at which it was found.
fn belongs(geometry: &LogGeometry, header: &Header, ring_index: u64, offset: u64) -> bool {
    let sequence = geometry.sequence(header.lsn);
    (1..=geometry.sequence_max()).contains(&sequence)
        && geometry.ring_index(sequence) == ring_index
        && geometry.offset_in_segment(header.lsn) == offset
        && offset + padded(header.len) <= u64::from(geometry.segment_bytes)
}

/// Searches every block of a segment for valid batches, and returns whether it found a needed one.
async fn scan_segment(
    dev: &dyn BlockDev,
    geometry: &LogGeometry,
    ring_index: u64,
    wanted: u64,
    found: &mut Found,
) -> Result<bool, Unreadable> {
    let mut segment = Vec::with_capacity(geometry.segment_bytes as usize);
    let mut buf = IoBuf::zeroed(0);
    while segment.len() < geometry.segment_bytes as usize {
        let at = ByteOffset(geometry.ring_offset(ring_index).0 + segment.len() as u64);
        let len = READ_MAX.min(u64::from(geometry.segment_bytes) - segment.len() as u64);
        if buf.len() as u64 != len {
            buf = IoBuf::zeroed(len as usize);
        }
        buf = read_into(dev, at, buf).await?;
        segment.extend_from_slice(&buf);
    }
    let before = found.batches.len();
    let mut offset = 0;
    while offset < segment.len() {
        let bytes = &segment[offset..];
        let header = Header::read(geometry, bytes)
            .filter(|header| belongs(geometry, header, ring_index, offset as u64) && header.proves(bytes));
        let Some(header) = header else {
            offset += BLOCK as usize;
            continue;
        };
        let sequence = geometry.sequence(header.lsn);
        found.sequence = found.sequence.max(sequence);
        if sequence >= wanted {
            found.batches.push(header);
        }
        offset += padded(header.len) as usize;
    }
    let any = found.batches.len() > before;
    if any && (found.segments.len() + 1) * segment.len() <= KEPT_MAX {
        found.segments.insert(ring_index, segment);
    }
    Ok(any)
}

/// Reads whole blocks.
pub(crate) async fn read(dev: &dyn BlockDev, at: ByteOffset, bytes: u64) -> Result<IoBuf, Unreadable> {
    read_into(dev, at, IoBuf::zeroed(bytes as usize)).await
}

/// Reads into an existing buffer. Reusing it avoids the cost of the kernel zeroing new pages.
async fn read_into(dev: &dyn BlockDev, at: ByteOffset, buf: IoBuf) -> Result<IoBuf, Unreadable> {
    let bytes = buf.len();
    match dev.read(at, buf, IoClass::Log).await {
        Ok(buf) => Ok(buf),
        Err(IoError::Failed { .. }) if planted_bugs::is(planted_bugs::Bug::EioIsEndOfLog) => {
            Ok(IoBuf::zeroed(bytes))
        }
        Err(source) => Err(Unreadable { at, source }),
    }
}
