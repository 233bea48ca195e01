//! The process's pool of large buffers. A reused buffer needs no zeroing and no page faults, and is often still in the
//! processor's cache.
//!
//! A thread runs while the pool holds anything. It returns the buffers that were not needed for a whole period to the kernel,
//! because the allocator keeps freed pages for as long as the process is idle.

use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::Block;

/// The smallest pooled buffer, in blocks. The allocator's per-thread caches serve smaller ones better.
const BLOCKS_MIN: usize = 16;

/// The largest pooled buffer, in blocks. It fits the largest message between nodes.
const BLOCKS_MAX: usize = 272;

/// Capacities are multiples of this many blocks.
const STEP: usize = 4;

const PERIOD: Duration = Duration::from_secs(1);

/// The pool holds at most this much for each core, and at most [`BYTES_MAX`].
const BYTES_PER_CORE: usize = 16 << 20;
const BYTES_MAX: usize = 256 << 20;

static POOL: LazyLock<Mutex<Pool>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Mutex::new(Pool::new(cores.saturating_mul(BYTES_PER_CORE).min(BYTES_MAX) / size_of::<Block>()))
});

struct Pool {
    /// The free buffers, grouped into size classes by capacity.
    classes: Vec<Class>,
    /// How many more blocks the pool may hold.
    room: usize,
    is_watched: bool,
}

#[derive(Default)]
struct Class {
    /// The most recently used buffer is last.
    free: Vec<Vec<Block>>,
    /// How many buffers at the front of `free` have not been used in the current period.
    unused: usize,
}

impl Pool {
    fn new(room: usize) -> Pool {
        Pool { classes: (0..=BLOCKS_MAX / STEP).map(|_| Class::default()).collect(), room, is_watched: false }
    }

    fn take(&mut self, capacity: usize) -> Option<Vec<Block>> {
        let class = &mut self.classes[capacity / STEP];
        let buffer = class.free.pop()?;
        class.unused = class.unused.min(class.free.len());
        self.room += capacity;
        Some(buffer)
    }

    /// Keeps a buffer, or returns it if the pool is full.
    fn keep(&mut self, buffer: Vec<Block>) -> Option<Vec<Block>> {
        let Some(room) = self.room.checked_sub(buffer.capacity()) else { return Some(buffer) };
        self.room = room;
        self.classes[buffer.capacity() / STEP].free.push(buffer);
        None
    }

    /// Ends the current period, and removes and returns the buffers that were not used during it.
    fn end_period(&mut self) -> Vec<Vec<Block>> {
        let mut unused = Vec::new();
        for class in &mut self.classes {
            unused.extend(class.free.drain(..class.unused));
            class.unused = class.free.len();
        }
        self.room += unused.iter().map(Vec::capacity).sum::<usize>();
        unused
    }

    fn is_empty(&self) -> bool {
        self.classes.iter().all(|class| class.free.is_empty())
    }
}

fn pool() -> MutexGuard<'static, Pool> {
    POOL.lock()
}

/// A vector with capacity for `blocks`. It contains whatever its last user left in it.
pub(super) fn take(blocks: usize) -> Vec<Block> {
    if !(BLOCKS_MIN..=BLOCKS_MAX).contains(&blocks) {
        return Vec::with_capacity(blocks);
    }
    let capacity = blocks.next_multiple_of(STEP);
    let reused = pool().take(capacity);
    reused.unwrap_or_else(|| {
        // One call costs less than a fault for each page. Linux before 5.14 refuses it, and the pages then fault.
        let mut buffer = Vec::with_capacity(capacity);
        advise(&mut buffer, libc::MADV_POPULATE_WRITE);
        buffer
    })
}

/// Keeps a buffer for reuse, or frees it.
pub(super) fn give_back(buffer: Vec<Block>) {
    if !(BLOCKS_MIN..=BLOCKS_MAX).contains(&buffer.capacity()) || !buffer.capacity().is_multiple_of(STEP) {
        return;
    }
    let mut locked = pool();
    let _freed_after_unlock = locked.keep(buffer);
    let is_watched = std::mem::replace(&mut locked.is_watched, true);
    drop(locked);
    if !is_watched && std::thread::Builder::new().name("buffer-pool".into()).spawn(watch).is_err() {
        // The cleanup thread did not start. The next returned buffer tries to start it again.
        pool().is_watched = false;
    }
}

fn watch() {
    loop {
        std::thread::sleep(PERIOD);
        let mut locked = pool();
        let (unused, is_empty) = (locked.end_period(), locked.is_empty());
        locked.is_watched = !is_empty;
        drop(locked);
        unused.into_iter().for_each(release);
        if is_empty {
            return;
        }
    }
}

/// Frees a buffer, and returns its pages to the kernel at once.
fn release(mut buffer: Vec<Block>) {
    advise(&mut buffer, libc::MADV_DONTNEED);
}

/// Empties a buffer, and has the kernel allocate or drop its pages.
#[allow(unsafe_code)]
fn advise(buffer: &mut Vec<Block>, advice: libc::c_int) {
    buffer.clear();
    // SAFETY: sysconf has no preconditions.
    let Ok(page @ 1..) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else { return };
    // Pages may be larger than blocks, so round inward.
    let start = buffer.as_mut_ptr().cast::<u8>();
    let skip = start.addr().next_multiple_of(page) - start.addr();
    let bytes = (buffer.capacity() * size_of::<Block>()).saturating_sub(skip) / page * page;
    // SAFETY: these whole pages lie within the vector's allocation, which is borrowed exclusively and holds no element.
    // Both kinds of advice leave them mapped.
    unsafe { libc::madvise(start.wrapping_add(skip).cast(), bytes, advice) };
}

#[cfg(test)]
mod tests {
    use super::Pool;

    #[test]
    #[allow(unsafe_code)]
    fn a_new_buffer_takes_no_fault_for_each_page() {
        // SAFETY: the range is empty. A kernel that does not know the advice refuses even that.
        if unsafe { libc::madvise(std::ptr::null_mut(), 0, libc::MADV_POPULATE_WRITE) } != 0 {
            return test_support::skip::because("no MADV_POPULATE_WRITE");
        }
        let faults = || {
            let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            stat.rsplit(") ").next().unwrap().split(' ').nth(7).unwrap().parse::<u64>().unwrap()
        };
        // No other test uses this size class.
        let (mut buffer, before) = (super::take(268), faults());
        buffer.resize(268, super::Block([1; 4096]));
        let faults = faults() - before;
        assert!(faults < 30, "{faults} faults");
    }

    #[test]
    fn the_pool_is_bounded_and_keeps_only_what_a_period_used() {
        let mut pool = Pool::new(3 * 256);
        let kept = [(); 4].map(|()| pool.keep(Vec::with_capacity(256)).is_none());
        assert_eq!(kept, [true, true, true, false]);
        assert!(pool.take(128).is_none(), "another size");
        assert_eq!(pool.end_period().len(), 0, "they arrived during this period");
        let used = pool.take(256).unwrap();
        let address = used.as_ptr();
        assert!(pool.keep(used).is_none());
        let unused = pool.end_period();
        assert!(unused.len() == 2 && unused.iter().all(|buffer| buffer.as_ptr() != address));
        assert_eq!(pool.end_period().len(), 1);
        assert!(pool.is_empty() && pool.room == 3 * 256);
    }
}
