//! Limits the puts, deletes and epoch changes in flight, and divides that room among volumes.
//!
//! A put is acknowledged together with its journal batch, and after all earlier batches. So it waits for the data of every put that
//! was admitted before it, whatever the order on the disk. While other volumes write, each volume therefore gets a window, which
//! holds about as much as the disk commits within a target latency. The window shrinks with each put that misses the target, and
//! grows with each that had to wait for it and then met the target.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use budget::{FairSemaphore, NO_VOLUME, Permit};
use clock::Clock;
use device::IoError;
use types::{BLOCK, VolumeId};

use crate::header::{STORED_MAX, blocks_of};

/// The least target latency of a put.
const TARGET_MIN: Duration = Duration::from_millis(4);

/// The target is at least this many times the disk's quickest put, so that a disk with slow flushes does not spend its time on them.
const TARGET_FACTOR: u32 = 4;

pub(crate) struct Admission {
    /// One unit for each block of a put, and for each ID of a delete.
    blocks: FairSemaphore,
    /// The bounds of the window, in blocks.
    least: u64,
    most: u64,
    quickest_micros: AtomicU64,
    clock: Arc<dyn Clock>,
}

/// What [`Admission::note_stored`] needs to know of a put.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    blocks: u64,
    admitted: Duration,
    has_waited: bool,
}

impl Admission {
    pub(crate) fn new(in_flight_bytes: u64, clock: Arc<dyn Clock>) -> Admission {
        let (capacity, timer) = (in_flight_bytes / BLOCK, Arc::clone(&clock));
        let blocks = FairSemaphore::new(capacity, move || timer.elapsed());
        let most = capacity - capacity / 5;
        // Two of the largest puts, so that one can be written while the other is flushed.
        let least = most.min(2 * u64::from(blocks_of(STORED_MAX)));
        blocks.update_share(|_| least);
        Admission { blocks, least, most, quickest_micros: AtomicU64::new(u64::MAX), clock }
    }

    /// Waits for room for an operation of the cluster itself.
    pub(crate) async fn admit(&self, units: u32) -> Result<Permit, IoError> {
        self.blocks.acquire(NO_VOLUME, units.into()).await.ok_or(IoError::Gone)
    }

    /// Waits for room for a put.
    pub(crate) async fn admit_put(&self, volume: VolumeId, blocks: u32) -> Result<(Permit, Timing), IoError> {
        let blocks = u64::from(blocks);
        let (permit, has_waited) = match self.blocks.try_acquire(volume, blocks) {
            Some(permit) => (permit, false),
            None => (self.blocks.acquire(volume, blocks).await.ok_or(IoError::Gone)?, true),
        };
        Ok((permit, Timing { blocks, admitted: self.clock.elapsed(), has_waited }))
    }

    /// Resizes the window after an application's put has become durable.
    pub(crate) fn note_stored(&self, Timing { blocks, admitted, has_waited }: Timing) {
        let took = self.clock.elapsed().saturating_sub(admitted);
        let micros = took.as_micros() as u64;
        let quickest = self.quickest_micros.fetch_min(micros, Ordering::Relaxed).min(micros);
        if took > TARGET_MIN.max(Duration::from_micros(quickest) * TARGET_FACTOR) {
            self.blocks.update_share(|window| window.saturating_sub(blocks).max(self.least));
        } else if has_waited {
            self.blocks.update_share(|window| (window + blocks).min(self.most));
        }
    }

    /// Fails all operations that wait, and all later ones.
    pub(crate) fn close(&self) {
        self.blocks.close();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use clock::{Clock, SimClock};
    use futures_util::FutureExt;
    use types::{Nanos, VolumeId};

    use super::{Admission, Timing};

    /// The blocks of a put of 1 MiB.
    const PUT: u32 = 257;

    #[test]
    fn the_window_applies_only_beside_another_volume_and_follows_the_latency() {
        let clock = Arc::new(SimClock::new(Nanos(0)));
        let admission = Admission::new(64 << 20, clock.clone());
        let admitted = || {
            let puts: Vec<_> =
                (0..100).filter_map(|_| admission.admit_put(VolumeId(1), PUT).now_or_never()).collect();
            puts.len()
        };
        let store = |count, millis, has_waited| {
            let timing = Timing { blocks: PUT.into(), admitted: clock.elapsed(), has_waited };
            clock.advance(Duration::from_millis(millis));
            (0..count).for_each(|_| admission.note_stored(timing));
        };
        assert_eq!(admitted(), 63);
        assert!(admission.admit_put(VolumeId(2), 1).now_or_never().is_some());
        assert_eq!(admitted(), 2);
        store(10, 10, false);
        assert_eq!(admitted(), 2, "a window that is not used up does not grow");
        store(10, 40, true);
        assert_eq!(admitted(), 12);
        store(4, 41, true);
        assert_eq!(admitted(), 8);
        store(100, 41, true);
        assert_eq!(admitted(), 2);
    }
}
