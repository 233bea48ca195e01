//! Calls that wait for a hung mount, beside calls on other files. Time is paused.

use std::time::Duration;

use gateway::{Errno, Ino, InodeUse};
use namespace::Lease;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{ROOT, create, start, with_mode};

const MOMENT: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn changes_that_wait_leave_command_slots_for_other_files() {
    let (fixture, volume, pod) = start().await;
    let (other, mut files) = (create(&pod, "other", 0o644).await, Vec::new());
    for number in 0..300 {
        files.push(create(&pod, &number.to_string(), 0o644).await);
    }
    fixture.lease_to_hung_mount(&files, Lease::Read).await;
    let mut waiters = JoinSet::new();
    for ino in files {
        let volume = volume.clone();
        waiters.spawn(async move { volume.setattr(&ROOT, ino, with_mode(0o600)).await });
    }
    sleep(MOMENT).await;
    timeout(MOMENT, volume.setattr(&ROOT, other, with_mode(0o600))).await.expect("it has no slot").unwrap();
    assert!(waiters.try_join_next().is_none(), "nothing has waited");
    assert!(waiters.join_all().await.iter().all(|attr| attr.is_ok_and(|attr| attr.mode & 0o777 == 0o600)));
}

#[tokio::test(start_paused = true)]
async fn writes_that_pile_up_behind_a_hung_mount_are_sent_back() {
    let (fixture, volume, pod) = start().await;
    let (stuck, other) = (create(&pod, "stuck", 0o644).await, create(&pod, "other", 0o644).await);
    fixture.lease_to_hung_mount(&[stuck], Lease::Write).await;
    let (began, mut running) = (Instant::now(), Vec::new());
    for _ in 0..8 {
        running.push(volume.admit_write(stuck, 1 << 20).await.unwrap());
    }
    // Only the first one waits, to find out that the holder is not merely slow.
    for _ in 0..100 {
        assert_eq!(volume.admit_write(stuck, 1 << 20).await.err(), Some(Errno::EAGAIN));
    }
    assert_eq!(began.elapsed().as_secs(), 2);
    // The first attempt may have to recall the pod's lease.
    drop(volume.admit_write(other, 1 << 20).await);
    sleep(MOMENT).await;
    assert!(volume.admit_write(other, 1 << 20).await.is_ok());
    running.pop();
    assert!(volume.admit_write(stuck, 1 << 20).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_check_tells_which_uses_would_wait() {
    let (fixture, volume, pod) = start().await;
    let (read, written) = (create(&pod, "read", 0o644).await, create(&pod, "written", 0o644).await);
    fixture.lease_to_hung_mount(&[read], Lease::Read).await;
    fixture.lease_to_hung_mount(&[written], Lease::Write).await;
    let (look_up, remove) = (InodeUse::read(Ino::ROOT), InodeUse::change(Ino::ROOT));
    for (inode_use, waits) in [
        (InodeUse::read(read), false),
        (InodeUse::change(read), true),
        (InodeUse::read(written), true),
        (look_up.clone().of_entry(b"read"), false),
        (look_up.of_entry(b"written"), true),
        (remove.clone().of_entry(b"read"), true),
        (remove.of_entry(b"absent"), false),
    ] {
        assert_eq!(volume.check_no_wait(vec![inode_use.clone()]).await.is_err(), waits, "{inode_use:?}");
    }
}
