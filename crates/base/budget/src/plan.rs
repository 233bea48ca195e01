//! The memory plan of an engine: every large bound in bytes is a part of one ceiling.

/// The ceiling covers this many mounts. Each further mount adds its request buffers.
pub const MOUNTS: u64 = 64;

/// The ceiling covers this many disks. Each further disk may add [`PUTS_OF_DISK_MIN`] bytes in flight.
pub const DISKS: u64 = 8;

/// The bytes in flight that each disk is allowed regardless of the disk count. A batch of deletes must fit.
pub const PUTS_OF_DISK_MIN: u64 = 8 << 20;

/// The ceiling is divided into this many equal parts.
const PARTS: u64 = 65;

/// How an engine's memory is divided, in bytes. It excludes structures that are small or grow only with stored data:
/// disk indexes, inode caches and tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryPlan {
    /// The total memory limit.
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
    /// The plan used unless another is configured: 520 MiB.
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

    /// The most memory that the index of a read cache may take.
    pub const fn cache_index(&self) -> u64 {
        self.ceiling / 4
    }

    /// The memory for extents that wait to be written to a read cache.
    pub const fn cache_queue(&self) -> u64 {
        self.ceiling / 16
    }

    /// The plan with the same ceiling, whose parts leave `bytes` for something else.
    #[must_use]
    pub const fn reserving(&self, bytes: u64) -> MemoryPlan {
        MemoryPlan { ceiling: self.ceiling, ..MemoryPlan::new(self.ceiling.saturating_sub(bytes)) }
    }

    /// Scales a limit that suits the default plan in proportion to this plan. The result is from `base` to `max`.
    pub const fn scale(&self, base: u64, max: u64) -> u64 {
        let scaled = base as u128 * self.ceiling as u128 / MemoryPlan::DEFAULT.ceiling as u128;
        let capped = if scaled > max as u128 { max } else { scaled as u64 };
        if capped > base { capped } else { base }
    }

    /// The limit on bytes of puts in flight for each disk, if the process has `disks` disks.
    pub const fn puts_of_disk(&self, disks: u64) -> u64 {
        let share = self.puts / if disks == 0 { 1 } else { disks };
        if share > PUTS_OF_DISK_MIN { share } else { PUTS_OF_DISK_MIN }
    }

    /// The maximum memory use, in bytes, with the given numbers of mounts and disks.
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
    fn a_read_cache_stays_under_the_ceiling() {
        let plan = MemoryPlan::new(1 << 30);
        let cache = plan.cache_index() + plan.cache_queue();
        assert!(plan.reserving(cache).most(MOUNTS, DISKS) + cache <= plan.ceiling);
        assert_eq!(plan.reserving(0), plan);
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
