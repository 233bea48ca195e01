//! Queries about locks, including those with which a mount reads its own locks as raw rows.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{Ino, SessionId, VolumeId};

use super::FileLocks;
use super::keys::{self, LockKey, class};
use crate::keys as row_keys;
use crate::lock::{LockInfo, LockKind, LockOwner, LockRange};
use crate::query::{Answer, Query, SessionInfo};
use crate::row;
use crate::row::lock::{Held, Owned, Waiting};
use crate::row::session::Session;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// The most rows that a mount requests in one query.
const ROWS: u32 = 8_192;

/// Answers `F_GETLK`: the conflicting lock of another owner with the lowest offset, if there is one.
pub(crate) fn test(
    rows: &dyn Rows,
    volume: VolumeId,
    ino: Ino,
    (session, owner): (SessionId, LockOwner),
    range: LockRange,
) -> Outcome<Answer> {
    let file = FileLocks::read(rows, volume, ino, owner.kind)?;
    let mut found = Vec::new();
    for holder in file.blockers((session, owner.id), range) {
        let (session, pid) = (holder.party.0, holder.held.pid);
        let node = node_of(rows, volume, session)?.unwrap_or(0);
        let ranges = holder.held.ranges.iter().filter(|own| own.excludes(&range));
        let info = |range: &LockRange| LockInfo {
            ino,
            kind: owner.kind,
            session,
            node,
            pid,
            range: *range,
            waits: false,
        };
        found.extend(ranges.map(info).next());
    }
    let first = found.into_iter().min_by_key(|info| info.range.start);
    Ok(Answer::Locks(first.into_iter().collect()))
}

fn node_of(rows: &dyn Rows, volume: VolumeId, session: SessionId) -> Result<Option<u64>, RowsError> {
    Ok(row::get::<Session>(rows, &row_keys::session(volume, session))?.map(|session| session.node))
}

/// Collects the answer to a listing of locks.
struct List<'a> {
    rows: &'a dyn Rows,
    volume: VolumeId,
    locks: Vec<LockInfo>,
    /// A cache of each session's node. `None` marks a closed session, whose locks are omitted.
    nodes: BTreeMap<SessionId, Option<u64>>,
    lost: Option<RowsError>,
}

impl List<'_> {
    /// Adds the locks of one owner. Returns `false` if a row cannot be read.
    fn add(
        &mut self,
        ino: Ino,
        kind: LockKind,
        (session, pid): (SessionId, u32),
        ranges: &[LockRange],
        waits: bool,
    ) -> bool {
        let node = match self.nodes.get(&session) {
            Some(known) => *known,
            None => match node_of(self.rows, self.volume, session) {
                Ok(node) => *self.nodes.entry(session).or_insert(node),
                Err(error) => {
                    self.lost = Some(error);
                    return false;
                }
            },
        };
        if let Some(node) = node {
            let info = |range: &LockRange| LockInfo { ino, kind, session, node, pid, range: *range, waits };
            self.locks.extend(ranges.iter().map(info));
        }
        true
    }
}

/// Lists the held locks and queued requests of the files above `after`. It adds whole files until the list has `max`
/// items.
pub(crate) fn list(rows: &dyn Rows, volume: VolumeId, mut after: Ino, max: usize) -> Outcome<Answer> {
    let mut list = List { rows, volume, locks: Vec::new(), nodes: BTreeMap::new(), lost: None };
    while list.locks.len() < max {
        let Some(ino) = next_file(rows, volume, after)? else { break };
        for kind in [LockKind::Record, LockKind::Flock] {
            let held = keys::of_file(volume, class::HELD, ino, kind);
            row::scan(
                rows,
                &held,
                &row_keys::after(&held),
                false,
                &mut |key, held: Held| match LockKey::of(key) {
                    Some(LockKey::Held { session, .. }) => {
                        list.add(ino, kind, (session, held.pid), &held.ranges, false)
                    }
                    _ => true,
                },
            )?;
            let queue = keys::of_file(volume, class::QUEUE, ino, kind);
            row::scan(rows, &queue, &row_keys::after(&queue), false, &mut |_, waiting: Waiting| {
                let Waiting { session, lock, .. } = waiting;
                list.add(ino, kind, (session, lock.pid), &[lock.range], true)
            })?;
        }
        after = ino;
    }
    match list.lost {
        Some(error) => Err(error.into()),
        None => Ok(Answer::Locks(list.locks)),
    }
}

/// The first file above `after` on which a lock is held.
fn next_file(rows: &dyn Rows, volume: VolumeId, after: Ino) -> Result<Option<Ino>, RowsError> {
    let from = keys::of_file(volume, class::HELD, Ino(after.0.saturating_add(1)), LockKind::Record);
    let end = row_keys::after(&keys::of_class(volume, class::HELD));
    let mut found = None;
    rows.scan(&from, &end, false, &mut |key, _| {
        found = match LockKey::of(key) {
            Some(LockKey::Held { ino, .. }) => Some(ino),
            _ => None,
        };
        found.is_none()
    })?;
    Ok(found)
}

/// An owner on a mount that has locks on a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockedFile {
    /// The file.
    pub ino: Ino,
    /// The owner.
    pub owner: LockOwner,
    /// The file handle of the owner's last lock request.
    pub handle: u64,
}

/// The query for a page of a session's lock owners and their files, starting after the key `last`. [`locked_files`]
/// decodes the answer, which is empty at the end.
pub fn locked_by(session: &SessionInfo, last: Option<&[u8]>) -> Query {
    let prefix = keys::of_session(session.volume, class::OWNED, session.session);
    let to = row_keys::after(&prefix);
    let from = last.map_or(prefix, |last| [last, &[0]].concat());
    Query::Rows { from, to, max: ROWS }
}

/// Decodes the answer to [`locked_by`].
///
/// # Errors
/// A row is not a lock row, or has a format that this release cannot read.
pub fn locked_files(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<LockedFile>, RowsError> {
    let read = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let Owned { handle } = row::parse(key, value)?;
        match LockKey::of(key) {
            Some(LockKey::Owned { ino, owner, .. }) => Ok(LockedFile { ino, owner, handle }),
            _ => Err(RowsError(alloc::format!("{} is not a lock row", crate::describe::key_text(key)))),
        }
    };
    rows.iter().map(read).collect()
}

/// A range that an owner has locked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldLock {
    /// The file.
    pub ino: Ino,
    /// The owner's ID.
    pub owner: u64,
    /// The range.
    pub range: LockRange,
}

/// Asks for the ranges of these owners. [`held_locks`] reads the answer.
pub fn rows_of_locks(session: &SessionInfo, files: &[LockedFile]) -> Query {
    let key = |file: &LockedFile| keys::held(session.volume, file.ino, session.session, file.owner);
    Query::RowsAt { keys: files.iter().map(key).collect() }
}

/// Reads what [`rows_of_locks`] asks for.
///
/// # Errors
/// A row is damaged.
pub fn held_locks(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<HeldLock>, RowsError> {
    let mut locks = Vec::new();
    for (key, value) in rows {
        if let Some(LockKey::Held { ino, owner, .. }) = LockKey::of(key) {
            let held: Held = row::parse(key, value)?;
            locks.extend(held.ranges.into_iter().map(|range| HeldLock { ino, owner: owner.id, range }));
        }
    }
    Ok(locks)
}

/// The query for a session's queued requests that have been granted. [`granted_requests`] decodes the answer.
pub fn granted_to(session: &SessionInfo) -> Query {
    let from = keys::of_session(session.volume, class::GRANTED, session.session);
    let to = row_keys::after(&from);
    Query::Rows { from, to, max: ROWS }
}

/// Whether a query was made by [`granted_to`], for any session.
pub fn is_granted_to(query: &Query) -> bool {
    matches!(query, Query::Rows { from, .. } if keys::is_of_class(from, class::GRANTED))
}

/// The kernel's request IDs in the answer to [`granted_to`].
pub fn granted_requests(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<u64> {
    let request = |key: &[u8]| match LockKey::of(key) {
        Some(LockKey::Granted { request, .. }) => Some(request),
        _ => None,
    };
    rows.iter().filter_map(|(key, _)| request(key)).collect()
}
