//! Reads from an erasure-coded extent.
//!
//! Its stored bytes are cut into one contiguous run for each data shard, so a small read touches one disk. If that disk fails, is
//! known to be slow or answers late, the same range of enough other shards is read, and only that range is decoded.
//!
//! # Steps
//!
//! 1. Split the range into *pieces*, one for each data shard that it touches.
//! 2. If their disks all work and none is slow, read the pieces directly. If a read is late, race it against
//!    a decode from other shards (a hedge).
//! 3. Otherwise, or if a piece fails, read the same *span* of as many shards as the code has data shards. The
//!    span is the smallest shard range that covers all pieces. Working, complete and fast disks are
//!    preferred, and each failed read is replaced by another shard until none is left.
//! 4. Copy the pieces that were read, and compute the others.
//!
//! The stores verify block checksums. A read of a whole extent is also checked against its row, which catches
//! a shard that is intact but has the wrong content. Other combinations of shards are then tried.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use device::{Bytes, IoBuf};
use erasure::Matrix;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, StoreFuture};

use super::ReadExtentError;
use super::read::call::{Caller, Failed, bytes_of, is_complete, verified, works};
use crate::placement::{Group, Slot};
use crate::selector::{CopySelector, HedgeResult, Peers, Purpose, Rank, Request, count_hedge};

/// The index of a shard, and a range of it.
type Piece = (usize, Range<u32>);

/// The shard ranges that have been read, with their bytes.
type Shards = Vec<(Piece, Bytes)>;

/// Reads of pieces that are in flight.
type Calls = FuturesUnordered<StoreFuture<(Piece, Result<Bytes, ReadExtentError>)>>;

/// The read of one range.
struct ShardRead<'a, 'r> {
    caller: Caller<'r>,
    group: &'a Group,
    row: &'r ExtentRow,
    /// The pieces of data shards that make up the range, in order.
    pieces: Vec<Piece>,
    /// The smallest range within a shard that covers the ranges of all pieces.
    span: Range<u32>,
    /// The size of the call for the longest piece.
    request: Request,
    /// The disks of the complete slots, and their ranks.
    disks: Vec<DiskId>,
    ranks: Vec<Rank>,
}

/// Reads a range of an erasure-coded extent's stored bytes, and adds the slots that fail to `failed`.
pub(super) async fn read_shards<'a>(
    caller: Caller<'_>,
    group: &'a Group,
    row: &ExtentRow,
    range: &Range<u32>,
    failed: &mut Failed<'a>,
) -> Option<Bytes> {
    if range.is_empty() {
        return Some(Bytes::new());
    }
    let bytes = ShardRead::new(caller, group, row, range)?.run(failed).await?;
    match verified(row, range, bytes, None) {
        Ok(bytes) => Some(bytes),
        Err(error) => without_wrong_shard(group, row, error, failed).await,
    }
}

impl<'a, 'r> ShardRead<'a, 'r> {
    fn new(caller: Caller<'r>, group: &'a Group, row: &'r ExtentRow, range: &Range<u32>) -> Option<Self> {
        let len = group.redundancy().fragment_len(row.stored_len);
        let piece = |shard: u32| {
            (shard as usize, range.start.saturating_sub(shard * len)..len.min(range.end - shard * len))
        };
        let pieces: Vec<Piece> = (range.start / len..range.end.div_ceil(len)).map(piece).collect();
        let ranges = || pieces.iter().map(|(_, range)| range);
        let span = ranges().map(|range| range.start).min()?..ranges().map(|range| range.end).max()?;
        let request = Request::of(ranges().max_by_key(|range| range.len()), caller.access);
        let disks: Vec<DiskId> =
            group.slots.iter().filter(|slot| is_complete(slot)).map(|slot| slot.disk).collect();
        let ranks = caller.ranks(&disks, group.needed.into(), request);
        Some(ShardRead { caller, group, row, pieces, span, request, disks, ranks })
    }

    fn peers(&self) -> Peers<'_> {
        Peers { disks: &self.disks, needed: self.group.needed.into() }
    }

    fn rank(&self, index: usize) -> Rank {
        let position = self.disks.iter().position(|disk| *disk == self.group.slots[index].disk);
        position.map(|at| self.ranks[at]).unwrap_or_default()
    }

    async fn run(&self, failed: &mut Failed<'a>) -> Option<Bytes> {
        let can_avoid = self.ranks.iter().filter(|rank| !rank.is_slow).count() >= self.peers().needed;
        let is_direct = |(index, _): &Piece| {
            works(&self.group.slots[*index]) && !(can_avoid && self.rank(*index).is_slow)
        };
        let mut shards = Shards::new();
        if self.pieces.iter().all(is_direct) {
            let mut calls: Calls =
                self.pieces.iter().map(|piece| self.start(piece.clone(), Purpose::Read)).collect();
            self.probe();
            if let Some(selector) = self.caller.selector
                && let Some(bytes) = self.hedge_if_late(selector, &mut calls, &mut shards, failed).await
            {
                selector.abandon(calls.count());
                return Some(bytes);
            }
            self.collect(&mut calls, &mut shards, failed).await;
            if shards.len() == self.pieces.len() {
                return self.assemble(&shards);
            }
        } else {
            self.probe();
        }
        self.decode(self.reusable(&shards), &[], Purpose::Read, failed).await
    }

    fn start(&self, piece: Piece, purpose: Purpose) -> StoreFuture<(Piece, Result<Bytes, ReadExtentError>)> {
        let (extent, id) = (self.row.id, self.group.fragment(self.row.id, self.row.layout, piece.0));
        let call = self.caller.call(&self.group.slots[piece.0], vec![(id, piece.1.clone())], purpose);
        Box::pin(async move {
            let bytes = bytes_of(extent, &piece.1, call.await.pop());
            (piece, bytes)
        })
    }

    fn probe(&self) {
        let Some(selector) = self.caller.selector else { return };
        let Some(disk) = selector.probe(self.peers(), self.request) else { return };
        if let Some(index) = self.group.slots.iter().position(|slot| slot.disk == disk) {
            let range = self.span.start..self.span.start + self.request.bytes as u32;
            selector.abandon(self.start((index, range), Purpose::Probe));
        }
    }

    /// Waits for all calls. Cancel safe.
    async fn collect(&self, calls: &mut Calls, shards: &mut Shards, failed: &mut Failed<'a>) {
        while let Some((piece, read)) = calls.next().await {
            match read {
                Ok(bytes) => shards.push((piece, bytes)),
                Err(error) => failed.push((piece.0, &self.group.slots[piece.0], error)),
            }
        }
    }

    /// Collects the calls until one is late, and then races them against a decode from other shards. Returns the bytes if that wins.
    async fn hedge_if_late(
        &self,
        selector: &CopySelector,
        calls: &mut Calls,
        shards: &mut Shards,
        failed: &mut Failed<'a>,
    ) -> Option<Bytes> {
        let (first, needed) = (self.group.slots[self.pieces[0].0].disk, self.peers().needed);
        let mut timer = selector.hedge_timer(self.peers(), first, self.request);
        let (late, reusable) = loop {
            if let Either::Left(_) =
                select(pin!(self.collect(calls, shards, failed)), pin!(timer.expired())).await
            {
                return None;
            }
            let mut late: Vec<usize> = self.pieces.iter().map(|(index, _)| *index).collect();
            late.retain(|index| shards.iter().all(|((read, _), _)| read != index));
            if self.disks.len() < needed + late.len() {
                return None;
            }
            let reusable = self.reusable(shards);
            let count = needed - reusable.len();
            if timer.try_hedge(count, (count * self.span.len()) as u64) {
                break (late, reusable);
            }
        };
        let mut also_failed = Failed::new();
        let decoded = {
            let hedge = pin!(self.decode(reusable, &late, Purpose::Hedge, &mut also_failed));
            match select(pin!(self.collect(calls, shards, failed)), hedge).await {
                Either::Left(_) => None,
                Either::Right((decoded, _)) => decoded,
            }
        };
        failed.append(&mut also_failed);
        count_hedge(if decoded.is_some() { HedgeResult::Won } else { HedgeResult::Lost });
        decoded
    }

    /// Returns the pieces already read that cover the whole span, so that a decode can reuse them.
    fn reusable(&self, shards: &Shards) -> Shards {
        shards.iter().filter(|((_, range), _)| *range == self.span).cloned().collect()
    }

    /// Reconstructs the range from `shards`, reading more as needed from slots that have not failed and are
    /// not `excluded`.
    async fn decode(
        &self,
        mut shards: Shards,
        excluded: &[usize],
        purpose: Purpose,
        failed: &mut Failed<'a>,
    ) -> Option<Bytes> {
        let (group, needed) = (self.group, self.peers().needed);
        let mut left: Vec<usize> = group.present().map(|(index, _)| index).collect();
        left.retain(|index| {
            !excluded.contains(index)
                && failed.iter().all(|(other, ..)| other != index)
                && shards.iter().all(|((other, _), _)| other != index)
        });
        // Rotate by extent ID, so that different extents start with different shards and the disks share the
        // load.
        let first = self.row.id.counter as usize % left.len().max(1);
        left.rotate_left(first);
        left.sort_by_cached_key(|index| {
            let (slot, rank) = (&group.slots[*index], self.rank(*index));
            let is_wanted = self.pieces.iter().any(|(wanted, _)| wanted == index);
            (!works(slot), slot.state != SlotState::In, rank.is_slow, !is_wanted, rank)
        });
        while shards.len() < needed {
            let next = left.drain(..left.len().min(needed - shards.len()));
            let mut calls: Calls =
                next.map(|index| self.start((index, self.span.clone()), purpose)).collect();
            if calls.is_empty() {
                return None;
            }
            self.collect(&mut calls, &mut shards, failed).await;
        }
        self.assemble(&shards)
    }

    /// Concatenates the pieces of the range. A missing piece is computed from `shards`, which must then be
    /// enough to decode and must all cover the span.
    fn assemble(&self, shards: &Shards) -> Option<Bytes> {
        let part = |((_, has), bytes): &(Piece, Bytes), range: &Range<u32>| {
            bytes.slice((range.start - has.start) as usize..(range.end - has.start) as usize)
        };
        let read =
            |(index, range): &Piece| Some(part(shards.iter().find(|((has, _), _)| has == index)?, range));
        if let [only] = &self.pieces[..]
            && let Some(bytes) = read(only)
        {
            return Some(bytes);
        }
        let len = self.pieces.iter().map(|(_, range)| range.len()).sum();
        let (mut bytes, mut at) = (IoBuf::zeroed(len), 0);
        for piece @ (index, range) in &self.pieces {
            let to = &mut bytes[at..at + range.len()];
            at += range.len();
            if let Some(read) = read(piece) {
                to.copy_from_slice(&read);
                continue;
            }
            let (have, parts): (Vec<usize>, Vec<Bytes>) =
                shards.iter().map(|shard| (shard.0.0, part(shard, range))).unzip();
            let inputs: Vec<&[u8]> = parts.iter().map(|part| &part[..]).collect();
            Matrix::new(&have, &[*index]).apply(&inputs, &mut [to]);
        }
        bytes.slice(0..len)
    }
}

/// Reassembles a whole extent when a shard passes its own checksums but has the wrong content. The scrub
/// later identifies that shard.
async fn without_wrong_shard<'a>(
    group: &'a Group,
    row: &ExtentRow,
    error: ReadExtentError,
    failed: &mut Failed<'a>,
) -> Option<Bytes> {
    tracing::warn!(extent = %row.id, "the shards of an extent do not give its checksum; trying others");
    let source = |(index, slot): (usize, &Slot)| {
        Some((Arc::clone(slot.store.as_ref()?), group.fragment(row.id, row.layout, index)))
    };
    let sources: Vec<_> = group.present().filter_map(source).collect();
    let assembled = store::assemble(&sources, row.stored_len, Some(row.content_crc)).await;
    assembled.map(Bytes::from).map_err(|_| failed.push((0, &group.slots[0], error))).ok()
}
