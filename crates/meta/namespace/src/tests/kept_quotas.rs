//! Tests that a rollback keeps the limits of quotas, and counts the restored files toward them.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use types::{Accounting, BLOCK, FEATURE_LEVEL, Feature, Ino, VolumeId};

use super::{ROOT, World, done};
use crate::{
    Answer, CAP_XATTR, Command, Owner, OwnerLimits, PlacementChange, Query, QuotaState, Reply,
    SnapshotChange, SnapshotId, XattrMode,
};

const VOLUME: VolumeId = VolumeId(1);
const USER: Owner = Owner::both(ROOT.uid, ROOT.gid)[0];
const GROUP: Owner = Owner::both(ROOT.uid, ROOT.gid)[1];

fn world_at(level: u32) -> World {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level }));
    world
}

fn take_snapshot(world: &mut World) {
    let create = SnapshotChange::Create { name: b"first".into(), volumes: vec![(VOLUME, true)] };
    assert_eq!(world.service(Command::Snapshot(create)), Reply::Done);
}

/// Unmounts, rolls back, and mounts again. Each step sees only the rows, as a new leader would.
fn roll_back(world: &mut World, number: u64) {
    done(world.service(Command::CloseSession { volume: VOLUME, session: world.session.session })).unwrap();
    while world.reclaim(1_000) > 0 {}
    let (to, saved_as) = (SnapshotId { volume: VOLUME, number }, format!("before-{number}").into_bytes());
    assert_eq!(world.service(Command::Snapshot(SnapshotChange::Rollback { to, saved_as })), Reply::Done);
    while world.reclaim(100) > 0 {
        world.assert_sound();
    }
    world.assert_sound();
    world.open(1);
}

fn limit(world: &mut World, dir: Ino, inodes: u64) {
    done(world.run(Command::SetQuota { dir, bytes: None, inodes: Some(inodes) })).unwrap();
}

fn limit_owner(world: &mut World, owner: Owner, inodes: Option<u64>) {
    let limits = inodes.map(|inodes| OwnerLimits { inodes: Some(inodes), ..OwnerLimits::default() });
    done(world.run(Command::OwnerQuota(owner, limits))).unwrap();
    world.count_owners();
}

/// Each directory with a quota, with its limit on inodes and their number.
fn quotas(world: &World) -> Vec<(Ino, u64, u64)> {
    let Answer::Quotas(quotas) = world.ask(Query::Quotas { volume: VOLUME, after: Ino(0), max: 100 }) else {
        panic!("no quotas")
    };
    assert!(quotas.iter().all(|quota| quota.state == QuotaState::Set));
    quotas.iter().map(|quota| (quota.dir, quota.limit_inodes, quota.inodes)).collect()
}

#[test]
fn directories_keep_their_limits_and_an_undo_returns_those_of_newer_ones() {
    let world = &mut world_at(FEATURE_LEVEL);
    let [added, lowered, removed, deleted] = ["a", "b", "c", "d"].map(|name| world.dir(Ino::ROOT, name));
    let nested = world.dir(added, "nested");
    for dir in [lowered, removed, deleted, nested] {
        limit(world, dir, 50);
    }
    take_snapshot(world);
    let newer = world.dir(added, "newer");
    for (dir, inodes) in [(added, 10), (lowered, 20), (newer, 30)] {
        limit(world, dir, inodes);
    }
    done(world.run(Command::RemoveQuota { dir: removed })).unwrap();
    done(world.run(Command::Rmdir { parent: Ino::ROOT, name: b"d".into(), pinned: false, cred: ROOT }))
        .unwrap();

    roll_back(world, 1);
    assert_eq!(quotas(world), [(added, 10, 2), (lowered, 20, 1), (deleted, 50, 1), (nested, 50, 1)]);
    roll_back(world, 2);
    assert_eq!(quotas(world), [(added, 10, 3), (lowered, 20, 1), (nested, 50, 1), (newer, 30, 1)]);
}

#[test]
fn many_quotas_and_long_counts_take_several_steps() {
    let world = &mut world_at(FEATURE_LEVEL);
    let dirs: Vec<Ino> = (0..20).map(|number| world.dir(Ino::ROOT, &format!("{number}"))).collect();
    for number in 0..2_100 {
        world.dir(dirs[0], &format!("{number}"));
    }
    take_snapshot(world);
    for dir in dirs.iter().rev() {
        limit(world, *dir, 5);
    }
    // The rollback begins while both counts are unfinished.
    done(world.run(Command::OwnerQuota(USER, Some(OwnerLimits::default())))).unwrap();

    roll_back(world, 1);
    let expected = dirs.iter().map(|dir| (*dir, 5, if *dir == dirs[0] { 2_101 } else { 1 }));
    assert_eq!(quotas(world), expected.collect::<Vec<_>>());
    assert_eq!((world.accounting(), world.account(USER).inodes.used), (Accounting::On, 2_121));
}

#[test]
fn users_and_groups_keep_their_limits() {
    let choices = [[None, None], [Some(7), None], [None, Some(8)], [Some(9), Some(9)]];
    for (old, new) in choices.into_iter().flat_map(|old| choices.map(|new| (old, new))) {
        let world = &mut world_at(FEATURE_LEVEL);
        let change = |world: &mut World, limits: [Option<u64>; 2]| {
            for (owner, inodes) in [USER, GROUP].into_iter().zip(limits) {
                if inodes.is_some() || world.account(owner).has_quota {
                    limit_owner(world, owner, inodes);
                }
            }
        };
        let file = world.file("old");
        done(world.write(file, &[(0, 4096)])).unwrap();
        change(world, old);
        take_snapshot(world);
        world.file("new");
        change(world, new);

        roll_back(world, 1);
        for (owner, inodes) in [USER, GROUP].into_iter().zip(new) {
            let account = world.account(owner);
            let found = (account.inodes.hard, account.inodes.used, account.bytes.used);
            let expected = inodes.map(|inodes| (inodes, 2, BLOCK));
            assert_eq!(account.has_quota.then_some(found), expected, "{old:?}, then {new:?}");
        }
    }
}

#[test]
fn the_root_keeps_its_limit_and_the_mark_of_a_cap() {
    let state = |world: &World| {
        let Answer::Volume(volume) = world.ask(Query::Volume { volume: VOLUME }) else { panic!("no volume") };
        let mark = world.ask(Query::GetXattr { volume: VOLUME, ino: Ino::ROOT, name: CAP_XATTR.to_vec() });
        (volume.limit_inodes, mark)
    };
    let world = &mut world_at(FEATURE_LEVEL);
    let free = state(world);
    take_snapshot(world);
    let (ino, name, mode) = (Ino::ROOT, CAP_XATTR.to_vec(), XattrMode::Set);
    done(world.run(Command::SetXattr { ino, name: name.clone(), value: b"2000".into(), mode, cred: ROOT }))
        .unwrap();
    limit(world, ino, 2_000);
    roll_back(world, 1);
    assert_eq!(state(world), (2_000, Answer::Bytes(b"2000".into())));

    limit(world, ino, u64::MAX);
    done(world.run(Command::RemoveXattr { ino, name, cred: ROOT })).unwrap();
    roll_back(world, 2);
    assert_eq!(state(world), free);
}

#[test]
fn an_earlier_feature_level_restores_the_limits_as_its_release_does() {
    let world = &mut world_at(Feature::RollbackQuotas.level() - 1);
    let dir = world.dir(Ino::ROOT, "dir");
    limit(world, dir, 50);
    take_snapshot(world);
    limit(world, dir, 20);
    roll_back(world, 1);
    assert_eq!(quotas(world), [(dir, 50, 1)]);
}
