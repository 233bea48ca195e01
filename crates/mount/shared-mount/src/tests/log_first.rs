//! Small writes in the mode `strict`. `sim --component leases` mixes them with failovers, fences and leader changes.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use meta_client::MetaService;
use namespace::{Command, Envelope, Lease, Reply, SetAttr};
use tokio::time::{sleep, timeout};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Op, Outcome};

use super::{APPEND, Mount, READ_WRITE, World, pattern};

impl World {
    /// Appends to a file until the mount logs the writes. Returns what it has appended.
    pub(super) async fn begin_series(&self, mount: &Mount, ino: Ino) -> Vec<u8> {
        {
            let time = &mut self.service.state.lock().1;
            *time = self.clock.now().0.max(*time);
        }
        let (data, before) = (pattern(5 * 5_000, 1), mount.shared.vfs.stats().intents);
        for part in data.chunks(5_000) {
            assert_eq!(mount.append(ino, part).await, Ok(5_000));
        }
        assert_eq!(mount.shared.vfs.stats().intents, before + 1);
        data
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_write_costs_one_commit_and_no_extent() {
    let world = World::at_newest_level();
    let (mount, link) = world.linked_mount(Consistency::Strict).await;
    // A mount reads the quota directory of each file from its rows until this has run.
    let vfs = Arc::clone(&mount.shared.vfs);
    tokio::spawn(async move { vfs.run_counting().await });
    sleep(Duration::from_millis(1)).await;
    let (ino, handle) = mount.create("file").await;
    let mut data = world.begin_series(&mount, ino).await;
    assert!(!mount.shared.leases().holds(Ino::ROOT, Lease::Write), "the only mount leases only this file");
    let fragments = world.store.fragments();
    link.take_counts();
    for round in 0..20 {
        let block = pattern(4_096, round);
        assert_eq!(mount.write(ino, 4_096, &block).await, Ok(4_096));
        assert_eq!(mount.run(Op::Fsync { ino, handle, data_only: true }).await, Ok(Outcome::Done));
        assert_eq!(mount.append(ino, &block).await, Ok(4_096));
        data[4_096..8_192].copy_from_slice(&block);
        data.extend(block);
    }
    assert_eq!((link.take_counts(), world.store.fragments()), ((40, 0), fragments));
    assert!(!mount.shared.vfs.has_unlogged_writes());
    world.check();
    assert!(mount.read(ino, 0, 1 << 20).await.as_ref() == Ok(&data));
    assert!(world.mount().await.read(ino, 0, 1 << 20).await == Ok(data));
    assert_eq!(mount.shared.vfs.stats().intent_bytes, 0);
    world.check();
}

#[tokio::test(start_paused = true)]
async fn logged_writes_survive_their_node_without_a_sync() {
    let world = World::at_newest_level();
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = mount.create("file").await;
    let data = world.begin_series(&mount, ino).await;
    mount.fall_silent();
    assert!(other.read(ino, 0, 1 << 20).await == Ok(data));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn nobody_sees_a_write_before_it_is_logged_and_a_recall_waits_for_it() {
    let world = World::at_newest_level();
    let ((mount, link), other) = (world.linked_mount(Consistency::Strict).await, world.mount().await);
    let (ino, _) = mount.create("file").await;
    let mut data = world.begin_series(&mount, ino).await;
    assert_eq!(mount.shared.vfs.flush_files(&[ino]).await, Ok(()));
    let held = link.hold_commands(false).await;
    let (mut append, short) = (Box::pin(mount.append(ino, b"late")), Duration::from_millis(100));
    assert!(timeout(short, &mut append).await.is_err());
    assert!(mount.read(ino, 0, 1 << 20).await.as_ref() == Ok(&data));
    let mut rival = Box::pin(other.append(ino, b"rival"));
    assert!(timeout(short, &mut rival).await.is_err());
    drop(held);
    assert_eq!(tokio::join!(append, rival), (Ok(4), Ok(5)));
    data.extend(b"laterival");
    assert!(other.read(ino, 0, 1 << 20).await == Ok(data));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_logged_write_takes_effect_once_through_a_failover() {
    let world = World::at_newest_level();
    let (mount, link) = world.linked_mount(Consistency::Strict).await;
    let (ino, _) = mount.create("file").await;
    let mut data = world.begin_series(&mount, ino).await;
    let (handle, ctx) = (Handle::new(READ_WRITE, 0, 0), mount.ctx(0));
    let append = Op::Write { ino, handle, offset: 0, data: b"once".to_vec(), flags: APPEND };
    let _held = link.hold_commands(true).await;
    // The engine dies before the write is in the arena.
    assert!(timeout(Duration::from_millis(100), mount.shared.serve(append.clone(), ctx)).await.is_err());
    mount.fall_silent();
    let next = world.taken_over(mount).await;
    assert_eq!(next.shared.serve(append, Ctx { resent: true, ..ctx }).await, Ok(Outcome::Written(4)));
    data.extend(b"once");
    assert!(next.read(ino, 0, 1 << 20).await == Ok(data));
    assert!(!next.shared.vfs.has_unlogged_writes());
}

#[tokio::test(start_paused = true)]
async fn the_size_of_the_volume_is_an_exact_limit_for_logged_writes() {
    let world = World::at_newest_level();
    let mount = world.mount().await;
    let (ino, _) = mount.create("file").await;
    let mut data = world.begin_series(&mount, ino).await;
    let used = mount.shared.vfs.volume_info().await.expect("the volume").used;
    let command = Command::SetLimit { volume: world.volume, limit: used + 3 * 4_096 };
    assert_eq!(world.service.call(Envelope { slot: None, command }).await, Ok(Reply::Done));
    let before = mount.shared.vfs.stats().intents;
    for round in 0..3 {
        assert_eq!(mount.append(ino, &pattern(4_096, round)).await, Ok(4_096));
        data.extend(pattern(4_096, round));
    }
    assert_eq!(mount.write(ino, 0, &data[..9_000]).await, Ok(9_000), "an overwrite needs no space");
    assert_eq!(mount.shared.vfs.stats().intents, before + 4);
    assert_eq!(mount.append(ino, &pattern(32_000, 1)).await, Err(Errno::ENOSPC));
    assert!(mount.read(ino, 0, 1 << 20).await == Ok(data));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn nothing_is_logged_below_level_3_or_with_a_clock_that_differs_from_the_leaders() {
    for (level, skew) in [(2, 0), (types::FEATURE_LEVEL, 1_000_000_000)] {
        let world = World { level, ..World::new() }.with_leases();
        let mount = world.mount().await;
        let (ino, _) = mount.create("file").await;
        sleep(Duration::from_millis(100)).await;
        world.service.state.lock().1 += world.clock.now().0 + skew;
        for _ in 0..10 {
            assert_eq!(mount.append(ino, &[1; 5_000]).await, Ok(5_000));
        }
        assert_eq!(mount.shared.vfs.stats().intents, 0);
        assert!(!mount.shared.leases().holds(ino, Lease::Write));
    }
}

#[tokio::test(start_paused = true)]
async fn an_emptied_file_keeps_no_block_of_its_logged_writes() {
    let world = World::at_newest_level();
    let mount = world.mount().await;
    let (ino, _) = mount.create("file").await;
    world.begin_series(&mount, ino).await;
    for _ in 0..2 {
        let (set, before) =
            (SetAttr { size: Some(0), ..SetAttr::default() }, mount.shared.vfs.stats().intents);
        assert_eq!(mount.append(ino, &pattern(20_000, 2)).await, Ok(20_000));
        assert_eq!(mount.shared.vfs.stats().intents, before + 1);
        let emptied = mount.run(Op::SetAttr { ino, set, kill_priv: false }).await;
        let Ok(Outcome::Attr { attr, .. }) = emptied else { panic!("{emptied:?}") };
        assert_eq!((attr.size, attr.allocated), (0, 0));
    }
    world.check();
}
