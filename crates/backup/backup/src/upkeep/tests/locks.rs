//! Object Lock: what renewal protects, what it costs, and what an attacker with the credentials can do.

use backup_format::{MARKER, Standing};
use clock::Clock;
use memory_store::Kind;
use object::Depth;
use types::Nanos;

use super::rig::{HOUR, LOCK, Rig, SERIES};
use crate::ErrorKind;

/// Tries to delete every version, as whoever has the credentials can.
async fn delete_all_versions(rig: &Rig) {
    let store = rig.store.client().shared();
    for version in store.list("", Depth::All).await.unwrap().versions {
        _ = store.remove(&version).await;
    }
}

async fn renew(rig: &Rig, is_live: bool) -> Option<Nanos> {
    let series = rig.upkeep.renew(SERIES, is_live.then(|| rig.live()).as_ref()).await.unwrap();
    series.min(rig.upkeep.renew_marker().await.unwrap())
}

/// Takes hourly backups with expiry, and renews the locks when that is due. Returns the number of rounds.
async fn run(rig: &mut Rig, hours: u64) -> u64 {
    let (mut locked_until, mut rounds) = (None, 0);
    for _ in 0..hours {
        rig.back_up().await;
        rig.expire().await.unwrap();
        if rig.upkeep.is_renewal_due(locked_until) {
            (locked_until, rounds) = (renew(rig, true).await, rounds + 1);
        }
    }
    rounds
}

/// Checks that these backups survive an attacker who stops the renewal now, and deletes what can be deleted after the lock time.
async fn check_protected(rig: &Rig, numbers: &[usize]) {
    rig.clock.advance(LOCK);
    delete_all_versions(rig).await;
    let backups: Vec<_> = numbers.iter().map(|number| rig.name(*number)).collect();
    rig.check_backups(&backups, "after the attack").await;
    assert!(rig.store.names().iter().any(|name| name == MARKER));
}

#[tokio::test]
async fn kept_backups_always_have_the_lock_time_left() {
    for hours in 17..21 {
        let mut rig = Rig::with_backups(Kind::Locking, "1h:1,1d:1", 2).await;
        rig.upkeep.keep(&rig.name(2), true).await.unwrap();
        let rounds = run(&mut rig, hours).await;
        assert_eq!(rounds, hours.div_ceil(4));
        assert!(!rig.numbers().await.contains(&3), "an expired backup was renewed");
        check_protected(&rig, &[1, 2, rig.taken.len()]).await;
        assert_eq!(rig.standing(2).await, Standing::Kept);
    }
}

#[tokio::test]
async fn overwriting_and_deleting_every_object_loses_nothing_and_upkeep_continues() {
    let mut rig = Rig::with_backups(Kind::Locking, "1h:2", 5).await;
    rig.upkeep.keep(&rig.name(1), true).await.unwrap();
    rig.expire().await.unwrap();
    rig.store.overwrite_and_delete_all();
    rig.check("at once").await;
    for _ in 0..6 {
        renew(&rig, true).await;
        rig.expire().await.unwrap();
        rig.upkeep.tidy(SERIES).await.unwrap();
        assert_eq!(rig.upkeep.verify(SERIES, Some(&rig.live()), None).await.unwrap().damaged_backups, []);
        rig.check("after upkeep").await;
        rig.clock.advance(LOCK / 2);
    }
    rig.check_only(&[1, 4, 5], "after the first locks have ended").await;
    check_protected(&rig, &[1, 4, 5]).await;
    run(&mut rig, 2).await;
    rig.check("after more backups").await;
}

#[tokio::test]
async fn the_intact_version_is_renewed_even_if_it_is_not_the_oldest() {
    let rig = Rig::with_backups(Kind::Locking, "none", 1).await;
    let store = rig.store.shared();
    for object in rig.needed().await {
        // A store that checks no upload keeps the damaged first attempt.
        let bytes = store.get(&object, None).await.unwrap();
        rig.store.flip(&object, 40);
        store.put(&object, bytes).await.unwrap();
    }
    rig.store.overwrite_and_delete_all();
    rig.clock.advance(2 * LOCK);
    renew(&rig, false).await;
    check_protected(&rig, &[1]).await;
}

#[tokio::test]
async fn a_revived_backup_and_a_slow_one_are_protected() {
    let mut rig = Rig::with_backups(Kind::Locking, "1h:1", 4).await;
    rig.expire().await.unwrap();
    let slow = rig.upload().await;
    for _ in 0..2 {
        rig.clock.advance(LOCK / 2 + HOUR);
        renew(&rig, true).await;
    }
    rig.upkeep.keep(&rig.name(1), true).await.unwrap();
    rig.publish(slow).await;
    check_protected(&rig, &[1, 4, 5]).await;
}

/// Lets time pass for some rounds of renewal, with an attack before each.
async fn stall(rig: &Rig, rounds: u32, is_live: bool) {
    for _ in 0..rounds {
        rig.clock.advance(LOCK / 2);
        delete_all_versions(rig).await;
        renew(rig, is_live).await;
    }
}

#[tokio::test]
async fn the_packs_of_a_backup_stay_locked_however_long_it_stalls() {
    // The third backup is incremental, and the fourth is a synthetic full.
    for (earlier, rounds) in [2, 3].into_iter().flat_map(|earlier| [1, 4, 12].map(|rounds| (earlier, rounds)))
    {
        let mut rig = Rig::with_backups(Kind::Locking, "none", earlier).await;
        let stalled = rig.upload().await;
        stall(&rig, rounds, true).await;
        rig.publish(stalled).await;
        check_protected(&rig, &[rig.taken.len()]).await;
    }
}

#[tokio::test]
async fn the_packs_of_a_first_backup_stay_locked_however_long_it_stalls() {
    let mut rig = Rig::new(Kind::Locking, "none").await;
    let stalled = rig.upload().await;
    for _ in 0..12 {
        rig.clock.advance(LOCK / 2);
        delete_all_versions(&rig).await;
        rig.upkeep.renew_begun(SERIES).await.unwrap();
        rig.upkeep.renew_marker().await.unwrap();
    }
    rig.publish(stalled).await;
    check_protected(&rig, &[1]).await;
}

#[tokio::test]
async fn unfinished_packs_without_a_known_writer_are_renewed_only_while_they_are_recent() {
    let mut rig = Rig::new(Kind::Locking, "none").await;
    rig.upload().await;
    let uploaded = rig.store.names();
    stall(&rig, 4, false).await;
    rig.clock.advance(HOUR);
    delete_all_versions(&rig).await;
    assert_eq!(rig.store.names(), uploaded, "their first locks have ended");
    stall(&rig, 1, false).await;
    assert_eq!(rig.store.names(), [MARKER]);
}

#[tokio::test]
async fn the_cost_of_upkeep_does_not_grow_with_backups_times_packs() {
    let mut rig = Rig::new(Kind::Locking, "1h:2").await;
    rig.full_interval = 100;
    let mut costs = Vec::new();
    for _ in 0..10 {
        rig.back_up().await;
        rig.store.take_counts();
        rig.expire().await.unwrap();
        costs.push(rig.store.take_counts());
    }
    // Only the number of the list's segments varies.
    assert!(costs[9].requests <= costs[2].requests + 3, "{costs:?}");
    assert!(costs.iter().all(|cost| cost.deletes + cost.lock_extensions == 0), "{costs:?}");

    rig.upkeep.renew(SERIES, None).await.unwrap();
    let packs = rig.store.names().iter().filter(|name| name.starts_with("packs/")).count() as u64;
    let cost = rig.store.counts();
    assert_eq!((cost.lock_extensions, cost.lock_reads), (packs + 4, 0));
    assert!(cost.gets < 16, "{cost:?}");
}

#[tokio::test]
async fn a_renewal_that_leaves_an_object_out_fails() {
    let rig = Rig::with_backups(Kind::Locking, "none", 1).await;
    let store = rig.store.shared();
    let pack = store.list("packs/", Depth::All).await.unwrap().versions.remove(0);
    let much_later = crate::upkeep::after(rig.clock.now(), 9 * LOCK);
    store.extend_lock(&pack.name, pack.id.as_deref().unwrap(), much_later).await.unwrap();
    rig.clock.advance(HOUR);
    assert!(renew(&rig, false).await.is_some(), "a longer lock is no failure");

    rig.clock.advance(HOUR);
    rig.store.set_read_only(true);
    assert_eq!(rig.upkeep.renew(SERIES, None).await.unwrap_err().kind, ErrorKind::Refused);
    rig.store.set_read_only(false);
    rig.store.hide_from_listings(|name| name.ends_with(".data"));
    assert_eq!(rig.upkeep.renew(SERIES, None).await.unwrap_err().kind, ErrorKind::Unavailable);
}
