//! A bounded set of extent IDs, as ranges. It does no I/O.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use types::{ExtentId, SessionId, VolumeId};

/// Beyond this many ranges, the nearest ones are joined. The set then has more IDs than were added.
const RANGES_MAX: usize = 4_096;

/// The highest session number and extent counter.
pub(super) const NUMBER_MAX: u64 = (1 << 48) - 1;

/// The last ID of each range by its first, as numbers. No two ranges touch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ranges(BTreeMap<u128, u128>);

fn number(id: ExtentId) -> u128 {
    u128::from_be_bytes(id.to_bytes())
}

fn id(number: u128) -> ExtentId {
    ExtentId::from_bytes(&number.to_be_bytes())
}

impl Ranges {
    pub(super) fn everything() -> Ranges {
        Ranges([(0, u128::MAX)].into())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add_ids(&mut self, ids: impl IntoIterator<Item = ExtentId>) {
        ids.into_iter().map(number).for_each(|id| self.add(id, id));
    }

    pub(super) fn add_counters(
        &mut self,
        volume: VolumeId,
        session: SessionId,
        counters: RangeInclusive<u64>,
    ) {
        let at = |counter: &u64| number(ExtentId { volume, session, counter: NUMBER_MAX.min(*counter) });
        self.add(at(counters.start()), at(counters.end()));
    }

    pub(super) fn add_sessions(&mut self, volume: VolumeId, sessions: RangeInclusive<u64>) {
        let at = |session: &u64, counter| number(ExtentId { volume, session: SessionId(*session), counter });
        self.add(at(sessions.start(), 0), at(sessions.end(), NUMBER_MAX));
    }

    pub(super) fn add_all(&mut self, other: &Ranges) {
        other.0.iter().for_each(|(first, last)| self.add(*first, *last));
    }

    /// Does nothing if `last` is below `first`.
    fn add(&mut self, mut first: u128, mut last: u128) {
        if last < first {
            return;
        }
        while let Some((&start, &end)) = self.0.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            self.0.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.0.insert(first, last);
        if self.0.len() > RANGES_MAX {
            self.close_gaps(RANGES_MAX / 2, u128::MAX);
        }
    }

    /// Joins the nearest ranges until at most `most` are left, as far as that adds no other session's extents.
    pub(super) fn shrink_to(&mut self, most: usize) {
        self.close_gaps(self.0.len().saturating_sub(most), u128::from(NUMBER_MAX / 2));
    }

    /// Closes up to `count` gaps that are no wider than `widest`, the narrowest first.
    fn close_gaps(&mut self, count: usize, widest: u128) {
        let neighbors = self.0.values().zip(self.0.keys().skip(1));
        let mut gaps: Vec<(u128, u128)> = neighbors.map(|(end, next)| (next - end, *next)).collect();
        gaps.sort_unstable();
        for (_, next) in gaps.iter().take(count).filter(|(width, _)| *width <= widest) {
            if let Some(last) = self.0.remove(next)
                && let Some((_, end)) = self.0.range_mut(..*next).next_back()
            {
                *end = last;
            }
        }
    }

    pub(crate) fn contains(&self, extent: ExtentId) -> bool {
        self.0.range(..=number(extent)).next_back().is_some_and(|(_, last)| number(extent) <= *last)
    }

    /// The ID just before the first range that begins after `extent`, or `None` if there is no such range.
    pub(super) fn end_of_gap(&self, extent: ExtentId) -> Option<ExtentId> {
        self.0.range(number(extent).checked_add(1)?..).next().map(|(first, _)| id(first - 1))
    }

    /// The ID just before the first range, unless that begins with the lowest ID.
    pub(super) fn before_first(&self) -> Option<ExtentId> {
        self.0.keys().next()?.checked_sub(1).map(id)
    }

    /// The first and the last ID of each range, in hexadecimal.
    pub(super) fn to_text(&self) -> impl Iterator<Item = [String; 2]> {
        self.0.iter().map(|(first, last)| [first, last].map(|id| format!("{id:x}")))
    }

    /// Reads what [`Ranges::to_text`] has written, and skips anything else.
    pub(super) fn from_text(text: &[[String; 2]]) -> Ranges {
        let mut ranges = Ranges::default();
        for range in text {
            if let [Ok(first), Ok(last)] = range.each_ref().map(|id| u128::from_str_radix(id, 16)) {
                ranges.add(first, last);
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::{RANGES_MAX, Ranges, id};

    #[test]
    fn ranges_that_touch_are_joined() {
        let mut ranges = Ranges::default();
        for (first, last) in [(10, 12), (20, 20), (14, 15), (13, 13), (30, 29), (11, 11)] {
            ranges.add(first, last);
        }
        assert_eq!(ranges.0, [(10, 15), (20, 20)].into());
        assert_eq!([9, 10, 15, 16].map(|at| ranges.contains(id(at))), [false, true, true, false]);
        assert_eq!([16, 20].map(|at| ranges.end_of_gap(id(at))), [Some(id(19)), None]);
        assert_eq!(Ranges::from_text(&Vec::from_iter(ranges.to_text())), ranges);
        ranges.add_all(&Ranges::everything());
        assert_eq!((ranges.before_first(), ranges), (None, Ranges::everything()));
    }

    #[test]
    fn a_full_set_forgets_no_id_and_keeps_its_wide_gaps() {
        let ids = || (0..3 * RANGES_MAX as u128).map(|n| id(((n % 2) << 96) + n * 7));
        let mut ranges = Ranges::default();
        ranges.add_ids(ids());
        assert!(ranges.0.len() <= RANGES_MAX && ids().all(|id| ranges.contains(id)));
        ranges.shrink_to(1);
        assert!(ranges.0.len() == 2 && !ranges.contains(id(1 << 90)));
    }
}
