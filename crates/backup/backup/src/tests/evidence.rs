//! Whoever sees damage in the bucket records it, and no later backup builds on it.

use std::collections::BTreeSet;

use backup_format::{Damage, Depth, Manifest, PackId, PackKind, Repository, verify};
use memory_store::Kind;

use super::world::World;
use crate::{DAMAGED_PACKS_MAX, Taken, Warning};

const EXTENT: usize = 20 << 10;

/// A world whose one backup has a data pack for each of so many extents.
async fn with_backup(kind: Kind, extents: u64) -> (World, Taken, Vec<PackId>) {
    let mut world = World::new(0, 1, false, kind).await;
    world.writer.tuning.page_records = 1;
    world.create_file("file", extents, EXTENT).await;
    let taken = world.back_up().await;
    let packs = data_packs(&world.repository, &taken.manifest).await;
    assert_eq!(packs.len() as u64, extents);
    (world, taken, packs)
}

async fn data_packs(repository: &Repository, manifest: &Manifest) -> Vec<PackId> {
    let packs = repository.reader(manifest.series).pack_list(&manifest.packs).await.unwrap();
    packs.iter().map(|(pack, _)| pack).filter(|pack| pack.kind == PackKind::Data).collect()
}

#[tokio::test]
async fn a_corrupt_pack_that_any_reader_has_met_is_not_used_again() {
    let (mut world, Taken { name, manifest, .. }, packs) = with_backup(Kind::Plain, 3).await;
    world.writer.store.flip(&packs[1].object(manifest.series), 50);
    let index = world.repository.reader(manifest.series).index(manifest.volumes[0].root);
    let mut contents = index.contents(vec![backup_format::Keys::all_ranges()]);
    while contents.next().await.unwrap().is_some() {}
    world.repository.report_met_damage(Some(name)).await.unwrap();
    assert_eq!(world.check_sound(manifest.series).await, 0);

    world.writer.damaged.push(name);
    let taken = world.back_up().await;
    assert!(taken.warnings == [Warning::Repaired] && taken.uploaded_bytes < 2 * EXTENT as u64, "{taken:?}");
    world.check().await;
    assert_eq!(world.writer.verify(None).await.damaged_backups, [name]);
    world.writer.upkeep().delete(&name, Some(&taken.name)).await.unwrap();
    world.check_leaks().await;
}

#[tokio::test]
async fn more_corrupt_packs_than_the_leader_remembers_are_all_replaced() {
    let (start, Taken { name, manifest, .. }, packs) =
        with_backup(Kind::Plain, DAMAGED_PACKS_MAX as u64 + 9).await;
    packs.iter().for_each(|pack| start.writer.store.flip(&pack.object(manifest.series), 50));
    let found = verify(&start.repository, &[name], Depth::Full, &Default::default()).await.unwrap().damage();
    for has_report in [true, false] {
        let mut world = start.fork().await;
        if has_report {
            world.repository.report_damage(manifest.series, &found).await.unwrap();
        }
        world.writer.job.damaged_packs = found.packs.iter().rev().take(DAMAGED_PACKS_MAX).copied().collect();
        world.writer.damaged.push(name);
        assert_eq!(world.back_up().await.warnings, [Warning::Repaired]);
        world.check().await;
        assert_eq!(world.back_up().await.uploaded_bytes, 0, "only the damaged backup's packs are distrusted");
    }
}

#[tokio::test]
async fn a_bad_sample_widens_the_verification_until_it_finds_no_more() {
    let (world, Taken { manifest, .. }, packs) = with_backup(Kind::Plain, 170).await;
    packs.iter().for_each(|pack| world.writer.store.flip(&pack.object(manifest.series), 50));
    let first = world.writer.verify(None).await;
    assert!(first.is_widening && first.corrupt_packs < 9, "{first:?}");
    let second = world.writer.verify(Some(&first)).await;
    assert_eq!((second.corrupt_packs, second.is_widening), (170, false));
    let third = world.writer.verify(Some(&second)).await;
    assert_eq!((third.corrupt_packs, third.is_widening), (170, false));
}

#[tokio::test]
async fn an_archived_pack_is_damage_until_it_is_copied_back() {
    let (world, Taken { name, manifest, .. }, packs) = with_backup(Kind::Plain, 3).await;
    let object = packs[0].object(manifest.series);
    world.writer.store.set_archived(&object, true);
    let quick = verify(&world.repository, &[name], Depth::QUICK, &Default::default()).await.unwrap();
    assert_eq!(quick.damage(), Damage { packs: BTreeSet::new(), backups: [name].into() });
    world.writer.verify(None).await;
    assert_eq!(world.check_sound(manifest.series).await, 0);
    world.writer.store.set_archived(&object, false);
    world.writer.verify(None).await;
    assert_eq!(world.check_sound(manifest.series).await, 1);
}

#[tokio::test]
async fn the_backups_of_an_emptied_prefix_are_recovered_before_a_lifecycle_rule_deletes_them() {
    for is_overwritten in [false, true] {
        let (mut world, Taken { name, manifest, .. }, _) = with_backup(Kind::Versioned, 3).await;
        let (store, needed) = (world.writer.store.client(), world.writer.verify(None).await.packs);
        if is_overwritten {
            store.overwrite_and_delete_all();
        } else {
            for object in store.names() {
                store.shared().delete(&object).await.unwrap();
            }
        }
        let quick = verify(&world.repository, &[name], Depth::QUICK, &Default::default()).await.unwrap();
        assert!(quick.is_clean() && quick.hidden.len() as u64 == needed + 2, "{quick:?}");

        world.repository.manifests(None).await.unwrap();
        assert_eq!(world.repository.take_hidden(), [name].into(), "a listing shows it too");

        let taken = world.back_up().await;
        assert_eq!((taken.hidden_packs, taken.uploaded_bytes), (needed, 0));
        assert_eq!(world.writer.verify(None).await.hidden_objects, 2, "both copies of the first manifest");
        store.expire_noncurrent();
        assert_eq!(world.writer.verify(None).await.hidden_objects, 0);
        assert_eq!(world.check_sound(manifest.series).await, 2);
    }
}

#[tokio::test]
async fn a_reader_that_may_not_list_versions_is_told_so_instead_of_that_nothing_is_there() {
    let (world, ..) = with_backup(Kind::Versioned, 1).await;
    let store = world.writer.store.client();
    store.overwrite_and_delete_all();
    store.deny_version_listings();
    let error = Repository::open(store.shared(), world.repository.key().clone()).await.err().unwrap();
    assert!(error.to_string().contains("s3:ListBucketVersions"), "{error}");
}
