//! The comparison of slots finds every difference, and lists little else.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use extents::Group;
use extents::memory::MemoryStore;
use futures_util::FutureExt;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};
use store::{ExtentKey, FragmentStore};
use types::{Epoch, ExtentId, GroupId, LayoutId, SessionId, VolumeId};

use super::gated::Gated;
use super::put;
use crate::comparison::{Comparison, Member};

fn group() -> Group {
    Group { id: GroupId(1), epoch: Epoch(1), slots: Vec::new(), needed: 1, place: Default::default() }
}

fn store(disk: &Gated, index: usize, counters: impl IntoIterator<Item = u64>) {
    for counter in counters {
        let extent = ExtentId { volume: VolumeId(1), session: SessionId(1), counter };
        let (put, data) = put(group().fragment(extent, LayoutId(0), index), Epoch(1), &[1]);
        disk.put(put, data).now_or_never().expect("at once").expect("stored");
    }
}

fn disk(index: usize, counters: impl IntoIterator<Item = u64>, has_digests: bool) -> Arc<Gated> {
    let disk = Gated::new(Arc::new(MemoryStore::new(1 << 30)), has_digests);
    store(&disk, index, counters);
    disk
}

/// The counters that are listed for only some of the disks. With `halves`, only half of each page is dealt with.
fn differences(disks: &[Arc<Gated>], max: usize, halves: bool) -> BTreeSet<u64> {
    let members: Vec<_> =
        disks.iter().enumerate().map(|(at, disk)| Member::new(&group(), at, &**disk)).collect();
    let (mut comparison, mut found) = (Comparison::default(), BTreeSet::new());
    while !comparison.is_done() {
        let page =
            comparison.next(&members, members.len(), max).now_or_never().expect("at once").expect("a page");
        let middle = page.lists[0].get(page.lists[0].len() / 2).filter(|_| halves);
        let end = middle.map_or(page.end, |fragment| ExtentKey::of(&fragment.id));
        let mut all: Vec<_> = page.lists.concat().iter().map(|fragment| fragment.id).collect();
        all.retain(|id| ExtentKey::of(id) <= end);
        all.sort();
        for same in all.chunk_by(|a, b| a.extent == b.extent).filter(|same| same.len() != disks.len()) {
            assert!(found.insert(same[0].extent.counter), "{} is found twice", same[0]);
        }
        comparison.advance(end);
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn exactly_the_differences_are_found(
        count in 0..3_000_u64,
        // The runs that each disk lacks, its strays, and whether it has digests unless that is 0.
        disks in vec((vec((0..3_000_u64, 0..10_u32), 0..6), vec(0..3_000_u64, 0..40), 0..8), 2..4),
        max in 16..600_usize,
        halves in any::<bool>(),
    ) {
        let held: Vec<BTreeSet<u64>> = disks.iter().map(|(gaps, ..)| {
            (0..count).filter(|n| !gaps.iter().any(|(from, log)| (*from..from + (1_u64 << log)).contains(n))).collect()
        }).collect();
        let disks: Vec<_> = disks.iter().enumerate().map(|(at, (_, strays, digests))| {
            let disk = disk(at, held[at].clone(), *digests != 0);
            store(&disk, 1 - at.min(1), strays.clone());
            disk
        }).collect();
        let uneven = (0..count).filter(|n| held.iter().any(|one| one.contains(n) != held[0].contains(n)));
        assert_eq!(differences(&disks, max, halves), uneven.collect());
    }
}

#[test]
fn ten_times_the_fragments_cost_at_most_twice_as_much() {
    let cost = |count: u64| {
        let missed = [count / 7, count / 2, count - 1];
        let disks = [disk(0, 0..count, true), disk(1, (0..count).filter(|n| !missed.contains(n)), true)];
        assert_eq!(differences(&disks, 512, false), missed.into());
        (disks[0].listed.load(Ordering::Relaxed), disks[0].calls.load(Ordering::Relaxed))
    };
    let (small, large) = (cost(2_000), cost(20_000));
    assert!(large.0 <= 3 * 40 && large.0 <= 2 * small.0 && large.1 <= 2 * small.1, "{small:?}, {large:?}");
}

#[test]
fn a_blank_disk_costs_one_listing_and_one_call_for_digests() {
    let disks = [disk(0, 0..5_000, true), disk(1, 0..0, true)];
    assert_eq!(differences(&disks, 512, false).len(), 5_000);
    assert_eq!(disks[0].calls.load(Ordering::Relaxed), 1 + 10);
}
