//! Changes of a range whose pages a mapping fills and stores to meanwhile.

use std::sync::Arc;
use std::time::Duration;

use namespace::FallocateMode;
use parking_lot::Mutex;
use tokio::sync::{RwLock, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::Ino;
use vfs::{Handle, Notice, Op, Outcome, Ticket, WriteFlags};

use super::pages::{Caching, PAGE};
use super::{World, pattern};
use crate::nodeid::NodeId;

/// A mount whose kernel has the first page of a file. It writes a dirty one back before it drops it, and waits for a locked one.
struct Mapping {
    ours: Caching,
    dirty: Arc<Mutex<Option<Ino>>>,
    /// For each write-back that an invalidation waits for, a channel to drop when it has ended.
    laundered: tokio::sync::Mutex<mpsc::UnboundedReceiver<oneshot::Sender<()>>>,
}

impl Mapping {
    async fn new(world: &World) -> Mapping {
        let (dirty, page_locks) = (Arc::new(Mutex::new(None)), Arc::new(RwLock::new(())));
        let (launders, laundered) = mpsc::unbounded_channel();
        let (page, locks) = (Arc::clone(&dirty), Arc::clone(&page_locks));
        *world.page_cache.lock() = Some(Arc::new(move |notices| {
            let dropped = notices.iter().find_map(|notice| match notice {
                Notice::Pages(id, range) if range.start < PAGE.into() => Some(*id),
                _ => None,
            });
            let ((done, written), locks) = (oneshot::channel::<()>(), Arc::clone(&locks));
            let is_dirty = page.lock().take_if(|id| Some(*id) == dropped).is_some();
            if is_dirty {
                launders.send(done).expect("the test waits");
            } else {
                drop(done);
            }
            Box::pin(async move {
                let _ = written.await;
                while dropped.is_some() && !is_dirty && locks.try_write().is_err() {
                    sleep(Duration::from_millis(1)).await;
                }
                Vec::new()
            })
        }));
        let ours = Caching { mount: world.mount().await, page_locks };
        Mapping { ours, dirty, laundered: laundered.into() }
    }

    /// Creates a file of one page, and fills that page.
    async fn map(&self) -> (Ino, Handle, Vec<u8>) {
        let ((ino, handle), page) = (self.ours.mount.create("file").await, pattern(PAGE as usize, 1));
        assert_eq!(self.ours.mount.write(ino, 0, &page).await, Ok(PAGE));
        assert!(self.ours.fill(ino, handle, 0).await == Ok(Outcome::Bytes(page.clone())));
        (ino, handle, page)
    }

    fn store(&self, id: Ino, page: &mut [u8]) {
        page[3_000..][..6].copy_from_slice(b"stored");
        *self.dirty.lock() = Some(id);
    }

    async fn until_laundered(&self) -> oneshot::Sender<()> {
        self.laundered.lock().await.recv().await.expect("an invalidation")
    }

    async fn write_back(&self, id: Ino, handle: Handle, page: &[u8]) {
        let written = self.ours.mount.run(write_back_of(id, handle, page)).await;
        assert_eq!(written, Ok(Outcome::Written(page.len() as u32)));
    }
}

fn write_back_of(id: Ino, handle: Handle, pages: &[u8]) -> Op {
    let flags = WriteFlags { write_back: true, ..WriteFlags::default() };
    Op::Write { ino: id, handle, offset: 0, data: pages.to_vec(), flags }
}

async fn without_deadlock<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(60), future).await.expect("no deadlock")
}

/// Runs an operation that changes 7 bytes at offset 1,000 to `changed`, or to the file's first bytes, beside a store.
async fn check_change_beside_a_store(op: fn(Ino, Handle) -> Op, outcome: Outcome, changed: Option<&[u8; 7]>) {
    let world = World::new().with_leases();
    let mapping = Mapping::new(&world).await;
    let (ino, handle, mut page) = mapping.map().await;

    // The store comes after the kernel has dropped the page for the operation.
    mapping.store(ino, &mut page);
    let write_back = async {
        let _done = mapping.until_laundered().await;
        mapping.write_back(ino, handle, &page).await;
    };
    let both = async { tokio::join!(mapping.ours.mount.run(op(ino, handle)), write_back) };
    assert_eq!(without_deadlock(both).await.0, Ok(outcome));
    match changed {
        Some(bytes) => page[1_000..][..7].copy_from_slice(bytes),
        None => page.copy_within(..7, 1_000),
    }
    assert!(
        mapping.ours.fill(ino, handle, 0).await == Ok(Outcome::Bytes(page)),
        "one of the changes is lost"
    );
}

#[tokio::test(start_paused = true)]
async fn the_write_back_of_a_mapped_page_does_not_undo_a_write() {
    let write = |ino, handle| Op::Write {
        ino,
        handle,
        offset: 1_000,
        data: b"written".to_vec(),
        flags: WriteFlags::default(),
    };
    check_change_beside_a_store(write, Outcome::Written(7), Some(b"written")).await;
}

#[tokio::test(start_paused = true)]
async fn the_write_back_of_a_mapped_page_does_not_fill_a_punched_hole() {
    let punch =
        |ino, handle| Op::Fallocate { ino, handle, mode: FallocateMode::PunchHole, offset: 1_000, len: 7 };
    check_change_beside_a_store(punch, Outcome::Done, Some(&[0; 7])).await;
}

#[tokio::test(start_paused = true)]
async fn the_write_back_of_a_mapped_page_does_not_undo_a_copy() {
    let copy = |ino, handle| Op::CopyRange {
        ino,
        handle,
        offset: 0,
        to: ino,
        to_handle: handle,
        to_offset: 1_000,
        len: 7,
    };
    check_change_beside_a_store(copy, Outcome::Written(7), None).await;
}

/// The kernel has copies of pages under way, and takes the pages themselves for clean.
async fn check_write_beside_a_write_back(is_local: bool, is_throttled: bool) {
    let world = World::new().with_leases();
    let (mapping, other) = (Mapping::new(&world).await, world.mount().await);
    let (ino, handle, mut page) = mapping.map().await;
    let writer = if is_local { &mapping.ours.mount } else { &other };

    page[3_000..][..6].copy_from_slice(b"stored");
    // Too much to be inline.
    let (copies, late) = (page.repeat(16), Instant::now() + Duration::from_millis(100));
    if !is_throttled {
        world.store.before_puts(move |bytes| {
            Box::pin(sleep_until(if bytes > PAGE.into() { late } else { Instant::now() }))
        });
    }
    let write_back = async {
        let throttle = Arc::clone(mapping.ours.mount.shared.vfs.throttle());
        let ticket = is_throttled.then(|| Ticket::of(throttle, &write_back_of(ino, handle, &copies)));
        if ticket.is_some() {
            sleep_until(late).await;
        }
        mapping.write_back(ino, handle, &copies).await;
        assert!(Instant::now() >= late, "the write-back is slow");
    };
    let write = async {
        sleep(Duration::from_millis(50)).await;
        writer.write(ino, 1_000, b"written").await
    };
    assert_eq!(without_deadlock(async { tokio::join!(write_back, write) }).await.1, Ok(7));
    page[1_000..][..7].copy_from_slice(b"written");
    assert!(other.read(ino, 0, PAGE).await == Ok(page), "one of the changes is lost");
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_a_write_back_that_its_invalidation_has_missed() {
    for is_throttled in [false, true] {
        check_write_beside_a_write_back(true, is_throttled).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recall_waits_for_a_write_back_that_its_invalidation_has_missed() {
    for is_throttled in [false, true] {
        check_write_beside_a_write_back(false, is_throttled).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_write_back_delays_neither_writes_nor_fills_of_other_pages() {
    let world = World::new().with_leases();
    let mapping = Mapping::new(&world).await;
    let (ours, (ino, handle, page)) = (&mapping.ours, mapping.map().await);
    let throttle = Arc::clone(ours.mount.shared.vfs.throttle());
    let ticket = Ticket::of(throttle, &write_back_of(ino, handle, &page));
    assert_eq!(without_deadlock(ours.mount.write(ino, PAGE.into(), b"written")).await, Ok(7));

    let recall = async {
        ours.mount.shared.recall_pages(NodeId(ino)).await;
        Instant::now()
    };
    let fill = async {
        sleep(Duration::from_millis(50)).await;
        assert_eq!(ours.fill(ino, handle, 1).await, Ok(Outcome::Bytes(b"written".to_vec())));
        drop(ticket);
        Instant::now()
    };
    let (recalled, written_back) = without_deadlock(async { tokio::join!(recall, fill) }).await;
    assert!(recalled >= written_back, "the recall waits for the write-back");
}

#[tokio::test(start_paused = true)]
async fn a_write_back_through_an_alias_does_not_wait_for_a_fill_that_waits_for_it() {
    let world = World::new().with_leases();
    let mapping = Mapping::new(&world).await;
    let (ours, (ino, handle, mut page)) = (&mapping.ours, mapping.map().await);
    let alias = NodeId::first_of(ino).nth(1).expect("an alias").0;
    let alias_handle = ours.open(alias, true).await;
    assert!(ours.fill(alias, alias_handle, 0).await == Ok(Outcome::Bytes(page.clone())));

    mapping.store(alias, &mut page);
    let kernel = async {
        let done = mapping.until_laundered().await;
        let write_back = async {
            sleep(Duration::from_millis(50)).await;
            assert!(ours.page_locks.try_write().is_err(), "the fill waits for the write");
            mapping.write_back(alias, alias_handle, &page).await;
            drop(done);
        };
        tokio::join!(ours.fill(ino, handle, 0), write_back).0
    };
    let both = async { tokio::join!(ours.mount.write(ino, 1_000, b"written"), kernel) };
    let (written, filled) = without_deadlock(both).await;
    page[1_000..][..7].copy_from_slice(b"written");
    assert_eq!(written, Ok(7));
    assert!(filled == Ok(Outcome::Bytes(page)), "one of the changes is lost");
}

#[tokio::test(start_paused = true)]
async fn a_mapping_gets_no_old_page_during_a_write() {
    let world = World::new().with_leases();
    let ours = Caching::new(&world).await;
    let ((ino, handle), mut expected) = (ours.mount.create("file").await, pattern(PAGE as usize, 1));
    assert_eq!(ours.mount.write(ino, 0, &expected).await, Ok(PAGE));
    assert!(ours.fill(ino, handle, 0).await == Ok(Outcome::Bytes(expected.clone())));

    // The kernel has locked the page, but the request to fill it arrives after the write.
    let locked = ours.page_locks.read().await;
    let late_fill = async {
        sleep(Duration::from_millis(50)).await;
        let filled = ours.fill(ino, handle, 0).await;
        sleep(Duration::from_millis(50)).await;
        drop(locked);
        filled
    };
    let write = async {
        let written = ours.mount.write(ino, 0, b"written").await;
        assert!(ours.page_locks.try_write().is_ok(), "an invalidation outlasts the write");
        written
    };
    let both = async { tokio::join!(write, late_fill) };
    let (written, filled) = without_deadlock(both).await;
    expected[..7].copy_from_slice(b"written");
    assert_eq!(written, Ok(7));
    assert!(filled == Ok(Outcome::Bytes(expected)), "the page is stale");
}
