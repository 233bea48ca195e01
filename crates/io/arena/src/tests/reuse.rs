//! Tests the reuse of chunks that keep their pages, and restored records that keep their sequence numbers.

use types::{Dseq, Ino};

use super::{OPEN_MAX, copy_of, frozen, pages, poke, small, stores, write};
use crate::Arena;

/// The records of file 1, as the next engine would find them.
fn found(fd: std::os::fd::OwnedFd) -> Vec<Dseq> {
    let (arena, recovery) = Arena::recover(fd).expect("an arena");
    assert_eq!(recovery.damaged, []);
    arena.records(Ino(1), Dseq(u64::MAX)).iter().map(|record| record.dseq).collect()
}

/// An arena with one live record of file 2, and spare chunks that are full of stale records of file 1.
fn with_spares() -> Arena {
    let arena = small();
    for _ in 0..54 {
        arena.accept(write(1, 0, 0, &[0xee; 1000])).expect("room");
    }
    arena.accept(write(2, 0, 0, &[2; 16 << 10])).expect("room");
    let before = arena.resident().expect("fstat");
    arena.mapped(Ino(1), Dseq(u64::MAX)).expect("freed");
    assert_eq!((arena.used(), arena.resident()), (OPEN_MAX, Ok(before)));
    arena
}

#[test]
fn a_death_at_any_store_into_a_reused_chunk_revives_no_stale_record() {
    let arena = with_spares();
    let resident = arena.resident();
    let mut accepted = Vec::new();
    // The first few lengths make a record end exactly where a stale record begins.
    for len in [5320, 1000, 1000, 2080, 993, 1, 7000, 4000, 1000] {
        let before = frozen(&arena);
        stores();
        let dseq = arena.accept(write(1, 0, 0, &vec![1; len])).expect("room");
        let all = stores();
        let pieces: Vec<_> = all.iter().flat_map(pages).collect();
        for (at, bytes) in &pieces[..pieces.len() - 1] {
            poke(&before, *at, bytes);
            assert_eq!(found(copy_of(&before)), accepted, "{len} bytes, at {at}");
        }
        accepted.push(dseq);
        assert_eq!(found(frozen(&arena)), accepted, "{len} bytes");
    }
    assert_eq!(arena.resident(), resident, "no page was allocated");
}

#[test]
fn a_chunk_that_is_reused_after_a_failover_shows_no_stale_bytes_at_the_next() {
    let first = with_spares();
    first.accept(write(3, 0, 0, &[3; 5_000])).expect("room");
    let (second, _) = Arena::recover(frozen(&first)).expect("an arena");
    second.mapped(Ino(3), Dseq(u64::MAX)).expect("freed");
    // This record extends past the one that the second engine recovered, into the first engine's stale
    // records.
    let dseq = second.accept(write(1, 0, 0, &[1; 6_000])).expect("room");
    assert_eq!(found(frozen(&second)), [dseq]);
}

#[test]
fn spare_chunks_give_their_pages_back_when_writes_end() {
    let empty = small().resident().expect("fstat");
    let (drained, idle) = (with_spares(), with_spares());
    drained.mapped(Ino(2), Dseq(u64::MAX)).expect("freed");
    (0..2).for_each(|_| idle.trim().expect("trimmed"));
    for arena in [drained, idle] {
        assert_eq!(arena.resident(), Ok(empty + OPEN_MAX));
    }
}

#[test]
fn restored_records_keep_their_numbers_and_later_ones_are_higher() {
    let arena = small();
    for (ino, dseq) in [(1, 70_000), (1, 900_000), (2, 5)] {
        arena.restore(write(ino, 0, 0, &[1]), Dseq(dseq)).expect("room");
    }
    assert_eq!(arena.accept(write(1, 0, 0, &[2])), Ok(Dseq(900_001)));
    assert_eq!(found(frozen(&arena)), [70_000, 900_000, 900_001].map(Dseq));
}

#[test]
fn a_restored_write_raises_the_version_for_good() {
    let version = |arena: &Arena| {
        let mut bytes = [0; 4];
        rustix::io::pread(arena, &mut bytes, 8).expect("the header");
        u32::from_le_bytes(bytes)
    };
    let arena = small();
    arena.accept(write(2, 0, 0, b"new")).expect("room");
    assert_eq!(version(&arena), 2);
    arena.restore(write(1, 0, 0, b"logged"), Dseq(7)).expect("room");
    let (next, _) = Arena::recover(frozen(&arena)).expect("an arena");
    assert_eq!((version(&next), next.record_count()), (3, 2));
    next.allow_extended_intents().and_then(|()| next.allow_intents()).expect("a header");
    assert_eq!(version(&Arena::recover(frozen(&next)).expect("an arena").0), 4);
}
