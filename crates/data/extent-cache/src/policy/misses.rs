//! A table of fixed size that remembers when extents have missed.
//!
//! One pass over an extent can be many reads, spread over a whole epoch if the extent holds many small files. To count passes, the
//! table watches one byte of each extent, the *probe*: the first byte that missed. A pass is counted when that byte misses again.
//! If twice the extent's length misses without it, the reader has moved on, and so does the probe.
//!
//! A crowded table keeps a random sample. Replacing its oldest slots would forget every extent of a long scan just before its next
//! miss. A sample is enough, because one admitted extent frees a whole segment for others.

use std::ops::Range;

use random::Random;

use super::Millis;
use crate::config::Counting;
use crate::format::Key;

/// The slots in which an extent may be.
const WAYS: usize = 4;

/// Passes within this time count once.
const SAME_PASS: Millis = 1_000;

/// One in so many newcomers takes a slot that is still of use.
const REPLACED_ONE_IN: u64 = 8;

#[derive(Clone, Copy, Default)]
struct Slot {
    /// A hash of the extent's ID, or 0 in a free slot.
    tag: u64,
    probe: u32,
    /// The bytes that have missed since the probe did.
    other_bytes: u32,
    /// The times of the last three passes, the latest first; 0 for none.
    passes: [Millis; 3],
}

pub(super) struct Misses {
    sets: Vec<[Slot; WAYS]>,
    counting: Counting,
    random: Random,
}

impl Misses {
    pub(super) fn new(slots: u64, counting: Counting) -> Misses {
        let sets = vec![[Slot::default(); WAYS]; slots.clamp(1 << 10, 1 << 18) as usize / WAYS];
        Misses { sets, counting, random: Random::new(0) }
    }

    /// The set and the tag of an extent.
    fn place(&self, key: &Key) -> (usize, u64) {
        let parts = [key.id.volume.0.into(), key.id.session.0, key.id.counter];
        let hash = parts.into_iter().fold(0, |hash, part| Random::new(hash ^ part).draw());
        ((hash >> 1) as usize % self.sets.len(), hash | 1)
    }

    /// Records a miss, and returns whether the extent has missed before. Passes up to the time `obsolete` may be forgotten.
    pub(super) fn note(&mut self, key: &Key, range: &Range<u32>, now: Millis, obsolete: Millis) -> bool {
        let (set, tag) = self.place(key);
        let set = &mut self.sets[set];
        if let Some(slot) = set.iter_mut().find(|slot| slot.tag == tag) {
            let is_request = self.counting == Counting::Requests;
            slot.other_bytes = slot.other_bytes.saturating_add(range.len() as u32);
            if is_request || range.contains(&slot.probe) || slot.other_bytes / 2 > key.len {
                if !range.contains(&slot.probe) {
                    slot.probe = range.start;
                }
                slot.other_bytes = 0;
                if is_request || now >= slot.passes[0] + SAME_PASS {
                    slot.passes = [now, slot.passes[0], slot.passes[1]];
                }
            }
            return true;
        }
        let oldest =
            (0..WAYS).min_by_key(|way| set[*way].passes[0]).filter(|way| set[*way].passes[0] <= obsolete);
        let way = oldest.unwrap_or_else(|| self.random.below(WAYS as u64 * REPLACED_ONE_IN) as usize);
        if let Some(slot) = set.get_mut(way) {
            *slot = Slot { tag, probe: range.start, other_bytes: 0, passes: [now, 0, 0] };
        }
        false
    }

    pub(super) fn has_three_since(&self, key: &Key, since: Millis) -> bool {
        let (set, tag) = self.place(key);
        self.sets[set].iter().any(|slot| slot.tag == tag && slot.passes[2] > since)
    }

    pub(super) fn forget(&mut self, key: &Key) {
        let (set, tag) = self.place(key);
        self.sets[set].iter_mut().filter(|slot| slot.tag == tag).for_each(|slot| *slot = Slot::default());
    }
}
