//! Selects the placement groups that take new extents, and computes their free space.
//!
//! Work that is linear in the number of groups happens only when the groups change, a disk fails or recovers,
//! or a disk's free space has changed by an eighth or has crossed a threshold of the rule. Otherwise a call queries each disk once.

mod favored;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use random::Random;
use store::{FragmentStore, Space};

use self::favored::Favored;
use crate::packing::Packing;
use crate::placement::Group;
use crate::rule::{Requirements, Rule};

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

/// A disk with less than this fraction (1/n) free is full, up to a maximum. That is more than the margins of several writers.
const FULL_PART: u64 = 16;
const FULL_MAX: u64 = 1 << 30;

/// Whether writers with these requirements use a group while it can be written.
pub(crate) fn takes(group: &Group, needs: &Requirements) -> bool {
    let (redundancy, place) = (group.redundancy(), &group.place);
    !group.is_closed() && (needs.allows(redundancy, place) || needs.allows_as_stand_in(redundancy, place))
}

/// A writable placement group: it is not closed, and has enough present slots, all of them reachable.
struct Open {
    /// The group's index in the list of all groups.
    at: usize,
    /// The disks of its present slots, as indexes into [`Targets::disks`].
    disks: Vec<usize>,
}

/// The placement groups that accept extents with certain requirements. It stores only indexes, so that it
/// keeps no store alive. Each method must be given the same group list that it was built from.
pub(crate) struct Targets {
    /// For each distinct disk, the index of one group that contains it and of its slot in that group.
    disks: Vec<(usize, usize)>,
    /// The indexes of the groups that [`takes`] accepts, in order, whether or not they can be written.
    allowed: Vec<usize>,
    /// Whether some of them only stand in for the required class.
    has_stand_ins: bool,
    open: Vec<Open>,
    /// Which disks had failed when `best` was chosen.
    failed: Vec<bool>,
    /// Whether any open group has an absent slot.
    has_degraded: bool,
    /// Which disks were full then, if that could matter, which it does only beside degraded groups.
    full: Vec<bool>,
    best: Best,
    /// The part of `best` that the volume's preferences select, once a write has needed it.
    favored: Option<Favored>,
    /// The last node given to [`Targets::on_node`], and the indexes of its groups.
    on_node: Option<(Arc<str>, Vec<usize>)>,
    /// The last result of [`Targets::space`], and how many more calls may return it.
    recent: (Space, usize),
    /// The bytes that each disk could grow by when it was last measured, and how many more choices may rely on that.
    growth: (Vec<u64>, usize),
}

/// The best placement groups, which get all extents while they have space. Groups without a failed disk
/// rank first, and then those with the most present slots. While all of those are full, groups with fewer slots take their place.
#[derive(Default)]
struct Best {
    /// Indexes into [`Targets::open`].
    groups: Vec<usize>,
    /// The number of present slots in each best group.
    width: usize,
    /// The distinct disks of the best groups, as indexes into [`Targets::disks`].
    disks: Vec<usize>,
    /// The disks of each group in turn, as indexes into `disks`.
    members: Vec<usize>,
    /// Whether no disk of the best groups has failed.
    works: bool,
    /// Whether some working group has no absent slot. If so, degraded groups are not written, unless only they have room.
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
    /// Selects the writable groups that meet these requirements.
    pub(crate) fn of(groups: &[Group], needs: &Requirements) -> Targets {
        let (mut numbers, mut disks, mut open) = (BTreeMap::new(), Vec::new(), Vec::new());
        let allowed: Vec<usize> = (0..groups.len()).filter(|at| takes(&groups[*at], needs)).collect();
        let has_stand_ins =
            needs.class.is_some() && allowed.iter().any(|at| groups[*at].place.class != needs.class);
        for &at in &allowed {
            let group = &groups[at];
            if !group.is_reachable() || group.present().count() < group.min_present() {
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
        let has_degraded = open.iter().any(|open| !groups[open.at].is_whole());
        let (failed, full, best, recent, growth) = Default::default();
        Targets {
            disks,
            allowed,
            has_stand_ins,
            open,
            failed,
            has_degraded,
            full,
            best,
            favored: None,
            on_node: None,
            recent,
            growth,
        }
    }

    /// Whether some of the groups only stand in for the required class.
    pub(crate) fn has_stand_ins(&self) -> bool {
        self.has_stand_ins
    }

    /// Returns the total and free capacity of the best groups, in bytes of file data. Groups with a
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

    /// Returns the total and free capacity of the best groups if all disk files grew as far as they can.
    pub(crate) fn grown_space(&mut self, groups: &[Group]) -> Space {
        self.measure(groups, Measure::FreeWhenGrown, |store| store.grown_space())
    }

    /// Whether a put can succeed now, if there is space.
    pub(crate) fn can_be_written(&mut self, groups: &[Group]) -> bool {
        self.note_failures(groups);
        self.best.works
    }

    /// Returns the disks of the best groups.
    pub(crate) fn written_disks(&mut self, groups: &[Group]) -> Vec<Arc<dyn FragmentStore>> {
        self.note_failures(groups);
        self.best.disks.iter().map(|disk| Arc::clone(self.store(groups, *disk))).collect()
    }

    /// The sum of the spaces of the best groups' disks, once they have grown.
    pub(crate) fn raw_space(&mut self, groups: &[Group]) -> Space {
        self.note_failures(groups);
        let spaces = self.estimate_spaces(groups);
        let sum = |part: fn(Space) -> u64| {
            self.best.disks.iter().map(|disk| part(spaces[*disk])).fold(0, u64::saturating_add)
        };
        Space { total: sum(|space| space.total), free: sum(|space| space.free) }
    }

    /// Randomly picks one of the best groups that the rule favors, weighted so that their disks fill evenly. Returns `None` if a
    /// few draws find no group whose disks work and have `bytes` free.
    pub(crate) fn draw<'a>(
        &mut self,
        groups: &'a [Group],
        rule: &Rule,
        bytes: u64,
        mut random: Random,
    ) -> Option<&'a Group> {
        self.note_failures(groups);
        match self.best.groups[..] {
            _ if !self.best.works => return None,
            [only] if rule.is_indifferent() => return Some(&groups[self.open[only].at]),
            _ => {}
        }
        let spaces = self.estimate_spaces(groups);
        self.note_preferences(groups, rule, &spaces);
        let best =
            self.favored.as_mut().and_then(|favored| favored.subset.as_mut()).unwrap_or(&mut self.best);
        let free: Vec<u64> = best.disks.iter().map(|disk| spaces[*disk].free).collect();
        for _ in 0..DRAWS {
            let drawn = best.packing(Measure::FreeWhenGrown, &free).pick(random.draw())?;
            let members = &best.members[drawn * best.width..][..best.width];
            if members.iter().all(|disk| free[*disk] >= bytes) {
                return Some(&groups[self.open[best.groups[drawn]].at]);
            }
        }
        None
    }

    /// All groups that an extent may be put into, in the order in which to try them: those that the rule favors, then by present
    /// slots, then by free space. Those with a failed disk come last; they are tried so that the disk is reported.
    pub(crate) fn candidates<'a>(&mut self, groups: &'a [Group], rule: &Rule) -> Vec<&'a Group> {
        self.note_failures(groups);
        let spaces = self.estimate_spaces(groups);
        self.note_preferences(groups, rule, &spaces);
        let favored = self.favored.as_ref().and_then(|favored| favored.subset.as_ref());
        let mut candidates: Vec<(usize, &Open)> =
            self.open.iter().enumerate().filter(|(_, open)| self.may_take(groups, open)).collect();
        candidates.sort_by_cached_key(|(index, open)| {
            let is_other = favored.is_some_and(|favored| favored.groups.binary_search(index).is_err());
            let free = || open.disks.iter().map(|disk| spaces[*disk].free);
            (is_other, self.rank(open), Reverse((free().min(), free().sum::<u64>())), open.at)
        });
        candidates.into_iter().map(|(_, open)| &groups[open.at]).collect()
    }

    /// The space of each disk once it has grown. A stale figure only changes the order in which groups are tried.
    fn estimate_spaces(&mut self, groups: &[Group]) -> Vec<Space> {
        let stores: Vec<_> = (0..self.disks.len()).map(|disk| self.store(groups, disk)).collect();
        let mut spaces: Vec<Space> = stores.iter().map(|store| store.space()).collect();
        let (growth, left) = &mut self.growth;
        if *left == 0 {
            let grown = stores.iter().map(|store| store.grown_space().free);
            *growth = grown.zip(&spaces).map(|(grown, now)| grown.saturating_sub(now.free)).collect();
            *left = CHOICES_PER_MEASUREMENT;
        }
        *left -= 1;
        for (space, growth) in spaces.iter_mut().zip(growth) {
            *space = Space {
                total: space.total.saturating_add(*growth),
                free: space.free.saturating_add(*growth),
            };
        }
        spaces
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

    /// Recomputes the best groups if a disk has failed or recovered, or has become full or got room.
    fn note_failures(&mut self, groups: &[Group]) {
        let stores = || (0..self.disks.len()).map(|disk| self.store(groups, disk));
        let failed: Vec<bool> = stores().map(|store| store.has_failed()).collect();
        let is_short = |space: Space| space.free < FULL_MAX.min(space.total / FULL_PART);
        let is_full =
            |store: &Arc<dyn FragmentStore>| is_short(store.space()) && is_short(store.grown_space());
        let full: Vec<bool> = if self.has_degraded { stores().map(is_full).collect() } else { Vec::new() };
        if (&failed, &full) == (&self.failed, &self.full) {
            return;
        }
        (self.failed, self.full, self.favored) = (failed, full, None);
        let working = || self.open.iter().filter(|open| !self.has_failed(open));
        let has_room = |open: &&Open| !open.disks.iter().any(|disk| self.full.get(*disk) == Some(&true));
        let is_whole = |open: &Open| groups[open.at].is_whole();
        // The most present slots of a group with room, if no whole group has any.
        let widths = working().filter(has_room).map(|open| open.disks.len());
        let stand_in = widths.max().filter(|_| !working().filter(has_room).any(is_whole));
        let has_whole = stand_in.is_none() && working().any(is_whole);
        self.best = Best { has_whole, ..Best::default() };
        let is_allowed = |open: &Open| {
            self.may_take(groups, open) && stand_in.is_none_or(|width| open.disks.len() <= width)
        };
        let allowed = || self.open.iter().enumerate().filter(|(_, open)| is_allowed(open));
        let Some(rank @ (has_failed, _)) = allowed().map(|(_, open)| self.rank(open)).min() else { return };
        let best = self.gather(allowed().filter(|(_, open)| self.rank(open) == rank).map(|(index, _)| index));
        self.best = Best { works: !has_failed, has_whole, ..best };
    }

    /// Collects the disks of the groups with these ascending indexes into [`Targets::open`], which have equally many present slots.
    fn gather(&self, indexes: impl Iterator<Item = usize>) -> Best {
        let (mut best, mut numbers) = (Best::default(), vec![None; self.disks.len()]);
        for index in indexes {
            best.groups.push(index);
            best.width = self.open[index].disks.len();
            for disk in &self.open[index].disks {
                let number = *numbers[*disk].get_or_insert_with(|| {
                    best.disks.push(*disk);
                    best.disks.len() - 1
                });
                best.members.push(number);
            }
        }
        debug_assert_eq!(best.members.len(), best.groups.len() * best.width, "the groups have equal width");
        best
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
