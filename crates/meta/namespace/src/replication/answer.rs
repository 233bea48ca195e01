//! Answers a [`ReplicationQuery`].

use alloc::boxed::Box;
use alloc::vec::Vec;
use types::{Errno, VolumeId};

use super::changed::Pair;
use super::{Member, Outline, Replication, ReplicationAnswer, ReplicationQuery, Role, export, gaps, stored};
use crate::rows::Rows;
use crate::snapshots::answer::descendants;
use crate::snapshots::layered::Layered;
use crate::snapshots::{SnapshotId, catalog};
use crate::tx::Outcome;
use crate::{deletion, is_volume_name, row};

pub(crate) fn answer(rows: &dyn Rows, query: &ReplicationQuery) -> Outcome<ReplicationAnswer> {
    match *query {
        ReplicationQuery::State(ref name) if !is_volume_name(name) => Err(Errno::ENOENT.into()),
        ReplicationQuery::State(ref name) => {
            let state: Replication = row::get(rows, &stored::key(name))?.ok_or(Errno::ENOENT)?;
            let members = state.volumes.iter().map(|id| member(rows, &state, *id)).collect::<Outcome<_>>()?;
            Ok(ReplicationAnswer::State(Box::new(state), members))
        }
        ReplicationQuery::Export { volume, from, to, ref cursor, max } => {
            let state = stored::of_volume(rows, volume)?.ok_or(Errno::ENOENT)?;
            let from = from.map(|from| snapshot(&state, from, volume)).transpose()?;
            let pair = Pair::of(rows, from.map(|from| from.number), snapshot(&state, to, volume)?)?;
            export::page(&pair, cursor, max as usize).map(ReplicationAnswer::Page)
        }
        ReplicationQuery::ExportGap { volume, point, gap } => {
            let state = stored::of_volume(rows, volume)?.ok_or(Errno::ENOENT)?;
            let pair = Pair::of(rows, None, snapshot(&state, point, volume)?)?;
            export::page_of_gap(&pair, gap).map(ReplicationAnswer::Page)
        }
        ReplicationQuery::Gaps { volume, from, max } => {
            let state = stored::of_volume(rows, volume)?.ok_or(Errno::ENOENT)?;
            let view = match (state.role, &state.base) {
                (Role::Primary | Role::Demoting, _) => Layered::present(rows, volume)?,
                (_, Some(base)) => Pair::of(rows, None, snapshot(&state, base.id, volume)?)?.new,
                (_, None) => return Ok(ReplicationAnswer::Gaps(Vec::new(), None)),
            };
            let (gaps, next) = gaps::list(rows, &view, volume, from, max as usize)?;
            Ok(ReplicationAnswer::Gaps(gaps, next))
        }
        ReplicationQuery::LastComplete(volume) => {
            let state = stored::of_volume(rows, volume)?.filter(|state| state.role == Role::Secondary);
            let base = state.and_then(|state| snapshot(&state, state.base.as_ref()?.id, volume).ok());
            Ok(ReplicationAnswer::LastComplete(base))
        }
        ReplicationQuery::IsReadable(volume) => is_readable(rows, volume).map(ReplicationAnswer::IsReadable),
    }
}

fn snapshot(state: &Replication, point: u64, volume: VolumeId) -> Result<SnapshotId, Errno> {
    let point = state.point(point).ok_or(Errno::ESTALE)?;
    stored::snapshots_of(&state.volumes, point).find(|id| id.volume == volume).ok_or(Errno::ESTALE)
}

fn member(rows: &dyn Rows, state: &Replication, id: VolumeId) -> Outcome<Member> {
    let (row, membership) = (deletion::volume_in_use(rows, id)?, stored::membership(rows, id)?);
    let (size, volume) = (row.limit, row.info(id));
    let outline = |point| -> Outcome<Outline> {
        let then = catalog::visible(rows, snapshot(state, point, id)?)?.volume;
        let (is_encrypted, is_block) = (volume.options.is_encrypted(), volume.options.is_block());
        Ok(Outline {
            name: then.name,
            size,
            used: then.used,
            next_ino: then.next_ino,
            is_encrypted,
            is_block,
        })
    };
    let pending = state.pending.as_ref().map(|point| outline(point.id)).transpose()?;
    Ok(Member { volume, size, pending, stage: membership.stage, cursor: membership.cursor })
}

fn is_readable(rows: &dyn Rows, volume: VolumeId) -> Outcome<bool> {
    if stored::is_replicated(rows, volume)? || crate::two_way::is_two_way(rows, volume)? {
        return Ok(true);
    }
    for clone in descendants(rows, volume)? {
        if stored::is_replicated(rows, clone)? || crate::two_way::is_two_way(rows, clone)? {
            return Ok(true);
        }
    }
    Ok(false)
}
