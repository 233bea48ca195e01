//! Who asks, and for which kind of access.

use std::ops::BitOr;

use namespace::{Attr, Cred};
use vfs::Ctx;

/// The user on whose behalf an operation runs. User 0 has every capability, so a server squashes root first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The user.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// See [`Caller::for_request`]; 0 for none.
    pub request: u64,
}

impl Caller {
    /// The superuser.
    pub const ROOT: Caller = Caller::new(0, 0, Vec::new());

    /// A caller without a request key.
    pub const fn new(uid: u32, gid: u32, groups: Vec<u32>) -> Caller {
        Caller { uid, gid, groups, request: 0 }
    }

    /// Adds a key that is the same when the client resends its request. A change of names that the previous process has run
    /// shortly before its end then succeeds without running again. Repeats within one process are the server's concern.
    pub fn for_request(self, key: u64) -> Caller {
        Caller { request: key, ..self }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.uid == 0
    }

    pub(crate) fn is_in(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }

    /// Whether the caller has the rights of an inode's owner.
    pub(crate) fn owns(&self, attr: &Attr) -> bool {
        self.is_root() || self.uid == attr.uid
    }

    pub(crate) fn ctx(&self) -> Ctx {
        Ctx { cred: Cred { uid: self.uid, gid: self.gid }, pid: 0, unique: 0, resent: false }
    }
}

/// A set of permissions, with the bits of one class of a mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Access(pub(crate) u16);

impl Access {
    /// The empty set.
    pub const NONE: Access = Access(0);
    /// Reading a file, or listing a directory.
    pub const READ: Access = Access(4);
    /// Changing a file or a directory.
    pub const WRITE: Access = Access(2);
    /// Running a file, or searching a directory.
    pub const EXECUTE: Access = Access(1);

    /// Whether this set has all of `other`.
    pub fn contains(self, other: Access) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitOr for Access {
    type Output = Access;

    fn bitor(self, other: Access) -> Access {
        Access(self.0 | other.0)
    }
}
