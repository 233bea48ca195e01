//! Why a pass has failed.

use std::io;

use rustix::io::Errno;
use types::ByteSize;

/// Why a pass has failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The source's data cannot fit. Nothing was copied.
    #[error("the new volume is too small: the files occupy {}, and it holds {}", ByteSize(*.needed), ByteSize(*.size))]
    TooSmall {
        /// The data of the source, in bytes.
        needed: u64,
        /// The size of the target, in bytes.
        size: u64,
    },
    /// The source's inodes cannot fit. Nothing was copied.
    #[error("the new volume is too small: there are {needed} files, and it holds {limit}")]
    TooManyFiles {
        /// The inodes of the source.
        needed: u64,
        /// The limit of the target.
        limit: u64,
    },
    /// The source's root has an entry with the name of the ledger.
    #[error("the old volume contains /.holdfast-migration, a name that the copy needs; rename or exclude it")]
    ReservedName,
    /// The source's root has a directory that the target would leave out of its listings.
    #[error(
        "the old volume contains the directory /.holdfast-s3, which Holdfast reserves for S3 uploads and does not list; rename or \
         exclude it"
    )]
    HiddenName,
    /// The source has at most directories, and the target has files. The wrong directory is probably mounted.
    #[error(
        "the old volume appears empty, although files were copied from it before; check that its disk is mounted"
    )]
    EmptySource,
    /// One entry could not be copied.
    #[error("cannot copy {path}: {cause}")]
    Entry {
        /// Its path for people: shortened, and not exact if it is not UTF-8.
        path: String,
        /// What went wrong.
        cause: EntryError,
    },
}

impl CopyError {
    pub(crate) fn at_root(cause: EntryError) -> CopyError {
        CopyError::Entry { path: "/".to_owned(), cause }
    }

    /// Whether a larger target would help.
    pub fn is_full(&self) -> bool {
        match self {
            CopyError::TooSmall { .. } | CopyError::TooManyFiles { .. } => true,
            CopyError::Entry { cause: EntryError::Target(cause), .. } => {
                matches!(Errno::from_io_error(cause), Some(Errno::NOSPC | Errno::DQUOT))
            }
            CopyError::Entry { .. }
            | CopyError::ReservedName
            | CopyError::HiddenName
            | CopyError::EmptySource => false,
        }
    }
}

/// Why one entry could not be copied.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    /// A call on the source failed.
    #[error("reading the old volume failed: {0}")]
    Source(io::Error),
    /// A call on the target failed.
    #[error("the new volume failed: {0}")]
    Target(io::Error),
    /// A call on a temporary file failed.
    #[error("a temporary file failed: {0}")]
    Scratch(io::Error),
    /// The target does not take an extended attribute.
    #[error("the new volume refuses the extended attribute {name}: {cause}")]
    Xattr {
        /// The attribute.
        name: String,
        /// The target's answer.
        cause: io::Error,
    },
    /// The target does not show what was written to it.
    #[error("verification failed: the copy differs in its {0}")]
    Differs(&'static str),
    /// The source changed while it was read. Only the last pass reports this.
    #[error("it changed during the last pass; stop whatever still writes to the old volume")]
    Changed,
}

impl EntryError {
    /// Classifies an error of the source. Some mean that the entry was removed, replaced or truncated since it was listed.
    pub(crate) fn source(cause: impl Into<io::Error>) -> EntryError {
        let cause = cause.into();
        let changes = [Errno::NOENT, Errno::NOTDIR, Errno::LOOP, Errno::STALE, Errno::NXIO, Errno::AGAIN];
        let is_change = cause.kind() == io::ErrorKind::UnexpectedEof
            || Errno::from_io_error(&cause).is_some_and(|errno| changes.contains(&errno));
        if is_change { EntryError::Changed } else { EntryError::Source(cause) }
    }

    /// Classifies the failure of a hard link in the target. The copy is pruned if the name that it was made for leaves the source.
    pub(crate) fn link(cause: io::Error) -> EntryError {
        let is_pruned = matches!(Errno::from_io_error(&cause), Some(Errno::NOENT | Errno::NOTDIR));
        if is_pruned { EntryError::Changed } else { EntryError::Target(cause) }
    }

    pub(crate) fn target(cause: impl Into<io::Error>) -> EntryError {
        EntryError::Target(cause.into())
    }
}
