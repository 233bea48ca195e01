//! Many callers at once: the number of readers, and the kernel's limit on background requests.

use std::fs::{File, OpenOptions};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use fuse::{HeldMount, ReaderLimits, Session};
use fuse_mount::{BACKGROUND_MAX, BackgroundControl};
use parking_lot::RwLock;
use types::Errno;
use vfs::{Ctx, Filesystem, Op, OpFuture, Outcome};

use crate::memory::Memory;
use crate::{ALONE, Fixture, folder, runtime, wait_until};

/// Mounts a tree behind `wrap`. `prepare` may change the mount before it is served.
pub fn mount(
    readers: ReaderLimits,
    wrap: impl FnOnce(Arc<Memory>) -> Arc<dyn Filesystem>,
    prepare: impl FnOnce(&mut HeldMount),
) -> Option<(Fixture, HeldMount)> {
    if test_support::skip::unless_able_to_mount() {
        return None;
    }
    let alone = ALONE.lock();
    let ((folder, dir), memory, runtime) = (folder(), Memory::new(), runtime());
    let mut kept = HeldMount::from(fuse_mount::begin(&dir, "holdfast:tested").expect("a mount"));
    prepare(&mut kept);
    let session = Session::resume(wrap(Arc::clone(&memory)), &kept, readers, runtime.handle().clone());
    let session = session.expect("served");
    Some((
        Fixture { memory, session, agreed: kept.agreed, dir, runtime, _folder: folder, _alone: alone },
        kept,
    ))
}

fn control(kept: &HeldMount) -> BackgroundControl {
    BackgroundControl::open(kept.device.as_fd(), kept.place.dev).expect("fusectl")
}

/// Releases the stalled operations, so that a failed test does not wait for its threads forever.
struct Release<'a>(&'a Memory);

impl Drop for Release<'_> {
    fn drop(&mut self) {
        self.0.gate.add_permits(1 << 20);
    }
}

#[test]
fn reads_proceed_while_500_others_wait() {
    const STUCK: usize = 500;
    for has_slots in [false, true] {
        let prepare = |kept: &mut HeldMount| {
            kept.requests = has_slots.then(|| fuse::request_memory().expect("memory"));
        };
        let Some((mount, kept)) = mount(2.into(), |memory| memory, prepare) else { return };
        mount.memory.tree().put(b"in-bucket", &[1; 8192]);
        mount.memory.tree().put(b"on-disk", b"data");
        mount.memory.stall(|op| matches!(op, Op::Read { offset: 4096, .. }));
        let stuck = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(mount.path("in-bucket"));
        let (stuck, healthy) = (stuck.expect("opened"), File::open(mount.path("on-disk")).expect("opened"));
        // The limit is adjusted on the runtime's only thread. Blocking it makes callers sleep at the initial limit.
        let (unblock, blocked) = std::sync::mpsc::channel::<()>();
        mount.runtime.spawn(async move { _ = blocked.recv() });
        let begun = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            let (release, unblock) = (Release(&mount.memory), unblock);
            for _ in 0..STUCK {
                scope.spawn(|| {
                    let mut byte = [0];
                    begun.fetch_add(1, Ordering::SeqCst);
                    stuck.read_exact_at(&mut byte, 4096).expect("read in the end");
                    assert_eq!(byte, [1]);
                });
            }
            wait_until("the kernel's limit is reached", || {
                begun.load(Ordering::SeqCst) == STUCK && mount.memory.waiting() >= BACKGROUND_MAX.into()
            });
            assert_eq!(mount.memory.waiting(), usize::from(BACKGROUND_MAX));
            drop(unblock);
            wait_until("all reads have arrived", || mount.memory.waiting() == STUCK);
            let other = scope.spawn(|| std::io::read_to_string(&healthy).expect("read"));
            wait_until("another file is read", || other.is_finished());
            assert_eq!((other.join().expect("no panic").as_str(), mount.memory.waiting()), ("data", STUCK));
            drop(release);
        });
        wait_until("the limit is restored", || control(&kept).limit() == BACKGROUND_MAX);
    }
}

#[test]
fn room_for_other_requests_is_made_at_once_and_taken_back() {
    let Some((mount, kept)) = mount(2.into(), |memory| memory, |_| {}) else { return };
    // Blocks the task that follows the reads.
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    mount.runtime.spawn(async move { _ = blocked.recv() });
    let room = mount.session.background_room();
    room.set(500);
    assert!(control(&kept).limit() >= 500 + BACKGROUND_MAX);
    drop(unblock);
    room.set(0);
    wait_until("the limit is restored", || control(&kept).limit() == BACKGROUND_MAX);
}

#[test]
fn a_successor_lowers_a_limit_that_no_read_needs() {
    let prepare = |kept: &mut HeldMount| {
        control(kept).set_limit(5_000).expect("raised");
        assert_eq!(control(kept).limit(), 5_000);
        (kept.was_served, kept.requests) = (true, Some(fuse::request_memory().expect("memory")));
    };
    let Some((_mount, kept)) = mount(2.into(), |memory| memory, prepare) else { return };
    wait_until("the limit is restored", || control(&kept).limit() == BACKGROUND_MAX);
}

/// A filesystem whose `statfs` occupies the thread that runs it while `gate` is locked.
struct Occupying {
    inner: Arc<Memory>,
    gate: Arc<RwLock<()>>,
    arrived: Arc<AtomicUsize>,
}

impl Filesystem for Occupying {
    fn handle(self: Arc<Self>, op: Op, ctx: Ctx) -> OpFuture {
        if matches!(op, Op::StatFs { .. }) {
            self.arrived.fetch_add(1, Ordering::SeqCst);
            drop(self.gate.read());
        }
        Arc::clone(&self.inner).handle(op, ctx)
    }

    fn interrupt(&self, _unique: u64, _is_killed: bool) -> Option<Result<Outcome, Errno>> {
        None
    }
}

#[test]
fn sixteen_requests_run_at_once_on_a_mount_that_began_with_two_readers() {
    for has_slots in [false, true] {
        let (gate, arrived) = (Arc::new(RwLock::new(())), Arc::new(AtomicUsize::new(0)));
        let wrap = |inner| -> Arc<dyn Filesystem> {
            Arc::new(Occupying { inner, gate: Arc::clone(&gate), arrived: Arc::clone(&arrived) })
        };
        let prepare = |kept: &mut HeldMount| {
            kept.requests = has_slots.then(|| fuse::request_memory().expect("memory"));
        };
        let limits = ReaderLimits { min: 2, max: 16, of_process: usize::MAX };
        let Some((mount, _kept)) = mount(limits, wrap, prepare) else { return };
        // The second round reuses the parked readers.
        for round in 1..=2 {
            std::thread::scope(|scope| {
                let _closed = gate.write();
                for _ in 0..16 {
                    scope.spawn(|| _ = rustix::fs::statfs(&mount.dir).expect("statfs"));
                }
                wait_until("each has a reader", || arrived.load(Ordering::SeqCst) >= 16 * round);
            });
        }
        mount.session.unmount().expect("unmount");
        let ended = async { tokio::time::timeout(Duration::from_secs(60), mount.session.ended()).await };
        assert_eq!(mount.runtime.block_on(ended), Ok(fuse::Ended::Unmounted));
    }
}
