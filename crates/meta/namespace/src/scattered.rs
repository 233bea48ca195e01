//! Finds candidates for compaction: file ranges that are spread over too many extents, or over mostly dead ones.
//!
//! The query scans map rows in key order, and groups them into *windows*: the rows that start in one aligned 1 MiB of a
//! file. A window is what compaction would rewrite into one extent. It is rated by three figures:
//!
//! - The map rows that a rewrite would save, by joining adjacent ones.
//! - The wasted space: the window's share of the dead bytes and the headers of its extents.
//! - The space that a rewrite would free immediately, from extents that only this window uses.
//!
//! A rewrite can also cost space. Data that a snapshot or a clone's source shares would be stored twice, and data that
//! is only in the bucket would return to the disks. Those bytes are subtracted from the waste, and if they exceed it,
//! no saved rows are reported either. The snapshots of replications and backup plans are ignored here: one of them
//! always exists, but each is replaced by the next. A plan's may stay for days, so what it holds is never reported as
//! freed immediately.
//!
//! The tier `s3-only` sends rewritten data back to the bucket, where a block volume's small overwrites leave many mostly
//! dead extents. Their dead bytes count as waste if that is worth their download; see [`Offloaded`].
//!
//! Once the leader repacks a volume, it frees the dead bytes on the disks, and they are no waste here. A rewrite then only joins rows,
//! and only those that no snapshot shares.
//!
//! The figures are only advice. `rewrite` checks again that the rows are unchanged when the compaction commits.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{BLOCK, EXTENT_MAX, ExtentId, Ino, Tier, VolumeId};

use crate::backups::{self, holds::may_name, rows::Totals};
use crate::keys::{self, kind};
use crate::map;
use crate::packing;
use crate::query::{Answer, FragmentedWindow};
use crate::replication::stored;
use crate::row;
use crate::row::data::{Extent, Map, MapData};
use crate::row::snapshot::Lineage;
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::snapshots::catalog;
use crate::tx::{Outcome, live_inode};

/// The most map rows that one query examines, whatever it requests.
const LOOK_MAX: usize = 16_384;

/// Replications and backups send compacted data again, so their volumes tolerate this many times more map rows before
/// compaction.
const EXPORTED_ROWS: u32 = 8;

/// The most bytes that compaction reads from the bucket for each byte that it frees there.
const DOWNLOAD_FACTOR: u64 = 32;

/// What applies to all windows of a volume.
struct Context {
    volume: VolumeId,
    /// See [`lasting_lineage`].
    lineage: Option<Lineage>,
    newest_planned: Option<u64>,
    backups: Totals,
    /// Whether data that is only in the bucket may be compacted.
    compacts_bucket: bool,
    is_repacked: bool,
}

/// A window's extents that are only in the bucket.
#[derive(Default)]
struct Offloaded {
    /// The window's bytes in them.
    used: u64,
    /// The window's share of their dead bytes.
    dead: u64,
    /// Their total size. A read from the bucket always fetches a whole extent.
    download: u64,
}

impl Offloaded {
    /// Whether a rewrite would at least halve the space of a window of `bytes`, at a bounded cost. It frees no disk space, so
    /// the rule does not depend on how full the disks are.
    fn is_worth_rewriting(&self, bytes: u64) -> bool {
        self.dead >= bytes && self.download <= self.dead.saturating_mul(DOWNLOAD_FACTOR)
    }
}

/// Rates the 1 MiB windows in up to `look` map rows from `from` on. Windows are independent, so a scan can stop after
/// any of them. A window with more than `look` rows is reported in parts.
pub(crate) fn scattered(rows: &dyn Rows, volume: VolumeId, from: (Ino, u64), look: usize) -> Outcome<Answer> {
    let settings = row::get::<Volume>(rows, &keys::volume(volume))?;
    if settings.as_ref().is_some_and(Volume::is_read_only) {
        return Ok(Answer::Scattered { windows: Vec::new(), next: None });
    }
    let look = look.clamp(1, LOOK_MAX);
    let found = some_rows(rows, volume, from, look)?;
    let planned = crate::backup_plans::stored::held_snapshots(rows, volume)?;
    let options = settings.and_then(|settings| settings.options.0);
    let compacts_bucket = options.is_some_and(|options| options.is_block() && options.tier == Tier::S3Only);
    let is_repacked = packing::rows::if_begun(rows, volume)?.is_some();
    let context = Context {
        volume,
        lineage: match is_repacked && !compacts_bucket {
            true => catalog::lineage(rows, volume)?,
            false => lasting_lineage(rows, volume, &planned)?,
        },
        newest_planned: planned.iter().copied().max(),
        backups: backups::rows::totals(rows)?,
        compacts_bucket,
        is_repacked,
    };
    let mut windows: Vec<&[(Ino, u64, Map)]> =
        found.chunk_by(|one, next| one.0 == next.0 && one.1 / EXTENT_MAX == next.1 / EXTENT_MAX).collect();
    let mut next = None;
    if found.len() == look {
        // The last window may have more rows than were read, so leave it to the next page. If it is the only one,
        // report the part that was read.
        next = match windows.as_slice() {
            [_, .., last] => last.first().map(|(ino, start, _)| (*ino, *start)),
            _ => found.last().map(|(ino, start, _)| (*ino, start.saturating_add(1))),
        };
        if windows.len() > 1 {
            windows.pop();
        }
    }
    let mut answers = Vec::new();
    for window in windows {
        answers.extend(rate_window(rows, &context, window)?);
    }
    if !planned.is_empty() || stored::is_replicated(rows, volume)? {
        answers.iter_mut().for_each(|window| window.needless_rows /= EXPORTED_ROWS);
    }
    Ok(Answer::Scattered { windows: answers, next })
}

/// The volume's lineage, ignoring the snapshots of replications and the `planned` ones of backup plans.
fn lasting_lineage(rows: &dyn Rows, volume: VolumeId, planned: &[u64]) -> Result<Option<Lineage>, RowsError> {
    let Some(mut lineage) = catalog::lineage(rows, volume)? else { return Ok(None) };
    let held = [
        stored::held_snapshots(rows, volume)?,
        crate::two_way::held_snapshots(rows, volume)?,
        planned.to_vec(),
    ]
    .concat();
    if held.contains(&lineage.newest) {
        lineage.newest =
            catalog::numbers(rows, volume)?.into_iter().rfind(|number| !held.contains(number)).unwrap_or(0);
    }
    Ok(Some(lineage))
}

fn some_rows(
    rows: &dyn Rows,
    volume: VolumeId,
    from: (Ino, u64),
    look: usize,
) -> Result<Vec<(Ino, u64, Map)>, RowsError> {
    let end = keys::after(&keys::prefix(volume, kind::MAP));
    let mut found = Vec::new();
    row::scan(rows, &keys::map(volume, from.0, from.1), &end, false, &mut |key, row: Map| {
        found.push((keys::map_ino(key), keys::last_u64(key), row));
        found.len() < look
    })?;
    Ok(found)
}

/// Rates one window. `None` if it has no data in extents, if it is left to repacking, or if the limit on backup holds would refuse its rewrite.
fn rate_window(
    rows: &dyn Rows,
    context: &Context,
    window: &[(Ino, u64, Map)],
) -> Result<Option<FragmentedWindow>, RowsError> {
    let Context { volume, ref lineage, newest_planned, ref backups, compacts_bucket, is_repacked } = *context;
    let Some((ino, ..)) = window.first() else { return Ok(None) };
    let Some(inode) = live_inode(rows, volume, *ino)? else { return Ok(None) };
    let tail = map::tail(rows, volume, *ino, &inode)?;
    // For each extent: the window's bytes in it, whether a lasting snapshot or the clone's source shares one of those
    // map rows, and whether a plan's snapshot does.
    let mut extents: BTreeMap<ExtentId, (u64, bool, bool)> = BTreeMap::new();
    let (mut count, mut runs, mut bytes) = (0, 0, 0);
    let (mut start, mut end) = (u64::MAX, u64::MAX);
    for (_, at, row) in window {
        let MapData::Extent { id, .. } = row.data else { continue };
        if tail.has(*at, row) {
            continue;
        }
        count += 1;
        runs += u32::from(end != *at);
        bytes += row.len;
        (start, end) = (start.min(*at), at.saturating_add(row.len));
        let (mine, is_shared, is_planned) = extents.entry(id).or_default();
        *mine += row.len;
        if let Some(lineage) = lineage {
            let born = rows.get(&keys::map(volume, *ino, *at))?.map_or(0, |value| row::born(&value));
            *is_shared |= lineage.is_seen(born) || born == 0 && lineage.origin().is_some();
            *is_planned |= Some(born) <= newest_planned;
            // Nothing could make up for the second copy.
            if *is_shared && is_repacked && !compacts_bucket {
                return Ok(None);
            }
        }
    }
    if count == 0 {
        return Ok(None);
    }
    // The window's waste is its proportional share of each extent's dead bytes and header block. The one header that it
    // would need after compaction is subtracted below.
    let (mut waste, mut frees, mut duplicated): (u64, u64, u64) = (0, 0, 0);
    let mut offloaded = Offloaded::default();
    for (id, (mine, is_shared, is_planned)) in extents {
        let Some(extent) = row::get::<Extent>(rows, &keys::extent(id))? else { continue };
        // The remainder of a split row looks new, but its old version counts toward the extent too, so `live` above the
        // extent's length reveals sharing.
        let is_shared = is_shared || lineage.is_some() && extent.live > u64::from(extent.plain_len);
        let (id, extent) = packing::holder(rows, id, &extent)?;
        let is_in_backup = may_name(rows, backups.newest, id)?;
        if is_in_backup && backups.refuses(rows, id)? {
            return Ok(None);
        }
        // Rewriting data that is only in the bucket would bring it back to the disks.
        let is_offloaded = extent.is_offloaded();
        if is_shared || is_offloaded && !compacts_bucket {
            duplicated += mine;
            continue;
        }
        let dead = u64::from(extent.plain_len).saturating_sub(extent.live);
        if is_offloaded {
            offloaded.used += mine;
            offloaded.dead += dead * mine / extent.live.max(1);
            offloaded.download += u64::from(extent.plain_len);
            continue;
        }
        if is_repacked {
            continue;
        }
        waste += (dead + BLOCK) * mine / extent.live.max(1);
        if mine >= extent.live && !is_in_backup && !is_planned {
            frees += u64::from(extent.plain_len).next_multiple_of(BLOCK) + BLOCK;
        }
    }
    match offloaded.is_worth_rewriting(bytes) {
        true => waste += offloaded.dead,
        false => duplicated += offloaded.used,
    }
    Ok(Some(FragmentedWindow {
        ino: *ino,
        start,
        end,
        bytes,
        needless_rows: if duplicated > waste { 0 } else { count - runs },
        waste: waste.saturating_sub(BLOCK + duplicated),
        frees,
    }))
}
