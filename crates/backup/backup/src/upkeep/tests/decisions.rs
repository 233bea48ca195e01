//! Keeping and deleting. No cluster has state of its own, so each step might as well run in another one.

use backup_format::Standing;
use clock::Clock;
use memory_store::{Counts, Fault, Kind};

use super::rig::{HOUR, KINDS, LOCK, Rig, SERIES};
use crate::ErrorKind;
use crate::upkeep::{Deleted, after};

const GONE: Deleted = Deleted { is_gone: true, locked_until: None };
const LATER: Deleted = Deleted { is_gone: false, locked_until: None };

#[tokio::test]
async fn the_latest_decision_wins_whatever_the_clock_shows() {
    let rig = Rig::with_backups(Kind::Locking, "1h:1", 3).await;
    let name = rig.name(1);
    rig.expire().await.unwrap();
    for (is_kept, standing) in [(true, Standing::Kept), (false, Standing::Expired), (true, Standing::Kept)] {
        rig.upkeep.keep(&name, is_kept).await.unwrap();
        assert_eq!(rig.standing(1).await, standing);
        rig.clock.set_back(HOUR / 60);
    }
    rig.upkeep.delete(&name, None).await.unwrap();
    assert_eq!(rig.standing(1).await, Standing::Deleted);
    rig.upkeep.keep(&name, true).await.unwrap();
    for _ in 0..6 {
        rig.upkeep.renew(SERIES, None).await.unwrap();
        rig.clock.advance(LOCK / 2);
        rig.expire().await.unwrap();
    }
    rig.check_only(&[1, 3], "kept").await;
}

#[tokio::test]
async fn a_corrupt_mark_keeps_a_backup_and_a_forged_one_ends_none() {
    let rig = Rig::with_backups(Kind::Plain, "1h:2", 3).await;
    rig.upkeep.keep(&rig.name(1), true).await.unwrap();
    let mark = |number, suffix| format!("marks/{SERIES}/{}.{suffix}", rig.name(number));
    let (store, sealed) = (rig.store.shared(), rig.store.shared().get(&mark(1, "kept"), None).await.unwrap());
    rig.store.flip(&mark(1, "kept"), 30);
    for forged in
        [mark(1, "deleted"), mark(2, "deleted"), mark(2, "expired"), format!("marks/{SERIES}/series.deleted")]
    {
        store.put(&forged, sealed.clone()).await.unwrap();
    }
    rig.upkeep.tidy(SERIES).await.unwrap();
    rig.expire().await.unwrap();
    rig.check_only(&[1, 2, 3], "forged").await;
    rig.upkeep.keep(&rig.name(1), false).await.unwrap();
    rig.expire().await.unwrap();
    rig.check_only(&[2, 3], "no longer kept").await;
}

#[tokio::test]
async fn the_newest_backup_is_removed_only_after_its_successor_or_with_the_series() {
    let mut rig = Rig::with_backups(Kind::Versioned, "none", 2).await;
    assert_eq!(rig.upkeep.delete(&rig.name(2), None).await, Ok(LATER));
    assert_eq!(rig.standing(2).await, Standing::Deleted);
    rig.back_up().await;
    rig.expire().await.unwrap();
    rig.check_only(&[1, 3], "after the next backup").await;

    assert_eq!(rig.upkeep.delete(&rig.name(3), rig.taken.last()).await, Ok(LATER));
    assert_eq!(rig.upkeep.delete(&rig.name(1), rig.taken.last()).await, Ok(GONE));
    rig.check_only(&[3], "the plan still needs it").await;
    assert_eq!(rig.upkeep.delete(&rig.name(3), None).await, Ok(GONE));
    rig.check_only(&[], "without a plan").await;
    assert_eq!(rig.upkeep.delete(&rig.name(3), None).await.unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(rig.upkeep.keep(&rig.name(3), true).await.unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(rig.upkeep.delete_series(SERIES).await.unwrap_err().kind, ErrorKind::NotFound);
}

#[tokio::test]
async fn a_deleted_series_leaves_nothing_once_its_writer_is_silent_and_its_locks_have_ended() {
    for (kind, backups) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 4)]) {
        let (mut rig, case) =
            (Rig::with_backups(kind, "none", backups).await, format!("{kind:?}, {backups}"));
        rig.upload().await;
        rig.store.shared().put(&format!("checkpoints/{SERIES}/5-0"), vec![1]).await.unwrap();
        assert_eq!(rig.upkeep.series().await, Ok(vec![SERIES]));
        let until = after(rig.clock.now(), 2 * LOCK);
        let locked_until = (kind == Kind::Locking && backups > 0).then_some(until);
        assert_eq!(rig.upkeep.delete_series(SERIES).await, Ok(Deleted { locked_until, ..LATER }), "{case}");
        for _ in 0..4 {
            rig.upkeep.renew(SERIES, None).await.unwrap();
            rig.clock.advance(LOCK / 2);
            rig.upkeep.tidy(SERIES).await.unwrap();
            rig.check(&case).await;
        }
        rig.check_only(&[], &case).await;
    }
}

#[tokio::test]
async fn a_deletion_that_is_interrupted_anywhere_is_finished_or_has_not_begun() {
    let start = Rig::with_backups(Kind::Versioned, "none", 2).await;
    start.clock.advance(HOUR);
    for is_series in [false, true] {
        for request in 0.. {
            let (rig, case) = (start.fork().await, format!("series: {is_series}, request {request}"));
            rig.store.fail_from(request, Fault::After);
            let deleted = if is_series {
                rig.upkeep.delete_series(SERIES).await
            } else {
                rig.upkeep.delete(&rig.name(1), None).await
            };
            let Counts { puts, faults, .. } = rig.store.counts();
            rig.store.heal();
            rig.check(&case).await;
            rig.upkeep.tidy(SERIES).await.unwrap();
            rig.check_only(
                if puts == 0 {
                    &[1, 2]
                } else if is_series {
                    &[]
                } else {
                    &[2]
                },
                &case,
            )
            .await;
            if faults == 0 {
                assert_eq!(deleted, Ok(GONE));
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_full_bucket_allows_deleting_and_read_only_credentials_do_not() {
    let rig = Rig::with_backups(Kind::Versioned, "none", 4).await;
    rig.store.set_read_only(true);
    assert_eq!(rig.upkeep.delete(&rig.name(1), None).await.unwrap_err().kind, ErrorKind::Refused);
    rig.store.set_read_only(false);
    rig.upkeep.keep(&rig.name(1), true).await.unwrap();
    rig.store.set_quota(Some(0));
    assert_eq!(rig.upkeep.delete(&rig.name(1), None).await, Ok(GONE));
    assert_eq!(rig.upkeep.delete(&rig.name(4), None).await.unwrap_err().kind, ErrorKind::TargetFull);
    rig.check_only(&[2, 3, 4], "one backup").await;
    assert_eq!(rig.upkeep.delete_series(SERIES).await, Ok(GONE));
    rig.check_only(&[], "the series").await;
}

#[tokio::test]
async fn deleting_the_only_listed_backup_spares_those_that_the_listing_omits() {
    let rig = Rig::with_backups(Kind::Plain, "none", 2).await;
    let hidden = rig.name(1).objects();
    rig.store.hide_from_listings(move |name| hidden.iter().any(|object| object == name));
    assert_eq!(rig.upkeep.delete(&rig.name(2), None).await, Ok(LATER));
    rig.store.heal();
    assert_eq!(rig.standing(1).await, Standing::Ordinary);
    rig.check_backups(&[rig.name(1)], "it was not listed").await;
}

#[tokio::test]
async fn a_deleted_base_goes_with_its_plan_unless_another_backup_remains() {
    let rig = Rig::with_backups(Kind::Versioned, "none", 2).await;
    for (deleted, remaining) in [(2, &[1u64, 2][..]), (1, &[][..])] {
        rig.upkeep.delete(&rig.name(deleted), rig.taken.last()).await.unwrap();
        rig.upkeep.release_base(SERIES).await.unwrap();
        rig.upkeep.tidy(SERIES).await.unwrap();
        rig.check_only(remaining, "its plan is deleted").await;
    }
}

#[tokio::test]
async fn a_series_without_a_backup_is_listed_and_can_be_deleted() {
    let mut rig = Rig::new(Kind::Versioned, "none").await;
    let manifest = rig.upload().await;
    rig.clock.advance(2 * HOUR);
    let unfinished = async |rig: &Rig| {
        let repository = &rig.upkeep.repository;
        repository.unfinished(&repository.manifests(None).await.unwrap()).await.unwrap()
    };
    assert_eq!(unfinished(&rig).await, [SERIES]);

    let mut finished = rig.fork().await;
    finished.publish(manifest).await;
    assert_eq!(unfinished(&finished).await, []);
    assert_eq!(finished.upkeep.delete_through(SERIES, 0).await.unwrap_err().kind, ErrorKind::Refused);
    finished.check_only(&[1], "finished").await;

    assert_eq!(rig.upkeep.delete_through(SERIES, 0).await, Ok(GONE));
    rig.check_only(&[], "deleted").await;
}

#[tokio::test]
async fn deleting_a_series_costs_the_same_for_each_backup_and_spares_one_that_was_not_seen() {
    let mut requests = Vec::new();
    for count in [6, 60] {
        let rig = Rig::with_backups(Kind::Versioned, "none", count).await;
        assert_eq!(rig.upkeep.delete_through(SERIES, count - 1).await.unwrap_err().kind, ErrorKind::Refused);
        rig.store.take_counts();
        assert_eq!(rig.upkeep.delete_through(SERIES, count).await, Ok(GONE));
        requests.push(rig.store.take_counts().requests);
        rig.check_only(&[], "deleted").await;
    }
    assert!(requests[1] <= 11 * requests[0], "{requests:?}");
}
