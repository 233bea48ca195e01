//! A bad block costs only what it held, whatever moves, and whoever leads.

use std::sync::Arc;

use extents::BadCopy;
use extents::memory::MemoryStore;
use namespace::{ExtentRow, FEATURE_LEVEL};
use status::admin::{AdminAnswer, AdminRequest, FileFault, JobState, NodeState};
use store::{Fetch, FragmentStore};
use types::{BlockSet, FragmentId};

use super::{LEN, MINUTE, Mount, Nodes, SECOND, id};
use crate::damage::findings::FINDINGS_MAX;
use crate::damage::retry::{LAST_PAUSE, Retry};
use crate::records::uuid;
use crate::{DamagedCopies, Reclaim, Repack, RepackStep, Repair, Repaired, copies};

const BLOCK: u32 = 4_096;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Bit,
    Sector,
}

impl Nodes {
    async fn current(&self, row: &ExtentRow) -> ExtentRow {
        copies::live_rows(self.driver.service(), [row.id].into_iter()).await.expect("rows")[&row.id]
    }

    fn damage(&self, disk: u8, row: &ExtentRow, block: u32, fault: Fault) -> FragmentId {
        let name = self.copy_on(disk, row);
        match fault {
            Fault::Bit => self.disks[&disk].rot(name, (block * BLOCK) as usize),
            Fault::Sector => self.disks[&disk].set_unreadable(name, BlockSet::from_iter([block])),
        }
        name
    }

    async fn readable_blocks(&self, mount: &Mount, row: &ExtentRow) -> Vec<u32> {
        let (row, mut readable) = (self.current(row).await, Vec::new());
        for block in 0..row.plain_len.div_ceil(BLOCK) {
            let read = mount.extents.read(&row, block * BLOCK..row.plain_len.min((block + 1) * BLOCK)).await;
            assert!(read.iter().flatten().all(|byte| *byte == 7), "wrong bytes in block {block}");
            readable.extend(read.is_ok().then_some(block));
        }
        readable
    }

    pub(super) async fn retry(&self) {
        Retry::new(Arc::clone(&self.driver), Arc::default()).step().await.expect("tried again");
    }

    async fn report(&self, disk: u8, row: &ExtentRow) -> Repaired {
        let bad = BadCopy { row: *row, index: self.copy_on(disk, row).index.into(), disk: id(disk) };
        let repair = Repair::new(Arc::clone(&self.driver), self.cluster.service(), Arc::default());
        repair.mend(bad).await.expect("examined")
    }

    /// Replaces the leader by one that only hears of these disks.
    async fn elect(&mut self, copies: usize, disks: &[u8]) {
        self.restart(copies).await;
        for disk in disks {
            self.arrive(*disk).await;
        }
        self.clock.advance(MINUTE);
        self.run(2 * SECOND).await;
    }

    async fn unreadable_files(&self) -> Vec<(String, FileFault, u64)> {
        let files = self.check(None).await.files.into_iter();
        files.map(|file| (file.path.unwrap_or_default(), file.fault, file.bytes)).collect()
    }
}

#[tokio::test]
async fn a_drain_carries_the_good_blocks_of_an_only_copy_over() {
    for fault in [Fault::Bit, Fault::Sector] {
        let (mut nodes, mount, rows) = Nodes::with_files(1, &[10], 3).await;
        let old = nodes.damage(10, &rows[1], 1, fault);
        nodes.add(20, 64 << 20).await;
        let job = nodes.job(AdminRequest::RemoveDisk { disk: uuid(id(10)) }, 3 * SECOND).await;
        assert_eq!(nodes.state(10), [], "the slot has moved");
        assert_eq!(nodes.readable_blocks(&mount, &rows[1]).await, [0, 2]);
        nodes.elect(1, &[10, 20]).await;
        let verdict = if fault == Fault::Bit { FileFault::Lost } else { FileFault::Missing };
        assert_eq!(nodes.unreadable_files().await, [("/f1".into(), verdict, 4_096)]);
        if fault == Fault::Bit {
            assert_eq!((job.state, nodes.disks[&10].fragments()), (JobState::Done, 0));
            continue;
        }
        assert!(job.message.as_ref().is_some_and(|why| why.contains("read errors")), "{job:?}");
        assert_eq!(nodes.drain(1).await, NodeState::Draining);
        nodes.assert_refused(10, "read errors").await;

        nodes.disks[&10].set_unreadable(old, BlockSet::EMPTY);
        nodes.retry().await;
        assert_eq!((nodes.unreadable_files().await, nodes.driver.damaged_copies().count), (vec![], 0));
        nodes.elect(1, &[10, 20]).await;
        assert_eq!(nodes.driver.records().jobs[&job.id].report.state, JobState::Done);
        assert_eq!(nodes.disks[&20].intact_blocks(old), BlockSet::whole(LEN as u32));
    }
}

#[tokio::test]
async fn copies_with_different_bad_blocks_serve_a_read_and_repair_each_other() {
    let (nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 1).await;
    nodes.damage(10, &rows[0], 0, Fault::Bit);
    nodes.damage(20, &rows[0], 2, Fault::Sector);
    assert_eq!(mount.extents.read(&rows[0], 0..LEN as u32).await, Ok(vec![7; LEN]));
    assert_eq!(nodes.report(10, &rows[0]).await, Repaired::Written);
    nodes.assert_intact(&mount, &rows, 2).await;
    assert_eq!(nodes.driver.damaged_copies(), DamagedCopies::default());
}

#[tokio::test]
async fn a_copy_is_not_replaced_by_one_that_lacks_a_block_which_it_may_have() {
    let (nodes, mount, rows) = Nodes::with_files(2, &[10, 20], 1).await;
    nodes.damage(10, &rows[0], 0, Fault::Bit);
    let name = nodes.damage(10, &rows[0], 1, Fault::Sector);
    nodes.damage(20, &rows[0], 1, Fault::Bit);
    assert_eq!(nodes.report(10, &rows[0]).await, Repaired::NoSource);
    assert_eq!(nodes.readable_blocks(&mount, &rows[0]).await, [0, 2]);
    nodes.disks[&10].set_unreadable(name, BlockSet::EMPTY);
    nodes.retry().await;
    nodes.assert_intact(&mount, &rows, 2).await;
}

#[tokio::test]
async fn a_skipped_copy_keeps_both_old_disks_under_any_leader_and_is_retried() {
    for fault in [Fault::Bit, Fault::Sector] {
        let (mut nodes, _mount, rows) = Nodes::with_files(2, &[10, 20], 5).await;
        nodes.add(30, 64 << 20).await;
        let name = nodes.damage(20, &rows[2], 1, fault);
        nodes.driver.left(id(10));
        nodes.pass(10 * MINUTE + SECOND).await;
        nodes.run(3 * SECOND).await;
        assert!(nodes.is_whole() && nodes.state(10).is_empty());

        nodes.elect(2, &[20, 30]).await;
        assert_eq!(nodes.driver.damaged_copies(), DamagedCopies { count: 2, fewest: Some((0, 2)) });
        assert_eq!(nodes.unreadable_files().await, [("/f2".into(), FileFault::Missing, 4_096)]);
        nodes.assert_refused(10, "only good copy").await;
        if fault == Fault::Sector {
            nodes.assert_refused(20, "read errors").await;
            nodes.disks[&20].set_unreadable(name, BlockSet::EMPTY);
        } else {
            nodes.arrive(10).await;
        }
        nodes.retry().await;
        assert_eq!(
            (nodes.unreadable_files().await, nodes.driver.damaged_copies().count),
            (vec![], 0),
            "{fault:?}"
        );
        assert_eq!(crate::verify::extent(&nodes.driver.snapshot(), &rows[2]).await, []);
    }
}

#[tokio::test]
async fn the_only_good_copy_keeps_its_disk_and_its_node_until_the_other_is_repaired() {
    let (nodes, _mount, rows) = Nodes::with_files(2, &[10, 20], 1).await;
    nodes.damage(10, &rows[0], 1, Fault::Bit);
    nodes.disks[&10].set_longest(1);
    let bad = BadCopy { row: rows[0], index: nodes.copy_on(10, &rows[0]).index.into(), disk: id(10) };
    let repair = Repair::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
    repair.mend(bad).await.expect_err("the disk is full");
    assert_eq!(nodes.driver.damaged_copies(), DamagedCopies { count: 1, fewest: Some((1, 2)) });
    nodes.assert_refused(20, "only good copy").await;
    assert_eq!(nodes.drain(2).await, NodeState::Draining);

    nodes.disks[&10].set_longest(u32::MAX);
    nodes.retry().await;
    nodes.run(SECOND).await;
    assert_eq!(nodes.drain(2).await, NodeState::Drained);
}

#[tokio::test]
async fn a_new_leader_keeps_the_disk_for_a_copy_that_only_a_check_has_missed() {
    let (mut nodes, _mount, rows) = Nodes::with_files(2, &[10, 20], 1).await;
    nodes.add(30, 64 << 20).await;
    nodes.disks[&20].delete(vec![nodes.copy_on(20, &rows[0])]).await.expect("deleted");
    nodes.driver.left(id(10));
    nodes.pass(5 * SECOND).await;
    nodes.check_in_background().await;
    nodes.elect(2, &[20, 30]).await;
    nodes.pass(11 * MINUTE).await;
    nodes.run(3 * SECOND).await;
    assert_eq!(nodes.state(10), []);
    nodes.assert_refused(10, "only good copy").await;

    nodes.arrive(10).await;
    nodes.run(3 * SECOND).await;
    nodes.check_in_background().await;
    assert!(nodes.driver.records().missing.is_empty());
}

#[tokio::test]
async fn a_disk_with_unread_headers_stays_while_data_is_missing_and_supplies_it_once_retired() {
    let (mut nodes, _mount, rows) = Nodes::with_files(1, &[10], 2).await;
    let (name, disk) = (nodes.copy_on(10, &rows[1]), Arc::clone(&nodes.disks[&10]));
    let (hidden, stored_len) = (Arc::new(MemoryStore::new(64 << 20)), rows[1].stored_len);
    let fetch = |epoch| Fetch { id: name, epoch, from: name, stored_len, content_crc: None, replaces: false };
    let epoch = nodes.driver.group(name.group).expect("a group").epoch;
    Arc::clone(&hidden).fetch(fetch(epoch), disk.clone()).await.expect("copied");
    disk.delete(vec![name]).await.expect("deleted");
    disk.set_unread_headers(true);
    nodes.elect(1, &[10]).await;
    nodes.add(20, 64 << 20).await;
    let job = nodes.job(AdminRequest::RemoveDisk { disk: uuid(id(10)) }, 3 * SECOND).await;
    assert!(job.message.as_ref().is_some_and(|why| why.contains("restart its agent")), "{job:?}");
    nodes.check_in_background().await;
    nodes.assert_refused(10, "restart its agent").await;
    assert_eq!(nodes.unreadable_files().await, [("/f1".into(), FileFault::Missing, LEN as u64)]);

    nodes.ask(AdminRequest::FailDisk { disk: uuid(id(10)), accept_data_loss: true }).await;
    nodes.run(3 * SECOND).await;
    assert_eq!(nodes.unreadable_files().await, [("/f1".into(), FileFault::Lost, LEN as u64)]);
    let epoch = nodes.driver.group(name.group).expect("a group").epoch;
    disk.fetch(fetch(epoch), hidden).await.expect("copied back");
    nodes.arrive(10).await;
    assert_eq!(nodes.unreadable_files().await, [("/f1".into(), FileFault::Missing, LEN as u64)]);
    assert_eq!(nodes.report(20, &rows[1]).await, Repaired::Written);
    assert_eq!(nodes.unreadable_files().await, []);
}

#[tokio::test]
async fn a_change_of_redundancy_gives_the_good_blocks_their_new_copies() {
    let (nodes, mount, rows) = Nodes::with_files(1, &[10, 20, 30], 1).await;
    let disk = nodes.driver.group(rows[0].group).expect("its group").slots[0].disk.0[0];
    nodes.damage(disk, &rows[0], 0, Fault::Bit);
    let change = AdminRequest::SetRedundancy { volume: "v".into(), redundancy: "replica:3".into() };
    assert_eq!(nodes.job(change, MINUTE).await.state, JobState::Done);
    nodes.destroy(disk);
    nodes.pass(5 * SECOND).await;
    let row = nodes.current(&rows[0]).await;
    assert_eq!(mount.extents.read(&row, BLOCK..LEN as u32).await, Ok(vec![7; LEN - BLOCK as usize]));
    assert_eq!(nodes.disks.values().map(|disk| disk.fragments()).collect::<Vec<_>>(), [1; 3]);
}

#[tokio::test]
async fn a_bad_block_in_a_carrier_costs_one_file_and_goes_with_it() {
    let (mut nodes, mount, _) = Nodes::with_files(1, &[10], 0).await;
    nodes.driver.raise_level(FEATURE_LEVEL).await.expect("raised");
    for number in 0..20 {
        let row = mount.extents.seal(&[7; 128 << 10]).await.expect("sealed");
        mount.file(&format!("f{number}"), &row).await;
    }
    let repack = async |nodes: &Nodes| {
        nodes.clock.advance(MINUTE);
        let mut repack = Repack::new(Arc::clone(&nodes.driver), Arc::default());
        while repack.step().await.expect("a step") != RepackStep::Idle {}
        let reclaim = Reclaim::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
        while reclaim.step().await.expect("a step") > 0 {}
        let group = nodes.driver.snapshot()[0].id;
        let [carrier] = nodes.disks[&10].list(group, None, 9).await.expect("listed")[..] else {
            panic!("the files are not in one carrier")
        };
        copies::live_rows(nodes.driver.service(), [carrier.id.extent].into_iter()).await.expect("rows")
            [&carrier.id.extent]
    };
    let carrier = repack(&nodes).await;
    // Each file has three pages, of which it uses 808 bytes in the last.
    nodes.damage(10, &carrier, 3 * 7 + 2, Fault::Sector);
    assert_eq!(nodes.report(10, &carrier).await, Repaired::NoSource);
    nodes.elect(1, &[10]).await;
    let [(path, FileFault::Missing, 808)] = &nodes.unreadable_files().await[..] else {
        panic!("{:?}", nodes.unreadable_files().await)
    };
    assert_eq!(repack(&nodes).await, carrier, "the block is in use");

    mount.remove(&nodes.cluster, &path[1..]).await;
    assert_eq!(nodes.unreadable_files().await, []);
    assert_eq!(repack(&nodes).await.stored_len, 19 * 3 * BLOCK);
    nodes.retry().await;
    assert_eq!(nodes.driver.damaged_copies(), DamagedCopies::default());
}

#[tokio::test]
async fn more_damage_than_can_be_recorded_is_still_carried_over_and_admitted() {
    let (mut nodes, mount, rows) = Nodes::with_files(1, &[10], FINDINGS_MAX + 1).await;
    rows.iter().for_each(|row| _ = nodes.damage(10, row, 1, Fault::Bit));
    nodes.add(20, 64 << 20).await;
    let job = nodes.job(AdminRequest::DrainDisk { disk: uuid(id(10)) }, 3 * SECOND).await;
    assert_eq!(job.state, JobState::Done);
    for row in &rows {
        assert_eq!(nodes.readable_blocks(&mount, row).await, [0, 2]);
    }
    assert!(nodes.check(None).await.skipped.concat().contains("damaged copies"));
}

#[tokio::test]
async fn a_bad_sector_is_read_ever_more_rarely() {
    let (nodes, _mount, rows) = Nodes::with_files(1, &[10], 1).await;
    nodes.damage(10, &rows[0], 1, Fault::Sector);
    assert_eq!(nodes.report(10, &rows[0]).await, Repaired::NoSource);
    let (reads, mut attempts) = (Arc::new(parking_lot::Mutex::new(0)), Vec::new());
    let counted = Arc::clone(&reads);
    nodes.disks[&10].before_reads(move |_| {
        *counted.lock() += 1;
        Box::pin(std::future::ready(()))
    });
    let mut retry = Retry::new(Arc::clone(&nodes.driver), Arc::default());
    for second in 0..3 * LAST_PAUSE.as_secs() {
        retry.step().await.expect("a step");
        attempts.extend((std::mem::take(&mut *reads.lock()) > 0).then_some(second));
        nodes.clock.advance(SECOND);
    }
    assert_eq!(attempts, [0, 2, 6, 14, 30, 62, 126, 254, 510, 1_022, 1_622]);
    let answer = nodes.ask(AdminRequest::Check { cursor: None, extended: true, without_disk: None }).await;
    assert!(matches!(answer, AdminAnswer::Checked(page) if page.unreadable == 1));
}
