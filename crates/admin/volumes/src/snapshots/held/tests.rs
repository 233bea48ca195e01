//! Listings cost the same however many old rows the snapshots hold.

use std::sync::Arc;
use std::time::Duration;

use meta_client::memory::MemoryService;
use meta_client::{MetaService, Session};
use namespace::{
    Command, Commit, Content, Cred, ExtentRow, NewKind, PlacementChange, Reply, Segment, SnapshotChange,
    SnapshotId,
};
use placement::{Scan, ScanBudget};
use status::admin::AdminAnswer;
use status::snapshot::{SnapshotReport, SnapshotRequest};
use status::volume::{VolumeReport, VolumeRequest};
use tokio::time::sleep;
use types::{BLOCK, Codec, Dseq, ExtentId, GroupId, Ino, LayoutId, VolumeId};

use super::VOLUME_ROWS_MAX;
use crate::{DiskSpace, InstallationInfo, Keeper, SnapshotAdmin, VolumeAdmin};

/// Each extent has this many map rows.
const PAGES: u64 = 128;
const EXTENT: u64 = PAGES * BLOCK;

struct Bench {
    service: Arc<MemoryService>,
    volume: VolumeId,
    keeper: Keeper,
    budget: Arc<ScanBudget>,
}

fn disks() -> DiskSpace {
    let available = store::Space { total: 1 << 40, free: 1 << 40 };
    DiskSpace {
        areas: vec![placement::UsableSpace { available, has_all_disks: true, ..Default::default() }],
        stalled: [].into(),
    }
}

impl Bench {
    /// A volume with a deleted file of this many extents, which its snapshot holds.
    async fn holding(extents: u64) -> Bench {
        let service = Arc::new(MemoryService::new());
        service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        service.run(Command::RegisterNode { node: 7, incarnation: 1 });
        service.run(Command::AddDisk { disk: [1; 16], bytes: 1 << 40 });
        service.run(Command::AddGroup { disks: vec![[1; 16]] });
        let (volume, cred) = (service.create_volume("v", 1 << 40), Cred { uid: 0, gid: 0 });
        let session = Session::open(Arc::clone(&service) as _, volume, 7, 1).await.expect("a session");
        let (parent, name) = (Ino::ROOT, b"f".to_vec());
        let create =
            Command::Create { parent, name: name.clone(), kind: NewKind::File, mode: 0o600, umask: 0, cred };
        let Ok(Reply::Attr(file)) = session.call(create).await else { panic!("no file") };
        let Ok(Reply::Granted(grant)) = session.call(Command::GrantWrite { ino: file.ino }).await else {
            panic!("no grant")
        };
        for counter in 1..=extents {
            let id = ExtentId { volume, session: session.info().session, counter };
            let extent = ExtentRow {
                id,
                group: GroupId(1),
                layout: LayoutId(0),
                codec: Codec::PLAIN,
                plain_len: EXTENT as u32,
                stored_len: EXTENT as u32,
                content_crc: 0,
                blob: None,
                packed: None,
            };
            let segment = |page: u64| Segment {
                start: 2 * (counter * EXTENT + page * BLOCK),
                len: BLOCK as u32,
                extent: id,
                offset: (page * BLOCK) as u32,
            };
            let commit = Commit {
                ino: file.ino,
                grant,
                applied: Dseq(counter),
                content: Content::Segments {
                    extents: vec![extent],
                    segments: (0..PAGES).map(segment).collect(),
                },
                size: 2 * (counter + 1) * EXTENT,
                mtime: None,
                kill_priv: false,
            };
            let reply = session.call(Command::Commit(commit)).await;
            assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
        }
        let bench = Bench { service, volume, keeper: Keeper::default(), budget: Arc::default() };
        bench.snapshot("first");
        session.call(Command::Unlink { parent, name, pinned: false, cred }).await.expect("unlinked");
        while bench.service.run(Command::Reclaim { volume, steps: 1_000 }) != Reply::Left(0) {}
        bench
    }

    fn snapshot(&self, name: &str) {
        let create = SnapshotChange::Create { name: name.into(), volumes: vec![(self.volume, true)] };
        assert!(!matches!(self.service.run(Command::Snapshot(create)), Reply::Failed(_)));
    }

    async fn start_keeper(&self) {
        self.keeper.start(Arc::clone(&self.service) as _, Arc::clone(&self.budget), disks);
        sleep(Duration::from_millis(500)).await;
    }

    /// Both listings, and the queries that they have taken.
    async fn list(&self) -> (VolumeReport, Vec<SnapshotReport>, u64) {
        let installation = &InstallationInfo {
            fixed_sizes: None,
            is_kubernetes: false,
            lacks_master_key: false,
            node_name: Box::new(|_| None),
        };
        let (service, before): (&dyn MetaService, _) = (self.service.as_ref(), self.service.reads());
        let measurements = self.keeper.measurements();
        let measurements = Some(measurements.as_ref());
        let volumes = VolumeAdmin {
            service,
            installation,
            default_copies: 1,
            failure_domains: 1,
            is_stretched: false,
            disks: disks(),
            driver: None,
            measurements,
            trash_owners: None,
        };
        let volumes = volumes.handle("test", VolumeRequest::List).await;
        let snapshots = SnapshotAdmin { service, installation, measurements };
        match (volumes, snapshots.handle("test", SnapshotRequest::List { volume: None }).await) {
            (AdminAnswer::Volumes { mut volumes }, AdminAnswer::Snapshots { snapshots }) => {
                (volumes.remove(0), snapshots, self.service.reads() - before)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_volume_is_measured_on_request_and_a_large_one_costs_no_more() {
    let small = Bench::holding(2).await;
    let (volume, snapshots, small_cost) = small.list().await;
    assert_eq!((volume.held_bytes, volume.held_age_seconds, volume.held_pending), (2 * EXTENT, None, false));
    assert_eq!((snapshots[0].exclusive_bytes, snapshots[0].exclusive_age_seconds), (2 * EXTENT, None));

    let mut costs = Vec::new();
    for extents in [2, 6].map(|times| times * VOLUME_ROWS_MAX as u64 / PAGES) {
        let large = Bench::holding(extents).await;
        let (volume, snapshots, cost) = large.list().await;
        assert!(volume.held_pending && snapshots[0].exclusive_pending);
        costs.push(cost);
        large.start_keeper().await;
        let (volume, snapshots, cost) = large.list().await;
        assert_eq!((volume.held_bytes, volume.held_age_seconds), (extents * EXTENT, Some(0)));
        assert_eq!((snapshots[0].exclusive_bytes, snapshots[0].exclusive_pending), (extents * EXTENT, false));
        assert!(cost <= small_cost, "{cost} queries");
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn a_measurement_ages_only_while_a_change_waits_for_the_budget() {
    let bench = Bench::holding(2 * VOLUME_ROWS_MAX as u64 / PAGES).await;
    bench.start_keeper().await;
    sleep(Duration::from_secs(100)).await;
    assert_eq!(bench.list().await.0.held_age_seconds, Some(0));

    bench.budget.charge(Scan::HeldBytes, bench.volume, 1 << 40);
    bench.snapshot("second");
    sleep(Duration::from_secs(100)).await;
    let (volume, snapshots, _) = bench.list().await;
    assert_eq!(volume.held_age_seconds, Some(100));
    assert_eq!([snapshots[0].exclusive_pending, snapshots[1].exclusive_pending], [false, true]);

    // What is left after a deletion is small enough for a request.
    bench
        .service
        .run(Command::Snapshot(SnapshotChange::Delete(SnapshotId { volume: bench.volume, number: 1 })));
    while bench.service.run(Command::Reclaim { volume: bench.volume, steps: 1_000 }) != Reply::Left(0) {}
    let (volume, ..) = bench.list().await;
    assert_eq!((volume.held_bytes, volume.held_age_seconds), (0, None));
}
