//! Lock rows (`L`): advisory file locks, and queued lock requests.

use alloc::vec::Vec;
use types::{Ino, SessionId};

use crate::lease_scope::InoRanges;
use crate::lock::{Lock, LockKind, LockRange};
use crate::wire::wire_struct;

/// The ranges that one owner has locked on one file. Keyed by inode, lock kind, session and owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The process that made the owner's last lock request, or 0 if unknown.
    pub(crate) pid: u32,
    /// The locked ranges in ascending order. Adjacent ranges are merged unless one is shared and the other exclusive.
    pub(crate) ranges: Vec<LockRange>,
}
wire_struct!(Held { pid, ranges });

/// A queued lock request. Keyed by inode, lock kind and a number that gives the order of arrival.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Waiting {
    pub(crate) session: SessionId,
    /// The kernel's ID of the request.
    pub(crate) request: u64,
    pub(crate) lock: Lock,
}
wire_struct!(Waiting { session, request, lock });

/// The index entry through which a session finds one of its [`Held`] rows. Keyed by session, inode, lock kind and
/// owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Owned {
    /// The file handle of the owner's last lock request.
    pub(crate) handle: u64,
}
wire_struct!(Owned { handle });

/// The index entry through which a session finds one of its [`Waiting`] rows. Keyed by session, owner and request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    pub(crate) ino: Ino,
    pub(crate) kind: LockKind,
    pub(crate) number: u64,
}
wire_struct!(Place { ino, kind, number });

/// The files on which a fenced session may have had locks that it has not sent. One row lists all watches of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Watch {
    pub(crate) fenced: SessionId,
    /// The keys of the lock leases that the session may have had.
    pub(crate) leases: InoRanges,
}
wire_struct!(Watch { fenced, leases });

/// Bytes of a watched file that were all locked at some time since the fence. The key ends with the last of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Watched {
    pub(crate) start: u64,
}
wire_struct!(Watched { start });
