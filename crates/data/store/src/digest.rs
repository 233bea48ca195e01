//! Digests of ranges of fragment IDs, with which two disks find their differences without listing what they share.
//!
//! A digest is the number of fragments and the sum of their hashes, so that of a range is the difference of two prefixes. It
//! covers only extents and layouts: the slots of a group have equal digests if they hold the same extents. The hash is part of the
//! protocol (docs/FORMATS/cluster-protocol.md).

use std::ops::{Add, Sub};

use types::{ExtentId, FragmentId, FragmentKind, GroupId, LayoutId};

use crate::bytes::{array_at, put};

/// The most ranges of one request, and the most parts into which a range is split.
pub const DIGESTS_MAX: usize = 64;

/// A range is not split into parts of fewer fragments than this. Only its last part may be smaller.
pub const PART_MIN: u64 = 32;

/// The part of a fragment ID that all fragments of one slot share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SlotKey {
    /// The placement group.
    pub group: GroupId,
    /// The slot's index in the group.
    pub index: u8,
    /// Whether the group holds copies or shards.
    pub kind: FragmentKind,
}

impl SlotKey {
    /// The slot of a fragment.
    pub fn of(id: &FragmentId) -> SlotKey {
        SlotKey { group: id.group, index: id.index, kind: id.kind }
    }

    /// The ID of an extent's fragment in this slot.
    pub fn fragment(self, key: ExtentKey) -> FragmentId {
        let (extent, layout) = (ExtentId::from_bytes(&key.extent.to_be_bytes()), LayoutId(key.layout));
        FragmentId { group: self.group, extent, layout, index: self.index, kind: self.kind }
    }
}

/// The rest of a fragment ID: its extent and layout. Within a slot, keys sort like IDs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
// The index holds one for each fragment, and padding would make it 32 bytes.
#[repr(C, packed(4))]
pub struct ExtentKey {
    extent: u128,
    layout: u32,
}

impl ExtentKey {
    /// The greatest key.
    pub const MAX: ExtentKey = ExtentKey { extent: u128::MAX, layout: u32::MAX };

    /// The key of a fragment.
    pub fn of(id: &FragmentId) -> ExtentKey {
        ExtentKey { extent: u128::from_be_bytes(id.extent.to_bytes()), layout: id.layout.0 }
    }

    /// Bytes 4 to 24 of a fragment's ID.
    pub fn to_bytes(self) -> [u8; 20] {
        let mut bytes = [0; 20];
        put(&mut bytes, 0, &self.extent.to_be_bytes());
        put(&mut bytes, 16, &self.layout.to_be_bytes());
        bytes
    }

    /// Reads what [`ExtentKey::to_bytes`] wrote.
    pub fn from_bytes(bytes: &[u8; 20]) -> ExtentKey {
        ExtentKey {
            extent: u128::from_be_bytes(array_at(bytes, 0)),
            layout: u32::from_be_bytes(array_at(bytes, 16)),
        }
    }
}

/// The digest of a set of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Digest {
    /// The number of keys.
    pub count: u64,
    /// The wrapping sum of their hashes.
    pub sum: u128,
}

impl Digest {
    pub(crate) fn of(key: ExtentKey) -> Digest {
        Digest { count: 1, sum: xxhash_rust::xxh3::xxh3_128(&key.to_bytes()) }
    }
}

impl Add for Digest {
    type Output = Digest;

    fn add(self, other: Digest) -> Digest {
        Digest { count: self.count.wrapping_add(other.count), sum: self.sum.wrapping_add(other.sum) }
    }
}

impl Sub for Digest {
    type Output = Digest;

    fn sub(self, other: Digest) -> Digest {
        Digest { count: self.count.wrapping_sub(other.count), sum: self.sum.wrapping_sub(other.sum) }
    }
}

impl std::iter::Sum for Digest {
    fn sum<I: Iterator<Item = Digest>>(all: I) -> Digest {
        all.fold(Digest::default(), Add::add)
    }
}

/// A request for the digests of consecutive ranges of one slot's fragments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DigestRequest {
    /// The slot.
    pub slot: SlotKey,
    /// The first range begins after this key, or else at the start.
    pub after: Option<ExtentKey>,
    /// Where the ranges end.
    pub ends: RangeEnds,
}

/// The inclusive ends of consecutive ranges.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeEnds {
    /// The store splits the range that ends here into parts with equal numbers of fragments.
    Split(ExtentKey),
    /// Up to [`DIGESTS_MAX`] keys, in ascending order.
    At(Vec<ExtentKey>),
}

/// The answer to a [`DigestRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digests {
    /// The end and the digest of each range.
    pub ranges: Vec<(ExtentKey, Digest)>,
    /// The number of fragments that the disk has in the same group, but not of this slot.
    pub others: u64,
}

impl DigestRequest {
    /// The ranges of a slot, given the digest of its keys up to a key, and its key of a rank.
    pub(crate) fn ranges(
        &self,
        prefix: impl Fn(ExtentKey) -> Digest,
        select: impl Fn(u64) -> ExtentKey,
    ) -> Vec<(ExtentKey, Digest)> {
        let mut before = self.after.map(&prefix).unwrap_or_default();
        let ends = match &self.ends {
            RangeEnds::At(ends) => ends.clone(),
            RangeEnds::Split(last) => {
                let count = prefix(*last).count.saturating_sub(before.count);
                let size = count.div_ceil(DIGESTS_MAX as u64).max(PART_MIN);
                let inner = (1..count.div_ceil(size)).map(|part| select(before.count + part * size - 1));
                inner.chain([*last]).collect()
            }
        };
        let range = |end| {
            let upto = prefix(end);
            (end, upto - std::mem::replace(&mut before, upto))
        };
        ends.into_iter().map(range).collect()
    }

    /// The answer of a store that has these fragments, given in ID order. It visits all of them.
    pub fn answer_by_scan(&self, ids: &mut dyn Iterator<Item = FragmentId>) -> Digests {
        let (own, others): (Vec<_>, Vec<_>) =
            ids.filter(|id| id.group == self.slot.group).partition(|id| SlotKey::of(id) == self.slot);
        let keys: Vec<ExtentKey> = own.iter().map(ExtentKey::of).collect();
        let mut prefixes = vec![Digest::default()];
        for (at, key) in keys.iter().enumerate() {
            prefixes.push(prefixes[at] + Digest::of(*key));
        }
        let prefix = |last| prefixes[keys.partition_point(|key| *key <= last)];
        Digests { ranges: self.ranges(prefix, |rank| keys[rank as usize]), others: others.len() as u64 }
    }
}
