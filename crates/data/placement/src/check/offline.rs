//! The check of rows and disks that no server has open: for `fsck` of a stopped machine, a restore and a rebuild.
//!
//! Each of them finds the unreadable extents in its own way, and notes them in [`Faults`]. The verdicts and the names of files and
//! snapshots are those of a running cluster.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{
    ExtentRow, MapPosition, PlacementAnswer, PlacementQuery, Query, Rows, RowsError, SnapshotQuery,
    VolumeInfo, query,
};
use status::admin::{CheckPage, FileFault};
use status::damage::DamagedBackup;
use store::DiskId;
use types::{BlockSet, ExtentId, FragmentId, VolumeId};

use super::files::{self, Names};
use super::health::{BUCKET_UNKNOWN, away, read_errors, verdict};
use super::{LOOK, backup_queries, has_missing};

/// The reason why data that has moved since a backup returns.
const MOVED: &str =
    "some data is on the disks, but not where the metadata expects it; the next start puts it back";

/// The extents that cannot be read.
#[derive(Default)]
pub struct Faults {
    extents: BTreeMap<ExtentId, FileFault>,
    /// For those of them that can be read in part, the other blocks.
    lost_blocks: BTreeMap<ExtentId, BlockSet>,
    /// Those of them that stand for data which this cluster never had.
    placeholders: BTreeSet<ExtentId>,
    may_return: Vec<String>,
    is_bucket_unknown: bool,
    has_read_errors: bool,
    /// The slots of the fragments of those extents that were found on any disk, by location.
    elsewhere: BTreeMap<FragmentId, BTreeSet<u8>>,
}

fn ask(rows: &dyn Rows, question: PlacementQuery) -> Result<PlacementAnswer, RowsError> {
    query(rows, &Query::Placement(question))?.into_placement().map_err(RowsError::of_answer)
}

impl Faults {
    /// For a machine on which only the disks `open` can be searched. The rows need not know the `unavailable` ones.
    pub fn of_machine(rows: &dyn Rows, open: &[DiskId], unavailable: &[DiskId]) -> Result<Faults, RowsError> {
        let state = ask(rows, PlacementQuery::State)?.into_state().map_err(RowsError::of_answer)?;
        let mut absent: BTreeSet<DiskId> = state.disks.iter().map(|row| DiskId(row.disk)).collect();
        absent.extend(unavailable);
        let is_retired = |disk: &DiskId| state.disks.iter().any(|row| row.retired && row.disk == disk.0);
        let absent: Vec<DiskId> =
            absent.into_iter().filter(|disk| !open.contains(disk) && !is_retired(disk)).collect();
        let (question, parse) = namespace::bucket_counters();
        let found = query(rows, &question)?.into_rows().map_err(RowsError::of_answer)?;
        let counters = parse(&found)?;
        let is_bucket_unknown =
            counters != namespace::BucketCounters::default() && counters.generation < state.restored;
        let may_return =
            away(&absent).into_iter().chain(is_bucket_unknown.then(|| BUCKET_UNKNOWN.to_owned()));
        Ok(Faults { may_return: may_return.collect(), is_bucket_unknown, ..Faults::default() })
    }

    /// Notes an extent that needs so many fragments, of which some were `found` intact and some may be on `silent` disks.
    pub fn note(&mut self, extent: ExtentId, needed: usize, found: usize, silent: usize) {
        if let Some(fault) = verdict(needed, found, silent, !self.may_return.is_empty()) {
            self.extents.insert(extent, fault);
        }
    }

    /// Narrows the fault of a noted extent down to these blocks of its stored bytes.
    pub fn narrow(&mut self, extent: ExtentId, lost: BlockSet) {
        match lost.is_empty() {
            true => _ = self.extents.remove(&extent),
            false => _ = self.lost_blocks.insert(extent, lost),
        }
    }

    /// Notes that a disk returns read errors for a noted extent.
    pub fn note_read_error(&mut self, extent: ExtentId) {
        if let Some(fault @ FileFault::Lost) = self.extents.get_mut(&extent) {
            (*fault, self.has_read_errors) = (FileFault::Missing, true);
        }
    }

    /// Notes a live extent as lost if it is a placeholder, and returns whether it is one. A placeholder has fragments and a blob
    /// like any extent, but they do not contain the lost data, so the caller need not look for them.
    pub fn note_if_placeholder(&mut self, row: &ExtentRow) -> bool {
        if row.codec.is_placeholder() {
            self.placeholders.insert(row.id);
            self.extents.insert(row.id, FileFault::Lost);
        }
        row.codec.is_placeholder()
    }

    /// Whether any noted extent is a placeholder.
    pub fn has_placeholders(&self) -> bool {
        !self.placeholders.is_empty()
    }

    /// Whether the rows were restored, and have not been reconciled with their bucket since.
    pub fn is_bucket_unknown(&self) -> bool {
        self.is_bucket_unknown
    }

    /// Whether every extent can be read.
    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    /// Notes a fragment that some disk has, after all extents were noted.
    pub fn note_fragment(&mut self, fragment: FragmentId) {
        if self.extents.contains_key(&fragment.extent) && !self.placeholders.contains(&fragment.extent) {
            self.elsewhere.entry(FragmentId { index: 0, ..fragment }).or_default().insert(fragment.index);
        }
    }

    /// The extents that the noted fragments can restore.
    fn moved(&self) -> BTreeSet<ExtentId> {
        let complete =
            self.elsewhere.iter().filter(|(at, slots)| slots.len() >= usize::from(at.kind.needed()));
        complete.map(|(at, _)| at.extent).collect()
    }

    /// Forgets the extents that have only moved, and returns their number.
    pub fn take_moved(&mut self) -> usize {
        let moved = self.moved();
        self.elsewhere.clear();
        self.extents.retain(|id, _| !moved.contains(id));
        moved.len()
    }

    /// Names the files and snapshots. Files without a name are left out, because no process can have them open.
    pub fn list(mut self, rows: &dyn Rows) -> Result<CheckPage, RowsError> {
        let moved = self.moved();
        self.may_return.extend((!moved.is_empty()).then(|| MOVED.to_owned()));
        self.may_return.extend(self.has_read_errors.then(|| read_errors("a disk")));
        self.extents.extend(moved.into_iter().map(|id| (id, FileFault::Missing)));
        let mut page = CheckPage { is_extended: true, ..CheckPage::default() };
        let owners: BTreeSet<VolumeId> = self.extents.keys().map(|id| id.volume).collect();
        let mut volumes = query(rows, &Query::Volumes)?.into_volumes().map_err(RowsError::of_answer)?;
        volumes.retain(|volume| volume.holds_data() && !owners.is_empty());
        volumes.sort_by_key(|volume| volume.id);
        for volume in &volumes {
            self.list_volume(rows, volume, &owners, &mut page)?;
        }
        let faulty: Vec<(ExtentId, FileFault)> = self.extents.into_iter().collect();
        for of_volume in faulty.chunk_by(|a, b| a.0.volume == b.0.volume) {
            for (fault, question) in backup_queries(of_volume[0].0.volume, of_volume.iter().copied()) {
                let ids = ask(rows, question)?.into_backups().map_err(RowsError::of_answer)?;
                page.backups.extend(ids.into_iter().map(|id| DamagedBackup { id, fault }));
            }
        }
        if has_missing(&page) {
            page.may_return = self.may_return;
        }
        Ok(page)
    }

    fn list_volume(
        &self,
        rows: &dyn Rows,
        volume: &VolumeInfo,
        owners: &BTreeSet<VolumeId>,
        page: &mut CheckPage,
    ) -> Result<(), RowsError> {
        let question = Query::Snapshots(SnapshotQuery::Catalog(volume.id));
        let catalog = query(rows, &question)?.into_catalog().map_err(RowsError::of_answer)?;
        if !catalog.ancestors.iter().chain([&volume.id]).any(|id| owners.contains(id)) {
            return Ok(());
        }
        let (names, mut snapshots) = (Names::new(volume, &catalog), BTreeMap::new());
        if catalog.is_rolling_back {
            let name = &names.volume;
            page.skipped
                .push(format!("volume {name}: it is being rolled back, so only its snapshots were checked"));
        }
        let mut position = Some(MapPosition::START);
        while let Some(from) = position {
            let lost = self.lost_blocks.iter().map(|(id, blocks)| (*id, *blocks)).collect();
            let question = PlacementQuery::DamagedUses { volume: volume.id, from, look: LOOK, lost };
            let (uses, next) = ask(rows, question)?.into_uses().map_err(RowsError::of_answer)?;
            let faulty = files::faulty(&uses, |id| self.extents.get(&id).copied());
            for (used, question) in faulty.iter().filter_map(|used| Some((used, names.path_query(used)?))) {
                let path = ask(rows, question)?.into_path().map_err(RowsError::of_answer)?;
                page.files.extend(path.filter(|path| !path.is_empty()).map(|path| names.file(used, &path)));
            }
            names.note_snapshots(&faulty, &mut snapshots);
            position = next;
        }
        page.snapshots.extend(names.damaged(&snapshots));
        Ok(())
    }
}
