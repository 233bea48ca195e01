//! Project rows (`U`): the limits and the usage of directory quotas.

use types::Ino;

use crate::query::{QuotaInfo, QuotaState};
use crate::wire::wire_struct;

/// The project label of inodes that are under no directory quota. It is also the parent of the outermost quotas.
pub(crate) const NONE: Ino = Ino(0);

/// The value that means "no limit".
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// A directory quota, keyed by the directory's inode number. The inodes that count toward it carry that number as their
/// label.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Project {
    /// The label of the enclosing quota. Everything that counts toward this quota counts toward that one too.
    pub(crate) outer: Ino,
    pub(crate) limit_bytes: u64,
    pub(crate) limit_inodes: u64,
    /// The allocated bytes of all inodes in this project and in the projects nested in it.
    pub(crate) bytes: u64,
    /// The number of inodes in this project and in the projects nested in it, including unlinked ones.
    pub(crate) inodes: u64,
    pub(crate) state: QuotaState,
    /// Whether this project's directories may contain files that count toward an enclosing quota instead, because they
    /// have or had a hard link there.
    pub(crate) has_strays: bool,
}
wire_struct!(Project { outer, limit_bytes, limit_inodes, bytes, inodes, state, has_strays });

/// The bytes and inodes that an inode or a whole project uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Use {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

impl Project {
    pub(crate) fn info(&self, dir: Ino) -> QuotaInfo {
        QuotaInfo {
            dir,
            outer: self.outer,
            limit_bytes: self.limit_bytes,
            limit_inodes: self.limit_inodes,
            used_bytes: self.bytes,
            inodes: self.inodes,
            state: self.state,
        }
    }

    pub(crate) fn used(&self) -> Use {
        Use { bytes: self.bytes, inodes: self.inodes }
    }

    /// Adds to the usage. It saturates, because a wrong count is for fsck to report and must not stop the replica.
    pub(crate) fn add(&mut self, used: Use) {
        self.bytes = self.bytes.saturating_add(used.bytes);
        self.inodes = self.inodes.saturating_add(used.inodes);
    }

    pub(crate) fn sub(&mut self, used: Use) {
        self.bytes = self.bytes.saturating_sub(used.bytes);
        self.inodes = self.inodes.saturating_sub(used.inodes);
    }
}

/// A directory that the quota walk has yet to finish (`G` class 6, keyed by directory). Its entries may still have the
/// old project label.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unvisited {
    /// The walk has processed the entries up to this cookie.
    pub(crate) cursor: u64,
}
wire_struct!(Unvisited { cursor });
