//! Begins repacking, and moves members into new carriers.

use alloc::vec::Vec;
use planted_bugs::Bug;
use types::{Codec, EXTENT_MAX, Errno, ExtentId, SessionId, VolumeId};

use super::account::State;
use super::rows::{self, Totals, class};
use super::{Carrier, MEMBERS_MAX, Moved};
use crate::backups::holds;
use crate::overlay::Overlay;
use crate::query::ExtentRow;
use crate::row::data::{Extent, Member, Role};
use crate::row::volume::Volume;
use crate::tx::{Fail, Outcome};
use crate::{deletion, fingerprints, keys, row};

/// Session numbers and counters have 48 bits.
const NUMBER_END: u64 = 1 << 48;

pub(super) fn begin(over: &mut Overlay<'_>, id: VolumeId, session: SessionId) -> Outcome<()> {
    let mut volume: Volume = row::get(over, &keys::volume(id))?.ok_or(Errno::ENOENT)?;
    let totals = rows::totals(over, id)?;
    if totals.cursor.is_some() {
        return Err(Errno::EAGAIN.into());
    }
    if session != volume.next_session || session.0 + 1 >= NUMBER_END {
        return Err(Errno::ESTALE.into());
    }
    volume.next_session.0 += 1;
    over.put(keys::volume(id), row::value(&volume));
    set_session(over, id, session, totals);
    Ok(())
}

/// Ends the session of a volume's carriers, so that those without a row are garbage. `unused` is a number that no session gets.
pub(crate) fn fence(over: &mut Overlay<'_>, id: VolumeId, unused: SessionId) -> Outcome<()> {
    if let Some(totals) = rows::if_begun(over, id)? {
        set_session(over, id, unused, totals);
    }
    Ok(())
}

fn set_session(over: &mut Overlay<'_>, id: VolumeId, session: SessionId, totals: Totals) {
    over.put(rows::prefix(id, class::TOTALS), row::value(&Totals { session, settled: 1, ..totals }));
}

pub(super) fn commit(
    over: &mut Overlay<'_>,
    volume: VolumeId,
    session: SessionId,
    settled: u64,
    carriers: &[Carrier],
) -> Outcome<()> {
    let totals = rows::if_begun(over, volume)?.filter(|totals| totals.session == session);
    let totals = totals.filter(|totals| totals.settled < settled).ok_or(Errno::ESTALE)?;
    let mut next = totals.settled;
    for Carrier { row, members } in carriers {
        let ExtentRow { id, codec, plain_len, stored_len, .. } = *row;
        let is_valid = (id.volume, id.session) == (volume, session)
            && (next..settled.min(NUMBER_END)).contains(&id.counter)
            && codec.method() == Codec::PLAIN.id
            && plain_len == stored_len
            && (1..=EXTENT_MAX).contains(&plain_len.into())
            && !row.is_offloaded()
            && members.len() <= MEMBERS_MAX;
        if !is_valid {
            return Err(Errno::EINVAL.into());
        }
        next = id.counter + 1;
        let mut moved = Vec::new();
        for member in members {
            moved.extend(admit(over, row, member)?.then_some(member.id));
        }
        if !moved.is_empty() {
            holds::mark(over, id)?;
            deletion::added(over, id)?;
            // The pass after the command counts its members.
            over.put(keys::extent(id), row::value(&Extent { role: Role::Carrier, ..Extent::new(row) }));
            over.put(rows::of_extent(class::MEMBERS, id), row::value::<Vec<ExtentId>>(&moved));
        }
    }
    over.put(rows::prefix(volume, class::TOTALS), row::value(&Totals { settled, ..totals }));
    Ok(())
}

/// Moves an extent into a carrier, unless something has changed since it was copied that would make this wrong.
fn admit(over: &mut Overlay<'_>, carrier: &ExtentRow, moved: &Moved) -> Outcome<bool> {
    let Moved { id, source, codec, offset, kept } = *moved;
    let Some(state) = State::read(over, id)?.filter(|state| state.extent.live > 0) else { return Ok(false) };
    let extent = state.extent;
    let end = u64::from(offset) + u64::from(codec.packed_len(extent.plain_len, &kept));
    let is_same_data = (codec.method(), codec.salt) == (extent.codec.method(), extent.codec.salt);
    if id.volume != carrier.id.volume
        || extent.role == Role::Carrier
        || !is_same_data
        || end > carrier.stored_len.into()
    {
        return Err(Errno::EINVAL.into());
    }
    // This command may have moved it already, into a carrier that has no row yet.
    let holder = if let Role::Member(member) = extent.role { member.carrier } else { id };
    let Some(stored) = row::get::<Extent>(over, &keys::extent(source))?.filter(|_| holder == source) else {
        return Ok(false);
    };
    let has_all = state.complete().is_some_and(|uses| uses.pages().is_subset(&kept))
        || planted_bugs::is(Bug::RepackIgnoresRevivedPages);
    if !has_all
        || !kept.is_subset(&extent.kept())
        || stored.is_offloaded()
        || stored.codec.labels() != carrier.codec.labels()
    {
        return Ok(false);
    }
    if !planted_bugs::is(Bug::RepackTakesNoHold) {
        match holds::take(over, [source].into_iter()) {
            Err(Fail::Errno(_)) => return Ok(false),
            taken => taken?,
        }
    }
    // The hold may have changed its references.
    let mut extent: Extent = row::get(over, &keys::extent(id))?.ok_or(Errno::ENOENT)?;
    let holds = match extent.role {
        Role::Member(member) => member.holds,
        _ => holds::count(over, id)?,
    };
    extent.codec.frames = codec.frames;
    extent.role = Role::Member(Member { carrier: carrier.id, offset, kept, holds });
    over.put(keys::extent(id), row::value(&extent));
    if source == id {
        fingerprints::forget(over, id)?;
        if extent.is_reclaimable() {
            over.put(keys::dead_extent(id), row::value(&row::Empty));
        }
    }
    Ok(true)
}
