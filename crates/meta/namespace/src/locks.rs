//! Advisory file locks of all mounts of a volume: their owners, and the queue of requests that wait for one.
//!
//! A request that has to wait is queued here, and gets its lock by the command that frees it. So the queue, and what each request
//! waits for, are the same after a restart. Locks and requests of a session that is over do not count, and go with it.

pub(crate) mod answer;
pub(crate) mod courtesy;
mod deadlock;
pub(crate) mod keys;
pub(crate) mod ranges;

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
use crate::tx::{Outcome, Tx};

/// Ranges that all owners together may have locked of a file, of one kind. SQLite takes three for each of its connections.
pub(crate) const RANGES_MAX: usize = 8_192;

/// Requests that may wait for locks of one kind on a file.
pub(crate) const QUEUE_MAX: usize = 8_192;

/// An owner of locks, of any mount of the volume.
type Party = (SessionId, u64);

/// An owner, and what it has locked of a file.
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

/// Whether a session is open. What one that is over had locked is not locked any more.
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

    /// The other owners whose locks exclude a range.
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

    /// Another lock takes at most two ranges more.
    fn has_room(&self) -> bool {
        self.ranges() + 2 <= RANGES_MAX
    }

    /// Gives a lock that nothing excludes to its owner. Whether the owner had any on the file before.
    fn grant(&mut self, tx: &mut Tx<'_, '_>, session: SessionId, lock: &Lock) -> Outcome<bool> {
        courtesy::revoke(tx, self.ino, lock)?;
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

    /// Takes a range away from an owner. Whether any of it was locked.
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

    /// Requests that wait get what is free now, in the order of their arrival.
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
            // What it had may have been exclusive, and kept those before it waiting.
            from = if had_some { queue.clone() } else { row_keys::after(&key) };
            tx.over.delete(key);
        }
        Ok(())
    }

    /// The first request, from a place of the queue on, whose lock nothing excludes.
    fn next_free(
        &self,
        tx: &Tx<'_, '_>,
        from: &[u8],
        end: &[u8],
    ) -> Result<Option<(Vec<u8>, Waiting)>, RowsError> {
        // Most often one owner has it all, and many wait: then only requests of the same owner are looked at.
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

/// Locks a range, or queues the request if it `waits` and the range is not free: see [`Command::Lock`](crate::Command::Lock).
pub(crate) fn lock(
    tx: &mut Tx<'_, '_>,
    session: SessionId,
    ino: Ino,
    lock: &Lock,
    request: u64,
    waits: bool,
) -> Outcome<Reply> {
    let Lock { owner: LockOwner { kind, id }, range, .. } = *lock;
    let is_range = range.start <= range.last && (kind == LockKind::Record || range.is_whole());
    if !is_range || (waits && request == 0) {
        return Err(Errno::EINVAL.into());
    }
    if request != 0 {
        let granted = keys::granted(tx.id, session, request);
        if tx.get::<Empty>(&granted)?.is_some() {
            tx.over.delete(granted);
            return Ok(Reply::Done);
        }
    }
    tx.inode(ino)?;
    let party = (session, id);
    let mut file = FileLocks::read(tx.over, tx.id, ino, kind)?;
    let mut may_free = false;
    if kind == LockKind::Flock
        && let Some(at) = file.place_of(party)
        && file.holders[at].held.ranges != [range]
    {
        // The old one goes first, as flock(2) says: else two owners of shared ones would wait for each other's for ever.
        may_free = file.release(tx, party, 0, u64::MAX);
    }
    let place_key = keys::waits(tx.id, session, id, request);
    let place: Option<Place> = if request == 0 { None } else { tx.get(&place_key)? };
    let is_free = file.is_free(party, range);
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
            // Not an error, which would put the request back into the queue.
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

/// The place behind all requests that wait; `ENOLCK` if there are too many.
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
        // Numbers only grow: there are no more behind this one than they say.
        count < most && count + (last - row_keys::last_u64(key)) >= most
    })?;
    if count >= most { Err(Errno::ENOLCK.into()) } else { Ok(last + 1) }
}

/// Unlocks a range of a file, as far as the owner has it locked.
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

/// Ends locks, and requests that wait for some, of a session that is over: at most `max` of them. How many there were.
pub(crate) fn end_session(tx: &mut Tx<'_, '_>, session: SessionId, max: usize) -> Outcome<usize> {
    let mut used = 0;
    for class in OF_SESSION {
        used += end_some(tx, &keys::of_session(tx.id, class, session), max - used)?;
    }
    Ok(used)
}

/// Ends requests that wait: the process that has sent them is gone, and those that still matter come again.
pub(crate) fn end_waits(tx: &mut Tx<'_, '_>, session: SessionId) -> Outcome<()> {
    for class in [class::WAITS, class::GRANTED] {
        end_some(tx, &keys::of_session(tx.id, class, session), usize::MAX)?;
    }
    Ok(())
}

/// Ends what a session has locked of an inode that its kernel does not know any more.
pub(crate) fn forget(tx: &mut Tx<'_, '_>, session: SessionId, ino: Ino) -> Outcome<()> {
    end_some(tx, &keys::owned_of_file(tx.id, session, ino), usize::MAX).map(|_| ())
}

/// Ends what the first `max` rows of a session under this prefix stand for. How many there were.
fn end_some(tx: &mut Tx<'_, '_>, prefix: &[u8], max: usize) -> Outcome<usize> {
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
