//! Reads that bypass the kernel's page cache, as all reads of a writable descriptor do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use types::{Consistency, Ino, VolumeOptions};
use vfs::{Filesystem, Handle, Op, Outcome, ReadFlags, Ticket};

use super::{Mount, READ_WRITE, World, pattern, random};

const PAGE: u64 = 4096;
const PAGES: u64 = 512;

/// Writes a file, and returns it with its content and a counter of the bytes that are read from the disk afterwards.
async fn database(world: &World, mount: &Mount) -> (Ino, Vec<u8>, Arc<AtomicU64>) {
    let (ino, handle) = mount.create("database").await;
    let data = pattern((PAGES * PAGE) as usize, 1);
    for (number, piece) in data.chunks(1 << 20).enumerate() {
        assert_eq!(mount.write(ino, (number as u64) << 20, piece).await, Ok(1 << 20));
    }
    assert_eq!(mount.run(Op::Fsync { ino, handle, data_only: false }).await, Ok(Outcome::Done));
    assert!(mount.run(Op::GetAttr { ino }).await.is_ok());
    let fetched = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&fetched);
    world.store.before_reads(move |bytes| {
        counted.fetch_add(bytes, Ordering::Relaxed);
        Box::pin(std::future::ready(()))
    });
    (ino, data, fetched)
}

fn read_of(ino: Ino, page: u64, flags: ReadFlags) -> Op {
    Op::Read { ino, handle: Handle::new(READ_WRITE, 0, 0), offset: page * PAGE, len: PAGE as u32, flags }
}

/// Reads all pages in order, and then some at random.
async fn check_pages(mount: &Mount, ino: Ino, data: &[u8]) {
    let mut draw = random(1);
    for page in (0..PAGES).chain((0..200).map(|_| draw(PAGES))) {
        let read = mount.read(ino, page * PAGE, PAGE as u32).await.expect("a page");
        assert!(read == data[(page * PAGE) as usize..][..PAGE as usize], "page {page} is stale");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_fetches_each_page_once_and_sees_the_changes_of_all_nodes() {
    for consistency in [Consistency::Strict, Consistency::Cached] {
        let world = World::new().with_leases();
        let ours = world.mount_as(consistency).await;
        let (ino, mut data, fetched) = database(&world, &ours).await;
        check_pages(&ours, ino, &data).await;
        sleep(Duration::from_millis(10)).await;
        let first = fetched.swap(0, Ordering::Relaxed);
        assert!((PAGES * PAGE..PAGES * PAGE * 9 / 8).contains(&first), "{consistency:?}: {first}");

        let misses = ours.shared.vfs().stats().map_misses;
        check_pages(&ours, ino, &data).await;
        let misses = ours.shared.vfs().stats().map_misses - misses;
        assert_eq!((fetched.load(Ordering::Relaxed), misses), (0, 0), "{consistency:?}");

        let other = world.mount_as(consistency).await;
        for (byte, (writer, page)) in
            [(&ours, 7_u64), (&other, 7), (&other, 300), (&ours, 300)].into_iter().enumerate()
        {
            let new = [byte as u8; PAGE as usize];
            assert_eq!(writer.write(ino, page * PAGE, &new).await, Ok(PAGE as u32));
            data[(page * PAGE) as usize..][..PAGE as usize].copy_from_slice(&new);
            check_pages(&ours, ino, &data).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn direct_reads_page_fills_and_the_mode_uncached_fetch_every_time() {
    let plain = ReadFlags::default();
    let cases = [
        (Consistency::Cached, plain, 1),
        (Consistency::Cached, ReadFlags { direct: true, ..plain }, 3),
        (Consistency::Cached, ReadFlags { fills_pages: true, ..plain }, 3),
        (Consistency::Uncached, plain, 3),
    ];
    for (consistency, flags, expected) in cases {
        let world = World::new().with_leases();
        let mount = world.mount_as(consistency).await;
        let (ino, _, fetched) = database(&world, &mount).await;
        for _ in 0..3 {
            assert!(mount.run(read_of(ino, 100, flags)).await.is_ok());
        }
        assert_eq!(fetched.load(Ordering::Relaxed), expected * PAGE, "{consistency:?} {flags:?}");
        let stats = mount.shared.vfs().stats().memory_cache;
        let counts = if expected == 1 { (2, 1, true) } else { (0, 0, false) };
        assert_eq!((stats.hits, stats.misses, stats.bytes >= PAGE), counts, "{consistency:?} {flags:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_misses_count_against_the_limits() {
    let world = World::new().with_leases();
    let mount = world.mount_as(Consistency::Cached).await;
    let (ino, ..) = database(&world, &mount).await;
    let mut options = VolumeOptions::default();
    options.set("maxIops", "50").expect("a valid option");
    mount.shared.vfs().throttle().follow(&options);
    let seconds_for_reads = async || {
        let began = Instant::now();
        for page in (2..PAGES).step_by(3) {
            let op = read_of(ino, page, ReadFlags::default());
            let throttle = Filesystem::throttle(&*mount.shared).expect("a limit");
            let mut ticket = Ticket::of(throttle, &op).expect("a ticket");
            ticket.pay().await;
            ticket.settle(&mount.run(op).await);
        }
        began.elapsed().as_secs()
    };
    assert!(seconds_for_reads().await >= 1);
    assert_eq!(seconds_for_reads().await, 0);
}
