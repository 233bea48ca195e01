//! Bounds the buffers of the reads that wait for a disk of this process.
//!
//! Such a read takes its buffer before it joins the disk's queue, and a mount may have thousands of reads in flight. Reads of
//! other nodes' disks need no bound here, because their buffers are taken when the answer arrives.

use std::collections::BTreeMap;

use budget::FairSemaphore;
use parking_lot::Mutex;
use store::DiskId;

use super::{Call, Request};

/// The limit on bytes of started reads for one disk. It exceeds what the disk itself keeps in flight, so
/// reads stuck in a failed disk cannot block later reads from starting and failing.
const BYTES_MAX: u64 = 64 << 20;

/// For each disk, one permit for each byte. A slow disk therefore delays only its own reads.
#[derive(Default)]
pub(super) struct Buffers(Mutex<BTreeMap<DiskId, FairSemaphore>>);

impl Buffers {
    /// Delays a call until its disk has room for it. The call must not allocate before it is polled.
    pub(super) fn limit(&self, disk: DiskId, request: Request, call: Call) -> Call {
        let new = || FairSemaphore::new(BYTES_MAX, clock::stopwatch());
        let room = self.0.lock().entry(disk).or_insert_with(new).clone();
        let (volume, bytes) = (budget::current_volume(), request.weight());
        Box::pin(async move {
            let _permit = room.acquire(volume, bytes).await;
            call.await
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;

    use super::{Buffers, Call, DiskId, Request};
    use crate::selector::Access;

    #[test]
    fn a_stalled_disk_starts_only_so_many_reads_and_delays_no_other_disk() {
        let (buffers, started) = (Buffers::default(), Arc::new(AtomicUsize::new(0)));
        let read = |disk: u8| {
            let started = Arc::clone(&started);
            let stalled: Call = Box::pin(async move {
                started.fetch_add(1, Ordering::Relaxed);
                std::future::pending().await
            });
            let request = Request { bytes: 1 << 20, ranges: 1, access: Access::Random };
            let mut call = buffers.limit(DiskId([disk; 16]), request, stalled);
            assert!((&mut call).now_or_never().is_none());
            call
        };
        let mut calls: Vec<Call> = (0..100).map(|_| read(1)).collect();
        assert_eq!(started.load(Ordering::Relaxed), 64);
        let _other = read(2);
        assert_eq!(started.load(Ordering::Relaxed), 65);
        let mut waiting = calls.split_off(10);
        drop(calls);
        assert!(waiting.iter_mut().all(|call| call.now_or_never().is_none()));
        assert_eq!(started.load(Ordering::Relaxed), 75);
    }
}
