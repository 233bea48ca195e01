//! Answers a [`SnapshotQuery`].

use alloc::vec::Vec;
use types::{Errno, SessionId, VolumeId};

use super::keys::{self, entry};
use super::{Catalog, SnapshotAnswer, SnapshotInfo, SnapshotQuery, catalog, diff, held, layered, trash};
use crate::keys::kind;
use crate::query::SessionInfo;
use crate::row::session::Session;
use crate::row::snapshot::{Inheritance, Snapshot};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;
use crate::{cluster, row};

pub(crate) fn answer(rows: &dyn Rows, query: &SnapshotQuery) -> Outcome<SnapshotAnswer> {
    match query {
        SnapshotQuery::Catalog(volume) => describe(rows, *volume).map(SnapshotAnswer::Catalog),
        SnapshotQuery::Changes { from, to, cursor, look } => {
            diff::page(rows, *from, *to, cursor, *look as usize)
        }
        SnapshotQuery::DeletedPaths(volume) => {
            super::deleted_paths::list(rows, *volume).map(SnapshotAnswer::DeletedPaths)
        }
        SnapshotQuery::HasDataChanged(since) => {
            let numbers = (since.number, layered::PRESENT);
            let page = super::index::page(rows, since.volume, &[kind::MAP], numbers, &[], 1)?;
            Ok(SnapshotAnswer::HasDataChanged(!page.entries.is_empty()))
        }
        SnapshotQuery::Replication(query) => {
            crate::replication::answer::answer(rows, query).map(SnapshotAnswer::Replication)
        }
        SnapshotQuery::BackupPlan(query) => {
            crate::backup_plans::answer::answer(rows, query).map(SnapshotAnswer::BackupPlan)
        }
        SnapshotQuery::TwoWay(volume, query) => {
            crate::two_way::answer::answer(rows, *volume, query).map(SnapshotAnswer::TwoWay)
        }
        SnapshotQuery::Held { volume, cursor, look } => {
            Ok(held::page(rows, *volume, cursor, *look as usize)?)
        }
        SnapshotQuery::CloneSession { volume, node } => {
            Ok(SnapshotAnswer::CloneSession(clone_session(rows, *volume, *node)?))
        }
    }
}

pub(crate) fn describe(rows: &dyn Rows, volume: VolumeId) -> Outcome<Catalog> {
    rows.get(&crate::keys::volume(volume))?.ok_or(Errno::ENOENT)?;
    let retention = row::get(rows, &keys::catalog(volume, entry::RETENTION))?.unwrap_or_default();
    let plain = Catalog { retention, trashed: trash::get(rows, volume)?, ..Catalog::default() };
    let Some(lineage) = catalog::lineage(rows, volume)? else { return Ok(plain) };
    let info = |(number, Snapshot { name, time, is_flushed, is_deleted, clones, volume, .. })| SnapshotInfo {
        number,
        name,
        time,
        is_flushed,
        is_deleted,
        clones,
        size: volume.limit,
        used: volume.used,
        inodes: volume.inodes,
    };
    Ok(Catalog {
        snapshots: catalog::snapshots(rows, volume)?.into_iter().map(info).collect(),
        source: lineage.source,
        depth: layered::origins(rows, &lineage)?.len() as u32,
        is_flattening: matches!(lineage.inheritance, Inheritance::Copying(_) | Inheritance::Sweeping(_)),
        is_rolling_back: lineage.rollback.is_some(),
        is_pruning: catalog::pruning(rows, volume)?.is_some(),
        ancestors: lineage.ancestors,
        ..plain
    })
}

fn clone_session(rows: &dyn Rows, volume: VolumeId, node: u64) -> Result<Option<SessionInfo>, RowsError> {
    let mut found = None;
    for clone in descendants(rows, volume)? {
        let prefix = crate::keys::prefix(clone, kind::SESSION);
        row::scan(rows, &prefix, &crate::keys::after(&prefix), false, &mut |key, session: Session| {
            found =
                (session.node == node).then(|| session.info(clone, SessionId(crate::keys::last_u64(key))));
            found.is_none()
        })?;
        if found.is_some() {
            break;
        }
    }
    Ok(found)
}

/// The volumes that may share the extents of this one.
pub(crate) fn descendants(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<VolumeId>, RowsError> {
    let mut found = Vec::new();
    for other in cluster::volumes(rows)?.into_iter().filter(|other| *other > volume) {
        let is_descendant =
            catalog::lineage(rows, other)?.is_some_and(|lineage| lineage.ancestors.contains(&volume));
        found.extend(is_descendant.then_some(other));
    }
    Ok(found)
}
