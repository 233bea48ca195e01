//! Fetches the extent ranges (*parts*) of a read: from read-ahead if it has them, and otherwise from the
//! read cache, the disks or the bucket.
//!
//! A part can wait for a dead disk or bucket without limit, and thousands of reads can wait at once. The
//! parts that those reads have already fetched count against no memory budget, so they are dropped before
//! such a wait and read again after it.

use std::sync::Arc;

use device::Bytes;
use extents::{Access, Caching, ReadExtentError};
use futures_util::future::join_all;

use super::parts::{Part, merge};
use crate::read_ahead::Batch;
use crate::volume::Volume;

/// How many parts of one read are retried at once.
const RETRIES_AT_ONCE: usize = 16;

/// The most bytes that a read keeps while it retries a part.
const KEPT_MAX: usize = 16 << 10;

/// Bytes, and their offset in the file.
pub(super) type Placed = (u64, Bytes);

/// Returns the bytes of `parts`, in the order of the file.
pub(crate) async fn fetch(
    volume: &Volume,
    parts: Vec<Part>,
    batches: &[Arc<Batch>],
    caching: Caching,
) -> Result<Vec<Placed>, ReadExtentError> {
    let (mut hits, mut misses, mut placed) = (Vec::new(), Vec::new(), Vec::new());
    for part in &parts {
        let mut at = part.at;
        for batch in batches {
            if let Some((found, source)) = batch.find(part, at) {
                misses.extend(part.clip(&(at..found.at)));
                at = found.end();
                hits.push((found, source));
            }
        }
        misses.extend(part.clip(&(at..u64::MAX)));
    }
    // Read the misses first, because the read-ahead for the hits continues meanwhile.
    let mut failed = Vec::new();
    match &misses[..] {
        [] => {}
        [part] => placed.push((part.at, volume.read_with(&part.extent, part.within.clone(), caching).await?)),
        // On the heap, so that the future of every small read stays small.
        _ => failed = Box::pin(read_available(volume, caching, &misses, &mut placed)).await,
    }
    let mut not_ahead = Vec::new();
    for (part, source) in hits {
        match source.bytes(&part).await {
            Some(bytes) => placed.push((part.at, bytes)),
            None => not_ahead.push(part),
        }
    }
    if !not_ahead.is_empty() {
        failed.extend(Box::pin(read_available(volume, caching, &not_ahead, &mut placed)).await);
    }
    if !failed.is_empty() {
        Box::pin(retry(volume, caching, &parts, &failed, &mut placed)).await?;
    }
    placed.sort_unstable_by_key(|(at, _)| *at);
    Ok(placed)
}

/// Reads the parts that are available without a retry, and returns the parts that failed.
async fn read_available(
    volume: &Volume,
    caching: Caching,
    parts: &[Part],
    placed: &mut Vec<Placed>,
) -> Vec<Part> {
    let merged = merge(parts);
    let results = volume.extents.read_ranges_cached(&merged.reads, Access::Random, caching).await;
    let mut failed = Vec::new();
    for (part, index) in parts.iter().zip(merged.read_of) {
        match &results[index] {
            Ok(bytes) => placed.push((part.at, bytes.slice(part.place_in(&merged.reads[index].1)))),
            Err(_) => failed.push(part.clone()),
        }
    }
    failed
}

/// Retries the `failed` pieces of `parts`, and adds them to `placed`, which holds the other pieces.
async fn retry(
    volume: &Volume,
    caching: Caching,
    parts: &[Part],
    failed: &[Part],
    placed: &mut Vec<Placed>,
) -> Result<(), ReadExtentError> {
    let mut dropped = Vec::new();
    if placed.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > KEPT_MAX {
        let piece =
            |(at, bytes): Placed| parts.iter().find_map(|part| part.clip(&(at..at + bytes.len() as u64)));
        dropped.extend(placed.drain(..).filter_map(piece));
    }
    read_each(volume, caching, failed, placed).await?;
    let failed = read_available(volume, caching, &dropped, placed).await;
    read_each(volume, caching, &failed, placed).await
}

/// Reads each part separately, waiting if necessary. A merged read may have failed because the extent has
/// moved, or because of a bad block in the gap between two parts.
async fn read_each(
    volume: &Volume,
    caching: Caching,
    parts: &[Part],
    placed: &mut Vec<Placed>,
) -> Result<(), ReadExtentError> {
    for parts in parts.chunks(RETRIES_AT_ONCE) {
        let reads =
            join_all(parts.iter().map(|part| volume.read_with(&part.extent, part.within.clone(), caching)))
                .await;
        for (part, read) in parts.iter().zip(reads) {
            placed.push((part.at, read?));
        }
    }
    Ok(())
}
