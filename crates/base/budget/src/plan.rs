//! The memory plan of an engine: every large bound in bytes is a part of one ceiling.

/// The ceiling holds for so many mounts. Each further one takes its request buffers on top.
pub const MOUNTS: u64 = 64;

/// The ceiling holds for so many disks. Each further one may have [`PUTS_OF_DISK_MIN`] in flight on top.
pub const DISKS: u64 = 8;

/// What each disk may have in flight, however many there are: a batch of deletes has to fit.
pub const PUTS_OF_DISK_MIN: u64 = 8 << 20;

/// The parts of the ceiling, of which there are 65 in all.
const PARTS: u64 = 65;

/// How an engine's memory is divided, in bytes. What is small or grows with stored data alone is not in it: indexes of
/// disks, inode caches, tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryPlan {
    /// All of it.
    pub ceiling: u64,
    /// Dirty data: accepted writes in arenas, until they are written back.
    pub writes: u64,
    /// The metadata cache: rows that mounts keep.
    pub rows: u64,
    /// The read-ahead cache: extents that sequential readers will need next.
    pub read_ahead: u64,
    /// Extents that are being sealed.
    pub seals: u64,
    /// Puts in flight on the disks of this process.
    pub puts: u64,
    /// Buffers that the kernel's requests are read to.
    pub requests: u64,
}

impl MemoryPlan {
    /// That of an engine without another one: 520 MiB.
    pub const DEFAULT: MemoryPlan = MemoryPlan::new(PARTS * (8 << 20));

    /// Divides `ceiling` bytes.
    pub const fn new(ceiling: u64) -> MemoryPlan {
        let part = ceiling / PARTS;
        MemoryPlan {
            ceiling,
            writes: 20 * part,
            rows: 5 * part,
            read_ahead: 8 * part,
            seals: 8 * part,
            puts: 8 * part,
            requests: 16 * part,
        }
    }

    /// Scales a limit that suits the default plan in proportion to this plan. The result is from `base` to `max`.
    pub const fn scale(&self, base: u64, max: u64) -> u64 {
        let scaled = base as u128 * self.ceiling as u128 / MemoryPlan::DEFAULT.ceiling as u128;
        let capped = if scaled > max as u128 { max } else { scaled as u64 };
        if capped > base { capped } else { base }
    }

    /// The most bytes of puts in flight on one of so many disks.
    pub const fn puts_of_disk(&self, disks: u64) -> u64 {
        let share = self.puts / if disks == 0 { 1 } else { disks };
        if share > PUTS_OF_DISK_MIN { share } else { PUTS_OF_DISK_MIN }
    }

    /// The most bytes that so many mounts and disks take together.
    pub const fn most(&self, mounts: u64, disks: u64) -> u64 {
        let shared = self.writes + self.rows + self.read_ahead + self.seals;
        shared + mounts * (self.requests / MOUNTS) + disks * self.puts_of_disk(disks)
    }
}

impl Default for MemoryPlan {
    fn default() -> MemoryPlan {
        MemoryPlan::DEFAULT
    }
}

#[cfg(test)]
mod tests {
    use super::{DISKS, MOUNTS, MemoryPlan};

    #[test]
    fn a_limit_grows_with_the_plan_between_its_bounds() {
        let scaled = |ceiling| MemoryPlan::new(ceiling).scale(100, 1000);
        assert_eq!([64 << 20, 520 << 20, 2080 << 20, u64::MAX].map(scaled), [100, 100, 400, 1000]);
    }

    #[test]
    fn one_mount_and_sixty_four_stay_under_the_ceiling_on_one_disk_and_on_eight() {
        for ceiling in [MemoryPlan::default().ceiling, 1 << 30, 3 << 30] {
            let plan = MemoryPlan::new(ceiling);
            for (mounts, disks) in [(1, 1), (MOUNTS, 1), (1, DISKS), (MOUNTS, DISKS)] {
                let most = plan.most(mounts, disks);
                assert!(most <= ceiling, "{mounts} mounts and {disks} disks take {most} of {ceiling} bytes");
            }
            let parts = [plan.writes, plan.rows, plan.read_ahead, plan.seals, plan.puts, plan.requests];
            let sum: u64 = parts.iter().sum();
            assert!(sum <= ceiling && ceiling - sum < super::PARTS, "all of it is divided");
        }
    }
}
