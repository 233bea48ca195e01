//! Turns the uses of unreadable extents into files and snapshots. It does no I/O, so every kind of check shares it.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{Catalog, ExtentUse, PlacementQuery, SnapshotInfo, VolumeInfo};
use status::admin::{FaultyFile, FileFault};
use status::damage::{DamagedSnapshot, SnapshotRange};
use types::{ExtentId, Ino, VolumeId};

/// The bytes of a file that have one fault, in the present or in a range of snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FaultyUse {
    pub(super) ino: Ino,
    /// The numbers of the first and the last snapshot, or `None` for the present.
    pub(super) snapshots: Option<(u64, u64)>,
    pub(super) fault: FileFault,
    pub(super) bytes: u64,
}

/// The uses of faulty extents, in the order of the files. Ranges of snapshots that overlap are joined. A use of no
/// bytes needs only the good blocks of its extent.
pub(super) fn faulty(uses: &[ExtentUse], fault_of: impl Fn(ExtentId) -> Option<FileFault>) -> Vec<FaultyUse> {
    let faulty = |used: &ExtentUse| {
        let fault = fault_of(used.extent.id).filter(|_| used.len > 0)?;
        Some(FaultyUse { ino: used.ino, snapshots: used.snapshots, fault, bytes: used.len })
    };
    let mut all: Vec<FaultyUse> = uses.iter().filter_map(faulty).collect();
    all.sort_by_key(|one| (one.ino, one.fault.severity(), one.snapshots));
    all.dedup_by(|next, kept| {
        if (next.ino, next.fault) != (kept.ino, kept.fault) {
            return false;
        }
        match (&mut kept.snapshots, next.snapshots) {
            (None, None) => {}
            (Some((_, last)), Some((first, end))) if first <= *last => *last = end.max(*last),
            _ => return false,
        }
        kept.bytes += next.bytes;
        true
    });
    all
}

/// The names of a volume and its snapshots.
pub(super) struct Names {
    id: VolumeId,
    pub(super) volume: String,
    /// Those that are not deleted, oldest first.
    pub(super) snapshots: Vec<SnapshotInfo>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Names {
    pub(super) fn new(volume: &VolumeInfo, catalog: &Catalog) -> Names {
        let snapshots = catalog.snapshots.iter().filter(|snapshot| !snapshot.is_deleted).cloned().collect();
        Names { id: volume.id, volume: text(&volume.name), snapshots }
    }

    fn within(&self, (first, last): (u64, u64)) -> &[SnapshotInfo] {
        let below = |number: u64| self.snapshots.partition_point(|snapshot| snapshot.number < number);
        &self.snapshots[below(first)..below(last.saturating_add(1))]
    }

    /// The query for the file's path; `None` if its snapshots are newer than these names.
    pub(super) fn path_query(&self, used: &FaultyUse) -> Option<PlacementQuery> {
        let snapshot = match used.snapshots {
            Some(range) => Some(self.within(range).last()?.number),
            None => None,
        };
        Some(PlacementQuery::Path { volume: self.id, ino: used.ino, snapshot })
    }

    /// `path` is the answer to [`Names::path_query`].
    pub(super) fn file(&self, used: &FaultyUse, path: &[u8]) -> FaultyFile {
        let snapshots = used.snapshots.and_then(|range| {
            let all = self.within(range);
            let (first, last) = (text(&all.first()?.name), text(&all.last()?.name));
            Some(SnapshotRange { first, last, count: all.len() as u64 })
        });
        FaultyFile {
            volume: self.volume.clone(),
            ino: used.ino.0,
            path: (!path.is_empty()).then(|| text(path)),
            fault: used.fault,
            bytes: used.bytes,
            snapshots,
        }
    }

    /// Notes the worst fault of each snapshot of these uses, by its number.
    pub(super) fn note_snapshots(&self, uses: &[FaultyUse], faults: &mut BTreeMap<u64, FileFault>) {
        let mut seen = BTreeSet::new();
        for (range, fault) in uses.iter().filter_map(|used| Some((used.snapshots?, used.fault))) {
            if seen.insert((range, fault.severity())) {
                for snapshot in self.within(range) {
                    let known = faults.entry(snapshot.number).or_insert(fault);
                    *known = known.worse(fault);
                }
            }
        }
    }

    /// The snapshots that [`Names::note_snapshots`] has noted, oldest first.
    pub(super) fn damaged(&self, faults: &BTreeMap<u64, FileFault>) -> Vec<DamagedSnapshot> {
        let damaged = |snapshot: &SnapshotInfo| {
            let fault = *faults.get(&snapshot.number)?;
            Some(DamagedSnapshot { volume: self.volume.clone(), name: text(&snapshot.name), fault })
        };
        self.snapshots.iter().filter_map(damaged).collect()
    }
}
