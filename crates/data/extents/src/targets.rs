//! The placement groups that take new extents, the choice among them, and their space.
//!
//! The work that is linear in the number of groups is done only when the groups change, a disk fails or recovers, or the free
//! space of a disk has changed by an eighth. In between, a call costs one look at each disk.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use random::Random;
use store::{FragmentStore, Space};
use types::Redundancy;

use crate::packing::Packing;
use crate::placement::Group;

/// How many groups are drawn in search of one with room, before all are sorted.
const DRAWS: usize = 4;

/// With this many free bytes, no write depends on the exact figure.
const PLENTY: u64 = 64 << 30;

/// While there is plenty of space, each call of [`Targets::space`] pays for a look at this many disks.
const DISKS_PER_CALL: usize = 8;

/// How many choices of a group rely on one measurement of how far the disks can grow, which asks their filesystems.
const CHOICES_PER_MEASUREMENT: usize = 64;

/// Whether a group has this redundancy; without one, whether it holds whole copies.
pub(crate) fn takes(group: &Group, redundancy: Option<Redundancy>) -> bool {
    redundancy.map_or(group.needed == 1, |redundancy| group.redundancy() == redundancy)
}

/// An open group whose present slots are reachable, and enough to be written.
struct Open {
    /// Its index among all groups.
    at: usize,
    /// The disks of its present slots, as indexes into [`Targets::disks`].
    disks: Vec<usize>,
}

/// The groups that take extents of one redundancy. It holds only indexes, so that it keeps no store alive; each method must be given
/// the groups that it was made of.
pub(crate) struct Targets {
    /// For each disk, the indexes of a group and of its slot there.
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

/// The groups that get all extents while they have room: those without a failed disk, and of these the ones with the most present
/// slots.
#[derive(Default)]
struct Best {
    /// Indexes into [`Targets::open`].
    groups: Vec<usize>,
    /// Their present slots.
    width: usize,
    /// Their disks, as indexes into [`Targets::disks`].
    disks: Vec<usize>,
    /// The disks of each group in turn, as indexes into `disks`.
    members: Vec<usize>,
    /// Whether their disks work.
    works: bool,
    /// Whether a whole group works. Degraded groups are not written then.
    has_whole: bool,
    /// By [`Measure`].
    packings: [Option<Packing>; 3],
}

/// Which bytes of the disks are packed.
#[derive(Clone, Copy)]
enum Measure {
    Total,
    Free,
    FreeWhenGrown,
}

impl Targets {
    /// Among `groups`, for extents of this redundancy; without, of any number of copies.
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

    /// How much plaintext the best groups can hold in all, and still take. Groups with a failed disk count only if all have one: a put
    /// will say what is wrong with them, and it is not that they are full.
    pub(crate) fn space(&mut self, groups: &[Group]) -> Space {
        if let (space, left @ 1..) = self.recent {
            self.recent.1 = left - 1;
            return space;
        }
        let space = self.measure(groups, Measure::Free, |store| store.space());
        self.recent = (space, if space.free >= PLENTY { self.disks.len() / DISKS_PER_CALL } else { 0 });
        space
    }

    /// The same once all disks have grown as far as they may now.
    pub(crate) fn grown_space(&mut self, groups: &[Group]) -> Space {
        self.measure(groups, Measure::FreeWhenGrown, |store| store.grown_space())
    }

    /// Whether a put can succeed now, if there is space.
    pub(crate) fn can_be_written(&mut self, groups: &[Group]) -> bool {
        self.note_failures(groups);
        self.best.works
    }

    /// The disks of the best groups.
    pub(crate) fn written_disks(&mut self, groups: &[Group]) -> Vec<Arc<dyn FragmentStore>> {
        self.note_failures(groups);
        self.best.disks.iter().map(|disk| Arc::clone(self.store(groups, *disk))).collect()
    }

    /// Draws one of the best groups, each with the probability that fills all disks evenly. `None` if no group turns up whose
    /// disks work and have `bytes` free.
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

    /// Chooses the best groups again if a disk has failed or recovered.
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
        self.best = best;
    }

    fn may_take(&self, groups: &[Group], open: &Open) -> bool {
        !self.best.has_whole || groups[open.at].is_whole()
    }

    fn has_failed(&self, open: &Open) -> bool {
        open.disks.iter().any(|disk| self.failed[*disk])
    }

    /// Lower is better.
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
