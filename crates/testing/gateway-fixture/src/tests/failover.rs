//! What a successor inherits, and what its predecessor can no longer do.

use std::time::Duration;

use gateway::{Access, Conflict, CreateMode, Ended, Errno, HeldLock, Ino, LockRange, NewKind, Stability};
use tokio::time::sleep;

use super::{ALICE, BOB, create, start, volume_of, with_mode};

#[tokio::test(start_paused = true)]
async fn a_lock_survives_failovers_and_the_predecessor_is_fenced() {
    let (mut fixture, first, pod) = start().await;
    let (ino, range) = (create(&first, "f", 0o644).await, LockRange { start: 5, last: 9, exclusive: true });
    assert_eq!(first.lock(ino, 7, range).await, Ok(None));
    for round in 0..10 {
        let predecessor = fixture.gateway();
        let old = volume_of(&predecessor);
        old.write(&ALICE, ino, 0, vec![round; 9_000], Stability::Unstable).await.unwrap();
        old.commit(ino).await.unwrap();
        if round % 3 == 0 {
            predecessor.stop().await;
        }
        let new = volume_of(&*fixture.restart().await);
        assert_eq!(old.unlock(ino, 7, 0, LockRange::LAST).await, Err(Errno::EAGAIN));
        assert_eq!(old.write(&ALICE, ino, 0, vec![99], Stability::Durable).await, Err(Errno::EAGAIN));
        assert_eq!(predecessor.ended().await, Ended::Superseded);
        assert!(new.secret() == old.secret() && new.write_verifier() != old.write_verifier());
        assert_eq!(new.held_locks().await, Ok(vec![HeldLock { ino, owner: 7, range }]));
        assert_eq!(pod.lock(ino, 7, LockRange::whole(false)).await, Ok(Some(Conflict { range })));
        assert_eq!(pod.read(&ALICE, ino, 0, 1).await.unwrap().bytes, [round]);
    }
    volume_of(&fixture.gateway()).unlock(ino, 7, 0, LockRange::LAST).await.unwrap();
    assert_eq!(pod.lock(ino, 7, range).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_commit_fails_if_its_writes_were_lost() {
    let (mut fixture, old, _) = start().await;
    let ino = create(&old, "f", 0o644).await;
    old.write(&ALICE, ino, 0, vec![1; 9_000], Stability::Unstable).await.unwrap();
    let new = volume_of(&*fixture.restart().await);
    assert_eq!(old.commit(ino).await, Err(Errno::EAGAIN));
    assert_eq!(new.getattr(ino).await.unwrap().size, 0);
}

#[tokio::test(start_paused = true)]
async fn resent_requests_do_not_run_again() {
    let (mut fixture, mut volume, _) = start().await;
    let (request, root) = (|key| ALICE.clone().for_request(key), Ino::ROOT);
    // More than the session has slots.
    for key in 100..400 {
        volume
            .make(&request(key), root, key.to_string().as_bytes(), NewKind::Fifo, with_mode(0))
            .await
            .unwrap();
    }
    let exclusive = |verifier| CreateMode::Exclusive([verifier; 8], with_mode(0o600));
    for _ in 0..2 {
        assert!(volume.make(&request(1), root, b"dir", NewKind::Directory, with_mode(0o755)).await.is_ok());
        assert_eq!(volume.rename(&request(2), (root, b"100"), (root, b"new")).await, Ok(()));
        assert_eq!(volume.unlink(&request(3), root, b"101").await, Ok(()));
        assert!(volume.create(&ALICE, root, b"once", exclusive(255)).await.unwrap().is_new);
        assert_eq!(volume.unlink(&request(4), root, b"101").await, Err(Errno::ENOENT));
        volume = volume_of(&*fixture.restart().await);
    }
    assert_eq!(volume.create(&ALICE, root, b"once", exclusive(1)).await, Err(Errno::EEXIST));
    assert_eq!(volume.create(&BOB, root, b"once", exclusive(255)).await, Err(Errno::EEXIST));
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_waits_for_its_client_to_reclaim_it() {
    let (mut fixture, old, pod) = start().await;
    let ino = create(&old, "f", 0o644).await;
    let _open = old.open(&ALICE, ino, Access::READ).await.unwrap();
    pod.unlink(&ALICE, Ino::ROOT, b"f").await.unwrap();
    let new = volume_of(&*fixture.restart().await);
    sleep(Duration::from_secs(100)).await;
    assert_eq!(new.getattr(ino).await.map(|attr| attr.nlink), Ok(0));
    sleep(Duration::from_secs(30)).await;
    assert_eq!(new.getattr(ino).await, Err(Errno::ESTALE));
    assert_eq!(volume_of(&*fixture.other().await).read(&ALICE, ino, 0, 1).await, Err(Errno::ESTALE));
}
