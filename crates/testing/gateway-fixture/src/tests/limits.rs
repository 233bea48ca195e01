//! A volume's limits in a gateway.

use std::time::Duration;

use gateway::{Ino, Stability};
use tokio::time::{Instant, timeout};
use types::VolumeOptions;

use super::{ALICE, create, volume_of};
use crate::Fixture;

#[tokio::test(start_paused = true)]
async fn a_throttled_volume_has_a_bounded_part_of_the_memory() {
    const MIB: usize = 1 << 20;
    let (fixture, mut options) = (Fixture::new(&["data"]).await, VolumeOptions::default());
    options.set("maxIops", "10").unwrap();
    let (volume, unlimited) = (volume_of(&fixture.limited(&options).await), volume_of(&fixture.gateway()));
    for (volume, waits) in [(&volume, true), (&unlimited, false)] {
        let _all = volume.memory_for_result(16 * MIB).await;
        assert_eq!(timeout(Duration::from_secs(1), volume.memory_for_result(1)).await.is_err(), waits);
    }
    let file = create(&volume, "f", 0o644).await;
    let _all = volume.memory_for_write(32 * MIB).unwrap();
    assert!(volume.memory_for_write(1).is_ok(), "nothing is throttled yet");
    let mut reads = Vec::from_iter((0..20).map(|_| Box::pin(volume.read(&ALICE, file, 0, 1))));
    for read in &mut reads {
        let _ = timeout(Duration::from_millis(1), read).await;
    }
    assert_eq!(volume.memory_for_write(1).err(), Some(types::Errno::EAGAIN));
}

#[tokio::test(start_paused = true)]
async fn a_gateway_obeys_the_limits_and_a_caller_that_stops_polling_holds_up_nobody() {
    let (fixture, mut options) = (Fixture::new(&["data"]).await, VolumeOptions::default());
    options.set("maxIops", "10").unwrap();
    options.set("maxMetadataOps", "10").unwrap();
    let volume = volume_of(&fixture.limited(&options).await);
    let file = create(&volume, "f", 0o644).await;

    let began = Instant::now();
    for _ in 0..20 {
        volume.write(&ALICE, file, 0, vec![7], Stability::Unstable).await.unwrap();
        assert_eq!(volume.read(&ALICE, file, 0, 1).await.unwrap().bytes, [7]);
    }
    assert!((2900..4100).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    assert_eq!(volume.throttle_stats().waiting, 0);

    let mut stalled = Box::pin(volume.read(&ALICE, file, 0, 1));
    assert!(timeout(Duration::from_millis(10), &mut stalled).await.is_err());
    timeout(Duration::from_secs(1), volume.read(&ALICE, file, 0, 1)).await.unwrap().unwrap();

    let began = Instant::now();
    for _ in 0..30 {
        volume.lookup(&ALICE, Ino::ROOT, b"f").await.unwrap();
    }
    assert!((1800..2100).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn adjacent_writes_count_as_one_unless_each_reaches_the_cluster() {
    let (fixture, mut options) = (Fixture::new(&["data"]).await, VolumeOptions::default());
    options.set("maxIops", "10").unwrap();
    let volume = volume_of(&fixture.limited(&options).await);
    for (name, stability, waits) in [("f", Stability::Unstable, false), ("g", Stability::Durable, true)] {
        let (file, before) = (create(&volume, name, 0o644).await, volume.throttle_stats().throttled[1]);
        for offset in 0..50 {
            volume.write(&ALICE, file, offset, vec![7], stability).await.unwrap();
        }
        let waited = volume.throttle_stats().throttled[1] - before;
        assert_eq!(waited > Duration::from_secs(2), waits, "{name}: {waited:?}");
    }
}
