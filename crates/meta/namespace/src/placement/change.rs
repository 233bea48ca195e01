//! Applies a [`PlacementChange`].

use alloc::string::String;
use alloc::vec::Vec;
use types::{
    Epoch, Errno, Feature, GroupId, LayoutId, Nanos, OptionStorage, Redundancy, VolumeChanges, VolumeId,
    VolumeOption, VolumeOptions,
};

use super::answer::open_layout;
use super::{PlacementChange, RECORD_KEY_MAX, RECORD_VALUE_MAX, Successor};
use crate::command::Reply;
use crate::groups::{self, SLOTS_MAX};
use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::query::{ExtentRow, GroupSlot, SlotState};
use crate::row::cluster::{Disk, Group};
use crate::row::data::Extent;
use crate::row::placement::{Closed, OpenLayout, Record};
use crate::row::volume::Volume;
use crate::tx::Outcome;
use crate::wire::Last;
use crate::{level, partitions, path_policies, row};

pub(crate) fn apply(over: &mut Overlay<'_>, now: Nanos, change: &PlacementChange) -> Outcome<Reply> {
    match change {
        PlacementChange::RaiseLevel { level } => return level::raise(over, *level),
        _ if !has_feature(over, Feature::Jobs)? => return Err(Errno::EOPNOTSUPP.into()),
        PlacementChange::PutRecord { key, value } => put_record(over, key, value.as_deref())?,
        PlacementChange::CloseGroup { group, successor } => close(over, *group, *successor)?,
        PlacementChange::OpenGroup { group } => open(over, *group)?,
        PlacementChange::RemoveGroup { group, epoch } => {
            at_epoch(over, *group, *epoch)?;
            closed(over, *group)?.ok_or(Errno::EBUSY)?;
            over.delete(keys::group(*group));
            over.delete(keys::closed(*group));
        }
        PlacementChange::CompleteMove { group: id, epoch } => {
            let mut group = at_epoch(over, *id, *epoch)?;
            install_successor(over, *id, &mut group)?;
            groups::changed(over, *id, group)?;
        }
        PlacementChange::Salvage { group, epoch, disk } => salvage(over, *group, *epoch, disk)?,
        PlacementChange::ForgetDisk { disk } => forget(over, disk)?,
        PlacementChange::OpenLayout { layout } => {
            if *layout > open_layout(over)? {
                over.put(keys::layout(), row::value(&OpenLayout { layout: *layout }));
            }
        }
        PlacementChange::Relocate { layout, group, epoch, extents } => {
            relocate(over, *layout, *group, *epoch, extents)?;
        }
        PlacementChange::SetCopies { copies, .. } if !(1..=SLOTS_MAX).contains(&usize::from(*copies)) => {
            return Err(Errno::EINVAL.into());
        }
        PlacementChange::SetCopies { volume, copies } => {
            set_options(over, *volume, |options| options.redundancy = Some(Redundancy::copies(*copies)))?;
        }
        PlacementChange::SetCode { volume, code } => {
            set_options(over, *volume, |options| options.redundancy = Some(*code))?
        }
        PlacementChange::SetReduction { volume, compression, dedupe } => {
            set_options(over, *volume, |options| {
                (options.compression, options.dedupe) = (*compression, *dedupe)
            })?;
        }
        PlacementChange::SetOptions { volume, changes } => set_by_name(over, *volume, changes)?,
        PlacementChange::SetPathPolicies { volume, policies } => path_policies::set(over, *volume, policies)?,
        PlacementChange::Keys { volume, change } => crate::volume_key::change(over, now, *volume, change)?,
        PlacementChange::Relabel { extents } => path_policies::relabel(over, extents)?,
        PlacementChange::Bucket(change) => crate::bucket::change::apply(over, change)?,
        PlacementChange::Partitions(change) => partitions::apply(over, *change)?,
        PlacementChange::Target(target) => partitions::target::set(over, target)?,
        PlacementChange::Backups(change) => return crate::backups::apply(over, *change),
        PlacementChange::Packing { volume, change } => return crate::packing::apply(over, *volume, change),
        PlacementChange::AddPinnedGroup { disk } => return groups::add_pinned_group(over, disk),
        PlacementChange::AddCodedGroup { disks, needed } => return groups::add_group(over, disks, *needed),
    }
    Ok(Reply::Done)
}

fn put_record(over: &mut Overlay<'_>, key: &[u8], value: Option<&[u8]>) -> Outcome<()> {
    if key.is_empty()
        || key.len() > RECORD_KEY_MAX
        || value.is_some_and(|value| value.len() > RECORD_VALUE_MAX)
    {
        return Err(Errno::EINVAL.into());
    }
    match value {
        Some(value) => over.put(keys::record(key), row::value(&Record { value: value.to_vec() })),
        None => over.delete(keys::record(key)),
    }
    Ok(())
}

fn closed(over: &Overlay<'_>, id: GroupId) -> Outcome<Option<Closed>> {
    Ok(row::get(over, &keys::closed(id))?)
}

fn at_epoch(over: &Overlay<'_>, id: GroupId, epoch: Epoch) -> Outcome<Group> {
    let group: Option<Group> = row::get(over, &keys::group(id))?;
    Ok(group.filter(|group| group.epoch == epoch).ok_or(Errno::ESTALE)?)
}

fn close(over: &mut Overlay<'_>, id: GroupId, successor: Option<Successor>) -> Outcome<()> {
    let group: Group = row::get(over, &keys::group(id))?.ok_or(Errno::ENOENT)?;
    if let Some(successor) = &successor {
        check_successor(over, &group, successor)?;
    }
    let wanted = Closed { successor };
    if closed(over, id)?.as_ref() == Some(&wanted) {
        return Ok(());
    }
    over.put(keys::closed(id), row::value(&wanted));
    groups::changed(over, id, group)
}

fn check_successor(over: &Overlay<'_>, group: &Group, successor: &Successor) -> Outcome<()> {
    if usize::from(successor.index) >= group.slots.len() || group.place_of(&successor.disk).is_some() {
        return Err(Errno::EINVAL.into());
    }
    groups::usable(over, &successor.disk)
}

fn open(over: &mut Overlay<'_>, id: GroupId) -> Outcome<()> {
    let group: Group = row::get(over, &keys::group(id))?.ok_or(Errno::ENOENT)?;
    if closed(over, id)?.is_none() {
        return Ok(());
    }
    over.delete(keys::closed(id));
    groups::changed(over, id, group)
}

/// Puts the group's successor into its slot, as In.
fn install_successor(over: &mut Overlay<'_>, id: GroupId, group: &mut Group) -> Outcome<()> {
    let successor = closed(over, id)?.and_then(|closed| closed.successor).ok_or(Errno::ESTALE)?;
    check_successor(over, group, &successor)?;
    group.slots[usize::from(successor.index)] = GroupSlot { disk: successor.disk, state: SlotState::In };
    over.put(keys::closed(id), row::value(&Closed { successor: None }));
    Ok(())
}

fn salvage(over: &mut Overlay<'_>, id: GroupId, epoch: Epoch, disk: &[u8; 16]) -> Outcome<()> {
    let mut group = at_epoch(over, id, epoch)?;
    if group.place_of(disk).is_none() {
        install_successor(over, id, &mut group)?;
    }
    let at =
        group.place_of(disk).filter(|at| group.slots[*at].state != SlotState::Absent).ok_or(Errno::EINVAL)?;
    // With an erasure code, one salvaged shard cannot replace the other In slots, so they stay In.
    let replaces = group.needed() == 1;
    for slot in group.slots.iter_mut().filter(|slot| replaces && slot.state == SlotState::In) {
        slot.state = SlotState::Absent;
    }
    group.slots[at].state = SlotState::In;
    groups::changed(over, id, group)
}

fn forget(over: &mut Overlay<'_>, disk: &[u8; 16]) -> Outcome<()> {
    let mut is_used = groups::all(over)?.iter().any(|(_, group)| group.place_of(disk).is_some());
    let prefix = keys::prefix(keys::CLUSTER, kind::CLOSED);
    row::scan(over, &prefix, &keys::after(&prefix), false, &mut |_, closed: Closed| {
        is_used |= closed.successor.is_some_and(|successor| successor.disk == *disk);
        !is_used
    })?;
    if is_used {
        return Err(Errno::EBUSY.into());
    }
    // A retired disk keeps its row, which keeps it out of the cluster.
    if row::get::<Disk>(over, &keys::disk(disk))?.is_some_and(|row| !row.retired) {
        over.delete(keys::disk(disk));
    }
    Ok(())
}

fn relocate(
    over: &mut Overlay<'_>,
    layout: LayoutId,
    group: GroupId,
    epoch: Epoch,
    extents: &[ExtentRow],
) -> Outcome<()> {
    // Only partition 0 has the group rows. The leader sends the command there first, so other partitions can skip this
    // check.
    if partitions::partitions(over)?.own == 0 {
        at_epoch(over, group, epoch)?;
    }
    if layout != open_layout(over)? || closed(over, group)?.is_some() {
        return Err(Errno::ESTALE.into());
    }
    for old in extents.iter().filter(|old| old.layout < layout) {
        let key = keys::extent(old.id);
        let Some(extent) = row::get::<Extent>(over, &key)? else { continue };
        // Skip a dead extent, because reclaim may already have read its old location.
        if extent.is_stored() && extent.row(old.id) == *old {
            over.put(key, row::value(&Extent { group, layout, ..extent }));
        }
    }
    Ok(())
}

pub(crate) fn set_options(
    over: &mut Overlay<'_>,
    id: VolumeId,
    set: impl FnOnce(&mut VolumeOptions),
) -> Outcome<()> {
    let volume = row::get::<Volume>(over, &keys::volume(id))?;
    let mut volume =
        volume.filter(|volume| crate::deletion::holds_data(&volume.name)).ok_or(Errno::ENOENT)?;
    let mut options = volume.options.0.unwrap_or_default();
    set(&mut options);
    volume.options = Last(Some(options).filter(|options| !options.is_default()));
    over.put(keys::volume(id), row::value(&volume));
    Ok(())
}

fn set_by_name(over: &mut Overlay<'_>, volume: VolumeId, changes: &[(Vec<u8>, Vec<u8>)]) -> Outcome<()> {
    let level = level::feature_level(over)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // An unknown option belongs to a higher level, so replicas of different releases reply alike.
    let is_supported = |name: &[u8]| {
        VolumeOption::stored_in(OptionStorage::Volume)
            .any(|option| option.name.as_bytes() == name && option.level <= level)
    };
    if !Feature::SetOptions.is_in(level) || !changes.iter().all(|(name, _)| is_supported(name)) {
        return Err(Errno::EOPNOTSUPP.into());
    }
    let texts = changes.iter().map(|(name, value)| (text(name), text(value))).collect();
    let changes = VolumeChanges::parse(&texts).map_err(|_| Errno::EINVAL)?;
    set_options(over, volume, |options| {
        *options = changes.applied_to(options);
        options.is_local_chosen &= Feature::ChosenLocalTier.is_in(level);
    })
}
