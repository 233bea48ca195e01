//! Reconstructs the log from the valid batches on disk, and distinguishes a torn tail from corruption.
//!
//! # Problem
//!
//! Several batches can be in flight, and a power cut may keep any subset of them. The region also contains
//! batches from earlier passes around the ring, and batches that an earlier recovery dropped. A valid
//! checksum therefore does not show that a batch belongs to the log.
//!
//! # Method
//!
//! 1. Discard the batches in segments that are no longer needed, and leftovers from a segment's earlier use.
//! 2. Each batch links to its predecessor. In LSN order, mark each batch whose links reach the start of the
//!    log without a gap.
//! 3. The newest marked batch is the end of the log. Following its links yields the log.
//! 4. Compare that end with the highest flushed mark in any batch, or from the caller. If the log ends below
//!    the mark, durable data is missing and recovery fails. Otherwise the batches after the end are a torn
//!    tail, which was never acknowledged.
//!
//! # Dropped batches stay dropped
//!
//! Opening a log writes a batch with a higher LSN than any earlier one, which links to the last batch with
//! records that was kept. Later recoveries follow that link and skip everything in between, whatever the
//! reason it was dropped.
//!
//! # Limit
//!
//! Corruption above the highest flushed mark looks like a torn tail. Writers narrow that window by appending
//! an empty batch, which records the current mark.

use crate::batch::{Header, NOTHING};
use crate::format::{LogGeometry, Lsn};
use std::collections::HashMap;

/// Where the log begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Beginning {
    /// The log starts in the segment with this sequence number. Earlier segments are not needed.
    Segment(u64),
    /// The start is unknown: the log may start at the first batch of any segment.
    Anywhere,
}

/// The reconstructed log, oldest batch first, with the marks found while reconstructing it.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) batches: Vec<Header>,
    /// The highest flushed mark found. The log was durable below this LSN.
    pub(crate) flushed: Lsn,
    /// Recovery does not need the log below this LSN.
    pub(crate) needed: Lsn,
    /// The number of valid batches after the end of the log, which were dropped as part of a torn tail.
    pub(crate) dropped: usize,
}

/// A gap in the part of the log that was known to be durable.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Missing {
    pub(crate) at: Lsn,
    pub(crate) flushed: Lsn,
}

/// Selects the batches that form the log from `found`, which holds valid batches in any order. The caller
/// knows that the log was durable below `durable`.
pub(crate) fn link(
    geometry: &LogGeometry,
    mut found: Vec<Header>,
    begins: Beginning,
    durable: Lsn,
) -> Result<Chain, Missing> {
    found.sort_unstable_by_key(|batch| batch.lsn);
    let flushed = found.iter().map(|batch| batch.flushed).fold(durable, Lsn::max);
    let needed = match begins {
        Beginning::Segment(first) => geometry.begin_of(first),
        Beginning::Anywhere => found.iter().map(|batch| batch.needed).fold(NOTHING, Lsn::max),
    };
    found.retain(|batch| geometry.sequence(batch.lsn) >= geometry.sequence(needed));
    drop_remnants(geometry, &mut found);
    let index: HashMap<Lsn, usize> = found.iter().enumerate().map(|(n, batch)| (batch.lsn, n)).collect();
    let is_first = |batch: &Header| match begins {
        _ if batch.previous == NOTHING => true,
        Beginning::Segment(first) => batch.previous < geometry.begin_of(first),
        // The predecessor was durable but no longer links to the start, so its segment has been reused,
        // possibly by a write that a crash tore. It could also be corrupt, so a caller that opens with
        // [`crate::Start::Oldest`] must check that the records start early enough.
        Beginning::Anywhere => geometry.offset_in_segment(batch.lsn) == 0 && batch.previous < flushed,
    };
    let (mut whole, mut first) = (vec![false; found.len()], vec![false; found.len()]);
    for (n, batch) in found.iter().enumerate() {
        // A link is valid only if it points to an earlier batch, not to the batch itself or a later one.
        let links = index.get(&batch.previous).is_some_and(|before| *before < n && whole[*before]);
        first[n] = !links && is_first(batch);
        whole[n] = links || first[n];
    }
    let newest = whole.iter().rposition(|whole| *whole);
    let end = newest.map_or(needed, |newest| found[newest].end());
    if end < flushed {
        let behind = &found[newest.map_or(0, |newest| newest + 1)..];
        let lost =
            behind.iter().map(|batch| batch.previous).filter(|before| !index.contains_key(before)).min();
        return Err(Missing { at: lost.filter(|lost| *lost >= end).unwrap_or(end), flushed });
    }
    let mut batches = Vec::new();
    let mut next = newest;
    while let Some(n) = next {
        batches.push(found[n]);
        next = if first[n] { None } else { index.get(&found[n].previous).copied() };
    }
    batches.reverse();
    debug_assert!(batches.is_sorted_by_key(|batch| batch.lsn), "links point only to earlier batches");
    Ok(Chain { batches, flushed, needed, dropped: found.len() - newest.map_or(0, |newest| newest + 1) })
}

/// Drops leftovers from a segment's earlier use: batches whose sequence number differs from that of the
/// segment's first batch.
fn drop_remnants(geometry: &LogGeometry, found: &mut Vec<Header>) {
    let is_opening = |batch: &&Header| geometry.offset_in_segment(batch.lsn) == 0;
    let sequences = found.iter().filter(is_opening).map(|batch| geometry.sequence(batch.lsn));
    // Each physical segment has only one first batch, so the keys of this map are unique.
    let holds: HashMap<u64, u64> =
        sequences.map(|sequence| (geometry.ring_index(sequence), sequence)).collect();
    found.retain(|batch| {
        let sequence = geometry.sequence(batch.lsn);
        holds.get(&geometry.ring_index(sequence)).is_none_or(|holds| *holds == sequence)
    });
}
