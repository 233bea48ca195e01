//! The rows that describe file content: inline rows (`N`), map rows (`M`) and extent rows (`E`).

use alloc::vec::Vec;
use types::{BLOCK, Codec, ExtentId, FILE_SIZE_MAX, GroupId, LayoutId, PageSet};

use crate::query::ExtentRow;
use crate::wire::{DecodeError, Reader, Wire, wire_enum, wire_struct};

/// An inline row (`N`), keyed by inode: the first bytes of the file. While it exists, no map row starts below
/// `INLINE_MAX`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Inline {
    /// 1 to `INLINE_MAX` bytes. After them, the file reads as zeros up to `INLINE_MAX` or its end.
    pub(crate) bytes: Vec<u8>,
}
wire_struct!(Inline { bytes });

/// The content of the file range that a map row covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MapData {
    /// Preallocated space, which reads as zeros. It can have any length.
    Unwritten,
    /// Up to 1 MiB of an extent, starting at `offset` in the extent.
    Extent { id: ExtentId, offset: u32 },
}
wire_enum!(MapData {
    0 => Unwritten,
    1 => Extent { id, offset },
});

/// A map row (`M`), keyed by inode and file offset. The map rows of one inode never overlap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Map {
    pub(crate) len: u64,
    /// The inode's `map_gen` when this row was written. It shows whether a truncate came later; see
    /// [`super::reclaim::Tail`].
    pub(crate) generation: u32,
    pub(crate) data: MapData,
}

impl Wire for Map {
    fn write(&self, out: &mut Vec<u8>) {
        (self.len, (self.generation, self.data)).write(out);
    }

    /// Refuses a row that is empty, or whose end cannot be computed.
    fn read(from: &mut Reader<'_>) -> Result<Map, DecodeError> {
        let (len, (generation, data)) = Wire::read(from)?;
        let len_max = match data {
            MapData::Unwritten => FILE_SIZE_MAX,
            MapData::Extent { offset, .. } => u64::from(u32::MAX - offset),
        };
        let is_valid = (1..=len_max).contains(&len);
        is_valid.then_some(Map { len, generation, data }).ok_or(DecodeError::Bound("the length of a map row"))
    }
}

impl Map {
    /// The map row for `len` bytes of this row, starting `from` bytes into it.
    pub(crate) fn part(self, from: u64, len: u64) -> Map {
        let data = match self.data {
            MapData::Unwritten => MapData::Unwritten,
            // `from` lies within the row, and decoding has checked that the row's end in its extent has 32 bits.
            MapData::Extent { id, offset } => MapData::Extent { id, offset: offset + from as u32 },
        };
        Map { len, data, ..self }
    }
}

/// An extent row (`E`), keyed by extent ID: where the extent is stored, and its reference count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub(crate) group: GroupId,
    pub(crate) layout: LayoutId,
    pub(crate) codec: Codec,
    pub(crate) plain_len: u32,
    pub(crate) stored_len: u32,
    pub(crate) content_crc: u32,
    /// The number of map rows and backup holds that refer to the extent. At 0 the extent is dead for good, and is on
    /// the list of dead extents.
    pub(crate) refs: u32,
    /// The total length of the map rows that refer to the extent.
    pub(crate) live: u64,
    pub(crate) blob: Option<types::BlobRef>,
    pub(crate) role: Role,
}

/// An extent's part in repacking; see `packing.rs`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Plain,
    /// Files read it from a carrier. The location in its row is that of its own copy.
    Member(Member),
    /// No map row refers to it. Its `refs` count its members and holds, and `live` is the bytes that the members need.
    Carrier,
}

/// As [`Packed`](crate::Packed), with the state of the own copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Member {
    pub(crate) carrier: ExtentId,
    pub(crate) offset: u32,
    pub(crate) kept: PageSet,
    /// The backup holds that keep its own copy. Later backups hold the carrier instead.
    pub(crate) holds: u32,
}
wire_struct!(Member { carrier, offset, kept, holds });

impl Extent {
    /// A new extent, without references yet.
    pub(crate) fn new(row: &ExtentRow) -> Extent {
        let ExtentRow { group, layout, codec, plain_len, stored_len, content_crc, .. } = *row;
        let (blob, role) = (None, Role::Plain);
        Extent { group, layout, codec, plain_len, stored_len, content_crc, refs: 0, live: 0, blob, role }
    }

    /// Whether the fragments and the blob under its own ID are needed.
    pub(crate) fn is_stored(&self) -> bool {
        self.refs > 0 && !matches!(self.role, Role::Member(Member { holds: 0, .. }))
    }

    /// Whether it belongs on the list of dead extents: its row is to go, or only its own copy.
    pub(crate) fn is_reclaimable(&self) -> bool {
        self.refs == 0 || !self.is_stored() && !self.is_vacated()
    }

    /// Whether it is a member whose own copy is gone.
    pub(crate) fn is_vacated(&self) -> bool {
        matches!(self.role, Role::Member(_)) && self.is_offloaded() && self.blob.is_none()
    }

    pub(crate) fn is_offloaded(&self) -> bool {
        self.group == ExtentRow::NO_GROUP
    }

    /// Whether its only reference is a map row that covers all of it.
    pub(crate) fn is_mapped_once(&self) -> bool {
        self.refs == 1 && self.live == u64::from(self.plain_len)
    }

    /// The pages that can be read.
    pub(crate) fn kept(&self) -> PageSet {
        if let Role::Member(member) = self.role { member.kept } else { PageSet::whole(self.plain_len) }
    }

    /// Whether a new map row may refer to this range. A dead extent and a dropped page never come back.
    pub(crate) fn may_be_mapped(&self, offset: u32, len: u64) -> bool {
        let end = u32::try_from(len.saturating_add(offset.into())).unwrap_or(u32::MAX);
        match self.role {
            Role::Plain => self.refs > 0,
            Role::Member(member) => self.live > 0 && member.kept.covers(&(offset..end)),
            Role::Carrier => false,
        }
    }

    /// The row of its own copy.
    pub(crate) fn row(&self, id: ExtentId) -> ExtentRow {
        ExtentRow {
            id,
            group: self.group,
            layout: self.layout,
            codec: self.codec,
            plain_len: self.plain_len,
            stored_len: self.stored_len,
            content_crc: self.content_crc,
            blob: self.blob,
            packed: None,
        }
    }
}

/// The space charged for the range `start..start + len`: the bytes of all 4 KiB blocks that it touches.
pub(crate) fn units(start: u64, len: u64) -> u64 {
    // Saturates, so that reclaim can delete a row whose key is corrupt.
    (start.saturating_add(len).div_ceil(BLOCK) - start / BLOCK).saturating_mul(BLOCK)
}
