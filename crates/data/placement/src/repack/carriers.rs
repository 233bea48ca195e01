//! Turns the stored bytes of candidates into carriers. It does no I/O.

use checksum::{block_crcs, content_crc};
use codec::DecodeError;
use namespace::{Candidate, Carrier, ExtentRow, MEMBERS_MAX, Moved};
use types::{BLOCK, Codec, EXTENT_MAX, ExtentId, GroupId, LayoutId};

/// Only candidates of one kind share a carrier.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Kind {
    /// The redundancy and the class that their paths ask for.
    pub(super) labels: u16,
    pub(super) is_cold: bool,
    /// Data that a clone has brought into the bucket must not take the rest of its source along.
    pub(super) is_uploaded: bool,
}

/// The surviving frames of one candidate or of several.
pub(super) struct Load {
    /// The first of these candidates.
    pub(super) like: ExtentRow,
    pub(super) bytes: Vec<u8>,
    members: Vec<Moved>,
    /// The space that the candidates take, before redundancy.
    pub(super) freed: u64,
}

fn footprint(len: u64) -> u64 {
    len.next_multiple_of(BLOCK) + BLOCK
}

/// Whether these candidates would take less space together, going by their rows.
pub(super) fn may_gain(candidates: &[Candidate]) -> bool {
    let now: u64 = candidates.iter().map(|candidate| footprint(candidate.row.stored_len.into())).sum();
    footprint(candidates.iter().map(|candidate| u64::from(candidate.needed)).sum()) < now
}

impl Load {
    /// What survives of a candidate with these stored bytes.
    pub(super) fn of(candidate: &Candidate, stored: &[u8]) -> Result<Load, DecodeError> {
        let (like, mut bytes, mut members) = (candidate.row, Vec::new(), Vec::new());
        for survivor in &candidate.survivors {
            let frames = stored.get(survivor.offset as usize..).ok_or(DecodeError::Damaged)?;
            let (codec, kept) =
                codec::thin(&survivor.codec, survivor.plain_len, frames, &survivor.kept, &survivor.used)?;
            let offset = bytes.len() as u32;
            members.push(Moved { id: survivor.id, source: like.id, codec, offset, kept: survivor.used });
            bytes.extend(kept);
        }
        Ok(Load { like, bytes, members, freed: footprint(like.stored_len.into()) })
    }

    fn append(&mut self, other: Load) {
        let shift = self.bytes.len() as u32;
        self.members
            .extend(other.members.iter().map(|moved| Moved { offset: moved.offset + shift, ..*moved }));
        self.bytes.extend(other.bytes);
        self.freed += other.freed;
    }

    /// Its row, for choosing a group. The ID and the location are still those of the first candidate.
    pub(super) fn unplaced(&self) -> ExtentRow {
        let codec = Codec::PLAIN.labeled(self.like.codec.label()).with_class(self.like.codec.class());
        let len = self.bytes.len() as u32;
        ExtentRow { codec, plain_len: len, stored_len: len, blob: None, ..self.like }
    }

    pub(super) fn carrier(&self, id: ExtentId, group: GroupId) -> Carrier {
        let content_crc = content_crc(&block_crcs(&self.bytes));
        let row = ExtentRow { id, group, layout: LayoutId(0), content_crc, ..self.unplaced() };
        Carrier { row, members: self.members.clone() }
    }
}

/// Joins loads up to `limit` bytes each. Leaves out those that would free no block.
pub(super) fn join(loads: Vec<Load>, limit: u32) -> Vec<Load> {
    let mut joined: Vec<Load> = Vec::new();
    for load in loads.into_iter().filter(|load| (1..=EXTENT_MAX as usize).contains(&load.bytes.len())) {
        let has_room = |other: &&mut Load| {
            other.bytes.len() + load.bytes.len() <= limit as usize
                && other.members.len() + load.members.len() <= MEMBERS_MAX
        };
        match joined.iter_mut().find(has_room) {
            Some(other) => other.append(load),
            None => joined.push(load),
        }
    }
    joined.retain(|load| footprint(load.bytes.len() as u64) < load.freed);
    joined
}
