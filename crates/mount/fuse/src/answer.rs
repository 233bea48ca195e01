//! The trait through which the result of an operation is sent to the kernel.

use std::sync::Arc;

use namespace::{Attr, DirEntry, FileKind};
use types::Errno;
use vfs::{Abandonment, Listed, Op, Outcome};

use crate::server::Server;

/// The pending reply to one operation.
pub(crate) trait Answer: Send + 'static {
    /// Called when the operation cannot complete immediately. It may be called twice.
    fn waits(&mut self) {}

    /// For a waiting read: the signal that cancels it if its caller goes away.
    fn abandonment(&self) -> Option<Arc<Abandonment>> {
        None
    }

    /// Sends a successful outcome. Returns what the metrics record: the bytes transferred, or the error that was sent
    /// instead. An outcome of the wrong kind is a filesystem bug, and is sent as `EIO`.
    fn succeed(self, outcome: Outcome) -> Result<u64, Errno>;

    /// Sends an error reply.
    fn fail(self, error: Errno);
}

/// Logs an outcome whose kind does not match its operation, and returns `EIO`. Only the kind is logged, because
/// outcomes contain user data.
pub(crate) fn mismatch(outcome: &Outcome) -> Errno {
    let kind = match outcome {
        Outcome::Done => "Done",
        Outcome::Entry { .. } => "Entry",
        Outcome::NoEntry { .. } => "NoEntry",
        Outcome::Attr { .. } => "Attr",
        Outcome::Created { .. } => "Created",
        Outcome::Opened { .. } => "Opened",
        Outcome::Passthrough { .. } => "Passthrough",
        Outcome::Bytes(_) => "Bytes",
        Outcome::Chunks(_) => "Chunks",
        Outcome::Written(_) => "Written",
        Outcome::Offset(_) => "Offset",
        Outcome::Warmed(_) => "Warmed",
        Outcome::Entries(_) => "Entries",
        Outcome::StatFs(_) => "StatFs",
        Outcome::Names(_) => "Names",
        Outcome::Lock(_) => "Lock",
    };
    tracing::error!(outcome = kind, "an operation returned the wrong type of result");
    Errno::EIO
}

/// Discards the result of an operation that has no reply, such as FORGET.
pub(crate) struct NoReply;

impl Answer for NoReply {
    fn succeed(self, outcome: Outcome) -> Result<u64, Errno> {
        match outcome {
            Outcome::Done => Ok(0),
            other => Err(mismatch(&other)),
        }
    }

    fn fail(self, _error: Errno) {}
}

/// Releases the lookup references of directory entries that were never sent to the kernel.
pub(crate) fn forget(server: &Arc<Server>, untold: &[Listed]) {
    let untold = untold.iter().map(|listed| &listed.entry);
    for entry in untold.filter(|entry| !is_dot(entry) && entry.attr.is_some()) {
        server.run(crate::server::internal(), Op::UndoLookup { ino: entry.ino }, NoReply);
    }
}

fn is_dot(entry: &DirEntry) -> bool {
    matches!(entry.name.as_slice(), b"." | b"..")
}

/// Dummy attributes for `.` and `..`. The kernel uses only their inode number and type, and takes no lookup
/// reference.
pub(crate) fn placeholder(entry: &DirEntry) -> Option<Attr> {
    is_dot(entry).then(|| Attr::blank(entry.ino, FileKind::Directory))
}
