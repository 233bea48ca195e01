//! A volume's limits in a gateway.

use std::time::Duration;

use gateway::{Ino, Stability};
use tokio::time::{Instant, timeout};
use types::VolumeOptions;

use super::{ALICE, create, volume_of};
use crate::Fixture;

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
