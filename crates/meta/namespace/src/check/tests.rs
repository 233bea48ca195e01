//! Deletes or corrupts each row of a consistent volume in turn, and expects fsck to notice.

mod heap;
mod size;

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use types::{Ino, VolumeId};

use super::{Fault, check};
use crate::keys::kind;
use crate::memory::MemoryRows;
use crate::row::{self, project::Project};
use crate::tests::World;
use crate::{Command, Cred, Lock, LockKind, LockOwner, LockRange, NewKind, QuotaState, XattrMode, describe};

fn problems(rows: &MemoryRows) -> Vec<super::Problem> {
    let mut all = check(rows, VolumeId(0), &mut |_| {}).unwrap();
    all.extend(check(rows, VolumeId(1), &mut |_| {}).unwrap());
    all
}

#[test]
fn no_row_can_be_lost_unseen() {
    let rows = varied_world().rows;
    assert_eq!(problems(&rows), []);
    // No other row depends on rows of these kinds, so their loss cannot be detected.
    let alone = [kind::CLOCK, kind::NODE, kind::RESTORED, kind::WRITER, kind::SLOT, kind::SESSION];
    let mut kinds = Vec::new();
    for key in rows.0.keys() {
        let mut rows = rows.clone();
        rows.0.remove(key);
        let kind = key[5];
        kinds.push(kind);
        let harmless =
            alone.contains(&kind) || (kind == kind::RECLAIM && key[6] == crate::keys::class::SESSION);
        assert!(harmless || !problems(&rows).is_empty(), "lost: {}", describe(key, &[]));
    }
    kinds.sort_unstable();
    kinds.dedup();
    assert_eq!(kinds, b"DEGILMNOPSTUVWXYcdgnrtv", "the volume has a row of every kind");
}

#[test]
fn rows_that_cannot_be_read_are_named() {
    let rows = varied_world().rows;
    for (key, value) in &rows.0 {
        let mut torn = rows.clone();
        torn.0.insert(key.clone(), value[..value.len() - 1].to_vec());
        let bent = describe(key, &torn.0[key]);
        assert!(bent.contains("no such row"), "{bent}");
        let whole = describe(key, value);
        assert!(!whole.contains("no such row"), "{whole}");
        assert_eq!(whole.starts_with("volume 1 "), key[1..5] == [0, 0, 0, 1], "{whole}");
        let unreadable = |problem: &super::Problem| matches!(problem.fault, Fault::Unreadable(_));
        assert!(problems(&torn).iter().any(unreadable), "{whole}");
    }
    let mut rows = rows;
    rows.0.insert(vec![1, 0, 0, 0, 1, b'?', 0], vec![]);
    assert_eq!(problems(&rows)[0].fault, Fault::UnknownKind);
}

#[test]
fn a_quota_in_a_state_that_it_cannot_have_is_seen() {
    let rows = varied_world().rows;
    let mut states = 0;
    for (key, value) in rows.0.iter().filter(|(key, _)| key[5] == kind::PROJECT) {
        let project: Project = row::body(value).unwrap();
        for state in [QuotaState::Counting, QuotaState::Set, QuotaState::Removing, QuotaState::Removed] {
            let mut bent = rows.clone();
            bent.0.insert(key.clone(), row::value(&Project { state, ..project }));
            let is_seen = problems(&bent).iter().any(|problem| problem.fault == Fault::WrongState);
            assert_eq!(is_seen, state != project.state, "{} as {state:?}", describe(key, value));
            states += 1;
        }
    }
    assert_eq!(states, 2 * 4, "one that is set, and one that is being counted");
}

#[test]
fn a_bent_byte_of_any_row_stops_nothing() {
    let rows = varied_world().rows;
    let mut kinds: BTreeMap<u8, usize> = BTreeMap::new();
    for (key, value) in &rows.0 {
        let of_kind = kinds.entry(key[5]).or_default();
        *of_kind += 1;
        if *of_kind > 3 {
            continue;
        }
        for at in 0..value.len() {
            let mut bent = rows.clone();
            let mut value = value.clone();
            value[at] ^= 0x81;
            bent.0.insert(key.clone(), value);
            for volume in [0, 1] {
                let _ = check(&bent, VolumeId(volume), &mut |_| {});
            }
        }
    }
}

#[test]
fn progress_counts_every_row_of_the_volume() {
    let rows = varied_world().rows;
    let mut read = 0;
    check(&rows, VolumeId(1), &mut |rows| read = rows).unwrap();
    let own = rows.0.keys().filter(|key| key[1..5] == [0, 0, 0, 1]).count() as u64;
    assert!(read >= own, "{read} of {own}");
}

/// Builds a consistent volume with rows of many kinds.
fn varied_world() -> World {
    let mut world = World::new();
    world.restored();
    let cred = Cred { uid: 0, gid: 0 };
    let dir = world.dir(Ino::ROOT, "dir");
    world.dir(dir, "below");
    let small = world.file("small");
    world.commit(small, crate::Content::Inline(vec![1; 100]), 100);
    world.run(Command::Link { ino: small, parent: dir, name: b"again".to_vec() });
    let (name, value) = (b"user.a".to_vec(), vec![1, 2, 3]);
    world.run(Command::SetXattr { ino: small, name, value, mode: XattrMode::Set, cred });
    world.create_as(Ino::ROOT, "link", NewKind::Symlink(b"dir".to_vec()), 0, cred).unwrap();
    world.run(Command::SetQuota { dir, bytes: Some(1 << 20), inodes: None });
    // More files than one command counts, so that a quota walk stays unfinished. Most are deleted again, since the
    // tests run fsck once for each row.
    let full = world.dir(Ino::ROOT, "full");
    for i in 0..1_002 {
        world.create_as(full, &alloc::format!("{i}"), NewKind::Fifo, 0, cred).unwrap();
    }
    world.run(Command::SetQuota { dir: full, bytes: Some(1 << 20), inodes: Some(7) });
    for i in 0..1_000 {
        let name = alloc::format!("{i}").into_bytes();
        world.run(Command::Unlink { parent: full, name, pinned: false, cred });
    }
    while world.reclaim(1_000) > 0 {}
    let big = world.file("big");
    let ranges: Vec<(u64, u32)> = (0..300).map(|i| (i * 4096, 4096)).collect();
    world.write(big, &ranges[..4]);
    world.write(big, &ranges[..1]);
    let cut = world.file("cut");
    world.write(cut, &ranges);
    let set = crate::SetAttr { size: Some(10), ..Default::default() };
    world.run(Command::SetAttr { ino: cut, set, kill_priv: false, applied: None, cred });
    for (name, pinned) in [("open", true), ("gone", false)] {
        world.file(name);
        world.run(Command::Unlink { parent: Ino::ROOT, name: name.into(), pinned, cred });
    }
    for id in [1, 2] {
        let owner = LockOwner { kind: LockKind::Flock, id };
        let lock = Lock { owner, handle: 3, pid: 4, range: LockRange::whole(true) };
        world.run(Command::Lock { ino: big, lock, request: id, waits: true });
    }
    world
}
