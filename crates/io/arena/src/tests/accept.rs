//! Tests the arena's limits, the freeing of records, and the statistics of buffered writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use types::{Dseq, Errno, Ino, Nanos};

use super::{OPEN_MAX, OWNER, SMALL, small, write};
use crate::{AcceptError, Arena, CreateError, LateError, Options};

const ALL: Dseq = Dseq(u64::MAX);

#[test]
fn a_later_write_lies_on_top_and_a_request_is_found() {
    let arena = small();
    assert_eq!(arena.accept(write(7, 10, 100, &[1; 20])), Ok(Dseq(1)));
    assert_eq!(arena.accept(write(7, 15, 101, &[2; 5])), Ok(Dseq(2)));
    assert_eq!(arena.accept(write(8, 0, 102, &[3; 5])), Ok(Dseq(3)));
    let mut buf = [9; 40];
    assert_eq!(arena.overlay(Ino(7), 0, &mut buf), Ok(20));
    let expected: Vec<u8> = [&[9; 10][..], &[1; 5], &[2; 5], &[1; 10], &[9; 10]].concat();
    assert_eq!(buf[..], expected[..]);
    let mut buf = [9; 40];
    arena.overlay_through(Ino(7), Dseq(1), 0, &mut buf).expect("overlay");
    assert_eq!(buf[..], [&[9; 10][..], &[1; 20], &[9; 10]].concat()[..]);
    assert!(arena.covers(Ino(7), 10, 20) && !arena.covers(Ino(7), 10, 21) && !arena.covers(Ino(7), 9, 2));
    let has_any = |range| arena.has_any(Ino(7), range);
    assert!(has_any(9..11) && has_any(29..40) && !has_any(0..10) && !has_any(30..40));
    assert_eq!(
        arena.find_unique(101).map(|r| (r.ino, r.dseq, r.offset, r.len)),
        Some((Ino(7), Dseq(2), 15, 5))
    );
    assert_eq!(arena.find_unique(99), None);

    let record = arena.records(Ino(7), ALL)[0];
    let mut bytes = [0; 20];
    assert_eq!(arena.read_record(&record, &mut bytes), Ok(true));
    assert_eq!(bytes, [1; 20]);
    assert_eq!(arena.mapped(Ino(7), Dseq(1)), Ok(20));
    assert_eq!(arena.read_record(&record, &mut bytes), Ok(false));
    assert_eq!(arena.records(Ino(7), ALL).len(), 1);
    // The committed record is still found, because its request may be resent until it is answered.
    assert_eq!(arena.find_unique(100), Some(record));
    arena.answered(100).expect("freed");
    assert_eq!(arena.find_unique(100), None);
}

#[test]
fn sums_follow_accepts_and_frees() {
    let arena = small();
    assert_eq!(arena.summary(Ino(7)), None);
    arena.accept(write(7, 1000, 1, &[1; 24])).expect("room");
    arena.accept(write(8, 0, 2, &[1; 10])).expect("room");
    arena.accept(write(7, 0, 3, &[1; 500])).expect("room");
    let sum = arena.summary(Ino(7)).expect("dirty");
    assert_eq!((sum.records, sum.bytes, sum.end), (2, 524, 1024));
    assert_eq!((sum.first, sum.last, sum.oldest, sum.newest), (Dseq(1), Dseq(3), Nanos(1), Nanos(3)));
    assert_eq!((arena.dirty_bytes(), arena.record_count()), (534, 3));
    let inodes = |max| arena.dirty(max).iter().map(|sum| sum.ino).collect::<Vec<_>>();
    assert_eq!(inodes(9), [Ino(7), Ino(8)]);
    assert_eq!(inodes(1), [Ino(7)]);

    arena.mapped(Ino(7), Dseq(1)).expect("freed");
    assert_eq!(arena.summary(Ino(7)).map(|sum| (sum.bytes, sum.end)), Some((500, 500)));
    assert_eq!(inodes(9), [Ino(8), Ino(7)]);
    arena.mapped(Ino(7), ALL).expect("freed");
    arena.mapped(Ino(8), ALL).expect("freed");
    assert_eq!((arena.dirty_bytes(), arena.record_count()), (0, 0));
    assert_eq!(arena.used(), 4096, "the page of the open chunk");
    assert_eq!(inodes(9), []);
}

#[test]
fn what_cannot_be_a_record_is_refused() {
    let arena = small();
    assert_eq!(arena.accept(write(7, 0, 1, &[])), Err(AcceptError::Length(0)));
    let long = vec![1; SMALL.chunk_bytes as usize + 1];
    assert_eq!(arena.accept(write(7, 0, 1, &long)), Err(AcceptError::Length(long.len())));
    let over = i64::MAX as u64 - 3;
    assert_eq!(arena.accept(write(7, over, 1, &[1; 4])), Err(AcceptError::Offset(over)));
    assert_eq!(arena.accept(write(7, over - 1, 1, &[1; 4])), Ok(Dseq(1)));
    for (capacity, chunk_bytes) in
        [(0, 16 << 10), (256 << 10, 0), (256 << 10, 5000), (32 << 10, 16 << 10), (u64::MAX, 4096)]
    {
        let options = Options { capacity, chunk_bytes };
        assert_eq!(Arena::create(OWNER, options).err(), Some(CreateError::Options(options)));
    }
}

#[test]
fn a_record_of_a_mebibyte_fits_the_default_chunk() {
    let arena = Arena::create(OWNER, Options::default()).expect("an arena");
    let data = vec![7; 1 << 20];
    for n in 0..8 {
        assert_eq!(arena.accept(write(7, n << 20, n, &data)), Ok(Dseq(n + 1)));
    }
    assert_eq!(arena.used(), 8 * ((1 << 20) + 4096));
}

#[test]
fn full_is_full_until_something_is_freed() {
    let arena = small();
    let told = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&told);
    arena.on_freed(move || {
        count.fetch_add(1, Ordering::Relaxed);
    });
    let data = [1; 9000];
    let mut accepted = 0;
    while arena.accept(write(7, 0, 0, &data)).is_ok() {
        accepted += 1;
    }
    assert_eq!(arena.accept(write(7, 0, 0, &data)), Err(AcceptError::ArenaFull));
    // In a chunk of 20,480 bytes, one record of 9,080 bytes occupies three pages, and two occupy five.
    assert!(accepted * 9080 > SMALL.capacity * 8 / 10, "{accepted} records in {} bytes", SMALL.capacity);
    assert_eq!(told.load(Ordering::Relaxed), 0);
    assert_eq!(arena.mapped(Ino(9), ALL), Ok(0));
    assert_eq!(told.load(Ordering::Relaxed), 0, "nothing was freed");
    arena.mapped(Ino(7), Dseq(2)).expect("freed");
    assert_eq!(told.load(Ordering::Relaxed), 1);
    assert_eq!(arena.accept(write(7, 0, 0, &data)), Ok(Dseq(accepted + 1)), "no dseq was spent on refusals");
}

#[test]
fn freed_chunks_give_their_memory_back_and_are_used_again() {
    let arena = small();
    let empty = arena.resident().expect("fstat");
    let data = [1; 9000];
    let mut last = Dseq(0);
    for round in 0..50 {
        let mut count = 0;
        while let Ok(dseq) = arena.accept(write(7, 0, 0, &data)) {
            last = dseq;
            count += 1;
        }
        assert!(count > 10, "round {round} has room for {count}");
        let full = arena.resident().expect("fstat");
        assert!(full >= empty + count * 9000, "{full} of {empty}");
        arena.mapped(Ino(7), last).expect("freed");
        // Only the open chunk may keep its pages. The header must not have grown.
        let kept = arena.resident().expect("fstat") - empty;
        assert!(kept <= OPEN_MAX, "round {round}: {kept}");
    }
}

#[test]
fn small_writes_are_limited_by_bytes_only() {
    let options = Options { capacity: 16 << 20, chunk_bytes: 1 << 20 };
    let arena = Arena::create(OWNER, options).expect("an arena");
    let mut count = 0_u64;
    while arena.accept(write(7, count * 10, 0, &[count as u8; 10])).is_ok() {
        count += 1;
    }
    // Each record takes an 80-byte header and 16 bytes of padded data.
    assert!(count * 96 > options.capacity * 98 / 100, "{count} records");
    let mut buf = vec![0; 1000];
    arena.overlay(Ino(7), (count - 100) * 10, &mut buf).expect("overlay");
    for (n, part) in buf.chunks(10).enumerate() {
        assert_eq!(part, [(count - 100 + n as u64) as u8; 10]);
    }
    arena.mapped(Ino(7), ALL).expect("freed");
    assert!(arena.used() <= u64::from(options.chunk_bytes) + 4096, "{}", arena.used());
}

#[test]
fn an_open_chunk_that_holds_nothing_makes_room_for_what_does_not_fit_it() {
    // An empty open chunk must release its pages when a record does not fit it, because freeing records could
    // never release them.
    let arena = small();
    for round in 0..100 {
        arena.accept(write(7, 0, 0, &[1; 10_000])).expect("room");
        arena.mapped(Ino(7), ALL).expect("freed");
        assert!(arena.used() <= OPEN_MAX, "round {round}: {}", arena.used());
    }
    let mut accepted = 0;
    while arena.accept(write(8, 0, 0, &[1; 16_000])).is_ok() {
        accepted += 1;
    }
    assert!(accepted * 20_480 > SMALL.capacity - 2 * 20_480, "{accepted} chunks of {}", SMALL.capacity);
}

#[test]
fn late_errors_count_and_share_an_entry_when_the_table_is_full() {
    let arena = small();
    assert_eq!(arena.late_error(Ino(7)), LateError::default());
    arena.raise_late_error(Ino(7), Errno::EIO).expect("raised");
    let second = arena.raise_late_error(Ino(7), Errno::ENOSPC).expect("raised");
    assert_eq!(second, LateError { count: 2, errno: Some(Errno::ENOSPC) });
    assert_eq!(arena.late_error(Ino(7)), second);
    assert_eq!(arena.late_error(Ino(8)), LateError::default());
    for ino in 100..100 + 4094 {
        assert_eq!(arena.raise_late_error(Ino(ino), Errno::EIO).expect("raised").count, 1);
    }
    assert_eq!(arena.late_error(Ino(8)).count, 0, "the table is just full");
    arena.replace_late_error(Ino(200), Errno::ENOLCK).expect("replaced");
    let raised = arena.raise_late_error(Ino(8), Errno::EDQUOT).expect("raised");
    assert_eq!(raised, LateError { count: 4, errno: Some(Errno::EDQUOT) });
    let counts = [7, 9, 100].map(|ino| arena.late_error(Ino(ino)).count);
    assert_eq!(counts, [3; 3], "every inode has a count that it never had before");

    // The error table's entries are free again, also after a recovery.
    let (arena, _) = crate::Arena::recover(super::fd_of(&arena)).expect("an arena");
    for ino in 10_000..10_000 + 4093 {
        assert_eq!(arena.raise_late_error(Ino(ino), Errno::EIO).expect("raised").count, 4);
    }
    let (arena, _) = crate::Arena::recover(super::fd_of(&arena)).expect("an arena");
    assert_eq!([8, 9, 10_000].map(|ino| arena.late_error(Ino(ino)).count), [4, 3, 4]);
    assert_eq!(arena.files_with_late_error(Errno::ENOLCK), [Ino(200)]);
}

#[test]
fn a_withdrawn_late_error_leaves_no_trace() {
    let arena = small();
    let before = arena.raise_late_error(Ino(7), Errno::ENOSPC).expect("raised");
    for ino in (7..5_000).map(Ino) {
        arena.raise_late_error(ino, Errno::ENOLCK).expect("raised");
        arena.withdraw_late_error(ino, Errno::ENOSPC).expect("withdrawn");
    }
    assert_eq!([7, 8].map(|ino| arena.late_error(Ino(ino))), [before, LateError::default()]);
}
