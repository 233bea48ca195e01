//! Expiry on every kind of bucket, with faults, incomplete listings and damage.

use backup_format::{Manifest, PackId, PackKind, Standing};
use memory_store::{Fault, Kind};

use super::rig::{HOUR, KINDS, LOCK, Rig, SERIES};
use crate::ErrorKind;
use crate::upkeep::Live;

#[tokio::test]
async fn expiry_frees_the_space_in_every_kind_of_bucket() {
    for kind in KINDS {
        let mut rig = Rig::with_backups(kind, "1h:2", 8).await;
        rig.clock.advance(2 * LOCK);
        rig.store.set_page_size(3);
        // A plain DELETE of a missing object leaves a delete marker.
        let [first, _] = rig.name(1).objects();
        rig.store.shared().delete(&first.replace("0000000001-", "0000000000-")).await.unwrap();
        let (before, swept) = (rig.store.usage(), rig.expire().await.unwrap());
        assert_eq!((swept.backups, swept.waiting_bytes), (6, 0), "{kind:?}");
        assert!(swept.bytes > 0 && rig.store.usage() + swept.bytes < before, "{kind:?}");
        rig.check_only(&[7, 8], &format!("{kind:?}")).await;
        rig.back_up().await;
        rig.check("the next backup").await;
    }
}

#[tokio::test]
async fn a_fault_at_any_request_damages_nothing_and_the_next_expiry_finishes() {
    for kind in [Kind::Plain, Kind::Locking] {
        let start = Rig::with_backups(kind, "1h:1", 4).await;
        start.upkeep.keep(&start.name(2), true).await.unwrap();
        // Only the lock of the first backup has ended.
        start.clock.advance(2 * LOCK - 3 * HOUR);
        let expected: &[u64] = if kind == Kind::Plain { &[2, 4] } else { &[2, 3, 4] };
        for (request, fault) in (0..).flat_map(|request| [(request, Fault::Before), (request, Fault::After)])
        {
            let (rig, case) = (start.fork().await, format!("{kind:?}, {fault:?} request {request}"));
            rig.store.fail_from(request, fault);
            let expired = rig.expire().await;
            if rig.store.counts().faults == 0 {
                assert!(expired.is_ok() && request > 20, "{case}");
                break;
            }
            assert_eq!(expired.unwrap_err().kind, ErrorKind::Unavailable, "{case}");
            rig.check(&case).await;
            rig.store.heal();
            assert_eq!(rig.upkeep.repository.missing(SERIES).await.unwrap(), [], "{case}");
            rig.expire().await.unwrap();
            rig.check_only(expected, &case).await;
        }
    }
}

#[tokio::test]
async fn an_incomplete_listing_loses_nothing() {
    let start = Rig::with_backups(Kind::Versioned, "1h:2", 7).await;
    start.upkeep.keep(&start.name(1), true).await.unwrap();
    let of_backup =
        |number| vec![format!("backups/{SERIES}/{number:010}"), format!("marks/{SERIES}/{SERIES}-{number}-")];
    let whole_folders =
        [vec![String::new()], vec!["backups/".into(), "marks/".into()], vec!["marks/".into()]];
    for hidden in (1..=7u64).map(of_backup).chain(whole_folders) {
        let (rig, case) = (start.fork().await, format!("without {hidden:?}"));
        rig.store.hide_from_listings(move |name| hidden.iter().any(|prefix| name.starts_with(prefix)));
        rig.expire().await.unwrap();
        rig.check(&case).await;
        rig.store.heal();
        rig.expire().await.unwrap();
        rig.check_only(&[1, 6, 7], &case).await;
    }
}

#[tokio::test]
async fn nothing_is_deleted_while_it_is_unknown_what_a_kept_backup_needs() {
    let start = Rig::with_backups(Kind::Plain, "1h:3", 8).await;
    let segment = start.upkeep.repository.manifest(&start.name(6)).await.unwrap().packs.pop().unwrap().pack;
    let list = [segment, PackId { kind: PackKind::Copy, ..segment }].map(|pack| pack.object(SERIES));
    for damaged in [start.name(6).objects(), list] {
        let rig = start.fork().await;
        damaged.iter().for_each(|object| rig.store.flip(object, 30));
        assert_eq!(rig.expire().await.unwrap_err().kind, ErrorKind::Damaged);
        assert_eq!(rig.store.counts().deletes, 0);

        let name = rig.upkeep.find(&rig.name(6).id.to_string()).await.unwrap();
        assert!(rig.upkeep.delete(&name, rig.taken.last()).await.unwrap().is_gone);
        rig.expire().await.unwrap();
        rig.check_only(&[5, 7, 8], "after the deletion").await;
    }
}

#[tokio::test]
async fn manual_damaged_and_restoring_backups_push_out_no_other() {
    let mut rig = Rig::with_backups(Kind::Plain, "1h:2", 3).await;
    rig.clock.advance(HOUR);
    let manual = Manifest { is_manual: true, ..rig.upload().await };
    rig.publish(manual).await;
    rig.back_up().await;
    let (in_use, damaged) = ([rig.name(1).id], [rig.name(5)]);
    rig.upkeep.expire(&Live { in_use: &in_use, damaged: &damaged, ..rig.live() }).await.unwrap();
    rig.check_only(&[1, 2, 3, 4, 5], "all have a reason to stay").await;
    rig.back_up().await;
    rig.expire().await.unwrap();
    rig.check_only(&[4, 5, 6], "only the manual one has").await;
}

#[tokio::test]
async fn a_full_bucket_is_freed_also_under_a_lock() {
    for kind in [Kind::Versioned, Kind::Locking] {
        let rig = Rig::with_backups(kind, "1h:1", 4).await;
        rig.store.set_quota(Some(0));
        for _ in 0..=4 {
            rig.upkeep.renew(SERIES, Some(&rig.live())).await.unwrap();
            rig.expire().await.unwrap();
            rig.clock.advance(LOCK / 2);
        }
        rig.check_only(&[4], &format!("{kind:?}")).await;
    }
}

#[tokio::test]
async fn a_locked_backup_stays_whole_until_its_lock_ends_even_if_its_plan_is_gone() {
    let rig = Rig::with_backups(Kind::Locking, "1h:1", 4).await;
    let swept = rig.expire().await.unwrap();
    assert!(swept.backups == 0 && swept.bytes == 0 && swept.waiting_bytes > 0, "{swept:?}");
    assert_eq!((rig.standing(3).await, rig.standing(4).await), (Standing::Expired, Standing::Ordinary));
    for _ in 0..2 * LOCK.as_secs() / HOUR.as_secs() {
        rig.clock.advance(HOUR);
        rig.upkeep.renew(SERIES, None).await.unwrap();
        rig.upkeep.tidy(SERIES).await.unwrap();
        rig.check("while the locks end").await;
    }
    rig.check_only(&[4], "afterward").await;
}

#[tokio::test]
async fn the_series_of_deleted_volumes_expires_except_for_what_a_user_keeps_or_another_cluster_continues() {
    for (through, kept, left) in [(3, None, &[][..]), (3, Some(1), &[1, 3]), (2, None, &[1, 2, 3])] {
        let rig = Rig::with_backups(Kind::Versioned, "none", 3).await;
        if let Some(number) = kept {
            rig.upkeep.keep(&rig.name(number), true).await.unwrap();
        }
        rig.upkeep.expire_all(SERIES, through).await.unwrap();
        rig.upkeep.release_base(SERIES).await.unwrap();
        rig.upkeep.tidy(SERIES).await.unwrap();
        rig.check_only(left, "after its end").await;
    }
}

#[tokio::test]
async fn an_expiry_measures_the_series() {
    let rig = Rig::with_backups(Kind::Locking, "1h:1", 5).await;
    let swept = rig.expire().await.unwrap();
    let packs = rig.store.shared().list("packs/", object::Depth::All).await.unwrap().versions;
    let stored: u64 = packs.iter().map(|pack| pack.size).sum();
    assert!(swept.stored_bytes == Some(stored) && (1..stored).contains(&swept.waiting_bytes), "{swept:?}");
    assert_eq!(rig.upkeep.verify(SERIES, None, None).await.unwrap().stored_bytes, stored);
}
