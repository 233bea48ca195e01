//! Files that hold keys and certificates: read with a bound, replaced as wholes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// More than a hundred certificates.
const BYTES_MAX: u64 = 256 << 10;

/// Why a file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot {doing} {}: {why}", .path.display())]
pub struct FileError {
    doing: &'static str,
    path: PathBuf,
    #[source]
    why: io::Error,
}

/// Reads a file of at most 256 KiB.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let read = || {
        let mut bytes = Vec::new();
        File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(io::Error::other(format!("the file exceeds {BYTES_MAX} bytes")));
        }
        Ok(bytes)
    };
    read().map_err(|why| FileError { doing: "read", path: path.to_owned(), why })
}

/// Atomically replaces `dir/name` by `text`, durably: a reader sees the old file or the new one.
pub fn replace(dir: &Path, name: &str, text: &str, mode: u32) -> Result<(), FileError> {
    let path = dir.join(name);
    let new = dir.join(format!(".{name}.new"));
    let write = || {
        // One that a crash left behind has the mode it was made with.
        match fs::remove_file(&new) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(why),
            _ => {}
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|why| FileError { doing: "write", path: path.clone(), why })
}
