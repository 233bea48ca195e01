//! The puts that wait for one disk. They hold the server's memory, and when that is used up, calls to all disks wait.
//!
//! So a slow disk gets only a part of the memory, and its further puts are answered with "busy". A disk that is merely
//! saturated is left to backpressure, which is fair and sends nothing twice. Volumes with few waiting puts have a reserve, so that
//! they are not turned away because of another volume's flood.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use budget::ByVolume;
use parking_lot::{Mutex, MutexGuard};
use rpc::Limits;
use tokio::time::Instant;
use types::VolumeId;

/// A disk is slow while its oldest put has waited this long.
const SLOW: Duration = Duration::from_secs(1);

/// The reserve is this part of a disk's limit, and comes on top of it.
const RESERVE_PART: u64 = 4;

/// A volume may use the reserve while it holds less than this part of the limit.
const FEW_PART: u64 = 32;

pub(super) struct Backlog {
    /// The bytes that the disk may hold while it is slow.
    limit: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The bytes of the waiting puts that could have been rejected as busy. Other puts do not count, or callers that
    /// never retry, such as release 0.2, could monopolize the disk's share.
    bytes: ByVolume,
    next: u64,
    /// When each put arrived, oldest first.
    arrivals: BTreeMap<u64, Instant>,
}

/// A put in a backlog, until this is dropped.
pub(super) struct Waiting {
    backlog: Arc<Backlog>,
    number: u64,
    volume: VolumeId,
    bytes: u64,
}

impl Backlog {
    pub(super) fn new(limits: &Limits) -> Arc<Backlog> {
        Arc::new(Backlog { limit: limits.bytes_of_all as u64 / 4, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds a put. Returns `None` if the disk is slow, its share is full, and the caller `retries`.
    pub(super) fn admit(self: &Arc<Self>, volume: VolumeId, bytes: usize, retries: bool) -> Option<Waiting> {
        let (bytes, now, mut state) = (bytes as u64, Instant::now(), self.state());
        let is_slow = state.arrivals.values().next().is_some_and(|oldest| now - *oldest >= SLOW);
        let has_few = state.bytes.of(volume) < self.limit / FEW_PART;
        let reserve = if has_few { self.limit / RESERVE_PART } else { 0 };
        if retries && is_slow && state.bytes.total() + bytes > self.limit + reserve {
            return None;
        }
        let (number, bytes) = (state.next, if retries { bytes } else { 0 });
        state.next += 1;
        state.bytes.add(volume, bytes);
        state.arrivals.insert(number, now);
        Some(Waiting { backlog: Arc::clone(self), number, volume, bytes })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut state = self.backlog.state();
        state.bytes.remove(self.volume, self.bytes);
        state.arrivals.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use rpc::Limits;
    use types::VolumeId;

    use super::{Backlog, SLOW};

    #[test]
    fn callers_that_never_retry_do_not_take_the_part_of_those_that_do() {
        let backlog = Backlog::new(&Limits { bytes_of_all: 400, ..Limits::default() });
        let _old = backlog.admit(VolumeId(1), 1_000, false).expect("never turned away");
        backlog.state().arrivals.values_mut().for_each(|arrival| *arrival -= SLOW);
        let first = backlog.admit(VolumeId(1), 100, true).expect("its part is free");
        assert!(backlog.admit(VolumeId(1), 1, true).is_none());
        drop(first);
        assert!(backlog.admit(VolumeId(1), 100, true).is_some());
    }

    #[test]
    fn a_flood_leaves_a_bounded_reserve_to_other_volumes() {
        let backlog = Backlog::new(&Limits { bytes_of_all: 400, ..Limits::default() });
        let flood = backlog.admit(VolumeId(1), 100, true).expect("an idle disk");
        backlog.state().arrivals.values_mut().for_each(|arrival| *arrival -= SLOW);
        let puts = [1, 2, 2, 3, 4].map(|volume| backlog.admit(VolumeId(volume), 10, true));
        assert_eq!(puts.each_ref().map(Option::is_some), [false, true, false, true, false]);
        drop((flood, puts));
        assert_eq!(backlog.state().bytes.total(), 0);
    }
}
