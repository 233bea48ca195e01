use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use types::{
    Dseq, Epoch, ExtentId, Grant, GroupId, Ino, LayoutId, Nanos, SessionId, VolumeId, VolumeOptions,
};

use super::data::{Extent, Map, MapData, Member, Role};
use super::deletion::{Deletion, DeletionPhase};
use super::inode::Inode;
use super::lock::{Held, Owned, Place, Waiting};
use super::names::Dentry;
use super::project::{Project, Unvisited};
use super::reclaim::{Cut, Tail};
use super::session::{Session, Slot};
use super::volume::Volume;
use super::{body, value};
use crate::keys;
use crate::locks::keys as lock_keys;
use crate::query::{FileKind, QuotaState};
use crate::wire::{Last, Wire};
use crate::{DecodeError, Lock, LockKind, LockOwner, LockRange, Reply};

/// Checks the encoding of a key and a row. `fields` is the body in hexadecimal, as docs/FORMATS/rows.md lists it.
fn check<T: Wire + PartialEq + core::fmt::Debug>(key: (Vec<u8>, &str), row: T, fields: &str) {
    assert_eq!(hex::encode(&key.0), key.1.replace(' ', ""), "key");
    let bytes = value(&row);
    assert_eq!(hex::encode(&bytes), format!("010000000000000000{}", fields.replace(' ', "")), "{row:?}");
    assert_eq!(body::<T>(&bytes), Ok(row));
}

/// Pins the encoding of row version 1. If this fails, the format has changed: raise its version and keep reading this
/// one.
#[test]
fn version_1_as_it_was_written() {
    let volume = VolumeId(0x0102_0304);
    let id = ExtentId { volume, session: SessionId(5), counter: 6 };
    let id_hex = "01020304 000000000005 000000000006";
    let row = Inode {
        kind: FileKind::File,
        mode: 0o4755,
        uid: 1,
        gid: 2,
        rdev: 3,
        nlink: 4,
        size: 5,
        allocated: 6,
        atime: Nanos(-1),
        mtime: Nanos(7),
        ctime: Nanos(8),
        btime: Nanos(9),
        change: 10,
        parent: Ino(11),
        cookie: 12,
        grant: Grant(13),
        applied: Dseq(14),
        flags: 3,
        map_gen: 15,
        xattr_bytes: 16,
        project: Ino(17),
    };
    check(
        (keys::inode(volume, Ino(9)), "01 01020304 49 0000000000000009"),
        row,
        "01 ed090000 01000000 02000000 03000000 04000000 0500000000000000 0600000000000000 \
         ffffffffffffffff 0700000000000000 0800000000000000 0900000000000000 0a00000000000000 \
         0b00000000000000 0c00000000000000 0d00000000000000 0e00000000000000 03000000 0f000000 10000000 \
         1100000000000000",
    );
    let row = Volume {
        name: b"v".to_vec(),
        limit: 1,
        used: 2,
        inodes: 3,
        next_ino: Ino(4),
        next_grant: Grant(5),
        next_session: SessionId(6),
        next_epoch: Epoch(7),
        hash_key: [0xaa; 16],
        hash_bits: 55,
        quota_bytes: 8,
        quota_inodes: 9,
        counting: Ino(10),
        options: Last(None),
    };
    let replicated = Volume { options: Last(Some(VolumeOptions::with_copies(Some(3)))), ..row.clone() };
    check(
        (keys::volume(volume), "01 01020304 56"),
        row,
        "01000000 76 0100000000000000 0200000000000000 0300000000000000 0400000000000000 0500000000000000 \
         0600000000000000 07000000 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 37 \
         0800000000000000 0900000000000000 0a00000000000000",
    );
    // A volume that sets its number of copies has one more byte at the end. Other volumes keep the old encoding.
    let mut longer = value(&Volume { options: Last(None), ..replicated.clone() });
    longer.push(3);
    assert_eq!((value(&replicated), body::<Volume>(&longer)), (longer.clone(), Ok(replicated)));
    longer.push(0);
    assert_eq!(body::<Volume>(&longer), Err(DecodeError::Trailing(1)));
    let row = Dentry { ino: Ino(7), kind: FileKind::Symlink, name: b"ab".to_vec() };
    let key = keys::dentry(volume, Ino(1), 0x300);
    check(
        (key, "01 01020304 44 0000000000000001 0000000000000300"),
        row,
        "0700000000000000 03 02000000 6162",
    );
    let key = keys::map(volume, Ino(9), 4096);
    let map_key = "01 01020304 4d 0000000000000009 0000000000001000";
    let row = Map { len: 256, generation: 2, data: MapData::Unwritten };
    check((key.clone(), map_key), row, "0001000000000000 02000000 00");
    let row = Map { len: 256, generation: 2, data: MapData::Extent { id, offset: 3 } };
    check((key, map_key), row, &format!("0001000000000000 02000000 01 {id_hex} 03000000"));
    let row = Extent {
        blob: None,
        group: GroupId(1),
        layout: LayoutId(2),
        codec: types::Codec::numbered(3),
        plain_len: 4,
        stored_len: 5,
        content_crc: 6,
        refs: 7,
        live: 8,
        role: Role::Plain,
    };
    check(
        (keys::extent(id), &format!("01 01020304 45 {id_hex}")),
        row,
        "01000000 02000000 03000000 04000000 05000000 06000000 07000000 0800000000000000",
    );
    let member = Member { carrier: id, offset: 9, kept: [0, 9].into_iter().collect(), holds: 10 };
    let place = format!("{id_hex} 09000000 0102{} 0a000000", "00".repeat(30));
    for (role, bits, end) in [(Role::Carrier, "20", ""), (Role::Member(member), "40", &place)] {
        check(
            (keys::extent(id), &format!("01 01020304 45 {id_hex}")),
            Extent { role, ..row },
            &format!(
                "01000000 02000000 03000000 040000{bits} 05000000 06000000 07000000 0800000000000000 {end}"
            ),
        );
    }
    let session = Session {
        epoch: Epoch(1),
        node: 2,
        incarnation: 3,
        settled: 4,
        nonce: None,
        is_shared: false,
        leases: crate::Lease::None,
        kind: None,
    };
    let fields = "01000000 0200000000000000 0300000000000000 0400000000000000";
    let key = keys::session(volume, SessionId(5));
    let session_key = "01 01020304 53 0000000000000005";
    check((key.clone(), session_key), session.clone(), fields);
    // A session opened by `OpenNumbered` has a nonce, which releases up to commit 7f3fe31 do not know.
    let numbered = Session { nonce: Some(6), ..session };
    check((key.clone(), session_key), numbered.clone(), &format!("{fields} 0600000000000000"));
    // A shared session has a marker byte, which releases up to commit 9bf3430 do not know.
    let shared = Session { is_shared: true, ..numbered };
    check((key.clone(), session_key), shared.clone(), &format!("{fields} 0600000000000000 01"));
    let of_gateway = Session { kind: Some(crate::SessionKind::Locks), ..shared.clone() };
    check((key.clone(), session_key), of_gateway, &format!("{fields} 0600000000000000 01 00 03"));
    // A session that may hold leases records the highest level after that.
    let leasing = Session { leases: crate::Lease::Write, ..shared.clone() };
    check((key, session_key), leasing, &format!("{fields} 0600000000000000 01 03"));
    let mut other = value(&shared);
    other.pop();
    other.push(2);
    assert_eq!(body::<Session>(&other), Err(DecodeError::Tag { what: "a session", tag: 2 }));
    let row = Slot { seq: 1, digest: 2, reply: Reply::Left(3), request: Last(None) };
    let (slot_key, fields) =
        ("01 01020304 54 0000000000000005 ff", "0100000000000000 0200000000000000 09 03000000");
    let key = keys::slot(volume, SessionId(5), 255);
    check((key.clone(), slot_key), row.clone(), fields);
    // A slot whose command came with a kernel request ID stores that ID last.
    check((key, slot_key), Slot { request: Last(Some(4)), ..row }, &format!("{fields} 0400000000000000"));
    let row = Tail { cuts: [Cut { from: 1, generation: 2 }].into(), cursor: 3 };
    check(
        (keys::reclaim(volume, keys::class::TAIL, 9), "01 01020304 47 02 0000000000000009"),
        row,
        "01000000 0100000000000000 02000000 0300000000000000",
    );
    let row = Project {
        outer: Ino(1),
        limit_bytes: 2,
        limit_inodes: 3,
        bytes: 4,
        inodes: 5,
        state: QuotaState::Removing,
        has_strays: true,
    };
    check(
        (keys::of_inode(volume, keys::kind::PROJECT, Ino(9)), "01 01020304 55 0000000000000009"),
        row,
        "0100000000000000 0200000000000000 0300000000000000 0400000000000000 0500000000000000 02 01",
    );
    check(
        (keys::reclaim(volume, keys::class::UNVISITED, 9), "01 01020304 47 06 0000000000000009"),
        Unvisited { cursor: 7 },
        "0700000000000000",
    );
    let row = Deletion { phase: DeletionPhase::Rest, cursor: vec![1, 2], extents: 3 };
    check((keys::deletion(volume), "01 01020304 47 05"), row, "01 02000000 0102 0300000000000000");
    assert_eq!(hex::encode(keys::dead_extent(id)), format!("01010203044704{}", id_hex.replace(' ', "")));
}

/// Pins the encoding of lock rows, which releases up to commit 279c5c0 do not know.
#[test]
fn locks_as_they_were_written() {
    let (volume, ino, session) = (VolumeId(0x0102_0304), Ino(9), SessionId(5));
    let owner = LockOwner { kind: LockKind::Record, id: 6 };
    let range = LockRange { start: 1, last: 2, exclusive: true };
    let (nine, five, six, three) =
        ("0000000000000009", "0000000000000005", "0000000000000006", "0000000000000003");
    check(
        (lock_keys::held(volume, ino, session, owner), &format!("01 01020304 4c 01 {nine} 01 {five} {six}")),
        Held { pid: 4, ranges: vec![range] },
        "04000000 01000000 0100000000000000 0200000000000000 01",
    );
    check(
        (lock_keys::queued(volume, ino, LockKind::Flock, 3), &format!("01 01020304 4c 02 {nine} 02 {three}")),
        Waiting { session, request: 7, lock: Lock { owner, handle: 8, pid: 4, range } },
        "0500000000000000 0700000000000000 01 0600000000000000 0800000000000000 04000000 \
         0100000000000000 0200000000000000 01",
    );
    check(
        (lock_keys::owned(volume, session, ino, owner), &format!("01 01020304 4c 03 {five} {nine} 01 {six}")),
        Owned { handle: 8 },
        "0800000000000000",
    );
    check(
        (lock_keys::waits(volume, session, 6, 3), &format!("01 01020304 4c 04 {five} {six} {three}")),
        Place { ino, kind: LockKind::Flock, number: 3 },
        "0900000000000000 02 0300000000000000",
    );
    check(
        (lock_keys::granted(volume, session, 3), &format!("01 01020304 4c 05 {five} {three}")),
        super::Empty,
        "",
    );
}

#[test]
fn a_newer_row_is_not_read() {
    let mut bytes = value(&Dentry { ino: Ino(7), kind: FileKind::File, name: b"ab".to_vec() });
    bytes[0] = 2;
    assert_eq!(body::<Dentry>(&bytes), Err(DecodeError::Version(2)));
}
