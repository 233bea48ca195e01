//! Limits that the state machine enforces. Clients use the same constants, so that data that they accept can always be
//! stored.

/// The most bytes of a file that are stored inline, in a row instead of an extent. They replace the file's first block.
pub const INLINE_MAX: u64 = 4096;

/// The longest name in a directory, in bytes (`NAME_MAX`).
pub const NAME_MAX: usize = 255;

/// The longest target of a symbolic link, in bytes (`PATH_MAX` less its NUL).
pub const SYMLINK_MAX: usize = 4095;

/// The longest name of an extended attribute with its prefix, in bytes (`XATTR_NAME_MAX`).
pub const XATTR_NAME_MAX: usize = 255;

/// The longest value of an extended attribute, in bytes (`XATTR_SIZE_MAX`).
pub const XATTR_VALUE_MAX: usize = 65_536;

/// The limit on the total bytes of the names and values of one inode's extended attributes.
pub const XATTRS_MAX: u64 = 1 << 20;

/// The most extended attributes that programs can give an inode on a volume that encrypts them, and that two-way replication
/// sends. It carries all of them in one message, and [`XATTRS_MAX`] does not count what encryption adds to each. Linux cannot list
/// many more.
pub const XATTR_COUNT_MAX: usize = 8_192;

/// The most inodes that one command may unpin.
pub const UNPINNED_MAX: usize = 1_000;

/// A bound on the files that an exclusive mount has created, but not committed. Their inode numbers are skipped if the mount
/// is lost, because a program may have kept a file handle with one of them.
pub const UNCOMMITTED_INODES_MAX: u64 = 1 << 16;

const _: () = assert!(INLINE_MAX <= types::BLOCK, "inline bytes are accounted as one block");
const _: () = assert!((XATTR_NAME_MAX + XATTR_VALUE_MAX) as u64 <= XATTRS_MAX, "one attribute fits an inode");
