//! What gateways need beyond the commands of a mount: kinds of sessions, and the conditional replacement of a file.

use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, Feature, Ino, SessionId, VolumeId};

use crate::command::{Cred, Reply};
use crate::query::Query;
use crate::row::session::Session;
use crate::row::volume::Volume;
use crate::rows::RowsError;
use crate::tx::{Fail, Outcome, Tx};
use crate::wire::{wire_enum, wire_struct};
use crate::{keys, names, remove, row};

/// The incarnation of every gateway process. It never changes, so a start closes no sessions, and it marks a session as a
/// gateway's from the moment that it opens.
pub const GATEWAY_INCARNATION: u64 = u64::MAX;

/// The purpose of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionKind {
    /// A mount.
    Mount,
    /// The file operations of a gateway process that may run beside other replicas of the same gateway.
    Replica,
    /// The file operations of a gateway that has one active process. Its successor fences this session.
    Primary,
    /// The file locks of a gateway that has one active process. Its successor inherits this session.
    Locks,
}

/// The precondition of a [`Publish`]: what the name must currently refer to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expect {
    /// The name may be absent, or refer to anything but a directory.
    Anything,
    /// The name must not exist.
    Absent,
    /// The name must refer to this file, unchanged.
    Version {
        /// The file.
        ino: Ino,
        /// Its change counter.
        change: u64,
    },
}

/// Links an unlinked file under a name, and atomically replaces any file that has that name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Publish {
    /// The file.
    pub ino: Ino,
    /// The directory.
    pub parent: Ino,
    /// The name.
    pub name: Vec<u8>,
    /// The condition. If it fails, the reply is `EEXIST`, or `ENOENT` if the name does not exist.
    pub expect: Expect,
    /// The caller's credentials, which are checked if the directory is sticky.
    pub cred: Cred,
}

wire_enum!(SessionKind { 0 => Mount, 1 => Replica, 2 => Primary, 3 => Locks });
wire_enum!(Expect { 0 => Anything, 1 => Absent, 2 => Version { ino, change } });
wire_struct!(Publish { ino, parent, name, expect, cred });

pub(crate) fn set_kind(tx: &mut Tx<'_, '_>, session: SessionId, kind: SessionKind) -> Outcome<Reply> {
    let key = keys::session(tx.id, session);
    let row: Session = tx.get(&key)?.ok_or(Fail::Fenced)?;
    if !row.is_shared || [row.kind(), kind].contains(&SessionKind::Mount) || !tx.has(Feature::Gateways)? {
        return Err(Errno::EINVAL.into());
    }
    tx.put(key, &Session { kind: Some(kind), ..row });
    Ok(Reply::Done)
}

pub(crate) fn publish(tx: &mut Tx<'_, '_>, session: SessionId, publish: &Publish) -> Outcome<Reply> {
    let Publish { ino, parent, ref name, expect, cred } = *publish;
    names::check(name)?;
    tx.dir(parent)?;
    if tx.inode(ino)?.nlink > 0 || !tx.has(Feature::Gateways)? {
        return Err(Errno::EINVAL.into());
    }
    let other = match names::search(tx.over, tx.id, &tx.volume, parent, name)?.found {
        None if matches!(expect, Expect::Version { .. }) => return Err(Errno::ENOENT.into()),
        None => None,
        Some((_, old)) => {
            let version = Expect::Version { ino: old.ino, change: tx.inode(old.ino)?.change };
            if expect != Expect::Anything && expect != version {
                return Err(Errno::EEXIST.into());
            }
            remove::unlink(tx, parent, name, Some(session), cred)?;
            Some(tx.inode(old.ino)?.attr(old.ino))
        }
    };
    names::link(tx, ino, parent, name)?;
    Ok(Reply::Renamed { moved: tx.inode(ino)?.attr(ino), other })
}

/// The query for the row that [`volume_secret`] reads.
pub fn row_of_secret(volume: VolumeId) -> Query {
    Query::RowsAt { keys: vec![keys::volume(volume)] }
}

/// Random bytes that never change, and that only the sessions of a volume and of its clones can read.
///
/// # Errors
/// The row is missing or damaged.
pub fn volume_secret(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<[u8; 16], RowsError> {
    let (key, value) = rows.first().ok_or_else(|| RowsError("the volume has no row".into()))?;
    Ok(row::parse::<Volume>(key, value)?.hash_key)
}
