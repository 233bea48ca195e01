//! The keys of lock rows. Some are ordered by file, and others by session, so that a closed session's locks can be
//! found.

use alloc::vec::Vec;
use core::fmt;
use types::{Ino, SessionId, VolumeId};

use crate::keys::{KeyReader, kind, with};
use crate::lock::{LockKind, LockOwner};

/// Classes of lock rows: the byte that follows the kind in their keys.
pub(crate) mod class {
    /// By file: the ranges that an owner has locked.
    pub(crate) const HELD: u8 = 1;
    /// By file: a queued request.
    pub(crate) const QUEUE: u8 = 2;
    /// By session: an owner that has locks.
    pub(crate) const OWNED: u8 = 3;
    /// By session: a queued request.
    pub(crate) const WAITS: u8 = 4;
    /// By session: a queued request that was granted, but whose mount has not collected the result yet.
    pub(crate) const GRANTED: u8 = 5;
    /// By file: the ranges that an owner had locked when its session was fenced.
    pub(crate) const COURTESY: u8 = 6;
    /// One row: the fenced sessions that may have had lock leases.
    pub(crate) const WATCHES: u8 = 7;
    /// By session: a range that others have locked on one of those files since its fence.
    pub(crate) const WATCHED: u8 = 8;
}

/// The classes of lock rows that are keyed by session.
pub(crate) const OF_SESSION: [u8; 3] = [class::OWNED, class::WAITS, class::GRANTED];

/// The prefix of all lock rows of a class.
pub(crate) fn of_class(volume: VolumeId, class: u8) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class]])
}

/// Whether a key or key prefix belongs to lock rows of this class.
pub(crate) fn is_of_class(key: &[u8], class: u8) -> bool {
    let Some((_, kind::LOCK, mut rest)) = KeyReader::open(key) else { return false };
    rest.byte() == Some(class)
}

/// The prefix of one file's rows for one kind of lock, in the class `HELD`, `QUEUE` or `COURTESY`.
pub(crate) fn of_file(volume: VolumeId, class: u8, ino: Ino, of: LockKind) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class], &ino.0.to_be_bytes(), &[of as u8]])
}

/// The same for both kinds of locks.
pub(crate) fn of_inode(volume: VolumeId, class: u8, ino: Ino) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class], &ino.0.to_be_bytes()])
}

pub(crate) fn held(volume: VolumeId, ino: Ino, session: SessionId, owner: LockOwner) -> Vec<u8> {
    of_owner(volume, class::HELD, ino, session, owner)
}

pub(crate) fn courtesy(volume: VolumeId, ino: Ino, session: SessionId, owner: LockOwner) -> Vec<u8> {
    of_owner(volume, class::COURTESY, ino, session, owner)
}

fn of_owner(volume: VolumeId, class: u8, ino: Ino, session: SessionId, owner: LockOwner) -> Vec<u8> {
    let mut key = of_file(volume, class, ino, owner.kind);
    key.extend_from_slice(&session.0.to_be_bytes());
    key.extend_from_slice(&owner.id.to_be_bytes());
    key
}

pub(crate) fn queued(volume: VolumeId, ino: Ino, of: LockKind, number: u64) -> Vec<u8> {
    let mut key = of_file(volume, class::QUEUE, ino, of);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// The prefix of a session's rows of a class.
pub(crate) fn of_session(volume: VolumeId, class: u8, session: SessionId) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class], &session.0.to_be_bytes()])
}

/// The prefix of a session's `OWNED` rows for one file.
pub(crate) fn owned_of_file(volume: VolumeId, session: SessionId, ino: Ino) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class::OWNED], &session.0.to_be_bytes(), &ino.0.to_be_bytes()])
}

pub(crate) fn owned(volume: VolumeId, session: SessionId, ino: Ino, owner: LockOwner) -> Vec<u8> {
    let mut key = owned_of_file(volume, session, ino);
    key.push(owner.kind as u8);
    key.extend_from_slice(&owner.id.to_be_bytes());
    key
}

/// The prefix of an owner's queued requests, for both kinds of locks.
pub(crate) fn waits_of(volume: VolumeId, session: SessionId, id: u64) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class::WAITS], &session.0.to_be_bytes(), &id.to_be_bytes()])
}

pub(crate) fn waits(volume: VolumeId, session: SessionId, id: u64, request: u64) -> Vec<u8> {
    let mut key = waits_of(volume, session, id);
    key.extend_from_slice(&request.to_be_bytes());
    key
}

pub(crate) fn granted(volume: VolumeId, session: SessionId, request: u64) -> Vec<u8> {
    let mut key = of_session(volume, class::GRANTED, session);
    key.extend_from_slice(&request.to_be_bytes());
    key
}

pub(crate) fn watches(volume: VolumeId) -> Vec<u8> {
    of_class(volume, class::WATCHES)
}

/// The prefix of the ranges that a watch has recorded for one file.
pub(crate) fn watched_of_inode(volume: VolumeId, fenced: SessionId, ino: Ino) -> Vec<u8> {
    with(volume, kind::LOCK, &[&[class::WATCHED], &fenced.0.to_be_bytes(), &ino.0.to_be_bytes()])
}

/// The prefix of one set of disjoint ranges in a watch.
pub(crate) fn watched(
    volume: VolumeId,
    fenced: SessionId,
    ino: Ino,
    of: LockKind,
    exclusive: bool,
    level: u8,
) -> Vec<u8> {
    let mut key = watched_of_inode(volume, fenced, ino);
    key.extend_from_slice(&[of as u8, u8::from(exclusive), level]);
    key
}

/// The parsed key of a lock row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LockKey {
    Held { ino: Ino, session: SessionId, owner: LockOwner },
    Queued { ino: Ino, kind: LockKind, number: u64 },
    Owned { session: SessionId, ino: Ino, owner: LockOwner },
    Waits { session: SessionId, id: u64, request: u64 },
    Granted { session: SessionId, request: u64 },
    Courtesy { ino: Ino, session: SessionId, owner: LockOwner },
    Watches,
    Watched { session: SessionId, ino: Ino, kind: LockKind, exclusive: bool, level: u8, last: u64 },
}

impl LockKey {
    /// Parses a key. `None` if it is not the key of a lock row.
    pub(crate) fn of(key: &[u8]) -> Option<LockKey> {
        let (_, kind::LOCK, mut rest) = KeyReader::open(key)? else { return None };
        let key = LockKey::read(&mut rest)?;
        rest.at_end().then_some(key)
    }

    fn read(rest: &mut KeyReader<'_>) -> Option<LockKey> {
        let class = rest.byte()?;
        if class == class::WATCHES {
            return Some(LockKey::Watches);
        }
        let first = rest.u64()?;
        let (ino, session) = (Ino(first), SessionId(first));
        Some(match class {
            class::HELD => {
                let (kind, session) = (kind_of(rest.byte()?)?, SessionId(rest.u64()?));
                LockKey::Held { ino, session, owner: LockOwner { kind, id: rest.u64()? } }
            }
            class::COURTESY => {
                let (kind, session) = (kind_of(rest.byte()?)?, SessionId(rest.u64()?));
                LockKey::Courtesy { ino, session, owner: LockOwner { kind, id: rest.u64()? } }
            }
            class::QUEUE => LockKey::Queued { ino, kind: kind_of(rest.byte()?)?, number: rest.u64()? },
            class::OWNED => {
                let (ino, kind) = (Ino(rest.u64()?), kind_of(rest.byte()?)?);
                LockKey::Owned { session, ino, owner: LockOwner { kind, id: rest.u64()? } }
            }
            class::WAITS => LockKey::Waits { session, id: rest.u64()?, request: rest.u64()? },
            class::GRANTED => LockKey::Granted { session, request: rest.u64()? },
            class::WATCHED => {
                let (ino, kind) = (Ino(rest.u64()?), kind_of(rest.byte()?)?);
                let (exclusive, level) = (rest.byte()? != 0, rest.byte()?);
                LockKey::Watched { session, ino, kind, exclusive, level, last: rest.u64()? }
            }
            _ => return None,
        })
    }
}

impl fmt::Display for LockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockKey::Held { ino, session, owner: LockOwner { kind, id } } => {
                write!(f, "lock ino {ino} {kind:?} session {session} owner {id:x}")
            }
            LockKey::Courtesy { ino, session, owner: LockOwner { kind, id } } => {
                write!(f, "courtesy lock ino {ino} {kind:?} session {session} owner {id:x}")
            }
            LockKey::Watches => write!(f, "lock watches"),
            LockKey::Watched { session, ino, kind, exclusive, level, last } => {
                let mode = if *exclusive { "exclusive" } else { "shared" };
                write!(
                    f,
                    "lock watch of session {session} ino {ino} {kind:?} {mode} level {level} to byte {last}"
                )
            }
            LockKey::Queued { ino, kind, number } => {
                write!(f, "lock queue ino {ino} {kind:?} number {number}")
            }
            LockKey::Owned { session, ino, owner: LockOwner { kind, id } } => {
                write!(f, "lock of session {session} ino {ino} {kind:?} owner {id:x}")
            }
            LockKey::Waits { session, id, request } => {
                write!(f, "lock wait of session {session} owner {id:x} request {request}")
            }
            LockKey::Granted { session, request } => {
                write!(f, "lock granted to session {session} request {request}")
            }
        }
    }
}

fn kind_of(byte: u8) -> Option<LockKind> {
    [LockKind::Record, LockKind::Flock].into_iter().find(|kind| *kind as u8 == byte)
}
