//! Disks that are given up while they may have the only copy of some data.

use std::sync::Arc;

use namespace::{Command, Expected, ExtentRow, FEATURE_LEVEL, Journaled, Reply};
use status::admin::{AdminAnswer, AdminRequest, FileFault, JobState};
use store::FragmentStore;
use types::{FragmentId, Nanos};

use super::{MINUTE, Nodes, SECOND, id};
use crate::check::Monitor;
use crate::check::monitor::Backlog;
use crate::records::uuid;

fn fail(disk: u8) -> AdminRequest {
    AdminRequest::FailDisk { disk: uuid(id(disk)), accept_data_loss: false }
}

impl Nodes {
    pub(super) async fn assert_refused(&self, disk: u8, reason: &str) {
        let answer = self.ask(fail(disk)).await;
        assert!(matches!(&answer, AdminAnswer::Refused { why, .. } if why.contains(reason)), "{answer:?}");
    }

    async fn assert_needed(&self, disk: u8, partner: u8) {
        self.assert_refused(disk, &id(partner).to_string()).await;
    }

    /// The name of an extent's copy on a disk.
    pub(super) fn copy_on(&self, disk: u8, row: &ExtentRow) -> FragmentId {
        let group = self.driver.group(row.group).expect("its group");
        let index = group.slots.iter().position(|slot| slot.disk == id(disk)).expect("a slot");
        group.fragment(row.id, row.layout, index)
    }

    pub(super) async fn check_in_background(&self) {
        Monitor::new(Arc::clone(&self.driver)).pass(&mut Backlog::default()).await.expect("checked");
    }
}

#[tokio::test]
async fn the_last_copy_is_given_up_only_on_purpose_and_its_files_are_listed() {
    let (nodes, mount, rows) = Nodes::with_files(1, &[10, 20], 20).await;
    let on_10 = |row: &ExtentRow| nodes.driver.group(row.group).expect("its group").slots[0].disk == id(10);
    let doomed: Vec<bool> = rows.iter().map(on_10).collect();
    let expected: Vec<String> = (0..20).filter(|n| doomed[*n]).map(|n| format!("/f{n}")).collect();
    assert!(!expected.is_empty() && expected.len() < 20);
    nodes.destroy(10);
    for (accept_data_loss, state, fault) in
        [(false, JobState::Failed, FileFault::Unavailable), (true, JobState::Done, FileFault::Lost)]
    {
        let fail = AdminRequest::FailDisk { disk: uuid(id(10)), accept_data_loss };
        assert_eq!(nodes.job(fail, 3 * SECOND).await.state, state);
        let page = nodes.check(None).await;
        assert!(page.files.iter().all(|file| file.fault == fault), "{page:?}");
        assert_eq!(page.files.into_iter().filter_map(|file| file.path).collect::<Vec<_>>(), expected);
    }
    for (row, is_doomed) in rows.iter().zip(doomed) {
        assert_eq!(mount.extents.read(row, 0..9).await.is_err(), is_doomed);
    }
}

#[tokio::test]
async fn an_outdated_copy_is_not_given_up_while_the_complete_one_is_unavailable() {
    let (nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 20).await;
    nodes.driver.left(id(20));
    nodes.pass(5 * SECOND).await;
    assert_eq!(nodes.state(20), [namespace::SlotState::Absent]);
    nodes.destroy(10);
    nodes.pass(5 * SECOND).await;
    nodes.assert_needed(20, 10).await;

    nodes.arrive(20).await;
    assert_eq!(nodes.job(fail(10), 3 * SECOND).await.state, JobState::Done);
    for row in &rows {
        mount.extents.read(row, 0..9).await.expect("the outdated copy has it");
    }
}

#[tokio::test]
async fn a_disk_whose_slot_was_taken_over_is_not_given_up_while_the_rebuild_has_no_source() {
    let (mut nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 20).await;
    nodes.add(30, 64 << 20).await;
    nodes.driver.left(id(10));
    nodes.ask(AdminRequest::RemoveDisk { disk: uuid(id(10)) }).await;
    nodes.pass(10 * MINUTE + SECOND).await;
    assert_eq!((nodes.state(10), nodes.disks[&30].fragments()), (vec![], 0));
    nodes.destroy(20);
    nodes.pass(5 * SECOND).await;
    nodes.assert_needed(10, 20).await;
    nodes.arrive(10).await;
    nodes.driver.measure().await;
    nodes.assert_needed(10, 20).await;

    nodes.add(40, 64 << 20).await;
    assert_eq!(nodes.job(fail(20), 10 * SECOND).await.state, JobState::Done);
    nodes.assert_intact(&mount, &rows, 2).await;
}

#[tokio::test]
async fn a_rebuild_reports_a_corrupt_source_and_the_disk_with_the_good_copy_is_not_given_up() {
    let (mut nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 5).await;
    nodes.add(30, 64 << 20).await;
    nodes.disks[&20].rot(nodes.copy_on(20, &rows[2]), 100);
    nodes.driver.left(id(10));
    let removal = nodes.job(AdminRequest::RemoveDisk { disk: uuid(id(10)) }, SECOND).await.id;
    nodes.pass(10 * MINUTE + SECOND).await;
    nodes.run(3 * SECOND).await;
    assert_eq!((nodes.state(10), nodes.driver.damaged_copies().count), (vec![], 2));
    let removal = nodes.driver.records().jobs[&removal].report.clone();
    let says_why = removal.message.as_ref().is_some_and(|why| why.contains("only good copy"));
    assert!(removal.state.is_active() && says_why, "{removal:?}");
    let files = nodes.check(None).await.files.into_iter().map(|file| (file.path, file.fault));
    assert_eq!(Vec::from_iter(files), [(Some("/f2".into()), FileFault::Missing)]);
    nodes.assert_refused(10, "only good copy").await;
    nodes.check_in_background().await;
    nodes.assert_refused(10, "only good copy").await;

    nodes.arrive(10).await;
    nodes.run(3 * SECOND).await;
    mount.extents.read(&rows[2], 0..4096).await.expect("the disk has brought it back");
    let page = nodes.ask(AdminRequest::Check { cursor: None, extended: true, without_disk: None }).await;
    assert!(matches!(&page, AdminAnswer::Checked(page) if page.unreadable + page.degraded == 0), "{page:?}");
    nodes.check_in_background().await;
    nodes.destroy(10);
    assert_eq!(nodes.ask(fail(10)).await, AdminAnswer::Done);
}

#[tokio::test]
async fn an_absent_disk_is_forgotten_only_after_a_rebuild_that_has_copied_everything() {
    for is_corrupt in [false, true] {
        let (mut nodes, _mount, rows) = Nodes::with_files(2, &[10, 20], 5).await;
        nodes.add(30, 64 << 20).await;
        if is_corrupt {
            nodes.disks[&20].rot(nodes.copy_on(20, &rows[2]), 100);
        }
        nodes.driver.left(id(10));
        nodes.pass(10 * MINUTE + SECOND).await;
        let is_known = || nodes.driver.view().find_disk(id(10)).is_some();
        assert!(nodes.state(10).is_empty() && is_known());
        nodes.run(3 * SECOND).await;
        assert_eq!(is_known(), is_corrupt);
        let faults = Vec::from_iter(nodes.check(None).await.files.iter().map(|file| file.fault));
        assert_eq!(faults, Vec::from_iter(is_corrupt.then_some(FileFault::Missing)));
    }
}

#[tokio::test]
async fn a_copy_that_a_complete_slot_lacks_protects_only_the_disks_of_its_group() {
    let (nodes, _mount, rows) = Nodes::with_files(2, &[10, 20, 30, 40], 1).await;
    let slots = nodes.driver.group(rows[0].group).expect("its group").slots.clone();
    let [away, lacking] = [0, 1].map(|index| slots[index].disk.0[0]);
    let other = [10, 20, 30, 40].into_iter().find(|disk| ![away, lacking].contains(disk)).expect("a third");
    nodes.disks[&lacking].delete(vec![nodes.copy_on(lacking, &rows[0])]).await.expect("deleted");
    for disk in [away, other] {
        nodes.driver.left(id(disk));
        nodes.pass(5 * SECOND).await;
    }
    nodes.check_in_background().await;
    let objection = |disk| nodes.driver.fail_objection(id(disk), &Default::default()).unwrap_or_default();
    assert!(!objection(other).contains("only good copy"), "{}", objection(other));

    nodes.arrive(other).await;
    nodes.fill().await;
    nodes.assert_refused(away, "only good copy").await;
    nodes.pass(10 * MINUTE + SECOND).await;
    nodes.run(3 * SECOND).await;
    assert_eq!(nodes.state(away), []);
    nodes.assert_refused(away, "only good copy").await;
    let accept = AdminRequest::FailDisk { disk: uuid(id(away)), accept_data_loss: true };
    assert_eq!(nodes.ask(accept).await, AdminAnswer::Done);
}

#[tokio::test]
async fn the_last_copy_is_given_up_once_another_disk_works() {
    let (mut nodes, _mount, _) = Nodes::with_files(1, &[10], 1).await;
    nodes.destroy(10);
    nodes.assert_refused(10, "add a disk").await;
    nodes.add(20, 64 << 20).await;
    let accept = AdminRequest::FailDisk { disk: uuid(id(10)), accept_data_loss: true };
    assert_eq!(nodes.job(accept, 3 * SECOND).await.state, JobState::Done);
}

#[tokio::test]
async fn a_disk_is_not_given_up_if_its_partner_is_lost_during_the_job() {
    let (nodes, _mount, _) = Nodes::with_files(2, &[10, 20, 30], 20).await;
    for disk in [20, 10] {
        nodes.driver.left(id(disk));
        nodes.pass(5 * SECOND).await;
    }
    nodes.arrive(20).await;
    let AdminAnswer::Job(job) = nodes.ask(fail(10)).await else { panic!("no job") };
    nodes.destroy(30);
    nodes.run(3 * SECOND).await;
    let job = nodes.driver.records().jobs[&job.id].report.clone();
    let names_partner = job.message.as_ref().is_some_and(|why| why.contains(&id(30).to_string()));
    assert!(job.state == JobState::Failed && names_partner, "{job:?}");
}

#[tokio::test]
async fn an_extent_that_is_committed_after_the_removal_of_its_group_returns_with_its_disk() {
    let (mut nodes, mount, _) = Nodes::with_files(1, &[10], 0).await;
    let row = mount.seal().await;
    nodes.driver.raise_level(FEATURE_LEVEL).await.expect("raised");
    nodes.add(20, 64 << 20).await;
    nodes.driver.left(id(10));
    nodes.pass(10 * MINUTE + SECOND).await;
    nodes.run(10 * SECOND).await;
    assert!(nodes.driver.group(row.group).is_none(), "{:?}", nodes.groups());

    let command = mount.prepare_commit("late", &row).await;
    let commands = vec![Journaled { time: Nanos(1), expected: Expected::Success, command }];
    let reply = mount.session.call(Command::Journal { commands }).await;
    assert!(matches!(reply, Ok(Reply::Journaled { differs: None, .. })), "{reply:?}");
    let listed: Vec<_> = nodes.check(None).await.files.into_iter().filter_map(|file| file.path).collect();
    assert_eq!(listed, ["/late"]);

    nodes.arrive(10).await;
    nodes.run(10 * SECOND).await;
    nodes.assert_intact(&mount, &[row], 1).await;
}
