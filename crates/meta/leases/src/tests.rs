//! The order of requests, the back-off from contended inodes, and idle writers. `protocol-models` checks the protocol as a whole.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use namespace::{Downgrade, Lease, WHOLE_VOLUME};
use types::{Ino, SessionId};

use crate::contention::Contention;
use crate::{Access, Contended, Event, Request, Table, Ticket, Verdict};

const FILE: Ino = Ino(2);
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const C: SessionId = SessionId(3);
const START: Duration = Duration::ZERO;
const READ_LEASE: Access = Access::Lease { lease: Lease::Read, generation: 1 };

/// A table in which all sessions have joined and may write, and `A` has this lease on the file.
fn table_with(lease: Lease) -> Table {
    let mut table = Table::default();
    for session in [A, B, C] {
        assert!(table.join(session, 1, START));
        table.set_recorded(session, Lease::Write, START);
    }
    assert_eq!(table.grant_free(A, 1, &[FILE], lease, START).0, [FILE]);
    table
}

fn request(session: SessionId, access: Access) -> Request {
    Request { session: Some(session), inodes: vec![(FILE, access)], ..Request::default() }
}

fn decided(table: &mut Table) -> Vec<Ticket> {
    let ticket = |event| match event {
        Event::Decided(ticket, Verdict::Admitted | Verdict::Granted(_)) => Some(ticket),
        _ => None,
    };
    table.take_events().into_iter().filter_map(ticket).collect()
}

fn answer_recalls(table: &mut Table, session: SessionId, now: Duration) {
    let recalls = table.recalls(session, 1, 0).expect("it has joined");
    assert!(!recalls.is_empty());
    table.release(session, 1, &recalls, now);
}

#[test]
fn changes_and_requests_for_leases_take_turns() {
    let mut table = table_with(Lease::Read);
    let first = table.begin(request(B, Access::Change), START);
    let lease = table.begin(request(C, READ_LEASE), START);
    let second = table.begin(request(B, Access::Change), START);
    let read = table.begin(request(C, Access::Read), START);
    assert_eq!(decided(&mut table), [read], "a read waits only for write leases");
    answer_recalls(&mut table, A, START);
    assert_eq!(decided(&mut table), [first]);
    table.end(first, START);
    assert_eq!(decided(&mut table), [lease]);
    answer_recalls(&mut table, C, START);
    assert_eq!(decided(&mut table), [second]);
}

#[test]
fn changes_wait_for_each_other_only_if_they_concern_the_same_name() {
    let mut table = table_with(Lease::Read);
    let [first, same, other] =
        [7, 7, 8].map(|name| table.begin(Request { names: vec![name], ..request(A, Access::Change) }, START));
    assert_eq!(decided(&mut table), [first, other]);
    table.end(first, START);
    assert_eq!(decided(&mut table), [same]);
}

#[test]
fn a_late_release_does_not_end_a_newer_grant() {
    let mut table = table_with(Lease::Read);
    let change = table.begin(request(B, Access::Unlink), START);
    let recalls = table.recalls(A, 1, 0).expect("it has joined");
    table.release(A, 1, &recalls, START);
    table.end(change, START);
    assert_eq!(table.grant_free(A, 1, &[FILE], Lease::Read, START).0, [FILE]);
    table.release(A, 1, &recalls, START);
    assert_eq!(table.sessions().next(), Some((A, 1, 0)));
}

#[test]
fn a_late_release_of_all_leases_does_not_end_those_on_newer_files() {
    let mut table = table_with(Lease::Write);
    let all = [Downgrade { ino: WHOLE_VOLUME, keeps: Lease::None, serial: 1 }];
    table.release(A, 1, &all, START);
    let (_, serial) = table.grant_free(A, 1, &[Ino::ROOT], Lease::Write, START);
    assert!(table.note_created(A, &[FILE]));
    table.release(A, 1, &all, START);
    assert_eq!(table.sessions().next(), Some((A, 2, 2)));
    table.release(A, 1, &[Downgrade { ino: FILE, keeps: Lease::Read, serial }], START);
    assert_eq!(table.sessions().next(), Some((A, 2, 1)), "the mount can still return it of its own accord");
}

#[test]
fn the_pause_of_a_contended_inode_doubles_up_to_a_limit_and_then_ends() {
    let (mut contention, mut now) = (Contention::default(), START);
    for millis in [0, 100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000] {
        contention.note_recall(FILE, Access::Change, Lease::Write, now);
        now += Duration::from_millis(millis);
        contention.note_change(FILE, now.saturating_sub(Duration::from_millis(50)));
        assert!(millis == 0 || contention.withholds(FILE, Lease::Read, now - Duration::from_millis(1)));
        assert!(!contention.withholds(FILE, Lease::Read, now));
    }
    assert_eq!(contention.list(), [Contended { ino: FILE, recalls: 9 }]);
    now += Duration::from_secs(1);
    contention.note_recall(FILE, Access::Change, Lease::Write, now);
    assert!(!contention.withholds(FILE, Lease::Read, now), "a quiet second ends the streak");
    assert_eq!(contention.list(), []);
}

#[test]
fn a_pause_ends_when_the_changes_do() {
    let (mut contention, at) = (Contention::default(), Duration::from_millis);
    (0..8).for_each(|_| contention.note_recall(FILE, Access::Change, Lease::Write, at(0)));
    contention.note_change(FILE, at(90));
    assert!(contention.withholds(FILE, Lease::Read, at(189)));
    assert!(!contention.withholds(FILE, Lease::Read, at(190)));
}

#[test]
fn a_writer_is_demoted_two_seconds_after_its_last_write_lease() {
    let (mut table, at) = (table_with(Lease::Write), Duration::from_secs);
    assert!(!table.demote_idle_writer(A, at(5)), "it still has the lease");
    table.begin(request(B, Access::Read), at(5));
    answer_recalls(&mut table, A, at(5));
    assert!(!table.demote_idle_writer(A, at(6)));
    assert!(table.demote_idle_writer(A, at(7)));
    assert_eq!(table.recorded(A), Lease::Read);
    assert_eq!(table.grant_free(A, 1, &[FILE], Lease::Write, at(7)).0, [], "the row must allow it first");
}
