//! Directory entries (`D`), back-pointers (`P`), extended attributes (`X`) and symlink targets (`Y`).

use alloc::vec::Vec;
use types::Ino;

use crate::query::FileKind;
use crate::wire::wire_struct;

/// A directory entry (`D`), keyed by directory and readdir cookie.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Dentry {
    pub(crate) ino: Ino,
    pub(crate) kind: FileKind,
    pub(crate) name: Vec<u8>,
}
wire_struct!(Dentry { ino, kind, name });

/// An extended attribute (`X`), keyed by inode and attribute name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Xattr {
    pub(crate) value: Vec<u8>,
}
wire_struct!(Xattr { value });

/// The target of a symbolic link (`Y`), keyed by inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) path: Vec<u8>,
}
wire_struct!(Target { path });
