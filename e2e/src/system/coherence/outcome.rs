//! What a call came to, or should have come to.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use rustix::io::Errno;

/// What something is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Nothing that the test makes.
    Other,
}

/// What a call came to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It was done.
    Done,
    /// It failed.
    Failed(Errno),
    /// So many bytes were copied.
    Copied(u64),
    /// Attributes. Links and size are 0 of a directory.
    Attributes { kind: Kind, mode: u32, links: u32, size: u64 },
    /// A file's content, or a symbolic link's target.
    Bytes(Vec<u8>),
    /// A directory's names.
    Names(BTreeMap<String, Kind>),
    /// Extended attributes.
    Xattrs(BTreeMap<String, Vec<u8>>),
}

/// What only the filesystem knows of an inode: it has to be the same on every client, and to move with each change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The inode's number.
    pub ino: u64,
    /// Seconds and nanoseconds of the last change.
    pub ctime: (i64, i64),
    /// The same of data.
    pub mtime: (i64, i64),
}

impl Display for Outcome {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Failed(errno) => write!(f, "{errno} ({})", errno.raw_os_error()),
            Outcome::Bytes(bytes) => write!(f, "{} bytes", bytes.len()),
            Outcome::Xattrs(values) => {
                values.iter().try_for_each(|(name, value)| write!(f, "{name} of {} bytes, ", value.len()))?;
                write!(f, "{} attributes", values.len())
            }
            other => write!(f, "{other:?}"),
        }
    }
}

/// How an outcome differs from the one that it should be.
pub fn difference(found: &Outcome, expected: &Outcome) -> Option<String> {
    if found == expected {
        return None;
    }
    let place = match (found, expected) {
        (Outcome::Bytes(found), Outcome::Bytes(expected)) => {
            let at = found.iter().zip(expected).position(|(one, other)| one != other);
            at.map(|at| format!(", other bytes from {at} on ({} for {})", found[at], expected[at]))
        }
        _ => None,
    };
    Some(format!("came to {found}, and should to {expected}{}", place.unwrap_or_default()))
}
