//! Byte-range locks (RFC 8881, sections 8.4.2 and 18.10 to 18.12).
//!
//! The metadata service has a *row* for the locks of each owner on each file. A row always covers what its client believes it
//! holds. It may cover more: an *inherited* row awaits its reclaim after a restart, and a *stale* row awaits an unlock.
//!
//! A change has two steps, with a call to the service between them. The caller runs one change of a file at a time.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use namespace::{LockRange, clear_lock_range, set_lock_range};

use crate::table::Kind;
use crate::{ClientId, FileId, Mode, Name, Result, State, StateId, Status};

/// Names the locks of one owner on one file in the metadata service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Row {
    /// The file.
    pub file: FileId,
    /// 32 bits of the hash of the client's name, and 32 bits of the hash of the owner's name.
    pub owner: u64,
}

/// Who asks for a lock.
#[derive(Clone, Copy, Debug)]
pub enum Locker {
    /// An owner without a stateid for this file, with the stateid of an open.
    New(Name, StateId),
    /// An owner with this stateid.
    Known(StateId),
}

/// The locks of one owner on one file.
#[derive(Clone, Debug)]
pub(crate) struct Locks {
    pub(crate) row: Row,
    owner: Name,
    pub(crate) open: StateId,
    pub(crate) ranges: Vec<LockRange>,
}

/// A lock or an unlock that has been checked, and is now up to the metadata service.
#[derive(Debug)]
pub struct LockPlan {
    id: Option<StateId>,
    locks: Locks,
    range: LockRange,
    is_unlock: bool,
}

impl LockPlan {
    /// The row to change.
    pub fn row(&self) -> Row {
        self.locks.row
    }
}

/// The rows that cover more than clients hold.
#[derive(Default)]
pub(crate) struct Rows {
    /// Grouped by the half of the owner that names the client.
    inherited: BTreeMap<u32, BTreeMap<Row, Vec<LockRange>>>,
    stale: BTreeSet<Row>,
}

fn client_half(row: Row) -> u32 {
    (row.owner >> 32) as u32
}

impl Rows {
    fn inherited(&mut self, row: Row) -> Option<&mut Vec<LockRange>> {
        self.inherited.get_mut(&client_half(row))?.get_mut(&row)
    }

    /// Whether the row has protected all of `range` since before the restart.
    fn may_reclaim(&mut self, row: Row, range: LockRange) -> bool {
        let held = self.inherited(row).into_iter().flatten().map(|held| *held);
        uncovered(range, held.filter(|held| held.exclusive || !range.exclusive)).is_empty()
    }

    pub(crate) fn reclaimable(&self) -> usize {
        self.inherited.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn abandon(&mut self, row: Row) {
        if let Some(ranges) = self.inherited(row) {
            ranges.clear();
        }
        self.stale.insert(row);
    }

    pub(crate) fn disinherit(&mut self, client: Name) {
        self.stale.extend(self.inherited.remove(&(client.0 as u32)).unwrap_or_default().into_keys());
    }

    pub(crate) fn disinherit_all(&mut self) {
        self.stale.extend(core::mem::take(&mut self.inherited).into_values().flat_map(BTreeMap::into_keys));
    }
}

/// The parts of `range` outside all of `covers`.
fn uncovered(range: LockRange, covers: impl Iterator<Item = LockRange>) -> Vec<LockRange> {
    let mut rest = vec![range];
    for cover in covers {
        clear_lock_range(&mut rest, cover.start, cover.last);
    }
    rest
}

impl<H> State<H> {
    /// Records a lock that an earlier process has left in the metadata service.
    pub fn inherit(&mut self, row: Row, range: LockRange) {
        set_lock_range(
            self.rows.inherited.entry(client_half(row)).or_default().entry(row).or_default(),
            range,
        );
    }

    /// The row of an owner. It is the same in every process.
    pub fn row(&mut self, client: ClientId, file: FileId, owner: Name) -> Result<Row> {
        let client = self.clients.get(client)?.identity.name;
        Ok(Row { file, owner: u64::from(client.0 as u32) << 32 | u64::from(owner.0 as u32) })
    }

    fn locks(&self, file: FileId) -> impl Iterator<Item = (StateId, &Locks)> {
        self.table.of_file(file, None).filter_map(|entry| match &entry.kind {
            Kind::Locks(locks) => Some((entry.id, locks)),
            _ => None,
        })
    }

    fn resolve(
        &mut self,
        client: ClientId,
        file: FileId,
        locker: Locker,
    ) -> Result<(Option<StateId>, Locks)> {
        match locker {
            Locker::Known(id) => match &self.table.get(client, file, id)?.kind {
                Kind::Locks(locks) => Ok((Some(id), locks.clone())),
                _ => Err(Status::BadStateId),
            },
            Locker::New(owner, open) => {
                self.open_of(client, file, open)?;
                let (row, open) = (self.row(client, file, owner)?, StateId { seqid: 0, ..open });
                match self.locks(file).find(|(_, locks)| locks.row == row) {
                    None => Ok((None, Locks { row, owner, open, ranges: Vec::new() })),
                    Some((id, locks)) if (id.client, locks.owner) == (client, owner) => {
                        Ok((Some(id), Locks { open, ..locks.clone() }))
                    }
                    // The client's retired record or a hash collision. Owners that shared a row would not exclude each other.
                    Some(_) => Err(Status::Delay),
                }
            }
        }
    }

    /// The first step of LOCK.
    pub fn plan_lock(
        &mut self,
        client: ClientId,
        file: FileId,
        locker: Locker,
        range: LockRange,
        is_reclaim: bool,
    ) -> Result<LockPlan> {
        let (id, locks) = self.resolve(client, file, locker)?;
        self.check_grace(client, is_reclaim)?;
        if is_reclaim {
            if !self.rows.may_reclaim(locks.row, range) {
                return Err(Status::ReclaimBad);
            }
        } else if range.exclusive
            && !self.open_of(client, file, locks.open)?.share.access.overlaps(Mode::WRITE)
        {
            return Err(Status::OpenMode);
        }
        if !self.table.has_room_for_range() {
            return Err(Status::NoSpc);
        }
        Ok(LockPlan { id, locks, range, is_unlock: false })
    }

    /// The first step of LOCKU.
    pub fn plan_unlock(
        &mut self,
        client: ClientId,
        file: FileId,
        id: StateId,
        range: LockRange,
    ) -> Result<LockPlan> {
        let (id, locks) = self.resolve(client, file, Locker::Known(id))?;
        let splits = locks.ranges.iter().any(|held| held.start < range.start && range.last < held.last);
        if splits && !self.table.has_room_for_range() {
            return Err(Status::NoSpc);
        }
        Ok(LockPlan { id, locks, range, is_unlock: true })
    }

    /// The second step of LOCK and LOCKU, after the service has changed the row.
    pub fn apply(&mut self, plan: LockPlan) -> Result<StateId> {
        let LockPlan { id, mut locks, range, is_unlock } = plan;
        let (row, open) = (locks.row, locks.open);
        for ranges in [Some(&mut locks.ranges), self.rows.inherited(row)].into_iter().flatten() {
            if is_unlock {
                clear_lock_range(ranges, range.start, range.last);
            } else {
                set_lock_range(ranges, range);
            }
        }
        // The file may have been closed between the steps.
        let applied = self.test_state(open.client, open).and_then(|()| match id {
            Some(id) => self.table.update(id, Kind::Locks(locks)),
            None => self.table.insert(open.client, row.file, Kind::Locks(locks)),
        });
        applied.inspect_err(|_| self.mark_stale(row))
    }

    /// Retires the clients whose locks exclude `range`, if their leases have run out. Returns whether a retry may succeed.
    pub fn evict_lockers(&mut self, row: Row, range: LockRange) -> bool {
        let blocks =
            |locks: &Locks| locks.row != row && locks.ranges.iter().any(|held| held.excludes(&range));
        let blockers: Vec<_> =
            self.locks(row.file).filter(|(_, locks)| blocks(locks)).map(|(id, _)| id.client).collect();
        self.evict(&blockers)
    }

    /// Notes that a row may cover too much, because a call to the service has failed.
    pub fn mark_stale(&mut self, row: Row) {
        self.rows.stale.insert(row);
    }

    /// The rows for which the caller should run [`State::take_surplus`].
    pub fn stale_rows(&self) -> Vec<Row> {
        self.rows.stale.iter().copied().collect()
    }

    /// The ranges to unlock in a stale row. This is a change of the file; if it fails, call [`State::mark_stale`].
    pub fn take_surplus(&mut self, row: Row) -> Vec<LockRange> {
        if !self.rows.stale.remove(&row) {
            return Vec::new();
        }
        let inherited = self.rows.inherited(row).cloned().unwrap_or_default();
        let held =
            self.locks(row.file).filter(|(_, locks)| locks.row == row).flat_map(|(_, locks)| &locks.ranges);
        uncovered(LockRange::whole(true), held.copied().chain(inherited))
    }
}
