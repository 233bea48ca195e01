//! What a filesystem tells the kernel without being asked.

use std::ops::Range;

use types::Ino;

/// A notification about something that the kernel may have cached. Inodes are named by their node IDs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The inode's attributes must be asked for again. Waits for no request.
    Attributes(Ino),
    /// The same, and the file's pages in this range must be written back and dropped. Waits for the reads that are filling them.
    Pages(Ino, Range<u64>),
    /// This name in a directory must be looked up again. Waits for requests that have the directory locked.
    Name(Ino, Vec<u8>),
    /// The file has at least this size. Waits for a read that is filling its last page.
    Size(Ino, u64),
}
