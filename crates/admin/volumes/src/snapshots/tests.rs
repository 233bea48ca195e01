mod flattening;
mod reserve;
mod tiers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lease_server::LeaseServer;
use meta_client::MetaService;
use meta_client::memory::MemoryService;
use namespace::{
    Command, Cred, Envelope, FallocateMode, LeaseAction, LeaseRequest, LeaseResponse, NewKind,
    PlacementChange, Reply, SNAPSHOTS_MAX, SessionInfo, SlotRef,
};
use placement::UsableSpace;
use store::Space;
use tokio::time::{Instant, sleep};
use types::{Ino, VolumeId, VolumeOptions};
use volume_api::{Answer, ErrorCode, Request, Settings};

use super::catalog::Entry;
use super::{Done, schedule, text};
use crate::{Keeper, Volumes};

const MIB: u64 = 1 << 20;

struct World {
    rows: Arc<MemoryService>,
    service: Arc<dyn MetaService>,
}

impl World {
    fn new() -> World {
        let rows = Arc::new(MemoryService::new());
        rows.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        rows.run(Command::RegisterNode { node: 7, incarnation: 1 });
        World { service: LeaseServer::start(rows.clone()), rows }
    }

    fn volume(&self, name: &str) -> u32 {
        self.rows.create_volume(name, 8 * MIB).0
    }

    fn mount(&self, volume: u32) -> SessionInfo {
        let opened =
            self.rows.run(Command::OpenSession { volume: VolumeId(volume), node: 7, incarnation: 1 });
        let Reply::Session(session) = opened else { panic!("{opened:?}") };
        session
    }

    /// A volume that uses 1 MiB.
    async fn used_volume(&self, name: &str) -> u32 {
        self.fill(self.volume(name)).await
    }

    async fn fill(&self, volume: u32) -> u32 {
        let SessionInfo { volume, session, epoch, .. } = self.mount(volume);
        let (cred, mode) = (Cred { uid: 0, gid: 0 }, FallocateMode::Allocate);
        let create = Command::Create {
            parent: Ino::ROOT,
            name: b"f".into(),
            kind: NewKind::File,
            mode: 0o600,
            umask: 0,
            cred,
        };
        for (command, seq) in
            [create, Command::Fallocate { ino: Ino(2), mode, offset: 0, len: MIB, kill_priv: false }]
                .into_iter()
                .zip(1..)
        {
            let reply = self
                .rows
                .call(Envelope { slot: Some(SlotRef { volume, session, epoch, slot: 0, seq }), command })
                .await;
            assert!(matches!(reply, Ok(Reply::Attr(_))), "{reply:?}");
        }
        self.rows.run(Command::CloseSession { volume, session });
        volume.0
    }

    async fn ask(&self, request: Request) -> Done<Answer> {
        let volumes = Volumes {
            service: self.service.as_ref(),
            node: 1,
            cluster: String::new(),
            dir_of: &|_| None,
            driver: None,
        };
        Ok(volumes.handle(&request).await?.expect("it needs no mount"))
    }

    /// Takes a snapshot, and returns whether its first volume was flushed.
    async fn take(&self, name: &str, volumes: &[u32]) -> Done<bool> {
        match self.ask(Request::TakeSnapshot { name: name.into(), volumes: volumes.to_vec() }).await? {
            Answer::Snapshots { snapshots } if snapshots.len() == volumes.len() => {
                Ok(snapshots[0].is_flushed)
            }
            other => panic!("{other:?}"),
        }
    }

    async fn modify(&self, volume: u32, settings: Settings) {
        assert!(self.ask(Request::Modify { volume, settings }).await.is_ok());
    }

    async fn entry(&self, volume: u32) -> Option<Entry> {
        Entry::get(self.service.as_ref(), VolumeId(volume)).await.expect("an answer")
    }

    async fn is_trashed(&self, volume: u32) -> bool {
        self.entry(volume).await.is_some_and(|entry| entry.catalog.trashed.is_some())
    }

    async fn refuses(&self, request: Request, kind: ErrorCode, says: &str) {
        let state = async || {
            let all = Entry::all(self.service.as_ref()).await.expect("the volumes");
            all.into_iter().map(|entry| (entry.volume, entry.catalog)).collect::<Vec<_>>()
        };
        let before = state().await;
        let refusal = self.ask(request.clone()).await.expect_err("a refusal");
        assert!(refusal.kind == kind && refusal.why.contains(says), "{request:?}: {refusal:?}");
        assert_eq!(state().await, before, "{request:?}");
    }

    /// Starts a keeper, on disks of 100 GiB of which `free` is free.
    fn keeper(&self, free: &Arc<AtomicU64>) -> Keeper {
        let (keeper, free) = (Keeper::default(), Arc::clone(free));
        keeper.start(Arc::clone(&self.service), Arc::default(), move || {
            disks(free.load(Ordering::Relaxed), true)
        });
        keeper
    }
}

fn disks(free: u64, has_all_disks: bool) -> crate::DiskSpace {
    let available = Space { total: 100 << 30, free };
    let all = UsableSpace { available, has_all_disks, ..UsableSpace::default() };
    crate::DiskSpace { areas: vec![all], stalled: [].into() }
}

fn clone(source: u32, snapshot: Option<u64>, name: &str, bytes: u64) -> Request {
    let (name, options) = (name.to_owned(), VolumeOptions::default());
    Request::Clone { source, snapshot, name, bytes, options, claim: None, access_modes: Vec::new() }
}

#[tokio::test(start_paused = true)]
async fn bad_requests_are_explained_and_change_nothing() {
    let world = World::new();
    let (a, b) = (world.volume("a"), world.volume("b"));
    assert_eq!(world.take("first", &[a]).await, Ok(true));
    let take =
        |name: &str, volumes: &[u32]| Request::TakeSnapshot { name: name.into(), volumes: volumes.to_vec() };
    world.refuses(take("first", &[b]), ErrorCode::Exists, "another volume").await;
    world.refuses(take("first", &[a, b]), ErrorCode::Exists, "already exists on a").await;
    world.refuses(take("second", &[a, a]), ErrorCode::Invalid, "twice").await;
    world.refuses(take("second", &[a, 99]), ErrorCode::NotFound, "ID 99").await;
    world.refuses(take("auto-1", &[a]), ErrorCode::Invalid, "reserved").await;
    world.refuses(take("a@b", &[a]), ErrorCode::Invalid, "invalid snapshot name").await;
    world.refuses(clone(b, Some(1), "c", 8 * MIB), ErrorCode::NotFound, "snapshot 1 of volume b").await;
    world.refuses(clone(a, Some(1), "c", MIB), ErrorCode::Invalid, "at least 8.0 MiB").await;
    world.refuses(clone(a, None, "c", MIB), ErrorCode::Invalid, "at least 8.0 MiB").await;
    world.refuses(clone(a, Some(1), "b", 8 * MIB), ErrorCode::Exists, "not such a clone").await;
    let settings = Settings {
        snapshot_schedule: Some("1h:2".into()),
        trash_retention: Some("soon".into()),
        ..Settings::default()
    };
    world.refuses(Request::Modify { volume: a, settings }, ErrorCode::Invalid, "invalid duration").await;
    for number in 0..SNAPSHOTS_MAX {
        let create = namespace::SnapshotChange::Create {
            name: format!("s{number}").into(),
            volumes: vec![(VolumeId(b), true)],
        };
        assert_eq!(world.rows.run(Command::Snapshot(create)), Reply::Done);
    }
    world.refuses(take("second", &[a, b]), ErrorCode::Full, "1024 snapshots").await;
    world.mount(a);
    world
        .refuses(
            Request::Rollback { volume: a, number: 1, saved_as: "saved".into() },
            ErrorCode::InUse,
            "while it is mounted",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_waits_for_a_live_mount_but_not_for_a_silent_one() {
    let world = World::new();
    let volume = world.volume("v");
    let SessionInfo { session, .. } = world.mount(volume);
    let poll = async |flushed| {
        let action = LeaseAction::AwaitFlush { flushed, waits: true };
        world
            .service
            .lease(LeaseRequest { volume: VolumeId(volume), session, generation: 0, action })
            .await
            .expect("a response")
    };
    let began = Instant::now();
    assert_eq!(world.take("silent", &[volume]).await, Ok(false));
    assert_eq!(began.elapsed().as_secs(), 11);

    // The mount needs `seconds` for each flush, and polls meanwhile.
    let mount = async |seconds: u32| {
        let mut flushed = 0;
        loop {
            let LeaseResponse::Flush(request) = poll(flushed).await else { continue };
            for _ in 0..seconds {
                sleep(Duration::from_secs(1)).await;
                poll(flushed).await;
            }
            flushed = request;
        }
    };
    for (seconds, expected) in [(3, Ok(true)), (60, Err(ErrorCode::Later))] {
        let (name, volumes) = (format!("after-{seconds}"), [volume]);
        tokio::select! {
            taken = world.take(&name, &volumes) => assert_eq!(taken.map_err(|refusal| refusal.kind), expected),
            _ = mount(seconds) => {}
        }
    }
    assert_eq!(world.entry(volume).await.map(|entry| entry.snapshots().count()), Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_keeps_its_counts_and_spares_other_snapshots() {
    let world = World::new();
    let volume = world.volume("v");
    world
        .modify(volume, Settings { snapshot_schedule: Some("1h:2,1d:1".into()), ..Settings::default() })
        .await;
    assert_eq!(world.take("manual", &[volume]).await, Ok(true));
    let names_after = async |hours: &[u64]| {
        for hour in hours {
            let entry = world.entry(volume).await.expect("the volume");
            assert_eq!(
                schedule::run(
                    world.service.as_ref(),
                    &crate::Measurements::default(),
                    entry,
                    hour * 3_600 + 59
                )
                .await,
                Ok(())
            );
        }
        world
            .entry(volume)
            .await
            .expect("the volume")
            .snapshots()
            .map(|snapshot| text(&snapshot.name))
            .collect::<Vec<_>>()
    };
    let expected = ["manual", "auto-1h-19700101-2300", "auto-1h-19700102-0000", "auto-1d-19700102-0000"];
    assert_eq!(names_after(&[22, 23, 23, 24]).await, expected);
    assert_eq!(
        names_after(&[10_000]).await.len(),
        4,
        "a jump of the clock replaces one snapshot of each interval"
    );
    world.rows.run(Command::DeleteVolume { volume: VolumeId(volume) });
    assert_eq!(names_after(&[10_001]).await, ["manual"]);
}

#[tokio::test(start_paused = true)]
async fn the_time_in_the_trash_is_counted_across_leaders() {
    let (world, free) = (World::new(), Arc::new(AtomicU64::new(50 << 30)));
    let [kept, recovered, skipped] = ["kept", "recovered", "skipped"].map(|name| world.volume(name));
    for (volume, retention) in [(kept, "20min"), (skipped, "0")] {
        world
            .modify(volume, Settings { trash_retention: Some(retention.into()), ..Settings::default() })
            .await;
    }
    for volume in [kept, recovered, skipped] {
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
        assert_eq!(world.is_trashed(volume).await, volume != skipped);
    }
    world.volume("recovered");
    world
        .refuses(
            Request::Undelete { volume: recovered, name: "recovered".into() },
            ErrorCode::Exists,
            "new name",
        )
        .await;
    assert!(world.ask(Request::Undelete { volume: recovered, name: "again".into() }).await.is_ok());
    for is_trashed in [true, false] {
        let keeper = world.keeper(&free);
        sleep(Duration::from_secs(11 * 60)).await;
        assert_eq!(
            (world.is_trashed(kept).await, keeper.summary().trashed_volumes),
            (is_trashed, u64::from(is_trashed))
        );
    }
    world
        .refuses(
            Request::Undelete { volume: kept, name: "kept".into() },
            ErrorCode::NotFound,
            "cannot be recovered",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn the_oldest_volume_in_the_trash_gives_way_only_when_writes_need_the_space() {
    let (world, free) = (World::new(), Arc::new(AtomicU64::new(6 << 30)));
    let (newer, older) = (world.used_volume("a").await, world.used_volume("b").await);
    for volume in [older, newer] {
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
    }
    let keeper = world.keeper(&free);
    let trashed = async || (world.is_trashed(older).await, world.is_trashed(newer).await);
    for written in [0, MIB, MIB] {
        free.fetch_sub(written, Ordering::Relaxed);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(trashed().await, (true, true), "slow writes have space for hours");
    }
    // At this rate, the writes of the next minute would take half a MiB of the last 5 GiB.
    free.fetch_sub((1023 * MIB - MIB / 2) / 21, Ordering::Relaxed);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(trashed().await, (false, true));
    assert_eq!(keeper.summary().purged_early, 1, "the space of the first is still expected");
    free.store(2 << 30, Ordering::Relaxed);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(trashed().await, (false, false));
}

#[tokio::test(start_paused = true)]
async fn the_late_report_of_its_own_last_writes_does_not_purge_a_volume() {
    let (world, free) = (World::new(), Arc::new(AtomicU64::new(6 << 30)));
    let volume = world.used_volume("a").await;
    assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
    let _keeper = world.keeper(&free);
    for (after, stays) in [(1, true), (10, false)] {
        sleep(Duration::from_secs(after)).await;
        free.fetch_sub(200 * MIB, Ordering::Relaxed);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(world.is_trashed(volume).await, stays);
    }
}

#[tokio::test(start_paused = true)]
async fn the_volume_that_expires_first_gives_way_first() {
    let world = World::new();
    let (weekly, daily) = (world.used_volume("a").await, world.used_volume("b").await);
    world.modify(weekly, Settings { trash_retention: Some("7d".into()), ..Settings::default() }).await;
    for volume in [weekly, daily] {
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
    }
    let _keeper = world.keeper(&Arc::new(AtomicU64::new((5 << 30) - MIB / 2)));
    sleep(Duration::from_secs(60)).await;
    assert_eq!((world.is_trashed(weekly).await, world.is_trashed(daily).await), (true, false));
}

#[tokio::test(start_paused = true)]
async fn the_owner_with_most_trash_gives_way_first() {
    for knows_owners in [false, true] {
        let (world, mut all) = (World::new(), Vec::new());
        for name in ["precious", "scratch-1", "scratch-2"] {
            let volume = world.used_volume(name).await;
            assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
            all.push(volume);
        }
        let keeper = world.keeper(&Arc::new(AtomicU64::new((5 << 30) - MIB / 2)));
        if knows_owners {
            keeper.trash_owners().set(&[all[..1].to_vec(), all[1..].to_vec()]);
        }
        sleep(Duration::from_secs(60)).await;
        assert_eq!((world.is_trashed(all[0]).await, keeper.summary().purged_early), (knows_owners, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_whose_purge_would_free_nothing_stays_in_the_trash() {
    let world = World::new();
    let (source, plain) = (world.used_volume("source").await, world.used_volume("plain").await);
    assert_eq!(world.take("kept", &[source]).await, Ok(true));
    let number = world.entry(source).await.expect("the volume").snapshots().map(|one| one.number).next();
    let Ok(Answer::Volume(copy)) = world.ask(clone(source, number, "copy", 8 * MIB)).await else {
        panic!("no clone")
    };
    for volume in [source, copy.id, plain] {
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
    }
    let _keeper = world.keeper(&Arc::new(AtomicU64::new(0)));
    sleep(Duration::from_secs(60)).await;
    for volume in [source, copy.id, plain] {
        assert_eq!(world.is_trashed(volume).await, volume != plain, "volume {volume}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_snapshot_of_a_backup_plan_cannot_be_deleted_but_goes_with_its_volume() {
    use namespace::backup_plans::{Action, PlanChange, PlanId};

    let world = World::new();
    world.rows.run(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
    let volume = world.used_volume("planned").await;
    let plan = PlanId { home: VolumeId(volume), name: b"p".into() };
    for action in [Action::Set(vec![plan.home]), Action::Snapshot { point: 1, is_flushed: true }] {
        assert_eq!(world.rows.run(PlanChange { plan: plan.clone(), action }.into()), Reply::Done);
    }
    world.refuses(Request::DeleteSnapshot { volume, number: 1 }, ErrorCode::InUse, "backup plan").await;
    assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
    assert!(world.is_trashed(volume).await);
    let _keeper = world.keeper(&Arc::new(AtomicU64::new(0)));
    sleep(Duration::from_secs(60)).await;
    assert!(!world.is_trashed(volume).await, "the disks are full");
    assert!(world.entry(volume).await.is_none_or(|entry| entry.snapshots().count() == 0));
}

#[tokio::test(start_paused = true)]
async fn the_list_says_whether_a_volume_would_get_its_time_in_the_trash() {
    use status::admin::AdminAnswer;
    use status::volume::{EarlyPurge, VolumeRequest};

    let world = World::new();
    world.used_volume("a").await;
    let installation = crate::InstallationInfo {
        fixed_sizes: None,
        is_kubernetes: false,
        lacks_master_key: false,
        node_name: Box::new(|_| None),
    };
    for (gib, expected) in [(20, None), (19, Some(EarlyPurge::WhenNeeded)), (4, Some(EarlyPurge::Imminent))] {
        let (service, disks) = (world.service.as_ref(), disks(gib << 30, true));
        let admin = crate::VolumeAdmin {
            service,
            installation: &installation,
            default_copies: 1,
            is_stretched: false,
            failure_domains: 1,
            driver: None,
            measurements: None,
            trash_owners: None,
            disks,
        };
        let answer = admin.handle("test", VolumeRequest::List).await;
        assert!(
            matches!(&answer, AdminAnswer::Volumes { volumes } if volumes[0].early_purge == expected),
            "{answer:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn while_a_disk_is_away_the_trash_gives_way_only_when_the_others_are_full() {
    for (free, is_kept) in [(3 << 30, true), (1 << 30, false)] {
        let (world, keeper) = (World::new(), Keeper::default());
        let volume = world.used_volume("a").await;
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
        keeper.start(Arc::clone(&world.service), Arc::default(), move || disks(free, false));
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.is_trashed(volume).await, is_kept, "with {free} bytes free");
    }
}

#[tokio::test(start_paused = true)]
async fn the_trash_stays_if_other_programs_would_get_all_its_space() {
    for (shortfall, is_kept) in [(50 << 30, true), (1, false)] {
        let (world, keeper) = (World::new(), Keeper::default());
        let volume = world.used_volume("a").await;
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
        keeper.start(Arc::clone(&world.service), Arc::default(), move || {
            let mut disks = disks(0, true);
            disks.areas[0].shortfall = shortfall;
            disks
        });
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.is_trashed(volume).await, is_kept, "{shortfall} bytes short");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_volumes_cost_the_keeper_and_the_meter_no_queries() {
    let mut reads = Vec::new();
    for volumes in [1, 30] {
        let (world, meter) = (World::new(), Arc::new(crate::Meter::default()));
        for number in 0..volumes {
            let [with_snapshot, trashed, _] =
                ["a", "b", "c"].map(|name| world.volume(&format!("{name}{number}")));
            assert_eq!(world.take(&format!("s{number}"), &[with_snapshot]).await, Ok(true));
            assert_eq!(world.ask(Request::Delete { volume: trashed }).await, Ok(Answer::Done));
        }
        // Space is short, so it also searches the trash.
        let keeper = world.keeper(&Arc::new(AtomicU64::new(0)));
        meter.start(Arc::clone(&world.service), Arc::default(), Arc::default());
        sleep(Duration::from_millis(10_050)).await;
        let before = world.rows.reads();
        sleep(Duration::from_secs(60)).await;
        reads.push(world.rows.reads() - before);

        let used = world.used_volume("used").await;
        assert_eq!(world.take("last", &[used]).await, Ok(true));
        sleep(Duration::from_secs(10)).await;
        assert_eq!((keeper.summary().snapshots, keeper.summary().trashed_volumes), (volumes + 1, volumes));
        assert!(keeper.has_any(VolumeId(used)));
        assert_eq!(meter.total().map(|size| size.logical_bytes), Some(MIB));
    }
    assert_eq!(reads[0], reads[1]);
}

#[tokio::test(start_paused = true)]
async fn a_large_change_is_measured_without_budget() {
    let (world, meter) = (World::new(), Arc::new(crate::Meter::default()));
    let (volume, budget) = (world.volume("v"), Arc::<placement::ScanBudget>::default());
    meter.start(Arc::clone(&world.service), Arc::clone(&budget), Arc::default());
    sleep(Duration::from_secs(10)).await;
    budget.charge(placement::Scan::StoredBytes, VolumeId(volume), 1 << 40);
    world.fill(volume).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(meter.total().map(|size| size.logical_bytes), Some(MIB));
}

#[tokio::test(start_paused = true)]
async fn volumes_are_listed_in_pages_past_deleted_ones() {
    let world = World::new();
    let all: Vec<u32> = (0..140).map(|number| world.volume(&format!("v{number}"))).collect();
    for volume in &all[1..135] {
        world.rows.run(Command::DeleteVolume { volume: VolumeId(*volume) });
    }
    for (after, most, expected) in
        [(0, 3, vec![1, 136, 137]), (137, 100, vec![138, 139, 140]), (140, 1, vec![])]
    {
        let Ok(Answer::Volumes { volumes }) = world.ask(Request::Volumes { after, most }).await else {
            panic!("no list")
        };
        assert_eq!(Vec::from_iter(volumes.iter().map(|volume| volume.id)), expected);
    }
}

#[tokio::test]
async fn only_the_snapshots_of_users_count_toward_the_limit() {
    for (holder, is_taken) in [
        ("replication-0123456789abcdef", true),
        ("backup-0123456789abcdef", true),
        ("backup-old", false),
        ("replication-test", false),
    ] {
        let (world, cred) = (World::new(), Cred { uid: 0, gid: 0 });
        world.rows.run(Command::AddDisk { disk: [1; 16], bytes: 1 << 40 });
        world.rows.run(Command::AddGroup { disks: vec![[1; 16]] });
        let (volume, session) = (VolumeId(world.volume("db")), types::SessionId(1));
        let opened =
            world.rows.run(Command::OpenShared { volume, node: 7, incarnation: 1, session, nonce: 1 });
        let Reply::Session(SessionInfo { epoch, .. }) = opened else { panic!("{opened:?}") };
        let call = async |seq, command| {
            let slot = Some(SlotRef { volume, session, epoch, slot: 0, seq });
            let reply = world.rows.call(Envelope { slot, command }).await;
            assert!(matches!(reply, Ok(ref reply) if !matches!(reply, Reply::Failed(_))), "{reply:?}");
        };
        let write = |counter| {
            let extent = Some(namespace::ExtentRow {
                id: types::ExtentId { volume, session, counter },
                group: types::GroupId(1),
                layout: types::LayoutId(0),
                codec: types::Codec::PLAIN,
                plain_len: 2 << 16,
                stored_len: 2 << 16,
                content_crc: 0,
                blob: None,
                packed: None,
            });
            Command::Write {
                ino: Ino(2),
                at: Some(0),
                len: 2 << 16,
                head: vec![0; 4_096],
                extent,
                kill_priv: false,
            }
        };
        let (parent, name) = (Ino::ROOT, b"f".into());
        call(1, Command::Create { parent, name, kind: NewKind::File, mode: 0o600, umask: 0, cred }).await;
        call(2, write(1)).await;
        let create = namespace::SnapshotChange::Create { name: holder.into(), volumes: vec![(volume, true)] };
        world.rows.run(Command::Snapshot(create));
        call(3, write(2)).await;
        world.rows.run(Command::CloseSession { volume, session });
        world
            .modify(volume.0, Settings { snapshot_limit: Some("64KiB".into()), ..Settings::default() })
            .await;
        assert_eq!(world.take("mine", &[volume.0]).await.is_ok(), is_taken, "{holder}");
    }
}
