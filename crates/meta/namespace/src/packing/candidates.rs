//! The query for the emptiest extents of a volume, with all that the leader needs to repack them.

use alloc::vec::Vec;
use types::{Codec, ExtentId, PageSet, VolumeId};

use super::account::State;
use super::rows::{self, ExtentSpace, Share, class};
use crate::backups::{self, holds::may_name};
use crate::query::ExtentRow;
use crate::row::data::{Extent, Role};
use crate::rows::{Rows, RowsError};
use crate::wire::wire_struct;
use crate::{FILL_PARTS, deletion, keys, row};

/// An answer ends after this many survivors, or needed bytes.
const SURVIVORS_MAX: usize = 4_096;
const NEEDED_MAX: u64 = 8 << 20;

/// The waste of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Waste {
    /// Whether `space` covers all extents. Until then, send [`PackingChange::Count`](super::PackingChange::Count).
    pub is_counted: bool,
    /// The lowest ID with which a carrier can still be committed. `None` if repacking has never begun.
    pub unsettled: Option<ExtentId>,
    /// The totals.
    pub space: ExtentSpace,
    /// The emptiest first. Those that backups would have to hold beyond their limit are left out.
    pub candidates: Vec<Candidate>,
    /// The cursor of the next page, if there may be one.
    pub next: Option<Vec<u8>>,
}
wire_struct!(Waste { is_counted, unsettled, space, candidates, next });

/// An extent or a carrier that is worth repacking.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// Where it is stored.
    pub row: ExtentRow,
    /// About how many of its stored bytes are needed.
    pub needed: u32,
    /// How much of its space that is, in [`FILL_PARTS`].
    pub fill: u8,
    /// The members that are in use; for an extent, itself.
    pub survivors: Vec<Survivor>,
}
wire_struct!(Candidate { row, needed, fill, survivors });

/// An extent that has frames in a [`Candidate`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Survivor {
    /// The extent.
    pub id: ExtentId,
    /// Its codec.
    pub codec: Codec,
    /// The length of its plaintext.
    pub plain_len: u32,
    /// Where its first kept frame is in the candidate's stored bytes.
    pub offset: u32,
    /// The pages that the candidate has.
    pub kept: PageSet,
    /// Those of them that are in use.
    pub used: PageSet,
}
wire_struct!(Survivor { id, codec, plain_len, offset, kept, used });

/// Examines up to `look` candidates from a cursor on, which is empty at first.
pub(crate) fn waste(
    rows: &dyn Rows,
    volume: VolumeId,
    cursor: &[u8],
    look: usize,
) -> Result<Waste, RowsError> {
    if !deletion::has_data(rows, volume)? {
        return Ok(Waste { is_counted: true, ..Waste::default() });
    }
    let totals = rows::totals(rows, volume)?;
    let (is_counted, session) = (totals.cursor.is_none(), totals.session);
    let unsettled = (session.0 > 0).then_some(ExtentId { volume, session, counter: totals.settled });
    let mut waste = Waste { is_counted, unsettled, space: totals.space, ..Waste::default() };
    if look == 0 || !is_counted {
        return Ok(waste);
    }
    let (prefix, mut found) = (rows::prefix(volume, class::CANDIDATE), Vec::new());
    rows.scan(&[&prefix, cursor].concat(), &keys::after(&prefix), false, &mut |key, _| {
        found.push(key[prefix.len()..].to_vec());
        found.len() <= look
    })?;
    let (backups, mut survivors, mut needed) = (backups::rows::totals(rows)?, 0, 0);
    for (at, key) in found.into_iter().enumerate() {
        if at == look || survivors >= SURVIVORS_MAX || needed >= NEEDED_MAX {
            waste.next = Some(key);
            break;
        }
        let Some(id) = rows::extent_in(&key) else { continue };
        if may_name(rows, backups.newest, id)? && backups.refuses(rows, id)? {
            continue;
        }
        if let Some(candidate) = candidate(rows, id, None)? {
            (survivors, needed) =
                (survivors + candidate.survivors.len(), needed + u64::from(candidate.needed));
            waste.candidates.push(candidate);
        }
    }
    Ok(waste)
}

/// Answers [`PlacementQuery::Candidate`](crate::PlacementQuery::Candidate).
pub(crate) fn only(rows: &dyn Rows, id: ExtentId) -> Result<Waste, RowsError> {
    let (mut waste, backups) = (waste(rows, id.volume, &[], 0)?, backups::rows::totals(rows)?);
    if waste.is_counted && !(may_name(rows, backups.newest, id)? && backups.refuses(rows, id)?) {
        waste.candidates.extend(candidate(rows, id, Some(FILL_PARTS - 1))?);
    }
    Ok(waste)
}

/// `full` is the fill that stands in for that of an extent which is not worth repacking.
fn candidate(rows: &dyn Rows, id: ExtentId, full: Option<u8>) -> Result<Option<Candidate>, RowsError> {
    let Some(state) = State::read(rows, id)? else { return Ok(None) };
    let Some(Share { stored: 1.., needed, fill, .. }) = state.share() else { return Ok(None) };
    let Some(fill) = fill.or(full) else { return Ok(None) };
    let mut survivors = Vec::new();
    if state.extent.role == Role::Carrier {
        let members: Option<Vec<ExtentId>> = row::get(rows, &rows::of_extent(class::MEMBERS, id))?;
        for member in members.into_iter().flatten() {
            let is_here = |state: &State| state.membership().is_some_and(|(carrier, _)| carrier == id);
            if let Some(state) = State::read(rows, member)?.filter(is_here) {
                survivors.push(survivor(member, &state));
            }
        }
    } else {
        survivors.push(survivor(id, &state));
    }
    Ok(Some(Candidate { row: state.extent.row(id), needed, fill, survivors }))
}

fn survivor(id: ExtentId, state: &State) -> Survivor {
    let whole = Survivor::of(id, &state.extent);
    Survivor { used: state.complete().map_or(whole.kept, |uses| uses.pages()), ..whole }
}

impl Survivor {
    /// An extent with all the pages that it has.
    pub(crate) fn of(id: ExtentId, extent: &Extent) -> Survivor {
        let offset = if let Role::Member(member) = extent.role { member.offset } else { 0 };
        let kept = extent.kept();
        Survivor { id, codec: extent.codec, plain_len: extent.plain_len, offset, kept, used: kept }
    }
}
