//! Marks on stalled files: their order, their end, and what waits for them.

use std::sync::Arc;

use namespace::{Command, Downgrade, Flushed, FoundMark, InodeUse, Lease, LeaseAction, LeaseResponse, Mark};
use tokio::time::{sleep, timeout};
use types::Ino;

use super::snapshots::flush;
use super::{FILE, Health, Mount, OTHER, World, seconds};
use crate::Outcome;

async fn mark(mount: &Mount, number: u64, stalled: &[Ino], ended: &[Ino]) {
    let stalled = stalled.iter().map(|ino| Mark { ino: *ino, writes: None }).collect();
    assert_eq!(
        mount.ask(LeaseAction::Mark { number, stalled, ended: ended.to_vec() }).await,
        Some(LeaseResponse::Done)
    );
}

async fn is_free(mount: &Mount, inode_use: InodeUse) -> bool {
    mount.ask(LeaseAction::MakeWay { uses: vec![inode_use], waits: false }).await == Some(LeaseResponse::Done)
}

/// A mount that has exchanged its write lease on `FILE` for a mark, and another.
async fn stalled() -> (Arc<World>, Arc<Mount>, Arc<Mount>) {
    let world = World::at_level(2);
    let [holder, other] = world.mounts().await;
    holder.lease(FILE, Lease::Write).await;
    mark(&holder, 1, &[FILE], &[]).await;
    holder
        .ask(LeaseAction::Release(vec![Downgrade { ino: FILE, keeps: Lease::None, serial: u64::MAX }]))
        .await;
    (world, holder, other)
}

#[tokio::test(start_paused = true)]
async fn a_mark_needs_a_write_lease_and_ignores_late_requests() {
    let (_world, holder, other) = stalled().await;
    mark(&holder, 3, &[FILE, OTHER], &[]).await;
    mark(&holder, 2, &[], &[FILE]).await;
    mark(&other, 9, &[], &[FILE]).await;
    assert!(is_free(&other, InodeUse::content(OTHER)).await && is_free(&other, InodeUse::read(FILE)).await);
    assert!(
        !is_free(&other, InodeUse::content(FILE)).await && is_free(&holder, InodeUse::content(FILE)).await
    );
    mark(&holder, 4, &[], &[FILE]).await;
    assert!(is_free(&other, InodeUse::content(FILE)).await);
}

#[tokio::test(start_paused = true)]
async fn a_mount_can_list_the_marks_of_others() {
    let (_world, holder, other) = stalled().await;
    let (before, after) = (Ino(FILE.0 - 1), Ino(FILE.0 + 1));
    for (mount, first, last, count) in [
        (&other, FILE, FILE, 1),
        (&other, before, after, 1),
        (&other, before, before, 0),
        (&other, after, before, 0),
        (&holder, FILE, FILE, 0),
    ] {
        let marks = vec![FoundMark { mark: Mark { ino: FILE, writes: None }, lost_at: None }; count];
        assert_eq!(
            mount.ask(LeaseAction::ListMarks { first, last }).await,
            Some(LeaseResponse::Marks(marks))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_mark_ends_with_its_mounts_silence_also_under_a_new_leader() {
    for changes_leader in [false, true] {
        let (world, holder, other) = stalled().await;
        let fault = async {
            sleep(seconds(400.0)).await;
            holder.set(Health::Away);
            if changes_leader {
                world.change_leader().await;
            }
        };
        let (waited, ()) = tokio::join!(other.change(FILE), fault);
        assert!(seconds(409.0) <= waited && waited <= seconds(415.0) && !holder.is_open(), "{waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_eviction_ends_a_mark_and_its_file_stays_named() {
    let (world, holder, other) = stalled().await;
    sleep(seconds(5.0)).await;
    other.call(Command::CloseSession { volume: world.volume, session: holder.info.session }).await;
    assert!(other.change(FILE).await.is_zero());
    sleep(seconds(1.0)).await;
    let named = world
        .leader()
        .late_holders()
        .into_iter()
        .map(|one| (one.stalled, one.ended.map(|(outcome, _)| outcome)));
    assert_eq!(Vec::from_iter(named), [(vec![FILE], Some(Outcome::Closed))]);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_waits_for_stalled_files_and_a_quota_change_does_not() {
    let (world, holder, other) = stalled().await;
    timeout(seconds(2.0), other.call(Command::RemoveQuota { dir: Ino::ROOT })).await.expect("it passes");
    assert_eq!(flush(&world).await, Flushed::Unresponsive);
    mark(&holder, 2, &[], &[FILE]).await;
    assert_eq!(flush(&world).await, Flushed::All);
}
