//! The scope of a session's leases: a durable upper bound on the inodes that it may have leased.
//!
//! The leases themselves are lost with the leader. Its successor reads the scopes, and waits for an absent session only before it
//! touches an inode in that session's scope. A session without a scope may have leased anything. From feature level 2 on.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use types::{Errno, Feature, Ino, SessionId, VolumeId};

use crate::command::Reply;
use crate::keys::{self, kind};
use crate::lease::{self, FIRST_LOCK_LEASE, Lease, WHOLE_VOLUME};
use crate::level::has_feature;
use crate::query::Query;
use crate::row;
use crate::row::session::Session;
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};
use crate::wire::{DecodeError, Reader, Wire, wire_struct};

/// The most ranges in a stored set, which then takes 1 KiB.
const RANGES_MAX: usize = 64;

/// The most scopes of one volume that are read. A session whose scope is left out counts as having none.
const LISTED_MAX: u32 = 8_192;

/// A set of inodes, stored as inclusive ranges of numbers that ascend and do not overlap.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct InoRanges(Vec<(Ino, Ino)>);

impl InoRanges {
    /// All inodes, and [`WHOLE_VOLUME`].
    pub fn all() -> InoRanges {
        InoRanges(Vec::from([(WHOLE_VOLUME, Ino(u64::MAX))]))
    }

    /// The smallest storable set that contains these ranges. If there are too many, the shortest gaps between them are closed.
    pub fn covering(ranges: impl IntoIterator<Item = RangeInclusive<Ino>>) -> InoRanges {
        let nonempty = ranges.into_iter().filter(|range| !range.is_empty());
        let mut ranges: Vec<(Ino, Ino)> = nonempty.map(RangeInclusive::into_inner).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0.0 <= kept.1.0.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        if ranges.len() <= RANGES_MAX {
            return InoRanges(ranges);
        }
        // The indexes of the ranges that follow the longest gaps.
        let mut starts: Vec<usize> = (1..ranges.len()).collect();
        let gap = |at: usize| ranges[at].0.0 - ranges[at - 1].1.0;
        starts.select_nth_unstable_by_key(RANGES_MAX - 1, |at| (core::cmp::Reverse(gap(*at)), *at));
        starts.truncate(RANGES_MAX - 1);
        starts.extend([0, ranges.len()]);
        starts.sort_unstable();
        debug_assert_eq!(starts.len(), RANGES_MAX + 1, "the result has the most ranges that can be stored");
        InoRanges(starts.windows(2).map(|pair| (ranges[pair[0]].0, ranges[pair[1] - 1].1)).collect())
    }

    /// The inodes that are in both sets. The result may have too many ranges to be stored.
    pub fn intersection(&self, other: &InoRanges) -> InoRanges {
        let (mut common, mut ours, mut theirs) = (Vec::new(), 0, 0);
        while let (Some(a), Some(b)) = (self.0.get(ours), other.0.get(theirs)) {
            let (first, last) = (a.0.max(b.0), a.1.min(b.1));
            common.extend((first <= last).then_some((first, last)));
            *(if a.1 < b.1 { &mut ours } else { &mut theirs }) += 1;
        }
        InoRanges(common)
    }

    /// Whether the inode is in the set.
    pub fn contains(&self, ino: Ino) -> bool {
        self.0.get(self.0.partition_point(|(_, last)| *last < ino)).is_some_and(|(first, _)| *first <= ino)
    }

    /// Whether the set has no inodes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The ranges of inode numbers, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<Ino>> {
        self.0.iter().map(|(first, last)| *first..=*last)
    }
}

impl Wire for InoRanges {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<InoRanges, DecodeError> {
        let ranges: Vec<(Ino, Ino)> = Wire::read(from)?;
        let is_valid = ranges.len() <= RANGES_MAX
            && ranges.iter().all(|(first, last)| first <= last)
            && ranges.is_sorted_by(|a, b| a.1 < b.0);
        is_valid.then_some(InoRanges(ranges)).ok_or(DecodeError::Bound("the ranges of a lease scope"))
    }
}

/// `e`, by session: what a new leader must assume about the session's leases.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct LeaseScope {
    /// The inodes on which it may have a read lease or a lease on names.
    pub read: InoRanges,
    /// The inodes on which it may have a write lease.
    pub write: InoRanges,
    /// Set while other sessions wait for this one: its leases expire at most this many milliseconds after the row was
    /// written. A leader must clear this field before it renews them.
    pub term_left_ms: Option<u32>,
}
wire_struct!(LeaseScope { read, write, term_left_ms });

impl LeaseScope {
    /// The scope that is assumed for a session without a recorded one: any lease on any inode.
    pub fn unbounded() -> LeaseScope {
        LeaseScope { read: InoRanges::all(), write: InoRanges::all(), term_left_ms: None }
    }

    /// The keys of the lock leases that the session may have.
    pub fn lock_leases(&self) -> InoRanges {
        self.write.intersection(&InoRanges::covering([FIRST_LOCK_LEASE..=Ino(u64::MAX)]))
    }

    /// The scope that an evicted session with these lock leases leaves.
    pub(crate) fn of_evicted(leases: InoRanges) -> LeaseScope {
        LeaseScope { read: leases.clone(), write: leases, term_left_ms: None }
    }

    /// The highest lease that the session may have on an inode.
    pub fn lease(&self, ino: Ino) -> Lease {
        match (self.write.contains(ino), self.read.contains(ino)) {
            (true, _) => Lease::Write,
            (false, true) => Lease::Read,
            (false, false) => Lease::None,
        }
    }
}

pub(crate) fn key(volume: VolumeId, session: SessionId) -> Vec<u8> {
    keys::with(volume, kind::LEASE_SCOPE, &[&session.0.to_be_bytes()])
}

/// The query for the scopes of a volume's sessions, which [`lease_scopes`] decodes.
pub fn rows_of_lease_scopes(volume: VolumeId) -> Query {
    let from = keys::prefix(volume, kind::LEASE_SCOPE);
    Query::Rows { to: keys::after(&from), from, max: LISTED_MAX }
}

/// The scopes in the rows that [`rows_of_lease_scopes`] asks for.
///
/// # Errors
/// If a row is not a scope.
pub fn lease_scopes(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<(SessionId, LeaseScope)>, RowsError> {
    rows.iter().map(|(key, value)| Ok((SessionId(keys::last_u64(key)), row::parse(key, value)?))).collect()
}

/// The lock leases that an open session may have, if there are any.
pub(crate) fn lock_leases(tx: &mut Tx<'_, '_>, session: SessionId) -> Result<Option<InoRanges>, RowsError> {
    let open: Option<Session> = tx.get(&keys::session(tx.id, session))?;
    if open.is_none_or(|open| open.leases < Lease::Write) || !tx.has(Feature::LockLeases)? {
        return Ok(None);
    }
    let scope: Option<LeaseScope> = tx.get(&key(tx.id, session))?;
    Ok(Some(scope.unwrap_or_else(LeaseScope::unbounded).lock_leases()).filter(|leases| !leases.is_empty()))
}

/// Records the highest lease of a shared session together with its scope. The row is deleted when the session ends, unless an
/// eviction keeps its lock leases. Recording no lease then deletes it.
pub(crate) fn record(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    highest: Lease,
    scope: &LeaseScope,
) -> Outcome<Reply> {
    if !has_feature(tx.over, Feature::LeaseScopes)? {
        return Err(Errno::EINVAL.into());
    }
    if highest == Lease::None
        && tx.has(Feature::LockLeases)?
        && tx.over.get(&keys::session(tx.id, session))?.is_none()
    {
        tx.over.delete(key(tx.id, session));
        return Ok(Reply::Done);
    }
    let reply = lease::record(tx, session, highest)?;
    tx.put(key(tx.id, session), scope);
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::{Ino, InoRanges, LeaseScope, RANGES_MAX, row};

    fn of(numbers: impl IntoIterator<Item = u64>) -> InoRanges {
        InoRanges::covering(numbers.into_iter().map(|number| Ino(number)..=Ino(number)))
    }

    fn members(set: &InoRanges, end: u64) -> Vec<u64> {
        (0..end).filter(|number| set.contains(Ino(*number))).collect()
    }

    #[test]
    fn a_small_set_is_exact() {
        let set = of([9, 2, 4, 3, 9]);
        assert_eq!((members(&set, 20), set.ranges().count()), ([2, 3, 4, 9].into(), 2));
        assert_eq!(members(&set.intersection(&of([1, 2, 4, 5, 9])), 20), [2, 4, 9]);
        assert_eq!(set.intersection(&InoRanges::all()), set);
    }

    #[test]
    fn a_large_set_keeps_its_members_and_its_longest_gaps() {
        let numbers = || (1..500).map(|step| 2 * step).chain((1..40).map(|step| 1_000 + 100 * step));
        let set = of(numbers());
        assert_eq!(set.ranges().count(), RANGES_MAX);
        assert!(numbers().all(|number| set.contains(Ino(number))));
        assert_eq!(members(&set, 9_000).iter().filter(|number| **number > 1_000).count(), 39);
    }

    #[test]
    fn a_scope_is_read_back_unless_its_ranges_are_out_of_order() {
        let scope = LeaseScope { read: of([1, 5]), write: of([5]), term_left_ms: Some(7) };
        assert_eq!(row::body(&row::value(&scope)), Ok(scope.clone()));
        let read = InoRanges([(Ino(5), Ino(5)), (Ino(1), Ino(1))].into());
        assert!(row::body::<LeaseScope>(&row::value(&LeaseScope { read, ..scope })).is_err());
    }
}
