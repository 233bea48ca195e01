//! Answers a [`PlacementQuery`].

use alloc::vec::Vec;
use types::{ExtentId, Ino, LayoutId, VolumeId};

use super::{FilePart, PlacementAnswer, PlacementQuery, PlacementState, uses};
use crate::keys::{self, kind};
use crate::row::cluster::Group;
use crate::row::data::{Extent, Map, MapData};
use crate::row::placement::{Closed, OpenLayout, Record};
use crate::rows::{Rows, RowsError};
use crate::tx::live_inode;
use crate::{answer, backups, block, deletion, level, map, packing, restored, row};

/// Reads one record of the placement driver.
///
/// # Errors
/// The row cannot be read.
pub fn placement_record(rows: &dyn Rows, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
    Ok(row::get::<Record>(rows, &keys::record(key))?.map(|record| record.value))
}

pub(crate) fn answer(rows: &dyn Rows, query: &PlacementQuery) -> Result<PlacementAnswer, RowsError> {
    match query {
        PlacementQuery::State => state(rows).map(PlacementAnswer::State),
        PlacementQuery::Layout => open_layout(rows).map(PlacementAnswer::Layout),
        PlacementQuery::Records => {
            let (prefix, mut records) = (keys::prefix(keys::CLUSTER, kind::RECORD), Vec::new());
            row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, record: Record| {
                records.push((key[keys::PREFIX..].to_vec(), record.value));
                true
            })?;
            Ok(PlacementAnswer::Records(records))
        }
        PlacementQuery::Extents { volume, after, look } => extents(rows, *volume, *after, *look as usize),
        PlacementQuery::Parts { volume, from, look } => parts(rows, *volume, *from, *look as usize),
        PlacementQuery::Uses { volume, from, look } => uses::page(rows, *volume, *from, *look as usize, &[]),
        PlacementQuery::DamagedUses { volume, from, look, lost } => {
            uses::page(rows, *volume, *from, *look as usize, lost)
        }
        PlacementQuery::Candidate { extent } => {
            packing::candidates::only(rows, *extent).map(PlacementAnswer::Waste)
        }
        PlacementQuery::Path { volume, ino, snapshot } => {
            uses::path(rows, *volume, *ino, *snapshot).map(PlacementAnswer::Path)
        }
        PlacementQuery::Backups { extents, .. } => {
            backups::holds::backups_holding(rows, extents).map(PlacementAnswer::Backups)
        }
        PlacementQuery::LacksBlockFile { volume } => {
            block::lacks_file(rows, *volume).map(PlacementAnswer::LacksBlockFile)
        }
        PlacementQuery::Waste { volume, cursor, look } => {
            packing::candidates::waste(rows, *volume, cursor, *look as usize).map(PlacementAnswer::Waste)
        }
        PlacementQuery::ChangedVolumes { .. } => {
            Ok(PlacementAnswer::ChangedVolumes(Vec::from([crate::VolumeChanges::default()])))
        }
    }
}

pub(crate) fn open_layout(rows: &dyn Rows) -> Result<LayoutId, RowsError> {
    Ok(row::get::<OpenLayout>(rows, &keys::layout())?.map_or(LayoutId(0), |row| row.layout))
}

fn state(rows: &dyn Rows) -> Result<PlacementState, RowsError> {
    let (prefix, mut closed) = (keys::prefix(keys::CLUSTER, kind::CLOSED), Vec::new());
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, row: Closed| {
        closed.push((keys::group_of(key), row.successor));
        true
    })?;
    let (prefix, mut pinned) = (keys::prefix(keys::CLUSTER, kind::GROUP), Vec::new());
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, row: Group| {
        pinned.extend(row.is_pinned().then(|| keys::group_of(key)));
        true
    })?;
    Ok(PlacementState {
        level: level::feature_level(rows)?,
        restored: restored::row(rows)?.map_or(0, |restored| restored.first_epoch.0),
        groups: answer::groups(rows)?,
        closed,
        disks: answer::disks(rows)?,
        pinned,
    })
}

fn extents(
    rows: &dyn Rows,
    volume: VolumeId,
    after: Option<ExtentId>,
    look: usize,
) -> Result<PlacementAnswer, RowsError> {
    let (mut live, mut seen, mut next) = (Vec::new(), 0, None);
    if deletion::has_data(rows, volume)? {
        let prefix = keys::prefix(volume, kind::EXTENT);
        let from = after
            .map_or(prefix.clone(), |after| keys::with(volume, kind::EXTENT, &[&after.to_bytes(), &[0]]));
        row::scan(rows, &from, &keys::after(&prefix), false, &mut |key, extent: Extent| {
            let id = keys::extent_of(key);
            live.extend(id.filter(|_| extent.is_stored()).map(|id| extent.row(id)));
            seen += 1;
            next = id.filter(|_| seen >= look);
            next.is_none()
        })?;
    }
    Ok(PlacementAnswer::Extents { rows: live, next })
}

fn parts(
    rows: &dyn Rows,
    volume: VolumeId,
    (ino, start): (Ino, u64),
    look: usize,
) -> Result<PlacementAnswer, RowsError> {
    let (mut maps, mut next) = (Vec::new(), None);
    if deletion::has_files(rows, volume)? {
        let end = keys::after(&keys::prefix(volume, kind::MAP));
        row::scan(rows, &keys::map(volume, ino, start), &end, false, &mut |key, row: Map| {
            let at = (keys::map_ino(key), keys::last_u64(key));
            match maps.len() < look.max(1) {
                true => maps.push((at, row)),
                false => next = Some(at),
            }
            next.is_none()
        })?;
    }
    let mut parts = Vec::new();
    for file in maps.chunk_by(|a, b| a.0.0 == b.0.0) {
        let ino = file[0].0.0;
        let Some(inode) = live_inode(rows, volume, ino)? else { continue };
        let tail = map::tail(rows, volume, ino, &inode)?;
        for (_, row) in file.iter().filter(|((_, start), row)| !tail.has(*start, row)) {
            let MapData::Extent { id, .. } = row.data else { continue };
            parts.extend(packing::holder_row(rows, id)?.map(|extent| FilePart { ino, len: row.len, extent }));
        }
    }
    Ok(PlacementAnswer::Parts { parts, next })
}
