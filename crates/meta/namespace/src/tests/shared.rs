//! Tests of volumes with several concurrent sessions.

mod courtesy;
mod follow;
mod leased;
mod watch;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use test_support::settings::histories;
use types::{Epoch, Errno, Ino, SessionId, VolumeId};

use super::{ROOT, World, done, plain};
use crate::slots::{slots_of, used_slots};
use crate::{
    Answer, Command, Envelope, ExtentRow, FallocateMode, LeafCommand, Query, RenameMode, Reply, SessionInfo,
    SetAttr, SlotRef, SlotUse,
};

const VOLUME: VolumeId = VolumeId(1);

fn next(world: &World) -> SessionId {
    match world.ask(Query::NextSession { volume: VOLUME }) {
        Answer::NextSession(session) => session,
        other => panic!("{other:?}"),
    }
}

fn open(world: &World, nonce: u64) -> Command {
    Command::OpenShared { volume: VOLUME, node: 7, incarnation: 1, session: next(world), nonce }
}

/// One of several shared mounts of the volume.
struct Mount {
    session: SessionInfo,
    seq: u64,
}

impl Mount {
    fn open(world: &mut World, nonce: u64) -> Mount {
        let command = open(world, nonce);
        let Reply::Session(session) = world.service(command) else { panic!("it does not open") };
        Mount { session, seq: 0 }
    }

    fn run(&mut self, world: &mut World, command: Command) -> Reply {
        self.seq += 1;
        let SessionInfo { volume, session, epoch, .. } = self.session;
        let slot = Some(SlotRef { volume, session, epoch, slot: 0, seq: self.seq });
        world.entry(vec![Envelope { slot, command }]).remove(0)
    }

    fn extent(&self, world: &mut World, len: u32) -> ExtentRow {
        let mut extent = world.new_extent(len);
        extent.id.session = self.session.session;
        extent
    }
}

/// Two mounts of a shared volume.
fn two() -> (World, [Mount; 2]) {
    let mut world = World::new();
    let close = Command::CloseSession { volume: VOLUME, session: world.session.session };
    assert_eq!(world.service(close), Reply::Done);
    let mounts = [1, 2].map(|nonce| Mount::open(&mut world, nonce));
    (world, mounts)
}

#[test]
fn shared_and_exclusive_sessions_exclude_each_other() {
    let mut world = World::new();
    let alone = world.session;
    let shared = open(&world, 1);
    assert_eq!(world.service(shared), Reply::Held(alone));
    let (mut world, [one, two]) = two();
    assert_ne!(one.session.session, two.session.session);
    let exclusive = |world: &World| Command::OpenNumbered {
        volume: VOLUME,
        node: 7,
        incarnation: 1,
        session: next(world),
        nonce: 1,
    };
    let close = |mount: &Mount| Command::CloseSession { volume: VOLUME, session: mount.session.session };
    let command = exclusive(&world);
    assert_eq!(world.service(command), Reply::Held(one.session));
    let old = Command::OpenSession { volume: VOLUME, node: 7, incarnation: 1 };
    assert_eq!(world.service(old), Reply::Failed(Errno::EBUSY));
    assert_eq!(world.service(Command::DeleteVolume { volume: VOLUME }), Reply::Failed(Errno::EBUSY));
    assert_eq!(world.service(close(&one)), Reply::Done);
    let command = exclusive(&world);
    assert_eq!(world.service(command), Reply::Held(two.session), "one is enough");
    assert_eq!(world.service(close(&two)), Reply::Done);
    let command = exclusive(&world);
    assert!(matches!(world.service(command), Reply::Session(_)));
    world.assert_sound();
}

#[test]
fn a_shared_open_that_is_sent_again_opens_one_session() {
    let (mut world, [one, _]) = two();
    let command = open(&world, 3);
    let Reply::Session(third) = world.service(command.clone()) else { panic!("it does not open") };
    for _ in 0..3 {
        assert_eq!(world.service(command.clone()), Reply::Session(third));
    }
    let stranger = Command::OpenShared {
        volume: VOLUME,
        node: 7,
        incarnation: 1,
        session: one.session.session,
        nonce: 3,
    };
    assert_eq!(world.service(stranger), Reply::Failed(Errno::EAGAIN), "that number is another one's");
    let close = Command::CloseSession { volume: VOLUME, session: third.session };
    assert_eq!(world.service(close), Reply::Done);
    assert_eq!(world.service(command), Reply::Failed(Errno::EAGAIN), "it is over");
    world.assert_sound();
}

#[test]
fn a_reopened_session_hears_no_more_of_the_process_before() {
    let (mut world, [mut old, mut other]) = two();
    let made = |name: &[u8]| Command::Create {
        parent: Ino::ROOT,
        name: name.to_vec(),
        kind: crate::NewKind::File,
        mode: 0o644,
        umask: 0,
        cred: ROOT,
    };
    done(old.run(&mut world, made(b"a"))).unwrap();
    let SessionInfo { session, epoch, .. } = old.session;
    let reopen = |epoch, nonce| Command::Reopen { volume: VOLUME, session, epoch, nonce };
    let Reply::Session(info) = world.service(reopen(epoch, 9)) else { panic!("it does not go on") };
    assert!(info.epoch > epoch && info.session == session);
    assert_eq!(world.service(reopen(epoch, 9)), Reply::Session(info), "sent again");
    assert_eq!(world.service(reopen(epoch, 8)), Reply::Failed(Errno::EAGAIN), "a copy of an older one");
    assert_eq!(old.run(&mut world, made(b"late")), Reply::Fenced);
    let mut new = Mount { session: info, seq: 1 };
    done(new.run(&mut world, made(b"b"))).unwrap();
    done(other.run(&mut world, made(b"c"))).unwrap();
    let gone = Command::Reopen { volume: VOLUME, session: SessionId(999), epoch: Epoch(1), nonce: 9 };
    assert_eq!(world.service(gone), Reply::Fenced);
    world.assert_sound();
}

#[test]
fn only_a_fenced_session_leaves_a_record_and_a_node_keeps_four() {
    let (mut world, [mut fenced, evicted]) = two();
    let record = |world: &World, mount: &SessionInfo| match world.ask(crate::row_of_fence_record(mount)) {
        Answer::Rows(rows) => crate::fence_record(&rows).unwrap(),
        other => panic!("{other:?}"),
    };
    let (name, kind) = (b"f".to_vec(), crate::NewKind::File);
    let create = Command::Create { parent: Ino::ROOT, name, kind, mode: 0o644, umask: 0, cred: ROOT };
    let Reply::Attr(file) = fenced.run(&mut world, create) else { panic!() };
    let owner = crate::LockOwner { kind: crate::LockKind::Record, id: 5 };
    let range = crate::LockRange { start: 1, last: 9, exclusive: true };
    let lock = crate::Lock { owner, handle: 6, pid: 7, range };
    assert_eq!(
        fenced.run(&mut world, Command::Lock { ino: file.ino, lock, request: 0, waits: false }),
        Reply::Done
    );
    let command = LeafCommand(Box::new(Command::Unlink {
        parent: Ino::ROOT,
        name: b"x".to_vec(),
        pinned: true,
        cred: ROOT,
    }));
    let reply = fenced.run(&mut world, Command::ForRequest { request: 44, command });

    world.service(Command::CloseSession { volume: VOLUME, session: evicted.session.session });
    for mount in [&fenced, &evicted, &fenced] {
        world.service(Command::FenceSession { volume: VOLUME, session: mount.session.session });
    }
    let locks = vec![crate::LostLock { ino: file.ino, owner, handle: 6, pid: 7, ranges: vec![range] }];
    let time = record(&world, &fenced.session).unwrap().time;
    let expected = crate::FenceRecord { journal_seq: 0, replies: vec![(44, reply)], locks, time };
    assert_eq!((record(&world, &fenced.session), record(&world, &evicted.session)), (Some(expected), None));
    assert_eq!(fenced.run(&mut world, Command::ReserveInodes), Reply::Fenced);
    world.assert_sound();

    for nonce in 10..14 {
        assert!(record(&world, &fenced.session).is_some());
        let session = Mount::open(&mut world, nonce).session.session;
        world.service(Command::FenceSession { volume: VOLUME, session });
    }
    assert_eq!(record(&world, &fenced.session), None);
}

#[test]
fn a_slot_keeps_the_number_of_its_request() {
    let (mut world, [mut one, mut other]) = two();
    let touch = Command::Touch { ino: Ino::ROOT, at: types::Nanos(0) };
    let asked = Command::ForRequest { request: 44, command: LeafCommand(Box::new(touch.clone())) };
    let reply = one.run(&mut world, asked);
    assert!(matches!(reply, Reply::Attr(_)), "it is the command's");
    other.run(&mut world, touch);
    let used = |world: &World, mount: &Mount| {
        let Answer::Rows(rows) = world.ask(slots_of(&mount.session)) else { panic!("no rows") };
        used_slots(&rows).unwrap()
    };
    assert_eq!(used(&world, &one), [SlotUse { slot: 0, seq: 1, request: Some(44), reply }]);
    assert_eq!(used(&world, &other)[0].request, None);
    let nested = Command::ForRequest {
        request: 2,
        command: LeafCommand(Box::new(Command::DeleteVolume { volume: VOLUME })),
    };
    assert_eq!(one.run(&mut world, nested), Reply::Failed(Errno::EINVAL), "only what is a mount's");
    world.assert_sound();
}

#[test]
fn what_loses_its_name_stays_until_every_session_gives_it_up() {
    let (mut world, [mut one, mut other]) = two();
    let create = |name: &[u8]| Command::Create {
        parent: Ino::ROOT,
        name: name.to_vec(),
        kind: crate::NewKind::File,
        mode: 0o644,
        umask: 0,
        cred: ROOT,
    };
    let pinned = |world: &World, mount: &Mount| {
        let session = mount.session.session;
        match world.ask(Query::Pinned { volume: VOLUME, session, after: Ino(0), max: 10 }) {
            Answer::Inodes(inos) => inos,
            other => panic!("{other:?}"),
        }
    };
    let mut inos = Vec::new();
    for name in [b"a", b"b"] {
        let Reply::Attr(attr) = one.run(&mut world, create(name)) else { panic!("not made") };
        inos.push(attr.ino);
    }
    let unlink = Command::Unlink { parent: Ino::ROOT, name: b"a".to_vec(), pinned: true, cred: ROOT };
    done(one.run(&mut world, unlink)).unwrap();
    let Reply::Attr(new) = one.run(&mut world, create(b"c")) else { panic!("not made") };
    let rename = Command::Rename {
        parent: Ino::ROOT,
        name: b"c".to_vec(),
        new_parent: Ino::ROOT,
        new_name: b"b".to_vec(),
        mode: RenameMode::Replace,
        pinned: true,
        cred: ROOT,
    };
    done(other.run(&mut world, rename)).unwrap();
    assert_eq!(world.lookup(Ino::ROOT, "b").map(|attr| attr.ino), Ok(new.ino));
    for mount in [&one, &other] {
        assert_eq!(pinned(&world, mount), inos);
    }
    world.assert_sound();
    done(one.run(&mut world, Command::UnpinAll { inos: inos.clone() })).unwrap();
    while world.reclaim(1000) > 0 {}
    assert!(inos.iter().all(|ino| world.attr(*ino).is_ok()), "the other one may have them open");
    // Closing a session releases all its pins.
    let close = Command::CloseSession { volume: VOLUME, session: other.session.session };
    assert_eq!(world.service(close), Reply::Done);
    while world.reclaim(1000) > 0 {}
    assert!(inos.iter().all(|ino| world.attr(*ino) == Err(Errno::ESTALE)));
    assert_eq!(
        one.run(&mut world, Command::UnpinAll { inos: vec![Ino(5); 1001] }),
        Reply::Failed(Errno::EINVAL)
    );

    // A file that never had a name is pinned only for the session that created it.
    let nameless = Command::CreateNameless { parent: Ino::ROOT, mode: 0o600, umask: 0, cred: ROOT };
    let mut third = Mount::open(&mut world, 5);
    let Reply::Attr(attr) = third.run(&mut world, nameless) else { panic!("not made") };
    assert_eq!((pinned(&world, &third), pinned(&world, &one)), (vec![attr.ino], vec![]));
    world.assert_sound();
}

/// Writes like a mount that does not know whether the file is inline: first with or without an extent, as `with_extent`
/// says, and then the other way if that is refused.
fn write(
    world: &mut World,
    mount: &mut Mount,
    (ino, at): (Ino, Option<u64>),
    len: u32,
    with_extent: bool,
) -> Result<Vec<u8>, Errno> {
    let extent = mount.extent(world, len);
    let data: Vec<u8> = (0..len).map(|offset| plain(extent.id, offset)).collect();
    let head = data[..data.len().min(4096)].to_vec();
    let command = |with_extent: bool| Command::Write {
        ino,
        at,
        len,
        head: head.clone(),
        extent: with_extent.then_some(extent),
        kill_priv: false,
    };
    let with_extent = with_extent || len > 4096;
    let reply = match mount.run(world, command(with_extent)) {
        Reply::Failed(Errno::EAGAIN) if with_extent && len > 4096 => panic!("it has all that can be needed"),
        Reply::Failed(Errno::EAGAIN) => mount.run(world, command(!with_extent)),
        reply => reply,
    };
    assert_ne!(reply, Reply::Failed(Errno::EAGAIN), "one of the two is right");
    done(reply).map(|()| data)
}

#[test]
fn bytes_go_to_the_file_as_it_is_then() {
    for seed in histories(0..40) {
        let (mut world, mut mounts) = two();
        let mut random = seed + 1;
        let mut draw = |below: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) % below
        };
        let make = Command::Create {
            parent: Ino::ROOT,
            name: b"f".to_vec(),
            kind: crate::NewKind::File,
            mode: 0o644,
            umask: 0,
            cred: ROOT,
        };
        let Reply::Attr(made) = mounts[0].run(&mut world, make) else { panic!("not made") };
        let (ino, mut want) = (made.ino, Vec::new());
        for _ in 0..60 {
            let mount = &mut mounts[draw(2) as usize];
            match draw(8) {
                0 => {
                    let size = draw(9000);
                    let set = SetAttr { size: Some(size), ..SetAttr::default() };
                    let command = Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT };
                    done(mount.run(&mut world, command)).unwrap();
                    want.resize(size as usize, 0);
                }
                1 => {
                    let (offset, len) = (draw(8000), 1 + draw(5000));
                    let mode = [FallocateMode::PunchHole, FallocateMode::AllocateKeepSize][draw(2) as usize];
                    let command = Command::Fallocate { ino, mode, offset, len, kill_priv: false };
                    done(mount.run(&mut world, command)).unwrap();
                    if mode == FallocateMode::PunchHole {
                        let end = want.len().min((offset + len) as usize);
                        want.get_mut(offset as usize..end).into_iter().for_each(|hole| hole.fill(0));
                    }
                }
                kind => {
                    let at = (kind > 4).then(|| draw(9000));
                    let most = [100, 3000, 9000][draw(3) as usize];
                    let len = 1 + draw(most);
                    let data = write(&mut world, mount, (ino, at), len as u32, draw(2) == 0).unwrap();
                    let at = at.map_or(want.len(), |at| at as usize);
                    want.resize(want.len().max(at + data.len()), 0);
                    want[at..at + data.len()].copy_from_slice(&data);
                }
            }
            assert!(world.bytes(ino) == want, "seed {seed}");
            world.assert_sound();
        }
    }
}

#[test]
fn a_write_over_the_limit_is_refused_and_one_that_says_nothing_sound_too() {
    let (mut world, [mut one, _]) = two();
    assert_eq!(world.service(Command::SetLimit { volume: VOLUME, limit: 8192 }), Reply::Done);
    let make = |name: &[u8], kind| Command::Create {
        parent: Ino::ROOT,
        name: name.to_vec(),
        kind,
        mode: 0o4755,
        umask: 0,
        cred: ROOT,
    };
    let Reply::Attr(made) = one.run(&mut world, make(b"f", crate::NewKind::File)) else { panic!("not made") };
    let Reply::Attr(fifo) = one.run(&mut world, make(b"p", crate::NewKind::Fifo)) else { panic!("not made") };
    write(&mut world, &mut one, (made.ino, None), 8192, true).unwrap();
    assert_eq!(write(&mut world, &mut one, (made.ino, None), 1, true), Err(Errno::ENOSPC));
    assert_eq!(world.attr(made.ino).unwrap().size, 8192, "nothing changed");
    write(&mut world, &mut one, (made.ino, Some(5000)), 100, true).unwrap();
    let command = |ino, at, len, head: &[u8], extent, kill_priv| Command::Write {
        ino,
        at,
        len,
        head: head.to_vec(),
        extent,
        kill_priv,
    };
    let extent = one.extent(&mut world, 10);
    for (wrong, errno) in [
        (command(made.ino, None, 0, b"", None, false), Errno::EINVAL),
        (command(made.ino, None, 2, b"a", None, false), Errno::EINVAL),
        (command(made.ino, None, 9, b"", Some(extent), false), Errno::EINVAL),
        (command(made.ino, None, 5000, &[1; 5000], None, false), Errno::EINVAL),
        (command(made.ino, Some(i64::MAX as u64), 1, b"a", None, false), Errno::EFBIG),
        (command(fifo.ino, None, 1, b"a", None, false), Errno::EINVAL),
        (command(Ino::ROOT, None, 1, b"a", None, false), Errno::EISDIR),
        (command(Ino(99), None, 1, b"a", None, false), Errno::ESTALE),
    ] {
        assert_eq!(one.run(&mut world, wrong.clone()), Reply::Failed(errno), "{wrong:?}");
    }
    let kills = command(made.ino, Some(0), 10, b"", Some(extent), true);
    done(one.run(&mut world, kills)).unwrap();
    assert_eq!(world.attr(made.ino).unwrap().mode, 0o755);
    world.assert_sound();
}
