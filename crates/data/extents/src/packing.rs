//! Computes how much data fits into placement groups that share disks, and how to spread it over them.
//! Performs no I/O.
//!
//! # Problem
//!
//! A byte in a group takes a byte on each of its disks. [`capacity`] is an upper bound that assumes a group
//! for every combination of disks. With fewer groups less may fit, and only if each group gets the right
//! share. The best shares solve a linear program: maximize their sum without overfilling any disk.
//!
//! # Method
//!
//! [`Packing`] approximates the solution from below by iterative scaling. A disk's *slack* is its free space
//! divided by the load that the current shares put on it. Starting from equal shares, each round:
//!
//! 1. scales each share by the geometric mean of its disks' slack, which shifts load to emptier disks;
//! 2. scales a copy of each share by the least slack of its disks, which makes the shares feasible.
//!
//! The best feasible result is kept, so the estimate never relies on overfilling a disk. The search ends
//! after a fixed number of rounds, or at 99% of the upper bound, which is then reported as the full bound.

/// The maximum number of scaling rounds, and the number of steps in each.
const ROUNDS: usize = 8;
const STEPS: usize = 4;

/// A packing that reaches this fraction of [`capacity`] counts as optimal. The reserve on the disks covers
/// the difference.
const PERFECT: f64 = 0.99;

/// Returns how many bytes fit on disks of these sizes if each of the `copies` is on a different disk: the
/// largest `x` with `copies * x <= sum(min(disk, x))`.
pub fn capacity(mut disks: Vec<u64>, copies: usize) -> u64 {
    disks.sort_unstable_by(|a, b| b.cmp(a));
    let mut copies = copies as u64;
    let mut rest: u64 = disks.iter().sum();
    // A disk that is larger than its even share can hold only one copy of all data, so set it aside with that
    // copy.
    for disk in disks {
        if copies <= 1 || disk <= rest / copies {
            break;
        }
        rest -= disk;
        copies -= 1;
    }
    rest.checked_div(copies).unwrap_or(0)
}

/// The share of new data that each group should get, so that all disks fill up together.
pub(crate) struct Packing {
    /// The free bytes of each disk when this packing was computed.
    disks: Vec<u64>,
    /// For each group, the sum of its share and all earlier shares.
    sums: Vec<f64>,
    /// A change of a disk by up to this many bytes is negligible next to what fits.
    negligible: u64,
    /// The fraction of [`capacity`] that the groups can use, from 0 to 1.
    usable: f64,
}

impl Packing {
    /// Computes the packing for disks with the given free bytes, and groups of `width` disks each. `members`
    /// lists the disks of all groups in turn, as indexes into `disks`. `width` must not be 0.
    pub(crate) fn of(disks: &[u64], members: &[usize], width: usize) -> Packing {
        let problem = Problem { room: disks.iter().map(|bytes| *bytes as f64).collect(), members, width };
        let bound = capacity(disks.to_vec(), width) as f64;
        let mut shares = vec![1.0; members.len() / width];
        let (mut best, mut most) = (vec![0.0; shares.len()], 0.0);
        for _ in 0..ROUNDS {
            (0..STEPS).for_each(|_| problem.balance(&mut shares));
            let mut fitted = shares.clone();
            (0..STEPS).for_each(|_| problem.fit(&mut fitted));
            let total: f64 = fitted.iter().sum();
            if total > most {
                (best, most) = (fitted, total);
            }
            if most >= PERFECT * bound {
                break;
            }
        }
        let mut sum = 0.0;
        for share in &mut best {
            sum += *share;
            *share = sum;
        }
        let usable = if most >= PERFECT * bound { 1.0 } else { most / bound };
        let negligible = (most * width as f64) as u64 / (64 * disks.len().max(1) as u64);
        Packing { disks: disks.to_vec(), sums: best, negligible, usable }
    }

    /// Returns whether this packing is still accurate enough for the disks' current free bytes. Small changes
    /// of a nearly full disk are ignored, so that not every write triggers a recomputation. "Small" is
    /// relative to the data that fits, not to the total free space, all of which full disks may make
    /// unusable.
    pub(crate) fn suits(&self, disks: &[u64]) -> bool {
        self.disks.iter().zip(disks).all(|(then, now)| then.abs_diff(*now) <= (then / 8).max(self.negligible))
    }

    /// Returns how many bytes fit into the groups. The packing must still [suit](Packing::suits) these disks.
    pub(crate) fn fits(&self, disks: Vec<u64>, width: usize) -> u64 {
        let bound = capacity(disks, width);
        if self.usable < 1.0 { (bound as f64 * self.usable) as u64 } else { bound }
    }

    /// The group that a uniformly random number selects; `None` if no group has room.
    pub(crate) fn pick(&self, number: u64) -> Option<usize> {
        let point = self.sums.last()? * ((number >> 11) as f64 / (1_u64 << 53) as f64);
        Some(self.sums.partition_point(|sum| *sum <= point)).filter(|group| *group < self.sums.len())
    }
}

struct Problem<'a> {
    room: Vec<f64>,
    members: &'a [usize],
    width: usize,
}

impl Problem<'_> {
    /// Returns each disk's slack: its free bytes divided by the load that these shares put on it.
    fn slack(&self, shares: &[f64]) -> Vec<f64> {
        let mut loads = vec![0.0; self.room.len()];
        for (group, share) in self.members.chunks_exact(self.width).zip(shares) {
            group.iter().for_each(|disk| loads[*disk] += share);
        }
        loads.iter().zip(&self.room).map(|(load, room)| if *load > 0.0 { room / load } else { 0.0 }).collect()
    }

    /// Scales each share by the geometric mean of its disks' slack, which moves data from overloaded disks to the others.
    fn balance(&self, shares: &mut [f64]) {
        let roots: Vec<f64> =
            self.slack(shares).iter().map(|slack| slack.powf(1.0 / self.width as f64)).collect();
        for (group, share) in self.members.chunks_exact(self.width).zip(shares) {
            *share *= group.iter().map(|disk| roots[*disk]).product::<f64>();
        }
    }

    /// Scales each share by the least slack of its disks. Afterwards no disk is overloaded, and repeating
    /// this can only increase the shares.
    fn fit(&self, shares: &mut [f64]) {
        let slack = self.slack(shares);
        for (group, share) in self.members.chunks_exact(self.width).zip(shares) {
            *share *= group.iter().map(|disk| slack[*disk]).fold(f64::MAX, f64::min);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Packing, capacity};
    use proptest::prelude::{prop_assert, proptest};

    #[test]
    fn copies_share_unequal_disks() {
        assert_eq!(capacity(vec![10, 20, 30], 1), 60);
        assert_eq!(capacity(vec![10, 10, 10], 2), 15);
        assert_eq!(capacity(vec![100, 10, 10], 2), 20);
        assert_eq!(capacity(vec![100, 30], 2), 30);
        assert_eq!(capacity(vec![7], 2), 0);
        assert_eq!(capacity(vec![], 1), 0);
    }

    #[test]
    fn groups_limit_what_fits() {
        let fits = |disks: &[u64], members: &[usize]| Packing::of(disks, members, 2).fits(disks.to_vec(), 2);
        assert_eq!(fits(&[1000, 1000, 1000], &[0, 1, 0, 2, 1, 2]), 1500);
        let shared = fits(&[1000, 1000, 1000], &[0, 1, 0, 2]);
        assert!((999..=1000).contains(&shared), "{shared}: both groups need the first disk");
        assert_eq!(fits(&[0, 1000, 0, 1000], &[0, 1, 2, 3]), 0, "each group has a full disk");
        assert_eq!(Packing::of(&[0, 1000, 0, 1000], &[0, 1, 2, 3], 2).pick(7), None);
    }

    #[test]
    fn space_freed_on_the_disks_that_limit_all_groups_counts() {
        let (large, members) = (4 << 40, [0, 1, 2, 3]);
        for left in [0, 8192] {
            let packing = Packing::of(&[left, large, left, large], &members, 2);
            assert!(packing.suits(&[left, large - (1 << 30), left, large]));
            assert!(!packing.suits(&[1 << 30, large, left, large]), "{left} bytes were left");
        }
        let roomy = Packing::of(&[8192, large, large, large], &members, 2);
        assert!(roomy.suits(&[1 << 20, large, large, large]), "the other group has plenty of room");
    }

    proptest! {
        #[test]
        fn what_fits_is_the_most_that_fits(
            disks in proptest::collection::vec(0..1000_u64, 1..7), copies in 1..5_usize
        ) {
            let holds = |x: u64| disks.iter().map(|disk| (*disk).min(x)).sum::<u64>() >= copies as u64 * x;
            let most = capacity(disks.clone(), copies);
            prop_assert!(holds(most), "{most}");
            prop_assert!(!holds(most + 1), "{most}");
        }
    }
}
