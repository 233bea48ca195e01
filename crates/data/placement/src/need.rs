//! Whether the cluster can do without a disk. Every command, job and timeout that gives one up asks [`Driver::need_of`].

use std::collections::BTreeSet;

use extents::Group;
use namespace::SlotState;
use store::DiskId;
use types::{BlockSet, FragmentId, GroupId};

use crate::damage::coverage::{Coverage, may_restore};
use crate::damage::findings::OfExtent;
use crate::driver::Driver;
use crate::view::{DiskView, GroupView, View};

/// How a disk would leave.
#[derive(Clone, Copy)]
pub(crate) enum Parting<'a> {
    /// By `disk fail`, before its slots are rebuilt. Whatever it had of these groups has been salvaged.
    Failure(&'a BTreeSet<GroupId>),
    /// By `disk remove` or by a timeout, after other disks have taken its slots.
    Removal,
    /// With its node, which is being drained. `plan/release.rs` judges the slots, and lets strict volumes go.
    NodeDrain,
}

/// Why a disk is still needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// This disk, which has the other copies, is unavailable.
    Partner(DiskId),
    /// The job `restore` has not found all data.
    Search,
    /// Other copies of its data are damaged or absent.
    GoodCopy,
    /// It returns errors for blocks that no other disk has.
    BadSectors,
    /// Some data is missing, and the disk may have it under a header that it could not read.
    UnreadHeaders,
    /// A rebuild may yet find its source damaged.
    Rebuild,
}

/// Whether a disk may have copies of a group. An outdated slot has all but the latest data, and so has a disk whose slot
/// another one has only begun to fill.
fn may_hold(view: &View, at: usize, group: &GroupView) -> bool {
    let disk = &view.disks[at];
    group.slots.iter().any(|slot| slot.disk == at || (!disk.works && slot.state == SlotState::Filling))
        || disk.bytes_of(group.id).is_some_and(|bytes| bytes > 0)
}

/// As [`may_hold`], but also if nothing says which groups an unavailable disk had before other disks took its slots over.
fn may_have_held(view: &View, at: usize, group: GroupId) -> bool {
    let disk = &view.disks[at];
    let is_unknown = !disk.works && disk.slots == 0 && disk.usage.is_none();
    view.find_group(group).is_some_and(|group| is_unknown || may_hold(view, at, group))
}

/// Finds an unavailable disk that a group would depend on if the disk `at` were retired. The metadata would allow the
/// retirement, although that other disk may never return.
fn unavailable_partner<'a>(view: &'a View, at: usize, group: &GroupView) -> Option<&'a DiskView> {
    let complete = group.slots.iter().filter(|slot| slot.state == SlotState::In && slot.disk != at);
    let others: Vec<_> = complete.map(|slot| &view.disks[slot.disk]).collect();
    let (needed, working) = (usize::from(group.needed), others.iter().filter(|disk| disk.works).count());
    others.iter().find(|disk| !disk.works && working < needed && others.len() >= needed).copied()
}

impl Driver {
    /// Why the disk `at` must not be given up without accepting a loss. The metadata service itself refuses to retire the last
    /// complete slot of a group.
    pub(crate) fn need_of(&self, view: &View, at: usize, parting: Parting<'_>) -> Option<Need> {
        let disk = &view.disks[at];
        if disk.is_retired {
            return None;
        }
        let is_salvaged =
            |group: GroupId| matches!(parting, Parting::Failure(groups) if groups.contains(&group));
        if !matches!(parting, Parting::NodeDrain) {
            let mut held =
                view.groups.iter().filter(|group| !is_salvaged(group.id) && may_hold(view, at, group));
            if let Some(other) = held.find_map(|group| unavailable_partner(view, at, group)) {
                return Some(Need::Partner(other.id));
            }
            if self.is_data_sought() {
                return Some(Need::Search);
            }
        }
        let findings = self.records().findings.clone();
        let is_rebuilding = matches!(parting, Parting::Removal) && !disk.works && view.is_rebuilding();
        (findings.extents.values().find_map(|findings| self.need_for(view, at, parting, findings)))
            .or_else(|| self.may_have_missing_data(view, at).then_some(Need::GoodCopy))
            .or_else(|| self.may_hide_missing_data(disk).then_some(Need::UnreadHeaders))
            .or(is_rebuilding.then_some(Need::Rebuild))
    }

    /// What the findings about one extent say about a disk.
    fn need_for(&self, view: &View, at: usize, parting: Parting<'_>, findings: &OfExtent) -> Option<Need> {
        let (disk, mut lost) = (&view.disks[at], BlockSet::EMPTY);
        let works = |id: DiskId| view.find_disk(id).is_some_and(|other| view.disks[other].works);
        let mut locations: Vec<(Group, FragmentId)> = self.damaged_locations(findings);
        locations.retain(|(group, _)| !(group.place.is_pinned && matches!(parting, Parting::NodeDrain)));
        for (group, like) in locations {
            let with = Coverage::of_slots(&group, like, findings, works);
            let without = Coverage::of_slots(&group, like, findings, |id| id != disk.id && works(id));
            let complete = || group.slots.iter().filter(|slot| slot.state == SlotState::In);
            let is_needed = if disk.works && complete().any(|slot| slot.disk == disk.id) {
                // Without a spare slot, the states of the slots already keep the disk.
                complete().count() > group.needed.into() && with.lost() != without.lost()
            } else {
                // The cleanup takes what a working disk has, unless that is a shard with too few others.
                let is_spent = disk.works
                    && (self.hints().cleaned.contains(&(disk.id, group.id))
                        || group.redundancy().is_coded() && with.is_too_few());
                !with.lost().is_empty() && !is_spent && may_have_held(view, at, group.id)
            };
            lost = lost | with.lost();
            let may_read_again = findings.iter().any(|((on, id), finding)| {
                *on == disk.id && may_restore(finding.flaws().unreadable, *id, finding.stored_len, lost)
            });
            if may_read_again || is_needed {
                return Some(if may_read_again && disk.works { Need::BadSectors } else { Need::GoodCopy });
            }
        }
        None
    }

    /// Whether an unavailable disk may have extents that the check has found in no complete slot.
    fn may_have_missing_data(&self, view: &View, at: usize) -> bool {
        let volumes = self.records().missing.clone();
        let hints = self.hints();
        // An earlier leader has found such extents, and this one does not know their groups yet.
        let is_unchecked =
            volumes.iter().any(|volume| hints.missing_in.get(volume).is_none_or(BTreeSet::is_empty));
        let mut groups = hints.missing_in.values().flatten();
        !view.disks[at].works && (is_unchecked || groups.any(|group| may_have_held(view, at, *group)))
    }

    fn may_hide_missing_data(&self, disk: &DiskView) -> bool {
        let is_any_stored = !self.records().missing.is_empty();
        disk.store.as_ref().is_some_and(|store| store.has_unread_headers())
            && (is_any_stored || !self.hints().missing_in.is_empty())
    }

    /// A need in words, with the way out that loses nothing.
    pub(crate) fn explain(&self, need: Need, disk: &DiskView) -> String {
        let id = disk.id;
        let only_copy = format!("disk {id} may hold the only copy of some files");
        let only_good = format!(
            "disk {id} may hold the only good copy of some files, because their other copies are damaged or absent"
        );
        match (need, disk.works) {
            (Need::Partner(other), works) => format!(
                "{only_copy}, because disk {other} has their other copy and is unavailable; {}",
                if works { "bring that disk back or give it up first" } else { "bring one of them back" }
            ),
            (Need::Search, _) => format!(
                "{only_copy}, because the job `restore` has not finished ({}); let that job end, bring the disk back if it \
                 is unavailable",
                self.search_advice()
            ),
            (Need::GoodCopy, true) => format!("{only_good}; wait for their repair"),
            (Need::GoodCopy, false) => format!("{only_good}; bring the disk back"),
            (Need::BadSectors, _) => format!(
                "disk {id} returns read errors for data that no other disk has; wait for the errors to pass, replace the \
                 files that `holdfast fsck` lists and flatten the clones that had them"
            ),
            (Need::UnreadHeaders, _) => format!(
                "disk {id} may have missing data behind read errors that it met while its index was rebuilt; restart its \
                 agent to try again, replace the files that `holdfast fsck` lists"
            ),
            (Need::Rebuild, _) => "the disk is unavailable, and its copies are being rebuilt".to_owned(),
        }
    }

    /// What a job or a drain that waits for a disk says.
    pub(crate) fn waits_for(&self, view: &View, at: usize, parting: Parting<'_>) -> Option<String> {
        let (need, disk) = (self.need_of(view, at, parting)?, &view.disks[at]);
        let why = self.explain(need, disk);
        Some(if need == Need::Rebuild {
            why
        } else {
            format!("{why}, or see `holdfast disk fail {}`", disk.id)
        })
    }
}
