//! Finding every whole batch that a region holds.

use crate::batch::{Header, padded};
use crate::format::LogGeometry;
use device::{BlockDev, IoBuf, IoClass, IoError};
use std::collections::{BTreeSet, HashMap};
use types::{BLOCK, ByteOffset};

/// The most bytes read at once.
pub(crate) const READ_MAX: u64 = 1 << 20;

/// The most bytes of segments that are kept until their batches are taken.
const KEPT_MAX: usize = 32 << 20;

/// A read failed: whether the log goes on there is not known, so this is never its end.
#[derive(Debug)]
pub(crate) struct Unreadable {
    pub(crate) at: ByteOffset,
    pub(crate) source: IoError,
}

/// What a region holds.
#[derive(Default, Debug)]
pub(crate) struct Found {
    /// Whole batches of segments that are wanted.
    pub(crate) batches: Vec<Header>,
    /// The highest sequence number of any whole batch, wanted or not.
    pub(crate) sequence: u64,
    /// Segments with such batches, by their ring indexes, as far as they are not too much to keep.
    pub(crate) segments: HashMap<u64, Vec<u8>>,
}

/// What the first block of a segment says about the whole of it.
enum Opening {
    /// It begins with this batch, which is whole.
    Whole(Header),
    /// Zeros: nothing was ever written, or the write of the first block was lost.
    Blank,
    /// Anything else: read it.
    Look,
}

/// Finds the whole batches of all segments whose sequence number is at least `wanted`, and that are needed.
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
    // What any whole batch calls needless was made durable elsewhere before that was written.
    let needed = openings.iter().filter_map(|opening| match opening {
        Opening::Whole(header) => Some(geometry.sequence(header.needed)),
        _ => None,
    });
    let wanted = needed.fold(wanted, u64::max);
    for (ring_index, opening) in (0..).zip(openings) {
        match opening {
            Opening::Whole(header) if geometry.sequence(header.lsn) < wanted => {
                found.sequence = found.sequence.max(geometry.sequence(header.lsn));
            }
            Opening::Blank => {
                blank.insert(ring_index);
            }
            Opening::Whole(_) | Opening::Look => {
                look(dev, geometry, ring_index, wanted, &mut found).await?;
                looked.insert(ring_index);
            }
        }
    }
    // Where a log's last segment is followed by zeros, batches may lie behind a first one that was lost.
    let mut next: Vec<u64> =
        looked.iter().copied().chain([geometry.ring_index(wanted.wrapping_sub(1))]).collect();
    while let Some(ring_index) = next.pop() {
        let after = geometry.ring_index(ring_index + 1);
        if blank.remove(&after) && look(dev, geometry, after, wanted, &mut found).await? {
            next.push(after);
        }
    }
    Ok(found)
}

async fn opening(dev: &dyn BlockDev, geometry: &LogGeometry, ring_index: u64) -> Result<Opening, Unreadable> {
    let at = geometry.ring_offset(ring_index);
    let block = read(dev, at, BLOCK).await?;
    if block.iter().all(|byte| *byte == 0) {
        return Ok(Opening::Blank);
    }
    let Some(header) =
        Header::read(geometry, &block).filter(|header| belongs(geometry, header, ring_index, 0))
    else {
        return Ok(Opening::Look);
    };
    // It has to prove itself: a segment that is wanted must not pass for an old one.
    let proven = match padded(header.len) {
        BLOCK => header.proves(&block),
        len => header.proves(&read(dev, at, len).await?),
    };
    Ok(if proven { Opening::Whole(header) } else { Opening::Look })
}

/// Whether a batch may be at this offset of this segment.
fn belongs(geometry: &LogGeometry, header: &Header, ring_index: u64, offset: u64) -> bool {
    let sequence = geometry.sequence(header.lsn);
    (1..=geometry.sequence_max()).contains(&sequence)
        && geometry.ring_index(sequence) == ring_index
        && geometry.offset_in_segment(header.lsn) == offset
        && offset + padded(header.len) <= u64::from(geometry.segment_bytes)
}

/// Looks at each block of a segment for a batch; says whether there was one.
async fn look(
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

/// Fills `buf`, which is used again: the kernel clears each page of a new one.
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
