//! Compaction: rewrites file data that is spread over too many extents, or that keeps mostly dead extents
//! alive.
//!
//! Extents are immutable, and one is freed only when no file refers to any part of it. So small overwrites
//! waste disk space, and lengthen file maps.
//!
//! A *walk* scans map rows, of what the mount has changed or of the whole volume. It finds *windows*,
//! aligned 1 MiB ranges of a file, that would take less space or fewer rows as one extent. Each window is
//! read, sealed into new extents, and committed with a compare-and-swap on its map rows. No lock is held: a
//! concurrent write wins, and the new extents are discarded. The only effect on readers is that an extent may
//! be freed just after they found it in the map, so they read the map again.
//!
//! The effort depends on the free space ([`Need`]). With plenty, only very wasteful windows are rewritten,
//! slowly, preferably between flushes, and after their writes have ended (`busy`). With less, smaller gains suffice. Writers that find no space wait
//! for as long as compaction makes progress.
//!
//! Compaction needs space itself. It never uses space that is reserved for buffered writes. When space is
//! nearly gone, it rewrites only windows that immediately free at least as much as they take.
//!
//! A block volume tolerates more rows, and is compacted at the pace of its writes; see `block`.

mod block;
mod busy;
mod heat;
mod rewrite;
mod unchanged;
mod walk;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use device::IoBuf;
use extents::SealError;
use namespace::{ExtentRow, FragmentedWindow};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use types::{Errno, Ino};

use self::block::Device;
pub(crate) use self::busy::BusyWindows;
pub(crate) use self::rewrite::COMMITS;
pub(crate) use self::unchanged::{Replacement, range_of};
use self::walk::Compactor;
use crate::errno;
use crate::pending_commits::PendingCommits;
use crate::space::{Space, WALKS_MAX};
use crate::volume::Volume;

/// A window may have this many more map rows than one extent would need, before it is compacted for that
/// reason alone.
const NEEDLESS_ROWS: u32 = 32;

/// How many times, and at what interval, a writer retries while the space that compaction has freed is
/// reclaimed.
const RECLAIM_TRIES: u32 = 30;
const RECLAIM_WAIT: Duration = Duration::from_millis(100);

/// Counters of compaction's work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CompactionStats {
    /// Completed scans of the whole volume.
    pub walks: u64,
    /// Windows (1 MiB file ranges) that were rewritten.
    pub windows: u64,
    /// The bytes that were rewritten.
    pub bytes: u64,
    /// Rewrites that were abandoned because the window changed meanwhile.
    pub lost: u64,
    /// Windows that could not be read or written.
    pub failed: u64,
}

/// How urgently space is needed, which decides how wasteful a window must be to be rewritten.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Need {
    /// There is plenty of space. A window's waste must be half of its size, or it must have many rows.
    Little,
    /// Less than a fifth of the disks is free. A window's waste must be an eighth of its size.
    Some,
    /// A writer waits for space, or soon will. A window's waste must be 1/32 of its size.
    Urgent,
}

impl Need {
    fn wants(self, window: &FragmentedWindow, tolerated_rows: u32) -> bool {
        let part = match self {
            Need::Little => 2,
            Need::Some => 8,
            Need::Urgent => 32,
        };
        // The new extent needs a header block, so a smaller saving is no gain.
        let gives = window.waste >= types::BLOCK && window.waste * part >= window.bytes;
        // Merely reducing rows frees no space, because extents that other files share stay allocated.
        match self {
            Need::Little => gives || window.needless_rows > tolerated_rows,
            Need::Some => gives,
            // The rewrite must free at least what it takes: other windows that share the old extents may
            // never be rewritten.
            Need::Urgent => gives && window.frees >= window.bytes,
        }
    }
}

/// The state that the compactor shares with the writers that wait for it.
pub(crate) struct Compaction {
    volume: Arc<Volume>,
    space: Arc<Space>,
    /// Counts successful file flushes. Compaction yields to flushes, and each may create more to compact.
    flushes: Arc<AtomicU64>,
    commits: Arc<PendingCommits>,
    running: AtomicBool,
    waiting: AtomicU32,
    wake: Notify,
    /// The flush count, plus one, at the start of the last urgent walk that rewrote nothing.
    barren: AtomicU64,
    walks: AtomicU64,
    windows: AtomicU64,
    bytes: AtomicU64,
    lost: AtomicU64,
    failed: AtomicU64,
    /// Windows that have had small writes since they were last examined.
    written: Mutex<BTreeSet<(Ino, u64)>>,
    busy: Mutex<BusyWindows>,
    /// Files whose data has changed since they were last examined.
    changed: Mutex<BTreeSet<Ino>>,
    device: Device,
}

impl Compaction {
    pub(crate) fn new(
        volume: &Arc<Volume>,
        space: &Arc<Space>,
        flushes: &Arc<AtomicU64>,
        commits: &Arc<PendingCommits>,
    ) -> Compaction {
        Compaction {
            volume: Arc::clone(volume),
            space: Arc::clone(space),
            flushes: Arc::clone(flushes),
            commits: Arc::clone(commits),
            running: AtomicBool::new(false),
            waiting: AtomicU32::new(0),
            wake: Notify::new(),
            barren: AtomicU64::new(0),
            walks: AtomicU64::new(0),
            windows: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            written: Mutex::default(),
            busy: Mutex::default(),
            changed: Mutex::default(),
            device: Device::default(),
        }
    }

    fn written(&self) -> MutexGuard<'_, BTreeSet<(Ino, u64)>> {
        self.written.lock()
    }

    /// The number of completed walks over the whole volume.
    pub(crate) fn walks(&self) -> u64 {
        self.walks.load(Ordering::Relaxed)
    }

    pub(crate) fn stats(&self) -> CompactionStats {
        let now = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        CompactionStats {
            walks: now(&self.walks),
            windows: now(&self.windows),
            bytes: now(&self.bytes),
            lost: now(&self.lost),
            failed: now(&self.failed),
        }
    }
}

/// Marks that a writer waits for space. Compaction runs at full speed until this is dropped.
pub(crate) struct WaitsForRoom<'a>(&'a Compaction);

impl Drop for WaitsForRoom<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks the compactor as stopped when it is dropped.
struct Running<'a>(&'a Compaction);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.store(false, Ordering::Relaxed);
    }
}

impl Compaction {
    /// See [`Vfs::run_compactor`](crate::Vfs::run_compactor).
    #[border::boxed]
    pub(crate) async fn run(&self, stop: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        self.running.store(true, Ordering::Relaxed);
        let _running = Running(self);
        if !self.volume.is_block {
            return self.walk_until(stop).await;
        }
        let (stopped, is_stopped) = watch::channel(false);
        let walk = async {
            self.walk_until(stop).await;
            stopped.send_replace(true);
        };
        tokio::join!(walk, self.run_workers(is_stopped));
    }

    async fn walk_until(&self, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        let mut compactor = Compactor::default();
        loop {
            let pause = match self.step(&mut compactor).await {
                Ok(pause) => pause,
                Err(errno) => {
                    tracing::debug!(%errno, "pausing compaction");
                    self.rest_long(&mut compactor)
                }
            };
            let pause = if self.is_waited_for() { pause.min(Duration::from_millis(1)) } else { pause };
            // A simulated clock returns at once, so yield to let other tasks run.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                // Canceling any of these waits is safe, and no rewrite is in progress between two steps.
                () = &mut stop => return,
                () = self.wake.notified() => {}
                () = self.volume.clock.sleep(pause) => {}
            }
        }
    }

    /// Makes compaction run at full speed until the returned guard is dropped.
    pub(crate) fn wait_for_room(&self) -> WaitsForRoom<'_> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.wake.notify_one();
        WaitsForRoom(self)
    }

    /// Whether compaction may still free space: it is running, and no urgent walk since the last flush has
    /// come up empty.
    pub(crate) fn may_find_room(&self) -> bool {
        let flushes = self.flushes.load(Ordering::Relaxed);
        self.running.load(Ordering::Relaxed)
            && self.barren.load(Ordering::Relaxed) != flushes + 1
            && self.volume.broken().is_none()
    }

    /// Seals the first `len` bytes of `buffer` into extents. If the disks are full, waits for as long as
    /// compaction makes progress, and a little longer for the freed space to be reclaimed.
    pub(crate) async fn seal_when_there_is_room(
        &self,
        policy: types::PathPolicy,
        buffer: &IoBuf,
        len: usize,
    ) -> Result<Vec<ExtentRow>, SealError> {
        let (mut hurry, mut has_refreshed) = (None, false);
        let (walks, mut last_tries) = (self.walks(), RECLAIM_TRIES);
        loop {
            let error = match self
                .volume
                .extents
                .seal_buffer_in_pieces(policy, buffer, len, types::BLOCK as usize)
                .await
            {
                // The volume's number of copies may have changed a moment ago.
                Err(SealError::NoGroup) if !has_refreshed => {
                    has_refreshed = true;
                    self.space.refresh(&self.volume).await.map_err(|_| SealError::NoGroup)?;
                    continue;
                }
                Err(error) if errno::of_seal(&error) == Errno::ENOSPC => error,
                sealed => return sealed,
            };
            match self.may_find_room() {
                true if self.walks() > walks + WALKS_MAX => return Err(error),
                true => last_tries = RECLAIM_TRIES,
                false if hurry.is_none() || last_tries == 0 => return Err(error),
                false => last_tries -= 1,
            }
            hurry.get_or_insert_with(|| self.wait_for_room());
            self.volume.clock.sleep(RECLAIM_WAIT).await;
        }
    }

    fn is_waited_for(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Whether a window is worth rewriting now, at this urgency. One that waits for its writes to end is examined again.
    fn wants(&self, need: Need, window: &FragmentedWindow) -> bool {
        if !need.wants(window, if self.volume.is_block { heat::ROWS } else { NEEDLESS_ROWS }) {
            return false;
        }
        let waits = need == Need::Little && self.busy.lock().can_wait(window, self.volume.clock.elapsed());
        if waits {
            self.examine_again(window);
        }
        !waits
    }

    fn need(&self) -> Need {
        let space = self.volume.extents.grown_space();
        match () {
            () if self.is_waited_for() || space.free < space.total / 24 => Need::Urgent,
            () if space.free < space.total / 5 => Need::Some,
            () => Need::Little,
        }
    }
}
