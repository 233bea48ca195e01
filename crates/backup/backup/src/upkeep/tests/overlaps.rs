//! Two clusters at once. The first is paused at each of its requests, while the second does all its work.

use std::pin::{Pin, pin};

use backup_format::{Manifest, Standing, hold_object};
use futures_util::future::poll_immediate;
use memory_store::Kind;

use super::rig::{HOUR, LOCK, Rig, SERIES};
use crate::ErrorKind;
use crate::upkeep::withdraw;

/// Runs `work` until the cluster has sent so many requests, and returns its result if it ends earlier.
async fn advance<F: Future>(mut work: Pin<&mut F>, rig: &Rig, requests: u64) -> Option<F::Output> {
    while rig.store.counts().requests < requests {
        if let Some(done) = poll_immediate(work.as_mut()).await {
            return Some(done);
        }
        tokio::task::yield_now().await;
    }
    None
}

#[tokio::test]
async fn a_keep_that_succeeds_is_never_overtaken_by_an_expiry() {
    let (start, mut outcomes) = (Rig::with_backups(Kind::Versioned, "1h:1", 4).await, [0, 0]);
    start.upkeep.delete(&start.name(2), None).await.unwrap();
    start.upkeep.delete(&start.name(3), None).await.unwrap();
    for is_expiry_paused in [true, false] {
        for requests in 0.. {
            let (rig, case) =
                (start.fork().await, format!("expiry paused: {is_expiry_paused}, after {requests}"));
            let (other, name) = (rig.twin().await, rig.name(1));
            let (mut expiry, mut keep) = (pin!(rig.expire()), pin!(other.upkeep.keep(&name, true)));
            let (kept, expired) = if is_expiry_paused {
                let None = advance(expiry.as_mut(), &rig, requests).await else { break };
                (keep.await, expiry.await)
            } else {
                let None = advance(keep.as_mut(), &other, requests).await else { break };
                let expired = expiry.await;
                (keep.await, expired)
            };
            expired.unwrap();
            rig.expire().await.unwrap();
            outcomes[usize::from(kept.is_ok())] += 1;
            assert!(
                kept.as_ref().err().is_none_or(|error| error.kind == ErrorKind::NotFound),
                "{case}: {kept:?}"
            );
            rig.check_only(if kept.is_ok() { &[1, 4] } else { &[4] }, &case).await;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 2), "{outcomes:?}");
}

#[tokio::test]
async fn a_sweep_never_damages_what_another_cluster_writes_meanwhile() {
    let start = Rig::with_backups(Kind::Versioned, "1h:1", 3).await;
    for is_deletion in [false, true] {
        for requests in 0.. {
            let (rig, case) = (start.fork().await, format!("deletion: {is_deletion}, after {requests}"));
            let mut writer = rig.twin().await;
            let manifest = writer.upload().await;
            let mut sweep = pin!(async {
                if is_deletion {
                    rig.upkeep.delete_series(SERIES).await.map(drop)
                } else {
                    rig.expire().await.map(drop)
                }
            });
            // A deletion covers the backups that exist until it has listed them.
            let done = advance(sweep.as_mut(), &rig, requests + if is_deletion { 6 } else { 0 }).await;
            writer.publish(manifest).await;
            writer.back_up().await;
            writer.expire().await.unwrap();
            // The sweep may fail, because the writer has expired the backup that it began with.
            if done.is_none() {
                _ = sweep.await;
            }
            writer.check(&case).await;
            assert_eq!(writer.listed().await.last(), writer.taken.last(), "{case}");
            if done.is_some() {
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_writer_that_begins_during_the_deletion_of_its_series_loses_no_pack() {
    let (start, mut continued) = (Rig::with_backups(Kind::Versioned, "none", 1).await, 0);
    for requests in 0.. {
        let (rig, case) = (start.fork().await, format!("after {requests}"));
        let mut writer = rig.twin().await;
        let mut deletion = pin!(rig.upkeep.delete_series(SERIES));
        advance(deletion.as_mut(), &rig, requests).await;
        let manifest = writer.upload().await;
        // A writer starts a new series if its base is gone.
        if writer.listed().await.is_empty() {
            break;
        }
        assert!(!deletion.await.unwrap().is_gone, "{case}");
        writer.publish(manifest).await;
        writer.upkeep.tidy(SERIES).await.unwrap();
        writer.check_only(&[2], &case).await;
        continued += 1;
    }
    assert!(continued > 10, "{continued}");
}

#[tokio::test]
async fn nothing_expires_beside_a_second_writer_until_that_has_withdrawn() {
    for kind in [Kind::Plain, Kind::Locking] {
        let mut rig = Rig::with_backups(kind, "1h:1", 3).await;
        let mut copy = rig.twin().await;
        rig.clock.advance(2 * LOCK);
        rig.back_up().await;
        copy.back_up().await;
        for writer in [&rig, &copy] {
            writer.expire().await.unwrap();
        }
        rig.check_only(&[1, 2, 3, 4, 4], "both have written").await;
        withdraw(&copy.upkeep.repository, &copy.name(4)).await.unwrap();
        rig.expire().await.unwrap();
        rig.check("withdrawn").await;
        rig.clock.advance(2 * LOCK);
        rig.expire().await.unwrap();
        rig.check_only(&[4], "unlocked").await;
        assert_eq!(rig.listed().await, [rig.name(4)]);
        assert_eq!(copy.expire().await.unwrap_err().kind, ErrorKind::NotFound);
    }
}

#[tokio::test]
async fn the_late_and_broken_backup_of_a_dead_second_writer_expires() {
    let mut rig = Rig::with_backups(Kind::Plain, "1h:1", 1).await;
    let mut copy = rig.twin().await;
    let late = copy.upload().await;
    rig.back_up().await;
    rig.expire().await.unwrap();
    copy.publish(late).await;
    rig.back_up().await;
    rig.expire().await.unwrap();
    rig.check_only(&[3], "after the next backup").await;
}

#[tokio::test]
async fn a_manual_backup_that_arrives_after_its_withdrawal_is_removed() {
    let mut rig = Rig::with_backups(Kind::Plain, "none", 1).await;
    let mut copy = rig.twin().await;
    let late = Manifest { is_manual: true, ..copy.upload().await };
    rig.back_up().await;
    let repository = &copy.upkeep.repository;
    let sealed = repository.seal_manifest(&late);
    withdraw(repository, &sealed.name).await.unwrap();
    rig.expire().await.unwrap();
    repository.put_manifest(&sealed).await.unwrap();
    assert_eq!(repository.marks(SERIES).await.unwrap().standing(&sealed.name), Standing::Deleted);
    rig.clock.advance(2 * HOUR);
    rig.expire().await.unwrap();
    rig.check_only(&[1, 2], "after the late upload").await;
}

#[tokio::test]
async fn a_restore_in_another_cluster_holds_its_backup() {
    let rig = Rig::with_backups(Kind::Versioned, "1h:1", 4).await;
    let (other, name) = (rig.twin().await, rig.name(1));
    // The simulated clock advances by half an hour for each renewal of the hold.
    let restore = async {
        for _ in 0..3 {
            rig.expire().await.unwrap();
            rig.check_only(&[1, 4], "during the restore").await;
        }
    };
    other.upkeep.holding(&name, restore).await;
    assert!(other.store.counts().puts > 5, "the hold was not renewed");

    // The hold of a killed restore ends by itself.
    other.store.shared().put(&hold_object(&name, 1), vec![1]).await.unwrap();
    assert!(!rig.upkeep.delete(&name, None).await.unwrap().is_gone);
    assert_eq!(rig.standing(1).await, Standing::Deleted);
    rig.clock.advance(2 * HOUR);
    rig.expire().await.unwrap();
    rig.check_only(&[4], "after the restore").await;

    other.store.set_read_only(true);
    assert_eq!(other.upkeep.holding(&rig.name(4), async { 5 }).await, 5);
}
