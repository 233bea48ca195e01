//! Advisory file locks across all mounts of a volume, and the queue of waiting requests.
//!
//! Locks and waiting requests are rows, so both survive a restart and a change of leader. Each has two rows. One is
//! keyed by file, to find conflicts. The other is keyed by session, to clean up when the session ends.
//!
//! A blocking request takes three steps:
//!
//! 1. `Lock` finds a conflict, queues the request, and replies `Blocked`. For record locks, it first checks for a
//!    deadlock.
//! 2. The command that releases the conflicting lock also grants the queued request, and stores a "granted" row for it.
//! 3. The mount sees that row and sends the request again, which deletes the row and replies `Done`.
//!
//! Queued requests are examined in the order of their arrival, but the queue is not strictly fair. A request is granted
//! as soon as no held lock conflicts with it, even if an earlier request still waits. A grant can also turn its owner's
//! exclusive lock into a shared one, so the queue is then scanned again from the start.
//!
//! The locks and requests of a closed session stop counting immediately. Reclaim deletes their rows later, and then
//! grants the requests that were waiting for them.
//!
//! A mount that alone uses the locks of a file grants them itself, and sends the commands in its journal; see `leased`.

pub(crate) mod answer;
pub(crate) mod courtesy;
mod deadlock;
pub(crate) mod keys;
pub(crate) mod leased;
pub(crate) mod ranges;
mod remembered;
pub(crate) mod watch;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use types::{Errno, Ino, SessionId, VolumeId};

use self::keys::{LockKey, OF_SESSION, class};
use crate::command::Reply;
use crate::keys as row_keys;
use crate::lock::{Lock, LockKind, LockOwner, LockRange};
use crate::row::lock::{Held, Owned, Place, Waiting};
use crate::row::{self, Empty};
use crate::rows::{Rows, RowsError};
use crate::tx::{Fail, Outcome, Tx};

/// The most locked ranges of one kind on a file, over all owners. SQLite takes three for each connection.
pub(crate) const RANGES_MAX: usize = 8_192;

/// The most queued requests for locks of one kind on a file.
pub(crate) const QUEUE_MAX: usize = 8_192;

/// Identifies a lock owner across all mounts of the volume: its session, and the kernel's ID for it.
type Party = (SessionId, u64);

/// An owner, and the ranges that it has locked on a file.
pub(crate) struct Holder {
    pub(crate) party: Party,
    pub(crate) held: Held,
}

/// The locks of one kind on a file.
pub(crate) struct FileLocks {
    ino: Ino,
    kind: LockKind,
    pub(crate) holders: Vec<Holder>,
}

/// Whether a session is open. The locks of a closed session no longer count.
fn is_open(rows: &dyn Rows, volume: VolumeId, session: SessionId) -> Result<bool, RowsError> {
    Ok(rows.get(&row_keys::session(volume, session))?.is_some())
}

impl FileLocks {
    pub(crate) fn read(
        rows: &dyn Rows,
        volume: VolumeId,
        ino: Ino,
        kind: LockKind,
    ) -> Result<FileLocks, RowsError> {
        let prefix = keys::of_file(volume, class::HELD, ino, kind);
        let mut holders = Vec::new();
        row::scan(rows, &prefix, &row_keys::after(&prefix), false, &mut |key, held: Held| {
            if let Some(LockKey::Held { session, owner, .. }) = LockKey::of(key) {
                holders.push(Holder { party: (session, owner.id), held });
            }
            true
        })?;
        let mut open = BTreeMap::new();
        for Holder { party: (session, _), .. } in &holders {
            if !open.contains_key(session) {
                open.insert(*session, is_open(rows, volume, *session)?);
            }
        }
        holders.retain(|holder| open[&holder.party.0]);
        Ok(FileLocks { ino, kind, holders })
    }

    /// The other owners that hold a lock that conflicts with `range`.
    pub(crate) fn blockers(&self, party: Party, range: LockRange) -> impl Iterator<Item = &Holder> {
        let excludes = move |holder: &&Holder| holder.held.ranges.iter().any(|own| own.excludes(&range));
        self.holders.iter().filter(move |holder| holder.party != party).filter(excludes)
    }

    fn is_free(&self, party: Party, range: LockRange) -> bool {
        self.blockers(party, range).next().is_none()
    }

    fn place_of(&self, party: Party) -> Option<usize> {
        self.holders.iter().position(|holder| holder.party == party)
    }

    fn ranges(&self) -> usize {
        self.holders.iter().map(|holder| holder.held.ranges.len()).sum()
    }

    /// Whether the file can take another lock, which adds at most two ranges.
    fn has_room(&self) -> bool {
        self.ranges() + 2 <= RANGES_MAX
    }

    /// Grants a lock, which must not conflict with any other. Returns whether the owner already had locks on the file.
    fn grant(&mut self, tx: &mut Tx<'_, '_>, session: SessionId, lock: &Lock) -> Outcome<bool> {
        courtesy::revoke(tx, self.ino, lock)?;
        watch::note_grant(tx, self.ino, lock)?;
        let party = (session, lock.owner.id);
        let (at, had_some) = match self.place_of(party) {
            Some(at) => (at, true),
            None => {
                self.holders.push(Holder { party, held: Held { pid: 0, ranges: Vec::new() } });
                (self.holders.len() - 1, false)
            }
        };
        let held = &mut self.holders[at].held;
        ranges::set(&mut held.ranges, lock.range);
        held.pid = lock.pid;
        tx.put(keys::held(tx.id, self.ino, session, lock.owner), held);
        let (key, owned) = (keys::owned(tx.id, session, self.ino, lock.owner), Owned { handle: lock.handle });
        if tx.get::<Owned>(&key)?.as_ref() != Some(&owned) {
            tx.put(key, &owned);
        }
        Ok(had_some)
    }

    /// Unlocks a range for an owner. Returns whether any part of it was locked.
    fn release(&mut self, tx: &mut Tx<'_, '_>, party: Party, start: u64, last: u64) -> bool {
        let Some(at) = self.place_of(party) else { return false };
        let held = &mut self.holders[at].held;
        if !ranges::clear(&mut held.ranges, start, last) {
            return false;
        }
        let (session, owner) = (party.0, LockOwner { kind: self.kind, id: party.1 });
        let key = keys::held(tx.id, self.ino, session, owner);
        if held.ranges.is_empty() {
            self.holders.remove(at);
            tx.over.delete(key);
            tx.over.delete(keys::owned(tx.id, session, self.ino, owner));
        } else {
            tx.put(key, held);
        }
        true
    }

    /// Grants the queued requests that no longer conflict, in the order of their arrival.
    fn wake(&mut self, tx: &mut Tx<'_, '_>) -> Outcome<()> {
        let queue = keys::of_file(tx.id, class::QUEUE, self.ino, self.kind);
        let end = row_keys::after(&queue);
        let mut from = queue.clone();
        while self.has_room() {
            let Some((key, waiting)) = self.next_free(tx, &from, &end)? else { return Ok(()) };
            let Waiting { session, request, lock } = waiting;
            let had_some = self.grant(tx, session, &lock)?;
            tx.over.delete(keys::waits(tx.id, session, lock.owner.id, request));
            tx.put(keys::granted(tx.id, session, request), &Empty);
            // The grant may have downgraded an exclusive lock that blocked earlier requests, so rescan from the start.
            from = if had_some { queue.clone() } else { row_keys::after(&key) };
            tx.over.delete(key);
        }
        Ok(())
    }

    /// The first queued request at or after the key `from` that conflicts with no held lock.
    fn next_free(
        &self,
        tx: &Tx<'_, '_>,
        from: &[u8],
        end: &[u8],
    ) -> Result<Option<(Vec<u8>, Waiting)>, RowsError> {
        // Fast path for the common case that one owner has locked the whole file exclusively while many wait. Only that
        // owner's requests can be granted.
        let has_all = |holder: &&Holder| holder.held.ranges.iter().any(|own| own.exclusive && own.is_whole());
        if let Some(Holder { party, .. }) = self.holders.iter().find(has_all) {
            let of_owner = keys::waits_of(tx.id, party.0, party.1);
            let mut places = Vec::new();
            row::scan(tx.over, &of_owner, &row_keys::after(&of_owner), false, &mut |_, place: Place| {
                places.push(place);
                true
            })?;
            let is_here = |place: &&Place| (place.ino, place.kind) == (self.ino, self.kind);
            let Some(place) = places.iter().find(is_here) else { return Ok(None) };
            let key = keys::queued(tx.id, place.ino, place.kind, place.number);
            return Ok(tx.get(&key)?.map(|waiting| (key, waiting)));
        }
        let (mut found, mut lost) = (None, None);
        row::scan(tx.over, from, end, false, &mut |key, waiting: Waiting| {
            if self.is_free((waiting.session, waiting.lock.owner.id), waiting.lock.range) {
                match is_open(tx.over, tx.id, waiting.session) {
                    Ok(true) => found = Some((key.to_vec(), waiting)),
                    Ok(false) => {}
                    Err(error) => lost = Some(error),
                }
            }
            found.is_none() && lost.is_none()
        })?;
        lost.map_or(Ok(found), Err)
    }
}

/// Locks a range, or queues the request if it conflicts and `waits` is set. See
/// [`Command::Lock`](crate::Command::Lock).
pub(crate) fn lock(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    ino: Ino,
    lock: &Lock,
    request: u64,
    waits: bool,
) -> Outcome<Reply> {
    let Lock { owner: LockOwner { kind, id }, range, .. } = *lock;
    if !lock.is_valid() || (waits && request == 0) {
        return Err(Errno::EINVAL.into());
    }
    if request != 0 {
        let granted = keys::granted(tx.id, session, request);
        if tx.get::<Empty>(&granted)?.is_some() {
            tx.over.delete(granted);
            return Ok(Reply::Done);
        }
    }
    match tx.inode(ino).map(drop) {
        // A mount that has resumed after a fence may have a deleted file open, and cannot know that it is deleted.
        Err(Fail::Errno(Errno::ESTALE)) if tx.answered => return Ok(Reply::Done),
        found => found?,
    }
    let party = (session, id);
    let mut file = FileLocks::read(tx.over, tx.id, ino, kind)?;
    let mut may_free = false;
    if kind == LockKind::Flock
        && let Some(at) = file.place_of(party)
        && file.holders[at].held.ranges != [range]
    {
        // Release the old lock first, as flock(2) specifies. Otherwise two owners that both upgrade a shared lock would
        // deadlock.
        may_free = file.release(tx, party, 0, u64::MAX);
    }
    let place_key = keys::waits(tx.id, session, id, request);
    let place: Option<Place> = if request == 0 { None } else { tx.get(&place_key)? };
    let is_free = file.is_free(party, range);
    if tx.answered && !is_free {
        return Err(Errno::EAGAIN.into());
    }
    if let Some(Place { ino, kind, number }) = place
        && (is_free || !waits)
    {
        tx.over.delete(keys::queued(tx.id, ino, kind, number));
        tx.over.delete(place_key.clone());
    }
    if is_free {
        if !file.has_room() {
            if may_free {
                file.wake(tx)?;
            }
            // Return a reply instead of `Err`, whose rollback would put the request back into the queue.
            return Ok(Reply::Failed(Errno::ENOLCK));
        }
        may_free |= file.grant(tx, session, lock)?;
    } else if waits && place.is_none() {
        let blockers = file.blockers(party, range).map(|holder| holder.party).collect();
        if kind == LockKind::Record && deadlock::would_be(tx, party, blockers)? {
            return Err(Errno::EDEADLK.into());
        }
        let number = next_number(tx, ino, kind)?;
        tx.put(keys::queued(tx.id, ino, kind, number), &Waiting { session, request, lock: *lock });
        tx.put(place_key, &Place { ino, kind, number });
    }
    if may_free {
        file.wake(tx)?;
    }
    Ok(if is_free { Reply::Done } else { Reply::Blocked })
}

/// The number for a new request at the end of the queue. `ENOLCK` if the queue is full.
fn next_number(tx: &Tx<'_, '_>, ino: Ino, kind: LockKind) -> Outcome<u64> {
    let queue = keys::of_file(tx.id, class::QUEUE, ino, kind);
    let end = row_keys::after(&queue);
    let mut last = 0;
    tx.over.scan(&queue, &end, true, &mut |key, _| {
        last = row_keys::last_u64(key);
        false
    })?;
    let (mut count, most) = (0, QUEUE_MAX as u64);
    tx.over.scan(&queue, &end, false, &mut |key, _| {
        count += 1;
        // Stop early if the queue cannot be full: numbers ascend, so at most `last` minus this number of requests
        // follow.
        count < most && count + (last - row_keys::last_u64(key)) >= most
    })?;
    if count >= most { Err(Errno::ENOLCK.into()) } else { Ok(last + 1) }
}

/// Unlocks whatever the owner has locked in a range, and grants the requests that were waiting for it.
pub(crate) fn unlock(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    ino: Ino,
    owner: LockOwner,
    start: u64,
    last: u64,
) -> Outcome<Reply> {
    if start > last {
        return Err(Errno::EINVAL.into());
    }
    let mut file = FileLocks::read(tx.over, tx.id, ino, owner.kind)?;
    if file.release(tx, (session, owner.id), start, last) {
        file.wake(tx)?;
    }
    Ok(Reply::Done)
}

/// Removes up to `max` locks and queued requests of a closed session, or ranges of its ended watch. Returns how many it removed.
pub(crate) fn end_session(tx: &mut Tx<'_, '_>, session: SessionId, max: usize) -> Outcome<usize> {
    let mut used = 0;
    for class in OF_SESSION {
        used += remove_under(tx, &keys::of_session(tx.id, class, session), max - used)?;
    }
    if watch::of(&*tx.over, tx.id, session)?.is_none() {
        used += remove_under(tx, &keys::of_session(tx.id, class::WATCHED, session), max - used)?;
    }
    Ok(used)
}

/// Cancels a session's queued requests after a failover. The process that sent them is gone, and its successor resends
/// those that still matter.
pub(crate) fn end_waits(tx: &mut Tx<'_, '_>, session: SessionId) -> Outcome<()> {
    for class in [class::WAITS, class::GRANTED] {
        remove_under(tx, &keys::of_session(tx.id, class, session), usize::MAX)?;
    }
    Ok(())
}

/// Releases a session's locks on an inode that its kernel has forgotten.
pub(crate) fn forget(tx: &mut Tx<'_, '_>, session: SessionId, ino: Ino) -> Outcome<()> {
    remove_under(tx, &keys::owned_of_file(tx.id, session, ino), usize::MAX).map(|_| ())
}

/// Removes the locks or requests behind the first `max` per-session rows with this prefix. Returns how many it removed.
fn remove_under(tx: &mut Tx<'_, '_>, prefix: &[u8], max: usize) -> Outcome<usize> {
    let mut rows = Vec::new();
    if max > 0 {
        tx.over.scan(prefix, &row_keys::after(prefix), false, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            rows.len() < max
        })?;
    }
    let used = rows.len();
    for (key, value) in rows {
        match LockKey::of(&key) {
            Some(LockKey::Owned { session, ino, owner }) => {
                tx.over.delete(keys::held(tx.id, ino, session, owner));
                tx.over.delete(key);
                FileLocks::read(tx.over, tx.id, ino, owner.kind)?.wake(tx)?;
            }
            Some(LockKey::Waits { .. }) => {
                let Place { ino, kind, number } = row::parse(&key, &value)?;
                tx.over.delete(keys::queued(tx.id, ino, kind, number));
                tx.over.delete(key);
            }
            _ => tx.over.delete(key),
        }
    }
    Ok(used)
}
