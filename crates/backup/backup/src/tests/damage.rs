//! Damage in the bucket and at the source, and a target without room.

use std::time::Duration;

use backup_format::{Content, Entry, Keys, Manifest, PackId, PackKind};
use namespace::backup_plans::Action;
use namespace::{Command, LoggedWrite, NewKind};
use random::{Random, content};
use site_fixture::ROOT;
use test_support::settings::seed;
use types::{Dseq, Ino, Nanos};

use super::world::World;
use crate::take::Tuning;
use crate::{ErrorKind, Taken, Warning};

const EXTENT: usize = 20 << 10;

impl World {
    async fn packs(&self, manifest: &Manifest) -> Vec<PackId> {
        let packs = self.repository.reader(manifest.series).pack_list(&manifest.packs).await.unwrap();
        packs.iter().map(|(pack, _)| pack).collect()
    }

    /// Takes a backup of a volume that cannot be read in full.
    async fn back_up_damaged(&mut self) -> Taken {
        self.skip_hour(&self.writer.cluster.clone());
        self.writer.take().await.unwrap()
    }

    /// The offsets of a file's unreadable ranges in a backup.
    async fn gaps(&self, manifest: &Manifest, ino: Ino) -> Vec<u64> {
        let index = self.repository.reader(manifest.series).index(manifest.volumes[0].root);
        let (mut scan, mut gaps) = (index.scan(vec![Keys::ranges(ino)]), Vec::new());
        while let Some(Entry::Range { offset, content, .. }) = scan.next().await.unwrap() {
            gaps.extend((content == Content::Unreadable).then_some(offset));
        }
        gaps
    }

    /// Damages the extent at an offset of a file, or repairs it again.
    fn flip(&self, ino: Ino, offset: usize) {
        self.writer.cluster.flip(self.volumes[0], ino, offset as u64);
    }

    fn unlink(&self, name: &str) {
        self.mount().call(Command::Unlink {
            parent: Ino::ROOT,
            name: name.into(),
            pinned: false,
            cred: ROOT,
        });
        self.writer.cluster.metadata().settle();
    }
}

#[tokio::test]
async fn the_next_backup_is_whole_whichever_pack_is_lost_or_corrupt() {
    let (mut start, mut random) = (World::simple().await, Random::new(seed()));
    start.writer.tuning.page_records = 4;
    start.create_file("file", 12, EXTENT).await;
    start.back_up().await;
    start.work(&mut random, 10).await;
    let manifest = start.back_up().await.manifest;
    start.work(&mut random, 10).await;
    start.writer.damaged = start.listed().await;
    for pack in start.packs(&manifest).await.into_iter().filter(|pack| pack.kind != PackKind::Copy) {
        for is_lost in [true, false] {
            let mut world = start.fork().await;
            let copy = (pack.kind == PackKind::Index).then_some(PackId { kind: PackKind::Copy, ..pack });
            for pack in copy.into_iter().chain([pack]) {
                match is_lost {
                    true => world.writer.store.lose(&pack.object(manifest.series)),
                    false => world.writer.store.flip(&pack.object(manifest.series), 50),
                }
                world.writer.job.damaged_packs.extend((!is_lost).then_some(pack));
            }
            world.next_hour().await;
            let taken = world.writer.take().await.unwrap();
            assert_eq!(taken.warnings, [Warning::Repaired]);
            assert!(pack.kind == PackKind::Index || taken.uploaded_bytes < 8 * EXTENT as u64, "{taken:?}");
            world.check().await;
            world.next_hour().await;
            assert_eq!(world.writer.take().await.unwrap().warnings, []);
        }
    }
}

#[tokio::test]
async fn a_corrupt_index_that_no_verification_has_found_is_rebuilt() {
    let mut world = World::simple().await;
    world.create_file("file", 1, EXTENT).await;
    let Taken { name, manifest, .. } = world.back_up().await;
    let root = manifest.volumes[0].root.unwrap();
    for kind in [PackKind::Index, PackKind::Copy] {
        world
            .writer
            .store
            .flip(&PackId { kind, ..root.pack }.object(manifest.series), u64::from(root.offset) + 50);
    }
    world.writer.damaged.push(name);
    assert_eq!(world.back_up().await.warnings, [Warning::Repaired]);
    world.check().await;
}

#[tokio::test]
async fn a_lost_manifest_starts_a_new_series() {
    let mut world = World::simple().await;
    let name = world.back_up().await.name;
    name.objects().iter().for_each(|object| world.writer.store.lose(object));
    assert_eq!(world.back_up().await.warnings, [Warning::ManifestLost(name.id.series)]);
    world.check().await;
}

#[tokio::test]
async fn a_synthetic_full_finds_a_missed_change_and_trusts_no_reference() {
    let mut world = World::simple().await;
    let ino = world.create_file("file", 2, EXTENT).await;
    world.back_up().await;
    // The base moves on without a backup, as if one had missed this write.
    world.mount().write(ino, EXTENT as u64, &content(7, 2 * EXTENT), EXTENT).await;
    world.writer.change(Action::Snapshot { point: 7, is_flushed: true });
    let plan = world.writer.plan();
    let mut note: serde_json::Value = serde_json::from_slice(&plan.manifest).unwrap();
    note["newest"]["point"] = 7.into();
    let new = note.to_string().into_bytes();
    world.writer.change(Action::Record {
        series: plan.series,
        point: 7,
        old: plan.manifest,
        new: new.clone(),
    });
    world.writer.change(Action::Confirm { point: 7, manifest: new });

    world.hour += 30 * 24;
    world.next_hour().await;
    assert_eq!(world.writer.take().await.unwrap().warnings, [Warning::IndexDiffered("v0".into())]);
    world.check().await;
}

#[tokio::test]
async fn an_unreadable_range_makes_backups_partial_until_it_is_repaired_rewritten_or_deleted() {
    for (remedy, is_rebuilt) in
        ["repair", "rewrite", "delete"].into_iter().flat_map(|one| [(one, false), (one, true)])
    {
        let mut world = World::simple().await;
        let ino = world.create_file("bad", 3, EXTENT).await;
        world.back_up().await;
        world.mount().write(ino, EXTENT as u64, &content(7, EXTENT), EXTENT).await;
        world.create_file("good", 1, EXTENT).await;
        world.flip(ino, EXTENT);
        for _ in 0..2 {
            let Taken { name, manifest, warnings, .. } = world.back_up_damaged().await;
            let volume = &manifest.volumes[0];
            assert_eq!(
                (volume.unreadable_files, &volume.unreadable_paths[..]),
                (1, &["/bad".to_owned()][..])
            );
            assert_eq!((world.gaps(&manifest, ino).await, warnings), (vec![EXTENT as u64], Vec::new()));
            world.writer.damaged.push(name);
            world.hour += if is_rebuilt { 30 * 24 } else { 0 };
        }
        match remedy {
            "repair" => world.flip(ino, EXTENT),
            "rewrite" => _ = world.mount().write(ino, EXTENT as u64, &content(8, EXTENT), EXTENT).await,
            _ => world.unlink("bad"),
        }
        assert!(!world.back_up().await.manifest.is_partial(), "{remedy}");
        world.check().await;
    }
}

#[tokio::test]
async fn more_unreadable_files_than_a_manifest_remembers_are_all_counted_and_retried() {
    let mut world = World::simple().await;
    world.writer.tuning = Tuning::default();
    let (from, mut mount) = (world.create_file("bad", 1, 5_000).await, world.mount());
    for name in 0..1_010 {
        let to = mount.create(Ino::ROOT, &name.to_string(), NewKind::File);
        mount.call(Command::CopyRange {
            from,
            from_offset: 0,
            to,
            to_offset: 0,
            len: 5_000,
            kill_priv: false,
        });
    }
    world.flip(from, 0);
    let volume = world.back_up_damaged().await.manifest.volumes.remove(0);
    assert_eq!((volume.unreadable_files, volume.unreadable_paths.len()), (1_011, 100));
    world.flip(from, 0);
    let manifest = world.back_up_damaged().await.manifest;
    assert!(!manifest.is_partial() && world.gaps(&manifest, Ino(from.0 + 1_010)).await.is_empty());
}

#[tokio::test]
async fn repacking_keeps_data_that_the_source_has_lost_since() {
    let mut world = World::simple().await;
    let ino = world.create_file("kept", 1, EXTENT).await;
    world.create_file("removed", 3, EXTENT).await;
    world.back_up().await;
    world.unlink("removed");
    world.back_up().await;
    world.hour += 30 * 24;
    world.next_hour().await;
    world.flip(ino, 0);
    let manifest = world.writer.take().await.unwrap().manifest;
    assert!(manifest.full == 3 && !manifest.is_partial());
    world.check().await;
}

#[tokio::test]
async fn a_corrupt_intent_fails_the_backup_and_frees_its_snapshot() {
    let mut world = World::new(0, 1, true, memory_store::Kind::Plain).await;
    let ino = world.create_file("file", 1, 100).await;
    let mut writes =
        vec![LoggedWrite { dseq: Dseq(9), offset: 0, time: Nanos(1), kill_priv: false, data: vec![1; 9] }];
    let cipher =
        Some(extents::encrypt_writes(&extents::VolumeKey::from_bytes(&[9; 32]).unwrap(), ino, &mut writes));
    let grant = site_fixture::names(&world.writer.cluster.metadata(), world.volumes[0])[1].2.grant;
    world.mount().call(Command::Intent(namespace::Intent { ino, grant, writes, cipher }));
    assert_eq!(world.writer.take().await.unwrap_err().kind, ErrorKind::Refused);
    assert_eq!(world.held_snapshots(), [0]);
    world.unlink("file");
    world.back_up().await;
    world.check().await;
}

#[tokio::test]
async fn a_full_target_loses_nothing_and_failed_attempts_do_not_fill_it() {
    let mut world = World::simple().await;
    world.writer.tuning.page_records = 1;
    world.create_file("old", 2, EXTENT).await;
    world.back_up().await;
    world.create_file("large", 20, EXTENT).await;
    world.create_file("small", 2, EXTENT).await;
    let (store, usage) = (world.writer.store.clone(), world.writer.store.usage());
    store.set_quota(Some(usage + 10 * EXTENT as u64));
    for _ in 0..3 {
        world.next_hour().await;
        assert_eq!(world.writer.take().await.unwrap_err().kind, ErrorKind::TargetFull);
        assert_eq!(store.usage(), usage);
        world.check().await;
    }
    world.unlink("large");
    world.back_up().await;
    world.check().await;
    world.check_leaks().await;
}

#[tokio::test]
async fn a_full_target_keeps_the_checkpoint_unless_the_volume_has_shrunk() {
    let mut world = World::simple().await;
    (world.writer.tuning.page_records, world.writer.tuning.checkpoint_interval) = (1, Duration::ZERO);
    world.create_file("large", 20, EXTENT).await;
    world.writer.store.set_quota(Some(10 * EXTENT as u64));
    world.next_hour().await;
    assert_eq!(world.writer.take().await.unwrap_err().kind, ErrorKind::TargetFull);
    let enlarged = world.fork().await.writer;
    enlarged.store.set_quota(None);
    assert!(enlarged.take().await.unwrap().is_resumed);

    world.unlink("large");
    assert_eq!(world.writer.take().await.unwrap_err().kind, ErrorKind::TargetFull);
    assert_eq!(world.held_snapshots(), [0]);
}

#[tokio::test]
async fn a_backup_whose_manifests_someone_has_deleted_is_reported_until_it_is_deleted() {
    let mut world = World::simple().await;
    let mut names = Vec::new();
    for _ in 0..4 {
        names.push(world.back_up().await.name);
    }
    // The first has expired.
    let (upkeep, lost) = (world.writer.upkeep(), names[1]);
    let damaged = async || upkeep.verify(lost.id.series, None, None).await.unwrap().damaged_backups;
    assert_eq!((world.listed().await, damaged().await), (names[1..].to_vec(), Vec::new()));
    lost.objects().iter().for_each(|object| world.writer.store.lose(object));
    for _ in 0..3 {
        assert_eq!(damaged().await, [lost]);
        names.push(world.back_up().await.name);
    }
    assert_eq!(upkeep.find(&lost.id.to_string()).await, Ok(lost));
    assert!(upkeep.delete(&lost, names.last()).await.unwrap().is_gone);
    assert_eq!(damaged().await, []);
    assert!(!world.back_up().await.manifest.kept.contains(&lost));
    world.check_leaks().await;
}
