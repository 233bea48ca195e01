//! Replies of operations: the trait that a channel implements.

use std::sync::Arc;

use namespace::{Attr, DirEntry, FileKind};
use types::Errno;
use vfs::{Abandonment, Listed, Op, Outcome};

use crate::server::Server;

/// A reply that waits for its outcome. Sending it answers what the figures count: bytes moved, or the error told.
pub(crate) trait Answer: Send + 'static {
    /// The operation does not end at once. May be told twice.
    fn waits(&mut self) {}

    /// For a read that waits: what ends it if its caller goes away.
    fn abandonment(&self) -> Option<Arc<Abandonment>> {
        None
    }

    /// Tells the kernel that it worked; an outcome of the wrong kind is a bug of the filesystem and told as `EIO`.
    fn succeed(self, outcome: Outcome) -> Result<u64, Errno>;

    /// Tells the kernel that it failed.
    fn fail(self, error: Errno);
}

/// Logs an outcome that does not answer its operation. Only its kind: outcomes hold people's data.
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
        Outcome::Entries(_) => "Entries",
        Outcome::StatFs(_) => "StatFs",
        Outcome::Names(_) => "Names",
        Outcome::Lock(_) => "Lock",
    };
    tracing::error!(outcome = kind, "an operation returned the wrong type of result");
    Errno::EIO
}

/// FORGET has no reply.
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

/// Gives back the references of entries that the kernel was not told of.
pub(crate) fn forget(server: &Arc<Server>, untold: &[Listed]) {
    let untold = untold.iter().map(|listed| &listed.entry);
    for entry in untold.filter(|entry| !is_dot(entry) && entry.attr.is_some()) {
        server.run(crate::server::internal(), Op::UndoLookup { ino: entry.ino }, NoReply);
    }
}

fn is_dot(entry: &DirEntry) -> bool {
    matches!(entry.name.as_slice(), b"." | b"..")
}

/// What stands for the attributes of `.` and `..`: the kernel takes only number and type of these, and no reference.
pub(crate) fn placeholder(entry: &DirEntry) -> Option<Attr> {
    is_dot(entry).then(|| Attr::blank(entry.ino, FileKind::Directory))
}
