//! Limits that the state machine enforces. Clients take them from here: data that they accept can then always be stored.

/// The most bytes of a file that are stored beside its inode row, and not in extents. They stand for the file's first block.
pub const INLINE_MAX: u64 = 4096;

/// The longest name in a directory, in bytes (`NAME_MAX`).
pub const NAME_MAX: usize = 255;

/// The longest target of a symbolic link, in bytes (`PATH_MAX` less its NUL).
pub const SYMLINK_MAX: usize = 4095;

/// The longest name of an extended attribute with its prefix, in bytes (`XATTR_NAME_MAX`).
pub const XATTR_NAME_MAX: usize = 255;

/// The longest value of an extended attribute, in bytes (`XATTR_SIZE_MAX`).
pub const XATTR_VALUE_MAX: usize = 65_536;

/// Names and values of all extended attributes of one inode, in bytes.
pub const XATTRS_MAX: u64 = 1 << 20;

/// Inodes that one command may unpin.
pub const UNPINNED_MAX: usize = 1_000;

const _: () = assert!(INLINE_MAX <= types::BLOCK, "inline bytes are accounted as one block");
const _: () = assert!((XATTR_NAME_MAX + XATTR_VALUE_MAX) as u64 <= XATTRS_MAX, "one attribute fits an inode");
