//! Disks, and the placement groups that span them.
//!
//! A placement group is an ordered list of slots, each on another disk. A slot's state says whether writers must write
//! to it:
//!
//! - *In*: it is written, and has every acknowledged fragment of the group that its disk has not lost.
//! - *Filling*: it is written, but lacks older fragments. It becomes In once they have been copied to it.
//! - *Absent*: its disk is away, and it is not written. It becomes Filling when the disk returns or another disk takes
//!   it over.
//!
//! Every change of the set of written slots raises the group's epoch, and stores refuse writes with a lower epoch. This
//! fences writers that still use the old set. For the same reason, a fill counts only if the epoch has not changed
//! since it began.
//!
//! A group never has fewer In slots than are needed to read it, whatever happens to their disks. A slot that the group
//! cannot spare stays In even while its disk is away. Writes to the group then fail, so the disk misses nothing.

use alloc::vec::Vec;
use types::{Epoch, Errno, Feature, GroupId};

use crate::command::Reply;
use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::query::{GroupSlot, SlotState};
use crate::row;
use crate::row::cluster::{Counters, Disk, Group};
use crate::rows::RowsError;
use crate::tx::Outcome;
use crate::wire::Last;

/// The most slots of a group, and therefore the most copies of an extent.
pub(crate) const SLOTS_MAX: usize = 16;

/// The most groups that a cluster has at a time. It bounds the commands that read every group.
pub const GROUPS_MAX: usize = 8_192;

/// The most groups at feature level 0, where no group is ever removed.
pub const GROUPS_MAX_AT_LEVEL_0: usize = 1_024;

/// Most disks of a cluster, retired ones included.
pub(crate) const DISKS_MAX: usize = 4_096;

/// Adds a disk, or updates its size. `ESTALE` if it was retired, because its slots may belong to other disks now.
pub(crate) fn add_disk(over: &mut Overlay<'_>, disk: &[u8; 16], bytes: u64) -> Outcome<Reply> {
    let key = keys::disk(disk);
    match row::get::<Disk>(over, &key)? {
        Some(known) if known.retired => return Err(Errno::ESTALE.into()),
        Some(_) => {}
        None if count(over, kind::DISK)? >= DISKS_MAX => return Err(Errno::ENOSPC.into()),
        None => {}
    }
    over.put(key, row::value(&Disk { bytes, retired: false }));
    Ok(Reply::Done)
}

/// Creates a group with one In slot on each of these disks, of which `needed` suffice to read the data. If an equal
/// group exists, replies with its ID.
pub(crate) fn add_group(over: &mut Overlay<'_>, disks: &[[u8; 16]], needed: u8) -> Outcome<Reply> {
    let repeated = disks.iter().enumerate().any(|(at, disk)| disks[..at].contains(disk));
    let is_code = || usize::from(needed) < disks.len();
    if disks.is_empty() || !(needed == 1 || needed > 1 && is_code()) || disks.len() > SLOTS_MAX || repeated {
        return Err(Errno::EINVAL.into());
    }
    add(over, disks, Last((needed > 1).then_some(needed)))
}

/// Creates a pinned group on a disk. If the disk has one, replies with its ID.
pub(crate) fn add_pinned_group(over: &mut Overlay<'_>, disk: &[u8; 16]) -> Outcome<Reply> {
    if !has_feature(over, Feature::Locality)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    add(over, &[*disk], Group::PINNED)
}

fn add(over: &mut Overlay<'_>, disks: &[[u8; 16]], data_shards: Last<u8>) -> Outcome<Reply> {
    for disk in disks {
        usable(over, disk)?;
    }
    let groups = all(over)?;
    let same = |group: &Group| {
        (group.slots.len(), group.data_shards) == (disks.len(), data_shards)
            && disks.iter().all(|disk| group.place_of(disk).is_some())
    };
    if let Some((id, _)) = groups.iter().find(|(_, group)| same(group)) {
        return Ok(Reply::Group(*id));
    }
    let most = if has_feature(over, Feature::ManyGroups)? { GROUPS_MAX } else { GROUPS_MAX_AT_LEVEL_0 };
    if groups.len() >= most {
        return Err(Errno::ENOSPC.into());
    }
    let mut counters: Counters = crate::cluster::counters(over)?;
    let id = counters.group;
    counters.group = GroupId(id.0.checked_add(1).ok_or(Errno::ENOSPC)?);
    over.put(keys::counters(), row::value(&counters));
    let slots = disks.iter().map(|disk| GroupSlot { disk: *disk, state: SlotState::In }).collect();
    let epoch = crate::restored::row(over)?.map_or(Epoch(1), |restored| restored.first_epoch);
    over.put(keys::group(id), row::value(&Group { epoch, slots, data_shards }));
    Ok(Reply::Group(id))
}

/// Marks a disk's slots as Absent, except where that would leave a group with too few In slots.
pub(crate) fn disk_absent(over: &mut Overlay<'_>, disk: &[u8; 16]) -> Outcome<Reply> {
    known(over, disk)?;
    for (id, group) in all(over)? {
        absent_in(over, id, group, disk)?;
    }
    Ok(Reply::Done)
}

/// Marks a disk's slot in one group as Absent, unless that would leave too few In slots.
pub(crate) fn slot_absent(over: &mut Overlay<'_>, id: GroupId, disk: &[u8; 16]) -> Outcome<Reply> {
    known(over, disk)?;
    let group: Group = row::get(over, &keys::group(id))?.ok_or(Errno::ENOENT)?;
    absent_in(over, id, group, disk)?;
    Ok(Reply::Done)
}

fn absent_in(over: &mut Overlay<'_>, id: GroupId, mut group: Group, disk: &[u8; 16]) -> Outcome<()> {
    match group.place_of(disk) {
        Some(at) if group.slots[at].state != SlotState::Absent && !group.is_last_in(at) => {
            group.slots[at].state = SlotState::Absent;
            changed(over, id, group)
        }
        _ => Ok(()),
    }
}

/// Marks a returned disk's Absent slots as Filling, so that they are written again and get their missing fragments.
pub(crate) fn disk_back(over: &mut Overlay<'_>, disk: &[u8; 16]) -> Outcome<Reply> {
    usable(over, disk)?;
    for (id, mut group) in all(over)? {
        let Some(at) = group.place_of(disk) else { continue };
        if group.slots[at].state == SlotState::Absent {
            group.slots[at].state = SlotState::Filling;
            changed(over, id, group)?;
        }
    }
    Ok(Reply::Done)
}

/// Marks a Filling slot as In. `ESTALE` if the group has changed since `epoch`; the caller must then check the fill
/// again. The set of written slots does not change, so the epoch stays the same.
pub(crate) fn slot_filled(
    over: &mut Overlay<'_>,
    id: GroupId,
    disk: &[u8; 16],
    epoch: Epoch,
) -> Outcome<Reply> {
    let key = keys::group(id);
    let mut group: Group = row::get(over, &key)?.ok_or(Errno::ENOENT)?;
    let at = group.place_of(disk).filter(|_| group.epoch == epoch).ok_or(Errno::ESTALE)?;
    match group.slots[at].state {
        SlotState::In => return Ok(Reply::Done),
        SlotState::Absent => return Err(Errno::ESTALE.into()),
        SlotState::Filling => group.slots[at].state = SlotState::In,
    }
    over.put(key, row::value(&group));
    Ok(Reply::Done)
}

/// As [`take_slot`], but also retires the old disk if that was its last slot.
pub(crate) fn replace_slot(
    over: &mut Overlay<'_>,
    id: GroupId,
    old: &[u8; 16],
    new: &[u8; 16],
) -> Outcome<Reply> {
    if take(over, id, old, new)? && all(over)?.iter().all(|(_, group)| group.place_of(old).is_none()) {
        let row = known(over, old)?;
        over.put(keys::disk(old), row::value(&Disk { retired: true, ..row }));
    }
    Ok(Reply::Done)
}

/// Gives an Absent slot to another disk, in the state Filling. `EBUSY` if the slot is not Absent, and `EINVAL` if the
/// new disk already has another slot in the group.
pub(crate) fn take_slot(
    over: &mut Overlay<'_>,
    id: GroupId,
    old: &[u8; 16],
    new: &[u8; 16],
) -> Outcome<Reply> {
    take(over, id, old, new).map(|_| Reply::Done)
}

/// Moves a slot from the disk `old` to `new`. Returns `false` if an earlier command has already done so.
fn take(over: &mut Overlay<'_>, id: GroupId, old: &[u8; 16], new: &[u8; 16]) -> Outcome<bool> {
    usable(over, new)?;
    let mut group: Group = row::get(over, &keys::group(id))?.ok_or(Errno::ENOENT)?;
    let at = match (group.place_of(old), group.place_of(new)) {
        (None, Some(_)) => return Ok(false),
        (Some(at), None) => at,
        _ => return Err(Errno::EINVAL.into()),
    };
    if group.slots[at].state != SlotState::Absent {
        return Err(Errno::EBUSY.into());
    }
    group.slots[at] = GroupSlot { disk: *new, state: SlotState::Filling };
    changed(over, id, group)?;
    Ok(true)
}

/// Retires a disk for good. Its slots become Absent, so that other disks can take them over. `EBUSY` if a group would
/// have too few In slots without it, which would lose data.
pub(crate) fn retire_disk(over: &mut Overlay<'_>, disk: &[u8; 16]) -> Outcome<Reply> {
    let row = known(over, disk)?;
    let last = |group: &Group| group.place_of(disk).is_some_and(|at| group.is_last_in(at));
    if all(over)?.iter().any(|(_, group)| last(group)) {
        return Err(Errno::EBUSY.into());
    }
    disk_absent(over, disk)?;
    over.put(keys::disk(disk), row::value(&Disk { retired: true, ..row }));
    Ok(Reply::Done)
}

impl Group {
    /// The index of the disk's slot in this group.
    pub(crate) fn place_of(&self, disk: &[u8; 16]) -> Option<usize> {
        self.slots.iter().position(|slot| slot.disk == *disk)
    }

    /// How many slots are needed to read the data.
    pub(crate) fn needed(&self) -> u8 {
        self.data_shards.0.unwrap_or(1).max(1)
    }

    /// Whether the slot is In, and the other In slots would not suffice to read the data.
    fn is_last_in(&self, at: usize) -> bool {
        let is_in = |slot: &GroupSlot| slot.state == SlotState::In;
        is_in(&self.slots[at]) && self.slots.iter().filter(|slot| is_in(slot)).count() <= self.needed().into()
    }
}

/// Stores a group under the next epoch, after the set of slots that must be written has changed.
pub(crate) fn changed(over: &mut Overlay<'_>, id: GroupId, mut group: Group) -> Outcome<()> {
    group.epoch = Epoch(group.epoch.0.checked_add(1).ok_or(Errno::ENOSPC)?);
    over.put(keys::group(id), row::value(&group));
    Ok(())
}

fn known(over: &Overlay<'_>, disk: &[u8; 16]) -> Outcome<Disk> {
    Ok(row::get::<Disk>(over, &keys::disk(disk))?.ok_or(Errno::ENOENT)?)
}

pub(crate) fn usable(over: &Overlay<'_>, disk: &[u8; 16]) -> Outcome<()> {
    if known(over, disk)?.retired { Err(Errno::ESTALE.into()) } else { Ok(()) }
}

/// Every group, in the order of their ids.
pub(crate) fn all(over: &Overlay<'_>) -> Result<Vec<(GroupId, Group)>, RowsError> {
    let prefix = keys::prefix(keys::CLUSTER, kind::GROUP);
    let mut groups = Vec::new();
    row::scan(over, &prefix, &keys::after(&prefix), false, &mut |key, group: Group| {
        groups.push((keys::group_of(key), group));
        true
    })?;
    Ok(groups)
}

fn count(over: &Overlay<'_>, kind: u8) -> Result<usize, RowsError> {
    use crate::rows::Rows;
    let prefix = keys::prefix(keys::CLUSTER, kind);
    let mut count = 0;
    over.scan(&prefix, &keys::after(&prefix), false, &mut |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}
