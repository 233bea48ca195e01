use super::Allocator;
use crate::index::Run;
use proptest::collection::vec;
use proptest::prelude::{any, proptest};
use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};

thread_local! {
    /// How often searches of this thread have read a bitmap word.
    pub(super) static WORDS_VISITED: Cell<u64> = const { Cell::new(0) };
}

proptest! {
    #[test]
    fn runs_never_overlap_and_counts_agree(
        blocks in 1..700_u64,
        shard_blocks in 1..300_u64,
        ops in vec((any::<bool>(), 1..40_u32, any::<usize>()), 1..200),
    ) {
        let allocator = Allocator::new(blocks, shard_blocks, 0);
        let mut taken = vec![false; blocks as usize];
        let mut runs: Vec<Run> = Vec::new();
        for (claim, len, which) in ops {
            if claim {
                if let Some(block) = allocator.claim(len) {
                    for at in block..block + u64::from(len) {
                        assert!(!std::mem::replace(&mut taken[at as usize], true), "block {at} twice");
                    }
                    runs.push(Run { block, blocks: len });
                } else {
                    // An allocation may fail only if no shard has a free run of that length.
                    let size = (shard_blocks.div_ceil(64) * 64) as usize;
                    for shard in taken.chunks(size) {
                        let longest = shard.split(|t| *t).map(<[bool]>::len).max().unwrap_or(0);
                        assert!(longest < len as usize, "a run of {longest} is free, {len} were asked for");
                    }
                }
            } else if !runs.is_empty() {
                let run = runs.swap_remove(which % runs.len());
                allocator.free_run(run);
                taken[run.block as usize..][..run.blocks as usize].fill(false);
            }
            assert_eq!(allocator.used(), taken.iter().filter(|t| **t).count() as u64);
        }
        // Rebuild the allocator from the runs alone, as recovery does.
        let rebuilt = Allocator::new(blocks, shard_blocks, 0);
        assert!(runs.iter().all(|run| rebuilt.mark(*run)));
        assert!(runs.iter().all(|run| !rebuilt.mark(*run)), "a run can be marked only once");
        assert!(runs.iter().all(|run| rebuilt.is_taken(*run)));
        assert_eq!(rebuilt.used(), allocator.used());
        for run in runs {
            rebuilt.free_run(run);
        }
        assert_eq!(rebuilt.used(), 0);
    }
}

#[test]
fn a_run_out_of_the_region_is_not_marked() {
    let allocator = Allocator::new(100, 64, 0);
    for run in [Run { block: 99, blocks: 2 }, Run { block: u64::MAX, blocks: 2 }] {
        assert!(!allocator.mark(run), "{run:?}");
    }
    assert!(allocator.mark(Run { block: 98, blocks: 2 }));
    assert_eq!(allocator.used(), 2);
}

#[test]
fn the_reserve_is_never_handed_out() {
    let allocator = Allocator::new(100, 64, 5);
    assert_eq!(allocator.free(), 95);
    let claimed = std::iter::from_fn(|| allocator.claim(1)).count();
    assert_eq!((claimed, allocator.free(), allocator.used()), (95, 0, 95));
}

#[test]
fn small_and_large_runs_lie_in_different_shards() {
    let allocator = Allocator::new(16 * 1024, 1024, 0);
    let small = allocator.claim(2).expect("room");
    let large = allocator.claim(257).expect("room");
    assert_ne!(small / 1024, large / 1024);
    while let Some(block) = allocator.claim(2) {
        assert!(block < 16 * 1024, "small ones may fill every shard");
    }
    assert_eq!(allocator.free(), 16 * 1024 - 257 - (16 * 1024 - 257) / 2 * 2);
}

#[test]
fn claims_from_many_threads_do_not_overlap() {
    const BLOCKS: u64 = 4096;
    let allocator = Allocator::new(BLOCKS, 1024, 0);
    let owners: Vec<AtomicU32> = (0..BLOCKS).map(|_| AtomicU32::new(0)).collect();
    std::thread::scope(|scope| {
        for thread in 1..=4_u32 {
            let (allocator, owners) = (&allocator, &owners);
            scope.spawn(move || {
                let mut mine = Vec::new();
                for round in 0..20_000_u32 {
                    let blocks = 1 + (round.wrapping_mul(thread)) % 90;
                    if let Some(block) = allocator.claim(blocks) {
                        for owner in &owners[block as usize..][..blocks as usize] {
                            assert_eq!(owner.swap(thread, Ordering::SeqCst), 0, "a block has two owners");
                        }
                        mine.push(Run { block, blocks });
                    }
                    if mine.len() > 8 {
                        let run = mine.swap_remove(round as usize % 8);
                        for owner in &owners[run.block as usize..][..run.blocks as usize] {
                            assert_eq!(owner.swap(0, Ordering::SeqCst), thread);
                        }
                        allocator.free_run(run);
                    }
                }
                for run in mine {
                    owners[run.block as usize..][..run.blocks as usize]
                        .iter()
                        .for_each(|owner| owner.store(0, Ordering::SeqCst));
                    allocator.free_run(run);
                }
            });
        }
    });
    assert_eq!(allocator.used(), 0);
    assert_eq!(allocator.claim(1000).map(|block| block % 1024 <= 24), Some(true));
}

#[test]
fn fresh_blocks_lie_ahead_of_small_claims_and_are_taken_once() {
    let allocator = Allocator::new(100_000, 50_000, 0);
    let filled = vec![Cell::new(false); 100_000];
    let fill = |allocator: &Allocator| {
        let mut runs = 0;
        while let Some(run) = allocator.take_fresh() {
            assert!(allocator.is_taken(run), "no other claim gets it meanwhile");
            assert_eq!(allocator.used() % 7, 0, "it counts as free");
            for block in run.block..run.block + u64::from(run.blocks) {
                assert!(!filled[block as usize].replace(true), "block {block} twice");
            }
            allocator.give_back_fresh(run);
            runs += 1;
        }
        runs
    };
    assert_eq!(fill(&allocator), 16, "16 MiB");
    // All later small allocations must get pre-zeroed blocks, even after a large allocation in
    // another shard.
    let mut claimed = vec![allocator.claim(7 * 64).expect("room")];
    let mut small = Vec::new();
    for _ in 0..2_000 {
        small.push(allocator.claim(7).expect("room"));
        fill(&allocator);
    }
    assert_eq!(allocator.used(), 7 * 2_064);
    claimed.extend(&small);
    claimed.sort_unstable();
    claimed.dedup();
    assert_eq!(claimed.len(), 2_001);
    assert!(small.iter().all(|block| filled[*block as usize].get() && filled[*block as usize + 6].get()));
    // Blocks that have been used once are not zeroed again.
    small.iter().for_each(|block| allocator.free_run(Run { block: *block, blocks: 7 }));
    assert_eq!(fill(&allocator), 0);
}

#[test]
fn fresh_blocks_are_left_alone_where_room_is_scarce() {
    let allocator = Allocator::new(40_000, 50_000, 0);
    assert!(allocator.take_fresh().is_some());
    assert!(allocator.claim(8_000).is_some());
    assert!(allocator.take_fresh().is_none());
}

/// The words that puts read on a reopened disk of so many shards, in which every other run of 8 blocks is free.
fn words_visited_on_an_aged_disk(shards: u64) -> u64 {
    const SHARD: u64 = 4_096;
    let allocator = Allocator::new(shards * SHARD, SHARD, 0);
    let run = |n: u64| Run { block: n * 16, blocks: 8 };
    assert!((0..shards * SHARD / 16).all(|n| allocator.mark(run(n))));
    allocator.measure_runs();
    WORDS_VISITED.set(0);
    for round in 0..8 {
        // An extent is stored in halves until they fit.
        let fits = [257, 129, 65, 33, 17, 9, 5].into_iter().find(|blocks| allocator.claim(*blocks).is_some());
        assert_eq!(fits, Some(5));
        // Deletions far away make one long run, which the next put finds.
        let first = (shards * round / 10 + 1) * SHARD / 16 + 100;
        (first..first + 16).for_each(|n| allocator.free_run(run(n)));
        assert_eq!(allocator.claim(257), Some(first * 16 - 8));
    }
    WORDS_VISITED.get()
}

#[test]
fn a_put_on_an_aged_disk_searches_no_more_if_the_disk_is_larger() {
    let (small, large) = (words_visited_on_an_aged_disk(40), words_visited_on_an_aged_disk(4_000));
    assert!(small > 0 && large < 2 * small, "{small} and {large} words");
    assert!(large < 4_000 * 64 / 10, "{large} words are more than a tenth of the bitmap");
}
