//! The check of one whole volume, summed up with the names of only a few files.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{ExtentRow, MapPosition, PlacementAnswer, VolumeInfo};
use status::admin::{FaultyFile, FileFault};
use status::damage::{DamagedBackup, StoredData, VolumeDamage};
use types::{GroupId, Redundancy, VolumeId};

use super::files::{self, Names};
use super::health::{Health, Probe};
use super::location::{Disks, Usage};
use super::{Uses, catalog, damaged_backups, next_extents, next_uses};
use crate::driver::DriverError;
use crate::driver::clone_classes::{is_faster, slowest_class};
use crate::records::Goal;

/// The damaged snapshots and files of a volume that are named.
const NAMED_MAX: usize = 8;

/// How some extents are stored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Tally {
    /// The fewest reachable copies of the readable extents of each redundancy.
    copies: BTreeMap<Redundancy, usize>,
    has_offloaded: bool,
    has_faults: bool,
    /// The data that is on the class of its label. A clone in a faster class is checked again when that changes.
    labeled_bytes: u64,
}

impl Tally {
    fn add(&mut self, health: Health) {
        match health {
            Health::OnDisks { redundancy, copies } => {
                let fewest = self.copies.entry(redundancy).or_insert(copies);
                *fewest = copies.min(*fewest);
            }
            Health::InBucket { .. } => self.has_offloaded = true,
            Health::Faulty(_) | Health::Partly(..) => self.has_faults = true,
        }
    }

    fn join(&mut self, other: &Tally) {
        for (&redundancy, &copies) in &other.copies {
            self.add(Health::OnDisks { redundancy, copies });
        }
        self.has_offloaded |= other.has_offloaded;
    }
}

/// The result for a volume.
#[derive(Clone, Debug)]
pub(super) struct Checked {
    pub(super) name: String,
    /// The extents that it has written.
    pub(super) own: Tally,
    /// The volumes whose extents it may share, with their tallies at the time.
    pub(super) ancestors: Vec<(VolumeId, Option<Tally>)>,
    pub(super) stored: StoredData,
    /// The groups of the extents that it has written.
    pub(super) own_groups: Vec<GroupId>,
    /// The groups that its files and snapshots read, if those were walked. Otherwise they are among its own and its ancestors'.
    pub(super) used_groups: Option<Vec<GroupId>>,
    /// Its node, if it is strict.
    pub(super) strict_node: Option<String>,
    /// Whether the bucket has its data too, apart from the newest.
    pub(super) is_mirrored: bool,
    /// Whether some of its data lacks a copy.
    pub(super) is_degraded: bool,
    /// Its present files that are lost, missing and unavailable.
    pub(super) files: [u64; 3],
    /// The first few of those files.
    pub(super) named: Vec<FaultyFile>,
    /// Its damaged snapshots, by number.
    pub(super) snapshots: BTreeMap<u64, FileFault>,
    /// The backups for which some of its faulty extents are held.
    pub(super) backups: Vec<DamagedBackup>,
    /// The number of its newest snapshot; 0 without any.
    pub(super) newest: u64,
    pub(super) may_return: Vec<String>,
    /// Whether the result can improve although neither its rows nor the groups change.
    pub(super) may_improve: bool,
    /// Since when the checks have found the same, in seconds since 1970.
    pub(super) unchanged_since: u64,
    /// The rows that were read.
    pub(super) rows: usize,
}

impl Checked {
    /// Whether some extent that it has written or uses cannot be read.
    pub(super) fn has_faults(&self) -> bool {
        self.own.has_faults || self.stored.damage.is_some()
    }
}

/// Checks a volume. `tally_of` gives the own tally of an ancestor, if that still exists.
///
/// Unless `is_exact`, a clone's files are not walked while its ancestors have no faults and only the clone's own redundancy and
/// no slower class. It then gets their fewest copies, even if it no longer uses those extents.
pub(super) async fn check(
    probe: &Probe<'_>,
    volume: &VolumeInfo,
    disks: &Disks,
    tally_of: impl Fn(VolumeId) -> Option<Tally>,
    is_exact: bool,
) -> Result<Checked, DriverError> {
    let (driver, checked_at) = (probe.driver, probe.driver.wall());
    let catalog = catalog(driver, volume.id).await?;
    let is_related = |id: VolumeId| id == volume.id || catalog.ancestors.contains(&id);
    let converts = |goal: Goal| goal.volume().is_some_and(is_related);
    let is_converting = driver.records().active_jobs().any(|job| converts(job.goal));
    let (mut own, mut rows, mut after, mut backups) = (Tally::default(), 0, None, Vec::new());
    let (mut usage, mut missing_in, mut is_complete) = (Usage::default(), BTreeSet::new(), true);
    loop {
        let (extents, next) = next_extents(driver, volume.id, after).await?;
        usage.add(driver, &extents);
        let health = probe.health(extents.clone()).await?;
        let has =
            |row: &ExtentRow, fault| health.get(&row.id).is_some_and(|health| health.fault() == Some(fault));
        missing_in.extend(extents.iter().filter(|row| has(row, FileFault::Missing)).map(|row| row.group));
        is_complete &= !extents.iter().any(|row| has(row, FileFault::Unavailable));
        rows += health.len();
        backups.extend(damaged_backups(driver, volume.id, &health).await?);
        backups = DamagedBackup::merged(backups);
        health.into_values().for_each(|health| own.add(health));
        after = next;
        if after.is_none() {
            break;
        }
    }

    own.labeled_bytes = usage.labeled_bytes;
    driver.hints().footprints.insert(volume.id, std::mem::take(&mut usage.footprint));
    driver.note_missing(volume.id, missing_in, is_complete).await;

    let (class, slower) = (slowest_class(&volume.options), driver.schemes().slower_sources_of(volume.id));
    let asks_for_faster = is_faster(class, None) && !slower.is_empty();
    let default = Redundancy::copies(driver.default_copies());
    let wanted = volume.options.redundancy.unwrap_or(default);
    let ancestors: Vec<_> = catalog.ancestors.iter().map(|id| (*id, tally_of(*id))).collect();
    let inherited = || ancestors.iter().filter_map(|(_, tally)| tally.as_ref());
    let differs = |tally: &Tally| {
        tally.has_faults || tally.copies.keys().any(|has| ![wanted, wanted.as_copies()].contains(has))
    };
    let names = Names::new(volume, &catalog);
    let (mut used, mut faults, mut snapshots) = (Tally::default(), BTreeMap::new(), BTreeMap::new());
    let mut from = (own.has_faults
        || asks_for_faster
        || (is_exact && !ancestors.is_empty())
        || inherited().any(differs))
    .then_some(MapPosition::START);
    let mut named = Vec::new();
    let mut used_groups = from.map(|_| BTreeSet::new());
    if from.is_none() {
        inherited().chain([&own]).for_each(|tally| used.join(tally));
    }
    while let Some(position) = from {
        let Uses { uses, health, next } = next_uses(probe, volume.id, position).await?;
        health.values().for_each(|health| used.add(*health));
        used_groups.iter_mut().for_each(|groups| groups.extend(uses.iter().map(|one| one.extent.group)));
        let shared = uses.iter().filter(|one| one.snapshots.is_none() && one.extent.id.volume != volume.id);
        usage.add_shared(driver, shared.map(|one| (&one.extent, one.len)), (class, &slower));
        let faulty = files::faulty(&uses, |id| health.get(&id)?.fault());
        for one in faulty.iter().filter(|one| one.snapshots.is_none()) {
            let known: &mut FileFault = faults.entry(one.ino).or_insert(one.fault);
            *known = known.worse(one.fault);
            if named.len() < NAMED_MAX
                && let Some(query) = names.path_query(one)
                && let PlacementAnswer::Path(Some(path)) = driver.ask(query).await?
            {
                named.push(names.file(one, &path));
            }
        }
        names.note_snapshots(&faulty, &mut snapshots);
        (rows, from) = (rows + uses.len(), next);
    }

    driver.hints().unlabeled_clones.extend(usage.lacks_labels.then_some(volume.id));

    let all_faults = || faults.values().chain(snapshots.values()).copied();
    let damage = all_faults().reduce(FileFault::worse).map(|fault| VolumeDamage {
        volume: names.volume.clone(),
        fault,
        files: faults.len() as u64,
        snapshots: names.damaged(&snapshots).into_iter().take(NAMED_MAX).map(|one| one.name).collect(),
        snapshot_count: snapshots.len() as u64,
    });
    let allowed: BTreeSet<usize> =
        volume.options.redundancies().map(|one| one.unwrap_or(default).as_copies().width()).collect();
    let wanted_copies = allowed.first().copied().unwrap_or(1);
    // The default number of copies rises with the widest group, so it is no promise about existing data.
    let is_below = volume.options.redundancy.is_some()
        && used.copies.keys().any(|has| has.as_copies().width() < wanted_copies);
    let is_degraded = used.copies.iter().any(|(has, copies)| *copies < has.as_copies().width());
    let is_missing = all_faults()
        .chain(backups.iter().map(|backup| backup.fault))
        .any(|fault| fault == FileFault::Missing);
    let fewest = if damage.is_some() { Some(0) } else { used.copies.values().min().copied() };
    Ok(Checked {
        may_improve: own.has_faults || damage.is_some() || is_below || is_degraded,
        unchanged_since: checked_at,
        stored: StoredData {
            checked_at,
            is_current: true,
            redundancies: used.copies.keys().map(ToString::to_string).collect(),
            fewest_copies: fewest.map(|copies| copies as u64),
            wanted_copies: wanted_copies as u64,
            is_below_policy: is_below && !is_converting,
            has_offloaded: used.has_offloaded,
            damage,
            location: Some(usage.location(driver, disks)),
            ..StoredData::default()
        },
        own_groups: usage.groups(),
        used_groups: used_groups.map(Vec::from_iter),
        strict_node: crate::demand::strict_node(&volume.options).map(str::to_owned),
        is_mirrored: volume.options.tier.uploads_all(),
        is_degraded,
        files: [FileFault::Lost, FileFault::Missing, FileFault::Unavailable]
            .map(|fault| faults.values().filter(|has| **has == fault).count() as u64),
        may_return: if is_missing { probe.reasons() } else { Vec::new() },
        newest: names.snapshots.last().map_or(0, |snapshot| snapshot.number),
        name: names.volume,
        named,
        own,
        ancestors,
        snapshots,
        backups,
        rows,
    })
}
