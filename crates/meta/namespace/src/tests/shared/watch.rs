//! Tests of the locks that a fenced mount had not sent.

use alloc::vec;
use alloc::vec::Vec;
use test_support::settings::histories;
use types::{Errno, FEATURE_LEVEL, Ino, SessionId};

use super::{Mount, VOLUME, World, two};
use crate::locks::keys::{class, is_of_class};
use crate::locks::watch::MERGED_MAX;
use crate::{
    Answer, Command, Lease, Lock, LockKind, LockOwner, LockRange, LockTable, LostLock, PlacementChange,
    Query, Reply, UNSENT_PER_COMMAND,
};

const FILE: Ino = Ino::ROOT;

/// A session that was fenced while it could have any lock lease, and a second mount.
struct Scene {
    world: World,
    fenced: SessionId,
    other: Mount,
}

fn owner(id: u64) -> LockOwner {
    LockOwner { kind: LockKind::Record, id }
}

fn byte(at: u64, exclusive: bool) -> LockRange {
    LockRange { start: at, last: at, exclusive }
}

fn unsent(range: LockRange) -> LostLock {
    LostLock { ino: FILE, owner: owner(range.start), handle: 6, pid: 7, ranges: vec![range] }
}

impl Scene {
    fn new() -> Scene {
        let (mut world, [fenced, other]) = two();
        let (volume, session) = (VOLUME, fenced.session.session);
        for command in [
            Command::Placement(PlacementChange::RaiseLevel { level: FEATURE_LEVEL }),
            Command::RecordLeases { volume, session, highest: Lease::Write },
            Command::FenceSession { volume, session },
        ] {
            assert_eq!(world.service(command), Reply::Done);
        }
        Scene { world, fenced: session, other }
    }

    /// The other mount locks a range, and unlocks it.
    fn take(&mut self, range: LockRange) {
        let lock = Lock { owner: owner(1), handle: 2, pid: 3, range };
        for command in [
            Command::Lock { ino: FILE, lock, request: 0, waits: false },
            Command::Unlock { ino: FILE, owner: lock.owner, start: 0, last: u64::MAX },
        ] {
            assert_eq!(self.other.run(&mut self.world, command), Reply::Done);
        }
    }

    fn reclaim(&mut self) {
        while self.world.reclaim(1_000) > 0 {}
        self.world.assert_sound();
    }

    /// Resumes with an owner for each of these ranges, which must ascend. Returns those that are restored.
    fn resume(&mut self, ranges: &[LockRange]) -> Vec<LockRange> {
        self.reclaim();
        let (mut mount, fenced) = (Mount::open(&mut self.world, 3), self.fenced);
        for some in ranges.chunks(UNSENT_PER_COMMAND) {
            let restore =
                Command::RestoreUnsent { fenced, locks: some.iter().copied().map(unsent).collect() };
            assert_eq!(mount.run(&mut self.world, restore), Reply::Done);
        }
        assert_eq!(
            mount.run(&mut self.world, Command::ResumeFrom { fenced, locks: Vec::new() }),
            Reply::Done
        );
        self.world.assert_sound();
        match self.world.ask(Query::Locks { volume: VOLUME, after: Ino(0), max: 10_000 }) {
            Answer::Locks(locks) => locks.iter().map(|lock| lock.range).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn rows(&self) -> usize {
        let is_of_watch = |key: &[u8]| is_of_class(key, class::WATCHES) || is_of_class(key, class::WATCHED);
        self.world.rows.0.keys().filter(|key| is_of_watch(key)).count()
    }
}

#[test]
fn among_thousands_of_locks_only_a_conflicting_one_costs_an_unsent_lock() {
    for seed in histories(0..2) {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut below = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let (mut scene, mut taken) = (Scene::new(), Vec::new());
        for _ in 0..5_000 {
            let start = below(30_000);
            let range = LockRange { start, last: start + below(8), exclusive: below(2) == 0 };
            scene.take(range);
            taken.push(range);
        }
        assert!((2_000..5_000).contains(&scene.rows()), "{} rows", scene.rows());
        let own =
            (0..600).map(|n| LockRange { start: 50 * n, last: 50 * n + below(3), exclusive: below(2) == 0 });
        let own: Vec<LockRange> = own.collect();
        let is_free = |range: &LockRange| !taken.iter().any(|other| other.excludes(range));
        let expected: Vec<LockRange> = own.iter().copied().filter(is_free).collect();
        assert!((100..500).contains(&expected.len()), "{} are free", expected.len());
        assert_eq!(scene.resume(&own), expected);
        scene.reclaim();
        assert_eq!(scene.rows(), 0);
    }
}

#[test]
fn a_mount_grants_itself_exactly_the_locks_that_a_watch_has_recorded() {
    let mut scene = Scene::new();
    scene.take(LockRange { start: 10, last: 19, exclusive: true });
    scene.take(LockRange { start: 30, last: 39, exclusive: false });
    let Answer::Rows(rows) = scene.world.ask(Query::LockRows { volume: VOLUME, ino: FILE }) else {
        panic!("no rows")
    };
    let table = LockTable::of_rows(scene.other.session.session, FILE, &rows).expect("a table");
    let grants = |owner, range| {
        let lock = Lock { owner, handle: 2, pid: 3, range };
        table.predict(&Command::Lock { ino: FILE, lock, request: 0, waits: false }).is_some()
    };
    let bytes = |exclusive| Vec::from_iter((0..50).filter(|at| grants(owner(1), byte(*at, exclusive))));
    assert_eq!(bytes(true), Vec::from_iter(10..20));
    assert_eq!(bytes(false), Vec::from_iter((10..20).chain(30..40)));
    assert!(!grants(owner(1), LockRange { start: 19, last: 20, exclusive: false }));
}

#[test]
fn a_grant_merges_a_bounded_number_of_rows_and_a_repeated_one_adds_none() {
    let (mut scene, count) = (Scene::new(), 2 * MERGED_MAX as u64);
    (0..count).for_each(|n| scene.take(byte(2 * n, true)));
    let apart = scene.rows();
    assert_eq!(apart, 1 + 2 * MERGED_MAX);
    for _ in 0..2 {
        scene.take(LockRange { start: 0, last: 2 * count, exclusive: true });
        assert_eq!(scene.rows(), apart + 1);
    }
    scene.take(LockRange { start: 1, last: 17, exclusive: true });
    assert_eq!(scene.rows(), apart + 1 - 9);
    let (between, beyond) = (byte(count + 1, false), byte(2 * count + 1, true));
    assert_eq!(scene.resume(&[between, beyond]), [beyond]);
}

#[test]
fn no_unsent_lock_is_restored_after_an_exclusive_mount_or_an_eviction() {
    for is_evicted in [false, true] {
        let mut scene = Scene::new();
        scene.take(byte(9, true));
        scene.reclaim();
        let close = |session| Command::CloseSession { volume: VOLUME, session };
        if is_evicted {
            scene.world.service(close(scene.fenced));
        } else {
            scene.world.service(close(scene.other.session.session));
            scene.world.open(1);
            scene.world.service(close(scene.world.session.session));
        }
        assert_eq!((scene.resume(&[byte(1, true)]), scene.rows()), (Vec::new(), 0));
    }
}

#[test]
fn locks_that_no_mount_can_have_had_are_refused() {
    let (mut scene, good) = (Scene::new(), unsent(byte(1, true)));
    for locks in [
        vec![good.clone(); UNSENT_PER_COMMAND + 1],
        vec![LostLock { ranges: vec![byte(2, true), byte(1, true)], ..good.clone() }],
        vec![LostLock { owner: LockOwner { kind: LockKind::Flock, id: 1 }, ..good }],
    ] {
        let restore = Command::RestoreUnsent { fenced: scene.fenced, locks };
        assert_eq!(scene.other.run(&mut scene.world, restore), Reply::Failed(Errno::EINVAL));
    }
}
