//! Lists which files use which extents, in a volume's current state and in all of its snapshots at once.
//!
//! Walking each snapshot separately would cost snapshots times files. Instead, each stored map row is visited once:
//! first the current rows, including those that a clone inherits, and then the old versions. A row belongs to all
//! snapshots from its birth number up to its death number, so one [`ExtentUse`] stands for a range of snapshots.
//!
//! A snapshot can contain a map row and still never read it:
//!
//! - The file may have lost its last link.
//! - A truncate may have cut the row off, and left it to reclaim.
//! - Writes in the intent log may cover the row.
//!
//! All of that changes only at snapshots where a version of the file's inode or of one of its intents is born or dies.
//! The file is therefore read once for each interval between two such snapshots, and each row's range is intersected
//! with those intervals. The cost follows the number of stored rows.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Range;
use types::{BlockSet, ExtentId, Ino, VolumeId};

use super::PlacementAnswer;
use crate::answer::path_end;
use crate::intent::Intent;
use crate::keys::{self, KeyReader, kind};
use crate::packing::candidates::Survivor;
use crate::query::ExtentRow;
use crate::replication::stored;
use crate::row::data::{Extent, Map, MapData};
use crate::row::inode::Inode;
use crate::row::reclaim::Tail;
use crate::row::session::Pinned;
use crate::row::snapshot::Lineage;
use crate::rows::{Rows, RowsError, Write};
use crate::snapshots::catalog;
use crate::snapshots::keys::{in_volume, local, of_version, version};
use crate::snapshots::layered::{Layered, PRESENT};
use crate::tx::{Fail, live_inode};
use crate::wire::wire_struct;
use crate::{deletion, map, row};

/// A position among the stored map rows of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MapPosition {
    /// Whether the position is among the old versions, which are listed after the current rows.
    pub is_old: bool,
    /// The file.
    pub ino: Ino,
    /// The offset in the file.
    pub start: u64,
    /// For an old version, its death number: the first snapshot number that no longer contains it.
    pub died: u64,
}
wire_struct!(MapPosition { is_old, ino, start, died });

impl MapPosition {
    /// The first position.
    pub const START: MapPosition = MapPosition { is_old: false, ino: Ino(0), start: 0, died: 0 };
}

/// A file range that is read from an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExtentUse {
    /// The file.
    pub ino: Ino,
    /// The length of the range, without the bytes that logged writes cover.
    pub len: u64,
    /// The extent, or its carrier if it was repacked.
    pub extent: ExtentRow,
    /// The numbers of the first and the last snapshot that read this range, or `None` for the current state.
    pub snapshots: Option<(u64, u64)>,
}
wire_struct!(ExtentUse { ino, len, extent, snapshots });

impl ExtentUse {
    /// If this row write makes a clone's file refer to an extent of another volume, returns the clone and the extent.
    pub fn inherited_by(key: &[u8], write: &Write) -> Option<(VolumeId, ExtentId)> {
        let (Some((clone, kind::MAP, _)), Write::Put(value)) = (KeyReader::open(key), write) else {
            return None;
        };
        match row::body::<Map>(value).ok()?.data {
            MapData::Extent { id, .. } if id.volume != clone => Some((clone, id)),
            _ => None,
        }
    }
}

/// A stored map row.
struct Stored {
    at: MapPosition,
    born: u64,
    map: Map,
}

/// The state of a file that determines which of its map rows are actually read.
struct File {
    tail: Tail,
    /// The ranges of its logged writes, sorted by their starts.
    logged: Vec<(u64, u64)>,
}

impl File {
    /// The sum of `count` over the parts of a map row that are read from its extent, as offsets in the row. There are none if
    /// it was truncated away, and else those that no logged write covers.
    fn needed(&self, stored: &Stored, count: &dyn Fn(Range<u64>) -> u64) -> u64 {
        let start = stored.at.start;
        let (mut from, end) = (start, start.saturating_add(stored.map.len));
        if self.tail.has(from, &stored.map) {
            return 0;
        }
        let part = |from: u64, to: u64| if from < to { count(from - start..to - start) } else { 0 };
        let mut needed = 0;
        for (first, past) in self.logged.iter().take_while(|(first, _)| *first < end) {
            needed += part(from, *first);
            from = from.max(*past);
        }
        needed + part(from, end)
    }
}

/// The readable states of a volume: its snapshots and, usually, its current state.
struct States<'a> {
    rows: &'a dyn Rows,
    volume: VolumeId,
    lineage: Lineage,
    /// The numbers of the snapshots that are not deleted, ascending.
    snapshots: Vec<u64>,
    has_present: bool,
}

impl<'a> States<'a> {
    fn of(rows: &'a dyn Rows, volume: VolumeId) -> Result<States<'a>, RowsError> {
        let lineage = catalog::lineage(rows, volume)?.unwrap_or_else(Lineage::new);
        let all = catalog::snapshots(rows, volume)?.into_iter();
        let snapshots = all.filter(|(_, snapshot)| !snapshot.is_deleted).map(|(number, _)| number).collect();
        Ok(States { rows, volume, snapshots, has_present: has_present(rows, volume, &lineage)?, lineage })
    }

    fn at(&self, number: u64) -> Result<Layered<'a>, RowsError> {
        Layered::at(self.rows, self.volume, &self.lineage, number)
    }

    /// The index of the first snapshot whose number is not below this one.
    fn index(&self, number: u64) -> usize {
        self.snapshots.partition_point(|other| *other < number)
    }

    /// Reads up to `look` map rows from a position on, either all current or all old. Also returns the next position.
    fn map_rows(
        &self,
        from: MapPosition,
        look: usize,
    ) -> Result<(Vec<Stored>, Option<MapPosition>), RowsError> {
        let (volume, is_old) = (self.volume, from.is_old);
        let (mut found, mut first) = (Vec::new(), keys::map(volume, from.ino, from.start));
        let mut take = |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() <= look
        };
        if is_old {
            first = version(volume, local(&first), from.died);
            let end = keys::after(&keys::with(volume, kind::HISTORY, &[&[kind::MAP]]));
            self.rows.scan(&first, &end, false, &mut take)?;
        } else {
            self.at(PRESENT)?.scan(
                &first,
                &keys::after(&keys::prefix(volume, kind::MAP)),
                false,
                &mut take,
            )?;
        }
        let mut stored = Vec::new();
        for (key, value) in found {
            let (key, died) = match of_version(&key).filter(|_| is_old) {
                Some((local, died)) => (in_volume(volume, local), died),
                None => (key, 0),
            };
            let at = MapPosition { is_old, ino: keys::map_ino(&key), start: keys::last_u64(&key), died };
            stored.push(Stored { at, born: row::born(&value), map: row::parse(&key, &value)? });
        }
        let history = MapPosition { is_old: true, ..MapPosition::START };
        let next = match stored.len() > look {
            true => stored.pop().map(|next| next.at),
            false => (!is_old && !self.snapshots.is_empty()).then_some(history),
        };
        Ok((stored, next))
    }

    /// The state of a file in the snapshot `number`, or now. `None` if the file cannot be read there.
    fn file(&self, ino: Ino, number: u64) -> Result<Option<File>, RowsError> {
        let (rows, volume) = (self.at(number)?, self.volume);
        let Some(inode) = readable_inode(&rows, volume, ino, number)? else { return Ok(None) };
        let mut logged = Vec::new();
        if rows.get(&keys::of_inode(volume, kind::LOGGED, ino))?.is_some() {
            let prefix = keys::of_inode(volume, kind::INTENT, ino);
            row::scan(&rows, &prefix, &keys::after(&prefix), false, &mut |_, intent: Intent| {
                let writes = intent.writes.iter().filter(|write| write.dseq > inode.applied);
                logged.extend(writes.map(|write| (write.offset, write.offset + write.data.len() as u64)));
                true
            })?;
            logged.sort_unstable();
        }
        Ok(Some(File { tail: map::tail(&rows, volume, ino, &inode)?, logged }))
    }

    /// The states of a file across all snapshots that can read it. Each has the range of indexes into `snapshots` for
    /// which it holds, in ascending order.
    fn history(&self, ino: Ino) -> Result<Vec<(Range<usize>, File)>, RowsError> {
        if self.snapshots.is_empty() {
            return Ok(Vec::new());
        }
        let (present, mut changes) = (self.at(PRESENT)?, BTreeSet::from([0, self.snapshots.len()]));
        for kind in [kind::INODE, kind::INTENT] {
            let prefix = keys::of_inode(self.volume, kind, ino);
            present.scan(&prefix, &keys::after(&prefix), false, &mut |_, value| {
                changes.insert(self.index(row::born(value)));
                true
            })?;
            let old = keys::with(self.volume, kind::HISTORY, &[local(&prefix)]);
            self.rows.scan(&old, &keys::after(&old), false, &mut |key, value| {
                changes.extend([row::born(value), keys::last_u64(key)].map(|number| self.index(number)));
                true
            })?;
        }
        let mut history = Vec::new();
        for (first, end) in changes.iter().zip(changes.iter().skip(1)) {
            history.extend(self.file(ino, self.snapshots[*first])?.map(|file| (*first..*end, file)));
        }
        Ok(history)
    }

    /// The ranges of snapshot indexes that read a map row, each with what `len_in` says about the bytes that they read from it.
    fn readers(
        &self,
        stored: &Stored,
        history: &[(Range<usize>, File)],
        len_in: impl Fn(&File) -> Option<u64>,
    ) -> Vec<(Range<usize>, u64)> {
        let died = if stored.at.is_old { stored.at.died } else { PRESENT };
        let (first, end) = (self.index(stored.born), self.index(died));
        let history = &history[history.partition_point(|(range, _)| range.end <= first)..];
        let mut readers: Vec<(Range<usize>, u64)> = Vec::new();
        for (range, file) in history.iter().take_while(|(range, _)| range.start < end) {
            let range = range.start.max(first)..range.end.min(end);
            let Some(len) = len_in(file).filter(|_| !range.is_empty()) else { continue };
            match readers.last_mut() {
                Some((last, last_len)) if (last.end, *last_len) == (range.start, len) => last.end = range.end,
                _ => readers.push((range, len)),
            }
        }
        readers
    }
}

/// Whether the volume's current state can be read. During a rollback or an incoming replication transfer, its rows are
/// inconsistent.
fn has_present(rows: &dyn Rows, volume: VolumeId, lineage: &Lineage) -> Result<bool, RowsError> {
    Ok(deletion::has_files(rows, volume)?
        && lineage.rollback.is_none()
        && !stored::is_incomplete(rows, volume)?)
}

/// Reads an inode if its data is reachable. An unlinked file is reachable only in the current state, and only while it
/// is open.
fn readable_inode(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    number: u64,
) -> Result<Option<Inode>, RowsError> {
    match live_inode(rows, volume, ino)? {
        Some(inode) if inode.nlink > 0 || (number == PRESENT && is_open(rows, volume, ino)?) => {
            Ok(Some(inode))
        }
        _ => Ok(None),
    }
}

/// Whether an open session pins an unlinked file. The pins of a closed session remain until reclaim, and do not count.
fn is_open(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<bool, RowsError> {
    let pinned = row::get::<Pinned>(rows, &keys::of_inode(volume, kind::PINNED, ino))?;
    for session in pinned.into_iter().flat_map(|pinned| pinned.sessions) {
        if rows.get(&keys::session(volume, session))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Answers [`PlacementQuery::Uses`](super::PlacementQuery::Uses), and `DamagedUses` if any blocks are `lost`.
pub(super) fn page(
    rows: &dyn Rows,
    volume: VolumeId,
    from: MapPosition,
    look: usize,
    lost: &[(ExtentId, BlockSet)],
) -> Result<PlacementAnswer, RowsError> {
    let (states, mut uses) = (States::of(rows, volume)?, Vec::new());
    if !states.has_present && states.snapshots.is_empty() {
        return Ok(PlacementAnswer::Uses { uses, next: None });
    }
    let (stored, next) = states.map_rows(from, look.max(1))?;
    for of_file in stored.chunk_by(|a, b| a.at.ino == b.at.ino) {
        let ino = of_file[0].at.ino;
        let present = if states.has_present && !from.is_old { states.file(ino, PRESENT)? } else { None };
        let history = states.history(ino)?;
        for stored in of_file {
            let MapData::Extent { id, offset } = stored.map.data else { continue };
            let Some(extent) = crate::packing::holder_row(rows, id)? else { continue };
            let used = |len, snapshots| ExtentUse { ino, len, extent, snapshots };
            let damaged = match lost.binary_search_by_key(&extent.id, |(id, _)| *id) {
                Ok(at) => row::get::<Extent>(rows, &keys::extent(id))?
                    .map(|own| (Survivor::of(id, &own), lost[at].1)),
                Err(_) => None,
            };
            let len_in = |file: &File| {
                let len = Some(file.needed(stored, &|part| part.end - part.start)).filter(|len| *len > 0)?;
                let Some((frames, blocks)) = &damaged else { return Some(len) };
                let plain = |part: Range<u64>| offset + part.start as u32..offset + part.end as u32;
                Some(file.needed(stored, &|part| frames.bytes_in(blocks, plain(part)).into()))
            };
            uses.extend(present.as_ref().and_then(len_in).map(|len| used(len, None)));
            for (range, len) in states.readers(stored, &history, len_in) {
                uses.push(used(len, Some((states.snapshots[range.start], states.snapshots[range.end - 1]))));
            }
        }
    }
    Ok(PlacementAnswer::Uses { uses, next })
}

/// Answers [`PlacementQuery::Path`](super::PlacementQuery::Path).
pub(super) fn path(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    snapshot: Option<u64>,
) -> Result<Option<Vec<u8>>, RowsError> {
    let lineage = catalog::lineage(rows, volume)?.unwrap_or_else(Lineage::new);
    let exists = match snapshot {
        Some(number) => {
            rows.get(&crate::snapshots::keys::snapshot(crate::SnapshotId { volume, number }))?.is_some()
        }
        None => has_present(rows, volume, &lineage)?,
    };
    let number = snapshot.unwrap_or(PRESENT);
    if !exists {
        return Ok(None);
    }
    let rows = Layered::at(rows, volume, &lineage, number)?;
    if readable_inode(&rows, volume, ino, number)?.is_none() {
        return Ok(None);
    }
    match path_end(&rows, volume, ino, usize::MAX) {
        Ok((path, _)) => Ok(Some(path)),
        Err(Fail::Rows(error)) => Err(error),
        Err(_) => Ok(Some(Vec::new())),
    }
}
