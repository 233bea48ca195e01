//! Changes of redundancy with clones, snapshots, deleted paths and little space.

use std::sync::Arc;

use extents::Extents;
use meta_client::{MetaService, Session};
use namespace::{
    Answer, Command, Envelope, ExtentRow, FallocateMode, PlacementChange, PolicyChange, Reply,
    SnapshotChange, SnapshotId,
};
use status::admin::{AdminAnswer, AdminRequest, JobReport, JobState, PathRule};
use store::FragmentStore;
use types::{Ino, PathPolicy, Redundancy, VolumeId, VolumeOptions};

use super::super::{Mount, Nodes, SECOND, id};
use crate::jobs::{Jobs, JobsStep};
use crate::records::uuid;
use crate::{GroupProvisioner, copies};

fn set(volume: &str, redundancy: &str) -> AdminRequest {
    AdminRequest::SetRedundancy { volume: volume.into(), redundancy: redundancy.into() }
}

/// `None` unsets the policy.
fn set_path(volume: &str, path: &str, redundancy: Option<&str>) -> AdminRequest {
    let rule = PathRule { path: path.into(), redundancy: redundancy.map(Into::into), ..PathRule::default() };
    AdminRequest::SetPathPolicy { volume: volume.into(), rule }
}

impl Nodes {
    /// Four nodes, and a volume `v` with so many copies and the files `f0` and `f1`.
    async fn with_volume(copies: u8) -> (Nodes, Mount, Vec<ExtentRow>) {
        let (nodes, mount, rows) = Nodes::with_files(copies.into(), &[10, 20, 30, 40], 2).await;
        nodes.driver.raise_level(2).await.expect("raised");
        nodes.change(set("v", &format!("replica:{copies}"))).await;
        (nodes, mount, rows)
    }

    /// Two disks of 2 MiB, and a volume `v` with one copy of so many files, each of which takes 16 KiB.
    async fn on_small_disks(files: usize) -> (Nodes, Mount) {
        let (mut nodes, mount, _) = Nodes::with_files(1, &[], 0).await;
        for disk in [10, 20] {
            nodes.add(disk, 2 << 20).await;
        }
        nodes.change(set("v", "replica:1")).await;
        mount.extents.follow(&VolumeOptions::with_copies(Some(1)));
        write(&mount, 0..files).await;
        nodes.run(SECOND).await;
        (nodes, mount)
    }

    /// Changes a policy, and requires that its job gets done.
    async fn change(&self, request: AdminRequest) {
        let job = self.job(request, 20 * SECOND).await;
        assert_eq!(job.state, JobState::Done, "{job:?}");
    }

    fn snapshots(&self, change: SnapshotChange) -> Reply {
        let reply = self.cluster.service.run(Command::Snapshot(change));
        assert!(matches!(reply, Reply::Done | Reply::Volume(_)), "{reply:?}");
        reply
    }

    /// Takes the first snapshot of a volume, `s`.
    fn snapshot(&self, volume: VolumeId) -> SnapshotId {
        self.snapshots(SnapshotChange::Create { name: "s".into(), volumes: vec![(volume, true)] });
        SnapshotId { volume, number: 1 }
    }

    fn clone_of(&self, source: SnapshotId, name: &str, copies: u8) -> VolumeId {
        let options = VolumeOptions::with_copies(Some(copies));
        match self.snapshots(SnapshotChange::Clone { source, name: name.into(), limit: 1 << 40, options }) {
            Reply::Volume(clone) => clone,
            other => panic!("{other:?}"),
        }
    }

    /// Takes a snapshot of a clone, and then removes its file `f0` and empties `f1`.
    async fn leave_to_snapshot(&self, clone: VolumeId) {
        self.snapshot(clone);
        let session = Session::open(self.cluster.service(), clone, 1, 1).await.expect("a session");
        let extents = Extents::new(clone, session.info().session, 1, self.driver.clone(), None);
        let mount = Mount { session, extents };
        let mode = FallocateMode::PunchHole;
        let punch = Command::Fallocate { ino: Ino(3), mode, offset: 0, len: 1 << 20, kill_priv: false };
        assert!(matches!(mount.session.call(punch).await, Ok(Reply::Attr(_))));
        mount.remove(&self.cluster, "f0").await;
        self.reclaim(clone);
    }

    fn reclaim(&self, volume: VolumeId) {
        for _ in 0..20 {
            self.cluster.service.run(Command::Reclaim { volume, steps: 1_000 });
        }
    }

    fn unmount(&self, mount: &Mount) {
        let (volume, session) = (self.cluster.volume, mount.session.info().session);
        self.cluster.service.run(Command::CloseSession { volume, session });
        self.reclaim(volume);
    }

    fn purge(&self, volume: VolumeId) {
        assert_eq!(self.cluster.service.run(Command::DeleteVolume { volume }), Reply::Done);
        self.reclaim(volume);
    }

    /// The losses that each extent survives, plus one.
    async fn copies_of(&self, rows: &[ExtentRow]) -> Vec<usize> {
        let now =
            copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await.expect("rows");
        let group = |row: &ExtentRow| self.driver.group(now[&row.id].group).expect("its group");
        rows.iter().map(|row| group(row).redundancy().tolerated() + 1).collect()
    }

    async fn listed(&self, volume: &str) -> Vec<String> {
        match self.ask(AdminRequest::PathPolicies { volume: volume.into() }).await {
            AdminAnswer::PathPolicies { rules } => rules.into_iter().map(|rule| rule.path).collect(),
            other => panic!("{other:?}"),
        }
    }

    async fn is_refused_for_space(&self, request: AdminRequest) -> bool {
        matches!(self.ask(request).await, AdminAnswer::Refused { why, .. } if why.contains("add disks"))
    }

    fn last_conversion(&self) -> JobReport {
        let records = self.driver.records();
        records.jobs.values().rfind(|job| job.goal.volume().is_some()).expect("a job").report.clone()
    }
}

async fn write(mount: &Mount, files: std::ops::Range<usize>) {
    for n in files {
        mount.file(&format!("f{n}"), &mount.seal().await).await;
    }
}

#[tokio::test]
async fn a_clone_raises_a_path_that_it_inherited_whatever_became_of_its_sources() {
    for (redundancy, is_purged) in
        [(Some("replica:3"), false), (None, false), (Some("ec:2+2"), true), (None, true)]
    {
        let (nodes, mount, rows) = Nodes::with_volume(3).await;
        nodes.change(set_path("v", "/f0", Some("replica:1"))).await;
        let middle = nodes.clone_of(nodes.snapshot(nodes.cluster.volume), "middle", 3);
        nodes.clone_of(nodes.snapshot(middle), "copy", 3);
        assert_eq!(nodes.copies_of(&rows).await, [1, 3]);
        if is_purged {
            nodes.unmount(&mount);
            [nodes.cluster.volume, middle].into_iter().for_each(|volume| nodes.purge(volume));
        }
        nodes.change(set_path("copy", "/f0", redundancy)).await;
        assert_eq!(nodes.copies_of(&rows).await, [3, 3], "{redundancy:?}, purged: {is_purged}");
        if !is_purged {
            nodes.change(set_path("v", "/f0", Some("replica:1"))).await;
            assert_eq!(nodes.copies_of(&rows).await, [3, 3], "the source's job took the clone's copies");
        }
    }
}

#[tokio::test]
async fn shared_data_has_the_most_copies_that_any_volume_asks_for() {
    let (nodes, mount, mut rows) = Nodes::with_volume(2).await;
    let snapshot = nodes.snapshot(nodes.cluster.volume);
    let [two, three] = ["two", "three"].map(|name| nodes.clone_of(snapshot, name, 2));
    rows.push(mount.seal().await);
    mount.file("later", &rows[2]).await;
    nodes.change(set("three", "replica:3")).await;
    assert_eq!(nodes.copies_of(&rows).await, [3, 3, 2]);
    nodes.change(set("v", "replica:1")).await;
    assert_eq!(nodes.copies_of(&rows).await, [3, 3, 1]);
    for (clone, expected) in [(three, [2, 2, 1]), (two, [1, 1, 1])] {
        nodes.purge(clone);
        // The sweep at the end of the first run finds the extents.
        nodes.run(SECOND).await;
        nodes.run(20 * SECOND).await;
        assert_eq!(nodes.copies_of(&rows).await, expected);
    }
}

#[tokio::test]
async fn the_snapshot_of_a_clone_has_the_redundancy_of_the_clone() {
    for (before, changed, to) in [(1, "copy", "replica:3"), (3, "v", "replica:1")] {
        let (nodes, _mount, rows) = Nodes::with_volume(before).await;
        nodes.leave_to_snapshot(nodes.clone_of(nodes.snapshot(nodes.cluster.volume), "copy", before)).await;
        nodes.change(set(changed, to)).await;
        assert_eq!(nodes.copies_of(&rows).await, [3, 3], "after {changed} got {to}");
    }
}

#[tokio::test]
async fn the_snapshot_of_a_clone_keeps_the_lower_redundancy_of_its_paths() {
    let (nodes, _mount, rows) = Nodes::with_volume(3).await;
    nodes.change(set_path("v", "/f0", Some("replica:1"))).await;
    nodes.leave_to_snapshot(nodes.clone_of(nodes.snapshot(nodes.cluster.volume), "copy", 3)).await;
    nodes.run(20 * SECOND).await;
    assert_eq!(nodes.copies_of(&rows).await, [1, 3]);
}

#[tokio::test]
async fn a_leader_finds_and_raises_a_clone_with_fewer_copies_than_its_policy() {
    let (nodes, _mount, rows) = Nodes::with_volume(3).await;
    nodes.change(set_path("v", "/f0", Some("replica:1"))).await;
    let volume = nodes.clone_of(nodes.snapshot(nodes.cluster.volume), "copy", 3);
    nodes.run(20 * SECOND).await;
    assert_eq!((nodes.copies_of(&rows).await, nodes.last_conversion().target), (vec![1, 3], "v".into()));
    // What release 0.2 left behind.
    let policies =
        vec![(Ino(2), PathPolicy { redundancy: Some(Redundancy::copies(3)), ..PathPolicy::INHERIT })];
    nodes.cluster.service.run(Command::Placement(PlacementChange::SetPathPolicies { volume, policies }));
    nodes.run(20 * SECOND).await;
    assert_eq!((nodes.copies_of(&rows).await, nodes.last_conversion().state), (vec![3, 3], JobState::Done));
}

#[tokio::test]
async fn data_that_a_rollback_brings_back_gets_the_redundancy_of_its_path() {
    let (nodes, mount, rows) = Nodes::with_volume(1).await;
    let to = nodes.snapshot(nodes.cluster.volume);
    let mode = FallocateMode::PunchHole;
    let punch = Command::Fallocate { ino: Ino(2), mode, offset: 0, len: 1 << 20, kill_priv: false };
    assert!(matches!(mount.session.call(punch).await, Ok(Reply::Attr(_))));
    nodes.change(set_path("v", "/f0", Some("replica:3"))).await;
    nodes.unmount(&mount);
    // One leader stays, so that only the rollback can cause a second review.
    let mut jobs = Jobs::new(Arc::clone(&nodes.driver), Arc::default());
    let mut run = async || {
        for _ in 0..20 {
            nodes.pass(SECOND).await;
            while jobs.step().await.expect("a step") == JobsStep::More {}
        }
    };
    run().await;
    assert_eq!(nodes.copies_of(&rows).await, [1, 1]);
    let command = Command::Snapshot(SnapshotChange::Rollback { to, saved_as: "before".into() });
    let service = GroupProvisioner::new(nodes.cluster.service(), Arc::clone(&nodes.driver));
    assert_eq!(service.call(Envelope { slot: None, command }).await, Ok(Reply::Done));
    nodes.reclaim(nodes.cluster.volume);
    run().await;
    assert_eq!(nodes.copies_of(&rows).await, [3, 1]);
}

#[tokio::test]
async fn data_that_a_stalled_mount_commits_after_the_job_gets_the_redundancy_of_its_path() {
    let (nodes, mount, _) = Nodes::with_volume(1).await;
    mount.extents.follow(&VolumeOptions::with_copies(Some(1)));
    let late = mount.seal().await;
    let commit = mount.prepare_commit("late", &late).await;
    nodes.change(set_path("v", "/late", Some("replica:3"))).await;
    // One leader stays, because a new one would review the volume anyway.
    let mut jobs = Jobs::new(Arc::clone(&nodes.driver), Arc::default());
    let mut run = async |seconds: u32| {
        for _ in 0..seconds {
            nodes.pass(SECOND).await;
            while jobs.step().await.expect("a step") == JobsStep::More {}
        }
    };
    run(20).await;
    assert!(matches!(mount.session.call(commit).await, Ok(Reply::Attr(_))));
    mount.extents.committed(late.id);
    assert_eq!(nodes.copies_of(&[late]).await, [1]);
    run(80).await;
    assert_eq!(nodes.copies_of(&[late]).await, [3]);
}

#[tokio::test]
async fn new_data_is_not_deduplicated_into_an_extent_that_was_lowered() {
    let (nodes, mount, rows) = Nodes::with_volume(3).await;
    let index = vec![([0; 32], rows[0].id), ([1; 32], rows[1].id)];
    let query = namespace::rows_of_fingerprints(nodes.cluster.volume, index.iter().map(|(hash, _)| hash));
    mount.session.change_policy(PolicyChange::Index(index.clone())).await.expect("indexed");
    nodes.change(set_path("v", "/f0", Some("replica:1"))).await;
    let Ok(Answer::Rows(found)) = nodes.cluster.service.read(query).await else { panic!("no rows") };
    assert_eq!(Vec::from_iter(namespace::fingerprinted(&found)), index[1..]);
}

#[tokio::test]
async fn a_job_that_finds_lost_data_is_not_done() {
    let (nodes, _mount, rows) = Nodes::with_volume(1).await;
    let group = nodes.driver.group(rows[0].group).expect("its group");
    let fragment = group.fragment(rows[0].id, rows[0].layout, 0);
    nodes.disks[&group.slots[0].disk.0[0]].delete(vec![fragment]).await.expect("deleted");
    let job = nodes.job(set("v", "replica:2"), 20 * SECOND).await;
    assert_eq!((job.state, nodes.copies_of(&rows[1..]).await), (JobState::Failed, vec![2]), "{job:?}");
}

#[tokio::test]
async fn data_that_only_a_snapshot_holds_counts_for_the_space() {
    let (nodes, mount) = Nodes::on_small_disks(150).await;
    nodes.snapshot(nodes.cluster.volume);
    for n in 0..150 {
        mount.remove(&nodes.cluster, &format!("f{n}")).await;
    }
    assert!(nodes.is_refused_for_space(set("v", "replica:2")).await);
}

#[tokio::test]
async fn a_path_needs_the_space_of_its_own_data() {
    for (files, is_refused) in [(150, false), (236, true)] {
        let (nodes, _mount) = Nodes::on_small_disks(files).await;
        let request = set_path("v", "/f0", Some("replica:2"));
        assert_eq!(nodes.is_refused_for_space(request).await, is_refused, "with {files} files");
    }
}

#[tokio::test]
async fn a_volume_that_stores_less_than_its_files_have_can_be_raised() {
    let (nodes, mount) = Nodes::on_small_disks(2).await;
    let mode = FallocateMode::Allocate;
    let grow = Command::Fallocate { ino: Ino(2), mode, offset: 0, len: 64 << 20, kill_priv: false };
    assert!(matches!(mount.session.call(grow).await, Ok(Reply::Attr(_))));
    nodes.change(set("v", "replica:2")).await;
}

#[tokio::test]
async fn a_job_that_runs_short_of_space_leaves_some_and_says_why() {
    let (nodes, mount) = Nodes::on_small_disks(60).await;
    assert!(matches!(nodes.ask(set("v", "replica:2")).await, AdminAnswer::Job(_)));
    write(&mount, 60..150).await;
    nodes.run(20 * SECOND).await;
    let job = nodes.last_conversion();
    assert!(
        job.done_bytes > 0 && job.message.as_ref().is_some_and(|why| why.contains("no space")),
        "{job:?}"
    );
    for space in nodes.disks.values().map(|disk| disk.space()) {
        assert!(space.free * 100 >= space.total * 9, "{space:?}");
    }
    nodes.unmount(&mount);
    nodes.snapshots(SnapshotChange::Trash { volume: nodes.cluster.volume, seconds: 3_600 });
    let in_trash = format!("v~{}", nodes.cluster.volume.0);
    let answer = nodes.ask(AdminRequest::CancelJob { id: job.id, expected: None }).await;
    let advice = format!("set volume {in_trash} back to replica:1");
    assert!(matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains(&advice)), "{answer:?}");
    nodes.change(set(&in_trash, "replica:1")).await;
}

#[tokio::test]
async fn the_policy_of_a_deleted_path_does_not_keep_a_disk() {
    let (nodes, mount, _) = Nodes::with_volume(2).await;
    nodes.change(set_path("v", "/f0", Some("ec:2+2"))).await;
    mount.remove(&nodes.cluster, "f0").await;
    nodes.change(AdminRequest::RemoveDisk { disk: uuid(id(40)) }).await;
}

#[tokio::test]
async fn the_policy_of_a_deleted_path_stays_while_a_snapshot_or_a_clone_has_its_data() {
    let (nodes, mount, rows) = Nodes::with_volume(1).await;
    for path in ["/f0", "/f1"] {
        nodes.change(set_path("v", path, Some("replica:3"))).await;
    }
    let snapshot = nodes.snapshot(nodes.cluster.volume);
    for name in ["f0", "f1"] {
        mount.remove(&nodes.cluster, name).await;
    }
    nodes.run(20 * SECOND).await;
    assert_eq!(nodes.listed("v").await, ["@s/f0", "@s/f1"]);
    nodes.change(set_path("v", "@s/f1", None)).await;
    assert_eq!(nodes.listed("v").await, ["@s/f0"]);
    nodes.clone_of(snapshot, "copy", 1);
    nodes.snapshots(SnapshotChange::Delete(snapshot));
    nodes.run(10 * SECOND).await;
    nodes.run(20 * SECOND).await;
    assert_eq!((nodes.listed("v").await, nodes.listed("copy").await), (vec![], vec!["/f0".to_owned()]));
    assert_eq!(nodes.copies_of(&rows[..1]).await, [3]);
}

#[tokio::test]
async fn clients_of_release_0_2_are_named_and_hold_back_neither_limits_nor_the_read_cache() {
    let (nodes, _mount, _) = Nodes::with_volume(1).await;
    nodes.driver.set_clients_below(2, (1..=12).map(|number| format!("n{number}")).collect());
    for change in [("maxIops", "500"), ("readCache", "false"), ("compression", "lz4")] {
        let answer = nodes.ask(modify(&[change])).await;
        assert!(!matches!(answer, AdminAnswer::Refused { .. }), "{change:?}: {answer:?}");
    }
    let answer = format!("{:?}", nodes.ask(modify(&[("maxIops", "20"), ("spread", "narrow")])).await);
    assert!(answer.contains("on n1, n2,") && answer.contains("n10 and 2 more run an older"), "{answer}");
    assert!(super::groups::create(&nodes, "limited", "maxIops=500").await.is_ok());
    assert_eq!(super::groups::create(&nodes, "narrow", "maxIops=500 spread=narrow").await, Err(None));
}

fn modify(changes: &[(&str, &str)]) -> AdminRequest {
    let changes = changes.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    AdminRequest::ModifyVolume(status::modify::ModifyVolume::new("v", changes))
}

#[tokio::test]
async fn several_options_change_together_or_not_at_all() {
    for level in [1, 2] {
        let (nodes, _mount, _) = Nodes::with_files(2, &[10, 20, 30, 40], 2).await;
        nodes.driver.raise_level(level).await.expect("raised");
        nodes.change(set("v", "replica:2")).await;
        let state = async || {
            let volume = nodes.driver.volume_by_name("v").await.expect("read").expect("the volume");
            let jobs: Vec<_> = nodes
                .driver
                .records()
                .jobs
                .values()
                .map(|job| job.report.history[0].action.clone())
                .collect();
            (volume.options, jobs)
        };
        let (before, good) = (
            state().await,
            [("redundancy", "replica:3"), ("compression", "lz4"), ("coldRedundancy", "ec:2+1")],
        );
        // The cluster has no bucket, and four nodes.
        for bad in [
            ("tier", "mirror"),
            ("coldRedundancy", "ec:8+3"),
            ("redundancy", "replica:5"),
            ("dedupe", "often"),
        ] {
            let answer = nodes.ask(modify(&[&good[..], &[bad]].concat())).await;
            assert!(matches!(answer, AdminAnswer::Refused { .. }), "{bad:?}: {answer:?}");
            assert_eq!(state().await, before, "{bad:?}");
        }
        assert!(matches!(nodes.ask(modify(&good)).await, AdminAnswer::Job(_)));
        let (options, jobs) = state().await;
        assert!(good.iter().all(|(name, value)| options.get(name).as_deref() == Some(*value)), "{options:?}");
        let recorded =
            ["started: replica:2 to replica:3", "compression none to lz4", "cold redundancy none to ec:2+1"];
        assert_eq!(jobs[before.1.len()..], recorded);
        nodes.ask(modify(&good)).await;
        assert_eq!(state().await.1, jobs, "a repeated request changes nothing");
    }
}
