//! What backups upload and store, counted in bytes and requests.

use std::time::Duration;

use backup_format::WriteOptions;
use memory_store::Fault;
use namespace::{Command, NewKind};
use random::{Random, content};
use site_fixture::ROOT;
use test_support::settings::histories;
use types::Ino;

use super::world::{World, restore};
use crate::take::Tuning;

const KIB: usize = 1 << 10;

#[tokio::test]
async fn an_unchanged_volume_costs_only_its_manifest() {
    let mut world = World::simple().await;
    world.create_file("file", 10, 50 * KIB).await;
    let first = world.back_up().await.manifest;
    world.next_hour().await;
    world.writer.store.take_counts();
    let (taken, counts) = (world.writer.take().await.unwrap(), world.writer.store.counts());
    assert_eq!((taken.uploaded_bytes, &taken.manifest.packs), (0, &first.packs));
    assert!(counts.puts == 3 && counts.requests < 25 && counts.bytes_written < 4_096, "{counts:?}");
}

/// The volume, the packs and the smallest rebuild are 1/64 of those of a volume of 512 MiB. Blocks and nodes have their real size.
#[tokio::test]
async fn scattered_overwrites_keep_uploads_the_bucket_and_restores_small() {
    const VOLUME: usize = 8 << 20;
    const BLOCK: usize = 8 * KIB;
    const WINDOW: usize = 1 << 20;
    for seed in histories(0..1) {
        let (mut world, mut random, mut bytes) =
            (World::simple().await, Random::new(seed), content(seed, VOLUME));
        let packs = WriteOptions { pack_bytes: 256 * KIB, ..WriteOptions::default() };
        world.writer.tuning = Tuning { rebuild_min_bytes: 1 << 20, packs, ..Tuning::default() };
        let (writer, mut mount) = (world.writer.clone(), world.mount());
        let ino = mount.create(Ino::ROOT, "table", NewKind::File);
        let (mut changed, mut uploaded, mut peak, mut restores) = (0, 0, 0, Vec::new());
        for round in 0..=40 {
            for _ in 0..if round == 0 { 0 } else { VOLUME / BLOCK / 20 } {
                let start = random.below((VOLUME / BLOCK) as u64) as usize * BLOCK;
                bytes[start..][..BLOCK].copy_from_slice(&content(random.draw(), BLOCK));
                mount.write(ino, start as u64, &bytes[start..][..BLOCK], BLOCK).await;
                changed += BLOCK;
            }
            // The first round writes the whole file, and compaction then does so from time to time.
            if round % 10 == 0 {
                for start in (0..VOLUME).step_by(WINDOW) {
                    mount.write(ino, start as u64, &bytes[start..][..WINDOW], WINDOW).await;
                }
            }
            world.skip_hour(&writer.cluster);
            writer.store.take_counts();
            let manifest = writer.take().await.unwrap().manifest;
            uploaded += writer.store.take_counts().bytes_written;
            peak = peak.max(writer.store.usage());
            if [0, 20, 40].contains(&round) {
                let restored = restore(&writer.repository, &manifest, &manifest.volumes[0]).await;
                restored.assert_shows(&site_fixture::Tree::of_head(&writer.cluster, world.volumes[0]).await);
                restores.push(writer.store.counts().bytes_read as f64 / VOLUME as f64);
            }
            writer.expire().await.unwrap();
        }
        let (uploads, bucket) = (uploaded as f64 / changed as f64, peak as f64 / VOLUME as f64);
        println!(
            "uploads {uploads:.2} of the changes, bucket {bucket:.2} and restores {restores:.2?} of the volume"
        );
        assert!(uploads < 2.5 && bucket < 3.0 && restores.iter().all(|read| *read < 3.0));
    }
}

#[tokio::test]
async fn a_synthetic_full_follows_shrinking_and_age_and_uploads_no_data_that_is_well_packed() {
    let mut world = World::simple().await;
    world.writer.kept = 1;
    world.create_file("kept", 8, 20 * KIB).await;
    world.create_file("removed", 8, 20 * KIB).await;
    world.back_up().await;
    world.mount().call(Command::Unlink {
        parent: Ino::ROOT,
        name: "removed".into(),
        pinned: false,
        cred: ROOT,
    });
    world.writer.cluster.metadata().settle();
    let mut fulls = Vec::new();
    for hours in [0, 0, 0, 29 * 24, 24, 0] {
        world.hour += hours;
        let taken = world.back_up().await;
        assert!(taken.uploaded_bytes < 10 * KIB as u64, "{taken:?}");
        fulls.push(taken.manifest.full);
    }
    assert_eq!(fulls, [1, 3, 3, 3, 6, 6]);
    assert!(world.writer.store.usage() < 180 * KIB as u64);
    world.check().await;
}

#[tokio::test]
async fn repeated_kills_upload_little_twice() {
    const FILE: u64 = 40 * 20 * KIB as u64;
    let mut world = World::simple().await;
    world.create_file("file", 40, 20 * KIB).await;
    world.next_hour().await;
    let mut writer = world.writer.clone();
    (writer.tuning.page_records, writer.tuning.checkpoint_interval) = (2, Duration::ZERO);
    let mut kills = 0;
    let taken = loop {
        writer.store.fail_from(45, Fault::After);
        match writer.take().await {
            Ok(taken) => break taken,
            Err(error) => assert!(kills < 30, "{error}"),
        }
        kills += 1;
    };
    writer.store.heal();
    assert!(kills >= 4 && taken.is_resumed, "{kills} kills");
    assert!(writer.store.counts().bytes_written < 2 * FILE, "{:?}", writer.store.counts());
    world.check().await;
}

#[tokio::test]
async fn a_failure_of_the_cluster_keeps_the_progress_since_the_last_checkpoint() {
    let mut world = World::simple().await;
    world.create_file("file", 40, 20 * KIB).await;
    world.writer.tuning.page_records = 1;
    world.next_hour().await;
    world.faults.arm(45, false);
    assert!(world.writer.take().await.is_err() && world.faults.disarm() == Some("a query"));
    let before = world.writer.store.take_counts().bytes_written;
    assert!(world.writer.take().await.unwrap().is_resumed);
    assert!(world.writer.store.counts().bytes_written < before);
    world.check().await;
}
