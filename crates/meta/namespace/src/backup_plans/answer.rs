//! Answers a [`PlanQuery`].

use alloc::boxed::Box;
use types::{Errno, VolumeId};

use super::{Member, Plan, PlanAnswer, PlanId, PlanQuery, Point, stored};
use crate::replication::changed::Pair;
use crate::replication::{Outline, export};
use crate::row::volume::Volume;
use crate::rows::Rows;
use crate::snapshots::answer::descendants;
use crate::snapshots::catalog;
use crate::tx::Outcome;
use crate::{SnapshotId, is_volume_name, keys, row};

pub(crate) fn answer(rows: &dyn Rows, query: &PlanQuery) -> Outcome<PlanAnswer> {
    match *query {
        PlanQuery::State(ref id) => {
            let plan = existing(rows, id)?;
            let members = plan.volumes.iter().map(|id| member(rows, &plan, *id)).collect::<Outcome<_>>()?;
            Ok(PlanAnswer::State(Box::new(plan), members))
        }
        PlanQuery::Export { ref plan, volume, from, to, ref cursor, max } => {
            let plan = existing(rows, plan)?;
            let from = from.map(|from| snapshot(&plan, from, volume)).transpose()?.map(|from| from.number);
            let to = snapshot(&plan, to, volume)?;
            if from > Some(to.number) {
                return Err(Errno::EINVAL.into());
            }
            export::page(&Pair::of(rows, from, to)?, cursor, max as usize).map(PlanAnswer::Page)
        }
        PlanQuery::ExportGap { ref plan, volume, point, gap } => {
            let pair = Pair::of(rows, None, snapshot(&existing(rows, plan)?, point, volume)?)?;
            export::page_of_gap(&pair, gap).map(PlanAnswer::Page)
        }
        PlanQuery::All => Ok(PlanAnswer::All(stored::all(rows)?)),
        PlanQuery::OfVolume(volume) => Ok(PlanAnswer::All(stored::of_volume(rows, volume)?)),
        PlanQuery::IsCovered(volume) => is_covered(rows, volume).map(PlanAnswer::IsCovered),
    }
}

fn existing(rows: &dyn Rows, id: &PlanId) -> Outcome<Plan> {
    let plan = if is_volume_name(&id.name) { stored::get(rows, id)? } else { None };
    Ok(plan.ok_or(Errno::ENOENT)?)
}

fn snapshot(plan: &Plan, id: u64, volume: VolumeId) -> Result<SnapshotId, Errno> {
    plan.points()
        .find(|point| point.id == id)
        .and_then(|point| point.snapshot_of(volume))
        .ok_or(Errno::ESTALE)
}

fn member(rows: &dyn Rows, plan: &Plan, id: VolumeId) -> Outcome<Member> {
    let volume = row::get::<Volume>(rows, &keys::volume(id))?.ok_or(Errno::ENOENT)?.info(id);
    let (is_encrypted, is_block) = (volume.options.is_encrypted(), volume.options.is_block());
    let outline = |point: Option<&Point>| -> Outcome<Option<Outline>> {
        let Some(snapshot) = point.and_then(|point| point.snapshot_of(id)) else { return Ok(None) };
        let Volume { name, limit: size, used, next_ino, .. } = catalog::visible(rows, snapshot)?.volume;
        Ok(Some(Outline { name, size, used, next_ino, is_encrypted, is_block }))
    };
    Ok(Member { volume, base: outline(plan.base.as_ref())?, pending: outline(plan.pending.as_ref())? })
}

fn is_covered(rows: &dyn Rows, volume: VolumeId) -> Outcome<bool> {
    if !stored::of_volume(rows, volume)?.is_empty() {
        return Ok(true);
    }
    for clone in descendants(rows, volume)? {
        if !stored::of_volume(rows, clone)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
