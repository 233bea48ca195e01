//! Tells when the kernel has delivered the release of a closed file, or has none to deliver.
//!
//! The kernel queues a release when the last close(2) returns, and does not say whether a close was the last one. The release is
//! late for one of three reasons:
//!
//! 1. The file's own read-ahead or write-back is still in flight, and holds a reference to it.
//! 2. It is a background request, and all slots for those are taken. Any number of write-backs can be queued ahead of it.
//! 3. It is in the device's queue, or a reader has taken it and is waiting for a CPU.
//!
//! Each of these can be ruled out by looking, so an idle mount answers at once.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use vfs::{Handle, Op};

/// The pause between two looks.
const LOOK: Duration = Duration::from_millis(1);

/// The requests of a shared mount that may delay a release.
#[derive(Default)]
pub(super) struct Backlog {
    running: Mutex<Running>,
    readers: Mutex<Vec<Weak<Reader>>>,
}

#[derive(Default)]
struct Running {
    /// The requests that may take a background slot, by ascending number. Each has the open file whose release it is or delays.
    requests: std::collections::BTreeMap<u64, Option<Handle>>,
    /// How many have begun.
    begun: u64,
}

impl Running {
    fn ended(&self) -> u64 {
        self.begun - self.requests.len() as u64
    }
}

/// Counts a request as running until it is dropped, which must be after its reply.
pub(super) struct Counted(Arc<Backlog>, u64);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.running.lock().requests.remove(&self.1);
    }
}

/// A thread that reads requests.
pub(super) struct Reader {
    /// Odd while the thread may have a request that is not counted yet.
    turn: AtomicU64,
    /// Its proc_pid_stat(5).
    stat: Option<PathBuf>,
}

impl Reader {
    /// Call it before each read of the device.
    pub(super) fn begin_read(&self) {
        self.turn.store((self.turn.load(Ordering::Relaxed) + 1) | 1, Ordering::SeqCst);
    }

    /// Call it when the request has been counted.
    pub(super) fn end_read(&self) {
        self.turn.store(self.turn.load(Ordering::Relaxed) + 1, Ordering::SeqCst);
    }

    /// Whether the thread may still have an uncounted request of this turn. One that waits for a request sleeps.
    fn may_hide_request(&self, turn: u64) -> bool {
        let is_in_turn = || turn % 2 == 1 && self.turn.load(Ordering::SeqCst) == turn;
        let is_awake = |stat: String| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('S'));
        is_in_turn()
            && self.stat.as_ref().is_some_and(|stat| std::fs::read_to_string(stat).is_ok_and(is_awake))
            && is_in_turn()
    }
}

impl Backlog {
    /// Registers the calling thread as a reader, until the result is dropped.
    pub(super) fn add_reader(&self) -> Arc<Reader> {
        let own = std::fs::read_link("/proc/thread-self").ok();
        let stat = own.map(|own| Path::new("/proc").join(own).join("stat"));
        let (reader, mut readers) = (Arc::new(Reader { turn: AtomicU64::new(0), stat }), self.readers.lock());
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(&reader));
        reader
    }

    /// Counts a request if the kernel may have sent it in the background.
    pub(super) fn count(self: &Arc<Self>, op: &Op) -> Option<Counted> {
        let handle = match *op {
            Op::Read { handle, flags, .. } if flags.fills_pages => Some(handle),
            Op::Write { handle, flags, .. } if flags.write_back => Some(handle),
            Op::Release { handle, .. } => Some(handle),
            Op::Read { flags, .. } if flags.direct => None,
            Op::Write { flags, .. } if flags.direct => None,
            Op::ReleaseDir { .. } => None,
            _ => return None,
        };
        let mut running = self.running.lock();
        running.begun += 1;
        let number = running.begun;
        running.requests.insert(number, handle);
        Some(Counted(Arc::clone(self), number))
    }

    /// See [`vfs::Kernel::await_releases`]. `has_queued` tells whether the device has a request to read, and `slots` how many
    /// background requests the kernel sends at a time.
    pub(super) async fn await_releases(
        &self,
        handles: &[Handle],
        has_queued: impl Fn() -> bool,
        slots: impl Fn() -> u64,
    ) {
        // The first round ends the read-ahead and write-back of the files, and the second the releases that those have held back.
        for _ in 0..2 {
            let ended = self.running.lock().ended();
            let last = self.await_delivery(&has_queued, &slots).await;
            let is_running = || {
                let running = self.running.lock();
                running.requests.range(..=last).any(|(_, of)| of.is_some_and(|of| handles.contains(&of)))
            };
            while is_running() {
                tokio::time::sleep(LOOK).await;
            }
            if self.running.lock().ended() == ended {
                return;
            }
        }
    }

    /// Waits until all background requests that the kernel had before this call are counted. Returns the number of the last one.
    async fn await_delivery(&self, has_queued: &impl Fn() -> bool, slots: &impl Fn() -> u64) -> u64 {
        loop {
            let ended = self.running.lock().ended();
            if !has_queued() {
                let readers: Vec<_> = self.readers.lock().iter().filter_map(Weak::upgrade).collect();
                for reader in readers {
                    let turn = reader.turn.load(Ordering::SeqCst);
                    while reader.may_hide_request(turn) {
                        tokio::time::sleep(LOOK).await;
                    }
                }
                // At most this many were in flight when the device was empty. With a free slot, nothing was waiting for one.
                let begun = self.running.lock().begun;
                if begun - ended < slots() {
                    return begun;
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use types::Ino;
    use vfs::{Handle, Op, WriteFlags};

    use super::{Backlog, LOOK};

    async fn is_pending(future: Pin<&mut impl Future<Output = ()>>) -> bool {
        tokio::time::timeout(20 * LOOK, future).await.is_err()
    }

    #[tokio::test]
    async fn a_release_is_awaited_behind_write_back_in_the_device_and_in_a_reader() {
        let (backlog, has_queued, closed) =
            (Arc::new(Backlog::default()), AtomicBool::new(false), [Handle(7)]);
        let wait = || backlog.await_releases(&closed, || has_queued.load(Ordering::Relaxed), || 2);
        let (ino, flags) = (Ino(2), WriteFlags { write_back: true, ..WriteFlags::default() });
        let write_back =
            || backlog.count(&Op::Write { ino, handle: Handle(1), offset: 0, data: vec![], flags });

        let first = write_back();
        assert!(!is_pending(pin!(wait())).await, "a slot is free");
        let (second, mut waiting) = (write_back(), pin!(wait()));
        assert!(is_pending(waiting.as_mut()).await, "all slots are taken");
        has_queued.store(true, Ordering::Relaxed);
        drop((first, second));
        assert!(is_pending(waiting.as_mut()).await, "the device has a request");
        let reader = backlog.add_reader();
        reader.begin_read();
        has_queued.store(false, Ordering::Relaxed);
        assert!(is_pending(waiting.as_mut()).await, "a running thread has read it");
        let release = backlog.count(&Op::Release { ino, handle: closed[0] });
        reader.end_read();
        assert!(is_pending(waiting.as_mut()).await, "it is being served");
        drop(release);
        waiting.await;
    }
}
