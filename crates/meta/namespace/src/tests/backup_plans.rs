//! Tests the rows of backup plans, and how other commands treat them.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use types::{Errno, Ino, Nanos, VolumeId, VolumeOptions};

use super::{LIMIT, ROOT, World};
use crate::backup_plans::{
    Action, PLANS_PER_VOLUME_MAX, Plan, PlanAnswer, PlanChange, PlanId, PlanQuery, Point, stored,
};
use crate::replication::{self, Record, ReplicationChange, Role, restore_name};
use crate::snapshots::catalog;
use crate::{
    Answer, Command, Envelope, Fault, PlacementChange, Query, Reply, SnapshotAnswer, SnapshotChange,
    SnapshotId, check, decode_envelope, describe, encode_envelope, needs_reclaim, row,
};

const HOME: VolumeId = VolumeId(1);
const OTHER: VolumeId = VolumeId(2);
const MIB: u32 = 1 << 20;

fn id(name: &str) -> PlanId {
    PlanId { home: HOME, name: name.into() }
}

/// The plan `p` of two volumes, of which `HOME` is mounted.
fn world() -> World {
    let mut world = World::new();
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
    assert_eq!(world.plan("p", Action::Set(vec![HOME])), Reply::Failed(Errno::EOPNOTSUPP));
    world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    assert_eq!(world.add_volume("other"), OTHER);
    assert_eq!(world.plan("p", Action::Set(vec![HOME, OTHER])), Reply::Done);
    world
}

impl World {
    fn add_volume(&mut self, name: &str) -> VolumeId {
        let create =
            Command::CreateVolume { name: name.into(), limit: LIMIT, hash_key: [0; 16], mode: 0, cred: ROOT };
        let Reply::Volume(volume) = self.service(create) else { panic!("no volume") };
        volume
    }

    fn plan(&mut self, name: &str, action: Action) -> Reply {
        self.service(PlanChange { plan: id(name), action }.into())
    }

    fn ask_plans(&self, query: PlanQuery) -> Result<PlanAnswer, Errno> {
        match self.ask(query.into()) {
            Answer::Snapshots(SnapshotAnswer::BackupPlan(answer)) => Ok(answer),
            Answer::Failed(errno) => Err(errno),
            other => panic!("{other:?}"),
        }
    }

    fn plan_state(&self, name: &str) -> Plan {
        let Ok(PlanAnswer::State(plan, _)) = self.ask_plans(PlanQuery::State(id(name))) else {
            panic!("no plan")
        };
        *plan
    }

    fn take_point(&mut self, name: &str, point: u64) -> Reply {
        self.plan(name, Action::Snapshot { point, is_flushed: true })
    }

    fn record_manifest(&mut self, name: &str, point: u64, old: &[u8], new: &[u8]) -> Reply {
        let series = self.plan_state(name).series;
        self.plan(name, Action::Record { series, point, old: old.into(), new: new.into() })
    }

    /// Takes, records and confirms a point. Returns the reply to the confirmation.
    fn complete_point(&mut self, name: &str, point: u64) -> Reply {
        assert_eq!(self.take_point(name, point), Reply::Done);
        let (old, manifest) = (self.plan_state(name).manifest, format!("m{point}").into_bytes());
        assert_eq!(self.record_manifest(name, point, &old, &manifest), Reply::Done);
        self.plan(name, Action::Confirm { point, manifest })
    }

    fn snapshot_names(&self, volume: VolumeId) -> Vec<String> {
        let all =
            catalog::snapshots(&self.rows, volume).unwrap().into_iter().filter(|(_, one)| !one.is_deleted);
        all.map(|(_, one)| String::from_utf8(one.name).unwrap().replace("000000000000000", "")).collect()
    }

    fn alter(&mut self, change: SnapshotChange) -> Reply {
        self.service(Command::Snapshot(change))
    }

    fn replicate(&mut self, name: &str, volume: VolumeId, action: replication::Action) -> Reply {
        self.service(ReplicationChange { name: name.into(), volumes: vec![volume], action }.into())
    }

    /// Finishes the background work, and runs fsck.
    fn settle_all(&mut self) {
        let Answer::Volumes(volumes) = self.ask(Query::Volumes) else { panic!("no volumes") };
        for volume in volumes.iter().map(|volume| volume.id) {
            while needs_reclaim(&self.rows, volume).unwrap() {
                self.service(Command::Reclaim { volume, steps: 1_000 });
            }
        }
        for volume in crate::cluster::volumes(&self.rows).unwrap().into_iter().chain([VolumeId(0)]) {
            assert_eq!(check(&self.rows, volume, &mut |_| {}).unwrap(), []);
        }
    }
}

#[test]
fn commands_and_rows_as_they_were_written() {
    let (a, b) = (|| b"a".to_vec(), || b"b".to_vec());
    for (action, bytes) in [
        (Action::Set(vec![OTHER]), "01 01000000 02000000"),
        (Action::Reset, "02"),
        (Action::Delete, "03"),
        (Action::Snapshot { point: 5, is_flushed: true }, "04 0500000000000000 01"),
        (Action::StartSeries { old: a(), new: b() }, "05 0100000061 0100000062"),
        (
            Action::Record { series: a(), point: 5, old: vec![], new: b() },
            "06 0100000061 0500000000000000 00000000 0100000062",
        ),
        (Action::Confirm { point: 5, manifest: b() }, "07 0500000000000000 0100000062"),
        (Action::Abandon(5), "08 0500000000000000"),
    ] {
        let envelope = Envelope { slot: None, command: PlanChange { plan: id("p"), action }.into() };
        let expected = format!("0a001b 14 01000000 0100000070 {bytes}").replace(' ', "");
        assert_eq!(hex::encode(encode_envelope(&envelope)), expected);
        assert_eq!(decode_envelope(&encode_envelope(&envelope)), Ok(envelope));
    }
    let same = |bytes: &[u8], expected: &str| assert_eq!(hex::encode(bytes), expected.replace(' ', ""));
    let snapshots = vec![SnapshotId { volume: OTHER, number: 3 }];
    let base = Some(Point { id: 5, time: Nanos(6), is_flushed: true, snapshots, manifest: b() });
    let value = row::value(&Plan { volumes: vec![OTHER], series: a(), manifest: b(), base, pending: None });
    same(
        row::without_header(&value),
        "01000000 02000000 0100000061 0100000062 \
         01 0500000000000000 0600000000000000 01 01000000 02000000 0300000000000000 0100000062 00",
    );
    same(&stored::key(&id("p")), "01 00000000 69 00000001 70");
    same(&stored::membership_key(OTHER, &id("p")), "01 00000002 43 07 00000001 70");
    let text = describe(&stored::key(&id("p")), &value);
    assert!(text.contains("backup plan home 1 p") && text.contains("base backup-0000000000000005"), "{text}");
}

#[test]
fn a_plan_holds_two_points_and_exports_their_difference() {
    let mut world = world();
    world.file("old");
    assert_eq!(world.complete_point("p", 1), Reply::Done);
    world.file("new");
    for point in [2, 3] {
        assert_eq!(world.take_point("p", point), Reply::Done);
    }
    assert_eq!(world.snapshot_names(OTHER), ["backup-1", "backup-2"]);
    let links = |world: &World, from, to| {
        let query =
            PlanQuery::Export { plan: id("p"), volume: HOME, from, to, cursor: Vec::new(), max: 1_024 };
        let PlanAnswer::Page(page) = world.ask_plans(query)? else { panic!("no page") };
        Ok(page.records.iter().filter(|record| matches!(record, Record::Link { .. })).count())
    };
    assert_eq!(
        [links(&world, Some(1), 2), links(&world, None, 2), links(&world, None, 1)],
        [Ok(1), Ok(2), Ok(1)]
    );
    assert_eq!([links(&world, None, 3), links(&world, Some(2), 1)], [Err(Errno::ESTALE), Err(Errno::EINVAL)]);
    let held = SnapshotId { volume: HOME, number: 1 };
    assert_eq!(world.alter(SnapshotChange::Delete(held)), Reply::Failed(Errno::ETXTBSY));

    assert_eq!(world.complete_point("p", 2), Reply::Done);
    assert_eq!(world.snapshot_names(HOME), ["backup-2"]);
    assert_eq!(world.plan("p", Action::Reset), Reply::Done);
    assert_eq!((world.snapshot_names(HOME).len(), world.plan_state("p").manifest), (0, b"m2".to_vec()));
    world.complete_point("p", 4);
    world.take_point("p", 5);
    for _ in 0..2 {
        assert_eq!(world.plan("p", Action::Delete), Reply::Done);
    }
    assert_eq!(world.ask_plans(PlanQuery::All), Ok(PlanAnswer::All(Vec::new())));
    assert_eq!(world.ask_plans(PlanQuery::IsCovered(OTHER)), Ok(PlanAnswer::IsCovered(false)));
    assert!(world.snapshot_names(HOME).is_empty() && world.snapshot_names(OTHER).is_empty());
    world.settle_all();
}

#[test]
fn only_the_worker_that_recorded_its_manifest_last_can_confirm() {
    let mut world = world();
    let start = |old: &str, new: &str| Action::StartSeries { old: old.into(), new: new.into() };
    let confirm = |point, manifest: &str| Action::Confirm { point, manifest: manifest.into() };
    assert_eq!(
        [world.plan("p", start("", "s")), world.plan("p", start("", "s"))],
        [Reply::Done, Reply::Done]
    );
    assert_eq!(world.plan("p", start("", "t")), Reply::Fenced);
    world.complete_point("p", 1);
    world.take_point("p", 2);
    assert_eq!(world.plan("p", confirm(2, "m1")), Reply::Fenced, "the name is the base's");
    assert_eq!(world.record_manifest("p", 9, b"m1", b"a"), Reply::Fenced);
    for (new, reply) in [(b"a", Reply::Done), (b"a", Reply::Done), (b"b", Reply::Fenced)] {
        assert_eq!(world.record_manifest("p", 2, b"m1", new), reply);
    }
    assert_eq!(world.record_manifest("p", 2, b"a", b"b"), Reply::Done);
    assert_eq!(
        [world.plan("p", confirm(2, "a")), world.plan("p", confirm(1, "b"))],
        [Reply::Fenced, Reply::Fenced]
    );
    assert_eq!(
        [world.plan("p", confirm(2, "b")), world.plan("p", confirm(2, "b"))],
        [Reply::Done, Reply::Done]
    );

    // A synthetic full replaces the manifest of the base.
    assert_eq!(world.record_manifest("p", 2, b"b", b"c"), Reply::Done);
    assert_eq!(world.plan_state("p").base.unwrap().manifest, b"b");
    assert_eq!(world.plan("p", confirm(2, "c")), Reply::Done);
    assert_eq!(world.plan_state("p").base.unwrap().manifest, b"c");

    world.take_point("p", 3);
    assert_eq!(world.plan("p", start("s", "t")), Reply::Done);
    let stale = Action::Record { series: b"s".into(), point: 3, old: Vec::new(), new: b"d".into() };
    assert_eq!(world.plan("p", stale), Reply::Fenced);
    assert_eq!(world.snapshot_names(HOME), ["backup-3"]);
}

#[test]
fn a_volume_is_skipped_in_the_trash_and_leaves_its_plans_when_it_is_deleted() {
    let mut world = world();
    assert_eq!(world.plan("q", Action::Set(vec![OTHER])), Reply::Done);
    world.complete_point("p", 1);
    world.complete_point("q", 2);
    assert_eq!(world.alter(SnapshotChange::Trash { volume: OTHER, seconds: 9 }), Reply::Done);
    assert_eq!(world.take_point("q", 3), Reply::Failed(Errno::ENODATA));
    world.complete_point("p", 4);
    assert_eq!(world.snapshot_names(OTHER), ["backup-2"]);
    world.settle_all();

    assert_eq!(world.alter(SnapshotChange::Untrash { volume: OTHER, name: b"back".into() }), Reply::Done);
    world.take_point("p", 5);
    world.take_point("q", 6);
    let Ok(PlanAnswer::State(_, members)) = world.ask_plans(PlanQuery::State(id("p"))) else { panic!() };
    assert!(
        members[1].base.is_none() && members[1].pending.as_ref().is_some_and(|then| then.name == b"back")
    );

    assert_eq!(world.service(Command::DeleteVolume { volume: OTHER }), Reply::Done);
    world.settle_all();
    assert_eq!(world.service(Command::DeleteVolume { volume: OTHER }), Reply::Gone);
    assert_eq!(world.ask_plans(PlanQuery::All), Ok(PlanAnswer::All(vec![id("p")])));
    assert_eq!(world.plan("q", Action::Set(vec![OTHER])), Reply::Failed(Errno::ENOENT));
    assert_eq!(world.plan("p", Action::Set(vec![HOME, OTHER])), Reply::Done);
    assert_eq!((world.plan_state("p").volumes, world.complete_point("p", 5)), (vec![HOME], Reply::Done));
}

#[test]
fn invalid_plans_are_refused() {
    let mut world = world();
    for (name, volumes) in [("q", vec![]), ("q", vec![HOME, HOME]), ("Q", vec![HOME])] {
        assert_eq!(world.plan(name, Action::Set(volumes)), Reply::Failed(Errno::EINVAL));
    }
    assert_eq!(world.take_point("q", 1), Reply::Failed(Errno::ENOENT));
    for number in 1..PLANS_PER_VOLUME_MAX {
        assert_eq!(world.plan(&format!("q{number}"), Action::Set(vec![OTHER])), Reply::Done);
    }
    assert_eq!(world.plan("q", Action::Set(vec![HOME, OTHER])), Reply::Failed(Errno::E2BIG));
    assert_eq!(world.plan("p", Action::Set(vec![OTHER])), Reply::Done);
    world.settle_all();
}

#[test]
fn a_held_snapshot_outlasts_a_rollback_to_it() {
    let mut world = world();
    let roll_back = |number, saved_as: &str| SnapshotChange::Rollback {
        to: SnapshotId { volume: OTHER, number },
        saved_as: saved_as.into(),
    };
    world.complete_point("p", 1);
    world.take_point("p", 2);
    assert_eq!(world.alter(roll_back(1, "first")), Reply::Done);
    assert_eq!(world.complete_point("p", 2), Reply::Failed(Errno::EAGAIN));
    world.settle_all();
    assert_eq!(world.complete_point("p", 2), Reply::Done);

    // The same holds for the snapshots of a replication.
    world.replicate("r", OTHER, replication::Action::Create(Role::Primary));
    world.replicate("r", OTHER, replication::Action::Snapshot { point: 3, is_flushed: true });
    assert_eq!(world.alter(roll_back(4, "second")), Reply::Done);
    assert_eq!(world.take_point("p", 4), Reply::Failed(Errno::EBUSY));
    assert_eq!(world.replicate("r", OTHER, replication::Action::Abandon(3)), Reply::Failed(Errno::EAGAIN));
    world.settle_all();
    assert_eq!(world.replicate("r", OTHER, replication::Action::Abandon(3)), Reply::Done);
    assert_eq!(world.snapshot_names(OTHER), ["backup-2", "first", "second"]);
}

#[test]
fn a_clone_is_in_no_plan_and_its_own_plan_covers_its_source() {
    let mut world = world();
    world.complete_point("p", 1);
    let (source, options) = (SnapshotId { volume: OTHER, number: 1 }, VolumeOptions::default());
    let reply = world.alter(SnapshotChange::Clone { source, name: b"c".into(), limit: LIMIT, options });
    let Reply::Volume(clone) = reply else { panic!("{reply:?}") };
    assert_eq!(world.ask_plans(PlanQuery::IsCovered(clone)), Ok(PlanAnswer::IsCovered(false)));
    assert_eq!(world.plan("p", Action::Set(vec![clone])), Reply::Done);
    assert_eq!(world.ask_plans(PlanQuery::OfVolume(OTHER)), Ok(PlanAnswer::All(Vec::new())));
    for (volume, is_covered) in [(OTHER, true), (HOME, false)] {
        assert_eq!(world.ask_plans(PlanQuery::IsCovered(volume)), Ok(PlanAnswer::IsCovered(is_covered)));
    }
    world.settle_all();
}

#[test]
fn a_volume_that_is_being_restored_has_no_snapshots_and_can_be_deleted() {
    let (mut world, name) = (world(), restore_name(7));
    let rename = |name: &str| replication::Action::Rename(name.into());
    world.replicate("r", OTHER, replication::Action::Create(Role::Secondary));
    assert_eq!(world.take_point("p", 1), Reply::Failed(Errno::EBUSY), "the secondary has received nothing");
    assert_eq!(world.replicate("r", OTHER, rename("x")), Reply::Failed(Errno::EINVAL));

    let volume = world.add_volume("temporary");
    assert_eq!(world.replicate(&name, volume, replication::Action::Create(Role::Secondary)), Reply::Done);
    assert_eq!(world.replicate(&name, volume, rename("home")), Reply::Failed(Errno::EEXIST));
    for _ in 0..2 {
        assert_eq!(world.replicate(&name, volume, rename("real")), Reply::Done);
    }
    let take = SnapshotChange::Create { name: b"s".into(), volumes: vec![(volume, true)] };
    assert_eq!(world.alter(take), Reply::Failed(Errno::EBUSY));
    assert_eq!(world.alter(SnapshotChange::Trash { volume, seconds: 9 }), Reply::Done);
    world.settle_all();
    assert_eq!(world.service(Command::DeleteVolume { volume }), Reply::Gone);
    assert_eq!(world.replicate(&name, volume, replication::Action::Advance), Reply::Failed(Errno::ENOENT));
}

#[test]
fn compaction_is_damped_and_expects_no_space_from_what_a_plan_holds() {
    let mut world = world();
    let ino = world.file("f");
    for block in 0..17 {
        world.write(ino, &[(block * 4_096, MIB / 2)]);
    }
    let gain =
        |world: &World, ino: Ino| match world.ask(Query::Scattered { volume: HOME, ino, start: 0, look: 99 })
        {
            Answer::Scattered { windows, .. } => {
                (windows[0].needless_rows, windows[0].waste, windows[0].frees > 0)
            }
            other => panic!("{other:?}"),
        };
    let (rows, waste, frees) = gain(&world, ino);
    assert!(rows == 16 && waste > 0 && frees);
    world.complete_point("p", 1);
    assert_eq!(gain(&world, ino), (2, waste, false));
}

#[test]
fn fsck_finds_a_plan_without_its_snapshot_or_its_volume() {
    let mut world = world();
    world.complete_point("p", 1);
    let snapshot = crate::snapshots::keys::snapshot(SnapshotId { volume: OTHER, number: 1 });
    let (plan, membership) = (stored::key(&id("p")), stored::membership_key(OTHER, &id("p")));
    for (lost, checked) in [(snapshot, VolumeId(0)), (membership, VolumeId(0)), (plan, OTHER)] {
        let mut rows = world.rows.clone();
        assert!(rows.0.remove(&lost).is_some());
        let problems = check(&rows, checked, &mut |_| {}).unwrap();
        assert!(
            matches!(problems[..], [crate::Problem { fault: Fault::BadBackupPlan(_), .. }]),
            "{problems:?}"
        );
    }
}
