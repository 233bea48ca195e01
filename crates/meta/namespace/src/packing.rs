//! Repacking: frees the dead bytes of extents without changing a map row.
//!
//! An extent is immutable, so one page that is still in use keeps all of it. The service therefore counts the use of each page. The
//! leader copies what survives of the emptiest extents into a new extent, a *carrier*, and they become its *members*. A member keeps
//! its ID, its offsets and its encryption, so snapshots, clones and replication notice nothing. Carriers never nest: when one is
//! repacked, its members move to the next.
//!
//! A member's row also describes its *own copy*, the fragments that it had before. That copy is dead from the moment of the move,
//! and is reclaimed like a dead extent, unless a metadata backup holds it.
//!
//! | module | has |
//! |---|---|
//! | `uses` | the use of each page of one extent |
//! | `rows` | the keys, and a volume's totals |
//! | `account` | the pass that updates uses, carriers, totals and the index after commands |
//! | `remembered` | the old rows that this pass needs, as the commands have read them |
//! | `count` | the walk that counts the data of earlier releases |
//! | `candidates` | the query for the emptiest extents |
//! | `frames` | which bytes of an extent depend on which stored blocks |
//! | `commit` | the commands that begin repacking and move members |

pub(crate) mod account;
pub(crate) mod candidates;
pub(crate) mod commit;
pub(crate) mod count;
mod frames;
pub(crate) mod remembered;
pub(crate) mod rows;
pub(crate) mod uses;

use alloc::format;
use alloc::vec::Vec;
use types::{Codec, Errno, ExtentId, Feature, PageSet, SessionId, VolumeId};

use crate::command::{Command, Reply};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::placement::PlacementChange;
use crate::query::ExtentRow;
use crate::row::data::{Extent, Role};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::wire::{wire_enum, wire_struct};
use crate::{deletion, keys, row};

/// The most members of one carrier.
pub const MEMBERS_MAX: usize = 512;

/// The place of a repacked extent in its carrier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Packed {
    /// The carrier.
    pub carrier: ExtentId,
    /// Where the extent's first kept frame is in the carrier.
    pub offset: u32,
    /// The pages that can still be read.
    pub kept: PageSet,
}

impl ExtentRow {
    /// The row of this extent as a member of `carrier`, whose labels it takes.
    pub fn packed_into(&self, packed: Packed, carrier: &ExtentRow) -> ExtentRow {
        let codec = self.codec.labeled(carrier.codec.label()).with_class(carrier.codec.class());
        ExtentRow { id: self.id, codec, plain_len: self.plain_len, packed: Some(packed), ..*carrier }
    }

    /// The extent that the disks and the bucket know: its carrier, or itself.
    pub fn holder(&self) -> ExtentRow {
        let Some(Packed { carrier, .. }) = self.packed else { return *self };
        let codec = Codec::PLAIN.labeled(self.codec.label()).with_class(self.codec.class());
        ExtentRow { id: carrier, codec, plain_len: self.stored_len, packed: None, ..*self }
    }

    /// Whether repacking has dropped no page of this range of the plaintext.
    pub fn has(&self, range: &core::ops::Range<u32>) -> bool {
        self.packed.is_none_or(|packed| packed.kept.covers(range))
    }
}

/// A command of the leader's repacking task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PackingChange {
    /// Counts the next rows of a volume that has data of an earlier release.
    Count,
    /// Draws a session number for the IDs of carriers, which fences the previous one. `ESTALE` unless it is the volume's next, and
    /// `EAGAIN` until the volume is counted. The session has no row, and blocks nothing.
    Begin(SessionId),
    /// Moves members into new carriers. Each member moves only if every page that it has in use now was kept, so a carrier may get
    /// fewer members, or no row at all. `ESTALE` if the session was fenced.
    Commit {
        /// The session of the carriers.
        session: SessionId,
        /// The counter from which carriers of the session can still be committed afterwards.
        settled: u64,
        /// The carriers, which are durable in every present slot of their groups.
        carriers: Vec<Carrier>,
    },
}
wire_enum!(PackingChange {
    1 => Count,
    2 => Begin(session),
    3 => Commit { session, settled, carriers },
});

/// A new carrier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Carrier {
    /// Its row, of codec 0 with the labels of its sources.
    pub row: ExtentRow,
    /// At most [`MEMBERS_MAX`].
    pub members: Vec<Moved>,
}
wire_struct!(Carrier { row, members });

/// An extent whose surviving frames were copied into a carrier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moved {
    /// The extent.
    pub id: ExtentId,
    /// What it was copied from: its previous carrier, or itself.
    pub source: ExtentId,
    /// Its codec. The sizes of the frames have changed if they were compressed again.
    pub codec: Codec,
    /// Where its first kept frame is in the carrier.
    pub offset: u32,
    /// The pages that can still be read.
    pub kept: PageSet,
}
wire_struct!(Moved { id, source, codec, offset, kept });

pub(crate) fn apply(over: &mut Overlay<'_>, volume: VolumeId, change: &PackingChange) -> Outcome<Reply> {
    if !has_feature(over, Feature::Repacking)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if !deletion::has_data(over, volume)? {
        return Err(Errno::ENOENT.into());
    }
    match change {
        PackingChange::Count => count::step(over, volume)?,
        PackingChange::Begin(session) => commit::begin(over, volume, *session)?,
        PackingChange::Commit { session, settled, carriers } => {
            commit::commit(over, volume, *session, *settled, carriers)?
        }
    }
    Ok(Reply::Done)
}

/// Whether the counts must be brought up to date before and after a command.
pub(crate) fn runs_alone(command: &Command) -> bool {
    matches!(command, Command::Placement(PlacementChange::Packing { .. }))
}

/// The row through which a file reads an extent. For a member, it has the location of the carrier.
pub(crate) fn readable(rows: &dyn Rows, id: ExtentId, extent: &Extent) -> Result<ExtentRow, RowsError> {
    let Role::Member(member) = extent.role else { return Ok(extent.row(id)) };
    let (carrier, stored) = holder(rows, id, extent)?;
    let packed = Packed { carrier, offset: member.offset, kept: member.kept };
    Ok(extent.row(id).packed_into(packed, &stored.row(carrier)))
}

/// The extent that holds the bytes of one that a map row refers to: its carrier, or itself.
pub(crate) fn holder(
    rows: &dyn Rows,
    id: ExtentId,
    extent: &Extent,
) -> Result<(ExtentId, Extent), RowsError> {
    let Role::Member(member) = extent.role else { return Ok((id, *extent)) };
    let carrier = row::get(rows, &keys::extent(member.carrier))?;
    let lost = || RowsError(format!("extent {id} is in carrier {}, which has no row", member.carrier));
    Ok((member.carrier, carrier.ok_or_else(lost)?))
}

/// The map rows and holds that need the bytes of an extent, or of a carrier.
pub(crate) fn references(rows: &dyn Rows, id: ExtentId, extent: &Extent) -> Result<u32, RowsError> {
    let mut sum = extent.refs;
    if extent.role != Role::Carrier {
        return Ok(sum);
    }
    let members: Option<Vec<ExtentId>> = row::get(rows, &rows::of_extent(rows::class::MEMBERS, id))?;
    for member in members.into_iter().flatten() {
        if let Some(Extent { role: Role::Member(place), refs, live: 1.., .. }) =
            row::get(rows, &keys::extent(member))?
            && place.carrier == id
        {
            // The carrier has counted the member itself.
            sum = sum.saturating_add(refs.saturating_sub(place.holds + 1));
        }
    }
    Ok(sum)
}

/// The row of the [`holder`] of an extent, unless one of them has no row.
pub(crate) fn holder_row(rows: &dyn Rows, id: ExtentId) -> Result<Option<ExtentRow>, RowsError> {
    Ok(match row::get::<Extent>(rows, &keys::extent(id))? {
        Some(Extent { role: Role::Member(member), .. }) => {
            row::get::<Extent>(rows, &keys::extent(member.carrier))?.map(|stored| stored.row(member.carrier))
        }
        extent => extent.map(|extent| extent.row(id)),
    })
}
