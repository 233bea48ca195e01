//! Compaction beside writers, and files with lost data.

use std::cell::Cell;
use std::time::Duration;

use store::FragmentStore;
use test_support::settings::vary;
use types::{EXTENT_MAX, Errno, Ino};

use super::{Mount, World, pattern, random};

const MIB: usize = EXTENT_MAX as usize;

/// A window counts as busy for this long after a write.
const QUIET: Duration = Duration::from_secs(2);

/// Overwrites 700 bytes somewhere behind the first block.
async fn scribble(mount: &Mount, ino: Ino, model: &mut [u8], random: &mut impl FnMut(u64) -> u64) {
    let (at, bytes) = (4096 + random(MIB as u64 - 5000) as usize, pattern(700, random(100)));
    model[at..at + 700].copy_from_slice(&bytes);
    mount.write(ino, at as u64, &bytes).await.expect("write");
}

#[tokio::test]
async fn a_window_is_compacted_while_another_mount_writes_to_it() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let ((ino, _), mut model, mut random) = (one.create("f").await, pattern(MIB, 1), random(vary(1)));
    one.write(ino, 0, &model).await.expect("write");
    for _ in 0..100 {
        scribble(&one, ino, &mut model, &mut random).await;
    }
    assert!(one.map_rows(ino).await > 150);
    world.clock.advance(QUIET);
    // The other mount writes at each of the first steps of the compaction, and so between its first look and its commit.
    let is_done = Cell::new(false);
    let compacts = async {
        one.shared.vfs.compact_shared().await.expect("compacted");
        is_done.set(true);
    };
    let writes = async {
        for _ in 0..5 {
            assert!(!is_done.get(), "the writes overlap with the compaction");
            scribble(&other, ino, &mut model, &mut random).await;
        }
    };
    tokio::join!(compacts, writes);
    let left = one.map_rows(ino).await;
    assert!((2..=11).contains(&left), "{left} rows");
    assert!(other.read(ino, 0, MIB as u32).await == Ok(model));
    assert_eq!(one.extents.in_flight(), 0);
    world.check();
}

#[tokio::test]
async fn a_busy_window_is_compacted_when_the_writes_end() {
    let world = World::new();
    let mount = world.mount().await;
    let ((ino, _), mut model, mut random) = (mount.create("f").await, pattern(MIB, 1), random(vary(2)));
    mount.write(ino, 0, &model).await.expect("write");
    for writes in [1, 40] {
        for _ in 0..writes {
            scribble(&mount, ino, &mut model, &mut random).await;
        }
        mount.shared.tidy().await;
    }
    assert!(mount.map_rows(ino).await > 60, "it is not copied every second");
    world.clock.advance(QUIET);
    mount.shared.tidy().await;
    assert_eq!(mount.map_rows(ino).await, 1);
    assert!(mount.read(ino, 0, MIB as u32).await == Ok(model));
}

#[tokio::test]
async fn a_half_overwritten_window_is_compacted_only_if_its_writer_stops_there() {
    let world = World::new();
    let mount = world.mount().await;
    let (ino, _) = mount.create("f").await;
    for at in [0, MIB as u64] {
        mount.write(ino, at, &pattern(MIB, 1)).await.expect("write");
    }
    let mut rewritten = Vec::new();
    for quarters in [0..3, 3..7, 7..7] {
        for quarter in quarters {
            mount.write(ino, quarter * EXTENT_MAX / 4, &pattern(MIB / 4, 2)).await.expect("write");
        }
        world.clock.advance(QUIET / 2);
        mount.shared.vfs.compact_shared().await.expect("compacted");
        rewritten.push(mount.shared.vfs.stats().compaction.windows);
    }
    assert_eq!(rewritten, [0, 0, 1]);
}

#[tokio::test]
async fn the_walk_finds_what_another_mount_has_left() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let ((ino, _), mut model, mut random) = (one.create("f").await, pattern(MIB, 1), random(vary(3)));
    one.write(ino, 0, &model).await.expect("write");
    for _ in 0..40 {
        scribble(&other, ino, &mut model, &mut random).await;
    }
    for _ in 0..60 {
        one.shared.tidy().await;
    }
    assert_eq!(one.map_rows(ino).await, 1);
    assert!(one.read(ino, 0, MIB as u32).await == Ok(model));
}

#[tokio::test]
async fn only_lost_bytes_fail_and_they_can_be_overwritten() {
    let world = World::new();
    let mount = world.mount().await;
    let (ino, _) = mount.create("f").await;
    for offset in [10_000, 20_000] {
        mount.write(ino, offset, &[1; 10_000]).await.expect("write");
    }
    let first = world.store.list(world.group, None, 1).await.expect("listed");
    world.store.delete(vec![first[0].id]).await.expect("deleted");
    assert_eq!(mount.read(ino, 15_000, 10).await, Err(Errno::EIO));
    assert_eq!(mount.read(ino, 20_000, 10).await, Ok(vec![1; 10]));
    mount.write(ino, 15_000, &[2; 10]).await.expect("write");
    assert_eq!(mount.read(ino, 15_000, 10).await, Ok(vec![2; 10]));
}
