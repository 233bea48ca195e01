//! Selects the placement groups that take new extents, and computes their free space.
//!
//! Work that is linear in the number of groups happens only when the groups change, a disk fails or recovers,
//! or a disk's free space has changed by an eighth. Otherwise a call queries each disk once.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use random::Random;
use store::{FragmentStore, Space};
use types::Redundancy;

use crate::packing::Packing;
use crate::placement::Group;

/// How many groups are drawn at random to find one with free space, before falling back to sorting all of
/// them.
const DRAWS: usize = 4;

/// With this many free bytes, a slightly stale free-space figure cannot affect any write.
const PLENTY: u64 = 64 << 30;

/// While space is plentiful, [`Targets::space`] caches its result so that it queries this many disks per call
/// on average.
const DISKS_PER_CALL: usize = 8;

/// How many group choices reuse one measurement of how far the disk files can grow. Measuring queries their
/// filesystems.
const CHOICES_PER_MEASUREMENT: usize = 64;

/// Returns whether a group has the given redundancy. With `None`, any replicated group matches.
pub(crate) fn takes(group: &Group, redundancy: Option<Redundancy>) -> bool {
    redundancy.map_or(group.needed == 1, |redundancy| group.redundancy() == redundancy)
}

/// A writable placement group: it is not closed, and has enough present slots, all of them reachable.
struct Open {
    /// The group's index in the list of all groups.
    at: usize,
    /// The disks of its present slots, as indexes into [`Targets::disks`].
    disks: Vec<usize>,
}

/// The placement groups that accept extents of one redundancy scheme. It stores only indexes, so that it
/// keeps no store alive. Each method must be given the same group list that it was built from.
pub(crate) struct Targets {
    /// For each distinct disk, the index of one group that contains it and of its slot in that group.
    disks: Vec<(usize, usize)>,
    open: Vec<Open>,
    /// Which disks had failed when `best` was chosen.
    failed: Vec<bool>,
    best: Best,
    /// The last result of [`Targets::space`], and how many more calls may return it.
    recent: (Space, usize),
    /// The bytes that each disk could grow by when it was last measured, and how many more choices may rely on that.
    growth: (Vec<u64>, usize),
}

/// The preferred placement groups, which get all extents while they have space. Groups without a failed disk
/// rank first, and then those with the most present slots.
#[derive(Default)]
struct Best {
    /// Indexes into [`Targets::open`].
    groups: Vec<usize>,
    /// The number of present slots in each preferred group.
    width: usize,
    /// The distinct disks of the preferred groups, as indexes into [`Targets::disks`].
    disks: Vec<usize>,
    /// The disks of each group in turn, as indexes into `disks`.
    members: Vec<usize>,
    /// Whether no disk of the preferred groups has failed.
    works: bool,
    /// Whether some working group has no absent slot. If so, degraded groups are not written.
    has_whole: bool,
    /// The cached packings, indexed by [`Measure`].
    packings: [Option<Packing>; 3],
}

/// The disk size that a packing is computed for: total, free, or free after growing.
#[derive(Clone, Copy)]
enum Measure {
    Total,
    Free,
    FreeWhenGrown,
}

impl Targets {
    /// Selects the writable groups with this redundancy. With `None`, replicated groups of any width qualify.
    pub(crate) fn of(groups: &[Group], redundancy: Option<Redundancy>) -> Targets {
        let (mut numbers, mut disks, mut open) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (at, group) in groups.iter().enumerate() {
            let has_enough = group.is_reachable() && group.present().count() >= group.min_present();
            if group.is_closed() || !has_enough || !takes(group, redundancy) {
                continue;
            }
            let numbered = group.present().map(|(index, slot)| {
                *numbers.entry(slot.disk).or_insert_with(|| {
                    disks.push((at, index));
                    disks.len() - 1
                })
            });
            open.push(Open { at, disks: numbered.collect() });
        }
        let (failed, best, recent, growth) = Default::default();
        Targets { disks, open, failed, best, recent, growth }
    }

    /// Returns the total and free capacity of the preferred groups, in bytes of file data. Groups with a
    /// failed disk count only if all groups have one, so that a put then reports the disk's error instead of
    /// a lack of space.
    pub(crate) fn space(&mut self, groups: &[Group]) -> Space {
        if let (space, left @ 1..) = self.recent {
            self.recent.1 = left - 1;
            return space;
        }
        let space = self.measure(groups, Measure::Free, |store| store.space());
        self.recent = (space, if space.free >= PLENTY { self.disks.len() / DISKS_PER_CALL } else { 0 });
        space
    }

    /// Returns the total and free capacity of the preferred groups if all disk files grew as far as they can.
    pub(crate) fn grown_space(&mut self, groups: &[Group]) -> Space {
        self.measure(groups, Measure::FreeWhenGrown, |store| store.grown_space())
    }

    /// Whether a put can succeed now, if there is space.
    pub(crate) fn can_be_written(&mut self, groups: &[Group]) -> bool {
        self.note_failures(groups);
        self.best.works
    }

    /// Returns the disks of the preferred groups.
    pub(crate) fn written_disks(&mut self, groups: &[Group]) -> Vec<Arc<dyn FragmentStore>> {
        self.note_failures(groups);
        self.best.disks.iter().map(|disk| Arc::clone(self.store(groups, *disk))).collect()
    }

    /// Randomly picks a preferred group, weighted so that all disks fill evenly. Returns `None` if a few
    /// draws find no group whose disks work and have `bytes` free.
    pub(crate) fn draw<'a>(
        &mut self,
        groups: &'a [Group],
        bytes: u64,
        mut random: Random,
    ) -> Option<&'a Group> {
        self.note_failures(groups);
        match self.best.groups[..] {
            _ if !self.best.works => return None,
            [only] => return Some(&groups[self.open[only].at]),
            _ => {}
        }
        let all = self.estimate_free(groups);
        let free: Vec<u64> = self.best.disks.iter().map(|disk| all[*disk]).collect();
        for _ in 0..DRAWS {
            let drawn = self.best.packing(Measure::FreeWhenGrown, &free).pick(random.draw())?;
            let members = &self.best.members[drawn * self.best.width..][..self.best.width];
            if members.iter().all(|disk| free[*disk] >= bytes) {
                return Some(&groups[self.open[self.best.groups[drawn]].at]);
            }
        }
        None
    }

    /// All groups that an extent may be put into, in the order in which to try them: by present slots, then by free space. Those
    /// with a failed disk come last; they are tried so that the disk is reported.
    pub(crate) fn candidates<'a>(&mut self, groups: &'a [Group]) -> Vec<&'a Group> {
        self.note_failures(groups);
        let free = self.estimate_free(groups);
        let mut candidates: Vec<&Open> =
            self.open.iter().filter(|open| self.may_take(groups, open)).collect();
        candidates.sort_by_cached_key(|open| {
            let free = || open.disks.iter().map(|disk| free[*disk]);
            (self.rank(open), Reverse((free().min(), free().sum::<u64>())), open.at)
        });
        candidates.into_iter().map(|open| &groups[open.at]).collect()
    }

    /// The free bytes of each disk once it has grown. A stale figure only changes the order in which groups are tried.
    fn estimate_free(&mut self, groups: &[Group]) -> Vec<u64> {
        let stores: Vec<_> = (0..self.disks.len()).map(|disk| self.store(groups, disk)).collect();
        let free: Vec<u64> = stores.iter().map(|store| store.space().free).collect();
        let (growth, left) = &mut self.growth;
        if *left == 0 {
            let grown = stores.iter().map(|store| store.grown_space().free);
            *growth = grown.zip(&free).map(|(grown, free)| grown.saturating_sub(*free)).collect();
            *left = CHOICES_PER_MEASUREMENT;
        }
        *left -= 1;
        free.iter().zip(growth).map(|(free, growth)| free.saturating_add(*growth)).collect()
    }

    fn measure(&mut self, groups: &[Group], free: Measure, of: fn(&dyn FragmentStore) -> Space) -> Space {
        self.note_failures(groups);
        if self.best.groups.is_empty() {
            return Space::default();
        }
        let spaces = self.best.disks.iter().map(|disk| of(self.store(groups, *disk).as_ref()));
        let (totals, frees) = spaces.map(|space| (space.total, space.free)).unzip();
        let total = self.best.fits(Measure::Total, totals);
        let needed = u64::from(groups[self.open[0].at].needed);
        Space {
            total: total.saturating_mul(needed),
            free: self.best.fits(free, frees).min(total).saturating_mul(needed),
        }
    }

    /// Recomputes the preferred groups if a disk has failed or recovered.
    fn note_failures(&mut self, groups: &[Group]) {
        let failed = (0..self.disks.len()).map(|disk| self.store(groups, disk).has_failed());
        let failed: Vec<bool> = failed.collect();
        if failed == self.failed {
            return;
        }
        self.failed = failed;
        let has_whole = self.open.iter().any(|open| groups[open.at].is_whole() && !self.has_failed(open));
        self.best = Best { has_whole, ..Best::default() };
        let allowed = || self.open.iter().enumerate().filter(|(_, open)| self.may_take(groups, open));
        let Some(rank @ (has_failed, Reverse(width))) = allowed().map(|(_, open)| self.rank(open)).min()
        else {
            return;
        };
        let mut best = Best { width, works: !has_failed, has_whole, ..Best::default() };
        let mut numbers = vec![None; self.disks.len()];
        for (index, open) in allowed().filter(|(_, open)| self.rank(open) == rank) {
            best.groups.push(index);
            for disk in &open.disks {
                let number = *numbers[*disk].get_or_insert_with(|| {
                    best.disks.push(*disk);
                    best.disks.len() - 1
                });
                best.members.push(number);
            }
        }
        debug_assert_eq!(best.members.len(), best.groups.len() * width, "the best groups have equal width");
        self.best = best;
    }

    fn may_take(&self, groups: &[Group], open: &Open) -> bool {
        !self.best.has_whole || groups[open.at].is_whole()
    }

    fn has_failed(&self, open: &Open) -> bool {
        open.disks.iter().any(|disk| self.failed[*disk])
    }

    /// Returns a group's sort key, lower being better: working groups first, then those with more present
    /// slots.
    fn rank(&self, open: &Open) -> (bool, Reverse<usize>) {
        (self.has_failed(open), Reverse(open.disks.len()))
    }

    fn store<'a>(&self, groups: &'a [Group], disk: usize) -> &'a Arc<dyn FragmentStore> {
        let (group, slot) = self.disks[disk];
        groups[group].slots[slot].store.as_ref().expect("only reachable groups are targets")
    }
}

impl Best {
    fn packing(&mut self, measure: Measure, disks: &[u64]) -> &Packing {
        let packing = &mut self.packings[measure as usize];
        packing.take_if(|packing| !packing.suits(disks));
        packing.get_or_insert_with(|| Packing::of(disks, &self.members, self.width))
    }

    fn fits(&mut self, measure: Measure, disks: Vec<u64>) -> u64 {
        let width = self.width;
        self.packing(measure, &disks).fits(disks, width)
    }
}
