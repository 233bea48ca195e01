//! Tests of courtesy locks, and of the deletion of fence records.

use alloc::vec;
use types::Ino;

use super::{Mount, ROOT, VOLUME, World, next, two};
use crate::keys::kind;
use crate::locks::keys::{class, is_of_class};
use crate::{Answer, Command, Lock, LockKind, LockOwner, LockRange, NewKind, Query, Reply};

const OWNER: LockOwner = LockOwner { kind: LockKind::Record, id: 5 };

/// The range that the fenced session had locked.
const HELD: LockRange = LockRange { start: 10, last: 19, exclusive: false };

/// A mount that was fenced while it held a lock, and a second mount.
struct Scene {
    world: World,
    fenced: Mount,
    other: Mount,
    ino: Ino,
}

fn lock(ino: Ino, owner: LockOwner, range: LockRange, request: u64) -> Command {
    Command::Lock { ino, lock: Lock { owner, handle: 6, pid: 7, range }, request, waits: request != 0 }
}

impl Scene {
    /// With `has_waiter`, the other mount is waiting for the lock.
    fn new(has_waiter: bool) -> Scene {
        let (mut world, [mut fenced, mut other]) = two();
        let (parent, name, kind) = (Ino::ROOT, b"f".to_vec(), NewKind::File);
        let create = Command::Create { parent, name, kind, mode: 0o644, umask: 0, cred: ROOT };
        let Reply::Attr(file) = fenced.run(&mut world, create) else { panic!("no file") };
        assert_eq!(fenced.run(&mut world, lock(file.ino, OWNER, HELD, 0)), Reply::Done);
        if has_waiter {
            assert_eq!(
                other.run(&mut world, lock(file.ino, OWNER, LockRange::whole(true), 2)),
                Reply::Blocked
            );
        }
        world.service(Command::FenceSession { volume: VOLUME, session: fenced.session.session });
        world.assert_sound();
        Scene { world, fenced, other, ino: file.ino }
    }

    fn unlock(&mut self, owner: LockOwner) {
        let unlock = Command::Unlock { ino: self.ino, owner, start: 0, last: u64::MAX };
        assert_eq!(self.other.run(&mut self.world, unlock), Reply::Done);
    }

    fn open_on(&mut self, node: u64) -> Mount {
        self.world.service(Command::RegisterNode { node, incarnation: 1 });
        let (volume, session) = (VOLUME, next(&self.world));
        let open = Command::OpenShared { volume, node, incarnation: 1, session, nonce: 9 };
        let Reply::Session(session) = self.world.service(open) else { panic!("it does not open") };
        Mount { session, seq: 0 }
    }

    /// Resumes on a node, and returns whether the new session has the lock.
    fn resume_on(&mut self, node: u64) -> bool {
        while self.world.reclaim(1_000) > 0 {}
        let (mut mount, ino) = (self.open_on(node), self.ino);
        let resume = Command::ResumeFrom { fenced: self.fenced.session.session, locks: vec![(ino, OWNER)] };
        assert_eq!(mount.run(&mut self.world, resume), Reply::Done);
        self.world.assert_sound();
        let (session, range) = (self.other.session.session, LockRange::whole(true));
        match self.world.ask(Query::TestLock { volume: VOLUME, ino, session, owner: OWNER, range }) {
            Answer::Locks(found) => found
                .iter()
                .any(|lock| (lock.session, lock.range, lock.pid) == (mount.session.session, HELD, 7)),
            other => panic!("{other:?}"),
        }
    }

    /// The number of fence records, and the number of courtesy locks.
    fn rows(&self) -> (usize, usize) {
        let of_volume = || self.world.rows.0.keys().filter(|key| key[1..5] == VOLUME.0.to_be_bytes());
        let records = of_volume().filter(|key| key[5] == kind::FENCED).count();
        (records, of_volume().filter(|key| is_of_class(key, class::COURTESY)).count())
    }
}

#[test]
fn a_lock_is_restored_unless_a_conflicting_one_was_held_in_between() {
    let flock = LockOwner { kind: LockKind::Flock, ..OWNER };
    for (owner, range, is_restored) in [
        (OWNER, LockRange { start: 19, last: 30, exclusive: true }, false),
        (OWNER, LockRange { start: 20, last: 30, exclusive: true }, true),
        (OWNER, LockRange::whole(false), true),
        (flock, LockRange::whole(true), true),
    ] {
        let mut scene = Scene::new(false);
        assert_eq!(scene.other.run(&mut scene.world, lock(scene.ino, owner, range, 0)), Reply::Done);
        scene.unlock(owner);
        assert_eq!(scene.resume_on(7), is_restored, "{owner:?} {range:?}");
        assert_eq!(scene.rows(), (0, 0));
    }
}

#[test]
fn a_lock_that_went_to_a_waiter_stays_lost() {
    let mut scene = Scene::new(true);
    while scene.world.reclaim(1_000) > 0 {}
    scene.unlock(OWNER);
    assert!(!scene.resume_on(7));
}

#[test]
fn no_lock_is_restored_after_an_exclusive_mount() {
    let mut scene = Scene::new(false);
    scene.world.service(Command::CloseSession { volume: VOLUME, session: scene.other.session.session });
    scene.world.open(1);
    scene.world.service(Command::CloseSession { volume: VOLUME, session: scene.world.session.session });
    assert_eq!(scene.rows(), (1, 0));
    assert!(!scene.resume_on(7));
}

#[test]
fn a_lock_is_restored_neither_to_another_node_nor_on_a_removed_file() {
    let mut scene = Scene::new(false);
    assert!(!scene.resume_on(8));
    assert_eq!(scene.rows(), (1, 1));
    let unlink = Command::Unlink { parent: Ino::ROOT, name: b"f".to_vec(), pinned: true, cred: ROOT };
    assert!(matches!(scene.other.run(&mut scene.world, unlink), Reply::Removed(_)));
    assert!(!scene.resume_on(7));
}

#[test]
fn a_record_ends_with_a_restart_of_its_node_an_eviction_or_a_restore() {
    let ends: [fn(&mut World, types::SessionId); 3] = [
        |world, _| _ = world.service(Command::RegisterNode { node: 7, incarnation: 2 }),
        |world, session| _ = world.service(Command::CloseSession { volume: VOLUME, session }),
        |world, _| world.restored(),
    ];
    for end in ends {
        let mut scene = Scene::new(false);
        assert_eq!(scene.rows(), (1, 1));
        end(&mut scene.world, scene.fenced.session.session);
        assert_eq!(scene.rows(), (0, 0));
    }
}

#[test]
fn a_later_fence_deletes_the_record_of_a_node_that_was_away_for_30_days() {
    let mut scene = Scene::new(false);
    for (node, days, rows) in [(8, 29, (2, 1)), (9, 2, (2, 0))] {
        scene.world.time.0 += days * 24 * 3600 * 1_000_000_000;
        let session = scene.open_on(node).session.session;
        scene.world.service(Command::FenceSession { volume: VOLUME, session });
        assert_eq!(scene.rows(), rows);
    }
}
