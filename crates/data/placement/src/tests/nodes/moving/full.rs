//! Jobs on full disks, and jobs that cannot do their work.

use namespace::{ExtentRow, PlacementChange};
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobReport, JobState, NodeIntent, NodeState};
use store::FragmentStore;
use types::{Redundancy, VolumeOptions};

use super::{LEN, MINUTE, Mount, Nodes, SECOND, id};
use crate::jobs::Jobs;
use crate::records::uuid;
use crate::{copies, verify};

pub(super) const DISK: u64 = 2 << 20;

/// The space that one copy of a file takes. It is a quarter of the reserve of a disk.
pub(super) const COPY: u64 = 16 << 10;

impl Nodes {
    /// An empty cluster with disks of `size` bytes, and a mount that writes with this redundancy.
    pub(super) async fn with_scheme(scheme: Redundancy, disks: &[u8], size: u64) -> (Nodes, Mount) {
        let (mut nodes, mount, _) = Nodes::with_files(scheme.as_copies().width(), &[], 0).await;
        let set = PlacementChange::set_redundancy(nodes.cluster.volume, scheme);
        nodes.driver.change(set).await.expect("set");
        nodes.pass(SECOND).await;
        for disk in disks {
            nodes.add(*disk, size).await;
        }
        mount.extents.follow(&VolumeOptions { redundancy: Some(scheme), ..VolumeOptions::default() });
        (nodes, mount)
    }

    /// A cluster that is written until a disk has at most `left` bytes free, or, with 0, until a write fails.
    async fn full(scheme: Redundancy, disks: &[u8], left: u64) -> (Nodes, Mount, Vec<ExtentRow>) {
        let (nodes, mount) = Nodes::with_scheme(scheme, disks, DISK).await;
        let mut rows = Vec::new();
        let data = vec![7; if scheme.is_coded() { 32 << 10 } else { LEN }];
        while left == 0 || nodes.disks.values().all(|disk| disk.space().free > left) {
            let Ok(row) = mount.extents.seal(&data).await else { break };
            mount.file(&format!("f{}", rows.len()), &row).await;
            rows.push(row);
        }
        assert_eq!(nodes.driver.group(rows[0].group).expect("its group").redundancy(), scheme);
        nodes.driver.measure().await;
        (nodes, mount, rows)
    }

    fn percent_used(&self) -> Vec<u64> {
        self.disks.values().map(|disk| 100 - disk.space().free * 100 / disk.space().total).collect()
    }

    pub(super) fn latest(&self, kind: JobKind) -> JobReport {
        let records = self.driver.records();
        records.jobs.values().rfind(|job| job.report.kind == kind).expect("a job").report.clone()
    }

    /// Asserts that every extent has all of its fragments, and returns the groups' redundancies.
    pub(super) async fn assert_complete(&self, mount: &Mount, rows: &[ExtentRow]) -> Vec<Redundancy> {
        let now =
            copies::live_rows(self.driver.service(), rows.iter().map(|row| row.id)).await.expect("rows");
        assert_eq!(now.len(), rows.len());
        let mut schemes = Vec::new();
        for row in now.values() {
            assert_eq!(verify::extent(&self.driver.snapshot(), row).await, []);
            assert_eq!(mount.extents.read(row, 0..LEN as u32).await, Ok(vec![7; LEN]));
            schemes.push(self.driver.group(row.group).expect("its group").redundancy());
        }
        schemes
    }
}

pub(super) fn says(job: &JobReport, state: JobState, words: &str) -> bool {
    job.state == state && job.message.as_ref().is_some_and(|message| message.contains(words))
}

#[tokio::test]
async fn a_full_cluster_recovers_by_itself_when_one_disk_is_added() {
    let code = Redundancy::coded(2, 1).expect("a code");
    for (scheme, disks, left) in [
        // Only a whole slot can move.
        (Redundancy::copies(2), &[10, 20, 30][..], 0),
        // No slot is worth moving, because the one group fills its disks.
        (Redundancy::copies(2), &[10, 20], 2 * COPY),
        (Redundancy::copies(3), &[10, 20, 30], 2 * COPY),
        (code, &[10, 20, 30], 3 * COPY),
    ] {
        let (mut nodes, mount, rows) = Nodes::full(scheme, disks, left).await;
        nodes.add(40, DISK).await;
        nodes.run(2 * MINUTE).await;
        let (job, used) = (nodes.latest(JobKind::Rebalance), nodes.percent_used());
        assert!(job.state == JobState::Done && job.done_bytes > 0, "{scheme}: {job:?}");
        assert!(used.iter().all(|a| used.iter().all(|b| a.abs_diff(*b) <= 10)), "{scheme}: {used:?}");
        nodes.assert_complete(&mount, &rows).await;
    }
}

#[tokio::test]
async fn a_rebalance_without_space_fails_and_can_be_repeated_with_more_disks() {
    let (mut nodes, mount, rows) = Nodes::full(Redundancy::copies(2), &[10, 20], 0).await;
    nodes.add(30, DISK).await;
    let job = nodes.job(AdminRequest::Rebalance, 5 * SECOND).await;
    assert!(says(&job, JobState::Running, "no space"), "{job:?}");
    nodes.run(MINUTE).await;
    let job = nodes.latest(JobKind::Rebalance);
    assert!(says(&job, JobState::Failed, "no space"), "{job:?}");
    nodes.add(40, DISK).await;
    assert_eq!(nodes.job(AdminRequest::Rebalance, MINUTE).await.state, JobState::Done);
    assert!(nodes.percent_used().iter().all(|used| *used < 60), "{:?}", nodes.percent_used());
    nodes.assert_complete(&mount, &rows).await;
}

#[tokio::test]
async fn a_rebalance_waits_for_a_disk_and_tells_what_it_cannot_even_out() {
    let (mut nodes, mount, _) = Nodes::with_files(2, &[], 0).await;
    nodes.add(10, DISK).await;
    nodes.add(20, 8 * DISK).await;
    for n in 0..40 {
        mount.file(&format!("f{n}"), &mount.seal().await).await;
    }
    nodes.driver.left(id(20));
    let job = nodes.job(AdminRequest::Rebalance, 10 * SECOND).await;
    assert!(says(&job, JobState::Running, "is unavailable"), "{job:?}");
    nodes.arrive(20).await;
    nodes.run(5 * SECOND).await;
    let job = nodes.latest(JobKind::Rebalance);
    assert!(says(&job, JobState::Done, "still differs by 27 percentage points"), "{job:?}");
}

#[tokio::test]
async fn a_rebalance_names_the_drained_node_that_it_waits_for() {
    let (mut nodes, mount, _) = Nodes::with_files(2, &[], 0).await;
    nodes.add(10, DISK).await;
    nodes.add(20, DISK).await;
    for n in 0..40 {
        mount.file(&format!("f{n}"), &mount.seal().await).await;
    }
    nodes.add(30, DISK).await;
    nodes.drain(2).await;
    nodes.run(3 * SECOND).await;
    assert_eq!(nodes.drain(2).await, NodeState::Drained);
    let job = nodes.job(AdminRequest::Rebalance, 10 * SECOND).await;
    assert!(says(&job, JobState::Running, "`holdfast node undrain node2`"), "{job:?}");
    nodes.update(2, Some(NodeIntent::Stay), None).await;
    nodes.run(MINUTE).await;
    let job = nodes.latest(JobKind::Rebalance);
    assert!(job.state == JobState::Done && job.done_bytes > 0, "{job:?}");
}

#[tokio::test]
async fn a_disk_with_full_partners_is_drained_onto_smaller_ones() {
    let (mut nodes, mount, rows) = Nodes::full(Redundancy::copies(2), &[10, 20], 2 * COPY).await;
    // They share a node with the disk, so each of their groups has the full partner.
    for disk in [11, 12] {
        nodes.add(disk, DISK * 3 / 4).await;
    }
    let job = nodes.job(AdminRequest::DrainDisk { disk: uuid(id(10)) }, MINUTE).await;
    assert_eq!((job.state, nodes.disks[&10].fragments()), (JobState::Done, 0), "{job:?}");
    nodes.assert_complete(&mount, &rows).await;
}

fn set_copies(copies: u8) -> AdminRequest {
    AdminRequest::SetRedundancy { volume: "v".into(), redundancy: format!("replica:{copies}") }
}

#[tokio::test]
async fn the_redundancy_of_a_full_cluster_can_be_lowered() {
    let (nodes, mount, rows) = Nodes::full(Redundancy::copies(3), &[10, 20, 30], 2 * COPY).await;
    let job = nodes.job(set_copies(2), 20 * SECOND).await;
    assert_eq!(job.state, JobState::Done, "{job:?}");
    nodes.assert_intact(&mount, &rows, 2).await;
}

#[tokio::test]
async fn a_change_of_redundancy_fails_if_it_leaves_extents_out() {
    let (nodes, _mount, rows) = Nodes::with_files(1, &[10, 20], 4).await;
    let group = nodes.driver.group(rows[0].group).expect("its group");
    let lost = vec![group.fragment(rows[0].id, rows[0].layout, 0)];
    nodes.disks[&group.slots[0].disk.0[0]].delete(lost).await.expect("deleted");
    let job = nodes.job(set_copies(2), 20 * SECOND).await;
    assert!(says(&job, JobState::Failed, "1 extents have no readable copy"), "{job:?}");
}

#[tokio::test]
async fn a_job_whose_step_fails_says_why() {
    let (nodes, ..) = Nodes::with_files(2, &[10, 20, 30], 4).await;
    let AdminAnswer::Job(_) = nodes.ask(set_copies(3)).await else { panic!("no job") };
    nodes.pass(SECOND).await;
    nodes.cluster.service.lose_reads(1_000);
    let mut jobs = Jobs::new(nodes.driver.clone(), Default::default());
    for _ in 0..15 {
        nodes.clock.advance(SECOND);
        _ = jobs.step().await;
    }
    let job = nodes.latest(JobKind::Redundancy);
    assert!(says(&job, JobState::Running, "retrying"), "{job:?}");
}
