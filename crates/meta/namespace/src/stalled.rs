//! Stalled files: files whose buffered writes a live mount cannot store, although it has returned their leases.

use types::{BLOCK, Dseq, FILE_SIZE_MAX, Grant, Ino, Nanos};

use crate::attrs::without_set_id;
use crate::query::Attr;
use crate::wire::wire_struct;

/// A mount's mark on a stalled file. It describes the buffered writes, so that others can show the file's attributes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Mark {
    /// The file.
    pub ino: Ino,
    /// `None` if the unstored data is only in the pages of a mapping.
    pub writes: Option<BufferedWrites>,
}

/// A mark of another mount, as the leader lists it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FoundMark {
    /// The mark. If its mount was lost before it could set one, the writes are `None`.
    pub mark: Mark,
    /// When its session was closed, if it has been.
    pub lost_at: Option<Nanos>,
}

/// What the commit of a file's buffered writes will do to its attributes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct BufferedWrites {
    /// The write grant of the newest write.
    pub grant: Grant,
    /// The sequence number of the newest write.
    pub last: Dseq,
    /// The highest end offset of any write.
    pub end: u64,
    /// The total length of the writes.
    pub bytes: u64,
    /// When the newest write was accepted.
    pub time: Nanos,
    /// The mtime was set after that write, and stays.
    pub keeps_mtime: bool,
    /// The commit clears the set-ID bits.
    pub kill_priv: bool,
}

wire_struct!(Mark { ino, writes });
wire_struct!(FoundMark { mark, lost_at });
wire_struct!(BufferedWrites { grant, last, end, bytes, time, keeps_mtime, kill_priv });

impl BufferedWrites {
    /// Whether a file with these attributes still lacks some of the writes. After a newer grant, that cannot be told.
    pub fn are_missing_from(&self, attr: &Attr) -> bool {
        self.grant == attr.grant && self.last > attr.applied
    }

    /// Changes the file's attributes as the commit will, unless they include it already. The allocated bytes are an estimate.
    pub fn foresee_commit(&self, attr: &mut Attr) {
        if !self.are_missing_from(attr) {
            return;
        }
        attr.size = attr.size.max(self.end.min(FILE_SIZE_MAX));
        let allocated = attr.allocated.saturating_add(self.bytes).min(attr.size);
        attr.allocated = allocated.div_ceil(BLOCK).saturating_mul(BLOCK).max(attr.allocated);
        attr.ctime = attr.ctime.max(self.time);
        if !self.keeps_mtime {
            attr.mtime = attr.mtime.max(self.time);
        }
        if self.kill_priv {
            attr.mode = without_set_id(attr.mode);
        }
    }
}

impl Attr {
    /// A number that differs after every change. Unlike the change counter, it also reflects writes that are still buffered.
    pub fn version(&self) -> u64 {
        self.change.wrapping_add_signed(self.ctime.0)
    }
}
