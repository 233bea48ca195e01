//! Many arenas that share one budget.

use budget::Budget;
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop, proptest};
use types::{Dseq, Ino};

use super::{OWNER, fd_of, write};
use crate::{AcceptError, Arena, Options};

const ALL: Dseq = Dseq(u64::MAX);
const RECORD: usize = 16 << 10;
const SIZES: Options = Options { capacity: 2 << 20, chunk_bytes: RECORD as u32 };

/// As [`Arena::LEAST`], for records of that size.
const LEAST: u64 = 2 * (RECORD as u64 + 4096);

fn used(arenas: &[Arena]) -> u64 {
    arenas.iter().map(Arena::used).sum()
}

fn resident(arenas: &[Arena]) -> u64 {
    arenas.iter().map(|arena| arena.resident().expect("its size")).sum()
}

/// Writes records to a file until the arena is full, and returns their number.
fn fill(arena: &Arena, ino: u64) -> usize {
    (0..).take_while(|at| arena.accept(write(ino, at * RECORD as u64, 0, &[1; RECORD])).is_ok()).count()
}

#[test]
fn forty_arenas_at_full_speed_stay_in_the_budget_and_a_stuck_one_blocks_no_other() {
    let total = 4 << 20;
    let budget = Budget::new(total, LEAST);
    let arenas: Vec<Arena> = (0..40).map(|_| Arena::create(OWNER, SIZES).expect("an arena")).collect();
    let bare = resident(&arenas);
    arenas.iter().for_each(|arena| arena.share(&budget));
    // The first arena takes all the memory that it can get, and never flushes.
    let stuck = fill(&arenas[0], 1);
    assert!(stuck * RECORD > 1 << 20, "one that is busy alone gets most of it: {stuck}");
    let mut most = 0;
    for round in 1..=200 {
        for (n, arena) in arenas.iter().enumerate().skip(1) {
            if fill(arena, round) == 0 {
                // The arena is full of its own earlier writes, so flushing those must make space.
                arena.mapped(Ino(round - 1), ALL).expect("freed");
                assert!(fill(arena, round) > 0, "arena {n} got nothing in round {round}");
            }
            most = most.max(used(&arenas));
            assert!(resident(&arenas) <= bare + total, "of the machine's memory");
            arena.mapped(Ino(round - 1), ALL).expect("freed");
        }
    }
    assert!(most <= total && most > total * 3 / 4, "{most} of {total}");

    // Idle arenas release all their memory.
    for arena in &arenas {
        for dirty in arena.dirty(usize::MAX) {
            arena.mapped(dirty.ino, ALL).expect("freed");
        }
        arena.trim().expect("it may have been in use");
        arena.trim().expect("it was not");
    }
    assert_eq!((used(&arenas), resident(&arenas)), (0, bare));
}

#[test]
fn an_older_arena_goes_on_with_what_it_has_and_takes_no_more_than_others_leave() {
    let alone = Arena::create(OWNER, SIZES).expect("an arena");
    let records = fill(&alone, 1);
    let had = alone.used();
    assert!(had > SIZES.capacity * 3 / 4);
    let budget = Budget::new(1 << 20, LEAST);
    let (found, recovery) = Arena::recover(fd_of(&alone)).expect("an arena");
    drop(alone);
    found.share(&budget);
    assert_eq!((recovery.records, found.used()), (records, had));
    assert!(found.room() < had, "it has more than it may");
    assert_eq!(found.accept(write(2, 0, 0, &[1; RECORD])), Err(AcceptError::ArenaFull));
    // A new arena on the same budget still gets its guaranteed minimum.
    let other = Arena::create(OWNER, SIZES).expect("an arena");
    other.share(&budget);
    assert!(fill(&other, 1) >= 1);
    found.mapped(Ino(1), ALL).expect("freed");
    assert!(fill(&found, 2) > records / 4);
}

#[test]
fn memory_that_waits_for_the_next_record_goes_when_none_comes() {
    let arena = Arena::create(OWNER, SIZES).expect("an arena");
    arena.accept(write(1, 0, 0, &[1; 100])).expect("room");
    arena.trim().expect("in use");
    arena.trim().expect("a live record");
    assert_eq!(arena.used(), 4096);
    arena.mapped(Ino(1), ALL).expect("freed");
    arena.accept(write(1, 0, 0, &[1; 100])).expect("room");
    arena.mapped(Ino(1), ALL).expect("freed");
    arena.trim().expect("one came since");
    assert_eq!(arena.used(), 4096);
    arena.trim().expect("idle");
    assert_eq!(arena.used(), 0);
    arena.accept(write(1, 0, 0, &[1; 100])).expect("room");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    #[test]
    fn whatever_they_write_and_free_the_sum_is_in_the_budget_and_each_arena_can_write(
        steps in vec((any::<prop::sample::Index>(), 1..RECORD, 0..4_u8), 1..400),
        count in 2..20_usize,
        total in 1_u64..64,
    ) {
        let total = total * LEAST;
        let budget = Budget::new(total, LEAST);
        let arenas: Vec<Arena> = (0..count).map(|_| Arena::create(OWNER, SIZES).expect("an arena")).collect();
        arenas.iter().for_each(|arena| arena.share(&budget));
        for (at, (which, len, free)) in steps.into_iter().enumerate() {
            let arena = &arenas[which.index(count)];
            let accept = || arena.accept(write(at as u64 % 5, 0, 0, &vec![1; len]));
            match accept() {
                Ok(_) => {}
                Err(AcceptError::ArenaFull) => {
                    assert!(arena.record_count() > 0, "full of nothing");
                    // Flushing this arena alone must make space, whatever the other arenas hold.
                    for ino in 0..5 {
                        arena.mapped(Ino(ino), ALL).expect("freed");
                    }
                    accept().expect("room");
                }
                Err(other) => panic!("{other}"),
            }
            if free == 0 {
                arena.mapped(Ino(at as u64 % 3), ALL).expect("freed");
            }
            let sum = used(&arenas);
            assert!(sum <= total.max(LEAST * count as u64), "{sum} of {total}");
        }
    }
}
