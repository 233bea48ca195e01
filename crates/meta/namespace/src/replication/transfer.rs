//! The start and the end of a transfer at the secondary.

use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, SessionId, VolumeId};

use super::{Incoming, Offer, Point, Replication, Role, Stage, gaps, roles, stages, stored};
use crate::keys::{self, class, kind, numbers_under};
use crate::overlay::Overlay;
use crate::rows::Rows;
use crate::snapshots::layered::Layered;
use crate::snapshots::rollback;
use crate::tx::{Fail, Outcome};
use crate::{Reply, apply, block, deletion, row, sessions};

/// The highest inode counter that a peer may announce, so that it cannot use up the numbers that this site needs after
/// a promotion.
const NEXT_INO_MAX: Ino = Ino(1 << 63);

pub(super) fn begin(
    over: &mut Overlay<'_>,
    now: Nanos,
    state: &mut Replication,
    offer: &Offer,
) -> Outcome<Reply> {
    // A peer that has undone its demotion offers the same point again as not final, because it may have newer writes.
    let known = state.base.iter_mut().chain(state.incoming.iter_mut().map(|incoming| &mut incoming.point));
    known.filter(|point| point.id == offer.point).for_each(|point| point.is_final &= offer.is_final);
    if state.is_at(offer.point) {
        return Ok(Reply::Done);
    }
    if state.is_receiving(offer.point) {
        return stages::advance(over, now, state);
    }
    let is_full = admit(over, state, offer)?;
    if !is_full && (state.incoming.is_some() || state.is_resyncing) {
        roll_back(over, state)?;
    }
    for (&volume, outline) in state.volumes.iter().zip(&offer.volumes) {
        restart(over, volume, outline.next_ino)?;
    }
    let point = Point {
        id: offer.point,
        time: offer.time,
        local_time: Nanos(now.0.saturating_sub_unsigned(offer.age).max(0)),
        is_final: offer.is_final,
        snapshots: Vec::new(),
    };
    (state.incoming, state.pending) = (Some(Incoming { point, is_full }), None);
    state.base.iter_mut().for_each(|base| base.is_final = false);
    roles::follow_epoch(state, offer.epoch);
    stages::advance(over, now, state)
}

/// Checks the primary's offer of a transfer. Returns whether it needs a full copy.
fn admit(rows: &dyn Rows, state: &mut Replication, offer: &Offer) -> Outcome<bool> {
    if offer.volumes.len() != state.volumes.len()
        || offer.volumes.iter().any(|outline| outline.next_ino > NEXT_INO_MAX)
        || state.point(offer.point).is_some()
    {
        return Err(Errno::EINVAL.into());
    }
    for (&volume, outline) in state.volumes.iter().zip(&offer.volumes) {
        if deletion::volume_in_use(rows, volume)?.is_block() != outline.is_block {
            return Err(Errno::EINVAL.into());
        }
    }
    // The peer's base may be this site's pending point, if the peer completed it and the acknowledgement was lost.
    // Confirm it now.
    offer.base.into_iter().for_each(|base| roles::confirm(state, base, offer.epoch));
    if state.role != Role::Secondary {
        return Err(Errno::EEXIST.into());
    }
    check_settled(rows, &state.volumes)?;
    if offer.base.is_some_and(|base| state.is_at(base)) {
        return Ok(false);
    }
    let has_data = state.base.is_some() || state.incoming.is_none() && has_files(rows, &state.volumes)?;
    if has_data && !state.is_resyncing { Err(Errno::EUCLEAN.into()) } else { Ok(true) }
}

fn has_files(rows: &dyn Rows, volumes: &[VolumeId]) -> Outcome<bool> {
    for &volume in volumes {
        let (row, present) = (deletion::volume_in_use(rows, volume)?, Layered::present(rows, volume)?);
        let is_empty = match row.is_block() {
            true => block::is_blank(&present, volume, &row)?,
            false => numbers_under(&present, &keys::of_inode(volume, kind::DENTRY, Ino::ROOT), 1)?.is_empty(),
        };
        if !is_empty {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `EAGAIN` during a rollback, and while the rows of former mounts still refer to inodes.
pub(super) fn check_settled(rows: &dyn Rows, volumes: &[VolumeId]) -> Outcome<()> {
    for &volume in volumes {
        let closed = numbers_under(rows, &keys::reclaim_class(volume, class::SESSION), 1)?;
        if !closed.is_empty() || rollback::is_running(rows, volume)? {
            return Err(Errno::EAGAIN.into());
        }
    }
    Ok(())
}

/// Puts a volume at the first stage of a transfer whose inode numbers are below `next_ino`.
fn restart(over: &mut Overlay<'_>, id: VolumeId, next_ino: Ino) -> Outcome<()> {
    detach(over, id)?;
    let (mut volume, mut membership) = (deletion::volume_in_use(over, id)?, stored::membership(over, id)?);
    membership.enter(Stage::Suspending);
    membership.staging = volume.next_ino.max(next_ino);
    volume.next_ino = Ino(membership.staging.0 + 1);
    over.put(keys::volume(id), row::value(&volume));
    stored::put_membership(over, id, &membership);
    Ok(())
}

fn set_idle(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    let mut membership = stored::membership(over, volume)?;
    membership.enter(Stage::Idle);
    stored::put_membership(over, volume, &membership);
    detach(over, volume)
}

/// Begins to undo the incoming transfer. Without a base, [`stages::advance`] empties the volumes.
pub(super) fn abort(over: &mut Overlay<'_>, state: &mut Replication) -> Outcome<()> {
    match (state.incoming.take(), &state.base) {
        (None, _) => Ok(()),
        (Some(_), None) => state.volumes.iter().try_for_each(|volume| restart(over, *volume, Ino::ROOT)),
        (Some(_), Some(_)) => {
            state.volumes.iter().try_for_each(|volume| set_idle(over, *volume))?;
            roll_back(over, state)
        }
    }
}

fn roll_back(over: &mut Overlay<'_>, state: &Replication) -> Outcome<()> {
    let mut snapshots = state.base.iter().flat_map(|base| stored::snapshots_of(&state.volumes, base));
    snapshots.try_for_each(|snapshot| rollback::discard_present(over, snapshot))
}

pub(super) fn attach(
    over: &mut Overlay<'_>,
    now: Nanos,
    state: &Replication,
    volume: VolumeId,
    (node, incarnation): (u64, u64),
) -> Outcome<Reply> {
    if !state.volumes.contains(&volume) || stored::membership(over, volume)?.stage != Stage::Importing {
        return Err(Fail::Fenced);
    }
    detach(over, volume)?;
    apply::with(over, now, volume, |tx| sessions::begin(tx, node, incarnation, None, false))
}

/// Closes the session of a transfer. It has no other rows, so nothing needs to be queued for reclaim.
pub(super) fn detach(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    for session in numbers_under(over, &keys::prefix(volume, kind::SESSION), 1)? {
        over.delete(keys::session(volume, SessionId(session)));
    }
    Ok(())
}

pub(super) fn finish(over: &mut Overlay<'_>, state: &mut Replication, id: u64) -> Outcome<()> {
    if state.is_at(id) {
        return Ok(());
    }
    let mut point = state.incoming.take_if(|incoming| incoming.point.id == id).ok_or(Fail::Fenced)?.point;
    for &volume in &state.volumes {
        if stored::membership(over, volume)?.stage != Stage::Imported {
            return Err(Errno::EINVAL.into());
        }
        set_idle(over, volume)?;
    }
    gaps::finish(over, state, id)?;
    point.snapshots =
        stored::take_snapshots(over, point.local_time, &state.volumes, &point.snapshot_name(), true)?;
    (state.base, state.is_resyncing) = (Some(point), false);
    Ok(())
}
