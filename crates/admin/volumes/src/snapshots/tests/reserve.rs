//! The trash on disk files that leave a share of their filesystems to other programs.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use volume_api::{Answer, Request};

use super::{MIB, World, disks};
use crate::Keeper;

#[tokio::test(start_paused = true)]
async fn the_reserve_of_a_filesystem_costs_the_trash_only_what_writers_need() {
    for (free, ceded, writers, is_kept) in [
        (0, 50 << 30, 0, true),
        (1 << 30, 50 << 30, 1, true),
        (100 * MIB, 50 << 30, 2, false),
        (0, 50 << 30, 1, false),
        // These disks would be full without the reserve too.
        (0, MIB, 0, false),
    ] {
        let (world, keeper) = (World::new(), Keeper::default());
        let volume = world.used_volume("a").await;
        assert_eq!(world.ask(Request::Delete { volume }).await, Ok(Answer::Done));
        keeper.start(Arc::clone(&world.service), Arc::default(), move || {
            let mut disks = disks(free, true);
            (disks.areas[0].ceded, disks.areas[0].writers) = (ceded, writers);
            disks
        });
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.is_trashed(volume).await, is_kept, "{free} free, {ceded} ceded, {writers} writers");
    }
}
