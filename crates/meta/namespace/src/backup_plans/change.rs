//! Applies a [`PlanChange`].

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use types::{Errno, Feature, Nanos, VolumeId};

use super::{Action, NOTE_MAX, PLANS_PER_VOLUME_MAX, Plan, PlanChange, PlanId, Point, stored};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::rows::Rows;
use crate::snapshots::trash;
use crate::tx::{Fail, Outcome};
use crate::{GROUP_VOLUMES_MAX, SnapshotId, deletion, is_volume_name, replication};

pub(crate) fn apply(over: &mut Overlay<'_>, now: Nanos, change: &PlanChange) -> Outcome<()> {
    let PlanChange { plan: id, action } = change;
    if !has_feature(over, Feature::VolumeBackups)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if !is_volume_name(&id.name) {
        return Err(Errno::EINVAL.into());
    }
    let before = match (stored::get(over, id)?, action) {
        (Some(known), _) => known,
        (None, Action::Set(_) | Action::Delete) => Plan::default(),
        (None, _) => return Err(Errno::ENOENT.into()),
    };
    let mut plan = before.clone();
    match action {
        Action::Set(volumes) => plan.volumes = admit(over, id, volumes)?,
        Action::Reset => (plan.base, plan.pending) = (None, None),
        Action::Delete => plan.volumes.clear(),
        Action::Snapshot { point, is_flushed } => snapshot(over, now, &mut plan, *point, *is_flushed)?,
        Action::StartSeries { old, new } => start_series(&mut plan, old, new)?,
        Action::Record { series, point, old, new } => record(&mut plan, series, *point, old, new)?,
        Action::Confirm { point, manifest } => confirm(&mut plan, *point, manifest)?,
        Action::Abandon(id) => _ = plan.pending.take_if(|point| point.id == *id),
    }
    stored::replace(over, id, &before, plan)
}

/// Checks a plan's new volumes, and returns those that still have files.
fn admit(rows: &dyn Rows, id: &PlanId, volumes: &[VolumeId]) -> Outcome<Vec<VolumeId>> {
    let distinct: BTreeSet<&VolumeId> = volumes.iter().collect();
    if distinct.len() != volumes.len() || !(1..=GROUP_VOLUMES_MAX).contains(&volumes.len()) {
        return Err(Errno::EINVAL.into());
    }
    let mut admitted = Vec::new();
    for &volume in volumes {
        if stored::of_volume(rows, volume)?.iter().filter(|other| *other != id).count()
            >= PLANS_PER_VOLUME_MAX
        {
            return Err(Errno::E2BIG.into());
        }
        admitted.extend(deletion::has_files(rows, volume)?.then_some(volume));
    }
    if admitted.is_empty() { Err(Errno::ENOENT.into()) } else { Ok(admitted) }
}

fn snapshot(over: &mut Overlay<'_>, time: Nanos, plan: &mut Plan, id: u64, is_flushed: bool) -> Outcome<()> {
    if plan.pending.is_some() || plan.base.as_ref().is_some_and(|base| base.id == id) {
        return Ok(());
    }
    let mut volumes = Vec::new();
    for &volume in &plan.volumes {
        if replication::stored::is_unfilled(over, volume)? {
            return Err(Errno::EBUSY.into());
        }
        volumes.extend(trash::get(over, volume)?.is_none().then_some(volume));
    }
    if volumes.is_empty() {
        return Err(Errno::ENODATA.into());
    }
    let mut point = Point { id, time, is_flushed, snapshots: Vec::new(), manifest: Vec::new() };
    let numbers =
        replication::stored::take_snapshots(over, time, &volumes, &point.snapshot_name(), is_flushed)?;
    point.snapshots =
        volumes.iter().zip(numbers).map(|(&volume, number)| SnapshotId { volume, number }).collect();
    plan.pending = Some(point);
    Ok(())
}

fn start_series(plan: &mut Plan, old: &[u8], new: &[u8]) -> Outcome<()> {
    check_note(new)?;
    if plan.series == new {
        return Ok(());
    }
    expect(plan.series == old)?;
    (plan.series, plan.manifest, plan.base) = (new.to_vec(), Vec::new(), None);
    plan.pending.iter_mut().for_each(|point| point.manifest.clear());
    Ok(())
}

fn record(plan: &mut Plan, series: &[u8], id: u64, old: &[u8], new: &[u8]) -> Outcome<()> {
    check_note(new)?;
    expect(plan.series == series && (plan.manifest == old || plan.manifest == new))?;
    expect(plan.points().any(|point| point.id == id))?;
    plan.manifest = new.to_vec();
    if let Some(pending) = plan.pending.as_mut().filter(|point| point.id == id) {
        pending.manifest = new.to_vec();
    }
    Ok(())
}

fn confirm(plan: &mut Plan, id: u64, manifest: &[u8]) -> Outcome<()> {
    check_note(manifest)?;
    if plan.base.as_ref().is_some_and(|base| base.id == id && base.manifest == manifest) {
        return Ok(());
    }
    expect(plan.manifest == manifest)?;
    // The base must be exactly what its manifest contains, because the next backup adds only the difference from it.
    let is_of_pending = plan.pending.as_ref().is_some_and(|point| point.manifest == manifest);
    if is_of_pending {
        plan.base = plan.pending.take();
    }
    let base = plan.base.as_mut().filter(|base| base.id == id).ok_or(Fail::Fenced)?;
    base.manifest = manifest.to_vec();
    Ok(())
}

fn check_note(note: &[u8]) -> Result<(), Errno> {
    if (1..=NOTE_MAX).contains(&note.len()) { Ok(()) } else { Err(Errno::EINVAL) }
}

fn expect(holds: bool) -> Outcome<()> {
    if holds { Ok(()) } else { Err(Fail::Fenced) }
}
