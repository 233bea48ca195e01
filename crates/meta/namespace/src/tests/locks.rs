//! Tests the locks of several mounts against a model that tracks the owners of each byte.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use test_support::settings::histories;
use types::{Errno, Ino, SessionId, VolumeId};

use super::World;
use crate::locks::{QUEUE_MAX, RANGES_MAX, keys};
use crate::row;
use crate::row::lock::{Held, Place, Waiting};
use crate::{
    Answer, Command, Envelope, Lock, LockInfo, LockKind, LockOwner, LockRange, Query, Reply, SessionInfo,
    SlotRef, granted_requests, granted_to, locked_by, locked_files,
};

const VOLUME: VolumeId = VolumeId(1);

/// The number of bytes that the random test locks individually. The rest of the file is modeled as one more byte.
const BYTES: u64 = 10;

/// One of several shared mounts of the volume.
struct Mount {
    session: SessionInfo,
    seq: u64,
}

impl Mount {
    fn open(world: &mut World, nonce: u64) -> Mount {
        let Answer::NextSession(session) = world.ask(Query::NextSession { volume: VOLUME }) else {
            panic!("no number")
        };
        let open = Command::OpenShared { volume: VOLUME, node: 7, incarnation: 1, session, nonce };
        let Reply::Session(session) = world.service(open) else { panic!("it does not open") };
        Mount { session, seq: 0 }
    }

    fn run(&mut self, world: &mut World, command: Command) -> Reply {
        self.seq += 1;
        let SessionInfo { volume, session, epoch, .. } = self.session;
        let slot = Some(SlotRef { volume, session, epoch, slot: 0, seq: self.seq });
        world.entry(vec![Envelope { slot, command }]).remove(0)
    }

    fn close(&self, world: &mut World) {
        let close = Command::CloseSession { volume: VOLUME, session: self.session.session };
        assert_eq!(world.service(close), Reply::Done);
    }

    fn granted(&self, world: &World) -> Vec<u64> {
        let Answer::Rows(rows) = world.ask(granted_to(&self.session)) else { panic!("no rows") };
        granted_requests(&rows)
    }
}

/// Creates a volume with `count` shared mounts and one file.
fn world(count: u64) -> (World, Vec<Mount>, Ino) {
    let mut world = World::new();
    let ino = world.file("f");
    let close = Command::CloseSession { volume: VOLUME, session: world.session.session };
    assert_eq!(world.service(close), Reply::Done);
    let mounts = (0..count).map(|nonce| Mount::open(&mut world, nonce)).collect();
    (world, mounts, ino)
}

fn lock(kind: LockKind, id: u64, range: LockRange) -> Lock {
    Lock { owner: LockOwner { kind, id }, handle: id + 100, pid: id as u32, range }
}

fn at_once(ino: Ino, lock: Lock) -> Command {
    Command::Lock { ino, lock, request: 0, waits: false }
}

fn waiting(ino: Ino, lock: Lock, request: u64) -> Command {
    Command::Lock { ino, lock, request, waits: true }
}

/// A lock owner: the index of its mount, and its ID there.
type Party = (usize, u64);

#[derive(Clone, Debug)]
struct Wait {
    party: Party,
    request: u64,
    range: LockRange,
}

/// The reference model: the owners of each byte with their lock modes, and the queue of requests. The last byte stands
/// for the rest of the file.
#[derive(Default)]
struct Model {
    bytes: Vec<BTreeMap<Party, bool>>,
    queue: Vec<Wait>,
    granted: BTreeSet<(usize, u64)>,
}

fn span(range: &LockRange) -> core::ops::RangeInclusive<usize> {
    range.start as usize..=range.last.min(BYTES) as usize
}

impl Model {
    fn new() -> Model {
        Model { bytes: vec![BTreeMap::new(); BYTES as usize + 1], ..Model::default() }
    }

    fn blockers(&self, party: Party, range: &LockRange) -> BTreeSet<Party> {
        let of_byte = |byte: usize| self.bytes[byte].iter();
        let others = span(range).flat_map(of_byte).filter(|(other, _)| **other != party);
        others.filter(|(_, alone)| **alone || range.exclusive).map(|(other, _)| *other).collect()
    }

    fn set(&mut self, party: Party, range: &LockRange) {
        span(range).for_each(|byte| _ = self.bytes[byte].insert(party, range.exclusive));
    }

    fn clear(&mut self, party: Party, range: &LockRange) {
        span(range).for_each(|byte| _ = self.bytes[byte].remove(&party));
    }

    fn wake(&mut self) {
        while let Some(at) =
            self.queue.iter().position(|wait| self.blockers(wait.party, &wait.range).is_empty())
        {
            let wait = self.queue.remove(at);
            self.set(wait.party, &wait.range);
            self.granted.insert((wait.party.0, wait.request));
        }
    }

    /// Whether making `party` wait for `blockers` would close a cycle of waiting owners.
    fn is_circle(&self, party: Party, blockers: BTreeSet<Party>) -> bool {
        let (mut left, mut seen) = (Vec::from_iter(blockers), BTreeSet::new());
        while let Some(next) = left.pop() {
            if next == party {
                return true;
            }
            if seen.insert(next) {
                let waits = self.queue.iter().filter(|wait| wait.party == next);
                left.extend(waits.flat_map(|wait| self.blockers(next, &wait.range)));
            }
        }
        false
    }

    fn lock(&mut self, kind: LockKind, wait: Wait, waits: bool) -> Reply {
        let Wait { party, request, range } = &wait;
        if self.granted.remove(&(party.0, *request)) {
            return Reply::Done;
        }
        let is_same = |byte: usize| self.bytes[byte].get(party).is_none_or(|alone| *alone == range.exclusive);
        if kind == LockKind::Flock && !span(range).all(is_same) {
            self.clear(*party, range);
        }
        let blockers = self.blockers(*party, range);
        let queued = self.queue.iter().position(|other| (other.party, other.request) == (*party, *request));
        if blockers.is_empty() {
            queued.map(|at| self.queue.remove(at));
            self.set(*party, range);
            self.wake();
            return Reply::Done;
        }
        if !waits {
            queued.map(|at| self.queue.remove(at));
        } else if queued.is_none() {
            if kind == LockKind::Record && self.is_circle(*party, blockers) {
                return Reply::Failed(Errno::EDEADLK);
            }
            self.queue.push(wait);
        }
        self.wake();
        Reply::Blocked
    }

    /// Cancels a mount's queued requests and, if `with_locks` is set, releases its locks too.
    fn end(&mut self, mount: usize, with_locks: bool) {
        self.queue.retain(|wait| wait.party.0 != mount);
        self.granted.retain(|(at, _)| *at != mount);
        if with_locks {
            self.bytes.iter_mut().for_each(|owners| owners.retain(|party, _| party.0 != mount));
        }
        self.wake();
    }
}

#[test]
fn locks_are_those_of_a_map_of_bytes() {
    let mut circles = 0;
    for seed in histories(0..300) {
        let (mut world, mut mounts, ino) = world(3);
        let mut random = seed + 1;
        let mut draw = |below: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) % below
        };
        let mut models = [(LockKind::Record, Model::new()), (LockKind::Flock, Model::new())];
        let mut open: Vec<(usize, Lock, u64)> = Vec::new();
        for step in 0..120 {
            let at = draw(3) as usize;
            let (kind, model) = &mut models[draw(2) as usize];
            let (kind, id, exclusive) = (*kind, draw(3), draw(2) == 0);
            let start = draw(BYTES);
            let range = match kind {
                LockKind::Flock => LockRange::whole(exclusive),
                _ if draw(5) == 0 => LockRange { start, last: LockRange::LAST, exclusive },
                _ => LockRange { start, last: start + draw(BYTES - start), exclusive },
            };
            let what = format!("seed {seed}, step {step}");
            let (party, asked) = ((at, id), lock(kind, id, range));
            match draw(16) {
                0..6 => {
                    let reply = mounts[at].run(&mut world, at_once(ino, asked));
                    let expected = model.lock(kind, Wait { party, request: 0, range }, false);
                    assert_eq!(reply, expected, "{what}: {asked:?} at once");
                }
                6..10 => {
                    let request = step + 1;
                    let reply = mounts[at].run(&mut world, waiting(ino, asked, request));
                    let expected = model.lock(kind, Wait { party, request, range }, true);
                    assert_eq!(reply, expected, "{what}: {asked:?}");
                    circles += u64::from(reply == Reply::Failed(Errno::EDEADLK));
                    if reply == Reply::Blocked {
                        open.push((at, asked, request));
                    }
                }
                // Resend a queued request, or cancel it.
                10..12 if !open.is_empty() => {
                    let (at, asked, request) = open.swap_remove(draw(open.len() as u64) as usize);
                    let waits = draw(2) == 0;
                    let command = Command::Lock { ino, lock: asked, request, waits };
                    let reply = mounts[at].run(&mut world, command);
                    let model = models.iter_mut().find(|(kind, _)| *kind == asked.owner.kind);
                    let wait = Wait { party: (at, asked.owner.id), request, range: asked.range };
                    let expected = model.map(|(kind, model)| model.lock(*kind, wait, waits));
                    assert_eq!(Some(&reply), expected.as_ref(), "{what}: {asked:?} again");
                    if waits && reply == Reply::Blocked {
                        open.push((at, asked, request));
                    }
                }
                12 if draw(4) == 0 => {
                    mounts[at].close(&mut world);
                    while world.reclaim(1 + draw(5) as u32) > 0 {}
                    mounts[at] = Mount::open(&mut world, 1_000 + step);
                    models.iter_mut().for_each(|(_, model)| model.end(at, true));
                    open.retain(|(of, ..)| *of != at);
                }
                13 if draw(4) == 0 => {
                    let SessionInfo { session, epoch, .. } = mounts[at].session;
                    let reopen = Command::Reopen { volume: VOLUME, session, epoch, nonce: 2_000 + step };
                    let Reply::Session(session) = world.service(reopen) else { panic!("{what}") };
                    // The reopened session keeps the sequence numbers of its slots.
                    mounts[at].session = session;
                    models.iter_mut().for_each(|(_, model)| model.end(at, false));
                    open.retain(|(of, ..)| *of != at);
                }
                _ => {
                    let command =
                        Command::Unlock { ino, owner: asked.owner, start: range.start, last: range.last };
                    assert_eq!(mounts[at].run(&mut world, command), Reply::Done);
                    model.clear(party, &range);
                    model.wake();
                }
            }
            for (kind, model) in &models {
                for (byte, exclusive) in (0..=BYTES).flat_map(|byte| [(byte, false), (byte, true)]) {
                    let (session, range) = (SessionId(0), LockRange { start: byte, last: byte, exclusive });
                    let owner = LockOwner { kind: *kind, id: 99 };
                    let found = world.ask(Query::TestLock { volume: VOLUME, ino, session, owner, range });
                    let Answer::Locks(found) = found else { panic!("{found:?}") };
                    let is_free = model.blockers((99, 99), &range).is_empty();
                    assert_eq!(found.is_empty(), is_free, "{what}: {kind:?} byte {byte} {found:?}");
                }
            }
            for (at, mount) in mounts.iter().enumerate() {
                let granted = models.iter().flat_map(|(_, model)| &model.granted);
                let expected: BTreeSet<u64> =
                    granted.filter(|(of, _)| *of == at).map(|(_, request)| *request).collect();
                assert_eq!(BTreeSet::from_iter(mount.granted(&world)), expected, "{what}: granted to {at}");
            }
        }
        world.assert_sound();
        for mount in &mounts {
            mount.close(&mut world);
        }
        while world.reclaim(1_000) > 0 {}
        let left = world.rows.0.keys().filter(|key| key[5] == crate::keys::kind::LOCK).count();
        assert_eq!(left, 0, "seed {seed}: rows of sessions that are over");
    }
    assert!(circles > 20, "{circles} deadlocks are too few");
}

#[test]
fn locks_of_a_session_that_is_over_are_free_at_once() {
    let (mut world, mut mounts, ino) = world(2);
    let all = lock(LockKind::Record, 1, LockRange::whole(true));
    assert_eq!(mounts[0].run(&mut world, at_once(ino, all)), Reply::Done);
    assert_eq!(mounts[1].run(&mut world, waiting(ino, all, 5)), Reply::Blocked);
    mounts[0].close(&mut world);
    let other = lock(LockKind::Record, 2, LockRange { start: 0, last: 3, exclusive: false });
    assert_eq!(mounts[1].run(&mut world, at_once(ino, other)), Reply::Done, "nothing was reclaimed yet");
    let unlock = Command::Unlock { ino, owner: other.owner, start: 0, last: 3 };
    assert_eq!(mounts[1].run(&mut world, unlock), Reply::Done);
    assert_eq!(mounts[1].granted(&world), [5]);
    while world.reclaim(1) > 0 {}
    world.assert_sound();
}

#[test]
fn what_waits_gets_its_lock_when_the_session_before_it_is_reclaimed() {
    let (mut world, mut mounts, ino) = world(2);
    for kind in [LockKind::Record, LockKind::Flock] {
        let all = lock(kind, 1, LockRange::whole(true));
        assert_eq!(mounts[0].run(&mut world, at_once(ino, all)), Reply::Done);
        assert_eq!(mounts[1].run(&mut world, waiting(ino, all, 5 + kind as u64)), Reply::Blocked);
    }
    // The waiting requests are granted only after the lock holder's session is closed and reclaimed.
    assert_eq!(mounts[1].granted(&world), []);
    mounts[0].close(&mut world);
    while world.reclaim(1) > 0 {}
    assert_eq!(mounts[1].granted(&world), [6, 7]);
    world.assert_sound();
}

#[test]
fn a_mount_finds_its_locks_again_and_the_list_has_all() {
    let (mut world, mut mounts, ino) = world(2);
    let (shared, alone) = (LockRange { start: 0, last: 9, exclusive: false }, LockRange::whole(true));
    assert_eq!(mounts[0].run(&mut world, at_once(ino, lock(LockKind::Record, 1, shared))), Reply::Done);
    assert_eq!(mounts[1].run(&mut world, at_once(Ino::ROOT, lock(LockKind::Flock, 2, alone))), Reply::Done);
    assert_eq!(mounts[1].run(&mut world, waiting(ino, lock(LockKind::Record, 3, alone), 8)), Reply::Blocked);
    let Answer::Rows(rows) = world.ask(locked_by(&mounts[0].session, None)) else { panic!("no rows") };
    let found = locked_files(&rows).unwrap();
    assert_eq!(found.iter().map(|of| (of.ino, of.owner.id, of.handle)).collect::<Vec<_>>(), [(ino, 1, 101)]);
    let last = rows.last().map(|(key, _)| key.as_slice());
    assert_eq!(world.ask(locked_by(&mounts[0].session, last)), Answer::Rows(vec![]));
    let info = |ino, kind, at: usize, pid, range, waits| {
        let (session, node) = (mounts[at].session.session, 7);
        LockInfo { ino, kind, session, node, pid, range, waits }
    };
    let expected = [
        info(Ino::ROOT, LockKind::Flock, 1, 2, alone, false),
        info(ino, LockKind::Record, 0, 1, shared, false),
        info(ino, LockKind::Record, 1, 3, alone, true),
    ];
    let list = |after, max| match world.ask(Query::Locks { volume: VOLUME, after, max }) {
        Answer::Locks(locks) => locks,
        other => panic!("{other:?}"),
    };
    assert_eq!(list(Ino(0), 99), expected);
    assert_eq!(
        (list(Ino(0), 1), list(Ino::ROOT, 1), list(ino, 1)),
        (expected[..1].to_vec(), expected[1..].to_vec(), vec![])
    );
}

#[test]
fn a_file_has_so_many_locks_and_requests_that_wait() {
    let (mut world, mut mounts, ino) = world(1);
    let session = mounts[0].session.session;
    let one = |start, exclusive| LockRange { start, last: start, exclusive };
    // Lock every second byte, so that no ranges merge.
    let ranges = (0..RANGES_MAX as u64 - 2).map(|at| one(at * 2, false)).collect();
    let first = lock(LockKind::Record, 1, one(1 << 40, true));
    assert_eq!(mounts[0].run(&mut world, at_once(ino, first)), Reply::Done);
    world.rows.0.insert(keys::held(VOLUME, ino, session, first.owner), row::value(&Held { pid: 1, ranges }));
    let alone = lock(LockKind::Record, 2, one(1 << 40, true));
    assert_eq!(mounts[0].run(&mut world, at_once(ino, alone)), Reply::Done);
    let more = lock(LockKind::Record, 2, one(1 << 41, true));
    assert_eq!(mounts[0].run(&mut world, at_once(ino, more)), Reply::Failed(Errno::ENOLCK));
    let free = Command::Unlock { ino, owner: first.owner, start: 0, last: u64::MAX };
    assert_eq!(mounts[0].run(&mut world, free), Reply::Done);

    let asked = lock(LockKind::Record, 3, one(1 << 40, true));
    for number in 1..=QUEUE_MAX as u64 {
        let (kind, waiting) = (LockKind::Record, Waiting { session, request: number, lock: asked });
        world.rows.0.insert(keys::queued(VOLUME, ino, kind, number), row::value(&waiting));
        world
            .rows
            .0
            .insert(keys::waits(VOLUME, session, 3, number), row::value(&Place { ino, kind, number }));
    }
    let next = QUEUE_MAX as u64 + 1;
    assert_eq!(mounts[0].run(&mut world, waiting(ino, asked, next)), Reply::Failed(Errno::ENOLCK));
    let interrupted = Command::Lock { ino, lock: asked, request: 5, waits: false };
    assert_eq!(mounts[0].run(&mut world, interrupted), Reply::Blocked);
    assert_eq!(mounts[0].run(&mut world, waiting(ino, asked, next)), Reply::Blocked);
    world.assert_sound();
}

#[test]
fn what_makes_no_sense_is_refused() {
    let (mut world, mut mounts, ino) = world(1);
    let backwards = LockRange { start: 2, last: 1, exclusive: true };
    let part = LockRange { start: 0, last: 1, exclusive: true };
    for (command, errno) in [
        (at_once(ino, lock(LockKind::Record, 1, backwards)), Errno::EINVAL),
        (at_once(ino, lock(LockKind::Flock, 1, part)), Errno::EINVAL),
        (waiting(ino, lock(LockKind::Record, 1, part), 0), Errno::EINVAL),
        (at_once(Ino(999), lock(LockKind::Record, 1, part)), Errno::ESTALE),
        (
            Command::Unlock { ino, owner: lock(LockKind::Record, 1, part).owner, start: 2, last: 1 },
            Errno::EINVAL,
        ),
    ] {
        assert_eq!(mounts[0].run(&mut world, command), Reply::Failed(errno));
    }
    world.assert_sound();
}
