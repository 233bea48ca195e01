//! The test of a new target.

use backup_format::MARKER;
use clock::{Clock, SimClock};
use codec::RecoveryKey;
use memory_store::{Fault, Kind, MemoryStore};
use object::DefaultRetention;

use super::rig::{HOUR, KINDS, LOCK, clock, key};
use crate::upkeep::{Probed, probe};
use crate::{Error, ErrorKind};

fn bucket(kind: Kind) -> (MemoryStore, SimClock) {
    let clock = clock();
    (MemoryStore::new(kind, clock.clone()), clock)
}

async fn add(store: &MemoryStore, clock: &SimClock, is_locked: bool) -> Result<Probed, Error> {
    probe(store.shared(), key(), is_locked.then_some(LOCK), false, clock.now()).await
}

#[track_caller]
fn assert_refused(probed: Result<Probed, Error>, reason: &str) {
    let error = probed.unwrap_err();
    assert!(error.kind == ErrorKind::Refused && error.message.contains(reason), "{error:?}");
}

#[tokio::test]
async fn a_target_is_claimed_only_if_it_has_the_lock_that_is_asked_for() {
    for kind in KINDS {
        let (store, clock) = bucket(kind);
        if kind == Kind::Locking {
            assert_eq!(add(&store, &clock, true).await, Ok(Probed::default()));
            assert!(store.shared().purge(MARKER).await.is_err(), "the marker is not locked");
            clock.advance(HOUR);
        } else {
            assert_refused(add(&store, &clock, true).await, "no Object Lock");
            assert_eq!(store.names(), [""; 0], "{kind:?}");
            assert_eq!(add(&store, &clock, false).await, Ok(Probed::default()));
        }
        assert_eq!(add(&store, &clock, false).await, Ok(Probed { existed: true, ..Probed::default() }));
        assert_eq!(store.names(), [MARKER], "{kind:?}");
    }
}

#[tokio::test]
async fn a_store_that_does_not_enforce_its_lock_is_refused() {
    let (store, clock) = bucket(Kind::Locking);
    let passing = clock.clone();
    store.before_request(move |request| {
        if request.action == memory_store::Action::Delete {
            passing.advance(HOUR);
        }
    });
    assert_refused(add(&store, &clock, true).await, "does not enforce");
}

#[tokio::test]
async fn a_prefix_that_is_not_ours_is_left_alone() {
    for (object, reason) in [("photo.jpg", "other data"), ("owner", "recovery points")] {
        let (store, clock) = bucket(Kind::Versioned);
        store.client().shared().put(object, vec![1]).await.unwrap();
        assert_refused(add(&store, &clock, false).await, reason);
        assert_eq!(store.counts().puts + store.counts().deletes, 0);
    }
    let (store, clock) = bucket(Kind::Plain);
    add(&store.client(), &clock, false).await.unwrap();
    let other_key = RecoveryKey::new(&"o".repeat(32)).unwrap();
    assert_refused(probe(store.shared(), other_key, None, false, clock.now()).await, "another backup key");
    assert_eq!(store.counts().puts + store.counts().deletes, 0);
}

#[tokio::test]
async fn a_key_with_a_comment_is_refused_unless_the_prefix_has_it_already() {
    let (store, clock) = bucket(Kind::Plain);
    let key = RecoveryKey::new(&format!("# backups\n{}", "k".repeat(32))).unwrap();
    assert_refused(probe(store.shared(), key.clone(), None, false, clock.now()).await, "a comment");
    backup_format::Repository::create(store.shared(), key.clone(), None).await.unwrap();
    assert!(probe(store.shared(), key, None, false, clock.now()).await.unwrap().existed);
}

#[tokio::test]
async fn a_harmful_lifecycle_rule_or_a_lagging_listing_is_refused() {
    let (store, clock) = bucket(Kind::Plain);
    store.hide_from_listings(|_| true);
    assert_refused(add(&store, &clock, false).await, "listing omits");
    store.heal();
    store.add_harmful_rule("after-30-days");
    assert_refused(add(&store, &clock, false).await, "after-30-days");
    assert!(!store.names().iter().any(|name| name == MARKER));
}

#[tokio::test]
async fn a_later_lifecycle_rule_is_a_danger_that_stops_no_backup() {
    let (store, clock) = bucket(Kind::Plain);
    add(&store, &clock, false).await.unwrap();
    store.add_harmful_rule("thrift");
    let probed = add(&store, &clock, false).await.unwrap();
    assert!(!probed.is_read_only && probed.danger.is_some_and(|why| why.contains("thrift")));
}

#[tokio::test]
async fn a_lock_is_tested_with_its_real_time_if_the_bucket_demands_a_long_one() {
    let (store, clock) = bucket(Kind::Locking);
    store.set_least_lock(3 * LOCK);
    assert_refused(add(&store, &clock, true).await, "limit the duration");
    store.set_least_lock(LOCK);
    assert_eq!(add(&store, &clock, true).await, Ok(Probed::default()));
    store.set_default_retention(DefaultRetention { period: 15 * LOCK, is_governance: true });
    let warnings = add(&store, &clock, true).await.unwrap().warnings;
    assert!(
        matches!(&warnings[..], [longer, mode] if longer.contains("3 days") && mode.contains("governance")),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn existing_backups_stay_available_without_write_access_or_room() {
    let (store, clock) = bucket(Kind::Locking);
    store.set_read_only(true);
    assert_refused(add(&store, &clock, true).await, "read-only");
    assert_refused(probe(store.shared(), key(), None, true, clock.now()).await, "no volume backups");
    store.set_quota(Some(0));
    assert_eq!(add(&store.client(), &clock, true).await.unwrap_err().kind, ErrorKind::TargetFull);
    store.set_quota(None);
    add(&store.client(), &clock, true).await.unwrap();

    let probed = add(&store, &clock, true).await.unwrap();
    assert!(probed.is_read_only && probed.warnings.len() == 1, "{probed:?}");
    store.take_counts();
    let probed = probe(store.shared(), key(), None, true, clock.now()).await;
    assert_eq!(probed, Ok(Probed { existed: true, is_read_only: true, ..Probed::default() }));
    assert_eq!(store.counts().puts, 0);
    store.set_quota(Some(0));
    let probed = add(&store.client(), &clock, true).await.unwrap();
    assert!(!probed.is_read_only && probed.warnings.len() == 1, "{probed:?}");
}

#[tokio::test]
async fn a_test_that_is_interrupted_anywhere_can_be_repeated() {
    for request in 0.. {
        let (store, clock) = bucket(Kind::Locking);
        store.fail_from(request, Fault::After);
        let Err(error) = add(&store, &clock, true).await else { break };
        assert_eq!(error.kind, ErrorKind::Unavailable, "request {request}: {error}");
        store.heal();
        assert_eq!(add(&store, &clock, true).await.unwrap().warnings, [""; 0], "request {request}");
    }
}
