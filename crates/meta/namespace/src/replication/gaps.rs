//! Gaps: the ranges of a secondary's files that the primary could not read.
//!
//! A gap maps to a placeholder, an ordinary extent that cannot be decoded. Reads of it fail as they do at the primary, and snapshots,
//! clones and copies need no special case.
//!
//! Extents do not know their files, so an index lists the gaps. Its entries are only hints, and have no versions: each is checked
//! against the file before it is reported. An entry is stale once neither the present files nor a recovery point have its gap,
//! because undoing a transfer or a resync returns to a recovery point. `Reclaim` sweeps the index for stale entries whenever the
//! base or the role has changed, and empties it after the replication is deleted.
//!
//! A transfer that adds a gap may replace the last good version of a file. The previous base is then kept as an ordinary snapshot.

use alloc::format;
use alloc::vec::Vec;
use types::{Errno, Feature, Ino, VolumeId};

use super::stored::{self, snapshots_of};
use super::{Gap, Replication};
use crate::answer::segments;
use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::row::inode::Inode;
use crate::rows::{Rows, RowsError};
use crate::snapshots::layered::Layered;
use crate::snapshots::{catalog, rollback};
use crate::tx::{Outcome, Tx};
use crate::{row, snapshots};

/// The most entries of the index that a query reads.
pub const GAPS_MAX: usize = 1_024;

/// How the names of the kept snapshots begin.
pub const KEPT_PREFIX: &str = "before-damage-";

/// A volume keeps no further snapshot while it has this many. A failing disk may add gaps in every round.
const KEPT_MAX: usize = 16;

/// The most map rows that are searched for one gap.
const SEGMENTS_MAX: usize = 1_024;

/// The first byte of the index's keys in the ledger. Two-way replication uses lower ones.
const INDEX: u8 = 16;

/// The ledger's key of the last point that has added a gap.
const LAST_POINT: u8 = 17;

/// The ledger's key of the position of a running sweep.
const SWEEP: u8 = 18;

/// The most entries that one step of a sweep checks. Each is looked up in the present files and in three points.
const SWEPT_MAX: usize = GAPS_MAX / 4;

fn key(volume: VolumeId, ino: Ino, offset: u64) -> Vec<u8> {
    keys::with(volume, kind::LEDGER, &[&[INDEX], &ino.0.to_be_bytes(), &offset.to_be_bytes()])
}

fn last_point_key(volume: VolumeId) -> Vec<u8> {
    keys::with(volume, kind::LEDGER, &[&[LAST_POINT]])
}

fn sweep_key(volume: VolumeId) -> Vec<u8> {
    keys::with(volume, kind::LEDGER, &[&[SWEEP]])
}

/// Stores the inode and the offset at which the sweep continues. Every value of the ledger is a byte string.
fn put_sweep(over: &mut Overlay<'_>, volume: VolumeId, ino: Ino, offset: u64) {
    over.put(sweep_key(volume), row::value(&[ino.0.to_le_bytes(), offset.to_le_bytes()].concat()));
}

fn length(value: &[u8]) -> u32 {
    value.try_into().map_or(0, u32::from_le_bytes)
}

/// Enters a gap that the transfer of `point` has written.
pub(super) fn note(tx: &mut Tx<'_, '_>, point: u64, gap: Gap) -> Outcome<()> {
    if has_feature(tx.over, Feature::ReplicationGaps)? {
        let key = key(tx.id, gap.ino, gap.offset);
        let len = tx.get::<Vec<u8>>(&key)?.map_or(0, |known| length(&known)).max(gap.len);
        tx.put(key, &len.to_le_bytes().to_vec());
        tx.put(last_point_key(tx.id), &point.to_le_bytes().to_vec());
    }
    Ok(())
}

/// Up to `max` entries of the index, from an inode and an offset on.
fn entries(rows: &dyn Rows, volume: VolumeId, from: (Ino, u64), max: usize) -> Result<Vec<Gap>, RowsError> {
    let (end, mut found) = (keys::with(volume, kind::LEDGER, &[&[INDEX + 1]]), Vec::new());
    row::scan(rows, &key(volume, from.0, from.1), &end, false, &mut |key, value: Vec<u8>| {
        let ino = Ino(keys::last_u64(&key[..key.len() - size_of::<u64>()]));
        found.push(Gap { ino, offset: keys::last_u64(key), len: length(&value) });
        found.len() < max
    })?;
    Ok(found)
}

/// Whether a file of `view` has a placeholder in this range.
fn is_open(view: &dyn Rows, volume: VolumeId, gap: Gap) -> Outcome<bool> {
    let inode = row::get::<Inode>(view, &keys::inode(volume, gap.ino))?;
    let Some(inode) = inode.filter(|inode| inode.nlink > 0 && inode.may_have_map()) else { return Ok(false) };
    let found = segments(view, volume, gap.ino, &inode, gap.range(), SEGMENTS_MAX)?;
    Ok(found.iter().any(|segment| segment.data.is_some_and(|(extent, _)| extent.codec.is_placeholder())))
}

/// Gaps, and the position of the next entry of the index.
type Listed = (Vec<Gap>, Option<(Ino, u64)>);

/// The gaps that `view` has among the next `max` entries of the index.
pub(super) fn list(
    rows: &dyn Rows,
    view: &dyn Rows,
    volume: VolumeId,
    from: (Ino, u64),
    max: usize,
) -> Outcome<Listed> {
    let (max, mut open) = (max.clamp(1, GAPS_MAX), Vec::new());
    let found = entries(rows, volume, from, max + 1)?;
    for &gap in found.iter().take(max) {
        if is_open(view, volume, gap)? {
            open.push(gap);
        }
    }
    Ok((open, found.get(max).map(|next| (next.ino, next.offset))))
}

/// Called when all of `point` is imported, before it becomes the base.
pub(super) fn finish(over: &mut Overlay<'_>, state: &Replication, point: u64) -> Outcome<()> {
    let mut has_new_gap = false;
    for &volume in &state.volumes {
        let last = row::get::<Vec<u8>>(over, &last_point_key(volume))?;
        has_new_gap |= last.is_some_and(|last| last == point.to_le_bytes());
    }
    let Some(base) = state.base.as_ref().filter(|_| has_new_gap) else { return Ok(()) };
    let name = format!("{KEPT_PREFIX}{:016x}", base.id).into_bytes();
    for id in snapshots_of(&state.volumes, base) {
        let mut kept = catalog::snapshots(over, id.volume)?;
        kept.retain(|(_, snapshot)| !snapshot.is_deleted && is_kept(&snapshot.name));
        if kept.len() < KEPT_MAX && kept.iter().all(|(_, snapshot)| snapshot.name != name) {
            let mut snapshot: row::snapshot::Snapshot =
                row::get(over, &snapshots::keys::snapshot(id))?.ok_or(Errno::ESTALE)?;
            snapshot.name.clone_from(&name);
            catalog::store(over, id, &snapshot)?;
        }
    }
    Ok(())
}

/// Starts a sweep in each volume that has entries. A running one continues, so that frequent rounds cannot keep it from
/// its end, unless this is the last sweep because the replication is deleted.
pub(super) fn begin_sweep(over: &mut Overlay<'_>, volumes: &[VolumeId], is_last: bool) -> Outcome<()> {
    for &volume in volumes {
        if is_last && over.get(&last_point_key(volume))?.is_some() {
            over.delete(last_point_key(volume));
        }
        if (is_last || !is_sweeping(over, volume)?) && !entries(over, volume, (Ino(0), 0), 1)?.is_empty() {
            put_sweep(over, volume, Ino(0), 0);
        }
    }
    Ok(())
}

pub(crate) fn is_sweeping(rows: &dyn Rows, volume: VolumeId) -> Result<bool, RowsError> {
    Ok(rows.get(&sweep_key(volume))?.is_some())
}

/// Deletes the stale entries among the next `steps`, if a sweep is running. Returns whether it needs another step.
pub(crate) fn sweep(over: &mut Overlay<'_>, volume: VolumeId, steps: u32) -> Outcome<bool> {
    let Some(position) = row::get::<Vec<u8>>(over, &sweep_key(volume))? else { return Ok(false) };
    // The present files are inconsistent until a rollback has ended.
    if rollback::is_running(over, volume)? {
        return Ok(true);
    }
    let number =
        |at: usize| position.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |n| u64::from_le_bytes(*n));
    let max = (steps as usize).clamp(1, SWEPT_MAX);
    let mut found = entries(over, volume, (Ino(number(0)), number(8)), max + 1)?;
    let next = if found.len() > max { found.pop() } else { None };
    for gap in stale_among(over, volume, found)? {
        over.delete(key(volume, gap.ino, gap.offset));
    }
    match next {
        Some(next) => put_sweep(over, volume, next.ino, next.offset),
        None => over.delete(sweep_key(volume)),
    }
    Ok(next.is_some())
}

/// The entries that can be deleted. That is all of them if the volume is not replicated.
fn stale_among(rows: &dyn Rows, volume: VolumeId, entries: Vec<Gap>) -> Outcome<Vec<Gap>> {
    if !stored::is_replicated(rows, volume)? {
        return Ok(entries);
    }
    let mut views = Vec::from([Layered::present(rows, volume)?]);
    for number in stored::held_snapshots(rows, volume)? {
        views.push(Layered::at(rows, volume, &catalog::known_lineage(rows, volume)?, number)?);
    }
    let mut stale = Vec::new();
    for gap in entries {
        let mut is_needed = false;
        for view in &views {
            is_needed = is_needed || is_open(view, volume, gap)?;
        }
        stale.extend((!is_needed).then_some(gap));
    }
    Ok(stale)
}

/// Whether a snapshot outlasts the point that it was taken for.
pub(super) fn is_kept(name: &[u8]) -> bool {
    name.starts_with(KEPT_PREFIX.as_bytes())
}
