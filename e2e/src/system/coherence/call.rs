//! The calls of a coherence test. They name paths and descriptors only, so that any part of a sequence can be run again.

use std::fmt::{self, Display, Formatter};

use super::lock::{Level, Scope};

/// The names in each directory: so few that calls meet.
pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The extended attributes that files and directories get.
pub const ATTRIBUTES: [&str; 2] = ["user.one", "user.two"];

/// Descriptors that a client keeps open.
pub const SLOTS: usize = 3;

/// Places in [`NAMES`], from the test's folder down. Without any it is that folder.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Route(pub Vec<u8>);

impl Display for Route {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(|name| NAMES[usize::from(*name)]).collect();
        f.write_str(if names.is_empty() { "." } else { "" })?;
        f.write_str(&names.join("/"))
    }
}

/// What a call is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum On {
    /// What has this name; a symbolic link is not followed where the call does not always do so.
    Path(Route),
    /// What the client has open.
    Slot(u8),
}

impl Display for On {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            On::Path(route) => route.fmt(f),
            On::Slot(slot) => write!(f, "slot {slot}"),
        }
    }
}

/// How renameat2(2) treats the new name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// What is there is replaced.
    Replace,
    /// `RENAME_NOREPLACE`.
    NoReplace,
    /// `RENAME_EXCHANGE`.
    Exchange,
}

/// What is looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Aspect {
    /// lstat(2) or fstat(2).
    Attributes,
    /// Bytes, names, or the target of a symbolic link.
    Content,
    /// Extended attributes with their values.
    Xattrs,
}

/// A range of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// Its first byte.
    pub at: u64,
    /// How many bytes.
    pub len: u64,
}

/// One call of a client, or a few that belong together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// open(2) for reading and writing.
    Open { path: Route, slot: u8, create: bool, exclusive: bool, truncate: bool },
    /// open(2) with `O_DIRECTORY`.
    OpenDir { path: Route, slot: u8 },
    /// open(2) with `O_TMPFILE`.
    Nameless { dir: Route, slot: u8 },
    /// close(2).
    Close { slot: u8 },
    /// mkdir(2).
    MakeDir { path: Route },
    /// symlink(2), to what is never there.
    Symlink { path: Route },
    /// linkat(2).
    Link { from: On, to: Route },
    /// renameat2(2).
    Rename { from: Route, to: Route, mode: Mode },
    /// unlink(2).
    Unlink { path: Route },
    /// rmdir(2).
    RemoveDir { path: Route },
    /// chmod(2).
    Chmod { on: On, mode: u32 },
    /// pwrite(2) of bytes that depend on `salt`.
    Write { on: On, span: Span, salt: u64 },
    /// write(2) with `O_APPEND`.
    Append { on: On, len: u64, salt: u64 },
    /// ftruncate(2).
    Truncate { on: On, size: u64 },
    /// fallocate(2) with `PUNCH_HOLE`.
    Punch { on: On, span: Span },
    /// fallocate(2) without a flag.
    Allocate { on: On, span: Span },
    /// copy_file_range(2) until there is no more.
    Copy { from: Route, span: Span, to: Route, to_at: u64 },
    /// setxattr(2).
    SetXattr { on: On, name: u8, len: u64, salt: u64 },
    /// removexattr(2).
    RemoveXattr { on: On, name: u8 },
    /// flock(2) or fcntl(2), without waiting.
    Lock { slot: u8, scope: Scope, level: Level },
    /// Changes nothing.
    Look { on: On, aspect: Aspect },
}

impl Call {
    /// The paths in it.
    pub fn routes(&self) -> Vec<&Route> {
        match self {
            Call::Open { path, .. }
            | Call::OpenDir { path, .. }
            | Call::Nameless { dir: path, .. }
            | Call::MakeDir { path }
            | Call::Symlink { path }
            | Call::Unlink { path }
            | Call::RemoveDir { path } => vec![path],
            Call::Rename { from, to, .. } | Call::Copy { from, to, .. } => vec![from, to],
            Call::Link { from, to } => match from {
                On::Path(from) => vec![from, to],
                On::Slot(_) => vec![to],
            },
            Call::Close { .. } | Call::Lock { .. } => Vec::new(),
            Call::Chmod { on, .. }
            | Call::Write { on, .. }
            | Call::Append { on, .. }
            | Call::Truncate { on, .. }
            | Call::Punch { on, .. }
            | Call::Allocate { on, .. }
            | Call::SetXattr { on, .. }
            | Call::RemoveXattr { on, .. }
            | Call::Look { on, .. } => match on {
                On::Path(path) => vec![path],
                On::Slot(_) => Vec::new(),
            },
        }
    }

    /// The descriptor in it.
    pub fn slot(&self) -> Option<u8> {
        match self {
            Call::Open { slot, .. } | Call::OpenDir { slot, .. } | Call::Nameless { slot, .. } => Some(*slot),
            Call::Link { from: On::Slot(slot), .. }
            | Call::Chmod { on: On::Slot(slot), .. }
            | Call::Write { on: On::Slot(slot), .. }
            | Call::Append { on: On::Slot(slot), .. }
            | Call::Truncate { on: On::Slot(slot), .. }
            | Call::Punch { on: On::Slot(slot), .. }
            | Call::Allocate { on: On::Slot(slot), .. }
            | Call::SetXattr { on: On::Slot(slot), .. }
            | Call::RemoveXattr { on: On::Slot(slot), .. }
            | Call::Lock { slot, .. }
            | Call::Look { on: On::Slot(slot), .. } => Some(*slot),
            _ => None,
        }
    }
}

impl Display for Call {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Call::Open { path, slot, create, exclusive, truncate } => {
                write!(f, "open {path} as slot {slot}")?;
                let flags = [(create, " O_CREAT"), (exclusive, " O_EXCL"), (truncate, " O_TRUNC")];
                flags.iter().filter(|(is_set, _)| **is_set).try_for_each(|(_, flag)| f.write_str(flag))
            }
            Call::OpenDir { path, slot } => write!(f, "open {path} as slot {slot} O_DIRECTORY"),
            Call::Nameless { dir, slot } => write!(f, "open {dir} as slot {slot} O_TMPFILE"),
            Call::Close { slot } => write!(f, "close slot {slot}"),
            Call::MakeDir { path } => write!(f, "mkdir {path}"),
            Call::Symlink { path } => write!(f, "symlink {path}"),
            Call::Link { from, to } => write!(f, "link {from} {to}"),
            Call::Rename { from, to, mode } => write!(f, "rename {from} {to} {mode:?}"),
            Call::Unlink { path } => write!(f, "unlink {path}"),
            Call::RemoveDir { path } => write!(f, "rmdir {path}"),
            Call::Chmod { on, mode } => write!(f, "chmod {on} {mode:o}"),
            Call::Write { on, span, .. } => write!(f, "write {on} {span}"),
            Call::Append { on, len, .. } => write!(f, "append {on} {len}"),
            Call::Truncate { on, size } => write!(f, "truncate {on} {size}"),
            Call::Punch { on, span } => write!(f, "punch {on} {span}"),
            Call::Allocate { on, span } => write!(f, "allocate {on} {span}"),
            Call::Copy { from, span, to, to_at } => write!(f, "copy {from} {span} to {to} {to_at}"),
            Call::SetXattr { on, name, len, .. } => write!(f, "setxattr {on} {name} {len}"),
            Call::RemoveXattr { on, name } => write!(f, "removexattr {on} {name}"),
            Call::Lock { slot, scope, level } => write!(f, "lock slot {slot} {scope:?} {level:?}"),
            Call::Look { on, aspect } => write!(f, "look {on} {aspect:?}"),
        }
    }
}

impl Display for Span {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.at, self.len)
    }
}
