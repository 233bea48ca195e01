//! Slots of disks that are absent: when they are given up, return, or are rebuilt elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use namespace::{Command, SlotState};
use store::FragmentStore;
use types::Redundancy;

use super::groups::{can_be_written, is_writable};
use super::targets::{Purpose, Targets};
use crate::presence::Successors;
use crate::view::{GroupView, View};

/// Marks the slots of unavailable and failed disks Absent, but only where enough complete slots remain on working
/// disks. Otherwise the group would still be unwritable, and the first disk to return would no longer count as
/// complete.
pub(super) fn give_up(view: &View) -> Vec<Command> {
    // For each disk: the groups that can continue without it, and whether any other group must wait for it.
    let mut disks: BTreeMap<usize, (Vec<&GroupView>, bool)> = BTreeMap::new();
    let awaited = awaited_zone(view);
    for group in &view.groups {
        for slot in group.slots.iter().filter(|slot| slot.state != SlotState::Absent) {
            if !view.disks[slot.disk].is_given_up {
                continue;
            }
            let (without, waits) = disks.entry(slot.disk).or_default();
            let is_awaited = awaited.as_ref().is_some_and(|(zone, served)| {
                let disk = &view.disks[slot.disk];
                view.zone_name(disk) == *zone
                    && !(disk.is_leaving() || disk.is_retired)
                    && !served.contains(&group.redundancy())
            });
            if is_awaited {
                *waits = true;
            } else if !view.is_stranded(group) {
                without.push(group);
            } else if group.complete_besides(slot.disk) >= group.needed.into() {
                *waits = true;
            }
        }
    }
    let mut commands = Vec::new();
    for (disk, (without, waits)) in disks {
        let disk = view.disks[disk].id.0;
        match waits {
            // The last complete slot of a group keeps the state In regardless.
            false if !without.is_empty() => commands.push(Command::DiskAbsent { disk }),
            _ => commands.extend(without.iter().map(|group| Command::SlotAbsent { group: group.id, disk })),
        }
    }
    commands
}

/// In stretch mode, a data center in which no disk works, if the other cannot write some redundancy; and the redundancies that it can
/// write. Only their slots are given up there. For the others that would gain nothing, and if only the link is cut, it would keep that
/// data center from taking over.
fn awaited_zone(view: &View) -> Option<(&str, BTreeSet<Redundancy>)> {
    let is_down = |zone: &&String| !view.disks.iter().any(|disk| disk.works && view.zone_name(disk) == *zone);
    let zone = view.stretch.as_ref()?.zones.iter().find(is_down)?;
    let writable = view.groups.iter().filter(|group| is_writable(view, group)).map(GroupView::redundancy);
    let served: BTreeSet<Redundancy> = writable.filter(|scheme| view.schemes.contains(scheme)).collect();
    let writes_wait = view
        .groups
        .iter()
        .map(GroupView::redundancy)
        .any(|scheme| scheme.width() > 1 && view.schemes.contains(&scheme) && !served.contains(&scheme));
    writes_wait.then_some((zone, served))
}

/// The disks that count as failed because of a hang, and that reads or writes may be waiting for.
pub(crate) fn needed_after_hang(view: &View) -> Vec<&Arc<dyn FragmentStore>> {
    let blocked = view.groups.iter().filter(|group| !is_writable(view, group));
    let needed: BTreeSet<usize> = blocked.flat_map(|group| &group.slots).map(|slot| slot.disk).collect();
    // A disk that has lost its slots can still form a new group.
    let lacks_disks = view.pools.iter().any(|pool| !can_be_written(view, *pool));
    let disks = view
        .disks
        .iter()
        .enumerate()
        .filter(|(at, disk)| needed.contains(at) || lacks_disks && disk.slots == 0);
    disks.filter_map(|(_, disk)| disk.store.as_ref()).filter(|store| store.may_recover()).collect()
}

/// Returns Absent slots to their own disks, once those work again.
pub(super) fn take_back(view: &View) -> Vec<Command> {
    let absent =
        view.groups.iter().flat_map(|group| &group.slots).filter(|slot| slot.state == SlotState::Absent);
    let back: BTreeSet<usize> = absent.map(|slot| slot.disk).filter(|disk| view.disks[*disk].works).collect();
    back.into_iter().map(|disk| Command::DiskBack { disk: view.disks[disk].id.0 }).collect()
}

/// Reassigns the Absent slots of disks that are retired or have been away too long. Each group reassigns one slot at a
/// time, and only while a complete copy exists to rebuild from; otherwise the old disk may hold the only copy.
pub(super) fn take_over(view: &View) -> Vec<Command> {
    let mut groups: Vec<&GroupView> = view.groups.iter().filter(|group| !view.is_stranded(group)).collect();
    // The most endangered groups get the space first.
    groups.sort_by_cached_key(|group| view.copies_held(group));
    let (mut targets, mut commands) = (Targets::for_rebuild(view), Vec::new());
    for group in groups {
        for (index, slot) in
            group.slots.iter().enumerate().filter(|(_, slot)| slot.state == SlotState::Absent)
        {
            let old = &view.disks[slot.disk];
            let Some(new) = targets.assign(group, index, Purpose::Rebuild(old.successors)) else { continue };
            // On one machine, a blank disk in the place of an old one means that the old one was replaced on purpose. In a
            // cluster it may only be mounted late.
            let is_for_good = old.is_retired || (!view.is_cluster && old.successors == Successors::Blank);
            let (group, old, new) = (group.id, old.id.0, view.disks[new].id.0);
            commands.push(match is_for_good {
                true => Command::ReplaceSlot { group, old, new },
                false => Command::TakeSlot { group, old, new },
            });
            break;
        }
    }
    commands
}

/// A Filling slot whose disk has no space for the rest of the group.
pub(super) fn cramped_slot(view: &View, group: &GroupView) -> Option<usize> {
    group.slots.iter().position(|slot| {
        let disk = &view.disks[slot.disk];
        // The disk's usage may include another slot's copies, so a refused write is the more reliable sign.
        let lacks_space =
            disk.is_full || (group.is_measured && disk.lacks(group.id, group.bytes) > disk.space.free);
        slot.state == SlotState::Filling && disk.works && group.bytes > 0 && lacks_space
    })
}

/// Assigns Filling slots whose disk is full to disks with space.
pub(super) fn retarget(view: &View) -> Vec<Command> {
    let (mut targets, mut commands) = (Targets::new(view), Vec::new());
    for group in &view.groups {
        let Some(index) = cramped_slot(view, group).filter(|_| !view.is_stranded(group)) else { continue };
        let Some(new) = targets.assign(group, index, Purpose::Move) else { continue };
        let (group, old, new) = (group.id, view.disks[group.slots[index].disk].id.0, view.disks[new].id.0);
        commands.extend([Command::SlotAbsent { group, disk: old }, Command::TakeSlot { group, old, new }]);
    }
    commands
}

/// The number of Absent slots that no disk could take over.
pub(crate) fn stuck_slots(view: &View) -> usize {
    let targets = Targets::new(view);
    let stuck = |group: &GroupView| {
        let absent = (0..group.slots.len()).filter(|index| group.slots[*index].state == SlotState::Absent);
        absent
            .filter(|index| targets.find(group, *index, Purpose::Rebuild(Successors::Any)).is_none())
            .count()
    };
    view.groups.iter().map(stuck).sum()
}
