//! User and group quotas.

use alloc::vec;
use types::{Accounting, BLOCK, Errno, Ino, Nanos, VolumeId};

use super::{ROOT, World, done};
use crate::owners::rows::{index_key, key};
use crate::{
    Account, Answer, Command, Cred, Envelope, Expected, FallocateMode, Journaled, NewKind, Owner,
    OwnerLimits, PlacementChange, Query, Reply, SetAttr, Usage, check, decode_envelope, describe,
    encode_envelope, row,
};

const VOLUME: VolumeId = VolumeId(1);
const ANN: Cred = Cred { uid: 1000, gid: 100 };
const USER: Owner = Owner::both(ANN.uid, ANN.gid)[0];
const GROUP: Owner = Owner::both(ANN.uid, ANN.gid)[1];
const SECOND: i64 = 1_000_000_000;

impl World {
    pub(super) fn accounting(&self) -> Accounting {
        let Answer::Volume(volume) = self.ask(Query::Volume { volume: VOLUME }) else { panic!("no volume") };
        volume.options.accounting
    }

    pub(super) fn account(&self, owner: Owner) -> Account {
        row::get(&self.rows, &key(VOLUME, owner)).unwrap().unwrap_or_default()
    }

    pub(super) fn count_owners(&mut self) {
        while self.run(Command::CountQuota { steps: 2 }) != Reply::Left(0) {
            self.assert_sound();
        }
    }
}

fn world_with(owner: Owner, limits: OwnerLimits) -> World {
    let mut world = World::new();
    assert_eq!(set(&mut world, owner, limits), Err(Errno::EOPNOTSUPP));
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    set(&mut world, owner, limits).unwrap();
    world.count_owners();
    world
}

fn set(world: &mut World, owner: Owner, limits: OwnerLimits) -> Result<(), Errno> {
    done(world.run(Command::OwnerQuota(owner, Some(limits))))
}

fn create(world: &mut World, name: &str) -> Result<Ino, Errno> {
    world.create_as(Ino::ROOT, name, NewKind::File, 0o644, ANN).map(|attr| attr.ino)
}

fn allocate(world: &mut World, ino: Ino, blocks: u64) -> Result<(), Errno> {
    let (mode, len) = (FallocateMode::Allocate, blocks * BLOCK);
    done(world.run(Command::Fallocate { ino, mode, offset: 0, len, kill_priv: false }))
}

fn set_attr(world: &mut World, ino: Ino, set: SetAttr) -> Result<(), Errno> {
    done(world.run(Command::SetAttr { ino, set, kill_priv: false, applied: None, cred: ROOT }))
}

#[test]
fn a_hard_limit_refuses_growth_but_no_commit() {
    for owner in [USER, GROUP] {
        let world = &mut world_with(
            owner,
            OwnerLimits { bytes: Some(4 * BLOCK), inodes: Some(1), ..OwnerLimits::default() },
        );
        let ino = create(world, "a").unwrap();
        assert_eq!(create(world, "b"), Err(Errno::EDQUOT));
        assert_eq!((allocate(world, ino, 5), allocate(world, ino, 4)), (Err(Errno::EDQUOT), Ok(())));
        assert_eq!(done(world.write(ino, &[(4 * BLOCK, 1)])), Ok(()));
        assert_eq!(world.account(owner).bytes.used, 5 * BLOCK);
        world.file("of root");
        world.assert_sound();
    }
}

#[test]
fn a_file_counts_once_until_its_last_name_and_descriptor_are_gone() {
    let world = &mut world_with(USER, OwnerLimits { inodes: Some(1), ..OwnerLimits::default() });
    let (ino, parent) = (create(world, "a").unwrap(), Ino::ROOT);
    done(world.run(Command::Link { ino, parent, name: "b".into() })).unwrap();
    for name in ["a", "b"] {
        done(world.run(Command::Unlink { parent, name: name.into(), pinned: true, cred: ROOT })).unwrap();
        world.reclaim(100);
        assert_eq!(create(world, "c"), Err(Errno::EDQUOT));
    }
    world.run(Command::Unpin { ino });
    world.reclaim(100);
    assert!(!world.rows.0.contains_key(&key(VOLUME, GROUP)), "an empty account without a quota has no row");
    create(world, "c").unwrap();
}

#[test]
fn a_soft_limit_applies_after_the_grace_period_until_usage_is_within_it() {
    let limits = OwnerLimits {
        soft_bytes: Some(2 * BLOCK),
        soft_inodes: Some(1),
        grace_seconds: Some(10),
        ..OwnerLimits::default()
    };
    let world = &mut world_with(USER, limits);
    let ino = create(world, "a").unwrap();
    allocate(world, ino, 3).unwrap();
    world.time.0 += 9 * SECOND;
    allocate(world, ino, 4).unwrap();
    create(world, "b").unwrap();
    set(world, USER, limits).expect("the same limits do not restart it");
    world.time.0 += SECOND;
    assert_eq!(allocate(world, ino, 5), Err(Errno::EDQUOT));
    create(world, "c").expect("inodes have their own period");
    world.time.0 += 9 * SECOND;
    assert_eq!(create(world, "d"), Err(Errno::EDQUOT));
    set(world, USER, OwnerLimits { soft_inodes: Some(2), ..limits }).unwrap();
    create(world, "d").expect("another soft limit restarts it");
    set_attr(world, ino, SetAttr { size: Some(2 * BLOCK), ..SetAttr::default() }).unwrap();
    allocate(world, ino, 5).expect("a new period begins");
    assert_eq!(set(world, USER, OwnerLimits { bytes: Some(BLOCK), ..limits }), Err(Errno::EINVAL));
    world.assert_sound();
}

#[test]
fn chown_moves_usage_only_if_both_new_owners_have_room() {
    let world = &mut world_with(GROUP, OwnerLimits { bytes: Some(3 * BLOCK), ..OwnerLimits::default() });
    for (name, expected) in [("a", Ok(())), ("b", Err(Errno::EDQUOT))] {
        let ino = world.file(name);
        allocate(world, ino, 2).unwrap();
        assert_eq!(
            set_attr(world, ino, SetAttr { uid: Some(ANN.uid), gid: Some(ANN.gid), ..SetAttr::default() }),
            expected
        );
        assert_eq!([USER, GROUP].map(|owner| world.account(owner).bytes.used), [2 * BLOCK; 2]);
        world.assert_sound();
    }
}

#[test]
fn removing_the_last_quota_leaves_no_trace() {
    let world = &mut world_with(USER, OwnerLimits::default());
    create(world, "a").unwrap();
    assert_eq!(world.run(Command::OwnerQuota(GROUP, None)), Reply::Failed(Errno::ENODATA));
    assert_eq!(world.run(Command::OwnerQuota(USER, None)), Reply::Left(1));
    assert_eq!(set(world, USER, OwnerLimits::default()), Err(Errno::EBUSY));
    world.count_owners();
    create(world, "b").unwrap();
    assert_eq!(world.accounting(), Accounting::Off);
    assert!(world.rows.0.keys().all(|key| crate::owner_of_key(key).is_none()));
}

#[test]
fn fsck_finds_wrong_and_missing_accounts() {
    let mut world = world_with(USER, OwnerLimits::default());
    create(&mut world, "a").unwrap();
    let wrong = |bytes, inodes| Some(row::value(&Account::without_quota(bytes, inodes)));
    let damages = [
        (key(VOLUME, GROUP), wrong(BLOCK, 1)),
        (key(VOLUME, GROUP), wrong(0, 2)),
        (key(VOLUME, GROUP), None),
        (key(VOLUME, USER), wrong(0, 1)),
        (index_key(VOLUME, USER), None),
        (index_key(VOLUME, Owner { id: 5, ..USER }), Some(row::value(&row::Empty))),
    ];
    for (key, value) in damages {
        let mut rows = world.rows.clone();
        rows.0.remove(&key);
        rows.0.extend(value.map(|value| (key.clone(), value)));
        assert_ne!(check(&rows, VOLUME, &mut |_| {}).unwrap(), [], "{key:?}");
    }
}

#[test]
fn version_12_and_its_rows_as_they_were_written() {
    let same =
        |bytes: &[u8], expected: &str| assert_eq!(describe::key_text(bytes), expected.replace(' ', ""));
    let limits = OwnerLimits {
        bytes: Some(1),
        soft_bytes: Some(2),
        inodes: Some(3),
        soft_inodes: None,
        grace_seconds: Some(4),
    };
    let envelope = Envelope { slot: None, command: Command::OwnerQuota(GROUP, Some(limits)) };
    same(
        &encode_envelope(&envelope),
        "0c0049 0264000000 01 010100000000000000 010200000000000000 010300000000000000 00 010400000000000000",
    );
    let commands = vec![Journaled { time: Nanos(1), expected: Expected::Reply, command: envelope.command }];
    let journal = Envelope { slot: None, command: Command::Journal { commands } };
    let bytes = encode_envelope(&journal);
    assert_eq!((bytes[0], decode_envelope(&bytes)), (12, Ok(journal)));

    let bytes = Usage { used: 2, soft: 3, hard: 4, over_since: Some(Nanos(5)) };
    let value = row::value(&Account { has_quota: true, grace_seconds: 1, bytes, ..Account::default() });
    same(&key(VOLUME, USER), "01 00000001 71 01 000003e8");
    same(&index_key(VOLUME, GROUP), "01 00000001 71 00 02 00000064");
    same(
        row::without_header(&value),
        "01 0100000000000000 0200000000000000 0300000000000000 0400000000000000 010500000000000000 \
         0000000000000000 ffffffffffffffff ffffffffffffffff 00",
    );
    assert!(describe(&key(VOLUME, USER), &value).starts_with("volume 1 account of user 1000: Account"));
}
