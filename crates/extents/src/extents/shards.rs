//! Reads from an erasure-coded extent.
//!
//! Its stored bytes are cut into one contiguous run for each data shard, so a small read touches one disk. If that fails, the same
//! range of enough other shards is read, and only that range is decoded.

use std::ops::Range;
use std::sync::Arc;

use erasure::Matrix;
use futures_util::future::join_all;
use namespace::{ExtentRow, SlotState};

use super::ReadExtentError;
use super::read::{Failed, read_fragment, verified};
use crate::placement::Group;

/// A data shard, and a range of it.
type Piece = (usize, Range<u32>);

/// A range of the stored bytes.
pub(super) async fn read_shards<'a>(
    group: &'a Group,
    row: &ExtentRow,
    range: &Range<u32>,
    failed: &mut Failed<'a>,
) -> Option<Vec<u8>> {
    let len = group.redundancy().fragment_len(row.stored_len);
    let piece = |shard: u32| {
        (shard as usize, range.start.saturating_sub(shard * len)..len.min(range.end - shard * len))
    };
    let pieces: Vec<Piece> = (range.start / len..range.end.div_ceil(len)).map(piece).collect();
    let direct = match pieces.iter().all(|(index, _)| works(group, *index)) {
        true => read(group, row, pieces.clone(), failed).await,
        false => Vec::new(),
    };
    let bytes = match direct.len() == pieces.len() {
        true => direct.into_iter().map(|(_, bytes)| bytes).reduce(|mut all, next| {
            all.extend(next);
            all
        }),
        false => Some(decode(group, row, &pieces, failed).await?),
    };
    match verified(row, range, bytes.unwrap_or_default()) {
        Ok(bytes) => Some(bytes),
        Err(error) => without_wrong_shard(group, row, error, failed).await,
    }
}

fn works(group: &Group, index: usize) -> bool {
    let slot = &group.slots[index];
    slot.is_present() && slot.store.as_ref().is_some_and(|store| !store.has_failed())
}

/// Reads all pieces at once, and returns those that could be read, in order.
async fn read<'a>(
    group: &'a Group,
    row: &ExtentRow,
    pieces: Vec<Piece>,
    failed: &mut Failed<'a>,
) -> Vec<(usize, Vec<u8>)> {
    let reads =
        join_all(pieces.iter().map(|(index, range)| read_fragment(group, *index, row, range.clone()))).await;
    let note = |((index, _), read): (Piece, Result<Vec<u8>, ReadExtentError>)| {
        read.map_err(|error| failed.push((index, &group.slots[index], error)))
            .ok()
            .map(|bytes| (index, bytes))
    };
    pieces.into_iter().zip(reads).filter_map(note).collect()
}

/// The pieces, from any shards that have not failed yet.
async fn decode<'a>(
    group: &'a Group,
    row: &ExtentRow,
    pieces: &[Piece],
    failed: &mut Failed<'a>,
) -> Option<Vec<u8>> {
    let span = pieces.iter().map(|(_, range)| range.start).min()?
        ..pieces.iter().map(|(_, range)| range.end).max()?;
    let (needed, is_wanted) =
        (usize::from(group.needed), |index| pieces.iter().any(|(wanted, _)| *wanted == index));
    let mut left: Vec<usize> = group.present().map(|(index, _)| index).collect();
    left.retain(|index| failed.iter().all(|(other, ..)| other != index));
    // Other extents start with other shards, so that the disks share the work.
    let first = row.id.counter as usize % left.len().max(1);
    left.rotate_left(first);
    left.sort_by_key(|index| {
        (!works(group, *index), group.slots[*index].state != SlotState::In, !is_wanted(*index))
    });
    let mut shards = Vec::new();
    while shards.len() < needed {
        let next: Vec<Piece> =
            left.drain(..left.len().min(needed - shards.len())).map(|index| (index, span.clone())).collect();
        if next.is_empty() {
            return None;
        }
        shards.extend(read(group, row, next, failed).await);
    }
    let (have, inputs): (Vec<usize>, Vec<&[u8]>) =
        shards.iter().map(|(index, bytes)| (*index, &bytes[..])).unzip();
    let mut bytes = Vec::new();
    for (index, range) in pieces {
        let (at, within) =
            (bytes.len(), (range.start - span.start) as usize..(range.end - span.start) as usize);
        let inputs: Vec<&[u8]> = inputs.iter().map(|input| &input[within.clone()]).collect();
        match have.iter().position(|have| have == index) {
            Some(read) => bytes.extend_from_slice(inputs[read]),
            None => {
                bytes.resize(at + within.len(), 0);
                Matrix::new(&have, &[*index]).apply(&inputs, &mut [&mut bytes[at..]]);
            }
        }
    }
    Some(bytes)
}

/// All stored bytes, although a shard is intact but has the wrong content. The scrub finds out which.
async fn without_wrong_shard<'a>(
    group: &'a Group,
    row: &ExtentRow,
    error: ReadExtentError,
    failed: &mut Failed<'a>,
) -> Option<Vec<u8>> {
    tracing::warn!(extent = %row.id, "the shards of an extent do not give its checksum; trying others");
    let source = |(index, slot): (usize, &crate::placement::Slot)| {
        Some((Arc::clone(slot.store.as_ref()?), group.fragment(row.id, row.layout, index)))
    };
    let sources: Vec<_> = group.present().filter_map(source).collect();
    let assembled = store::assemble(&sources, row.stored_len, Some(row.content_crc)).await;
    assembled.map_err(|_| failed.push((0, &group.slots[0], error))).ok()
}
