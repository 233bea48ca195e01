//! A dataset that several mounts map for writing, and mostly read.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use namespace::{Lock, LockKind, LockOwner, LockRange, SetAttr};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Notice, Op, OpenFlags, Outcome, ReadFlags, WriteFlags};

use super::{Mount, READ_WRITE, ROOT, World};
use crate::{Notify, SharedMount};

const PAGE: u64 = 4_096;
const SIZE: usize = 1 << 20;
const LONG: Duration = Duration::from_secs(30);

/// A kernel's pages of one file, each with whether it is dirty.
#[derive(Default)]
struct Kernel {
    pages: Mutex<BTreeMap<u64, (Vec<u8>, bool)>>,
    mount: Mutex<Weak<SharedMount>>,
    file: OnceLock<(Ino, Handle)>,
    requests: AtomicU64,
    fills: AtomicU64,
    failed_write_backs: AtomicU64,
}

impl Kernel {
    fn pages(&self) -> MutexGuard<'_, BTreeMap<u64, (Vec<u8>, bool)>> {
        self.pages.lock().expect("no panic")
    }

    async fn serve(&self, op: impl FnOnce(Ino, Handle) -> Op) -> Result<Outcome, Errno> {
        let mount = self.mount.lock().expect("no panic").upgrade().expect("an engine");
        let ((ino, handle), unique) =
            (*self.file.get().expect("open"), self.requests.fetch_add(2, Ordering::Relaxed));
        let ctx = Ctx { cred: ROOT, pid: 0, unique: 1 << 40 | unique, resent: false };
        let outcome = mount.serve(op(ino, handle), ctx).await;
        mount.vfs.answered(ctx.unique);
        outcome
    }

    async fn load(&self, at: u64) -> u8 {
        let offset = at / PAGE * PAGE;
        if !self.pages().contains_key(&offset) {
            self.fills.fetch_add(1, Ordering::Relaxed);
            let flags = ReadFlags { fills_pages: true, ..ReadFlags::default() };
            let filled =
                self.serve(|ino, handle| Op::Read { ino, handle, offset, len: PAGE as u32, flags }).await;
            let Ok(Outcome::Bytes(bytes)) = filled else { panic!("{filled:?}") };
            self.pages().insert(offset, (bytes, false));
        }
        self.pages()[&offset].0[(at - offset) as usize]
    }

    async fn store(&self, at: u64, byte: u8) {
        self.load(at).await;
        let mut pages = self.pages();
        let (bytes, is_dirty) = pages.get_mut(&(at / PAGE * PAGE)).expect("it was just filled");
        (bytes[(at % PAGE) as usize], *is_dirty) = (byte, true);
    }

    async fn write_back(&self) {
        let clean = |(offset, (bytes, is_dirty)): (&u64, &mut (Vec<u8>, bool))| {
            std::mem::take(is_dirty).then(|| (*offset, bytes.clone()))
        };
        let dirty: Vec<_> = self.pages().iter_mut().filter_map(clean).collect();
        for (offset, data) in dirty {
            let flags = WriteFlags { write_back: true, ..WriteFlags::default() };
            let written = self.serve(|ino, handle| Op::Write { ino, handle, offset, data, flags }).await;
            self.failed_write_backs.fetch_add(written.is_err().into(), Ordering::Relaxed);
        }
    }

    async fn msync(&self) {
        self.write_back().await;
        let synced =
            timeout(LONG, self.serve(|ino, handle| Op::Fsync { ino, handle, data_only: false })).await;
        assert_eq!(synced.expect("no deadlock"), Ok(Outcome::Done));
    }
}

/// A mount with the dataset mapped.
struct Worker {
    mount: Mount,
    kernel: Arc<Kernel>,
    /// The table of open files, and the stores.
    memory: [File; 2],
    leases: JoinHandle<()>,
}

impl World {
    /// Gives the next mount this kernel.
    fn use_kernel(&self, kernel: &Arc<Kernel>, memory: &[File; 2]) {
        let kernel = Arc::clone(kernel);
        let notify: Notify = Arc::new(move |notices| {
            let kernel = Arc::clone(&kernel);
            Box::pin(async move {
                if notices.iter().any(|notice| matches!(notice, Notice::Pages(..))) {
                    kernel.write_back().await;
                    kernel.pages().clear();
                }
                Vec::new()
            })
        });
        *self.page_cache.lock().expect("no panic") = Some(notify);
        *self.open_files.lock().expect("no panic") = memory[0].try_clone().ok();
        *self.stores.lock().expect("no panic") = memory[1].try_clone().ok();
    }

    async fn worker(&self, consistency: Consistency, ino: Ino) -> Worker {
        let (kernel, memory) =
            (Arc::<Kernel>::default(), [(); 2].map(|()| tempfile::tempfile().expect("a file")));
        self.use_kernel(&kernel, &memory);
        let service = self.leases.clone().expect("a lease server");
        let session = meta_client::SharedSession::open(service, self.volume, 7, 1).await.expect("a session");
        let worker = Worker::start(self.over(session, consistency, None).await, kernel, memory);
        let opened =
            worker.mount.run(Op::Open { ino, flags: OpenFlags { exclusive: false, ..READ_WRITE } }).await;
        let Ok(Outcome::Opened { handle, .. }) = opened else { panic!("{opened:?}") };
        worker.kernel.file.set((ino, handle)).expect("one file");
        // As the kernel does before it maps a file.
        assert!(worker.mount.run(Op::GetAttr { ino }).await.is_ok());
        worker
    }

    async fn with_dataset(consistency: Consistency) -> (World, Mount, Ino, [Worker; 2]) {
        let world = World { level: 2, ..World::new() }.with_leases();
        let other = world.mount().await;
        let (ino, _) = other.create("data").await;
        assert_eq!(other.write(ino, 0, &vec![1; SIZE]).await, Ok(SIZE as u32));
        let workers = [world.worker(consistency, ino).await, world.worker(consistency, ino).await];
        (world, other, ino, workers)
    }
}

impl Worker {
    fn start(mount: Mount, kernel: Arc<Kernel>, memory: [File; 2]) -> Worker {
        *kernel.mount.lock().expect("no panic") = Arc::downgrade(&mount.shared);
        Worker { leases: tokio::spawn(Arc::clone(&mount.shared).run_leases()), mount, kernel, memory }
    }

    /// Stops its leases, as the engine's death does.
    async fn freeze(&mut self) {
        self.leases.abort();
        assert!((&mut self.leases).await.is_err());
    }

    async fn failed_over(self, world: &World) -> Worker {
        world.use_kernel(&self.kernel, &self.memory);
        Worker::start(world.taken_over(self.mount).await, self.kernel, self.memory)
    }
}

/// The workers read two pages in turn for three seconds. Returns whether they need no fills after that.
async fn read_in_turn(workers: &[Worker; 2]) -> bool {
    let fills = || workers.iter().map(|worker| worker.kernel.fills.load(Ordering::Relaxed)).sum::<u64>();
    let mut before = 0;
    for _ in 0..150 {
        before = fills();
        for worker in workers {
            worker.kernel.load(0).await;
            worker.kernel.load(PAGE).await;
            sleep(Duration::from_millis(10)).await;
        }
    }
    fills() == before
}

#[tokio::test(start_paused = true)]
async fn readers_share_their_pages_and_stores_to_one_page_are_all_kept() {
    for consistency in [Consistency::Strict, Consistency::Cached, Consistency::CloseToOpen] {
        let (world, other, ino, workers) = World::with_dataset(consistency).await;
        println!("{consistency}");
        assert!(read_in_turn(&workers).await);
        let [first, second] = [&workers[0].kernel, &workers[1].kernel];
        sleep(LONG).await;
        assert_eq!(first.pages().len(), 2, "{consistency}: shared pages stay");
        for (kernel, at) in [(first, 0), (second, 1), (first, 2), (second, PAGE)] {
            kernel.store(at, 10 + at as u8).await;
        }
        tokio::join!(first.msync(), second.msync());
        assert_eq!(other.read(ino, 0, 4).await, Ok(vec![10, 11, 12, 1]), "{consistency}");
        assert_eq!(other.read(ino, PAGE, 2).await, Ok(vec![10, 1]), "{consistency}");

        first.store(3, 13).await;
        assert_eq!(second.load(3).await, 13, "{consistency}: a later store needs no msync");
        assert!(read_in_turn(&workers).await, "{consistency}: they share again");
        world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_of_another_mount_keeps_a_store_to_a_shared_page_and_shows_at_once() {
    let (_world, other, ino, workers) = World::with_dataset(Consistency::Cached).await;
    assert!(read_in_turn(&workers).await);
    workers[0].kernel.store(0, 5).await;
    assert_eq!(timeout(LONG, other.write(ino, 1, &[6])).await, Ok(Ok(1)));
    assert_eq!((workers[0].kernel.load(0).await, workers[0].kernel.load(1).await), (5, 6));
    assert_eq!((workers[1].kernel.load(0).await, workers[1].kernel.load(1).await), (5, 6));
}

#[tokio::test(start_paused = true)]
async fn a_locked_file_and_the_mode_uncached_share_no_pages() {
    assert!(!read_in_turn(&World::with_dataset(Consistency::Uncached).await.3).await);

    let (_world, _other, ino, workers) = World::with_dataset(Consistency::Cached).await;
    assert!(read_in_turn(&workers).await);
    for worker in &workers {
        let (owner, range) = (LockOwner { kind: LockKind::Flock, id: 1 }, LockRange::whole(false));
        let lock = Lock { owner, handle: 1, pid: 9, range };
        assert_eq!(worker.mount.run(Op::SetLock { ino, lock, waits: false }).await, Ok(Outcome::Done));
    }
    assert!(!read_in_turn(&workers).await);
    workers[0].kernel.store(0, 5).await;
    assert_eq!(workers[1].kernel.load(0).await, 5);
}

#[tokio::test(start_paused = true)]
async fn stores_to_shared_pages_survive_a_failover_before_and_after_their_write_back() {
    let (world, other, ino, workers) = World::with_dataset(Consistency::Cached).await;
    assert!(read_in_turn(&workers).await);
    let [mut worker, _second] = workers;
    worker.freeze().await;
    worker.kernel.store(0, 5).await;
    worker.kernel.write_back().await;
    worker.kernel.store(PAGE, 6).await;
    let worker = worker.failed_over(&world).await;
    worker.kernel.msync().await;
    assert_eq!(
        (other.read(ino, 0, 2).await, other.read(ino, PAGE, 2).await),
        (Ok(vec![5, 1]), Ok(vec![6, 1]))
    );
}

#[tokio::test(start_paused = true)]
async fn a_page_whose_lease_ran_out_does_not_undo_the_writes_of_others() {
    let (_world, other, ino, mut workers) = World::with_dataset(Consistency::Cached).await;
    assert!(read_in_turn(&workers).await);
    workers[0].freeze().await;
    workers[0].kernel.store(0, 5).await;
    assert_eq!(timeout(LONG, other.write(ino, 1, &[6])).await, Ok(Ok(1)));
    workers[0].kernel.write_back().await;
    assert_eq!(workers[0].kernel.failed_write_backs.load(Ordering::Relaxed), 1);
    assert_eq!(other.read(ino, 0, 2).await, Ok(vec![1, 6]));
}

#[tokio::test(start_paused = true)]
async fn a_truncation_removes_the_stores_that_it_overtakes() {
    let (_world, other, ino, workers) = World::with_dataset(Consistency::Cached).await;
    assert!(read_in_turn(&workers).await);
    let [mut worker, _second] = workers;
    worker.freeze().await;
    for at in [0, 2] {
        worker.kernel.store(at, 5).await;
    }
    worker.kernel.write_back().await;
    for size in [2, 4] {
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        assert!(worker.mount.run(Op::SetAttr { ino, set, kill_priv: false, by_path: false }).await.is_ok());
    }
    let worker = Worker::start(worker.mount, worker.kernel, worker.memory);
    worker.kernel.msync().await;
    assert_eq!(other.read(ino, 0, 9).await, Ok(vec![5, 1, 0, 0]));
}
