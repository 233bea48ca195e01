//! Gives another group to extents that the search after a restore has found, but for which their own group has no space, or
//! whose group a rebuild has dropped. Extents that were committed after the removal of their group get one in the same way.
//!
//! The extent is relocated from its strays, which are deleted at once. If no group of its redundancy has space, it gets the
//! redundancy in which it was found. That frees as much as it takes, so the disks need space for only one extent. A change of
//! redundancy follows, and waits for space while the data is readable.

use std::collections::BTreeSet;

use namespace::ExtentRow;
use store::Source;
use types::{FragmentId, Redundancy};

use crate::copies;
use crate::destinations::Destinations;
use crate::driver::{Driver, DriverError};
use crate::extent_policy::ExtentPolicies;
use crate::plan::targets::{room, roomiest_group};
use crate::relocate::{Relocator, footprint};
use crate::view::{GroupView, View};

/// Data that the search found, but could not yet move to where its extent row points.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Unplaced {
    /// An estimate of the stored bytes for which there is no space.
    pub(super) cramped: u64,
    /// Fragments whose relocation failed for another, transient reason.
    pub(super) deferred: usize,
}

/// Relocates the extent of `stray`, or adds it to `unplaced`. Does nothing if too little of it is readable.
pub(super) async fn rehome(
    driver: &Driver,
    relocator: &Relocator,
    (stray, row): (FragmentId, ExtentRow),
    unplaced: &mut Unplaced,
) -> Result<(), DriverError> {
    let sources = copies::anywhere(driver, stray).await;
    let mut view = driver.view();
    let home = view.find_group(row.group);
    let Some(found) = redundancy_of(&sources) else { return Ok(()) };
    let wanted = || driver.scheme_for(&row).unwrap_or(Redundancy::copies(driver.default_copies()));
    let own = home.map_or_else(wanted, GroupView::redundancy);
    let has_room = |(group, room): (&GroupView, u64)| footprint(&row, group.redundancy()) <= room;
    let is_roomy = best_group(driver, &view, &row, own).is_some();
    let scheme = if !is_roomy && may_keep(&view, home, &row, own, found).await { found } else { own };
    if scheme != own && driver.hints().found_schemes.insert(scheme) {
        driver.provide(scheme).await?;
        view = driver.view();
    }
    let to =
        if is_roomy { best_group(driver, &view, &row, own) } else { roomiest_group(&view, scheme, |_| true) };
    // Each of the extent's strays gets here.
    let share = u64::from(row.stored_len).div_ceil(sources.len() as u64);
    let Some((to, _)) = to.filter(|to| has_room(*to)) else {
        unplaced.cramped += share;
        return Ok(());
    };
    let to = view.joined(to);
    let relocated = relocator.relocate_strays(&row, sources, &to).await?;
    if relocated.bytes > 0 && scheme != own {
        driver.hints().wrong_redundancy.insert(row.id.volume);
    }
    let is_full = to.slots.iter().any(|slot| driver.presence().is_full(slot.disk, driver.elapsed()));
    match relocated.deferred {
        0 => {}
        _ if is_full => unplaced.cramped += share,
        _ => unplaced.deferred += 1,
    }
    Ok(())
}

/// The best group that has room for an extent, and that room. Finding the data a home goes before its placement.
fn best_group<'a>(
    driver: &Driver,
    view: &'a View,
    row: &ExtentRow,
    scheme: Redundancy,
) -> Option<(&'a GroupView, u64)> {
    let (policy, mut destinations) = (ExtentPolicies::new(driver).of(row), Destinations::new(view));
    let rules = policy.required_rules(scheme, view.find_group(row.group).map(|home| &home.place));
    rules.into_iter().chain([policy.last_resort(scheme)]).find_map(|rule| {
        let favored = destinations.favored(&rule);
        favored.iter().map(|to| (*to, room(view, to))).find(|(_, room)| footprint(row, scheme) <= *room)
    })
}

/// The redundancy of which these are the fragments, or `None` if they are too few to be read.
fn redundancy_of(sources: &[Source]) -> Option<Redundancy> {
    let needed = sources.first()?.1.kind.needed();
    let indexes: BTreeSet<u8> = sources.iter().map(|(_, id)| id.index).collect();
    let width = indexes.last()? + 1;
    match needed {
        1 => Some(Redundancy::copies(width)),
        _ if indexes.len() < needed.into() => None,
        _ => Redundancy::coded(needed, width.saturating_sub(needed).max(1)),
    }
}

/// Whether the redundancy in which an extent was found saves space, and survives as many losses as the extent does now.
async fn may_keep(
    view: &View,
    home: Option<&GroupView>,
    row: &ExtentRow,
    own: Redundancy,
    found: Redundancy,
) -> bool {
    let size = |scheme: Redundancy| u64::from(scheme.fragment_len(row.stored_len)) * scheme.width() as u64;
    // An unavailable disk may hold more fragments, which would be deleted when it returns.
    let all_work = view.disks.iter().all(|disk| disk.works || disk.is_retired || disk.slots == 0);
    if !all_work || size(found) >= size(own) {
        return false;
    }
    let Some(home) = home else { return true };
    fragments_at_home(view, home, &[*row]).await[0] <= usize::from(home.needed) + found.tolerated()
}

/// For each of a group's extents, the number of its fragments that the working disks of the group have.
pub(super) async fn fragments_at_home(view: &View, group: &GroupView, rows: &[ExtentRow]) -> Vec<usize> {
    let (joined, mut counts) = (view.joined(group), vec![0; rows.len()]);
    for (index, slot) in group.slots.iter().enumerate() {
        let disk = &view.disks[slot.disk];
        let Some(store) = disk.store.as_ref().filter(|_| disk.works) else { continue };
        let ids = rows.iter().map(|row| joined.fragment(row.id, row.layout, index)).collect();
        let there = store.have(ids).await.unwrap_or_default();
        counts.iter_mut().zip(there).for_each(|(count, is_there)| *count += usize::from(is_there));
    }
    counts
}
