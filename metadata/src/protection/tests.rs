use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use clock::{Clock, SimClock};
use meta_client::MetaService;
use meta_client::memory::MemoryService;
use namespace::{BackupChange, BackupHolds, BackupState, Command, PlacementChange};
use parking_lot::Mutex;
use status::admin::{AdminAnswer, FileFault};
use status::backup::BackupRequest;
use status::damage::DamagedBackup;
use store::Space;
use types::Nanos;

use super::record::{BEGUN_FOR, DAY, SCHEDULED_FOR};
use super::upkeep::{REPORTS_WITHIN, limit};
use super::{Installation, ProtectionError, Protector, deferred, holds_of};
use crate::Head;

const TOTAL: u64 = 1_000 << 20;

/// Two partitions.
struct Cluster {
    partitions: [Arc<MemoryService>; 2],
    level: AtomicU32,
    free: AtomicU64,
    damaged: Mutex<Option<Vec<DamagedBackup>>>,
}

impl Installation for Arc<Cluster> {
    fn partitions(&self) -> Vec<Arc<dyn MetaService>> {
        self.partitions.iter().map(|one| Arc::clone(one) as Arc<dyn MetaService>).collect()
    }

    fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    fn space(&self) -> Space {
        Space { total: TOTAL, free: self.free.load(Ordering::Relaxed) }
    }

    fn damaged_backups(&self) -> Option<Vec<DamagedBackup>> {
        self.damaged.lock().clone()
    }
}

struct Bench {
    cluster: Arc<Cluster>,
    clock: Arc<SimClock>,
    protector: Arc<Protector>,
}

impl Bench {
    fn new() -> Bench {
        Bench::at_levels([2, 2])
    }

    fn at_levels(levels: [u32; 2]) -> Bench {
        let partitions = [(); 2].map(|()| Arc::new(MemoryService::new()));
        for (partition, level) in partitions.iter().zip(levels) {
            partition.run(Command::Placement(PlacementChange::RaiseLevel { level }));
        }
        let cluster = Arc::new(Cluster {
            partitions,
            level: AtomicU32::new(2),
            free: AtomicU64::new(TOTAL),
            damaged: Mutex::default(),
        });
        let clock = Arc::new(SimClock::new(Nanos(1_800_000_000_000_000_000)));
        Bench { protector: Protector::new(Arc::clone(&cluster), clock.clone()), cluster, clock }
    }

    async fn ask(&self, request: BackupRequest) -> AdminAnswer {
        self.protector.handle("test", request).await
    }

    async fn take(&self, taken: u64, days: u16) -> u64 {
        let id = self.protector.begin(taken).await.unwrap().id;
        self.protector.keep(taken, "", self.protector.now() + 7 * DAY).await.unwrap();
        self.ask(BackupRequest::Keep { taken, name: "file".into(), days }).await;
        id
    }

    async fn report(&self, kept: &[u64], deleted: &[u64]) {
        let (kept, deleted) = (kept.iter().map(|taken| (*taken, "file".into())).collect(), deleted.to_vec());
        assert!(matches!(
            self.ask(BackupRequest::Scheduled { kept, deleted }).await,
            AdminAnswer::Backups(_)
        ));
    }

    async fn holds(&self, partition: usize) -> BackupHolds {
        holds_of(self.cluster.partitions[partition].as_ref()).await.unwrap()
    }

    /// The backups that are protected after so many seconds. All partitions must agree with the records.
    async fn after(&self, seconds: u64) -> Vec<u64> {
        self.clock.advance(Duration::from_secs(seconds));
        while self.protector.round().await.unwrap() {}
        let records = self.protector.records().await.unwrap();
        let state = |is_kept| if is_kept { BackupState::Closed } else { BackupState::Open };
        for partition in 0..2 {
            let expected = records.iter().map(|record| (record.id, state(record.is_kept()))).collect();
            assert_eq!(self.holds(partition).await.backups, expected, "partition {partition}");
        }
        records.iter().map(|record| record.taken).collect()
    }
}

#[tokio::test]
async fn a_manual_backup_is_protected_for_its_days_and_an_abandoned_one_briefly() {
    let bench = Bench::new();
    bench.take(1, 2).await;
    bench.take(2, 0).await;
    bench.protector.begin(3).await.unwrap();
    let unsure = bench.ask(BackupRequest::Keep { taken: 3, name: "file".into(), days: 1 }).await;
    assert!(
        matches!(unsure, AdminAnswer::Refused { .. }),
        "its rows may be older than its holds: {unsure:?}"
    );
    assert_eq!(bench.after(BEGUN_FOR - 1).await, [1, 3]);
    assert_eq!(bench.after(DAY).await, [1]);
    assert_eq!(bench.after(DAY).await, [0; 0]);
    let late = bench.ask(BackupRequest::Keep { taken: 1, name: "file".into(), days: 1 }).await;
    assert!(matches!(late, AdminAnswer::Refused { .. }), "its data may be gone: {late:?}");
}

#[tokio::test]
async fn the_list_shows_damage_until_a_current_check_finds_none() {
    let bench = Bench::new();
    let (id, fault) = (bench.take(1, 2).await, FileFault::Missing);
    bench.take(2, 2).await;
    for (checked, listed) in [
        (Some(vec![DamagedBackup { id, fault }]), Some(fault)),
        (None, Some(fault)),
        (Some(Vec::new()), None),
    ] {
        *bench.cluster.damaged.lock() = checked;
        assert_eq!(bench.after(1).await, [1, 2]);
        let AdminAnswer::Backups(all) = bench.ask(BackupRequest::List).await else { panic!("no list") };
        assert_eq!(Vec::from_iter(all.backups.iter().map(|backup| backup.fault)), [None, listed]);
    }
}

#[tokio::test]
async fn a_scheduled_backup_is_protected_until_it_is_deleted_or_its_replica_is_long_silent() {
    let bench = Bench::new();
    for taken in 1..=3 {
        bench.protector.begin(taken).await.unwrap();
    }
    for _ in 0..30 {
        bench.report(&[1, 2, 3, 4], &[]).await;
        assert_eq!(bench.after(DAY).await, [1, 2, 3]);
    }
    // An administrator has fetched the second.
    bench.ask(BackupRequest::Keep { taken: 2, name: "copy".into(), days: 30 }).await;
    bench.report(&[3], &[1, 2]).await;
    assert_eq!(bench.after(SCHEDULED_FOR - 1).await, [2, 3]);
    assert_eq!(bench.after(1).await, [2]);
}

#[tokio::test]
async fn scheduled_backups_stay_protected_through_a_long_shutdown() {
    let mut bench = Bench::new();
    for taken in 1..=2 {
        bench.protector.begin(taken).await.unwrap();
    }
    bench.report(&[1, 2], &[]).await;
    bench.clock.advance(Duration::from_secs(2 * SCHEDULED_FOR));
    bench.protector = Protector::new(Arc::clone(&bench.cluster), bench.clock.clone());
    assert_eq!(bench.after(1).await, [1, 2]);
    bench.report(&[2], &[]).await;
    assert_eq!(bench.after(REPORTS_WITHIN).await, [2]);
}

#[tokio::test]
async fn a_release_with_an_unknown_id_changes_nothing() {
    let bench = Bench::new();
    let (first, second) = (bench.take(1, 7).await, bench.take(2, 7).await);
    bench.take(3, 7).await;
    let refused = bench.ask(BackupRequest::Release { ids: Some(vec![first, 5]) }).await;
    assert!(matches!(refused, AdminAnswer::Refused { temporary: false, .. }), "{refused:?}");
    bench.ask(BackupRequest::Release { ids: Some(vec![second]) }).await;
    assert_eq!(bench.after(0).await, [1, 3]);
    bench.ask(BackupRequest::Release { ids: None }).await;
    assert_eq!(bench.after(0).await, [0; 0]);
}

#[tokio::test]
async fn a_backup_that_a_partition_does_not_protect_is_not_listed() {
    let bench = Bench::new();
    let id = bench.take(1, 7).await;
    bench.cluster.partitions[1].run(Command::Placement(PlacementChange::Backups(BackupChange::Release(id))));
    assert_eq!(bench.after(0).await, [0; 0]);

    let bench = Bench::at_levels([2, 1]);
    assert!(matches!(bench.protector.begin(1).await, Err(ProtectionError::Refused(_))));
    assert_eq!(bench.holds(0).await.backups.len(), 1);
    assert_eq!(bench.after(0).await, [0; 0]);
}

#[tokio::test]
async fn nothing_is_logged_below_the_feature_level() {
    let bench = Bench::new();
    bench.cluster.level.store(1, Ordering::Relaxed);
    assert!(matches!(bench.protector.begin(1).await, Err(ProtectionError::LevelTooLow)));
    assert_eq!(bench.holds(0).await, BackupHolds::default());
}

#[tokio::test]
async fn full_disks_pause_rewrites_and_end_no_protection() {
    let bench = Bench::new();
    bench.take(1, 7).await;
    for (free, each) in [(TOTAL, TOTAL / 10), (0, 0), (TOTAL / 2, TOTAL / 10)] {
        bench.cluster.free.store(free, Ordering::Relaxed);
        assert_eq!(bench.after(0).await, [1]);
        assert_eq!((bench.holds(0).await.limit, bench.holds(1).await.limit), (each, each));
        assert_eq!(bench.protector.summary().unwrap().rewrites_paused, each == 0);
    }
}

#[test]
fn holds_leave_a_tenth_of_the_disks_or_half_of_what_is_left() {
    let of = |free, held| limit(Space { total: 100, free }, held);
    assert_eq!([of(50, 4), of(21, 4), of(12, 4), of(4, 0), of(0, 4)], [20, 15, 8, 2, 2]);
}

#[tokio::test]
async fn a_start_protects_the_backups_of_the_stopped_directory_once() {
    let (bench, data) = (Bench::new(), tempfile::tempdir().unwrap());
    let defer = |taken: i64, days| {
        let position = metadata_backup::Position { term: 1, index: 1 };
        let head = Head { cluster: [1; 16], position, made: Nanos(taken * 1_000), level: 2 };
        deferred::add(data.path(), &head, "file", bench.clock.now(), days).unwrap();
    };
    bench.take(1, 7).await;
    // Each has replaced the one before.
    [(2, 7), (1, 0), (3, 7), (2, 0)].into_iter().for_each(|(taken, days)| defer(taken, days));
    bench.protector.adopt_deferred(data.path()).await;
    assert_eq!(bench.after(0).await, [3]);
    bench.ask(BackupRequest::Release { ids: None }).await;
    bench.protector.adopt_deferred(data.path()).await;
    assert_eq!(bench.after(0).await, [0; 0]);
}
