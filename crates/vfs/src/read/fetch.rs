//! Gets the bytes of a read's parts: from read-ahead if it has them, and otherwise from the disks or the bucket.

use std::sync::Arc;

use device::Bytes;
use extents::{Access, ReadExtentError};
use futures_util::future::join_all;

use super::parts::{Part, merge};
use crate::read_ahead::Batch;
use crate::volume::Volume;

/// How many parts of one read are retried at once.
const RETRIES_AT_ONCE: usize = 16;

/// Bytes, and their offset in the file.
pub(super) type Placed = (u64, Bytes);

/// Returns the bytes of `parts`, in the order of the file.
pub(super) async fn fetch(
    volume: &Volume,
    parts: Vec<Part>,
    batches: &[Arc<Batch>],
) -> Result<Vec<Placed>, ReadExtentError> {
    let (mut hits, mut misses, mut placed) = (Vec::new(), Vec::new(), Vec::new());
    for part in parts {
        let mut at = part.at;
        for batch in batches {
            if let Some((found, source)) = batch.find(&part, at) {
                misses.extend(part.clip(&(at..found.at)));
                at = found.end();
                hits.push((found, source));
            }
        }
        misses.extend(part.clip(&(at..u64::MAX)));
    }
    // The misses come first, because read-ahead continues meanwhile.
    fetch_now(volume, &misses, &mut placed).await?;
    let mut failed = Vec::new();
    for (part, source) in hits {
        match source.bytes(&part).await {
            Some(bytes) => placed.push((part.at, bytes)),
            None => failed.push(part),
        }
    }
    if !failed.is_empty() {
        Box::pin(fetch_now(volume, &failed, &mut placed)).await?;
    }
    placed.sort_unstable_by_key(|(at, _)| *at);
    Ok(placed)
}

async fn fetch_now(volume: &Volume, parts: &[Part], placed: &mut Vec<Placed>) -> Result<(), ReadExtentError> {
    match parts {
        [] => {}
        [part] => placed.push((part.at, volume.read(&part.extent, part.within.clone()).await?)),
        // On the heap, so that the future of every small read stays small.
        _ => Box::pin(fetch_merged(volume, parts, placed)).await?,
    }
    Ok(())
}

async fn fetch_merged(
    volume: &Volume,
    parts: &[Part],
    placed: &mut Vec<Placed>,
) -> Result<(), ReadExtentError> {
    let merged = merge(parts);
    let results = volume.extents.read_ranges(&merged.reads, Access::Random).await;
    let mut failed = Vec::new();
    for (part, index) in parts.iter().zip(merged.read_of) {
        match &results[index] {
            Ok(bytes) => placed.push((part.at, bytes.slice(part.place_in(&merged.reads[index].1)))),
            Err(_) => failed.push(part),
        }
    }
    // Each part is retried alone: the extent may have moved, or the bad block may lie in a gap between two parts.
    for parts in failed.chunks(RETRIES_AT_ONCE) {
        let reads = join_all(parts.iter().map(|part| volume.read(&part.extent, part.within.clone()))).await;
        for (part, read) in parts.iter().zip(reads) {
            placed.push((part.at, read?));
        }
    }
    Ok(())
}
