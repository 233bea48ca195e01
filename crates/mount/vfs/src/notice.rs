//! Cache invalidations that a filesystem sends to the kernel on its own initiative.

use std::ops::Range;

use types::Ino;

/// A notification about something that the kernel may have cached. Inodes are named by their node IDs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// Invalidates the inode's attributes. Never waits for a request.
    Attributes(Ino),
    /// Invalidates the attributes, and writes back and drops the file's pages in this range. Waits for reads
    /// that are filling those pages.
    Pages(Ino, Range<u64>),
    /// Invalidates a name in a directory. Waits for requests that have the directory locked.
    Name(Ino, Vec<u8>),
    /// The file has at least this size. Waits for a read that is filling its last page.
    Size(Ino, u64),
}
