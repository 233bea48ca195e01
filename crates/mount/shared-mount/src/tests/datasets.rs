//! A dataset that several mounts map for writing, and mostly read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use test_support::settings::vary;
use tokio::time::{Instant, sleep};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Notice, Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

use super::{Mount, READ_WRITE, ROOT, World, random};
use crate::SharedMount;

const PAGE: u64 = 4_096;
const SIZE: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

/// A kernel's pages of one file, each with whether it is dirty.
#[derive(Default)]
struct Kernel {
    pages: Mutex<BTreeMap<u64, (Vec<u8>, bool)>>,
    file: OnceLock<(Weak<SharedMount>, Ino, Handle)>,
    requests: AtomicU64,
    handovers: AtomicU64,
}

impl Kernel {
    async fn serve(&self, op: impl FnOnce(Ino, Handle) -> Op) -> Result<Outcome, Errno> {
        let (mount, ino, handle) = self.file.get().expect("it is open");
        let (mount, unique) =
            (mount.upgrade().expect("an engine"), self.requests.fetch_add(2, Ordering::Relaxed));
        let ctx = Ctx { cred: ROOT, pid: 0, unique: 1 << 40 | unique, resent: false };
        let outcome = mount.serve(op(*ino, *handle), ctx).await;
        mount.vfs.answered(ctx.unique);
        outcome
    }

    async fn load(&self, at: u64) -> u8 {
        let offset = at / PAGE * PAGE;
        if !self.pages.lock().contains_key(&offset) {
            let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
            let filled =
                self.serve(|ino, handle| Op::Read { ino, handle, offset, len: PAGE as u32, flags }).await;
            let Ok(Outcome::Bytes(bytes)) = filled else { panic!("{filled:?}") };
            self.pages.lock().insert(offset, (bytes, false));
        }
        self.pages.lock()[&offset].0[(at - offset) as usize]
    }

    async fn store(&self, at: u64, byte: u8) {
        self.load(at).await;
        let mut pages = self.pages.lock();
        let (bytes, is_dirty) = pages.get_mut(&(at / PAGE * PAGE)).expect("it was just filled");
        (bytes[(at % PAGE) as usize], *is_dirty) = (byte, true);
    }

    fn has_dirty_pages(&self) -> bool {
        self.pages.lock().values().any(|(_, is_dirty)| *is_dirty)
    }

    async fn drop_pages(&self) {
        let pages = std::mem::take(&mut *self.pages.lock());
        self.handovers.fetch_add(1, Ordering::Relaxed);
        for (offset, (data, _)) in pages.into_iter().filter(|(_, (_, is_dirty))| *is_dirty) {
            let flags = WriteFlags { write_back: true, ..WriteFlags::default() };
            assert!(self.serve(|ino, handle| Op::Write { ino, handle, offset, data, flags }).await.is_ok());
        }
    }
}

/// Mounts that have a file of ones mapped.
async fn workers(world: &World, count: usize, size: u64) -> Vec<(Mount, Arc<Kernel>)> {
    let creator = world.mount().await;
    let (ino, _) = creator.create("data").await;
    assert_eq!(creator.write(ino, 0, &vec![1; size as usize]).await, Ok(size as u32));
    let mut workers = Vec::new();
    for consistency in [Consistency::Cached, Consistency::Strict].into_iter().cycle().take(count) {
        workers.push(worker(world, ino, consistency).await);
    }
    workers
}

/// A mount that has a file mapped for writing.
async fn worker(world: &World, ino: Ino, consistency: Consistency) -> (Mount, Arc<Kernel>) {
    let kernel = Arc::<Kernel>::default();
    let notified = Arc::clone(&kernel);
    *world.page_cache.lock() = Some(Arc::new(move |notices| {
        let kernel = Arc::clone(&notified);
        Box::pin(async move {
            if notices.iter().any(|notice| matches!(notice, Notice::Pages(..))) {
                kernel.drop_pages().await;
            }
            Vec::new()
        })
    }));
    let mount = world.mount_as(consistency).await;
    let opened = mount.run(Op::Open { ino, flags: OpenFlags { exclusive: false, ..READ_WRITE } }).await;
    let Ok(Outcome::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
    assert!(kernel.file.set((Arc::downgrade(&mount.shared), ino, handle)).is_ok());
    (mount, kernel)
}

/// Each worker uses a random byte below `limit` every 2 ms. Returns how often each one's pages were recalled.
async fn work(workers: &[(Mount, Arc<Kernel>)], span: Duration, limit: u64, stores: bool) -> Vec<u64> {
    let until = Instant::now() + span;
    let one = |((_, kernel), seed): (&(Mount, Arc<Kernel>), u64)| {
        let (kernel, mut draw) = (Arc::clone(kernel), random(seed));
        async move {
            kernel.handovers.store(0, Ordering::Relaxed);
            while Instant::now() < until {
                match stores {
                    true => kernel.store(draw(limit), 1).await,
                    false => _ = kernel.load(draw(limit)).await,
                }
                sleep(Duration::from_millis(2)).await;
            }
            kernel.handovers.load(Ordering::Relaxed)
        }
    };
    join_all(workers.iter().zip(vary(0)..).map(one)).await
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_dataset_take_long_turns_and_see_a_store_at_once() {
    let world = World::new().with_leases();
    let workers = workers(&world, 3, SIZE).await;
    work(&workers, 6 * SECOND, SIZE, false).await;
    let turns = work(&workers, 12 * SECOND, SIZE, false).await;
    assert!(turns.iter().all(|turns| (3..=8).contains(turns)), "{turns:?}");

    workers[0].1.store(7, 9).await;
    assert_eq!(workers[1].1.load(7).await, 9);
    let turns = work(&workers, 2 * SECOND, SIZE, true).await;
    assert!(turns.iter().all(|turns| *turns > 10), "stores bring short turns back: {turns:?}");
}

#[tokio::test(start_paused = true)]
async fn a_small_file_and_a_few_pages_keep_short_turns() {
    for (size, limit) in [(SIZE / 2, SIZE / 2), (SIZE, 2 * PAGE)] {
        let world = World::new().with_leases();
        let turns = work(&workers(&world, 2, size).await, 2 * SECOND, limit, false).await;
        assert!(turns.iter().all(|turns| *turns > 30), "{limit} of {size} bytes: {turns:?}");
    }
}

/// A read or a `stat` may leave the writer a read lease, and a write leaves it none.
#[tokio::test(start_paused = true)]
async fn dirty_pages_are_written_however_far_their_lease_is_lowered() {
    for consistency in Consistency::ALL {
        for call in ["read", "stat", "write"] {
            let world = World::new().with_leases();
            let other = world.mount().await;
            let (ino, _) = other.create("data").await;
            assert!(other.write(ino, 0, &[1; 2 * PAGE as usize]).await.is_ok());
            let (_writer, kernel) = worker(&world, ino, consistency).await;
            // The second store must take the write lease again.
            for byte in [8, 9] {
                let case = format!("{call} after a store of {byte} on a {consistency:?} mount");
                kernel.store(7, byte).await;
                assert!(kernel.has_dirty_pages(), "{case}");
                let called = match call {
                    "read" => other.read(ino, PAGE, 1).await.map(drop),
                    "stat" => other.run(Op::GetAttr { ino }).await.map(drop),
                    _ => other.write(ino, 8, &[byte]).await.map(drop),
                };
                assert_eq!((called, kernel.has_dirty_pages()), (Ok(()), false), "{case}");
                let neighbor = if call == "write" { byte } else { 1 };
                assert_eq!(other.read(ino, 7, 2).await, Ok(vec![byte, neighbor]), "{case}");
            }
        }
    }
}
