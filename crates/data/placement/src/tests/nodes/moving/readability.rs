//! The check names the files and snapshots that cannot be read, and knows when their data may return.

use std::sync::Arc;

use extents::BadCopy;
use namespace::{
    BackupChange, Command, ExtentRow, PlacementChange, Reply, Segment, SnapshotChange, SnapshotId,
};
use status::admin::{AdminAnswer, AdminRequest, CheckPage, FileFault, JobState};
use status::damage::DamagedBackup;
use store::FragmentStore;
use types::{Epoch, Ino, Nanos, VolumeId, VolumeOptions};

use super::{Mount, Nodes, SECOND, id};
use crate::check::monitor::Backlog;
use crate::check::{Monitor, Monitoring};
use crate::records::uuid;
use crate::tests::CRED;
use crate::{Repair, Repaired, Scan, Scrub, ScrubState, Scrubbed};

impl Nodes {
    /// The lists of all pages of a check.
    pub(super) async fn check(&self, without: Option<u8>) -> CheckPage {
        let (mut all, mut cursor, without_disk) =
            (CheckPage::default(), None, without.map(|disk| uuid(id(disk))));
        loop {
            let answer = self.ask(AdminRequest::Check { cursor, extended: true, without_disk }).await;
            let AdminAnswer::Checked(page) = answer else { panic!("{answer:?}") };
            all.files.extend(page.files);
            all.snapshots.extend(page.snapshots);
            all.backups.extend(page.backups);
            all.may_return.extend(page.may_return);
            all.skipped.extend(page.skipped);
            cursor = page.next;
            if cursor.is_none() {
                return all;
            }
        }
    }

    fn change_snapshots(&self, change: SnapshotChange) -> Reply {
        let reply = self.cluster.service.run(Command::Snapshot(change));
        assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
        reply
    }

    fn snapshot_as(&self, name: &str) {
        self.change_snapshots(SnapshotChange::Create {
            name: name.into(),
            volumes: vec![(self.cluster.volume, true)],
        });
    }

    fn clone_as(&self, name: &str, number: u64, copies: u8) -> VolumeId {
        let (source, options) =
            (SnapshotId { volume: self.cluster.volume, number }, VolumeOptions::with_copies(Some(copies)));
        let reply = self.change_snapshots(SnapshotChange::Clone {
            source,
            name: name.into(),
            limit: 1 << 40,
            options,
        });
        let Reply::Volume(clone) = reply else { panic!("{reply:?}") };
        clone
    }

    /// Deletes the first copy of an extent behind the cluster's back.
    async fn drop_copy(&self, row: &ExtentRow) -> BadCopy {
        let group = self.driver.group(row.group).expect("its group");
        let disk = group.slots[0].disk;
        self.disks[&disk.0[0]].delete(vec![group.fragment(row.id, row.layout, 0)]).await.expect("deleted");
        BadCopy { row: *row, index: 0, disk }
    }

    async fn faults(&self, without: Option<u8>) -> Vec<FileFault> {
        self.check(without).await.files.iter().map(|file| file.fault).collect()
    }
}

/// Each file as `VOLUME[@FIRST-LAST] PATH`, sorted.
fn named(page: &CheckPage) -> Vec<String> {
    let name = |file: &status::admin::FaultyFile| {
        let range = file.snapshots.as_ref().map(|range| format!("@{}-{}", range.first, range.last));
        format!("{}{} {}", file.volume, range.unwrap_or_default(), file.path.as_deref().unwrap_or("(open)"))
    };
    let mut names: Vec<String> = page.files.iter().map(name).collect();
    names.sort();
    names
}

/// A cluster of one disk. `f0` is in the snapshots `a` and `b`, `f1` in `a` to `c` and open but unlinked, and `f2` everywhere.
async fn with_snapshots() -> (Nodes, Mount, Vec<ExtentRow>) {
    let (nodes, mount, rows) = Nodes::with_files(1, &[10], 3).await;
    nodes.snapshot_as("a");
    nodes.snapshot_as("b");
    mount.remove(&nodes.cluster, "f0").await;
    nodes.snapshot_as("c");
    let unlink = Command::Unlink { parent: Ino::ROOT, name: "f1".into(), pinned: true, cred: CRED };
    mount.session.call(unlink).await.expect("unlinked");
    nodes.snapshot_as("d");
    (nodes, mount, rows)
}

#[tokio::test]
async fn snapshots_clones_the_trash_and_open_files_are_named() {
    let (nodes, _mount, rows) = with_snapshots().await;
    nodes.clone_as("early", 1, 1);
    nodes.clone_as("late", 4, 1);
    let trashed = nodes.clone_as("old", 3, 1);
    nodes.change_snapshots(SnapshotChange::Trash { volume: trashed, seconds: 1_000 });
    assert_eq!(nodes.check(None).await, CheckPage::default());

    nodes.drop_copy(&rows[0]).await;
    let page = nodes.check(None).await;
    assert_eq!(named(&page), ["early /f0", "v@a-b /f0"]);
    let damaged: Vec<_> = page.snapshots.iter().map(|one| (one.name.as_str(), one.fault)).collect();
    assert_eq!(damaged, [("a", FileFault::Lost), ("b", FileFault::Lost)]);

    let answer = nodes.ask(AdminRequest::Check { cursor: None, extended: false, without_disk: None }).await;
    let AdminAnswer::Checked(old) = answer else { panic!("{answer:?}") };
    assert_eq!(named(&old), ["early /f0", "v@b /f0"], "an old command must not blame the present");

    nodes.drop_copy(&rows[1]).await;
    nodes.change_snapshots(SnapshotChange::Delete(SnapshotId { volume: nodes.cluster.volume, number: 1 }));
    let in_trash = format!("old~{trashed} /f1");
    assert_eq!(
        named(&nodes.check(None).await),
        ["early /f0", "early /f1", &in_trash, "v (open)", "v@b-b /f0", "v@b-c /f1"]
    );
}

#[tokio::test]
async fn a_long_list_is_paged_without_gaps_or_repeats() {
    let (nodes, _mount, _) = Nodes::with_files(1, &[10], 50).await;
    nodes.snapshot_as("a");
    nodes.destroy(10);
    let first = nodes.ask(AdminRequest::Check { cursor: None, extended: true, without_disk: None }).await;
    assert!(matches!(first, AdminAnswer::Checked(CheckPage { next: Some(_), .. })));
    let mut expected: Vec<String> =
        (0..50).flat_map(|n| [format!("v /f{n}"), format!("v@a-a /f{n}")]).collect();
    expected.sort();
    assert_eq!(named(&nodes.check(None).await), expected);
}

#[tokio::test]
async fn the_loss_of_a_disk_is_predicted_as_it_turns_out() {
    let (mut nodes, _mount, _) = with_snapshots().await;
    nodes.add(20, 64 << 20).await;
    nodes.run(SECOND).await;
    assert_eq!(nodes.faults(Some(10)).await, [], "a disk that works is copied first");
    nodes.destroy(10);
    assert_eq!(nodes.faults(None).await, [FileFault::Unavailable; 5]);
    let predicted = nodes.check(Some(10)).await;
    assert_eq!(nodes.faults(Some(10)).await, [FileFault::Lost; 5]);
    let fail = AdminRequest::FailDisk { disk: uuid(id(10)), accept_data_loss: true };
    assert_eq!(nodes.job(fail, 3 * SECOND).await.state, JobState::Done);
    assert_eq!(nodes.check(None).await, predicted);
}

#[tokio::test]
async fn data_is_not_lost_while_it_may_return_and_no_disk_is_blamed() {
    let (mut nodes, _mount, rows) = Nodes::with_files(1, &[10], 1).await;
    nodes.add(20, 64 << 20).await;
    let bad = nodes.drop_copy(&rows[0]).await;
    assert_eq!(nodes.faults(None).await, [FileFault::Missing], "the new disk was not searched");
    nodes.run(SECOND).await;
    assert_eq!(nodes.faults(None).await, [FileFault::Lost]);

    nodes.driver.left(id(20));
    assert!(nodes.check(None).await.may_return.concat().contains(&id(20).to_string()));
    nodes.arrive(20).await;
    nodes.run(SECOND).await;

    let restored = Command::Restored { epoch: Epoch(1), sessions: Vec::new(), keep_until: Nanos(i64::MAX) };
    assert_eq!(nodes.cluster.service.run(restored), Reply::Done);
    nodes.restart(1).await;
    nodes.arrive_all().await;
    crate::StrayFragments::new(Arc::clone(&nodes.driver), Arc::default()).round().await.expect("cleaned");
    assert_eq!(nodes.faults(None).await, [FileFault::Missing], "the job has not run");
    nodes.run(10 * SECOND).await;
    assert_eq!(nodes.faults(None).await, [FileFault::Lost]);
    let repair = Repair::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
    assert_eq!(repair.mend(bad).await, Ok(Repaired::Absent));

    nodes.driver.offload().is_configured = true;
    assert_eq!(nodes.faults(None).await, [FileFault::Missing], "the bucket is not reconciled");
}

#[tokio::test]
async fn the_monitor_follows_the_disks_and_spares_idle_volumes() {
    let (nodes, _mount, rows) = with_snapshots().await;
    let clone = nodes.clone_as("copy", 1, 2);
    let (monitor, mut backlog) = (Monitor::new(Arc::clone(&nodes.driver)), Backlog::default());
    assert!(monitor.report().gap().is_some());
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!((monitor.report().gap(), monitor.report().fault()), (None, None));
    let stored = monitor.stored(clone).expect("checked");
    assert_eq!((stored.fewest_copies, stored.wanted_copies, stored.is_below_policy), (Some(1), 2, true));
    assert_eq!(nodes.cluster.service.run(Command::DeleteVolume { volume: clone }), Reply::Done);
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!(monitor.pass(&mut backlog).await, Ok(0));

    // A read misses the copy, and nothing else changes.
    let repair = Repair::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
    assert_eq!(repair.mend(nodes.drop_copy(&rows[0]).await).await, Ok(Repaired::Absent));
    monitor.pass(&mut backlog).await.expect("checked");
    let report = monitor.report();
    assert_eq!((report.lost_files, report.damaged_snapshots), (0, 2));
    assert_eq!(report.volumes[0].to_string(), "data of 2 snapshots (a, b) of volume v is lost");

    nodes.destroy(10);
    assert!(!monitor.report().is_current);
    monitor.pass(&mut backlog).await.expect("checked");
    let report = monitor.report();
    assert_eq!((report.is_current, report.unavailable_files, report.damaged_snapshots), (true, 2, 4));
    nodes.disks[&10].set_broken(false);
    nodes.arrive(10).await;
    assert_eq!(monitor.report().unavailable_files, 0, "the disk is back");
}

#[tokio::test]
async fn an_unreadable_group_names_its_volumes_only_after_a_check() {
    let (nodes, mount, _) = Nodes::with_files(1, &[10], 0).await;
    let (monitor, mut backlog) = (Monitor::new(Arc::clone(&nodes.driver)), Backlog::default());
    monitor.pass(&mut backlog).await.expect("checked");
    let row = mount.seal().await;
    mount.file("new", &row).await;
    nodes.snapshot_as("a");
    let clone = nodes.clone_as("clone", 1, 1);
    nodes.destroy(10);
    assert!(monitor.stranded().is_empty(), "the last check does not know the file");
    monitor.pass(&mut backlog).await.expect("checked");
    let mut stranded = monitor.stranded();
    assert_eq!(stranded.remove(&row.group), Some([nodes.cluster.volume, clone].into()));
    assert!(stranded.values().all(|volumes| volumes.is_empty()));
}

#[tokio::test]
async fn only_danger_makes_the_monitor_exceed_the_budget() {
    let (nodes, mount, rows) = Nodes::with_files(1, &[10], 2).await;
    let (monitor, mut backlog) = (Monitor::new(Arc::clone(&nodes.driver)), Backlog::default());
    monitor.pass(&mut backlog).await.expect("checked");
    // As if the volume were large, and had just been checked for each reason.
    let exhaust = |scan| nodes.driver.scans().charge(scan, nodes.cluster.volume, 10_000_000);
    [Scan::Health, Scan::Recheck].into_iter().for_each(exhaust);
    mount.remove(&nodes.cluster, "f1").await;
    assert_eq!(monitor.pass(&mut backlog).await, Ok(0));

    let repair = Repair::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
    let bad = nodes.drop_copy(&rows[0]).await;
    assert_eq!(repair.mend(bad).await, Ok(Repaired::Absent));
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!(monitor.report().lost_files, 1);
    exhaust(Scan::Damage);
    assert_eq!(repair.mend(bad).await, Ok(Repaired::Absent));
    assert_eq!(monitor.pass(&mut backlog).await, Ok(0), "reading a lost file again and again costs no more");

    nodes.destroy(10);
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!((monitor.report().is_current, monitor.report().unavailable_files), (true, 1));
}

#[tokio::test]
async fn an_outage_costs_one_check_and_stays_listed_while_other_disks_come_and_go() {
    let (mut nodes, _mount, _) = Nodes::with_files(1, &[10], 300).await;
    let (monitor, mut backlog) = (Monitor::new(Arc::clone(&nodes.driver)), Backlog::default());
    nodes.destroy(10);
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!(monitor.pass(&mut backlog).await, Ok(0));
    nodes.clock.advance(10 * SECOND);
    assert_ne!(monitor.pass(&mut backlog).await, Ok(0), "it is repeated slowly");

    for scan in [Scan::Health, Scan::Recheck] {
        nodes.driver.scans().charge(scan, nodes.cluster.volume, 10_000_000);
    }
    nodes.add(20, 64 << 20).await;
    nodes.run(SECOND).await;
    monitor.pass(&mut backlog).await.expect("checked");
    let report = monitor.report();
    assert_eq!((report.is_current, report.unavailable_files), (false, 300));
}

#[tokio::test]
async fn a_disk_that_fails_unreported_wakes_the_monitor() {
    let (nodes, _mount, _) = Nodes::with_files(1, &[10], 1).await;
    let monitoring = Monitoring::start(Arc::clone(&nodes.driver));
    for unavailable in [0, 1] {
        let is_known = || {
            let report = monitoring.monitor.report();
            report.is_current && report.unavailable_files == unavailable
        };
        let known = async {
            while !is_known() {
                tokio::time::sleep(SECOND / 100).await;
            }
        };
        tokio::time::timeout(60 * SECOND, known).await.expect("a check");
        for scan in [Scan::Health, Scan::Recheck] {
            nodes.driver.scans().charge(scan, nodes.cluster.volume, 10_000_000);
        }
        nodes.disks[&10].set_broken(true);
    }
}

#[tokio::test]
async fn a_backup_whose_kept_data_is_lost_is_named_until_it_is_released() {
    let (nodes, mount, rows) = Nodes::with_files(1, &[10], 2).await;
    nodes.driver.raise_level(2).await.expect("raised");
    let change = |change| nodes.cluster.service.run(Command::Placement(PlacementChange::Backups(change)));
    for step in [BackupChange::SetLimit(u64::MAX), BackupChange::Open(7), BackupChange::Close(7)] {
        assert_eq!(change(step), Reply::Done);
    }
    let (monitor, mut backlog) = (Monitor::new(Arc::clone(&nodes.driver)), Backlog::default());
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!(monitor.pass(&mut backlog).await, Ok(0));

    // Compaction moves the first file to a new extent, and the old one is lost.
    nodes.drop_copy(&rows[0]).await;
    let (ino, new) = (Ino(nodes.check(None).await.files[0].ino), mount.seal().await);
    let whole = |row: &ExtentRow| vec![Segment { start: 0, len: row.plain_len, extent: row.id, offset: 0 }];
    let rewrite = Command::Rewrite { ino, from: whole(&rows[0]), extents: vec![new], to: whole(&new) };
    assert!(!matches!(mount.session.call(rewrite).await.expect("rewritten"), Reply::Failed(_)));
    nodes.drop_copy(&rows[1]).await;
    let (page, lost) = (nodes.check(None).await, [DamagedBackup { id: 7, fault: FileFault::Lost }]);
    assert_eq!((named(&page), &page.backups[..]), (vec!["v /f1".to_owned()], &lost[..]));
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!(monitor.report().backups, lost);
    assert_ne!(monitor.pass(&mut backlog).await, Ok(0), "a fault is checked again");

    assert_eq!(change(BackupChange::Release(7)), Reply::Left(0));
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!((nodes.check(None).await.backups, monitor.report().backups), (vec![], vec![]));
}

#[tokio::test]
async fn a_block_volume_without_its_file_is_reported() {
    let (nodes, _mount, _) = Nodes::with_files(1, &[10], 0).await;
    nodes.driver.raise_level(2).await.expect("raised");
    let (mut options, name) = (VolumeOptions::default(), b"vm".to_vec());
    options.set_block();
    let create = Command::CreateWithOptions {
        options,
        name,
        limit: 1 << 20,
        hash_key: [1; 16],
        mode: 0o755,
        cred: CRED,
    };
    assert!(matches!(nodes.cluster.service.run(create), Reply::Volume(_)));
    assert!(nodes.check(None).await.skipped.is_empty());
    let name = types::block::FILE_NAME.as_bytes();
    nodes
        .cluster
        .service
        .damage(|rows| rows.0.retain(|_, value| !value.windows(name.len()).any(|part| part == name)));
    let skipped = nodes.check(None).await.skipped;
    assert_eq!(skipped, [format!("volume vm: {}", namespace::Fault::NoBlockFile)]);
}

#[tokio::test]
async fn what_cannot_be_checked_is_said_and_the_rest_is_checked() {
    let (nodes, _mount, rows) = Nodes::with_files(1, &[10], 1).await;
    nodes.drop_copy(&rows[0]).await;
    // The complete list of volumes needs every partition.
    nodes.cluster.service.lose_reads(1);
    let page = nodes.check(None).await;
    assert_eq!((named(&page), page.skipped.len()), (vec!["v /f0".to_owned()], 1));
    nodes.cluster.service.lose_reads(1);
    let old = nodes.ask(AdminRequest::Check { cursor: None, extended: false, without_disk: None }).await;
    assert!(
        matches!(old, AdminAnswer::Refused { temporary: true, .. }),
        "an old command would say clean: {old:?}"
    );
}

#[tokio::test]
async fn repeated_reads_report_a_corrupt_only_copy_once() {
    let (mut nodes, mount, rows) = with_snapshots().await;
    let group = nodes.driver.group(rows[2].group).expect("its group");
    nodes.disks[&10].rot(group.fragment(rows[2].id, rows[2].layout, 0), 100);
    for _ in 0..3 {
        mount.extents.read(&rows[2], 0..4096).await.expect_err("it is corrupt");
    }
    let stats = Arc::<crate::PlacementStats>::default();
    let repair = Repair::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::clone(&stats));
    let bad = nodes.bad.try_recv().expect("reported");
    assert!(nodes.bad.try_recv().is_err());
    // Another mount may report it too.
    for _ in 0..2 {
        assert_eq!((repair.mend(bad).await, stats.counts().bad_copies), (Ok(Repaired::NoSource), 1));
    }
    assert_eq!(named(&nodes.check(None).await), ["v /f2", "v@a-d /f2"]);
}

#[tokio::test]
async fn the_files_of_a_corrupt_only_copy_are_named_until_it_is_good_again() {
    let (mut nodes, _mount, rows) = with_snapshots().await;
    let (monitor, mut backlog) = (Monitor::new(Arc::clone(&nodes.driver)), Backlog::default());
    monitor.pass(&mut backlog).await.expect("checked");
    let fragment =
        nodes.driver.group(rows[2].group).expect("its group").fragment(rows[2].id, rows[2].layout, 0);
    nodes.disks[&10].rot(fragment, 100);
    let mut scrub = Scrub::new(nodes.driver.clone(), nodes.cluster.service(), ScrubState::default());
    while scrub.step(1).await.expect("a step") != Scrubbed::Pass {}
    let repair = Repair::new(Arc::clone(&nodes.driver), nodes.cluster.service(), Arc::default());
    assert_eq!(repair.mend(nodes.bad.try_recv().expect("reported")).await, Ok(Repaired::NoSource));
    monitor.pass(&mut backlog).await.expect("checked");
    assert_eq!((monitor.report().lost_files, monitor.report().damaged_snapshots), (1, 4));
    for _ in 0..2 {
        assert_eq!(named(&nodes.check(None).await), ["v /f2", "v@a-d /f2"]);
        nodes.retry().await;
    }
    let page = nodes.ask(AdminRequest::Check { cursor: None, extended: true, without_disk: None }).await;
    assert!(matches!(page, AdminAnswer::Checked(CheckPage { unreadable: 1, .. })), "{page:?}");

    // The same bit flips back.
    nodes.disks[&10].rot(fragment, 100);
    nodes.retry().await;
    assert_eq!(nodes.faults(None).await, []);
}
