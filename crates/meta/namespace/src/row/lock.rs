//! `L`: advisory file locks, and requests that wait for one.

use alloc::vec::Vec;
use types::{Ino, SessionId};

use crate::lock::{Lock, LockKind, LockRange};
use crate::wire::wire_struct;

/// By inode, kind, session and owner: what the owner has locked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The process that asked last, 0 if it is not known.
    pub(crate) pid: u32,
    /// Ascending; ranges that touch differ in how they are locked.
    pub(crate) ranges: Vec<LockRange>,
}
wire_struct!(Held { pid, ranges });

/// By inode, kind and number: a request that waits, in the order of their arrival.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Waiting {
    pub(crate) session: SessionId,
    /// The kernel's number of the request.
    pub(crate) request: u64,
    pub(crate) lock: Lock,
}
wire_struct!(Waiting { session, request, lock });

/// By session, inode, kind and owner: there is a [`Held`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Owned {
    /// The open file by which the owner asked last.
    pub(crate) handle: u64,
}
wire_struct!(Owned { handle });

/// By session, owner and request: where the [`Waiting`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    pub(crate) ino: Ino,
    pub(crate) kind: LockKind,
    pub(crate) number: u64,
}
wire_struct!(Place { ino, kind, number });
