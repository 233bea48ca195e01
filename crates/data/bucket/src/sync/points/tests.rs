mod rig;

use std::time::Duration;

use namespace::{Command, PlacementChange, Write};
use status::bucket::BucketState;
use tokio::time::sleep;
use types::ObjectId;

use self::rig::{RPO, Rig, files};
use crate::{BucketSync, Recovery, RecoveryError};

const MIB: usize = 1 << 20;

fn put(byte: u8, length: usize) -> Write {
    Write::Put(vec![byte; length])
}

/// Waits for the next recovery point, and checks that it has the rows.
async fn check(rig: &Rig, sync: &BucketSync) -> Recovery {
    sleep(RPO).await;
    assert_eq!(sync.report().state, BucketState::Current, "{:?}", sync.report());
    let (point, rows) = rig.rebuild().await.unwrap();
    assert!(files(&rows) == files(&rig.state().rows), "the rebuilt rows differ");
    point
}

/// A bucket sync whose recovery point has a backup and some changes.
async fn started() -> (Rig, BucketSync, Recovery) {
    let rig = Rig::new();
    rig.write(0, put(0, 10));
    let sync = rig.lead().await;
    sleep(RPO).await;
    rig.write(1, put(1, 10));
    let point = check(&rig, &sync).await;
    (rig, sync, point)
}

/// Changes more rows than the feed can hold, in seven seconds, and deletes most of them again.
async fn flood(rig: &Rig) {
    for file in 100..170 {
        rig.write(file, put(file as u8, MIB));
        sleep(Duration::from_millis(100)).await;
    }
    (101..170).for_each(|file| rig.write(file, Write::Delete));
}

#[tokio::test(start_paused = true)]
async fn a_backup_survives_more_changes_than_fit_in_memory() {
    let rig = Rig::new();
    rig.state().backup_time = 3 * RPO;
    let sync = rig.lead().await;
    sleep(RPO / 2).await;
    // The changes must be uploaded beside the backup, and not be looked up later.
    tokio::select! {
        () = flood(&rig) => {}
        _ = async { loop { sleep(Duration::from_millis(10)).await; rig.state().journal.clear() } } => {}
    }
    sleep(RPO).await;
    check(&rig, &sync).await;
    assert_eq!(rig.state().backups, 1);
}

#[tokio::test(start_paused = true)]
async fn points_continue_while_the_next_backup_is_uploaded() {
    let (rig, sync, first) = started().await;
    rig.state().backup_time = 3 * RPO;
    rig.write(2, Write::Put(random::content(1, 2 * MIB)));
    let mut during = 0;
    for round in 0..6 {
        rig.write(3, put(round, 10));
        let point = check(&rig, &sync).await;
        during += u32::from(rig.state().backups == 2 && point.root().base == first.root().base);
    }
    let last = check(&rig, &sync).await;
    assert!(during >= 2 && last.root().base != first.root().base, "{during} points during the backup");
    assert!(last.root().changed_bytes < MIB as u64, "{:?}", last.root());
    assert_eq!(rig.state().backups, 2);
}

#[tokio::test(start_paused = true)]
async fn a_failed_put_is_repeated_alone() {
    let rig = Rig::new();
    (0..10).for_each(|file| rig.write(file, put(1, MIB)));
    rig.state().failing = 3;
    let sync = rig.lead().await;
    sleep(4 * RPO).await;
    let point = check(&rig, &sync).await;
    let state = rig.state();
    let numbered = state.objects.keys().filter(|name| name.starts_with("0000")).count();
    assert!(state.failures >= 3);
    assert_eq!((state.backups, numbered), (1, point.root().objects().count()));
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_gets_one_large_put_at_a_time() {
    for (millis, most) in [(10_000, 1), (10, 3)] {
        let (rig, sync, _) = started().await;
        rig.state().put_time = Duration::from_millis(millis);
        rig.state().most_in_flight = 0;
        let piece = [random::content(1, MIB / 8), vec![0; 3 * MIB]].concat();
        let pieces = sync.shared.store_pieces(crate::sync::Task::Backup, vec![piece; 2]).await.unwrap();
        assert!(pieces.iter().map(|piece| piece.held.len()).eq([2, 2]));
        assert_eq!(rig.state().most_in_flight, most);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_under_load_costs_no_backup() {
    let (rig, sync, _) = started().await;
    rig.state().failing = 1;
    rig.write(1, Write::Delete);
    sleep(RPO).await;
    flood(&rig).await;
    assert!(!sync.shared.feed().is_recording(), "the feed has not overflowed");
    assert_eq!(sync.report().state, BucketState::Behind);
    rig.state().failing = 0;
    sleep(RPO).await;
    check(&rig, &sync).await;
    assert_eq!(rig.state().backups, 1);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_the_chain_if_it_knows_what_has_changed() {
    let (rig, mut sync, _) = started().await;
    for (file, knows, backups) in [(2, true, 1), (3, false, 2), (4, true, 2)] {
        drop(sync);
        rig.write(file, put(2, 10));
        rig.write(file - 1, Write::Delete);
        rig.state().journal.retain(|_, _| knows);
        sync = rig.lead().await;
        check(&rig, &sync).await;
        assert_eq!(rig.state().backups, backups);
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_that_was_abandoned_is_not_continued() {
    let (rig, sync, point) = started().await;
    drop(sync);
    let objects = vec![ObjectId(point.root().copies[1])];
    rig.run(Command::Placement(PlacementChange::Bucket(namespace::BucketChange::Abandon { objects })));
    let sync = rig.lead().await;
    check(&rig, &sync).await;
    assert_eq!(rig.state().backups, 2);
}

#[tokio::test(start_paused = true)]
async fn no_single_object_is_needed_for_the_newest_point() {
    let (rig, _sync, point) = started().await;
    let names: Vec<String> = rig.state().objects.keys().cloned().collect();
    let faults: [fn(&Rig, &str); 3] = [
        |rig, name| _ = rig.state().objects.remove(name),
        |rig, name| rig.state().objects.get_mut(name).unwrap()[0] ^= 1,
        |rig, name| rig.state().unavailable = Some(name.into()),
    ];
    for (name, fault) in names.iter().flat_map(|name| faults.map(|fault| (name, fault))) {
        let bucket = rig.frozen();
        fault(&bucket, name);
        let (found, rows) = bucket.rebuild().await.unwrap_or_else(|error| panic!("without {name}: {error}"));
        assert_eq!((found.root(), files(&rows)), (point.root(), files(&rig.state().rows)), "without {name}");
        let is_read = name == "owner" || name.ends_with(&ObjectId(point.root().base[0]).to_string());
        assert!(!is_read || found.fallbacks() == [name.clone()], "without {name}: {:?}", found.fallbacks());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_object_is_restored_from_its_copy_or_else_by_a_new_backup() {
    let (rig, sync, point) = started().await;
    let [one, other] = [point.root().base[0], point.root().copies[0]].map(ObjectId);
    let lose = |id| rig.state().objects.remove(&sync.shared.parts.bucket.name(id)).unwrap();
    for id in [one, other] {
        lose(id);
        assert_eq!(sync.shared.replace_lost(id).await, Ok(true));
    }
    assert_eq!(check(&rig, &sync).await.fallbacks(), Vec::<String>::new());

    lose(one);
    lose(other);
    assert!(matches!(rig.rebuild().await, Err(RecoveryError::Damaged(_))));
    assert_eq!(sync.shared.replace_lost(one).await, Ok(false));
    assert_ne!(sync.report().state, BucketState::Current);
    sleep(3 * RPO).await;
    check(&rig, &sync).await;
    assert_eq!(rig.state().backups, 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_does_not_continue_a_chain_that_is_known_to_be_broken() {
    let (rig, sync, point) = started().await;
    rig.state().backup_time = 3 * RPO;
    let lost = [point.root().base[0], point.root().copies[0]].map(ObjectId);
    for id in lost {
        rig.state().objects.remove(&sync.shared.parts.bucket.name(id));
    }
    assert_eq!(sync.shared.replace_lost(lost[0]).await, Ok(false));
    // This is the first step of a new leader.
    sync.shared.hold_last_point().await.unwrap();
    assert!(sync.shared.chain().base.is_none());
}

#[tokio::test(start_paused = true)]
async fn leaders_that_last_one_round_verify_all_metadata() {
    let (rig, mut sync, mut point) = started().await;
    while point.root().objects().count() < 70 {
        rig.write(2, put(2, 10));
        point = check(&rig, &sync).await;
    }
    let late = point.root().changes[point.root().changes.len() - 2];
    let name = sync.shared.parts.bucket.name(ObjectId(late));
    drop(sync);
    rig.state().objects.remove(&name).unwrap();
    for _ in 0..8 {
        sync = rig.lead().await;
        sleep(RPO).await;
        drop(sync);
    }
    assert!(rig.state().objects.contains_key(&name), "no leader has repaired {name}");
    assert_eq!(rig.state().backups, 1);
}

#[tokio::test(start_paused = true)]
async fn a_revocation_starts_a_recovery_point_and_a_heartbeat_does_not() {
    let (rig, sync, first) = started().await;
    for (name, starts) in [("client/thief", false), ("member/thief", true)] {
        rig.run(Command::Placement(PlacementChange::PutRecord {
            key: name.into(),
            value: Some(b"{}".to_vec()),
        }));
        assert_eq!(check(&rig, &sync).await.root().cut > first.root().cut, starts, "{name}");
    }
    let (_, rows) = rig.rebuild().await.unwrap();
    assert!(rows.0.keys().any(|key| key.ends_with(b"member/thief")));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_lacks_a_partition_uploads_and_tells_the_age_of_the_last_point() {
    let (rig, old, _) = started().await;
    drop(old);
    let sync = rig.lead().await;
    rig.state().lacks_partition = true;
    sleep(10 * RPO).await;
    let report = sync.report();
    assert_eq!(sync.shared.parts.driver.offload().ownership, placement::Ownership::Owned, "{report:?}");
    assert_eq!(report.state, BucketState::Behind);
    assert!(report.recovery_point_age_seconds >= Some(10 * RPO.as_secs()), "{report:?}");
    rig.state().lacks_partition = false;
    sleep(RPO).await;
    check(&rig, &sync).await;
}
