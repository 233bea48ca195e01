//! What must be true once the faults have stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use namespace::{ExtentRow, GroupRow, SlotState};
use status::admin::{AdminAnswer, AdminRequest, FileFault, PlacementReport};
use types::{FragmentId, FragmentKind, VolumeId};

use super::disk::Disk;
use super::leader::admin;
use super::setup;
use super::world::{State, World};

/// A read or write of a whole cluster ends within this time.
const PATIENCE: Duration = Duration::from_secs(30);

/// Checks that every group is whole on distinct nodes, and that the disks hold exactly the copies of the surviving files,
/// where their volumes require them.
pub(super) fn check_cluster(state: &State, report: &PlacementReport) -> Result<(), String> {
    let placement = state.placement();
    for group in &placement.groups {
        check_group(state, report, group)?;
    }
    let groups: BTreeMap<_, _> = placement.groups.iter().map(|group| (group.id, group)).collect();
    let (mut expected, mut used) = (BTreeSet::new(), BTreeSet::new());
    for row in live_rows(state)? {
        used.insert(row.group);
        if !state.model.survives(row.id) {
            // What is left of its shards may stay.
            expected.extend(state.model.copies(row.id));
            continue;
        }
        let Some(group) = groups.get(&row.group) else {
            return Err(format!(
                "dead end: extent {} is in group {}, which does not exist",
                row.id, row.group
            ));
        };
        let (has, wanted) = (group.redundancy(), state.options(row.id.volume).redundancy);
        let stays = has.is_coded() && state.model.incomplete.contains(&row.id);
        if wanted.map(|wanted| wanted.for_extent(row.stored_len)) != Some(has) && !stays {
            return Err(format!("extent {} has {has}, but its volume has {wanted:?}", row.id));
        }
        for (slot, index) in group.slots.iter().zip(0..) {
            let id = FragmentId {
                group: row.group,
                extent: row.id,
                layout: row.layout,
                index,
                kind: FragmentKind::needing(has.needed() as u8),
            };
            let disk = Disk::number(slot.disk);
            if !state.disks[disk].fragments.contains(&id) {
                let others: Vec<String> =
                    state.model.copies(row.id).map(|(disk, id)| format!("{id} on disk {disk}")).collect();
                return Err(format!("dead end: disk {disk} lacks {id}; the copies are {others:?}"));
            }
            expected.insert((disk, id));
        }
    }
    for (at, disk) in state.disks.iter().enumerate() {
        let is_retired = placement.disks.iter().any(|row| row.disk == disk.id.0 && row.retired);
        if let Some(id) = disk.fragments.iter().find(|id| !is_retired && !expected.contains(&(at, **id))) {
            return Err(format!("leak: disk {at} keeps {id}; the row is {:?}", state.extent_row(id.extent)));
        }
    }
    match placement.closed.iter().find(|(group, successor)| successor.is_some() || !used.contains(group)) {
        Some((group, None)) => Err(format!("leak: the closed group {group} is empty")),
        Some((group, Some(_))) => Err(format!("dead end: a slot of group {group} is still moving")),
        None => state.check_locations().map_err(|error| error.to_string()),
    }
}

fn check_group(state: &State, report: &PlacementReport, group: &GroupRow) -> Result<(), String> {
    let slots: Vec<(usize, SlotState)> =
        group.slots.iter().map(|slot| (Disk::number(slot.disk), slot.state)).collect();
    let disks = || slots.iter().map(|(disk, _)| &state.disks[*disk]);
    let nodes: BTreeSet<usize> = disks().map(|disk| disk.node).collect();
    let problem = if slots.iter().any(|(_, slot)| *slot != SlotState::In) {
        "is not whole"
    } else if disks().any(|disk| disk.is_destroyed) {
        "has a slot on a destroyed disk"
    } else if nodes.len() < slots.len() {
        "has two slots on one node"
    } else if disks().any(|disk| report.drained_disks.iter().any(|drained| *drained.as_bytes() == disk.id.0))
    {
        "has a slot on a drained disk"
    } else {
        return Ok(());
    };
    Err(format!("dead end: group {} {problem}: {slots:?}", group.id))
}

/// The rows of all extents, which must be those of the model's files.
fn live_rows(state: &State) -> Result<Vec<ExtentRow>, String> {
    let mut rows = Vec::new();
    for (volume, _) in &state.volumes {
        let mut keep = |row: ExtentRow, _| {
            // A member keeps its row, without a location.
            let is_member = state.model.is_mapped(row.id) && state.model.holder(row.id) != row.id;
            rows.extend((!is_member || !row.is_offloaded()).then_some(row));
            true
        };
        namespace::extents(&state.rows, *volume, &mut keep).map_err(|error| error.to_string())?;
    }
    match rows.iter().find(|row| !state.model.is_used(row.id)) {
        Some(row) => Err(format!("leak: the deleted extent {} of group {} keeps its row", row.id, row.group)),
        None if rows.len() < state.model.extents().len() => Err("data lost: a file has no extent row".into()),
        None => Ok(rows),
    }
}

/// Checks that writes work, that only files without a copy fail, that exactly those are listed, and that the rows are consistent.
pub(super) async fn check_files(world: &Arc<World>) -> Result<(), String> {
    let volumes = world.state().volumes.clone();
    let mut lost = BTreeSet::new();
    for (mount, (volume, name)) in setup::mount_all(world).iter().zip(&volumes) {
        match world.within(PATIENCE, mount.write(false)).await {
            Some(Ok(())) => {}
            Some(Err(error)) => return Err(format!("dead end: a write to {name} fails: {error}")),
            None => return Err(format!("dead end: a write to {name} does not end")),
        }
        let files = world.state().model.files_of(*volume);
        for file in &files {
            let (extent, survives) = (file.row.id, world.state().model.survives(file.row.id));
            let is_whole = world.with(|state| !state.model.incomplete.contains(&state.model.holder(extent)));
            match world.within(PATIENCE, mount.read(file)).await {
                Some(Ok(())) if survives => {}
                Some(Err(error)) if survives && is_whole => {
                    return Err(format!("a file with a copy cannot be read: {error}"));
                }
                // A file may lie within the shards that are left of an extent. It cannot be repaired, so it must be listed.
                Some(_) => {
                    world.state().count("files lost to faults");
                    lost.insert((name.clone(), file.ino.0));
                }
                None => return Err(format!("dead end: a read of extent {extent} does not end")),
            }
        }
    }
    let listed = listed_as_lost(world).await?;
    if listed != lost {
        return Err(format!("the check lists {listed:?} as lost, but the lost files are {lost:?}"));
    }
    let state = world.state();
    for volume in volumes.iter().map(|(volume, _)| *volume).chain([VolumeId(0)]) {
        let problems =
            namespace::check(&state.rows, volume, &mut |_| {}).map_err(|error| error.to_string())?;
        if let Some(problem) = problems.first() {
            return Err(format!("the rows of volume {volume} are inconsistent: {problem:?}"));
        }
    }
    Ok(())
}

async fn listed_as_lost(world: &World) -> Result<BTreeSet<(String, u64)>, String> {
    let (mut listed, mut cursor) = (BTreeSet::new(), None);
    loop {
        let request = AdminRequest::Check { cursor, extended: false, without_disk: None };
        let page = match admin(world, request).await {
            AdminAnswer::Checked(page) => page,
            other => return Err(format!("the check was answered with {other:?}")),
        };
        if let Some(file) = page.files.iter().find(|file| file.fault == FileFault::Unavailable) {
            return Err(format!("the check of a whole cluster reports {file:?}"));
        }
        listed.extend(page.files.into_iter().map(|file| (file.volume, file.ino)));
        cursor = page.next;
        if cursor.is_none() {
            return Ok(listed);
        }
    }
}
