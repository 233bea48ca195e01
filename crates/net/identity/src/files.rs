//! Files that hold keys and certificates: read with a bound, replaced as wholes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Why a file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot {doing} {}: {why}", .path.display())]
pub struct FileError {
    doing: &'static str,
    path: PathBuf,
    #[source]
    why: io::Error,
}

/// Reads a PEM file, which an administrator may have supplied.
pub(crate) fn read(path: &Path) -> Result<String, FileError> {
    user_file::read_pem(path).map_err(|why| FileError { doing: "read", path: path.to_owned(), why })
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

#[cfg(test)]
mod tests {
    #[test]
    fn a_ca_may_be_saved_in_any_way() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = crate::Authority::new(uuid::Uuid::from_u128(7)).expect("a CA");
        let ways = test_support::saved::ways;
        for ((way, certificate), (_, key)) in ways(ca.certificate()).into_iter().zip(ways(&ca.key())) {
            std::fs::write(dir.path().join("ca.crt"), certificate).expect("write");
            std::fs::write(dir.path().join("ca.key"), key).expect("write");
            assert_eq!(
                crate::Authority::load(dir.path()).expect(way).certificate(),
                ca.certificate(),
                "{way}"
            );
        }
    }
}
