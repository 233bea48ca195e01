//! Fills of the kernel's page cache, and the recall of their pages.

use std::sync::Arc;
use std::time::Duration;

use meta_client::MetaService;
use namespace::{Flushed, LeaseAction, LeaseRequest, LeaseResponse, SetAttr};
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::{Errno, Ino, SessionId};
use vfs::{Handle, Notice, Op, OpenFlags, Outcome, ReadFlags};

use super::{Mount, READ_WRITE, World, pattern};
use crate::nodeid::NodeId;

pub(super) const PAGE: u32 = 4_096;

/// A mount whose kernel does not drop the first page of a file while any page is locked.
pub(super) struct Caching {
    pub(super) mount: Mount,
    pub(super) page_locks: Arc<RwLock<()>>,
}

impl Caching {
    pub(super) async fn new(world: &World) -> Caching {
        let page_locks = Arc::new(RwLock::new(()));
        let locks = Arc::clone(&page_locks);
        *world.page_cache.lock() = Some(Arc::new(move |notices| {
            let locks = Arc::clone(&locks);
            Box::pin(async move {
                // No writer queues up, because it would keep new fills from locking their pages.
                while notices
                    .iter()
                    .any(|notice| matches!(notice, Notice::Pages(_, range) if range.start == 0))
                    && locks.try_write().is_err()
                {
                    sleep(Duration::from_millis(1)).await;
                }
                Vec::new()
            })
        }));
        Caching { mount: world.mount().await, page_locks }
    }

    pub(super) async fn open(&self, ino: Ino, write: bool) -> Handle {
        let flags = OpenFlags { write, exclusive: false, ..READ_WRITE };
        match self.mount.run(Op::Open { ino, flags }).await {
            Ok(Outcome::Opened { handle, .. }) => handle,
            other => panic!("open: {other:?}"),
        }
    }

    pub(super) async fn fill(&self, ino: Ino, handle: Handle, page: u32) -> Result<Outcome, Errno> {
        let _locked = self.page_locks.read().await;
        let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
        self.mount.run(Op::Read { ino, handle, offset: (page * PAGE).into(), len: PAGE, flags }).await
    }
}

#[tokio::test]
async fn a_recall_does_not_wait_for_a_fill_that_waits_for_another_lease() {
    let world = World::new().with_leases();
    let (slow, ours) = (Caching::new(&world).await, Caching::new(&world).await);
    let (creator, data) = (world.mount().await, pattern(2 * PAGE as usize, 1));
    let (ino, _) = creator.create("file").await;
    assert_eq!(creator.append(ino, &data).await, Ok(2 * PAGE));
    let page = |at: usize| Ok(Outcome::Bytes(data[at * PAGE as usize..][..PAGE as usize].to_vec()));

    // This mount cannot return its read lease, so nobody gets a write lease.
    assert_eq!(slow.fill(ino, slow.open(ino, false).await, 0).await, page(0));
    let _stuck = slow.page_locks.read().await;

    let (reader, writer) = (ours.open(ino, false).await, ours.open(ino, true).await);
    let waiting = ours.fill(ino, reader, 0);
    let recall = async {
        sleep(Duration::from_millis(50)).await;
        assert!(ours.page_locks.try_write().is_err(), "the first fill waits for a write lease");
        assert!(ours.mount.run(Op::Release { ino, handle: writer }).await.is_ok());
        assert_eq!(ours.fill(ino, reader, 1).await, page(1), "the read lease is enough now");
        ours.mount.shared.recall_pages(NodeId(ino)).await;
    };
    let both = timeout(Duration::from_secs(30), async { tokio::join!(waiting, recall) }).await;
    assert_eq!(both.expect("no deadlock").0, page(0));
}

#[tokio::test(start_paused = true)]
async fn a_recall_does_not_wait_for_a_fill_that_waits_for_the_disks() {
    let world = World::new().with_leases();
    let (ours, writer) = (Caching::new(&world).await, world.mount().await);
    let (ino, _) = writer.create("file").await;
    assert_eq!(writer.write(ino, 0, &pattern(100_000, 1)).await, Ok(100_000));
    let handle = ours.open(ino, false).await;

    let began = Instant::now();
    world.store.before_reads(move |_| Box::pin(sleep_until(began + Duration::from_secs(20))));
    let new = pattern(100_000, 2);
    let overwrite = async {
        sleep(Duration::from_millis(50)).await;
        assert!(ours.page_locks.try_write().is_err(), "the fill waits for the disks");
        assert_eq!(writer.write(ino, 0, &new).await, Ok(100_000));
        began.elapsed()
    };
    let both = async { tokio::join!(ours.fill(ino, handle, 0), overwrite) };
    let (filled, waited) = timeout(Duration::from_secs(60), both).await.expect("no deadlock");
    assert!(waited < Duration::from_secs(5), "the writer waited for {waited:?}");
    assert!(filled == Ok(Outcome::Bytes(new[..PAGE as usize].to_vec())), "the page is stale");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_lacks_nothing_of_a_dead_strict_writer_unless_it_could_store_to_pages() {
    for (is_mapped, expected) in [(false, Flushed::All), (true, Flushed::Unresponsive)] {
        let world = World::at_newest_level();
        let writer = Caching::new(&world).await;
        let (ino, handle) = writer.mount.create("file").await;
        world.begin_series(&writer.mount, ino).await;
        if is_mapped {
            writer.fill(ino, handle, 0).await.expect("a page");
        }
        writer.mount.fall_silent();
        let (volume, action) = (world.volume, LeaseAction::FlushMounts);
        let flush = LeaseRequest { volume, session: SessionId(0), generation: 0, action };
        let flushed = world.leases.as_ref().expect("a lease server").lease(flush).await;
        assert_eq!(flushed, Ok(LeaseResponse::Flushed(expected)));
    }
}

/// The size in the reply to a lookup or a GETATTR.
async fn size_in(mount: &Mount, op: Op) -> u64 {
    match mount.run(op).await {
        Ok(Outcome::Entry { attr, .. } | Outcome::Attr { attr, .. }) => attr.size,
        other => panic!("no attributes: {other:?}"),
    }
}

/// A notice makes the kernel discard the reply that follows it, and cannot lower a size.
#[tokio::test(start_paused = true)]
async fn the_reply_that_reports_a_truncation_comes_without_a_notice_of_growth() {
    let world = World::new().with_leases();
    let (writer, announced) = (world.mount().await, Arc::new(Mutex::new(Vec::new())));
    let sizes = Arc::clone(&announced);
    *world.page_cache.lock() = Some(Arc::new(move |notices| {
        for notice in notices {
            if let Notice::Size(_, size) = notice {
                sizes.lock().push(size);
            }
        }
        Box::pin(std::future::ready(Vec::new()))
    }));
    let (reader, (ino, _)) = (world.mount().await, writer.create("file").await);
    let resize = async |size| {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        writer.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("a new size");
        // A file that was just recalled is not leased.
        sleep(Duration::from_secs(10)).await;
    };
    let look_up = || size_in(&reader, Op::Lookup { parent: Ino::ROOT, name: "file".into() });
    let opens_direct = async || {
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        match reader.run(Op::Open { ino, flags }).await {
            Ok(Outcome::Opened { direct, .. }) => direct,
            other => panic!("open: {other:?}"),
        }
    };

    assert_eq!(look_up().await, 0);
    resize(7_000).await;
    assert_eq!(look_up().await, 7_000);
    assert!(!opens_direct().await);
    assert_eq!(*announced.lock(), [7_000], "the kernel may have discarded the second lookup");

    resize(3_000).await;
    assert!(opens_direct().await, "the kernel still has the old size");
    assert_eq!(size_in(&reader, Op::GetAttr { ino }).await, 3_000);
    assert_eq!(*announced.lock(), [7_000]);
    assert!(!opens_direct().await);
}

#[tokio::test(start_paused = true)]
async fn a_truncation_is_not_taken_for_growth_after_a_failover() {
    let (world, table) = (World::new(), tempfile::tempfile().expect("a file"));
    let (writer, announced) = (world.mount().await, Arc::new(Mutex::new(Vec::new())));
    let connect = || {
        let sizes = Arc::clone(&announced);
        *world.page_cache.lock() = Some(Arc::new(move |notices| {
            sizes.lock().extend(notices.into_iter().filter(|notice| matches!(notice, Notice::Size(..))));
            Box::pin(std::future::ready(Vec::new()))
        }));
        *world.open_files.lock() = Some(table.try_clone().expect("a descriptor"));
    };
    connect();
    let (mut reader, (ino, _)) = (world.mount().await, writer.create("file").await);
    let flags = OpenFlags { read: true, ..OpenFlags::default() };
    reader.run(Op::Open { ino, flags }).await.expect("open");
    for size in [7_000, 3_000, 5_000] {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        writer.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("a new size");
        connect();
        reader = world.taken_over(reader).await;
        assert_eq!(size_in(&reader, Op::GetAttr { ino }).await, size);
    }
    assert_eq!(*announced.lock(), [Notice::Size(ino, 7_000), Notice::Size(ino, 5_000)]);
}

/// After an upgrade from release 0.3, the engine announces any size as growth, although the kernel may have a larger one.
#[tokio::test(start_paused = true)]
async fn a_notice_of_growth_leaves_no_page_at_or_behind_the_end() {
    let world = World::new().with_leases();
    let (writer, obeyed) = (world.mount().await, Arc::new(Mutex::new(Vec::new())));
    let all = Arc::clone(&obeyed);
    *world.page_cache.lock() = Some(Arc::new(move |notices| {
        all.lock().extend(notices);
        Box::pin(std::future::ready(Vec::new()))
    }));
    let (reader, (ino, _)) = (world.mount().await, writer.create("file").await);
    let flags = OpenFlags { read: true, ..OpenFlags::default() };
    reader.run(Op::Open { ino, flags }).await.expect("open");
    assert_eq!(writer.write(ino, 0, &pattern(7_000, 1)).await, Ok(7_000));
    assert_eq!(size_in(&reader, Op::GetAttr { ino }).await, 7_000);
    let last = [Notice::Size(ino, 7_000), Notice::Pages(ino, 7_000..types::FILE_SIZE_MAX)];
    assert!(obeyed.lock().ends_with(&last), "{:?}", obeyed.lock());
}

#[tokio::test(start_paused = true)]
async fn a_fill_has_what_this_mount_has_appended_while_it_waited_for_the_disks() {
    let world = World::new().with_leases();
    let (ours, writer) = (Caching::new(&world).await, world.mount().await);
    let ((ino, _), data) = (writer.create("file").await, pattern(100_000, 1));
    assert_eq!(writer.write(ino, 0, &data).await, Ok(100_000));
    let (handle, last) = (ours.open(ino, false).await, 100_000 / PAGE);

    let began = Instant::now();
    world.store.before_reads(move |_| Box::pin(sleep_until(began + Duration::from_millis(500))));
    let append = async {
        sleep(Duration::from_millis(50)).await;
        assert!(ours.page_locks.try_write().is_err(), "the fill waits for the disks");
        assert_eq!(ours.mount.write(ino, 100_000, b"more").await, Ok(4));
    };
    let expected = [&data[(last * PAGE) as usize..], b"more"].concat();
    assert!(tokio::join!(ours.fill(ino, handle, last), append).0 == Ok(Outcome::Bytes(expected)));
}
