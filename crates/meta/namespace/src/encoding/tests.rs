use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use proptest::prelude::{any, prop, proptest};
use types::{
    Dseq, Epoch, Errno, ExtentId, Grant, GroupId, Ino, LayoutId, Nanos, SessionId, VolumeId, VolumeOptions,
};

use super::{decode_entry, decode_envelope, digest, encode_entry, encode_envelope};
use crate::wire::{DecodeError, Reader, Wire};
use crate::{
    Attr, Command, Commit, Content, Cred, Entry, Envelope, Expected, ExtentRow, FallocateMode, FileKind,
    Journaled, LeafCommand, LeafReply, Lock, LockKind, LockOwner, LockRange, NewKind, RenameMode, Reply,
    Segment, SessionInfo, SetAttr, SetTime, SlotRef, XattrMode,
};

const CRED: Cred = Cred { uid: 1000, gid: 100 };

fn lock() -> Lock {
    let owner = LockOwner { kind: LockKind::Flock, id: 0x0102_0304_0506_0708 };
    Lock { owner, handle: 3, pid: 4, range: LockRange { start: 5, last: 6, exclusive: true } }
}

fn extent(counter: u64) -> ExtentId {
    ExtentId { volume: VolumeId(1), session: SessionId(5), counter }
}

/// A sample of each variant.
fn commands() -> Vec<Command> {
    let ino = Ino(9);
    let parent = Ino::ROOT;
    let name = b"name".to_vec();
    let mut commands = vec![
        Command::RegisterNode { node: 1, incarnation: 2 },
        Command::AddDisk { disk: [3; 16], bytes: 1 << 40 },
        Command::AddGroup { disks: vec![[3; 16], [4; 16]] },
        Command::DiskAbsent { disk: [3; 16] },
        Command::DiskBack { disk: [3; 16] },
        Command::SlotFilled { group: GroupId(7), disk: [3; 16], epoch: Epoch(4) },
        Command::ReplaceSlot { group: GroupId(7), old: [3; 16], new: [5; 16] },
        Command::RetireDisk { disk: [3; 16] },
        Command::SlotAbsent { group: GroupId(7), disk: [3; 16] },
        Command::TakeSlot { group: GroupId(7), old: [3; 16], new: [5; 16] },
        Command::CreateVolume { name: b"v".to_vec(), limit: 9, hash_key: [4; 16], mode: 0o755, cred: CRED },
        Command::CreateWithOptions {
            options: VolumeOptions::with_copies(Some(3)),
            name: b"v".to_vec(),
            limit: 9,
            hash_key: [4; 16],
            mode: 0o755,
            cred: CRED,
        },
        Command::SetLimit { volume: VolumeId(1), limit: u64::MAX },
        Command::OpenSession { volume: VolumeId(1), node: 1, incarnation: 2 },
        Command::OpenNumbered {
            volume: VolumeId(1),
            node: 1,
            incarnation: 2,
            session: SessionId(3),
            nonce: 4,
        },
        Command::OpenShared { volume: VolumeId(1), node: 1, incarnation: 2, session: SessionId(3), nonce: 4 },
        Command::Reopen { volume: VolumeId(1), session: SessionId(5), epoch: Epoch(6), nonce: 4 },
        Command::CloseSession { volume: VolumeId(1), session: SessionId(5) },
        Command::Settle { volume: VolumeId(1), session: SessionId(5), settled: 7 },
        Command::Reclaim { volume: VolumeId(1), steps: 1000 },
        Command::DropExtents { ids: vec![extent(1), extent(2)] },
        Command::DeleteVolume { volume: VolumeId(1) },
        Command::Restored {
            epoch: Epoch(9),
            sessions: vec![(VolumeId(1), SessionId(5)), (VolumeId(2), SessionId(6))],
            keep_until: Nanos(7),
        },
        Command::Link { ino, parent, name: name.clone() },
        Command::Unlink { parent, name: name.clone(), pinned: true, cred: CRED },
        Command::Rmdir { parent, name: name.clone(), pinned: false, cred: CRED },
        Command::Unpin { ino },
        Command::SetAttr {
            ino,
            set: SetAttr {
                mode: Some(0o600),
                uid: None,
                gid: Some(7),
                size: Some(1 << 33),
                atime: Some(SetTime::Now),
                mtime: Some(SetTime::To(Nanos(-3))),
            },
            kill_priv: true,
            applied: Some((Grant(4), Dseq(5))),
            cred: CRED,
        },
        Command::RemoveXattr { ino, name: b"user.a".to_vec(), cred: CRED },
        Command::GrantWrite { ino },
        Command::Journal {
            commands: [Expected::Reply, Expected::Success, Expected::Ino(ino), Expected::Grant(Grant(4))]
                .map(|expected| Journaled { time: Nanos(5), expected, command: Command::Unpin { ino } })
                .to_vec(),
        },
        Command::CreateNameless { parent, mode: 0o600, umask: 0o22, cred: CRED },
        Command::Touch { ino, at: Nanos(-5) },
        Command::CopyRange {
            from: ino,
            from_offset: 1,
            to: parent,
            to_offset: u64::MAX,
            len: 1 << 40,
            kill_priv: true,
        },
        Command::Write { ino, at: None, len: 2, head: b"ab".to_vec(), extent: None, kill_priv: true },
        Command::UnpinAll { inos: vec![ino, parent] },
        Command::Lock { ino, lock: lock(), request: 6, waits: true },
        Command::Unlock { ino, owner: lock().owner, start: 7, last: u64::MAX },
        Command::ForRequest { request: 6, command: LeafCommand(Box::new(Command::Unpin { ino })) },
        Command::SetQuota { dir: ino, bytes: Some(1 << 30), inodes: None },
        Command::RemoveQuota { dir: ino },
        Command::CountQuota { steps: 1000 },
        Command::Rewrite {
            ino,
            from: vec![Segment { start: 0, len: 8192, extent: extent(1), offset: 4096 }],
            extents: vec![ExtentRow {
                id: extent(2),
                group: GroupId(1),
                layout: LayoutId(0),
                codec: types::Codec::PLAIN,
                plain_len: 8192,
                stored_len: 8192,
                content_crc: 1,
                blob: None,
                packed: None,
            }],
            to: vec![Segment { start: 0, len: 8192, extent: extent(2), offset: 0 }],
        },
    ];
    for kind in [
        NewKind::File,
        NewKind::Directory,
        NewKind::Symlink(b"../x".to_vec()),
        NewKind::Fifo,
        NewKind::Socket,
        NewKind::CharDevice(0x0501),
        NewKind::BlockDevice(0x0801),
    ] {
        commands.push(Command::Create {
            parent,
            name: name.clone(),
            kind,
            mode: 0o666,
            umask: 0o22,
            cred: CRED,
        });
    }
    for mode in [
        RenameMode::Replace,
        RenameMode::NoReplace,
        RenameMode::Exchange,
        RenameMode::Whiteout,
        RenameMode::NoReplaceWhiteout,
    ] {
        let (name, new_name) = (name.clone(), b"new".to_vec());
        let new_parent = Ino(2);
        commands.push(Command::Rename { parent, name, new_parent, new_name, mode, pinned: true, cred: CRED });
    }
    for mode in [XattrMode::Set, XattrMode::Create, XattrMode::Replace] {
        let (name, value) = (b"user.a".to_vec(), vec![0xff; 40]);
        commands.push(Command::SetXattr { ino, name, value, mode, cred: CRED });
    }
    for mode in [
        FallocateMode::Allocate,
        FallocateMode::AllocateKeepSize,
        FallocateMode::PunchHole,
        FallocateMode::Zero,
        FallocateMode::ZeroKeepSize,
    ] {
        commands.push(Command::Fallocate { ino, mode, offset: 1, len: 1 << 40, kill_priv: false });
    }
    let new = ExtentRow {
        id: extent(3),
        group: GroupId(1),
        layout: LayoutId(0),
        codec: types::Codec::PLAIN,
        plain_len: 8192,
        stored_len: 8192,
        content_crc: 0xdead_beef,
        blob: None,
        packed: None,
    };
    let segment = Segment { start: 4096, len: 8192, extent: extent(3), offset: 0 };
    for content in [
        Content::Inline(b"hello".to_vec()),
        Content::Segments { extents: vec![new], segments: vec![segment, segment] },
    ] {
        commands.push(Command::Commit(Commit {
            ino,
            grant: Grant(4),
            applied: Dseq(6),
            content,
            size: 12_288,
            mtime: Some(Nanos(1)),
            kill_priv: false,
        }));
    }
    commands
}

fn slot() -> SlotRef {
    SlotRef { volume: VolumeId(1), session: SessionId(5), epoch: Epoch(6), slot: 255, seq: 8 }
}

fn entry() -> Entry {
    let envelope = |(i, command)| Envelope { slot: (i % 2 == 0).then(slot), command };
    Entry { time: Nanos(-1), commands: commands().into_iter().enumerate().map(envelope).collect() }
}

fn attr() -> Attr {
    Attr {
        ino: Ino(9),
        kind: FileKind::File,
        mode: 0o644,
        nlink: 1,
        uid: 2,
        gid: 3,
        rdev: 4,
        size: 5,
        allocated: 4096,
        atime: Nanos(6),
        mtime: Nanos(7),
        ctime: Nanos(8),
        btime: Nanos(9),
        change: 10,
        grant: Grant(11),
        applied: Dseq(12),
        project: Ino(13),
    }
}

#[test]
fn entries_and_envelopes_survive_their_bytes() {
    assert_eq!(decode_entry(&encode_entry(&entry())), Ok(entry()));
    for envelope in entry().commands {
        assert_eq!(decode_envelope(&encode_envelope(&envelope)), Ok(envelope));
    }
}

#[test]
fn replies_survive_their_bytes() {
    let replies = [
        Reply::Done,
        Reply::Failed(Errno::ENOSPC),
        Reply::Attr(attr()),
        Reply::Removed(attr()),
        Reply::Renamed { moved: attr(), other: Some(attr()) },
        Reply::Renamed { moved: attr(), other: None },
        Reply::Volume(VolumeId(1)),
        Reply::Group(GroupId(2)),
        Reply::Session(SessionInfo { volume: VolumeId(1), session: SessionId(2), epoch: Epoch(3), node: 4 }),
        Reply::Held(SessionInfo { volume: VolumeId(1), session: SessionId(2), epoch: Epoch(3), node: 4 }),
        Reply::Granted(Grant(3)),
        Reply::Left(4),
        Reply::Reserved { first: Ino(5), count: 6 },
        Reply::SlotMisuse,
        Reply::ReplyGone,
        Reply::Fenced,
        Reply::Gone,
        Reply::Blocked,
        Reply::Unplaceable(crate::Unplaceable::NotStretchable),
        Reply::Journaled { replies: vec![LeafReply(Box::new(Reply::Done)); 3], differs: None },
        Reply::Journaled {
            replies: vec![],
            differs: Some((2, LeafReply(Box::new(Reply::Failed(Errno::EIO))))),
        },
        Reply::Copied { attr: attr(), bytes: 1 << 33 },
        Reply::Written { attr: attr(), bytes: 1 << 20 },
    ];
    for reply in replies {
        let mut bytes = Vec::new();
        reply.write(&mut bytes);
        assert!(bytes.len() <= 4096, "a slot's reply is bounded");
        assert_eq!(Reader::new(&bytes).whole::<Reply>(), Ok(reply));
    }
}

#[test]
fn digests_tell_commands_apart() {
    let mut digests: Vec<u64> = commands().iter().map(digest).collect();
    digests.sort_unstable();
    assert!(digests.is_sorted_by(|a, b| a < b));
}

/// Pins the encoding of version 1. If this fails, the format has changed: raise its version and keep reading this one.
#[test]
fn version_1_as_it_was_written() {
    let envelope = Envelope {
        slot: Some(slot()),
        command: Command::Link { ino: Ino(9), parent: Ino::ROOT, name: b"ab".to_vec() },
    };
    let entry = Entry { time: Nanos(2), commands: vec![envelope.clone()] };
    let link = "01 01000000 0500000000000000 06000000 ff 0800000000000000 \
                21 0900000000000000 0100000000000000 02000000 6162"
        .replace(' ', "");
    assert_eq!(hex::encode(encode_envelope(&envelope)), format!("01{link}"));
    assert_eq!(hex::encode(encode_entry(&entry)), format!("01020000000000000001000000{link}"));
    assert_eq!(digest(&envelope.command), DIGEST, "stored in slots: it may not change either");
}

/// Pins the encoding of the command that version 2 added.
#[test]
fn version_2_as_it_was_written() {
    let envelope = Envelope { slot: None, command: Command::DeleteVolume { volume: VolumeId(0x0102_0304) } };
    let entry = Entry { time: Nanos(2), commands: vec![envelope.clone()] };
    let delete = "00 0d 04030201".replace(' ', "");
    assert_eq!(hex::encode(encode_envelope(&envelope)), format!("02{delete}"));
    assert_eq!(hex::encode(encode_entry(&entry)), format!("02020000000000000001000000{delete}"));
    assert_eq!(decode_entry(&encode_entry(&entry)), Ok(entry.clone()));
    // The first release rejects this entry by its version. Entries without the new command keep version 1, so it can read
    // those.
    let mut first = encode_entry(&entry);
    first[0] = 1;
    assert_eq!(decode_entry(&first), Err(DecodeError::Version(1)));
    let reclaim = Envelope { slot: None, command: Command::Reclaim { volume: VolumeId(1), steps: 7 } };
    let mut newer = encode_envelope(&reclaim);
    assert_eq!(newer[0], 1);
    newer[0] = 2;
    assert_eq!(decode_envelope(&newer), Err(DecodeError::Version(2)));
}

/// Pins the encoding of the commands that version 3 added.
#[test]
fn version_3_as_it_was_written() {
    let (group, old, new) = (GroupId(0x0102_0304), [3; 16], [5; 16]);
    let (three, five) = ("03".repeat(16), "05".repeat(16));
    let create = Command::CreateWithOptions {
        options: VolumeOptions::with_copies(Some(3)),
        name: b"v".to_vec(),
        limit: 9,
        hash_key: [3; 16],
        mode: 0o755,
        cred: Cred { uid: 1, gid: 2 },
    };
    let written = [
        (create, format!("0e 03 01000000 76 0900000000000000 {three} ed010000 01000000 02000000")),
        (
            Command::OpenNumbered {
                volume: VolumeId(1),
                node: 2,
                incarnation: 3,
                session: SessionId(0x0102_0304_0506),
                nonce: u64::MAX,
            },
            format!("0f 01000000 0200000000000000 0300000000000000 0605040302010000 {}", "ff".repeat(8)),
        ),
        (Command::SlotAbsent { group, disk: old }, format!("16 04030201 {three}")),
        (Command::TakeSlot { group, old, new }, format!("17 04030201 {three} {five}")),
    ];
    for (command, bytes) in written {
        let envelope = Envelope { slot: None, command };
        assert_eq!(hex::encode(encode_envelope(&envelope)), format!("0300{}", bytes.replace(' ', "")));
        // An entry that also has a command of version 2 gets the higher version.
        let delete = Envelope { slot: None, command: Command::DeleteVolume { volume: VolumeId(1) } };
        let entry = Entry { time: Nanos(2), commands: vec![envelope, delete] };
        let mut older = encode_entry(&entry);
        assert_eq!((older[0], decode_entry(&older)), (3, Ok(entry)));
        older[0] = 2;
        assert_eq!(decode_entry(&older), Err(DecodeError::Version(2)));
    }
}

/// Pins the encoding of the commands that version 4 added.
#[test]
fn version_4_as_it_was_written() {
    let (ino, volume, session) = (Ino(9), VolumeId(1), SessionId(0x0102_0304_0506));
    let extent = ExtentRow {
        id: extent(3),
        group: GroupId(1),
        layout: LayoutId(0),
        codec: types::Codec::PLAIN,
        plain_len: 5000,
        stored_len: 5000,
        content_crc: 7,
        blob: None,
        packed: None,
    };
    let written = [
        (
            Command::OpenShared { volume, node: 2, incarnation: 3, session, nonce: 4 },
            "0b 01000000 0200000000000000 0300000000000000 0605040302010000 0400000000000000",
        ),
        (
            Command::Reopen { volume, session, epoch: Epoch(5), nonce: 4 },
            "0c 01000000 0605040302010000 05000000 0400000000000000",
        ),
        (
            Command::Write { ino, at: None, len: 2, head: b"ab".to_vec(), extent: None, kill_priv: true },
            "2f 0900000000000000 00 02000000 02000000 6162 00 01",
        ),
        (
            Command::Write {
                ino,
                at: Some(6),
                len: 5000,
                head: vec![],
                extent: Some(extent),
                kill_priv: false,
            },
            "2f 0900000000000000 01 0600000000000000 88130000 00000000 \
             01 00000001 000000000005 000000000003 01000000 00000000 00000000 88130000 88130000 07000000 00",
        ),
        (Command::UnpinAll { inos: vec![ino] }, "33 01000000 0900000000000000"),
        (
            Command::ForRequest { request: 8, command: LeafCommand(Box::new(Command::Unpin { ino })) },
            "34 0800000000000000 25 0900000000000000",
        ),
    ];
    for (command, bytes) in written {
        let envelope = Envelope { slot: None, command };
        assert_eq!(hex::encode(encode_envelope(&envelope)), format!("0400{}", bytes.replace(' ', "")));
        let mut older = encode_envelope(&envelope);
        assert_eq!(decode_envelope(&older), Ok(envelope));
        older[0] = 3;
        assert_eq!(decode_envelope(&older), Err(DecodeError::Version(3)));
    }
}

/// Pins the encoding of the commands that version 5 added.
#[test]
fn version_5_as_it_was_written() {
    let (ino, lock) = (Ino(9), lock());
    let owner = "02 0807060504030201";
    let written = [
        (
            Command::Lock { ino, lock, request: 8, waits: true },
            format!(
                "30 0900000000000000 {owner} 0300000000000000 04000000 0500000000000000 0600000000000000 01 \
                 0800000000000000 01"
            ),
        ),
        (
            Command::Unlock { ino, owner: lock.owner, start: 1, last: 2 },
            format!("31 0900000000000000 {owner} 0100000000000000 0200000000000000"),
        ),
    ];
    for (command, bytes) in written {
        let envelope = Envelope { slot: None, command };
        assert_eq!(hex::encode(encode_envelope(&envelope)), format!("0500{}", bytes.replace(' ', "")));
        let mut older = encode_envelope(&envelope);
        assert_eq!(decode_envelope(&older), Ok(envelope));
        older[0] = 4;
        assert_eq!(decode_envelope(&older), Err(DecodeError::Version(4)));
    }
}

/// Pins the encoding of version 9, which needs feature level 1.
#[test]
fn version_9_as_it_was_written() {
    let record =
        Command::RecordLeases { volume: VolumeId(1), session: SessionId(2), highest: crate::Lease::Write };
    let publish = crate::Publish {
        ino: Ino(2),
        parent: Ino(1),
        name: b"a".to_vec(),
        expect: crate::Expect::Version { ino: Ino(3), change: 4 },
        cred: crate::Cred { uid: 5, gid: 6 },
    };
    let published = "4a 0200000000000000 0100000000000000 01000000 61 02 0300000000000000 0400000000000000 05000000 06000000";
    for (command, bytes) in [
        (record, "1a 01000000 0200000000000000 03"),
        (Command::ReserveInodes, "36"),
        (Command::Publish(publish), published),
        (Command::SetSessionKind(crate::SessionKind::Locks), "4b 03"),
    ] {
        let envelope = Envelope { slot: None, command };
        let mut encoded = encode_envelope(&envelope);
        assert_eq!(hex::encode(&encoded), format!("0900{}", bytes.replace(' ', "")));
        assert_eq!(decode_envelope(&encoded), Ok(envelope));
        encoded[0] = 8;
        assert_eq!(decode_envelope(&encoded), Err(DecodeError::Version(8)));
    }
}

/// Pins the encoding of version 7, which needs feature level 1.
#[test]
fn version_7_as_it_was_written() {
    use crate::{PlacementChange as Change, Successor};
    let (group, epoch, layout, disk) = (GroupId(7), Epoch(4), LayoutId(5), [3; 16]);
    let three = "03".repeat(16);
    let written = [
        (Change::RaiseLevel { level: 1 }, String::from("01 01000000")),
        (
            Change::PutRecord { key: b"k".to_vec(), value: Some(b"v".to_vec()) },
            "02 01000000 6b 01 01000000 76".into(),
        ),
        (
            Change::CloseGroup { group, successor: Some(Successor { index: 2, disk }) },
            format!("03 07000000 01 02 {three}"),
        ),
        (Change::OpenGroup { group }, "04 07000000".into()),
        (Change::RemoveGroup { group, epoch }, "05 07000000 04000000".into()),
        (Change::CompleteMove { group, epoch }, "06 07000000 04000000".into()),
        (Change::Salvage { group, epoch, disk }, format!("07 07000000 04000000 {three}")),
        (Change::ForgetDisk { disk }, format!("08 {three}")),
        (Change::OpenLayout { layout }, "09 05000000".into()),
        (
            Change::Relocate { layout, group, epoch, extents: Vec::new() },
            "0a 05000000 07000000 04000000 00000000".into(),
        ),
        (Change::SetCopies { volume: VolumeId(1), copies: 3 }, "0b 01000000 03".into()),
    ];
    for (change, bytes) in written {
        let envelope = Envelope { slot: None, command: Command::Placement(change) };
        let mut older = encode_envelope(&envelope);
        assert_eq!(hex::encode(&older), format!("070018{}", bytes.replace(' ', "")));
        assert_eq!(decode_envelope(&older), Ok(envelope));
        older[0] = 6;
        assert_eq!(decode_envelope(&older), Err(DecodeError::Version(6)));
    }
}

const DIGEST: u64 = 9_273_583_200_746_536_454;

#[test]
fn bytes_of_no_known_version_are_refused() {
    let good = encode_entry(&entry());
    for len in 0..good.len() {
        assert!(decode_entry(&good[..len]).is_err(), "{len} bytes");
    }
    let mut long = good.clone();
    long.push(0);
    assert_eq!(decode_entry(&long), Err(DecodeError::Trailing(1)));
    let mut newer = good;
    newer[0] = 8;
    assert_eq!(decode_entry(&newer), Err(DecodeError::Version(8)));
    let many = vec![Envelope { slot: None, command: Command::Touch { ino: Ino(1), at: Nanos(0) } }; 513];
    let many = encode_entry(&Entry { time: Nanos(0), commands: many });
    assert_eq!(decode_entry(&many), Err(DecodeError::Bound("the number of commands")));
    // A list that claims 2^32 - 1 items, followed by no data.
    assert_eq!(decode_entry(&hex::decode("010200000000000000ffffffff").unwrap()), Err(DecodeError::Short));
}

#[test]
fn a_journal_holds_no_journal() {
    let item = |command| Journaled { time: Nanos(1), expected: Expected::Success, command };
    let inner = Command::Journal { commands: vec![item(Command::Touch { ino: Ino(1), at: Nanos(0) })] };
    let outer = Envelope { slot: Some(slot()), command: Command::Journal { commands: vec![item(inner)] } };
    let refused = DecodeError::Tag { what: "a journaled command", tag: super::JOURNAL };
    assert_eq!(decode_envelope(&encode_envelope(&outer)), Err(refused));
    // `ForRequest` may contain neither another `ForRequest` nor a journal, and a journal may contain no `ForRequest`.
    let of_request = |command| Command::ForRequest { request: 6, command: LeafCommand(Box::new(command)) };
    let unpin = Command::Unpin { ino: Ino(1) };
    for (command, what, tag) in [
        (of_request(of_request(unpin.clone())), "a request's command", super::FOR_REQUEST),
        (of_request(Command::Journal { commands: vec![] }), "a request's command", super::JOURNAL),
        // A release that knows `ForRequest` may not know `Lock`, so they cannot be nested either.
        (
            of_request(Command::Lock { ino: Ino(1), lock: lock(), request: 0, waits: false }),
            "a request's command",
            super::LOCK,
        ),
        (
            Command::Journal { commands: vec![item(of_request(unpin))] },
            "a journaled command",
            super::FOR_REQUEST,
        ),
    ] {
        let envelope = Envelope { slot: Some(slot()), command };
        let refused = DecodeError::Tag { what, tag };
        assert_eq!(decode_envelope(&encode_envelope(&envelope)), Err(refused));
    }
    let mut bytes = Vec::new();
    let reply = Reply::Journaled { replies: vec![], differs: None };
    Reply::Journaled { replies: vec![LeafReply(Box::new(reply))], differs: None }.write(&mut bytes);
    let refused = DecodeError::Tag { what: "a journaled reply", tag: super::JOURNALED };
    assert_eq!(Reader::new(&bytes).whole::<Reply>(), Err(refused));
}

proptest! {
    #[test]
    fn changed_bytes_are_read_or_refused_and_what_is_read_is_what_is_written(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = encode_entry(&entry());
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Ok(entry) = decode_entry(&bytes) {
            assert_eq!(encode_entry(&entry), bytes, "one entry, one form");
        }
    }

    #[test]
    fn noise_is_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = decode_entry(&bytes);
        let _ = decode_envelope(&bytes);
    }
}
