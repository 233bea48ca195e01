//! Joins what survives of candidates into carriers. It does no I/O.

use namespace::{Candidate, Carrier, ExtentRow, MEMBERS_MAX, Moved};
use types::{BLOCK, Codec, EXTENT_MAX, ExtentId, GroupId, LayoutId};

use super::copier::Remains;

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
    /// Their positions among the candidates that were read.
    pub(super) parts: Vec<u32>,
    len: u32,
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
    /// What survives of the candidate with this row and position.
    pub(super) fn of(like: ExtentRow, part: u32, Remains { len, members }: Remains) -> Load {
        Load { like, parts: vec![part], len, members, freed: footprint(like.stored_len.into()) }
    }

    fn append(&mut self, other: Load) {
        let shift = self.len;
        self.members
            .extend(other.members.iter().map(|moved| Moved { offset: moved.offset + shift, ..*moved }));
        self.parts.extend(other.parts);
        self.len += other.len;
        self.freed += other.freed;
    }

    /// Its row, for choosing a group. The ID and the location are still those of the first candidate.
    pub(super) fn unplaced(&self) -> ExtentRow {
        let codec = Codec::PLAIN.labeled(self.like.codec.label()).with_class(self.like.codec.class());
        ExtentRow { codec, plain_len: self.len, stored_len: self.len, blob: None, ..self.like }
    }

    /// Its checksum is 0 until it has been written.
    pub(super) fn carrier(&self, id: ExtentId, group: GroupId) -> Carrier {
        let row = ExtentRow { id, group, layout: LayoutId(0), content_crc: 0, ..self.unplaced() };
        Carrier { row, members: self.members.clone() }
    }
}

/// Joins loads up to `limit` bytes each. Leaves out those that would free no block.
pub(super) fn join(loads: Vec<Load>, limit: u32) -> Vec<Load> {
    let mut joined: Vec<Load> = Vec::new();
    for load in loads.into_iter().filter(|load| (1..=EXTENT_MAX).contains(&u64::from(load.len))) {
        let has_room = |other: &&mut Load| {
            other.len + load.len <= limit && other.members.len() + load.members.len() <= MEMBERS_MAX
        };
        match joined.iter_mut().find(has_room) {
            Some(other) => other.append(load),
            None => joined.push(load),
        }
    }
    joined.retain(|load| footprint(load.len.into()) < load.freed);
    joined
}
