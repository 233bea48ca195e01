//! The free space that a volume may use: that of the groups which its rule allows.

use futures_util::FutureExt;
use store::Space;
use types::{DeviceClass, Labels, Redundancy};

use super::{Extents, Seen};
use crate::placement::Group;
use crate::rule::Requirements;
use crate::targets::{Targets, takes};

/// The space reported before any disk is known. It is huge, so that no write is rejected yet.
const UNKNOWN: Space = Space { total: 1 << 60, free: 1 << 60 };

type Measure = fn(&mut Targets, &[Group]) -> Space;

/// The space measured the last time that any disks were writable.
pub(super) struct LastSpace {
    now: Space,
    grown: Space,
}

impl Default for LastSpace {
    fn default() -> LastSpace {
        LastSpace { now: UNKNOWN, grown: UNKNOWN }
    }
}

impl Extents {
    /// Returns how much file data this process may reserve on the disks at the current replica count,
    /// ignoring fragment headers. An erasure code counts as its replicated fallback, because any write may
    /// have to use that. In a cluster the result is this client's share of the free space, and the call
    /// registers it as a writer.
    ///
    /// Only the disks of the volume's class and of its cold class count, and for a strict volume only those of its node.
    ///
    /// While all placement groups are temporarily unwritable, this returns the last known value, so that
    /// writes wait instead of failing.
    pub fn space(&self) -> Space {
        self.placement.note_write();
        self.reservable(self.measured(Targets::space, |last| &mut last.now), None)
    }

    /// This client's share of `space`, scaled down for the highest replica count that any path policy requests. `label` is the
    /// redundancy for which the space was measured, unless that is the volume's.
    fn reservable(&self, space: Space, label: Option<Redundancy>) -> Space {
        let space = self.placement.sharing().reservable(space);
        let (followed, copies) = (self.followed.borrow(), |of: Redundancy| of.as_copies().width() as u64);
        let own = followed.options.redundancy_for(label).map_or(1, copies);
        match followed.options.paths.schemes.iter().copied().map(copies).max().filter(|most| *most > own) {
            Some(most) => Space { free: space.free / most * own, ..space },
            None => space,
        }
    }

    /// Returns how much data this process can write in total if the disk files grow as far as they can. This
    /// queries their filesystems, so it is too slow to call for each write.
    pub fn grown_space(&self) -> Space {
        let (seen, copies) = (self.seen(), self.measured(Targets::grown_space, |last| &mut last.grown));
        let code = seen.redundancy().filter(|redundancy| redundancy.is_coded());
        let coded = code.map(|code| self.measure(&seen, Some(code), Targets::grown_space));
        self.placement
            .sharing()
            .usable(coded.filter(|coded| coded.free >= copies.free && coded.total > 0).unwrap_or(copies))
    }

    /// Scales `bytes` of free disk space down to this client's share, as [`Extents::space`] does.
    pub fn share_of(&self, bytes: u64) -> u64 {
        self.placement.sharing().share_of(bytes)
    }

    fn measured(&self, measure: Measure, part: fn(&mut LastSpace) -> &mut Space) -> Space {
        loop {
            let seen = self.seen();
            let space = self.measure(&seen, None, measure);
            let mut last = self.last.lock();
            let last = part(&mut last);
            if space.total == 0 {
                match self.placement.changed(&seen.groups).now_or_never() {
                    None => return *last,
                    Some(true) => continue,
                    Some(false) => {}
                }
            }
            *last = space;
            return space;
        }
    }

    /// The space of the volume's class plus that of its cold class, for this erasure code or else for whole copies.
    fn measure(&self, seen: &Seen, code: Option<Redundancy>, measure: Measure) -> Space {
        let of = |class| {
            let copies = seen.copies_on(class);
            let needs = Requirements { redundancy: code.or(copies.redundancy), ..copies };
            self.with_targets(seen, &needs, |targets, groups| {
                (measure(targets, groups), targets.has_stand_ins())
            })
        };
        let (own, has_stand_ins) = of(seen.wanted.rule.needs.class);
        // Stand-ins may share disks with the other class, and those must not count twice.
        match seen.wanted.cold.filter(|_| own.total > 0 && !has_stand_ins).map(|cold| of(Some(cold))) {
            Some((cold, false)) => Space {
                total: own.total.saturating_add(cold.total),
                free: own.free.saturating_add(cold.free),
            },
            _ => own,
        }
    }

    /// If some placement group has an unreachable disk that may bring free space when it returns, waits for
    /// the groups to change and returns `true`.
    pub(crate) async fn room_may_come(&self, seen: &Seen) -> bool {
        let may_come = seen.classes().any(|class| {
            let needs = seen.copies_on(class);
            seen.groups.iter().any(|group| takes(group, &needs) && !group.is_reachable())
        });
        may_come && self.changed(seen).await
    }

    /// Grows the disk files until `bytes` are free. Returns `false` if that is impossible, and does not grow
    /// them in vain.
    ///
    /// While all placement groups are temporarily unwritable, this waits.
    pub async fn make_free(&self, bytes: u64) -> bool {
        while self.space().free < bytes {
            let seen = self.seen();
            let classes: Vec<Requirements> = seen.classes().map(|class| seen.copies_on(class)).collect();
            let mut has_grown = false;
            let grown = self.measure(&seen, None, Targets::grown_space);
            if self.reservable(grown, None).free >= bytes {
                for needs in &classes {
                    for store in self.with_targets(&seen, needs, Targets::written_disks) {
                        has_grown |= store.grow().await;
                    }
                }
            }
            let may_grow_later = !self.with_targets(&seen, &classes[0], Targets::can_be_written);
            if !(has_grown || may_grow_later && self.changed(&seen).await) {
                return false;
            }
        }
        true
    }

    /// The device class of a file with these labels, if [`Extents::space`] does not count its disks.
    pub fn path_class(&self, labels: Labels) -> Option<DeviceClass> {
        labels.1.and_then(|_| self.seen_for(labels).wanted.path_class())
    }

    /// As [`Extents::space`], for the disks of the [`path_class`](Extents::path_class). It is zero while they cannot be written.
    pub fn path_space(&self, labels: Labels) -> Space {
        self.placement.note_write();
        self.reservable(self.measure_path(&self.seen_for(labels), Targets::space), labels.0)
    }

    /// As [`Extents::grown_space`], for those disks.
    pub fn grown_path_space(&self, labels: Labels) -> Space {
        self.placement.sharing().usable(self.measure_path(&self.seen_for(labels), Targets::grown_space))
    }

    /// As [`Extents::make_free`], for those disks.
    pub async fn make_path_free(&self, labels: Labels, bytes: u64) -> bool {
        loop {
            let seen = self.seen_for(labels);
            let Some(class) = seen.wanted.path_class() else { return false };
            let fits =
                |measure: Measure| self.reservable(self.measure_path(&seen, measure), labels.0).free >= bytes;
            if fits(Targets::space) {
                return true;
            }
            let (needs, mut has_grown) = (seen.copies_on(Some(class)), false);
            if fits(Targets::grown_space) {
                for store in self.with_targets(&seen, &needs, Targets::written_disks) {
                    has_grown |= store.grow().await;
                }
            }
            let may_grow_later = !self.with_targets(&seen, &needs, Targets::can_be_written);
            if !(has_grown || may_grow_later && self.changed(&seen).await) {
                return false;
            }
        }
    }

    fn measure_path(&self, seen: &Seen, measure: Measure) -> Space {
        let Some(class) = seen.wanted.path_class() else { return Space::default() };
        // Stand-ins may be the disks of the volume's own class, which must not count twice.
        self.with_targets(seen, &seen.copies_on(Some(class)), |targets, groups| {
            if targets.has_stand_ins() { Space::default() } else { measure(targets, groups) }
        })
    }
}
