//! The daily verification.

use backup_format::PackId;
use memory_store::Kind;

use super::rig::{HOUR, Rig, SERIES};
use crate::upkeep::Verification;
use crate::upkeep::verification::PARTS;

/// The data pack of this backup.
fn data_pack(rig: &Rig, number: u64) -> PackId {
    let names = rig.store.names().into_iter().filter(|name| name.ends_with(".data"));
    names.map(|name| PackId::of_object(&name).unwrap().1).find(|pack| pack.number == number).unwrap()
}

async fn verify(rig: &Rig, last: &Verification) -> Verification {
    rig.upkeep.verify(SERIES, Some(&rig.live()), Some(last)).await.unwrap()
}

#[tokio::test]
async fn a_missing_pack_is_found_at_once_and_marks_the_backups_that_use_it() {
    let rig = Rig::with_backups(Kind::Plain, "none", 5).await;
    let pack = data_pack(&rig, 2);
    rig.store.lose(&pack.object(SERIES));
    let found = verify(&rig, &Verification::default()).await;
    assert_eq!(Vec::from_iter(found.damaged_packs), [pack]);
    assert_eq!(found.damaged_backups, rig.taken[1..4]);
}

#[tokio::test]
async fn every_pack_is_read_once_in_eighty_days_and_damage_is_remembered() {
    let rig = Rig::with_backups(Kind::Plain, "none", 2).await;
    let (mut found, mut read) = (Verification::default(), 0);
    for _ in 0..PARTS {
        found = verify(&rig, &found).await;
        read += found.packs_read;
    }
    assert_eq!(read, found.packs);

    let (pack, store) = (data_pack(&rig, 2), rig.store.shared());
    let intact = store.get(&pack.object(SERIES), None).await.unwrap();
    rig.store.flip(&pack.object(SERIES), 50);
    found.round = pack.random - 2;
    for damaged in [&[][..], &rig.taken[1..], &rig.taken[1..]] {
        found = verify(&rig, &found).await;
        assert_eq!(found.damaged_backups, damaged);
    }
    store.put(&pack.object(SERIES), intact).await.unwrap();
    assert!(rig.upkeep.repository.marks(SERIES).await.unwrap().is_damaged(&rig.name(2)));
    assert!(verify(&rig, &found).await.damaged_packs.is_empty());
    rig.check_only(&[1, 2], "after the repair").await;
}

#[tokio::test]
async fn only_the_writing_cluster_replaces_a_lost_copy_of_a_manifest() {
    let rig = Rig::with_backups(Kind::Plain, "none", 2).await;
    let ([first, _], [_, second]) = (rig.name(1).objects(), rig.name(2).objects());
    rig.store.lose(&first);
    rig.store.flip(&second, 30);
    rig.store.take_counts();
    assert_eq!(rig.upkeep.verify(SERIES, None, None).await.unwrap().damaged_backups, []);
    assert_eq!(rig.store.counts().puts, 0);
    verify(&rig, &Verification::default()).await;
    for (number, object) in [(1, first), (2, second)] {
        assert!(rig.name(number).matches(&rig.store.shared().get(&object, None).await.unwrap()));
    }
}

#[tokio::test]
async fn a_backup_that_is_removed_from_a_full_bucket_is_not_missing() {
    for is_deleted in [false, true] {
        let rig = Rig::with_backups(Kind::Plain, "1h:1", 4).await;
        rig.store.set_quota(Some(rig.store.usage()));
        if is_deleted {
            rig.upkeep.delete(&rig.name(1), rig.taken.last()).await.unwrap();
        } else {
            rig.expire().await.unwrap();
        }
        assert!(!rig.numbers().await.contains(&1));
        assert_eq!(verify(&rig, &Verification::default()).await.damaged_backups, []);
    }
}

#[tokio::test]
async fn deleting_a_damaged_newest_backup_makes_no_expired_one_missing() {
    let mut rig = Rig::with_backups(Kind::Plain, "1h:2", 3).await;
    rig.expire().await.unwrap();
    rig.back_up().await;
    rig.expire().await.unwrap();
    rig.name(4).objects().iter().for_each(|object| rig.store.flip(object, 30));
    rig.upkeep.delete(&rig.name(4), None).await.unwrap();
    rig.clock.advance(2 * HOUR);
    rig.upkeep.tidy(SERIES).await.unwrap();
    assert_eq!(rig.numbers().await, [3]);
    assert_eq!(rig.upkeep.verify(SERIES, None, None).await.unwrap().damaged_backups, []);
}
