//! How much waste a volume may keep, which depends on the free space. It does no I/O.
//!
//! Freeing a dead byte costs more the fuller its extent is: one that is two thirds in use needs two bytes copied for each byte freed.
//! Waiting lets extents empty by themselves, so waste is tolerated while there is room for it.

use std::time::Duration;

use namespace::{Candidate, ExtentSpace, FILL_PARTS};
use store::Space;
use types::{BLOCK, GroupId, Redundancy};

use crate::view::View;

/// Waste below this is never worth a step.
const NEGLIGIBLE: u64 = 1 << 20;

/// Extents below this fill are repacked whenever a volume has so many dead bytes, because that costs little.
const CHEAP_FILL: u8 = FILL_PARTS / 4;
const CHEAP_FROM: u64 = 32 << 20;

/// A volume is at rest once its waste has not grown for this long.
const REST_AFTER: Duration = Duration::from_secs(5);

/// Whether a volume is being overwritten.
#[derive(Default)]
pub(super) struct Growth {
    /// Its dead bytes at the last look.
    dead: Option<u64>,
    rests_at: Duration,
}

impl Growth {
    /// Notes the dead bytes. Returns when the volume will be at rest, unless it is already.
    pub(super) fn note(&mut self, dead: u64, now: Duration) -> Option<Duration> {
        if self.dead.replace(dead).is_some_and(|before| before < dead) {
            self.rests_at = now + REST_AFTER;
        }
        Some(self.rests_at).filter(|at| now < *at)
    }
}

/// How hard repacking works.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Effort {
    /// The volume's waste is growing, and half of each disk is free. Waste may equal the needed bytes, which takes a seventh of the
    /// copying under random writes.
    Relaxed,
    /// Waste may be a fifth of the needed bytes.
    Normal,
    /// Less than a third of a disk is free. Waste may still be a fifth, but repacking no longer yields to clients. It could not
    /// catch up later, because what a metadata backup refers to is freed only when that backup is released.
    Prompt,
    /// Less than an eighth of a disk is free. Waste may be a tenth.
    Short,
    /// Less than a sixteenth is free. Whatever gains anything is repacked.
    Full,
}

impl Effort {
    fn of(space: Space) -> Effort {
        match () {
            () if space.free < space.total / 16 => Effort::Full,
            () if space.free < space.total / 8 => Effort::Short,
            () if space.free < space.total / 3 => Effort::Prompt,
            () if space.free < space.total / 2 => Effort::Normal,
            () => Effort::Relaxed,
        }
    }

    /// For the fullest disk of all.
    pub(super) fn of_cluster(view: &View) -> Effort {
        let working = view.disks.iter().filter(|disk| disk.works);
        working.map(|disk| Effort::of(disk.space)).max().unwrap_or(Effort::Normal)
    }

    /// For the fullest disk of a group.
    pub(super) fn of_group(view: &View, group: GroupId) -> Effort {
        let disks = view.find_group(group).into_iter().flat_map(|group| view.sources(group));
        disks.map(|disk| Effort::of(disk.space)).max().unwrap_or(Effort::Normal)
    }

    /// The waste of a volume beyond what it may keep.
    fn excess(self, space: &ExtentSpace, redundancy: Option<Redundancy>) -> u64 {
        let needed = space.stored.saturating_sub(space.dead);
        let tolerated = match self {
            Effort::Relaxed => needed,
            Effort::Normal | Effort::Prompt => needed / 5,
            Effort::Short => needed / 10,
            Effort::Full => needed / 32,
        };
        (space.dead + space.candidates * overhead(redundancy)).saturating_sub(tolerated + NEGLIGIBLE)
    }

    /// Candidates below this fill are to be repacked; 0 if none are.
    pub(super) fn fill_below(self, space: &ExtentSpace, redundancy: Option<Redundancy>) -> u8 {
        match () {
            () if self.excess(space, redundancy) > 0 => FILL_PARTS,
            () if space.dead >= CHEAP_FROM => CHEAP_FILL,
            () => 0,
        }
    }

    /// The cheap candidates, and as many of the next as end the excess.
    pub(super) fn enough(
        self,
        mut candidates: Vec<Candidate>,
        space: &ExtentSpace,
        redundancy: Option<Redundancy>,
    ) -> Vec<Candidate> {
        // A little more, so that a slow writer does not get a small carrier in each step.
        let mut left = self.excess(space, redundancy) + NEGLIGIBLE;
        candidates.retain(|candidate| {
            let is_taken = left > 0 || candidate.fill < CHEAP_FILL;
            let dead = candidate.row.stored_len.saturating_sub(candidate.needed);
            left = left.saturating_sub(u64::from(dead) + overhead(redundancy));
            is_taken
        });
        candidates
    }
}

/// The bytes that an extent's headers and padding take, before redundancy: a block for each data shard, and half a block of padding for
/// each but the first.
fn overhead(redundancy: Option<Redundancy>) -> u64 {
    let shards = redundancy.map_or(1, |redundancy| redundancy.needed() as u64);
    shards * BLOCK + (shards - 1) * BLOCK / 2
}

#[cfg(test)]
mod tests {
    use super::{CHEAP_FILL, Duration, Effort, ExtentSpace, FILL_PARTS, Growth, Redundancy, Space};

    #[test]
    fn a_volume_rests_soon_after_its_waste_has_last_grown() {
        let mut growth = Growth::default();
        let looks = [(9, 0), (10, 1), (4, 2), (5, 3), (5, 7), (5, 8), (1, 9)];
        let rests = looks.map(|(dead, at)| growth.note(dead, Duration::from_secs(at)).map(|at| at.as_secs()));
        assert_eq!(rests, [None, Some(6), Some(6), Some(8), Some(8), None, None]);
    }

    #[test]
    fn waste_may_equal_the_data_only_while_half_of_a_disk_is_free() {
        let fill = |free, dead: u64| {
            let space = ExtentSpace { stored: (20 + dead) << 20, dead: dead << 20, ..ExtentSpace::default() };
            Effort::of(Space { total: 100, free }).fill_below(&space, None)
        };
        assert_eq!([fill(50, 20), fill(49, 20), fill(50, 22)], [0, FILL_PARTS, FILL_PARTS]);
    }

    #[test]
    fn fuller_disks_and_wider_codes_tolerate_less() {
        let mib = |needed: u64, dead: u64, candidates| ExtentSpace {
            extents: candidates,
            candidates,
            stored: (needed + dead) << 20,
            dead: dead << 20,
            held: 0,
        };
        let fills = |space, code| {
            [Effort::Normal, Effort::Short, Effort::Full].map(|one| one.fill_below(&space, code))
        };
        assert_eq!(fills(mib(100, 1, 0), None), [0; 3]);
        assert_eq!(fills(mib(100, 15, 0), None), [0, FILL_PARTS, FILL_PARTS]);
        assert_eq!(fills(mib(100, 25, 0), None), [FILL_PARTS; 3]);
        assert_eq!(fills(mib(10_000, 100, 0), None), [CHEAP_FILL; 3]);
        assert_eq!(fills(mib(100, 0, 2_000), None), [0, 0, FILL_PARTS]);
        assert_eq!(fills(mib(100, 0, 2_000), Redundancy::coded(4, 2)), [FILL_PARTS; 3]);
    }
}
