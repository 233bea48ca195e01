//! What can be read, and with how many copies: the one check behind `fsck`, `status`, `doctor`, `disk fail` and the restores.
//!
//! A volume is checked in two parts. First the disks are asked for each of its live extents, whoever uses it: a file, a snapshot, a
//! clone or the trash. Only if an extent of the volume or of one of its ancestors is faulty, its stored map rows are walked to name the
//! files and snapshots, and the holds are searched to name the metadata backups. A healthy cluster therefore costs one visit of each
//! extent row, however many snapshots and clones it has.
//!
//! | module | has |
//! |---|---|
//! | this one | the pages of a check of a running cluster |
//! | `blobs` | the search for every blob in the bucket |
//! | `health` | the verdict on an extent, and the reasons why missing data may return |
//! | `files` | the files and snapshots that use faulty extents |
//! | `monitor`, `tally` | the leader's check in the background; its result for one volume |
//! | `location` | where a volume's data is, and what an outage means for it |
//! | [`offline`] | the same answers for rows and disks that no server has open |

mod blobs;
mod files;
mod health;
mod location;
pub(crate) mod monitor;
pub mod offline;
mod tally;

use std::collections::BTreeMap;

use namespace::{
    Answer, Catalog, ExtentRow, ExtentUse, MapPosition, PlacementAnswer, PlacementQuery, Query,
    SnapshotAnswer, SnapshotQuery, VolumeInfo,
};
use serde::{Deserialize, Serialize};
use status::admin::{CheckPage, FileFault};
use status::damage::DamagedBackup;
use store::DiskId;
use types::{ExtentId, Feature, Ino, VolumeId};

use self::files::Names;
pub(crate) use self::health::is_search_unfinished;
use self::health::{Health, Probe};
pub use self::monitor::{Monitor, Monitoring};
use crate::damage::findings::FINDINGS_MAX;
use crate::driver::{Driver, DriverError};

/// Rows that are read per query. A page ends after about as many.
const LOOK: u32 = 4_096;

/// A query counts as at least this many rows.
const QUERY_ROWS: usize = 64;

/// A page ends once its lists have this many bytes, so that it fits into a message.
const LIST_BYTES_MAX: usize = if cfg!(test) { 8 << 10 } else { 512 << 10 };

/// The estimated size of a list entry, excluding its names.
const ENTRY_BYTES: usize = 384;

/// The estimated size of a backup's list entry.
const BACKUP_BYTES: usize = 48;

/// Where a check continues. It holds all of the check's state, so a new leader can take over.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Cursor {
    volume: u32,
    /// The last extent that was checked.
    after: Option<[u8; 16]>,
    /// The fields of a [`MapPosition`], once all extents of the volume are checked.
    files: Option<(bool, u64, u64, u64)>,
    /// A Bloom filter of the volumes with faulty extents. A false match costs only time.
    faulty: u64,
    /// The next blob to look for in the bucket, until that search has ended. It comes first.
    #[serde(default)]
    blob: Option<u64>,
}

impl Cursor {
    /// The beginning of a check. `with_bucket`: it looks for every blob, instead of trusting what the leader has found so far.
    pub(crate) fn start(with_bucket: bool) -> Cursor {
        Cursor { blob: with_bucket.then_some(0), ..Cursor::default() }
    }

    pub(crate) fn parse(text: &str) -> Option<Cursor> {
        serde_json::from_str(text).ok()
    }

    /// A volume's bit in the Bloom filter. The modulus is prime, because the volume IDs of a partition share a common
    /// stride.
    fn bit(volume: VolumeId) -> u64 {
        1 << (volume.0 % 61)
    }

    fn go_to(&mut self, position: Option<MapPosition>) {
        match position {
            Some(MapPosition { is_old, ino, start, died }) => self.files = Some((is_old, ino.0, start, died)),
            None => self.start_at(self.volume.saturating_add(1)),
        }
    }

    fn start_at(&mut self, volume: u32) {
        (self.volume, self.after, self.files) = (volume, None, None);
    }
}

/// Checks the next extents and files. With `without`, it predicts the result of retiring that disk.
pub(crate) async fn page(
    driver: &Driver,
    mut cursor: Cursor,
    without: Option<DiskId>,
) -> Result<CheckPage, DriverError> {
    let is_after_restore = driver.state().restored != 0 && driver.presence().is_cluster();
    let mut page =
        CheckPage { is_extended: true, may_have_unknown_disks: is_after_restore, ..CheckPage::default() };
    if let Some(first) = cursor.blob {
        cursor.blob = blobs::search(driver, first, &mut page).await;
        // The search may have taken long.
        if cursor.blob.is_some() || page.blobs > 0 || !page.skipped.is_empty() {
            page.next = Some(serde_json::to_string(&cursor).map_err(|_| DriverError::Cursor)?);
            return Ok(page);
        }
    }
    let mut check =
        Check { probe: Probe::new(driver, without), cursor, page, known: None, rows: 0, bytes: 0 };
    while let Some(volume) = check.volume().await? {
        if check.rows >= LOOK as usize || check.bytes > LIST_BYTES_MAX {
            check.page.next = Some(serde_json::to_string(&check.cursor).map_err(|_| DriverError::Cursor)?);
            break;
        }
        check.step(&volume).await;
    }
    if check.page.next.is_none() && driver.records().findings.is_full() {
        check.page.skipped.push(format!(
            "the damaged copies beyond the first {FINDINGS_MAX}; delete or restore the listed files, and run a scrub"
        ));
    }
    if has_missing(&check.page) {
        check.page.may_return = check.probe.reasons();
    }
    Ok(check.page)
}

/// Whether the page needs the reasons why data may return.
fn has_missing(page: &CheckPage) -> bool {
    let of_backups = page.backups.iter().map(|backup| backup.fault);
    page.files.iter().map(|file| file.fault).chain(of_backups).any(|fault| fault == FileFault::Missing)
}

/// Adapts a page for the CLI of release 0.2, which would mistake a snapshot's file for a current file.
pub(crate) fn for_old_command(mut page: CheckPage) -> CheckPage {
    for file in &mut page.files {
        file.volume.extend(file.snapshots.take().map(|range| format!("@{}", range.last)));
    }
    page
}

/// The work on one page.
struct Check<'a> {
    probe: Probe<'a>,
    cursor: Cursor,
    page: CheckPage,
    /// The volumes as far as they are known, while a partition does not answer.
    known: Option<Vec<VolumeInfo>>,
    rows: usize,
    bytes: usize,
}

impl Check<'_> {
    /// The volume of the cursor, or else the next one, to which the cursor moves.
    async fn volume(&mut self) -> Result<Option<VolumeInfo>, DriverError> {
        let (driver, mut next) = (self.probe.driver, None);
        if self.known.is_none() {
            match driver.volume_after(VolumeId(self.cursor.volume.saturating_sub(1))).await {
                Ok(volume) => next = volume,
                Err(_) => {
                    self.known = Some(driver.volumes().await?);
                    self.page.skipped.push("the volumes of a metadata partition that does not answer".into());
                }
            }
        }
        if let Some(known) = &self.known {
            next = known.get(known.partition_point(|volume| volume.id.0 < self.cursor.volume)).cloned();
        }
        if let Some(volume) = next.as_ref().filter(|volume| volume.id.0 != self.cursor.volume) {
            self.cursor.start_at(volume.id.0);
        }
        Ok(next)
    }

    async fn step(&mut self, volume: &VolumeInfo) {
        self.rows += QUERY_ROWS;
        let done = match self.cursor.files {
            _ if !self.probe.driver.service().is_reachable(volume.id) => {
                self.skip(volume, "its metadata partition has no leader");
                self.cursor.go_to(None);
                return;
            }
            None => self.extents(volume).await,
            Some((is_old, ino, start, died)) => {
                self.files(volume, MapPosition { is_old, ino: Ino(ino), start, died }).await
            }
        };
        if let Err(error) = done {
            self.skip(volume, &error.to_string());
            self.cursor.faulty |= Cursor::bit(volume.id);
            self.cursor.go_to(None);
            // The failed query may have taken long, so count it as a full page.
            self.rows += LOOK as usize;
        }
    }

    fn skip(&mut self, volume: &VolumeInfo, why: &str) {
        self.page.skipped.push(format!("volume {}: {why}", String::from_utf8_lossy(&volume.name)));
    }

    /// Reports a block volume without its file. No extent would show that, because reclaim frees them all.
    async fn block_file(&mut self, volume: &VolumeInfo) -> Result<(), DriverError> {
        let answer = self.probe.driver.ask(PlacementQuery::LacksBlockFile { volume: volume.id }).await?;
        if answer == PlacementAnswer::LacksBlockFile(true) {
            self.skip(volume, &namespace::Fault::NoBlockFile.to_string());
        }
        Ok(())
    }

    async fn extents(&mut self, volume: &VolumeInfo) -> Result<(), DriverError> {
        let after = self.cursor.after.as_ref().map(ExtentId::from_bytes);
        if after.is_none() && volume.options.is_block() {
            self.block_file(volume).await?;
        }
        let (rows, next) = next_extents(self.probe.driver, volume.id, after).await?;
        let health = self.probe.health(rows).await?;
        self.rows += health.len();
        let backups = damaged_backups(self.probe.driver, volume.id, &health).await?;
        self.bytes += BACKUP_BYTES * backups.len();
        self.page.backups.extend(backups);
        for health in health.into_values() {
            self.page.extents += 1;
            self.page.degraded += u64::from(health.is_degraded());
            self.page.unreadable += u64::from(health.fault().is_some());
            self.page.offloaded += u64::from(matches!(health, Health::InBucket { .. }));
            self.cursor.faulty |= health.fault().map_or(0, |_| Cursor::bit(volume.id));
        }
        self.cursor.after = next.map(|id| id.to_bytes());
        if next.is_none() {
            let faulty = self.cursor.faulty;
            let ancestors =
                if faulty == 0 { Vec::new() } else { self.probe.driver.ancestors(volume.id).await? };
            let is_affected =
                ancestors.into_iter().chain([volume.id]).any(|id| faulty & Cursor::bit(id) != 0);
            self.cursor.go_to(is_affected.then_some(MapPosition::START));
        }
        Ok(())
    }

    async fn files(&mut self, volume: &VolumeInfo, from: MapPosition) -> Result<(), DriverError> {
        let driver = self.probe.driver;
        let catalog = catalog(driver, volume.id).await?;
        if catalog.is_rolling_back && from == MapPosition::START {
            self.skip(volume, "it is being rolled back, so only its snapshots were checked");
        }
        let Uses { uses, health, mut next } = next_uses(&self.probe, volume.id, from).await?;
        self.rows += uses.len();
        let (names, mut snapshots) = (Names::new(volume, &catalog), BTreeMap::new());
        let faulty = files::faulty(&uses, |id| health.get(&id)?.fault());
        let files: Vec<_> = faulty.chunk_by(|a, b| a.ino == b.ino).collect();
        for (index, of_file) in files.into_iter().enumerate() {
            if index > 0 && self.bytes > LIST_BYTES_MAX {
                next = Some(MapPosition { is_old: from.is_old, ino: of_file[0].ino, ..MapPosition::START });
                break;
            }
            for used in of_file {
                let Some(query) = names.path_query(used) else { continue };
                let path = driver.ask(query).await?.into_path()?;
                // It may have been deleted meanwhile.
                let Some(path) = path else { continue };
                self.bytes += ENTRY_BYTES + path.len();
                self.page.files.push(names.file(used, &path));
            }
        }
        names.note_snapshots(&faulty, &mut snapshots);
        self.bytes += ENTRY_BYTES * snapshots.len();
        self.page.snapshots.extend(names.damaged(&snapshots));
        self.cursor.go_to(next);
        Ok(())
    }
}

/// The next live extents that a volume has written, and the cursor unless this is the end.
async fn next_extents(
    driver: &Driver,
    volume: VolumeId,
    after: Option<ExtentId>,
) -> Result<(Vec<ExtentRow>, Option<ExtentId>), DriverError> {
    let query = PlacementQuery::Extents { volume, after, look: LOOK };
    let (rows, next) = driver.ask(query).await?.into_extents()?;
    // The rows are read on this thread.
    tokio::task::yield_now().await;
    Ok((rows, next))
}

/// The protected backups for which any faulty one of these extents is held.
async fn damaged_backups(
    driver: &Driver,
    volume: VolumeId,
    health: &BTreeMap<ExtentId, Health>,
) -> Result<Vec<DamagedBackup>, DriverError> {
    let mut backups = Vec::new();
    // A partition whose leader runs an older release could not decode the query.
    if driver.has(Feature::BackupHolds) {
        let faulty = health.iter().filter_map(|(id, health)| Some((*id, health.fault()?)));
        for (fault, query) in backup_queries(volume, faulty) {
            let ids = driver.ask(query).await?.into_backups()?;
            backups.extend(ids.into_iter().map(|id| DamagedBackup { id, fault }));
        }
    }
    Ok(DamagedBackup::merged(backups))
}

/// A query for each fault among these sorted extents of a volume.
fn backup_queries(
    volume: VolumeId,
    faulty: impl Iterator<Item = (ExtentId, FileFault)>,
) -> Vec<(FileFault, PlacementQuery)> {
    let mut by_fault: BTreeMap<u8, (FileFault, Vec<ExtentId>)> = BTreeMap::new();
    for (id, fault) in faulty {
        by_fault.entry(fault.severity()).or_insert((fault, Vec::new())).1.push(id);
    }
    by_fault
        .into_values()
        .map(|(fault, extents)| (fault, PlacementQuery::Backups { volume, extents }))
        .collect()
}

/// Some uses of extents by the files and snapshots of a volume.
struct Uses {
    uses: Vec<ExtentUse>,
    /// The health of each extent, except those that were deleted meanwhile.
    health: BTreeMap<ExtentId, Health>,
    next: Option<MapPosition>,
}

async fn next_uses(probe: &Probe<'_>, volume: VolumeId, from: MapPosition) -> Result<Uses, DriverError> {
    let query = PlacementQuery::Uses { volume, from, look: LOOK };
    let (uses, next) = probe.driver.ask(query).await?.into_uses()?;
    tokio::task::yield_now().await;
    let mut health = probe.health(uses.iter().map(|used| used.extent).collect()).await?;
    let lost: Vec<_> = health.iter().filter_map(|(id, health)| Some((*id, health.lost_blocks()?))).collect();
    if lost.is_empty() {
        return Ok(Uses { uses, health, next });
    }
    let query = PlacementQuery::DamagedUses { volume, from, look: LOOK, lost };
    let (uses, next) = probe.driver.ask(query).await?.into_uses()?;
    let written_since = uses.iter().map(|used| used.extent).filter(|row| !health.contains_key(&row.id));
    health.extend(probe.health(written_since.collect()).await?);
    Ok(Uses { uses, health, next })
}

async fn catalog(driver: &Driver, volume: VolumeId) -> Result<Catalog, DriverError> {
    Ok(match driver.service().read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await? {
        Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) => catalog,
        // The volume was deleted.
        _ => Catalog::default(),
    })
}
