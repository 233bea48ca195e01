//! Labels extents with the redundancy and the class that their files ask for, before a job moves them.
//!
//! The job's volume comes first, and may lower the labels of its own extents. Its clones then raise those that they share,
//! in their files and in their snapshots. A class is decided by the files of the volume that wrote the extent, unless those of a clone
//! ask for a faster one.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{
    Answer, ExtentRow, MapPosition, PlacementChange, PlacementQuery, Query, Relabel, SnapshotAnswer,
    SnapshotQuery,
};
use types::{DeviceClass, ExtentId, Ino, Redundancy, VolumeId, VolumeOptions, label_bits};

use crate::driver::clone_classes::is_faster;
use crate::driver::{Driver, DriverError};
use crate::family::{Rules, Walk};
use crate::paths::Paths;

/// Map rows that are read per step.
const LOOK: u32 = 2_048;

/// A position in a walk.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Position {
    /// The inode and offset of a present map row.
    Files(Ino, u64),
    /// Among the map rows of a clone's snapshots, which follow.
    Snapshots(MapPosition),
}

/// Where a walk begins.
pub(crate) const START: Position = Position::Files(Ino(0), 0);

/// The redundancy that the files in one page of map rows require for an extent.
pub(crate) struct Wish {
    pub(crate) row: ExtentRow,
    /// The highest redundancy among their files; `None` is that of the volume.
    pub(crate) label: Option<Redundancy>,
    references: u32,
}

/// Returns the required redundancy of each extent in a page of map rows, and the next page's position. `own` is the
/// volume's redundancy.
pub(crate) async fn wishes(
    driver: &Driver,
    (volume, own): (VolumeId, Redundancy),
    paths: &mut Paths<'_>,
    from: Position,
) -> Result<(Vec<Wish>, Option<Position>), DriverError> {
    let (labels, next) = match from {
        Position::Files(ino, offset) => of_files(driver, volume, paths, (ino, offset)).await?,
        Position::Snapshots(from) => of_snapshots(driver, volume, paths, from).await?,
    };
    let tolerated = |label: Option<Redundancy>| label.unwrap_or(own).tolerated();
    let mut wishes = BTreeMap::<ExtentId, Wish>::new();
    for (row, label) in labels {
        let wish = wishes.entry(row.id).or_insert(Wish { row, label, references: 0 });
        wish.references += 1;
        if tolerated(label) > tolerated(wish.label) {
            wish.label = label;
        }
    }
    Ok((wishes.into_values().collect(), next))
}

/// The extent of each map row of a page with the label that the row asks for, and the next page.
type Page = (Vec<(ExtentRow, Option<Redundancy>)>, Option<Position>);

async fn of_files(
    driver: &Driver,
    volume: VolumeId,
    paths: &mut Paths<'_>,
    from: (Ino, u64),
) -> Result<Page, DriverError> {
    let (parts, next) = driver.ask(PlacementQuery::Parts { volume, from, look: LOOK }).await?.into_parts()?;
    let mut labels = Vec::new();
    for part in parts {
        labels.push((part.extent, paths.policy(part.ino).await?.redundancy));
    }
    let next = match next {
        Some((ino, offset)) => Some(Position::Files(ino, offset)),
        None if has_snapshots_to_walk(driver, volume).await? => Some(Position::Snapshots(MapPosition::START)),
        None => None,
    };
    Ok((labels, next))
}

/// Whether the volume is a clone with snapshots. Other volumes need no scan of their snapshots, because extents that a
/// volume wrote itself follow its redundancy without a label.
async fn has_snapshots_to_walk(driver: &Driver, volume: VolumeId) -> Result<bool, DriverError> {
    let answer = driver.service().read(Query::Snapshots(SnapshotQuery::Catalog(volume))).await?;
    let Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) = answer else { return Ok(false) };
    Ok(driver.can_query_snapshots(volume) && !catalog.ancestors.is_empty() && !catalog.snapshots.is_empty())
}

/// The inherited extents that only the snapshots of a clone read.
async fn of_snapshots(
    driver: &Driver,
    volume: VolumeId,
    paths: &mut Paths<'_>,
    from: MapPosition,
) -> Result<Page, DriverError> {
    let (uses, next) = driver.ask(PlacementQuery::Uses { volume, from, look: LOOK }).await?.into_uses()?;
    let present: BTreeSet<ExtentId> =
        uses.iter().filter(|used| used.snapshots.is_none()).map(|used| used.extent.id).collect();
    let of_paths: BTreeSet<Redundancy> = paths.own.values().filter_map(|policy| policy.redundancy).collect();
    let mut labels = Vec::new();
    for used in uses {
        if used.extent.id.volume != volume && !present.contains(&used.extent.id) {
            // The directory of a deleted file is unknown, so its data keeps a label that some path asks for.
            let kept = used.extent.codec.label().filter(|label| of_paths.contains(label));
            labels.push((used.extent, paths.policy(used.ino).await?.redundancy.or(kept)));
        }
    }
    Ok((labels, next.map(Position::Snapshots)))
}

/// The labels that have to change in a page of a walk, and the next page.
pub(super) async fn corrections(
    driver: &Driver,
    walk: &Walk,
    from: Position,
) -> Result<(Vec<Relabel>, Option<Position>), DriverError> {
    let mut paths = Paths::of(driver, walk.volume).await?;
    let (wishes, next) = wishes(driver, (walk.volume, walk.rules.own), &mut paths, from).await?;
    let correction = |wish: &Wish| match wish.row.id.volume {
        owner if owner == walk.volume && walk.is_target => exactly(&walk.rules, wish),
        owner => at_least(walk, walk.owners.get(&owner)?, wish),
    };
    Ok((wishes.iter().filter_map(correction).collect(), next))
}

/// Gives an extent the label that its files ask for. One that other map rows share never gets a lower redundancy this way.
fn exactly(rules: &Rules, Wish { row, label, references }: &Wish) -> Option<Relabel> {
    let is_lower = rules.scheme(*label).tolerated() < rules.scheme(row.codec.label()).tolerated();
    (*label != row.codec.label()).then(|| Relabel {
        extent: row.id,
        label: label_bits((*label, row.codec.class())),
        references: is_lower.then_some(*references),
    })
}

/// Changes the label of an extent only if it survives fewer losses than its files ask for.
fn at_least(walk: &Walk, owner: &Rules, wish: &Wish) -> Option<Relabel> {
    let wanted = wish.label.unwrap_or(walk.rules.own);
    let is_enough = |label: Option<Redundancy>| {
        owner.scheme(label).tolerated() >= wanted.tolerated()
            && (!walk.is_target || owner.tolerated_cold(label) >= walk.rules.tolerated_cold(wish.label))
    };
    let label = if is_enough(wish.label) { wish.label } else { Some(wanted) };
    (!is_enough(wish.row.codec.label())).then(|| Relabel {
        extent: wish.row.id,
        label: label_bits((label, wish.row.codec.class())),
        references: None,
    })
}

/// The class labels that have to change in a page of a volume's map rows, and the next page. An extent that several files share
/// gets the fastest of their classes, and a slower one only if all its references are in the page and no clone asks for its class.
///
/// The extents of the volume's sources only ever get a faster class. Its own are left alone unless it `is_target`.
pub(super) async fn class_corrections(
    driver: &Driver,
    (volume, is_target): (VolumeId, bool),
    from: Position,
) -> Result<(Vec<Relabel>, Option<Position>), DriverError> {
    let (owners, of_clones) = {
        let schemes = driver.schemes();
        let owners = schemes.slower_sources_of(volume).into_iter().chain([volume]);
        let owners: BTreeMap<VolumeId, VolumeOptions> =
            owners.filter_map(|id| Some((id, schemes.volumes.get(&id)?.clone()))).collect();
        (owners, schemes.classes_of_clones.get(&volume).cloned().unwrap_or_default())
    };
    let (Position::Files(ino, offset), Some(options)) = (from, owners.get(&volume)) else {
        return Ok((Vec::new(), None));
    };
    let (parts, next) =
        driver.ask(PlacementQuery::Parts { volume, from: (ino, offset), look: LOOK }).await?.into_parts()?;
    let slowness = |label: Option<DeviceClass>| options.class_for(label).map_or(u8::MAX, |class| class as u8);
    let (mut paths, mut wishes) = (Paths::of(driver, volume).await?, BTreeMap::new());
    for part in parts.into_iter().filter(|part| owners.contains_key(&part.extent.id.volume)) {
        let class = paths.policy(part.ino).await?.device_class;
        let (_, fastest, references) = wishes.entry(part.extent.id).or_insert((part.extent.codec, class, 0));
        *references += 1;
        if slowness(class) < slowness(*fastest) {
            *fastest = class;
        }
    }
    let mut corrections = Vec::new();
    for (extent, (codec, class, references)) in wishes {
        let relabel =
            |class, references| Relabel { extent, label: label_bits((codec.label(), class)), references };
        if extent.volume != volume {
            let (wanted, has) = (options.class_for(class), owners[&extent.volume].class_for(codec.class()));
            corrections.extend(is_faster(wanted, has).then(|| relabel(wanted, None)));
        } else if is_target && codec.class() != class {
            let is_slower = slowness(class) > slowness(codec.class());
            let is_held = is_slower && codec.class().is_some_and(|label| of_clones.contains(&label));
            corrections.extend((!is_held).then(|| relabel(class, is_slower.then_some(references))));
        }
    }
    Ok((corrections, next.map(|(ino, offset)| Position::Files(ino, offset))))
}

/// How far a job has come with its walks. A walk whose rules have changed is repeated.
#[derive(Default)]
pub(super) struct Labeling {
    done: BTreeMap<VolumeId, Walk>,
    current: Option<(Walk, Position)>,
}

impl Labeling {
    /// The first of the walks that is not done.
    pub(super) fn next<'a>(&self, walks: &'a [Walk]) -> Option<&'a Walk> {
        walks.iter().find(|walk| self.done.get(&walk.volume) != Some(walk))
    }

    /// Labels the next page of a walk. Returns whether any label had to change.
    pub(super) async fn step(&mut self, driver: &Driver, walk: &Walk) -> Result<bool, DriverError> {
        if walk.is_target {
            self.done.clear();
        }
        let from = self.current.as_ref().filter(|(current, _)| current == walk).map_or(START, |(_, at)| *at);
        let (extents, next) = corrections(driver, walk, from).await?;
        let has_changes = !extents.is_empty();
        if has_changes {
            driver.change(PlacementChange::Relabel { extents }).await?;
        }
        self.current = next.map(|next| (walk.clone(), next));
        if next.is_none() {
            self.done.insert(walk.volume, walk.clone());
        }
        Ok(has_changes)
    }
}
