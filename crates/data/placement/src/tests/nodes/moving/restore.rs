//! The search for data that has moved since a restored backup was taken.

use std::sync::Arc;

use namespace::{Command, ExtentRow, Reply};
use status::admin::{AdminAnswer, AdminRequest, JobKind, JobState, NodeState};
use store::{FragmentStore, Recode};
use types::{Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, Nanos, Redundancy, VolumeId};

use super::full::{COPY, DISK, says};
use super::{LEN, MINUTE, Mount, Nodes, SECOND, id};
use crate::copies;
use crate::presence::Successors;
use crate::records::{Goal, uuid};
use crate::recovery::Recovery;
use crate::stats::{Counts, PlacementStats};
use crate::tests::put;
use crate::view::DiskView;

impl Nodes {
    /// Small disks with 20 files.
    async fn with_small_disks(copies: usize, disks: &[u8]) -> (Nodes, Mount, Vec<ExtentRow>) {
        let (mut nodes, mount, mut rows) = Nodes::with_files(copies, &[], 0).await;
        for disk in disks {
            nodes.add(*disk, DISK).await;
        }
        for n in 0..20 {
            rows.push(mount.seal().await);
            mount.file(&format!("f{n}"), &rows[n]).await;
        }
        (nodes, mount, rows)
    }

    /// A restored cluster whose files have moved to disk 30, which is absent.
    async fn with_search_for_an_absent_disk() -> (Nodes, Mount, Vec<ExtentRow>) {
        let (mut nodes, mount, rows) = Nodes::with_small_disks(2, &[10, 20]).await;
        nodes.add(30, DISK).await;
        nodes.move_unrecorded(&rows, &[30], 1).await;
        nodes.driver.left(id(30));
        nodes.mark_restored();
        nodes.run(20 * SECOND).await;
        (nodes, mount, rows)
    }

    /// Moves the extents to a group of these disks that the rows do not know, as a job after the backup has done.
    async fn move_unrecorded(&self, rows: &[ExtentRow], disks: &[u8], needed: u8) {
        for row in rows {
            let sources =
                copies::sources_in(&self.driver.group(row.group).expect("its group"), row.id, row.layout);
            for (disk, index) in disks.iter().zip(0..) {
                let kind = FragmentKind::needing(needed);
                let id = FragmentId { group: GroupId(77), extent: row.id, layout: LayoutId(5), index, kind };
                let (stored_len, content_crc) = (row.stored_len, Some(row.content_crc));
                let recode = Recode { id, epoch: Epoch(1), stored_len, content_crc, replaces: false };
                Arc::clone(&self.disks[disk]).recode(recode, sources.clone()).await.expect("moved");
            }
            for (store, id) in sources {
                store.delete(vec![id]).await.expect("deleted");
            }
        }
    }

    /// Fills all disks up to `left` bytes with fragments that no task deletes.
    async fn crowd(&self, row: &ExtentRow, left: u64) {
        for disk in self.disks.values() {
            for counter in 0..disk.space().free.saturating_sub(left) / (8 << 10) {
                let extent = ExtentId { volume: VolumeId(9_999), counter, ..row.id };
                let id = FragmentId { extent, ..crate::tests::fragment(GroupId(78), row) };
                let (put, data) = put(id, Epoch(1), &[1; 100]);
                disk.put(put, data).await.expect("stored");
            }
        }
    }

    /// Runs only the task that searches, once per second.
    async fn search(&self, recovery: &mut Recovery, seconds: u32) {
        for _ in 0..seconds {
            self.driver.measure().await;
            self.pass(SECOND).await;
            recovery.step().await.expect("a step");
        }
    }

    fn mark_restored(&self) {
        let restored =
            Command::Restored { epoch: Epoch(1), sessions: Vec::new(), keep_until: Nanos(i64::MAX) };
        assert_eq!(self.cluster.service.run(restored), Reply::Done);
    }
}

#[tokio::test]
async fn on_full_disks_data_returns_in_the_redundancy_in_which_it_was_found() {
    let (mut nodes, mount, rows) = Nodes::with_small_disks(3, &[10, 20, 30]).await;
    nodes.move_unrecorded(&rows, &[10, 20, 30], 2).await;
    nodes.crowd(&rows[0], COPY).await;
    nodes.mark_restored();
    nodes.run(10 * SECOND).await;
    let job = nodes.latest(JobKind::Restore);
    assert!(says(&job, JobState::Done, "searched 3 disks;"), "{job:?}");
    assert_eq!(nodes.assert_complete(&mount, &rows).await, [Redundancy::coded(2, 1).expect("a code"); 20]);
    assert!(nodes.bad.try_recv().is_err(), "no disk is blamed");
}

#[tokio::test]
async fn without_any_space_the_search_waits_and_uses_new_disks() {
    let (mut nodes, mount, rows) = Nodes::with_small_disks(2, &[10, 20]).await;
    nodes.move_unrecorded(&rows, &[10, 20], 1).await;
    nodes.crowd(&rows[0], 0).await;
    nodes.mark_restored();
    nodes.run(20 * SECOND).await;
    let job = nodes.latest(JobKind::Restore);
    assert!(
        says(&job, JobState::Running, &format!("no space for about {}", types::ByteSize(20 * LEN as u64))),
        "{job:?}"
    );
    assert!(nodes.bad.try_recv().is_err(), "no disk is blamed");

    // A canceled search is taken up again after a day.
    assert!(matches!(
        nodes.ask(AdminRequest::CancelJob { id: job.id, expected: None }).await,
        AdminAnswer::Job(_)
    ));
    nodes.run(5 * SECOND).await;
    assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Canceled);
    nodes.clock.advance(24 * 60 * MINUTE);
    nodes.add(30, DISK).await;
    nodes.add(40, DISK).await;
    nodes.run(10 * SECOND).await;
    assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Done);
    assert_eq!(nodes.assert_complete(&mount, &rows).await, [Redundancy::copies(2); 20]);
}

#[tokio::test]
async fn the_search_waits_for_a_disk_only_while_that_may_hold_missing_data() {
    for (has_moved, returns) in [(false, false), (true, true), (true, false)] {
        let (mut nodes, mount, rows) = Nodes::with_small_disks(2, &[10, 20]).await;
        nodes.add(30, DISK).await;
        nodes.move_unrecorded(if has_moved { &rows } else { &[] }, &[30], 1).await;
        nodes.driver.left(id(30));
        nodes.mark_restored();
        nodes.run(20 * SECOND).await;
        let job = nodes.latest(JobKind::Restore);
        if !has_moved {
            assert!(says(&job, JobState::Done, "searched 2 disks and skipped 1 unavailable disk"), "{job:?}");
            continue;
        }
        assert!(says(&job, JobState::Running, "is unavailable and may hold 20 extents"), "{job:?}");
        let disk = uuid(id(30));
        let fail = |accept_data_loss| AdminRequest::FailDisk { disk, accept_data_loss };
        let answer = nodes.ask(fail(false)).await;
        assert!(
            matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains("the job `restore`")),
            "{answer:?}"
        );
        assert!(matches!(nodes.ask(AdminRequest::RemoveDisk { disk }).await, AdminAnswer::Job(_)));
        nodes.run(10 * SECOND).await;
        let removal = nodes.latest(JobKind::Remove);
        assert!(says(&removal, JobState::Running, "the job `restore` has not finished"), "{removal:?}");
        assert!(!nodes.driver.view().disks.iter().any(|disk| disk.is_retired), "the last copies are retired");
        match returns {
            true => nodes.arrive(30).await,
            false => assert!(matches!(nodes.ask(fail(true)).await, AdminAnswer::Done)),
        }
        nodes.run(10 * SECOND).await;
        assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Done);
        if returns {
            nodes.assert_complete(&mount, &rows).await;
        }
    }
}

#[tokio::test]
async fn the_search_waits_for_a_disk_beyond_the_timeout_of_absent_disks() {
    let (nodes, mount, rows) = Nodes::with_search_for_an_absent_disk().await;
    nodes.clock.advance(11 * MINUTE);
    nodes.run(20 * SECOND).await;
    let is_replaced = |disk: &DiskView| disk.slots == 0 && disk.successors == Successors::Any;
    assert!(nodes.driver.view().disks.iter().any(is_replaced), "the timeout has not passed");
    let job = nodes.latest(JobKind::Restore);
    assert!(says(&job, JobState::Running, "is unavailable and may hold 20 extents"), "{job:?}");

    nodes.arrive(30).await;
    nodes.run(10 * SECOND).await;
    assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Done);
    nodes.assert_complete(&mount, &rows).await;
}

#[tokio::test]
async fn a_job_that_fails_a_disk_does_not_retire_it_during_a_search() {
    let (nodes, _mount, _) = Nodes::with_search_for_an_absent_disk().await;

    // `disk fail` is refused now, but its job may have started between two searches.
    let goal = Goal::Fail { disk: uuid(id(30)), accept_data_loss: false };
    let changing = nodes.driver.lock_changes().await;
    nodes.driver.start_job(goal, id(30).to_string(), 0, ("admin", "started".into())).await.expect("a job");
    drop(changing);
    nodes.run(10 * SECOND).await;
    let job = nodes.latest(JobKind::Fail);
    assert!(says(&job, JobState::Failed, "the job `restore` has not finished"), "{job:?}");
    assert!(!nodes.driver.view().disks.iter().any(|disk| disk.is_retired), "the last copies are retired");
}

#[tokio::test]
async fn a_canceled_search_can_be_resumed() {
    let (nodes, mount, rows) = Nodes::with_search_for_an_absent_disk().await;
    let job = nodes.latest(JobKind::Restore).id;
    nodes.ask(AdminRequest::CancelJob { id: job, expected: None }).await;
    let answer = nodes.ask(AdminRequest::FailDisk { disk: uuid(id(30)), accept_data_loss: false }).await;
    let advice = format!("`holdfast job resume {job}`");
    assert!(matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains(&advice)), "{answer:?}");

    nodes.arrive(30).await;
    assert!(matches!(nodes.ask(AdminRequest::ResumeJob { id: job }).await, AdminAnswer::Job(_)));
    nodes.run(10 * SECOND).await;
    assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Done);
    nodes.assert_complete(&mount, &rows).await;
    assert!(matches!(nodes.ask(AdminRequest::ResumeJob { id: job }).await, AdminAnswer::Refused { .. }));
}

#[tokio::test]
async fn data_that_is_still_sought_is_neither_denied_nor_called_lost() {
    let (mut nodes, mount, rows) = Nodes::with_small_disks(1, &[10]).await;
    nodes.add(20, DISK).await;
    nodes.add(30, DISK).await;
    nodes.move_unrecorded(&rows, &[30], 1).await;
    nodes.driver.left(id(10));
    nodes.driver.left(id(30));
    nodes.mark_restored();
    nodes.run(20 * SECOND).await;
    assert!(nodes.driver.view().disks.iter().any(|disk| disk.id == id(30) && disk.slots == 0));
    assert!(nodes.driver.report().nodes.iter().all(|node| node.has_data));

    nodes.ask(AdminRequest::FailDisk { disk: uuid(id(10)), accept_data_loss: true }).await;
    nodes.run(10 * SECOND).await;
    let job = nodes.latest(JobKind::Fail);
    assert!(says(&job, JobState::Done, "may still find them"), "{job:?}");
    nodes.arrive(30).await;
    nodes.run(10 * SECOND).await;
    nodes.assert_complete(&mount, &rows).await;
}

#[tokio::test]
async fn a_waiting_search_examines_no_fragment_twice() {
    for files in [10, 100] {
        let (mut nodes, mount, rows) = Nodes::with_files(2, &[10, 20], files).await;
        nodes.add(30, DISK).await;
        nodes.move_unrecorded(&rows[..1], &[30], 1).await;
        nodes.driver.left(id(30));
        nodes.mark_restored();
        let stats = Arc::<PlacementStats>::default();
        let mut recovery = Recovery::new(Arc::clone(&nodes.driver), Arc::clone(&stats));
        nodes.search(&mut recovery, 30).await;
        let job = nodes.latest(JobKind::Restore);
        assert!(says(&job, JobState::Running, "is unavailable and may hold 1 extent"), "{job:?}");
        let copies = 2 * (files as u64 - 1);
        assert_eq!(stats.counts().listed, copies);

        nodes.arrive(30).await;
        nodes.search(&mut recovery, 3).await;
        assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Done);
        assert_eq!(stats.counts().listed, copies + 1, "only the disk that has returned");
        nodes.assert_complete(&mount, &rows).await;
    }
}

#[tokio::test]
async fn each_stray_is_looked_up_once() {
    for files in [10, 100] {
        let (mut nodes, _mount, rows) = Nodes::with_files(1, &[10], files).await;
        nodes.add(20, 1 << 30).await;
        nodes.move_unrecorded(&rows, &[20], 1).await;
        nodes.mark_restored();
        let stats = Arc::<PlacementStats>::default();
        let mut recovery = Recovery::new(Arc::clone(&nodes.driver), Arc::clone(&stats));
        nodes.search(&mut recovery, 3).await;
        assert_eq!(nodes.latest(JobKind::Restore).state, JobState::Done);
        let Counts { listed, recovered_bytes, .. } = stats.counts();
        assert_eq!((listed, recovered_bytes), (files as u64, (files * LEN) as u64));
    }
}

#[tokio::test]
async fn data_on_disks_that_the_backup_does_not_know_returns_when_they_do() {
    let (mut nodes, mount, rows) = Nodes::with_small_disks(2, &[10, 20]).await;
    nodes.move_unrecorded(&rows, &[10], 1).await;
    let late = Arc::new(nodes.disks[&10].duplicate());
    let strays = late.list(GroupId(77), None, 100).await.expect("listed");
    nodes.disks[&10].delete(strays.into_iter().map(|stray| stray.id).collect()).await.expect("deleted");
    nodes.crowd(&rows[0], 0).await;
    nodes.mark_restored();
    nodes.run(5 * SECOND).await;
    let first = nodes.latest(JobKind::Restore);
    assert!(
        says(&first, JobState::Done, "until every disk that was added after the backup is online"),
        "{first:?}"
    );

    nodes.disks.insert(30, late);
    nodes.arrive(30).await;
    nodes.add(40, DISK).await;
    nodes.run(10 * SECOND).await;
    let second = nodes.latest(JobKind::Restore);
    assert!(second.id > first.id && second.state == JobState::Done, "{second:?}");
    assert_eq!(nodes.assert_complete(&mount, &rows).await, [Redundancy::copies(2); 20]);
}

#[tokio::test]
async fn a_drain_does_not_wait_for_newer_fragments_whose_group_number_is_used_again() {
    let (mut nodes, _mount, rows) = Nodes::with_files(1, &[10], 1).await;
    let next = GroupId(rows[0].group.0 + 1);
    let extent = ExtentId { volume: VolumeId(9_999), ..rows[0].id };
    let (put, data) =
        put(FragmentId { extent, ..crate::tests::fragment(next, &rows[0]) }, Epoch(1), &[1; 100]);
    nodes.disks[&10].put(put, data).await.expect("stored");
    nodes.restart(1).await;
    nodes.arrive_all().await;
    nodes.run(2 * SECOND).await;

    nodes.add(20, DISK).await;
    nodes.run(2 * SECOND).await;
    assert_eq!(nodes.driver.group(next).expect("a new group").slots[0].disk, id(20));
    nodes.drain(1).await;
    nodes.run(10 * SECOND).await;
    assert_eq!(nodes.update(1, None, None).await, (NodeState::Drained, None));
    assert_eq!(nodes.disks[&10].fragments(), 1, "the newer fragment is kept");
}
