//! The rows of repacking (`_`), which lie in the volume that wrote the extents. Snapshots do not preserve them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use types::{BLOCK, ExtentId, SessionId, VolumeId};

use crate::keys::{self, KeyReader, kind};
use crate::row;
use crate::row::data::{Extent, Role};
use crate::rows::{Rows, RowsError, Write};
use crate::wire::wire_struct;

/// Classes of rows: the byte that follows the kind in their keys.
pub(crate) mod class {
    /// The volume's [`Totals`](super::Totals).
    pub(crate) const TOTALS: u8 = 0;
    /// The [`Uses`](crate::packing::uses::Uses) of an extent.
    pub(crate) const USES: u8 = 1;
    /// The IDs of the extents that were moved into a carrier.
    pub(crate) const MEMBERS: u8 = 2;
    /// The index of candidates, keyed by their [`Share::fill`](super::Share::fill) and ID.
    pub(crate) const CANDIDATE: u8 = 3;
}

/// A candidate's fill is in this many parts. An extent that fills all but one is no candidate.
pub const FILL_PARTS: u8 = 16;

/// The bytes beside its data that an extent is taken to occupy, for its headers and its padding.
const OVERHEAD: u64 = 2 * BLOCK;

/// The live extents of a volume that are on the disks. Bytes are stored bytes, before redundancy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExtentSpace {
    /// Their number.
    pub extents: u64,
    /// How many of them are worth repacking, for their dead bytes or their small size.
    pub candidates: u64,
    /// Their bytes.
    pub stored: u64,
    /// The part of `stored` that no file or snapshot refers to.
    pub dead: u64,
    /// The bytes of further extents, which only backup holds keep.
    pub held: u64,
}
wire_struct!(ExtentSpace { extents, candidates, stored, dead, held });

impl ExtentSpace {
    /// Adds the share of an extent `times` times, which may be negative.
    pub(crate) fn add(&mut self, share: Share, times: i64) {
        let add = |sum: &mut u64, one: u32| *sum = sum.saturating_add_signed(times * i64::from(one));
        add(&mut self.extents, (share.held == 0).into());
        add(&mut self.held, share.held);
        add(&mut self.candidates, share.fill.is_some().into());
        add(&mut self.stored, share.stored);
        add(&mut self.dead, share.stored - share.needed);
    }
}

/// What one extent adds to the totals and the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Share {
    pub(crate) stored: u32,
    pub(crate) needed: u32,
    pub(crate) held: u32,
    /// How much of its space it needs, in [`FILL_PARTS`], if it is a candidate.
    pub(crate) fill: Option<u8>,
}

impl Share {
    /// `needed` is known for an extent with complete counts in a use row. `None` if the extent has no bytes on the disks that are needed.
    pub(crate) fn of(extent: &Extent, needed: Option<u32>) -> Option<Share> {
        let needed = match extent.role {
            _ if !extent.is_stored() || extent.is_offloaded() => return None,
            Role::Carrier if extent.live > 0 => Some(u32::try_from(extent.live).unwrap_or(u32::MAX)),
            Role::Plain if extent.live > 0 => {
                needed.filter(|_| extent.codec.fits(extent.plain_len, extent.stored_len))
            }
            _ => return Some(Share { stored: 0, needed: 0, held: extent.stored_len, fill: None }),
        };
        let stored = extent.stored_len;
        let space = u64::from(stored).next_multiple_of(BLOCK) + OVERHEAD;
        let fill = needed.map(|needed| (u64::from(needed.min(stored)) * u64::from(FILL_PARTS) / space) as u8);
        let needed = needed.map_or(stored, |needed| needed.min(stored));
        Some(Share { stored, needed, held: 0, fill: fill.filter(|fill| *fill < FILL_PARTS - 1) })
    }
}

/// A volume's state of repacking.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Totals {
    /// The first key that is not counted yet; `None` when all are. See `count.rs`.
    pub(crate) cursor: Option<Vec<u8>>,
    pub(crate) space: ExtentSpace,
    /// The session of new carriers; 0 until repacking has begun.
    pub(crate) session: SessionId,
    /// The session commits no carrier with a lower counter.
    pub(crate) settled: u64,
}
wire_struct!(Totals { cursor, space, session, settled });

impl Totals {
    /// Whether the row with this key is counted.
    pub(crate) fn has_counted(&self, key: &[u8]) -> bool {
        self.cursor.as_deref().is_none_or(|cursor| key < cursor)
    }
}

/// A volume's totals. Without their row nothing is counted yet, unless there is nothing to count.
pub(crate) fn totals(rows: &dyn Rows, volume: VolumeId) -> Result<Totals, RowsError> {
    if let Some(totals) = stored_totals(rows, volume)? {
        return Ok(totals);
    }
    let (prefix, mut cursor) = (keys::prefix(volume, kind::EXTENT), None);
    rows.scan(&prefix, &keys::after(&prefix), false, &mut |_, _| {
        cursor = Some(Vec::new());
        false
    })?;
    Ok(Totals { cursor, space: ExtentSpace::default(), session: SessionId(0), settled: 0 })
}

fn stored_totals(rows: &dyn Rows, volume: VolumeId) -> Result<Option<Totals>, RowsError> {
    row::get(rows, &prefix(volume, class::TOTALS))
}

/// The totals of a volume in which repacking has begun.
pub(crate) fn if_begun(rows: &dyn Rows, volume: VolumeId) -> Result<Option<Totals>, RowsError> {
    Ok(stored_totals(rows, volume)?.filter(|totals| totals.session.0 > 0))
}

pub(crate) fn prefix(volume: VolumeId, class: u8) -> Vec<u8> {
    keys::with(volume, kind::PACKING, &[&[class]])
}

/// The key of an extent's uses, or of a carrier's members.
pub(crate) fn of_extent(class: u8, id: ExtentId) -> Vec<u8> {
    keys::with(id.volume, kind::PACKING, &[&[class], &id.to_bytes()])
}

pub(crate) fn candidate(fill: u8, id: ExtentId) -> Vec<u8> {
    keys::with(id.volume, kind::PACKING, &[&[class::CANDIDATE, fill], &id.to_bytes()])
}

/// The extent in the key of any row but the totals.
pub(crate) fn extent_in(key: &[u8]) -> Option<ExtentId> {
    key.last_chunk().map(ExtentId::from_bytes)
}

/// The carrier that this row write creates, if it does.
pub fn new_carrier(key: &[u8], write: &Write) -> Option<ExtentId> {
    let (_, kind, mut rest) = KeyReader::open(key)?;
    let is_list = kind == kind::PACKING && rest.byte() == Some(class::MEMBERS);
    rest.extent().filter(|_| is_list && matches!(write, Write::Put(_)))
}

/// The member and its carrier, if this write is of a member's extent row.
pub fn member_and_carrier(key: &[u8], write: &Write) -> Option<(ExtentId, ExtentId)> {
    let (Some((_, kind::EXTENT, mut rest)), Write::Put(value)) = (KeyReader::open(key), write) else {
        return None;
    };
    let Role::Member(member) = row::body::<Extent>(value).ok()?.role else { return None };
    Some((rest.extent()?, member.carrier))
}

/// Describes a key as text. `rest` is the part after the kind.
pub(crate) fn key_name(rest: &mut KeyReader<'_>) -> Option<String> {
    Some(match rest.byte()? {
        class::TOTALS => "extent totals".to_string(),
        class::USES => format!("uses of extent {}", rest.extent()?),
        class::MEMBERS => format!("members of carrier {}", rest.extent()?),
        class::CANDIDATE => format!("candidate of fill {} extent {}", rest.byte()?, rest.extent()?),
        _ => return None,
    })
}
