//! Fence records: what a shared mount must know of its fenced session in order to resume in a new one.
//!
//! The record is also the permission to resume. A session that is closed in any other way, such as by an eviction, leaves none.
//! Closing a session that was fenced withdraws the permission.
//!
//! A record is deleted, with its [courtesy locks](crate::locks::courtesy), when its mount has resumed or its node restarts. Those of
//! nodes that never return are deleted by later fences.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Feature, Ino, Nanos, SessionId, VolumeId};

use crate::command::Reply;
use crate::gateway::SessionKind;
use crate::keys::{self, KeyReader, kind};
use crate::lease_scope::{self, LeaseScope};
use crate::lock::{LockKind, LockOwner, LockRange};
use crate::locks::keys::{self as lock_keys, LockKey, class};
use crate::locks::leased::LEASED_RANGES_MAX;
use crate::locks::{courtesy, ranges, watch};
use crate::overlay::Overlay;
use crate::query::{Query, SessionInfo};
use crate::row::lock::{Held, Owned};
use crate::row::session::{Session, Slot};
use crate::rows::{Rows, RowsError};
use crate::tx::{Fail, Outcome, Tx};
use crate::wire::wire_struct;
use crate::{row, sessions};

/// The command slot that a shared session reserves for its journal batches.
pub const JOURNAL_SLOT: u8 = u8::MAX;

/// The most owners in one [`Command::RestoreUnsent`](crate::Command::RestoreUnsent).
pub const UNSENT_PER_COMMAND: usize = 16;

/// How many fence records a volume keeps for each node. A mount needs only the record of its last session.
const RECORDS_PER_NODE: usize = 4;

/// The most locked ranges in a record. A session with more leaves no record, because its mount could not report their loss.
const RANGES_MAX: usize = 8_192;

/// The age in seconds from which a fence record may be deleted.
const AGE_MAX: i64 = 30 * 24 * 3600;

/// How many other records each fence checks for expiry. It is more than one, so that records can be deleted faster than
/// they are added.
const AGES_CHECKED: usize = 16;

/// The state of a session at the time it was fenced (row kind `j`, keyed by node and session).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FenceRecord {
    /// The sequence number of the session's last applied journal batch; 0 if there was none.
    pub journal_seq: u64,
    /// The kernel request ID and the reply of the last command in each slot. The reply to the journal batch has the ID 0.
    pub replies: Vec<(u64, Reply)>,
    /// The locks that the session held.
    pub locks: Vec<LostLock>,
    /// When the session was fenced.
    pub time: Nanos,
}

/// The locks that one owner had on one file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostLock {
    /// The file.
    pub ino: Ino,
    /// The owner.
    pub owner: LockOwner,
    /// The file handle of the owner's last lock request.
    pub handle: u64,
    /// The process that made that request, or 0.
    pub pid: u32,
    /// The locked ranges.
    pub ranges: Vec<LockRange>,
}

impl LostLock {
    /// Whether a mount can have granted itself these ranges.
    fn is_valid_unsent(&self) -> bool {
        self.ranges.len() <= LEASED_RANGES_MAX
            && ranges::are_sound(&self.ranges)
            && (self.owner.kind == LockKind::Record || self.ranges.iter().all(LockRange::is_whole))
    }
}

wire_struct!(FenceRecord { journal_seq, replies, locks, time });
wire_struct!(LostLock { ino, owner, handle, pid, ranges });

/// Closes a session by force. For a shared mount, it stores a fence record with which the mount can resume.
pub(crate) fn fence(tx: &mut Tx<'_, '_>, session: SessionId) -> Outcome<Reply> {
    let open: Option<Session> = tx.get(&keys::session(tx.id, session))?;
    if open.as_ref().is_some_and(|open| !open.is_shared) {
        sessions::skip_uncommitted_inodes(&mut tx.volume);
    }
    if let Some(open) = open.filter(|open| open.is_shared && open.kind() == SessionKind::Mount)
        && let Some(locks) = locks_of(tx, session)?
    {
        let older = keys_under(&*tx.over, &of_node(tx.id, open.node))?;
        for oldest in older.iter().rev().skip(RECORDS_PER_NODE - 1) {
            delete(tx.over, tx.id, oldest)?;
        }
        delete_aged(tx, open.node)?;
        courtesy::keep(tx, session, &locks);
        watch::begin(tx, session)?;
        let mut record = FenceRecord { locks, time: tx.now, ..FenceRecord::default() };
        let (slots, keeps_batch) = (keys::slots(tx.id, session), tx.has(Feature::FencedJournals)?);
        row::scan(&*tx.over, &slots, &keys::after(&slots), false, &mut |key, slot: Slot| {
            if key.last() == Some(&JOURNAL_SLOT) {
                record.journal_seq = slot.seq;
            }
            let has_replies = matches!(&slot.reply, Reply::Journaled { replies, .. } if !replies.is_empty());
            let request = slot.request.0.or((keeps_batch && has_replies).then_some(0));
            record.replies.extend(request.map(|request| (request, slot.reply)));
            true
        })?;
        tx.put(key(tx.id, open.node, session), &record);
    }
    sessions::close(tx, session)
}

/// Closes a session for good: if it was fenced before, its record is deleted. If it may be granting locks itself, its scope stays
/// until a leader has waited for its term.
pub(crate) fn close(tx: &mut Tx<'_, '_>, session: SessionId) -> Outcome<Reply> {
    let all = keys_under(&*tx.over, &keys::prefix(tx.id, kind::FENCED))?;
    if let Some(key) = all.iter().find(|key| keys::last_u64(key) == session.0) {
        delete(tx.over, tx.id, key)?;
    }
    let leases = lease_scope::lock_leases(tx, session)?;
    let reply = sessions::close(tx, session)?;
    if let Some(leases) = leases {
        tx.put(lease_scope::key(tx.id, session), &LeaseScope::of_evicted(leases));
    }
    Ok(reply)
}

/// See [`Command::ResumeFrom`](crate::Command::ResumeFrom). A session finds only the records of its own node.
pub(crate) fn resume(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    fenced: SessionId,
    wanted: &[(Ino, LockOwner)],
) -> Outcome<Reply> {
    let open: Session = tx.get(&keys::session(tx.id, session))?.ok_or(Fail::Fenced)?;
    let key = key(tx.id, open.node, fenced);
    if let Some(record) = tx.get::<FenceRecord>(&key)? {
        let wanted: BTreeSet<(Ino, LockOwner)> = wanted.iter().copied().collect();
        let locks = record.locks.iter().filter(|lock| wanted.contains(&(lock.ino, lock.owner)));
        courtesy::restore(tx, fenced, session, locks)?;
        delete(tx.over, tx.id, &key)?;
    }
    Ok(Reply::Done)
}

/// See [`Command::RestoreUnsent`](crate::Command::RestoreUnsent). A session finds only the watches of its own node.
pub(crate) fn restore_unsent(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    fenced: SessionId,
    locks: &[LostLock],
) -> Outcome<Reply> {
    if locks.len() > UNSENT_PER_COMMAND || !locks.iter().all(LostLock::is_valid_unsent) {
        return Err(Errno::EINVAL.into());
    }
    let open: Session = tx.get(&keys::session(tx.id, session))?.ok_or(Fail::Fenced)?;
    if tx.over.get(&key(tx.id, open.node, fenced))?.is_some()
        && let Some(watch) = watch::of(&*tx.over, tx.id, fenced)?
    {
        let mut kept = Vec::new();
        for lock in locks {
            if watch.is_undisturbed(tx, lock)? {
                kept.push(lock.clone());
            }
        }
        courtesy::give_back(tx, session, kept)?;
    }
    Ok(Reply::Done)
}

/// Deletes a record and its courtesy locks.
fn delete(over: &mut Overlay<'_>, volume: VolumeId, key: &[u8]) -> Result<(), RowsError> {
    if let Some(record) = row::get::<FenceRecord>(&*over, key)? {
        courtesy::forget(over, volume, SessionId(keys::last_u64(key)), &record.locks)?;
        over.delete(key.to_vec());
    }
    Ok(())
}

/// Deletes the expired records among the few that follow `node` in key order. Node IDs are random, so each record is
/// checked eventually.
fn delete_aged(tx: &mut Tx<'_, '_>, node: u64) -> Result<(), RowsError> {
    let (mut all, start) = (keys_under(&*tx.over, &keys::prefix(tx.id, kind::FENCED))?, of_node(tx.id, node));
    let before = all.partition_point(|key| *key < start);
    all.rotate_left(before);
    for key in all.iter().take(AGES_CHECKED) {
        let record = row::get::<FenceRecord>(&*tx.over, key)?;
        if record.is_some_and(|record| tx.now.secs() - record.time.secs() > AGE_MAX) {
            delete(tx.over, tx.id, key)?;
        }
    }
    Ok(())
}

fn keys_under(rows: &dyn Rows, prefix: &[u8]) -> Result<Vec<Vec<u8>>, RowsError> {
    let mut found = Vec::new();
    rows.scan(prefix, &keys::after(prefix), false, &mut |key, _| {
        found.push(key.to_vec());
        true
    })?;
    Ok(found)
}

/// All locks of a session, or `None` if they have more than `RANGES_MAX` ranges.
fn locks_of(tx: &Tx<'_, '_>, session: SessionId) -> Result<Option<Vec<LostLock>>, RowsError> {
    let (prefix, mut locks) = (lock_keys::of_session(tx.id, class::OWNED, session), Vec::new());
    row::scan(&*tx.over, &prefix, &keys::after(&prefix), false, &mut |key, Owned { handle }| {
        if let Some(LockKey::Owned { ino, owner, .. }) = LockKey::of(key) {
            locks.push(LostLock { ino, owner, handle, pid: 0, ranges: Vec::new() });
        }
        locks.len() <= RANGES_MAX
    })?;
    let mut ranges = 0;
    for lock in &mut locks {
        if let Some(held) = tx.get::<Held>(&lock_keys::held(tx.id, lock.ino, session, lock.owner))? {
            (lock.pid, lock.ranges) = (held.pid, held.ranges);
        }
        ranges += lock.ranges.len().max(1);
        if ranges > RANGES_MAX {
            return Ok(None);
        }
    }
    Ok(Some(locks))
}

/// Deletes all fence records of a volume whose files are about to be replaced, so that no mount resumes with the old
/// files open.
pub(crate) fn forget_all(over: &mut Overlay<'_>, volume: VolumeId) -> Result<(), RowsError> {
    let all = keys_under(&*over, &keys::prefix(volume, kind::FENCED))?;
    all.iter().try_for_each(|key| delete(over, volume, key))
}

/// Deletes the fence records of a node that has restarted. Its earlier mounts can no longer open a session.
pub(crate) fn forget_node(over: &mut Overlay<'_>, volume: VolumeId, node: u64) -> Result<(), RowsError> {
    keys_under(&*over, &of_node(volume, node))?.iter().try_for_each(|key| delete(over, volume, key))
}

fn of_node(volume: VolumeId, node: u64) -> Vec<u8> {
    keys::with(volume, kind::FENCED, &[&node.to_be_bytes()])
}

fn key(volume: VolumeId, node: u64, session: SessionId) -> Vec<u8> {
    keys::with(volume, kind::FENCED, &[&node.to_be_bytes(), &session.0.to_be_bytes()])
}

/// Asks for the record of a session; [`fence_record`] reads the answer.
pub fn row_of_fence_record(session: &SessionInfo) -> Query {
    Query::RowsAt { keys: vec![key(session.volume, session.node, session.session)] }
}

/// The query for all of a node's fence records in a volume; [`fenced_sessions`] decodes the answer.
pub fn rows_of_fence_records(volume: VolumeId, node: u64) -> Query {
    let from = of_node(volume, node);
    Query::Rows { to: keys::after(&from), from, max: RECORDS_PER_NODE as u32 }
}

/// The sessions in an answer to [`rows_of_fence_records`].
pub fn fenced_sessions(rows: &[(Vec<u8>, Vec<u8>)]) -> Vec<SessionId> {
    rows.iter().map(|(key, _)| SessionId(keys::last_u64(key))).collect()
}

/// The record in an answer to [`row_of_fence_record`].
///
/// # Errors
/// If the row is damaged.
pub fn fence_record(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Option<FenceRecord>, RowsError> {
    rows.first().map(|(key, value)| row::parse(key, value)).transpose()
}

/// The node whose record a query asks for, if it is a [`row_of_fence_record`].
pub fn node_of_fence_query(query: &Query) -> Option<u64> {
    let Query::RowsAt { keys } = query else { return None };
    let [key] = &keys[..] else { return None };
    let (_, kind::FENCED, mut rest) = KeyReader::open(key)? else { return None };
    rest.u64()
}
