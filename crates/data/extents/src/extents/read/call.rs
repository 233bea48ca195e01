//! Sends one read call to a disk, and validates the response.

use std::ops::Range;

use checksum::{block_crcs, content_crc};
use device::{Bytes, IoError};
use futures_util::FutureExt;
use namespace::{ExtentRow, SlotState};
use store::{DiskId, ReadError, Verified};
use types::{ExtentId, FragmentId, VolumeId};

use crate::ReadExtentError;
use crate::placement::Slot;
use crate::selector::{Access, Call, CopySelector, Peers, Purpose, Rank, Request};

/// The slots that have failed a read, each with its index.
pub(in crate::extents) type Failed<'a> = Vec<(usize, &'a Slot, ReadExtentError)>;

/// The disk selector and access pattern of one read. Without a selector, all disks rank equally and nothing
/// is hedged.
#[derive(Clone, Copy)]
pub(in crate::extents) struct Caller<'a> {
    pub(in crate::extents) selector: Option<&'a CopySelector>,
    pub(in crate::extents) access: Access,
    /// The volume that reads. For a clone it may not be the one that wrote the extent.
    pub(in crate::extents) volume: VolumeId,
}

impl Caller<'_> {
    /// Starts to read ranges of fragments from the disk of a slot.
    pub(in crate::extents) fn call(
        self,
        slot: &Slot,
        reads: Vec<(FragmentId, Range<u32>)>,
        purpose: Purpose,
    ) -> Call {
        let Some(store) = &slot.store else {
            return Box::pin(std::future::ready(reads.iter().map(|_| Err(IoError::Gone.into())).collect()));
        };
        let request = Request::of(reads.iter().map(|(_, range)| range), self.access);
        reads.iter().for_each(|(id, _)| store.note_read(*id));
        let start = || -> Call {
            match <[_; 1]>::try_from(reads) {
                Ok([(id, range)]) => Box::pin(store.read(id, range).map(|read| vec![read])),
                Err(reads) => store.read_many(reads),
            }
        };
        budget::with_volume(self.volume, || match self.selector {
            Some(selector) if store.place().is_none() => {
                let limited = || selector.limit_buffers(slot.disk, request, start());
                selector.track(slot.disk, request, purpose, limited)
            }
            Some(selector) => selector.track(slot.disk, request, purpose, start),
            None => start(),
        })
    }

    /// The rank of each of these disks.
    pub(in crate::extents) fn ranks(self, disks: &[DiskId], needed: usize, request: Request) -> Vec<Rank> {
        match self.selector.filter(|_| disks.len() > 1) {
            Some(selector) => selector.ranks(Peers { disks, needed }, request),
            None => vec![Rank::default(); disks.len()],
        }
    }
}

/// Returns whether a slot is present in its group, and its disk is reachable and has not failed.
pub(in crate::extents) fn works(slot: &Slot) -> bool {
    slot.is_present() && slot.store.as_ref().is_some_and(|store| !store.has_failed())
}

/// Returns whether a slot's disk is working and holds all fragments of its placement group.
pub(in crate::extents) fn is_complete(slot: &Slot) -> bool {
    slot.state == SlotState::In && works(slot)
}

/// Extracts the bytes from a disk's response to a range read, and checks their length.
pub(in crate::extents) fn bytes_of(
    extent: ExtentId,
    range: &Range<u32>,
    answer: Option<Result<Verified, ReadError>>,
) -> Result<Bytes, ReadExtentError> {
    let answer = answer.unwrap_or(Err(IoError::Gone.into()));
    let bytes = answer.map_err(|error| read_error(extent, range.start, error))?.into_bytes();
    let damaged = ReadExtentError::Damaged { extent, at: range.start, source: None };
    bytes.filter(|bytes| bytes.len() == range.len()).ok_or(damaged)
}

/// If `range` covers the whole extent, verifies the bytes against the checksum in its row. `known` is their
/// content checksum, if a store has just verified it.
pub(in crate::extents) fn verified(
    row: &ExtentRow,
    range: &Range<u32>,
    bytes: Bytes,
    known: Option<u32>,
) -> Result<Bytes, ReadExtentError> {
    let actual = || known.unwrap_or_else(|| content_crc(&block_crcs(&bytes)));
    match *range == (0..row.stored_len) && actual() != row.content_crc {
        true => Err(ReadExtentError::Damaged { extent: row.id, at: 0, source: None }),
        false => Ok(bytes),
    }
}

fn read_error(extent: ExtentId, from: u32, error: ReadError) -> ReadExtentError {
    match error {
        ReadError::Io(source) => ReadExtentError::Io { extent, source },
        ReadError::Damaged { block, .. } => {
            // Convert the fragment's block number to a data offset. Block 0 is the header, whose loss affects
            // the whole fragment.
            let at = block.saturating_sub(1).saturating_mul(types::BLOCK as u32);
            ReadExtentError::Damaged { extent, at, source: Some(error) }
        }
        ReadError::NotFound(_) | ReadError::OutOfRange(_) => {
            ReadExtentError::Damaged { extent, at: from, source: Some(error) }
        }
    }
}
