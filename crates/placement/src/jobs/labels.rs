//! Labels a volume's extents with the redundancy that their files ask for, before a job moves them.

use std::collections::BTreeMap;

use namespace::{ExtentRow, PlacementAnswer, PlacementChange, PlacementQuery, Relabel};
use types::{ExtentId, Ino, Redundancy, VolumeId};

use crate::driver::{Driver, DriverError};
use crate::paths::Paths;

/// Map rows that are read per step.
const LOOK: u32 = 2_048;

/// What the map rows of one step ask of an extent.
struct Wish {
    row: ExtentRow,
    /// The highest redundancy among their files.
    label: Option<Redundancy>,
    references: u32,
}

/// Labels the extents of the map rows from `from` on. `own` is the volume's redundancy. Returns where to go on.
///
/// An extent that other files or snapshots share never gets a lower redundancy this way.
pub(super) async fn step(
    driver: &Driver,
    (volume, own): (VolumeId, Redundancy),
    from: (Ino, u64),
) -> Result<Option<(Ino, u64)>, DriverError> {
    let PlacementAnswer::Parts { parts, next } =
        driver.ask(PlacementQuery::Parts { volume, from, look: LOOK }).await?
    else {
        return Err(DriverError::Protocol);
    };
    let (summary, mut paths) = (driver.paths_of(volume), Paths::of(driver, volume).await?);
    let tolerated = |label: Option<Redundancy>| summary.current(label).unwrap_or(own).tolerated();
    let mut wishes = BTreeMap::<ExtentId, Wish>::new();
    // A clone's inherited extents follow the volume that wrote them.
    for part in parts.iter().filter(|part| part.extent.id.volume == volume) {
        let label = paths.policy(part.ino).await?.redundancy;
        let wish = wishes.entry(part.extent.id).or_insert(Wish { row: part.extent, label, references: 0 });
        wish.references += 1;
        if tolerated(label) > tolerated(wish.label) {
            wish.label = label;
        }
    }
    let changed = wishes.into_values().filter(|wish| wish.label != wish.row.codec.label());
    let extents: Vec<Relabel> = changed
        .map(|Wish { row, label, references }| Relabel {
            extent: row.id,
            label: Redundancy::to_bits(label),
            references: (tolerated(label) < tolerated(row.codec.label())).then_some(references),
        })
        .collect();
    if !extents.is_empty() {
        driver.change(PlacementChange::Relabel { extents }).await?;
    }
    Ok(next)
}
