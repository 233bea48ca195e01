//! The list of ranges that one owner has locked on a file. They ascend and never overlap. Adjacent ranges are merged
//! unless one is shared and the other exclusive.

use alloc::vec::Vec;

use crate::lock::LockRange;

/// Unlocks the bytes from `start` to `last`, inclusive. Returns whether any of them were locked.
pub fn clear(ranges: &mut Vec<LockRange>, start: u64, last: u64) -> bool {
    let mut left = Vec::with_capacity(ranges.len() + 1);
    let mut was_locked = false;
    for range in ranges.drain(..) {
        if range.last < start || last < range.start {
            left.push(range);
            continue;
        }
        was_locked = true;
        if range.start < start {
            left.push(LockRange { last: start - 1, ..range });
        }
        if last < range.last {
            left.push(LockRange { start: last + 1, ..range });
        }
    }
    *ranges = left;
    was_locked
}

/// Locks a range, replacing whatever was locked there. The list grows by at most two ranges.
pub fn set(ranges: &mut Vec<LockRange>, new: LockRange) {
    clear(ranges, new.start, new.last);
    let at = ranges.partition_point(|range| range.start < new.start);
    ranges.insert(at, new);
    ranges.dedup_by(|next, before| {
        let joins = next.exclusive == before.exclusive && before.last.checked_add(1) == Some(next.start);
        if joins {
            before.last = next.last;
        }
        joins
    });
}

/// Whether a list is not empty, and is sorted and merged as this module keeps it.
pub(crate) fn are_sound(ranges: &[LockRange]) -> bool {
    let follow = |before: &LockRange, next: &LockRange| {
        before.last < next.start && (before.last + 1 < next.start || before.exclusive != next.exclusive)
    };
    !ranges.is_empty() && ranges.iter().all(|range| range.start <= range.last) && ranges.is_sorted_by(follow)
}
