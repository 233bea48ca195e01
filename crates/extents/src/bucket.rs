//! Reads of extents that are in the bucket.

use std::ops::Range;
use std::sync::Arc;

use namespace::ExtentRow;
use random::Random;
use store::{BucketError, Checksummed, DiskId, Gateway, Reader};

use crate::placement::Placement;

/// The gateways that one read tries.
const TRIED: usize = 3;

/// The extents that begin in one span of this many bytes of a blob are read through the same agent, and can share a GET.
const SPAN: u32 = 8 << 20;

/// The blob of an extent that is only in the bucket, and the number of its span there. A stream should read all extents of a span
/// with one call of [`Extents::read_ranges`](crate::Extents::read_ranges).
pub fn bucket_span(row: &ExtentRow) -> Option<(types::ObjectId, u32)> {
    row.blob.filter(|_| row.is_offloaded()).map(|at| (at.object, at.offset / SPAN))
}

/// What is needed to verify an extent.
pub fn checksummed(row: &ExtentRow) -> Checksummed {
    Checksummed { id: row.id, stored_len: row.stored_len, content_crc: row.content_crc }
}

/// Reads a range of an extent's stored bytes from the bucket.
///
/// All clients ask the same gateway for one extent first (rendezvous hashing), so that it is cached once.
pub async fn read_from_bucket(
    placement: &dyn Placement,
    row: &ExtentRow,
    range: Range<u32>,
    reader: Reader,
) -> Result<Vec<u8>, BucketError> {
    let at = row.blob.ok_or_else(|| BucketError::Lost("it was never uploaded".into()))?;
    let no_bucket = || BucketError::Lost("no bucket is configured; start with --bucket".into());
    let mut gateways: Vec<(DiskId, Arc<dyn Gateway>)> = placement.gateways().ok_or_else(no_bucket)?;
    let extent = Random::new(row.id.counter ^ row.id.session.0.rotate_left(32)).draw();
    gateways.sort_by_key(|(disk, _)| Random::new(u128::from_le_bytes(disk.0) as u64 ^ extent).draw());
    let mut error = None;
    for (_, gateway) in gateways.iter().take(TRIED) {
        match gateway.read(checksummed(row), at, range.clone(), reader).await {
            Ok(bytes) => return Ok(bytes),
            Err(unavailable @ BucketError::Unavailable(_)) => error = Some(unavailable),
            // This agent may have the wrong prefix.
            Err(lost) => error = error.or(Some(lost)),
        }
    }
    Err(error.unwrap_or_else(|| BucketError::Unavailable("no agent is available".into())))
}
