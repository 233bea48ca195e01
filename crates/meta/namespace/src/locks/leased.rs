//! Locks that a mount grants itself, under the [lease on a file's locks](crate::lock_lease). docs/design/lock-leases.md explains
//! the design.
//!
//! The mount does so only while all locks on the file are its own, and no request waits at the service. Its table then gives the
//! same results as the rows, and the commands follow in its journal.

use alloc::vec::Vec;
use types::{Ino, SessionId, VolumeId};

use super::keys::{self, LockKey, class};
use super::remembered::Remembered;
use super::{ranges, watch};
use crate::command::{Command, Reply};
use crate::fenced::LostLock;
use crate::journal::Journaled;
use crate::keys as row_keys;
use crate::lock::{LockKind, LockOwner, LockRange};
use crate::query::Answer;
use crate::row;
use crate::row::lock::{Held, Watch, Watched};
use crate::rows::{Rows, RowsError};

/// The most ranges of a file that a mount keeps in its table.
pub const LEASED_RANGES_MAX: usize = 256;

impl Command {
    /// Whether it is a `Lock` or an `Unlock`.
    pub fn is_of_locks(&self) -> bool {
        matches!(self, Command::Lock { .. } | Command::Unlock { .. })
    }
}

/// The locks of one session.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LockTable {
    /// The locks of each owner and file.
    pub held: Vec<LostLock>,
    remembered: Remembered,
}

/// Answers [`Query::LockRows`](crate::Query::LockRows).
///
/// Under the lease, a request can still become a lock, and a lock a courtesy lock. So the rows are read in this order.
pub(crate) fn rows_of_file(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<Answer, RowsError> {
    let mut found = Vec::new();
    for class in [class::QUEUE, class::HELD, class::COURTESY] {
        let prefix = keys::of_inode(volume, class, ino);
        rows.scan(&prefix, &row_keys::after(&prefix), false, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            // A single waiting request rules the lease out.
            class != class::QUEUE && found.len() <= LEASED_RANGES_MAX
        })?;
    }
    let watches = keys::watches(volume);
    found.extend(rows.get(&watches)?.map(|value| (watches, value)));
    // A recorded range that is left out only sends its locks to the service.
    let most = found.len() + LEASED_RANGES_MAX;
    for watch in watch::all(rows, volume)?.into_iter().filter(|watch| watch.covers(ino)) {
        let prefix = keys::watched_of_inode(volume, watch.fenced, ino);
        rows.scan(&prefix, &row_keys::after(&prefix), false, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < most
        })?;
    }
    Ok(Answer::Rows(found))
}

impl LockTable {
    /// A table with these locks.
    pub fn of(held: Vec<LostLock>) -> LockTable {
        LockTable { held, remembered: Remembered::default() }
    }

    /// A session's locks on a file, without their handles. `None` if the service must grant the locks of this file.
    pub fn of_rows(own: SessionId, file: Ino, rows: &[(Vec<u8>, Vec<u8>)]) -> Option<LockTable> {
        let (mut held, mut remembered) = (Vec::new(), Remembered::default());
        for (key, value) in rows {
            match LockKey::of(key)? {
                LockKey::Held { ino, session, owner } if session == own => {
                    let Held { pid, ranges } = row::parse(key, value).ok()?;
                    held.push(LostLock { ino, owner, handle: 0, pid, ranges });
                }
                LockKey::Courtesy { owner, .. } => {
                    let Held { ranges, .. } = row::parse(key, value).ok()?;
                    remembered.courtesy.extend(ranges.into_iter().map(|range| (owner.kind, range)));
                }
                LockKey::Watches => {
                    let watches: Vec<Watch> = row::parse(key, value).ok()?;
                    let of_file = watches.iter().filter(|watch| watch.covers(file));
                    remembered.watches.extend(of_file.map(|watch| (watch.fenced, Vec::new())));
                }
                LockKey::Watched { session, kind, exclusive, last, .. } => {
                    let Watched { start } = row::parse(key, value).ok()?;
                    remembered.watches.get_mut(&session)?.push((kind, LockRange { start, last, exclusive }));
                }
                _ => return None,
            }
        }
        // Each row of locks has a range, so this also refuses an answer that lacks some.
        let table = LockTable { held, remembered };
        (table.ranges() + table.remembered.courtesy.len() <= LEASED_RANGES_MAX).then_some(table)
    }

    /// The reply of the service to a lock or an unlock. `None` if the command must be sent to it instead.
    pub fn predict(&self, command: &Command) -> Option<Reply> {
        // A command adds at most two ranges.
        if self.ranges() + 2 > LEASED_RANGES_MAX {
            return None;
        }
        match *command {
            Command::Unlock { start, last, .. } if start <= last => Some(Reply::Done),
            Command::Lock { ino, lock, waits, .. } if lock.is_valid() => {
                // A conversion of an flock(2) that fails releases the old lock.
                let converts = lock.owner.kind == LockKind::Flock && self.find(ino, lock.owner).is_some();
                match self.conflict(ino, lock.owner, lock.range) {
                    None => {
                        self.remembered.is_unaffected_by(lock.owner.kind, lock.range).then_some(Reply::Done)
                    }
                    Some(_) => (!waits && !converts).then_some(Reply::Blocked),
                }
            }
            _ => None,
        }
    }

    /// Applies a lock that was granted, or an unlock. Returns `false` if the command needs no journal entry.
    pub fn apply(&mut self, command: &Command) -> bool {
        match *command {
            Command::Lock { ino, lock, .. } => {
                let (owner, handle, pid) = (lock.owner, lock.handle, lock.pid);
                let mut held = self.find(ino, owner).map_or_else(Vec::new, |at| self.held.remove(at).ranges);
                if owner.kind == LockKind::Flock {
                    held.clear();
                }
                ranges::set(&mut held, lock.range);
                self.held.push(LostLock { ino, owner, handle, pid, ranges: held });
                true
            }
            Command::Unlock { ino, owner, start, last } => {
                let Some(at) = self.find(ino, owner) else { return false };
                let was_locked = ranges::clear(&mut self.held[at].ranges, start, last);
                if self.held[at].ranges.is_empty() {
                    self.held.remove(at);
                }
                was_locked
            }
            _ => false,
        }
    }

    /// Answers `F_GETLK`: the conflicting lock of another owner with the lowest offset, and the process that has it.
    pub fn conflict(&self, ino: Ino, owner: LockOwner, range: LockRange) -> Option<(LockRange, u32)> {
        let is_rival =
            |held: &&LostLock| (held.ino, held.owner.kind) == (ino, owner.kind) && held.owner != owner;
        let first = |held: &LostLock| Some((*held.ranges.iter().find(|own| own.excludes(&range))?, held.pid));
        self.held.iter().filter(is_rival).filter_map(first).min_by_key(|(range, _)| range.start)
    }

    fn find(&self, ino: Ino, owner: LockOwner) -> Option<usize> {
        self.held.iter().position(|held| (held.ino, held.owner) == (ino, owner))
    }

    fn ranges(&self) -> usize {
        self.held.iter().map(|held| held.ranges.len()).sum()
    }
}

/// Removes the locks and unlocks from a journal batch whose ranges a later unlock in it clears.
///
/// The result depends only on the batch, because a repeated batch must have the same bytes.
pub fn coalesce_locks(commands: &mut Vec<Journaled>) {
    if !commands.iter().any(|item| item.command.is_of_locks()) {
        return;
    }
    let mut cleared: Vec<(Ino, LockOwner, u64, u64)> = Vec::new();
    commands.reverse();
    commands.retain(|item| {
        let (ino, owner, start, last) = match item.command {
            Command::Lock { ino, lock, .. } => (ino, lock.owner, lock.range.start, lock.range.last),
            Command::Unlock { ino, owner, start, last } => (ino, owner, start, last),
            _ => return true,
        };
        if cleared
            .iter()
            .any(|&(file, of, from, to)| (file, of) == (ino, owner) && from <= start && last <= to)
        {
            return false;
        }
        match item.command {
            // This lock may be free only because of earlier commands of other owners.
            Command::Lock { .. } => cleared.retain(|&(file, of, ..)| file != ino || of == owner),
            _ => cleared.push((ino, owner, start, last)),
        }
        true
    });
    commands.reverse();
}
