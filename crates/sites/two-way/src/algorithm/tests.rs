//! The bytes of docs/FORMATS/two-way.md. Other releases read them, so they must not change.

use std::fmt::Debug;

use namespace::NewKind;
use namespace::two_way::{Attributes, Name};
use namespace::wire::Wire;
use types::{Ino, Nanos};

use crate::algorithm::content::{Layer, Version};
use crate::algorithm::ledger::{self, ARRIVALS, Arrival, IDS, INODES, Phase, Stage, State, TOMBSTONES, View};
use crate::algorithm::protocol::{
    Cause, Cursor, Delta, Entry, Link, Obstacle, Record, Remedy, Request, Response, Side, Span,
};
use crate::algorithm::report::{Change, Fingerprint, Party, Report, Rule};
use crate::algorithm::skipped::{Earlier, Skipped, Substitute};

const ENTRY: &str = "1 1:4 2:8 1:4 97 420:4 3:4 4:4 1:4 1:4 107 1:4 118 5:8";
const CURSOR: &str = "1 1:4 7 8:8";

/// Each field is a byte, or `NUMBER:WIDTH` for a little-endian number.
#[track_caller]
fn check<T: Wire + PartialEq + Debug>(value: T, fields: &str) {
    let mut bytes = Vec::new();
    for field in fields.split(' ') {
        let (number, width) = field.split_once(':').unwrap_or((field, "1"));
        let number: u64 = number.parse().expect("a number");
        bytes.extend(number.to_le_bytes().into_iter().take(width.parse().expect("a width")));
    }
    assert_eq!(ledger::encode(&value), bytes);
    assert_eq!(ledger::decode(&bytes), Ok(value));
}

fn entry() -> Entry {
    Entry {
        kind: NewKind::File,
        links: vec![Link { parent: 2, name: b"a".into() }],
        attributes: Attributes { mode: 0o644, uid: 3, gid: 4, xattrs: vec![(b"k".into(), b"v".into())] },
        mtime: Nanos(5),
    }
}

fn cursor() -> Cursor {
    Cursor { is_in_replies: true, file: vec![7], offset: 8 }
}

#[test]
fn the_keys_and_the_state_keep_their_bytes() {
    let keys = [TOMBSTONES.key(9), IDS.key(9), INODES.key(9), ARRIVALS.key(9)];
    assert_eq!(keys, [1, 2, 3, 4].map(|table| vec![table, 0, 0, 0, 0, 0, 0, 0, 9]));
    let state = State {
        side: Side::Member,
        phase: Phase::Receiving(cursor()),
        run: 2,
        turn: 3,
        base: Some(4),
        received: Some(5),
        offer: None,
        offered: Nanos(6),
        accepted: Nanos(7),
        synced: Some(Nanos(8)),
        conflicts: 9,
    };
    check((ledger::VERSION, state), &format!("1 1 2 {CURSOR} 2:8 3:8 1 4:8 1 5:8 0 6:8 7:8 1 8:8 9:8"));
    check(vec![Phase::Offering, Phase::Clearing, Phase::Merging, Phase::Closing], "4:4 0 1 3 4");
}

#[test]
fn an_arrival_keeps_its_bytes() {
    let layer = |view| Layer { view, ino: Ino(3), size: 4 };
    let arrival = Arrival {
        stage: Stage::Deleting,
        is_directory: false,
        theirs: Some(entry()),
        content: Some((2, Version { top: layer(View::Received), below: Some(layer(View::Base)) })),
        staged: Some(Ino(5)),
        base: Some(Ino(6)),
        ino: Some(Ino(7)),
        their_time: Nanos(8),
        our_time: Nanos(9),
        add: Vec::new(),
        remove: vec![Name { parent: Ino(10), name: b"b".into() }],
        parked_from: None,
        is_contested: true,
        conflicts: 11,
    };
    let (content, names) = ("1 2:8 1 3:8 4:8 1 0 3:8 4:8", "0:4 1:4 10:8 1:4 98 0");
    check(arrival, &format!("2 0 1 {ENTRY} {content} 1 5:8 1 6:8 1 7:8 8:8 9:8 {names} 1 11:4"));
    check(vec![Stage::Received, Stage::Placing, Stage::Placed, Stage::Done], "4:4 0 1 3 4");
}

#[test]
fn messages_keep_their_bytes() {
    let span = Span { start: 7, len: 8, is_hole: false };
    check(Request::Position, "1");
    check(Request::Changes(Nanos(3), cursor()), &format!("2 3:8 {CURSOR}"));
    check(Request::Read(Nanos(4), vec![(Ino(5), span)]), "3 4:8 1:4 5:8 7:8 8:4 0");
    check(Response::Position { side: Side::Arbiter, offered: Nanos(2), accepted: Nanos(3) }, "1 0 2:8 3:8");
    let delta = Delta { basis: Some(4), source: Ino(5), size: 6, spans: vec![span] };
    let record = Record { id: 2, time: Nanos(3), entry: Some(entry()), delta: Some(delta) };
    check(
        Response::Changes(vec![record], Some(cursor())),
        &format!("2 1:4 2:8 3:8 1 {ENTRY} 1 1 4:8 5:8 6:8 1:4 7:8 8:4 0 1 {CURSOR}"),
    );
    check(Response::Bytes(vec![9]), "3 1:4 9");
}

#[test]
fn remedies_and_skipped_files_keep_their_bytes() {
    let obstacle = Obstacle { id: 2, ino: Ino(3), cause: Cause::NoSpace, damage: None };
    let remedy = Remedy::Skip(vec![obstacle]);
    check(Phase::Declined(cursor(), Remedy::Replace), &format!("5 {CURSOR} 2"));
    check(
        Request::Diagnose { token: Nanos(3), cursor: cursor(), is_full: true },
        &format!("4 3:8 {CURSOR} 1"),
    );
    check(Response::Diagnosis(Some(remedy)), "4 1 1 1:4 2:8 3:8 3 0");
    check(Request::Standing, "5");
    let declined = Some((Nanos(4), Remedy::Replace));
    check(Response::Standing { declined }, "5 1 4:8 2");
    check(Request::Skipped(Nanos(4), vec![obstacle]), "6 4:8 1:4 2:8 3:8 3 0");
    check(Response::Skipped(true), "6 1");
    let earlier =
        Earlier { copy: Ino(2), basis: 3, size: 4, mtime: Nanos(5), attributes: Attributes::default() };
    let skipped = Skipped {
        cause: Cause::Damaged,
        damage: Some(Span { start: 7, len: 8, is_hole: false }),
        change: 3,
        size: 4,
        time: Nanos(5),
        pause_seconds: 6,
        substitutes: vec![(9, Substitute { is_absent: false, earlier: Some(earlier), names: None })],
    };
    check(skipped, "1 1 7:8 8:4 0 3:8 4:8 5:8 6:4 1:4 9:8 0 1 2:8 3:8 4:8 5:8 0:4 0:4 0:4 0:4 0");
}

#[test]
fn a_report_keeps_its_bytes() {
    let party = |change| Party { site: b"e".into(), time: Nanos(2), change, path: b"/".into() };
    let fingerprint = Some(Fingerprint::of_content(&NewKind::File, 3, Nanos(4)));
    check(
        Report {
            rule: Rule::Replaced,
            winner: party(Change::Wrote),
            loser: party(Change::Held),
            fingerprint,
        },
        "8 1:4 101 2:8 1 1:4 47 1:4 101 2:8 7 1:4 47 1 6806241920523890937:8",
    );
}
