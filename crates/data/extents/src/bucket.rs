//! Reads of extents that are in the bucket.
//!
//! All clients ask the same agent first for the extents of one span of a blob (rendezvous hashing). Each extent is therefore
//! cached once, and neighbors that are read together can share a GET.

use std::ops::Range;
use std::sync::Arc;

use device::Bytes;
use namespace::ExtentRow;
use random::Random;
use store::{BucketError, BucketMover, Checksummed, DiskId, Reader};
use types::ObjectId;

use crate::placement::Placement;

/// The maximum number of agents that one bucket read tries.
const TRIED: usize = 3;

/// Reads are merged into one GET across gaps of up to this many bytes, which cost less than another request.
const GAP_MAX: u32 = 128 << 10;

/// Returns the blob of an extent that is only in the bucket, and the index of the blob's span that contains
/// it. A sequential reader should read all extents of a span with one call of
/// [`Extents::read_ranges`](crate::Extents::read_ranges).
pub fn bucket_span(row: &ExtentRow) -> Option<(ObjectId, u32)> {
    row.blob.filter(|_| row.is_offloaded()).map(|at| (at.object, at.offset / Reader::RUN_SPAN))
}

/// Returns the ID, length and checksum that are needed to verify an extent.
pub fn checksummed(row: &ExtentRow) -> Checksummed {
    Checksummed { id: row.id, stored_len: row.stored_len, content_crc: row.content_crc }
}

/// Groups concurrent reads of nearby extents into runs that can share one GET. Returns the [`Reader`] for
/// each extent, which names its run.
pub(crate) fn readers(rows: &[&ExtentRow]) -> Vec<Reader> {
    let place = |(position, row): (usize, &&ExtentRow)| {
        let start = row.blob?.offset;
        Some((bucket_span(row)?, start, start.checked_add(checksummed(row).entry_len())?, position))
    };
    let mut places: Vec<_> = rows.iter().enumerate().filter_map(place).collect();
    places.sort_unstable();
    let mut readers = vec![Reader::Application; rows.len()];
    for run in places.chunk_by(|(span, _, end, _), (next, start, ..)| {
        span == next && start.saturating_sub(*end) <= GAP_MAX
    }) {
        let ((_, start, ..), (_, last, end, _)) = (run[0], run[run.len() - 1]);
        if start < last {
            let reader = Reader::InRun { start, end, reads: run.len() as u32 };
            run.iter().for_each(|(.., position)| readers[*position] = reader);
        }
    }
    readers
}

/// Reads a range of an extent's stored bytes from the bucket.
pub async fn read_from_bucket(
    placement: &dyn Placement,
    row: &ExtentRow,
    range: Range<u32>,
    reader: Reader,
) -> Result<Bytes, BucketError> {
    let at = row.blob.ok_or_else(|| BucketError::Lost("it was never uploaded".into()))?;
    let no_bucket = || BucketError::Lost("no bucket is configured; start with --bucket".into());
    let mut movers: Vec<(DiskId, Arc<dyn BucketMover>)> = placement.movers().ok_or_else(no_bucket)?;
    let span = Random::new(at.object.0 ^ u64::from(at.offset / Reader::RUN_SPAN).rotate_right(16)).draw();
    movers.sort_by_cached_key(|(disk, _)| Random::new(u128::from_le_bytes(disk.0) as u64 ^ span).draw());
    let mut error = None;
    for (_, mover) in movers.iter().take(TRIED) {
        match mover.read(checksummed(row), at, range.clone(), reader).await {
            Ok(bytes) => return Ok(bytes),
            Err(unavailable @ BucketError::Unavailable(_)) => error = Some(unavailable),
            // Try the next agent, because this one may be configured with the wrong bucket prefix.
            Err(lost) => error = error.or(Some(lost)),
        }
    }
    Err(error.unwrap_or_else(|| BucketError::Unavailable("no agent is available".into())))
}
