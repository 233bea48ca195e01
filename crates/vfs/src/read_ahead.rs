//! Read-ahead: extents that a sequential reader will need next are read into a bounded cache.
//!
//! Extents never change and their ids are never used again, so what is kept of one is right for ever: what shows of it
//! in a file is asked of the rows at each read. Only sequential readers fill the memory; others would only empty it.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use budget::{Budget, Share};
use extents::ReadExtentError;
use namespace::ExtentRow;
use tokio::sync::OnceCell;
use types::{EXTENT_MAX, ExtentId};

use crate::volume::Volume;

/// How far ahead of a reader extents are read, at most.
const AHEAD_MAX: u64 = 8 << 20;

/// And at least: the extent that is read, the next one, and those at both ends, have to stay.
const AHEAD_MIN: u64 = 2 * EXTENT_MAX;

/// After so many calls of [`ExtentCache::trim`] without a read nothing is kept.
const IDLE: u32 = 10;

/// How far from where the last read ended the next one of a sequential reader begins: the kernel reads ahead with
/// several requests at once, which overtake each other.
const NEAR: u64 = 512 << 10;

/// How many bytes are read one behind the other before the reader counts as sequential.
const SEQUENTIAL: u64 = 512 << 10;

/// Where the readers of a file are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadAhead {
    /// Where the furthest of the last reads ended.
    end: u64,
    /// Bytes that were read one behind the other.
    run: u64,
    /// Up to here extents were asked for already.
    ahead: u64,
}

impl ReadAhead {
    /// Takes notice of a read of `len` bytes at `offset`. Answers the range that is to be read ahead, which may be
    /// empty and reaches `most` bytes far; `None` if the reader is not sequential.
    pub(crate) fn note(&mut self, offset: u64, len: u64, most: u64) -> Option<std::ops::Range<u64>> {
        let end = offset.saturating_add(len);
        if offset > self.end.saturating_add(NEAR) || end.saturating_add(NEAR) < self.end {
            *self = ReadAhead { end, run: len, ahead: 0 };
            return None;
        }
        self.run = self.run.saturating_add(end.saturating_sub(self.end));
        self.end = self.end.max(end);
        if self.run < SEQUENTIAL {
            return None;
        }
        // As much ahead as was read already, in steps of half of it.
        let window = self.run.next_power_of_two().clamp(EXTENT_MAX, most.max(EXTENT_MAX));
        let from = self.ahead.max(self.end);
        let to = self.end.saturating_add(window);
        if to.saturating_sub(from) < window / 2 {
            return Some(from..from);
        }
        self.ahead = to;
        Some(from..to)
    }
}

/// Whole extents in memory.
pub(crate) struct ExtentCache {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    share: Share,
    /// The most bytes that this mount caches, whatever the others leave.
    most: u64,
    /// Calls of [`ExtentCache::trim`] since the last read.
    idle: u32,
    slots: HashMap<ExtentId, Arc<CachedExtent>>,
    /// The oldest first.
    order: VecDeque<ExtentId>,
    bytes: u64,
}

/// An extent that is, or is to be, in memory.
pub(crate) struct CachedExtent {
    row: ExtentRow,
    bytes: OnceCell<Vec<u8>>,
}

impl CachedExtent {
    /// The extent's bytes, verified; read by the first caller. After an error, or if that call is dropped, the next
    /// caller reads.
    pub(crate) async fn get(&self, volume: &Volume) -> Result<&[u8], ReadExtentError> {
        let read = self.bytes.get_or_try_init(|| volume.read(&self.row, 0..self.row.plain_len));
        read.await.map(Vec::as_slice)
    }
}

impl ExtentCache {
    /// An empty cache of at most `most` bytes, which count for `budget`.
    pub(crate) fn new(budget: &Arc<Budget>, most: u64) -> ExtentCache {
        ExtentCache { state: Mutex::new(State { share: budget.join(), most, ..State::default() }) }
    }

    /// How far ahead of a reader extents can be read: half of what can be kept, so that two readers do not push out what the
    /// other one waits for. `None` if that is so little that one reader would push out what it reads itself.
    pub(crate) fn reach(&self) -> Option<u64> {
        let reach = self.state().room() / 2;
        (reach >= AHEAD_MIN).then_some(reach.min(AHEAD_MAX))
    }

    /// Forgets what others need the memory of, and after a while without readers everything.
    pub(crate) fn trim(&self) {
        let mut state = self.state();
        state.idle = state.idle.saturating_add(1);
        let is_idle = state.idle > IDLE;
        state.evict(if is_idle { 0 } else { 1 });
    }

    /// The extent, if it is kept.
    pub(crate) fn find(&self, id: ExtentId) -> Option<Arc<CachedExtent>> {
        let mut state = self.state();
        state.idle = 0;
        state.slots.get(&id).cloned()
    }

    /// The cache entry of the extent, and whether it is new. The oldest ones are evicted for it; a reader that holds
    /// one keeps it alive.
    pub(crate) fn keep(&self, row: &ExtentRow) -> (Arc<CachedExtent>, bool) {
        let mut state = self.state();
        state.idle = 0;
        if let Some(slot) = state.slots.get(&row.id) {
            return (Arc::clone(slot), false);
        }
        let slot = Arc::new(CachedExtent { row: *row, bytes: OnceCell::new() });
        state.bytes += u64::from(row.plain_len);
        state.slots.insert(row.id, Arc::clone(&slot));
        state.order.push_back(row.id);
        state.evict(1);
        (slot, true)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn room(&self) -> u64 {
        self.share.room().min(self.most)
    }

    /// The oldest go until the others have room; `least` stay whatever there is, and none if that is 0.
    fn evict(&mut self, least: usize) {
        while (least == 0 || self.bytes > self.room())
            && self.order.len() > least
            && let Some(oldest) = self.order.pop_front()
        {
            let gone = self.slots.remove(&oldest);
            self.bytes -= gone.map_or(0, |slot| u64::from(slot.row.plain_len));
        }
        self.share.hold(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::{AHEAD_MAX, Budget, ExtentCache, IDLE, ReadAhead};
    use namespace::ExtentRow;
    use types::{EXTENT_MAX, ExtentId, GroupId, LayoutId, SessionId, VolumeId};

    const PAGE: u64 = 128 << 10;

    /// What a mount caches here.
    const MOST: u64 = 16 * EXTENT_MAX;

    #[test]
    fn a_sequential_reader_is_read_ahead_of_and_no_byte_twice() {
        let mut stream = ReadAhead::default();
        let (mut asked, mut widest) = (0, 0);
        for at in 0..1024 {
            // Every other pair of requests comes in the wrong order.
            let at = if at % 4 < 2 { at } else { at ^ 1 };
            let Some(range) = stream.note(at * PAGE, PAGE, AHEAD_MAX) else {
                assert!(at < 6, "{at}");
                continue;
            };
            if !range.is_empty() {
                assert!(range.start >= asked, "{range:?} after {asked}");
                asked = range.end;
            }
            widest = widest.max(asked.saturating_sub((at + 1) * PAGE));
            assert!(at < 16 || asked > (at + 1) * PAGE, "the reader has overtaken it at {at}");
        }
        assert!((AHEAD_MAX / 2..=AHEAD_MAX + 2 * PAGE).contains(&widest), "{widest}");
    }

    #[test]
    fn a_random_reader_is_not() {
        let mut stream = ReadAhead::default();
        for at in 0..1000_u64 {
            let offset = at.wrapping_mul(0x9e37_79b9_7f4a_7c15) % (1 << 40);
            assert_eq!(stream.note(offset, 4096, AHEAD_MAX), None);
        }
        for _ in 0..1000 {
            assert_eq!(stream.note(0, 4096, AHEAD_MAX), None, "the same place again and again");
        }
    }

    #[test]
    fn what_is_kept_is_bounded_and_the_oldest_goes() {
        let budget = Budget::new(1 << 30, 0);
        let kept = ExtentCache::new(&budget, MOST);
        let row = |counter| ExtentRow {
            id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
            group: GroupId(1),
            layout: LayoutId(0),
            codec: types::Codec::PLAIN,
            plain_len: EXTENT_MAX as u32,
            stored_len: EXTENT_MAX as u32,
            content_crc: 0,
            blob: None,
        };
        for counter in 1..=100 {
            assert!(kept.keep(&row(counter)).1);
            assert!(!kept.keep(&row(counter)).1);
        }
        let there = (1..=100).filter(|counter| kept.find(row(*counter).id).is_some()).count() as u64;
        assert_eq!(there * EXTENT_MAX, MOST);
        assert!(kept.find(row(100).id).is_some() && kept.find(row(1).id).is_none());

        // Others that hold much, and no reader here.
        let mut others = budget.join();
        assert!(others.try_hold(800 << 20));
        let left = || kept.state().bytes;
        kept.trim();
        assert_eq!(left(), MOST, "there is enough for both");
        others.hold(1 << 30);
        kept.trim();
        assert_eq!((left(), kept.reach()), (EXTENT_MAX, None), "the last one, which a reader may wait for");
        for _ in 0..IDLE {
            kept.trim();
        }
        assert_eq!((left(), kept.find(row(100).id).is_some()), (0, false));
    }
}
