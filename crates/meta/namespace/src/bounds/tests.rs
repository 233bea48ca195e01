use alloc::vec;
use alloc::vec::Vec;
use types::{Epoch, ExtentId, GroupId, Ino, LayoutId, SessionId, VolumeId, VolumeOptions};

use super::{MESSAGE_MAX, TooMany};
use crate::groups::{DISKS_MAX, GROUPS_MAX, SLOTS_MAX};
use crate::locks::{QUEUE_MAX, RANGES_MAX};
use crate::tests::World;
use crate::{
    Answer, Attr, Command, Cred, DirEntry, DiskRow, ExtentRow, FileKind, FragmentedWindow, GroupRow,
    GroupSlot, LockInfo, LockKind, LockRange, MapSegment, Query, QuotaInfo, QuotaState, Reply, SlotState,
    VolumeInfo, encode_answer, encode_query,
};

const VOLUME: VolumeId = VolumeId(1);
const INO: Ino = Ino(9);

fn ids(count: u32) -> Vec<ExtentId> {
    vec![ExtentId { volume: VOLUME, session: SessionId(1), counter: 1 }; count as usize]
}

/// Finds by binary search the largest count that `check_size` accepts for a query.
fn most(query: &dyn Fn(u32) -> Query) -> u32 {
    let (mut fits, mut not) = (0, 1 << 20);
    assert!(matches!(query(not).check_size(), Err(TooMany { .. })), "{not} are no bound");
    while fits + 1 < not {
        let middle = (fits + not) / 2;
        match query(middle).check_size() {
            Ok(()) => fits = middle,
            Err(_) => not = middle,
        }
    }
    fits
}

#[test]
fn the_largest_answer_to_whatever_can_be_asked_fits_a_message() {
    let volume = VOLUME;
    let attr = Attr::blank(INO, FileKind::File);
    let extent = ExtentRow {
        id: ids(1)[0],
        group: GroupId(1),
        layout: LayoutId(0),
        codec: types::Codec::numbered(types::Codec::FRAMED | types::Codec::SALTED),
        plain_len: 1,
        stored_len: 1,
        content_crc: 0,
        blob: None,
        packed: None,
    };
    let entry =
        DirEntry { cookie: 3, ino: INO, kind: FileKind::File, name: vec![b'n'; 255], attr: Some(attr) };
    let segment = MapSegment { start: 0, len: 1, data: Some((extent, 0)) };
    let quota = QuotaInfo {
        dir: INO,
        outer: INO,
        limit_bytes: 0,
        limit_inodes: 0,
        used_bytes: 0,
        inodes: 0,
        state: QuotaState::Set,
    };
    let scattered =
        FragmentedWindow { ino: INO, start: 0, end: 0, bytes: 0, needless_rows: 0, waste: 0, frees: 0 };
    let info = VolumeInfo {
        id: volume,
        // The longest name is that of a deleted volume, with its separator and ID.
        name: vec![b'n'; 63 + 11],
        limit: 0,
        limit_inodes: 0,
        used: 0,
        leaving: 0,
        dead: 0,
        inodes: 0,
        counting: INO,
        options: VolumeOptions::with_copies(Some(16)),
    };
    let range = LockRange::whole(true);
    let (kind, session) = (LockKind::Record, SessionId(1));
    let lock = LockInfo { ino: INO, kind, session, node: 1, pid: 1, range, waits: false };
    type Ask<'a> = &'a dyn Fn(u32) -> Query;
    type Full<'a> = &'a dyn Fn(usize) -> Answer;
    let cases: [(Ask<'_>, Full<'_>); 11] = [
        (&|max| Query::ReadDir { volume, ino: INO, after: 2, max, attrs: true }, &|n| {
            Answer::Entries(vec![entry.clone(); n])
        }),
        (&|max| Query::PathEnd { volume, ino: INO, max }, &|n| Answer::PathEnd {
            path: vec![b'n'; 256 * n],
            above: INO,
        }),
        (&|max| Query::VolumesAfter { after: volume, max }, &|n| Answer::Volumes(vec![info.clone(); n])),
        (&|look| Query::Scattered { volume, ino: INO, start: 0, look }, &|n| Answer::Scattered {
            windows: vec![scattered; n],
            next: Some((INO, 0)),
        }),
        (&|max| Query::Map { volume, ino: INO, start: 0, end: 1, max }, &|n| Answer::Map {
            prefix: vec![0; 4096],
            segments: vec![segment; n],
            attr,
        }),
        (&|max| Query::Quotas { volume, after: INO, max }, &|n| Answer::Quotas(vec![quota; n])),
        (&|max| Query::DeadExtents { volume, max }, &|n| Answer::Extents(vec![extent; n])),
        (&|max| Query::Pinned { volume, session: SessionId(1), after: INO, max }, &|n| {
            Answer::Inodes(vec![INO; n])
        }),
        (&|max| Query::Locks { volume, after: INO, max }, &|n| {
            // The last file of a listing may add its maximum of locks and queued requests, of both kinds.
            Answer::Locks(vec![lock; n + 2 * (RANGES_MAX + QUEUE_MAX)])
        }),
        (&|count| Query::ExtentRows { ids: ids(count) }, &|n| Answer::Extents(vec![extent; n])),
        (&|count| Query::Garbage { ids: ids(count) }, &|n| Answer::Garbage(ids(n as u32))),
    ];
    for (ask, full) in cases {
        let most = most(ask);
        let (asked, answered) = (encode_query(&ask(most)).len(), encode_answer(&full(most as usize)).len());
        assert!(asked.max(answered) < MESSAGE_MAX, "{most} take {asked} and {answered} bytes");
    }
    let slots = vec![GroupSlot { disk: [1; 16], state: SlotState::In }; SLOTS_MAX];
    let group = GroupRow { id: GroupId(1), epoch: Epoch(1), slots, needed: 1 };
    let disk = DiskRow { disk: [1; 16], bytes: 1, retired: false };
    for bounded in [
        Answer::Groups(vec![group; GROUPS_MAX]),
        Answer::Disks(vec![disk; DISKS_MAX]),
        // An attribute name has at least 6 bytes, and all of an inode's names have at most 1 MiB.
        Answer::Names(vec![vec![b'n'; 6]; (1 << 20) / 6]),
    ] {
        assert!(encode_answer(&bounded).len() < MESSAGE_MAX);
    }
}

#[test]
fn volumes_and_paths_come_in_parts_and_nothing_is_missed() {
    let mut world = World::new();
    let create = |name: Vec<u8>| Command::CreateVolume {
        name,
        limit: 5,
        hash_key: [1; 16],
        mode: 0o700,
        cred: Cred { uid: 0, gid: 0 },
    };
    for n in 0..20 {
        // Choose names that sort in the opposite order of the IDs.
        let name = alloc::format!("v{}", 99 - n).into_bytes();
        assert_eq!(world.service(create(name)), Reply::Volume(VolumeId(n + 2)));
    }
    assert_eq!(world.service(Command::DeleteVolume { volume: VolumeId(7) }), Reply::Done);
    while world.service(Command::Reclaim { volume: VolumeId(7), steps: 9 }) == Reply::Left(1) {}
    assert_eq!(world.service(Command::DeleteVolume { volume: VolumeId(8) }), Reply::Done);
    let Answer::Volumes(mut all) = world.ask(Query::Volumes) else { panic!() };
    assert_eq!(all.len(), 20, "one is gone, one is going");
    all.sort_by_key(|volume| volume.id);
    for max in [1, 3, 19, 20, 21] {
        let (mut found, mut after) = (Vec::new(), VolumeId(0));
        loop {
            let Answer::Volumes(some) = world.ask(Query::VolumesAfter { after, max }) else { panic!() };
            let is_end = some.len() < max as usize;
            after = some.last().map_or(after, |volume| volume.id);
            found.extend(some);
            if is_end {
                break;
            }
        }
        assert_eq!(found, all, "{max} at a time");
    }

    let mut parent = Ino::ROOT;
    for name in ["a", "bb", "ccc"] {
        let Reply::Attr(attr) = world.run(Command::Create {
            parent,
            name: name.into(),
            kind: crate::NewKind::Directory,
            mode: 0o755,
            umask: 0,
            cred: Cred { uid: 0, gid: 0 },
        }) else {
            panic!("{name} is not made")
        };
        parent = attr.ino;
    }
    let end = |ino, max| match world.ask(Query::PathEnd { volume: VOLUME, ino, max }) {
        Answer::PathEnd { path, above } => (path, above),
        other => panic!("{other:?}"),
    };
    assert_eq!(end(parent, 9), (b"/a/bb/ccc".to_vec(), Ino::ROOT));
    let (path, above) = end(parent, 2);
    assert_eq!(path, b"/bb/ccc");
    assert_eq!(end(above, 2), (b"/a".to_vec(), Ino::ROOT));
    assert_eq!(end(Ino::ROOT, 2), (Vec::new(), Ino::ROOT));
    assert_eq!(
        world.ask(Query::PathEnd { volume: VOLUME, ino: parent, max: 0 }),
        Answer::Failed(types::Errno::EINVAL),
        "or the client would go on for ever"
    );
}
