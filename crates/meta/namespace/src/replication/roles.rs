//! Applies a [`ReplicationChange`]. This file handles changes of role, and the primary's side of a transfer.

use alloc::vec::Vec;
use types::{Errno, Ino, Nanos, VolumeId};

use super::stored::{self, Membership};
use super::{
    Action, Point, Replication, ReplicationChange, Role, Stage, gaps, import, restore, stages, transfer,
};
use crate::overlay::Overlay;
use crate::rows::Rows;
use crate::snapshots::change::has_snapshot;
use crate::tx::Outcome;
use crate::{GROUP_VOLUMES_MAX, Reply, deletion, is_volume_name, row};

/// The highest epoch that a peer can impose, which leaves room for all later promotions.
const PEER_EPOCH_MAX: u64 = u32::MAX as u64;

pub(crate) fn apply(over: &mut Overlay<'_>, now: Nanos, change: &ReplicationChange) -> Outcome<Reply> {
    let ReplicationChange { name, volumes, action } = change;
    if !is_volume_name(name) {
        return Err(Errno::EINVAL.into());
    }
    let before = match (row::get::<Replication>(over, &stored::key(name))?, action) {
        (Some(known), _) if known.volumes == *volumes => known,
        (Some(_), Action::Create(_)) => return Err(Errno::EEXIST.into()),
        (None, Action::Create(role)) => return create(over, name, volumes, *role),
        _ => return Err(Errno::ENOENT.into()),
    };
    let mut state = before.clone();
    let reply = act(over, now, &mut state, action)?;
    let is_deleted = state.is_deleting && state.role == Role::Primary;
    stored::replace(over, name, &before, (!is_deleted).then_some(&state))?;
    if is_deleted || state.role != before.role || state.base != before.base {
        gaps::begin_sweep(over, volumes, is_deleted)?;
    }
    Ok(reply)
}

fn act(over: &mut Overlay<'_>, now: Nanos, state: &mut Replication, action: &Action) -> Outcome<Reply> {
    match *action {
        Action::Create(_) => {}
        Action::Delete => {
            state.is_deleting = true;
            return take_over(over, now, state);
        }
        Action::Demote => demote(over, state)?,
        Action::Promote(epoch) => {
            check_promotion(state, epoch)?;
            return take_over(over, now, state);
        }
        Action::Resync(epoch) => return resync(over, now, state, epoch),
        Action::Advance => return stages::advance(over, now, state),
        Action::Snapshot { point, is_flushed } => snapshot(over, now, state, point, is_flushed)?,
        Action::Confirm { point, epoch } => confirm(state, point, epoch),
        Action::Abandon(id) => _ = state.pending.take_if(|point| point.id == id),
        Action::Pin(None) => state.pinned = None,
        Action::Pin(Some(id)) => state.pinned = Some(state.point(id).ok_or(Errno::ESTALE)?.clone()),
        Action::Begin(ref offer) => return transfer::begin(over, now, state, offer),
        Action::Attach { volume, node, incarnation } => {
            return transfer::attach(over, now, state, volume, (node, incarnation));
        }
        Action::Import(ref page) => import::apply(over, now, state, page)?,
        Action::Finish(point) => transfer::finish(over, state, point)?,
        Action::Rename(ref name) => restore::rename(over, state, name)?,
    }
    Ok(Reply::Done)
}

fn create(over: &mut Overlay<'_>, name: &[u8], volumes: &[VolumeId], role: Role) -> Outcome<Reply> {
    if !(1..=GROUP_VOLUMES_MAX).contains(&volumes.len()) || !matches!(role, Role::Primary | Role::Secondary) {
        return Err(Errno::EINVAL.into());
    }
    let membership =
        Membership { replication: name.to_vec(), stage: Stage::Idle, staging: Ino(0), cursor: Vec::new() };
    for &volume in volumes {
        if deletion::volume_in_use(over, volume)?.is_read_only() {
            return Err(Errno::EROFS.into());
        }
        if stored::is_replicated(over, volume)? || crate::two_way::is_two_way(over, volume)? {
            return Err(Errno::EEXIST.into());
        }
        stored::put_membership(over, volume, &membership);
    }
    if role == Role::Secondary {
        check_idle(over, volumes)?;
    }
    let state = Replication {
        role,
        epoch: 1,
        volumes: volumes.to_vec(),
        base: None,
        pending: None,
        pinned: None,
        incoming: None,
        is_resyncing: false,
        is_deleting: false,
    };
    over.put(stored::key(name), row::value(&state));
    Ok(Reply::Done)
}

fn check_idle(rows: &dyn Rows, volumes: &[VolumeId]) -> Outcome<()> {
    volumes.iter().try_for_each(|volume| deletion::check_idle(rows, *volume))
}

fn demote(rows: &dyn Rows, state: &mut Replication) -> Outcome<()> {
    match state.role {
        Role::Primary => check_idle(rows, &state.volumes).map(|()| state.role = Role::Demoting),
        Role::Promoting => Err(Errno::EBUSY.into()),
        Role::Demoting | Role::Secondary => Ok(()),
    }
}

fn check_promotion(state: &Replication, forced_in: Option<u64>) -> Result<(), Errno> {
    let is_safe = match state.role {
        Role::Primary | Role::Promoting => return Ok(()),
        Role::Secondary => state.base.as_ref().ok_or(Errno::ENODATA)?.is_final,
        // Once the final recovery point exists, the peer may have received it and been promoted.
        Role::Demoting => state.pending.as_ref().is_none_or(|point| !point.is_final),
    };
    match forced_in {
        Some(epoch) if epoch != state.epoch => Err(Errno::ESTALE),
        None if !is_safe => Err(Errno::EPERM),
        _ => Ok(()),
    }
}

/// Starts or continues this site's promotion, which makes its volumes mountable.
fn take_over(over: &mut Overlay<'_>, now: Nanos, state: &mut Replication) -> Outcome<Reply> {
    if matches!(state.role, Role::Secondary | Role::Demoting) {
        transfer::abort(over, state)?;
        enter_epoch(state, Role::Promoting);
        state.is_resyncing = false;
    }
    stages::advance(over, now, state)
}

fn enter_epoch(state: &mut Replication, role: Role) {
    (state.role, state.epoch) = (role, state.epoch + 1);
    [&mut state.base, &mut state.pending].into_iter().flatten().for_each(|point| point.is_final = false);
}

pub(super) fn follow_epoch(state: &mut Replication, of_peer: u64) {
    state.epoch = state.epoch.max(of_peer.min(PEER_EPOCH_MAX));
}

fn resync(over: &mut Overlay<'_>, now: Nanos, state: &mut Replication, epoch: u64) -> Outcome<Reply> {
    let name = Replication::diverged_name(epoch);
    if epoch != state.epoch {
        let has_run = state.role == Role::Secondary && has_snapshot(over, state.volumes[0], name.as_bytes())?;
        return if has_run { Ok(Reply::Done) } else { Err(Errno::ESTALE.into()) };
    }
    match state.role {
        Role::Secondary if state.incoming.is_some() => {
            state.base.as_ref().ok_or(Errno::ENODATA)?;
            return transfer::abort(over, state).map(|()| Reply::Left(1));
        }
        Role::Secondary => transfer::check_settled(over, &state.volumes)?,
        Role::Promoting => return Err(Errno::EBUSY.into()),
        Role::Primary | Role::Demoting => check_idle(over, &state.volumes)?,
    }
    stored::take_snapshots(over, now, &state.volumes, &name, true)?;
    enter_epoch(state, Role::Secondary);
    state.is_resyncing = true;
    Ok(Reply::Done)
}

fn snapshot(
    over: &mut Overlay<'_>,
    now: Nanos,
    state: &mut Replication,
    id: u64,
    is_flushed: bool,
) -> Outcome<()> {
    if matches!(state.role, Role::Primary | Role::Demoting) && state.pending.is_none() && !state.is_at(id) {
        let is_final = state.role == Role::Demoting;
        let mut point = Point { id, time: now, local_time: now, is_final, snapshots: Vec::new() };
        point.snapshots =
            stored::take_snapshots(over, now, &state.volumes, &point.snapshot_name(), is_flushed)?;
        state.pending = Some(point);
    }
    Ok(())
}

pub(super) fn confirm(state: &mut Replication, id: u64, peer_epoch: u64) {
    if let Some(point) = state.pending.take_if(|point| point.id == id) {
        if point.is_final {
            state.role = Role::Secondary;
        }
        // Clear the flag here: only the receiver of a final recovery point may be promoted without force.
        state.base = Some(Point { is_final: false, ..point });
        follow_epoch(state, peer_epoch);
    }
}
