//! The rule that spreads partitions over the sets of metadata servers. The leader follows it, and `doctor` predicts with it.
//!
//! It goes by numbers alone, so that no change of the load moves a partition.

use std::cmp::Reverse;

/// The moves that spread the partitions evenly over the first `sets` sets, each a partition and its target. `homes` has the set
/// of each partition.
///
/// Set 0 gets the fewest, since its leader has other work. New volumes take turns among the partitions, so consecutive ones are
/// parted where that costs no further move.
pub fn moves(homes: &[u8], sets: u8) -> Vec<(u8, u8)> {
    let (staying, count) = (usize::from(sets.max(1)), homes.len());
    let preferred = |partition: u8| usize::from(partition) % staying;
    let in_use = homes.iter().map(|set| usize::from(*set) + 1).max().unwrap_or(0);
    let mut stored = vec![Vec::new(); staying.max(in_use)];
    (0u8..).zip(homes).for_each(|(partition, set)| stored[usize::from(*set)].push(partition));
    let mut shares = vec![0; stored.len()];
    shares[..staying].fill(count / staying);
    // The remainder goes to the sets that have the most already, which saves moves.
    let mut fullest: Vec<usize> = (1..staying).collect();
    fullest.sort_by_key(|set| Reverse(stored[*set].len()));
    fullest.into_iter().take(count % staying).for_each(|set| shares[set] += 1);
    // Partition 0 comes first in its set, and never moves.
    shares[0] = shares[0].max(1);

    let (mut surplus, mut vacancies) = (Vec::new(), Vec::new());
    for (set, (mut has, share)) in stored.into_iter().zip(shares).enumerate().rev() {
        has.sort_by_key(|partition| preferred(*partition) != set);
        vacancies.extend(std::iter::repeat_n(set, share.saturating_sub(has.len())));
        surplus.extend(has.into_iter().skip(share));
    }
    vacancies.reverse();
    let (mut planned, mut others) = (Vec::new(), Vec::new());
    for partition in surplus {
        match vacancies.iter().position(|set| *set == preferred(partition)) {
            Some(at) => planned.push((partition, vacancies.remove(at))),
            None => others.push(partition),
        }
    }
    planned.extend(others.into_iter().zip(vacancies));
    planned.into_iter().map(|(partition, set)| (partition, set as u8)).collect()
}

/// The set of each partition after all [`moves`]. Like the leader, it plans again after each.
pub fn outcome(homes: &[u8], sets: u8) -> Vec<u8> {
    let mut after = homes.to_vec();
    for _ in homes {
        let Some((partition, set)) = moves(&after, sets).into_iter().next() else { break };
        after[usize::from(partition)] = set;
    }
    after
}

#[cfg(test)]
mod tests {
    use super::outcome;

    #[test]
    fn consecutive_partitions_are_parted_without_needless_moves() {
        assert_eq!(outcome(&[0; 4], 2), [0, 1, 0, 1]);
        assert_eq!(outcome(&[0; 6], 3), [0, 1, 2, 0, 1, 2]);
        assert_eq!(outcome(&[0, 1, 0, 1], 3), [0, 1, 2, 1]);
        assert_eq!(outcome(&[0, 1, 0, 1], 4), [0, 1, 2, 3]);
        assert_eq!(outcome(&[0, 1, 2, 3], 2), [0, 1, 0, 1]);
        assert_eq!(outcome(&[0, 0, 1, 1], 2), [0, 0, 1, 1]);
    }
}
