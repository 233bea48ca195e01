//! Validation of a tree's manifest, which the tree itself does not check when it is opened.

use std::io;
use std::path::{Path, PathBuf};

use crate::rows::SyncError;

/// The name of the file that points to the current manifest.
const CURRENT: &str = "current";

/// An error in creating or opening the row store.
#[derive(Debug, thiserror::Error)]
pub enum RowsOpenError {
    /// The filesystem failed.
    #[error("{path}: {source}")]
    Io {
        /// The affected file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The stored data is corrupt.
    #[error("the metadata store in {path} is damaged: {detail}")]
    Damaged {
        /// The affected file or directory.
        path: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// The rows belong to another log.
    #[error("the metadata store in {path} belongs to a different log")]
    Foreign {
        /// The store's directory.
        path: PathBuf,
    },
    /// The first sync failed.
    #[error("cannot sync the new metadata store: {source}")]
    FirstSync {
        /// The sync error.
        source: SyncError,
    },
}

impl RowsOpenError {
    pub(super) fn of(path: &Path, error: lsm_tree::Error) -> RowsOpenError {
        let path = path.to_path_buf();
        match error {
            lsm_tree::Error::Io(source) => RowsOpenError::Io { path, source },
            error => RowsOpenError::Damaged { path, detail: error.to_string() },
        }
    }
}

/// Compares the manifest with its checksum, and returns its number. `current` is `u64 number | u128 xxh3-128 of file v<number> | u8 0`.
///
/// lsm-tree would treat a directory without `current` as a new, empty tree. A store's directory is put to use only
/// when it is complete, so a missing file means damage.
pub(super) fn manifest(path: &Path) -> Result<u64, RowsOpenError> {
    let read = |name: &str| {
        let file = path.join(name);
        std::fs::read(&file).map_err(|source| RowsOpenError::Io { path: file, source })
    };
    let current = read(CURRENT)?;
    let damaged =
        |name: &str, detail: &str| RowsOpenError::Damaged { path: path.join(name), detail: detail.into() };
    let current: [u8; 25] =
        current.try_into().map_err(|_| damaged(CURRENT, "the pointer file is not 25 bytes long"))?;
    let number = u64::from_le_bytes(std::array::from_fn(|i| current[i]));
    let sum = u128::from_le_bytes(std::array::from_fn(|i| current[8 + i]));
    if current[24] != 0 {
        return Err(damaged(CURRENT, "unknown checksum type"));
    }
    let name = format!("v{number}");
    if xxhash_rust::xxh3::xxh3_128(&read(&name)?) != sum {
        return Err(damaged(&name, "checksum mismatch"));
    }
    Ok(number)
}
