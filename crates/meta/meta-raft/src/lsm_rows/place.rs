//! The pointer file that selects the current generation of the row store. A received snapshot is stored next to the
//! rows that it replaces, and the pointer is then switched atomically (docs/FORMATS/raft-log.md).

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use checksum::crc32c;

use super::RowsOpenError;

const MAGIC: &[u8; 4] = b"HFRG";

const BYTES: usize = 16;

/// The directories of all generations of one row store. Exactly one generation is current.
#[derive(Clone, Debug)]
pub(super) struct Generations {
    /// The directory of generation 0. Later generations append `.N` to this name.
    base: PathBuf,
}

impl Generations {
    pub(super) fn new(base: &Path) -> Generations {
        Generations { base: base.to_path_buf() }
    }

    fn named(&self, suffix: &str) -> PathBuf {
        let mut name = self.base.clone().into_os_string();
        name.push(suffix);
        name.into()
    }

    fn pointer(&self) -> PathBuf {
        self.named(".current")
    }

    /// The directory of a generation.
    pub(super) fn folder(&self, generation: u64) -> PathBuf {
        match generation {
            0 => self.base.clone(),
            number => self.named(&format!(".{number}")),
        }
    }

    /// Reads the number of the current generation, which is 0 if there is no pointer file.
    pub(super) fn current(&self) -> Result<u64, RowsOpenError> {
        let path = self.pointer();
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            Err(source) => return Err(RowsOpenError::Io { path, source }),
        };
        let number = || {
            let bytes: &[u8; BYTES] = bytes.as_slice().try_into().ok()?;
            let sum = u32::from_le_bytes(std::array::from_fn(|i| bytes[4 + i]));
            let is_whole = bytes.starts_with(MAGIC) && sum == crc32c(&bytes[8..]);
            is_whole.then(|| u64::from_le_bytes(std::array::from_fn(|i| bytes[8 + i])))
        };
        let detail = || "the pointer file is invalid or has a bad checksum".to_owned();
        number().ok_or_else(|| RowsOpenError::Damaged { path, detail: detail() })
    }

    /// Makes `generation` current. Durable on return. A crash during the call leaves either this or the previous
    /// generation current.
    pub(super) fn switch(&self, generation: u64) -> io::Result<()> {
        let number = generation.to_le_bytes();
        let bytes = [&MAGIC[..], &crc32c(&number).to_le_bytes(), &number].concat();
        let new = self.named(".current.new");
        let mut file = File::create(&new)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&new, self.pointer())?;
        self.sync_names()
    }

    /// Syncs the parent directory, which makes the names of all generations durable.
    pub(super) fn sync_names(&self) -> io::Result<()> {
        match self.base.parent() {
            Some(parent) => File::open(parent)?.sync_all(),
            None => Ok(()),
        }
    }

    /// Creates a file beside the generations that has no name, so that no crash can leave it behind.
    pub(super) fn unnamed_file(&self) -> io::Result<File> {
        tempfile::tempfile_in(self.base.parent().unwrap_or(&self.base))
    }

    /// Deletes the directories of all generations except `current`.
    pub(super) fn tidy(&self, current: u64) -> io::Result<()> {
        let (Some(parent), Some(name)) = (self.base.parent(), self.base.file_name()) else { return Ok(()) };
        let name = name.to_string_lossy();
        for entry in fs::read_dir(parent)? {
            let entry = entry?;
            let found = entry.file_name();
            let found = found.to_string_lossy();
            let number = match found.strip_prefix(name.as_ref()) {
                Some("") => Some(0),
                Some(rest) => rest.strip_prefix('.').and_then(|number| number.parse().ok()),
                None => None,
            };
            if number.is_some_and(|number: u64| number != current) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Returns the directory of the current generation of the row store at `base`.
pub fn rows_folder(base: &Path) -> Result<PathBuf, RowsOpenError> {
    let place = Generations::new(base);
    place.current().map(|generation| place.folder(generation))
}
