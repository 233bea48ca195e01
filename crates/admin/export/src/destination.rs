//! The directory of an export. The tables are written to unnamed files, and copied to their names when all are complete.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, tempfile_in};

use crate::tables::FILES;
use crate::{ExportError, VIEWS};

pub(crate) struct Destination {
    dir: PathBuf,
    /// `dir` if it exists, or else its parent. The system's temporary directory may be in memory.
    existing: PathBuf,
    tables: [File; FILES.len()],
}

impl Destination {
    /// Checks that an export can be written to `dir`.
    pub(crate) fn check(dir: &Path) -> Result<Destination, ExportError> {
        let dir = std::path::absolute(dir)?;
        let exists = |path: &Path| path.symlink_metadata().is_ok();
        let existing = dir.parent().filter(|_| !exists(&dir)).unwrap_or(&dir).to_owned();
        if !existing.is_dir() {
            return Err(ExportError::NoDirectory(existing));
        }
        if let Some(file) = FILES.iter().chain([&VIEWS]).map(|name| dir.join(name)).find(|file| exists(file))
        {
            return Err(ExportError::Exists(file));
        }
        let file = || tempfile_in(&existing);
        Ok(Destination { tables: [file()?, file()?, file()?, file()?], dir, existing })
    }

    /// An unnamed file on the same filesystem.
    pub(crate) fn temporary_file(&self) -> io::Result<File> {
        tempfile_in(&self.existing)
    }

    /// The unnamed files for the tables, in the order of [`FILES`].
    pub(crate) fn tables(&self) -> &[File; FILES.len()] {
        &self.tables
    }

    /// Gives the tables their names, and writes the views last. Only the owner may read them, since they list all files.
    pub(crate) fn publish(self) -> io::Result<()> {
        let is_new = self.dir != self.existing;
        if is_new {
            DirBuilder::new().mode(0o700).create(&self.dir)?;
        }
        let mut created = Vec::new();
        self.copy_all(&mut created).inspect_err(|_| {
            // The first error is the one to report.
            created.iter().for_each(|file| _ = fs::remove_file(file));
            if is_new {
                _ = fs::remove_dir(&self.dir);
            }
        })
    }

    fn copy_all(&self, created: &mut Vec<PathBuf>) -> io::Result<()> {
        for (name, mut table) in FILES.iter().zip(&self.tables) {
            table.rewind()?;
            created.push(self.copy(name, table)?);
        }
        created.push(self.copy(VIEWS, &include_bytes!("views.sql")[..])?);
        [&self.dir, &self.existing].iter().try_for_each(|dir| File::open(dir)?.sync_all())
    }

    fn copy(&self, name: &str, mut content: impl Read) -> io::Result<PathBuf> {
        let (mut file, path) = (NamedTempFile::new_in(&self.dir)?, self.dir.join(name));
        io::copy(&mut content, file.as_file_mut())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(&path)?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::{Destination, VIEWS, fs};

    #[test]
    fn a_failure_at_the_last_file_removes_the_others() {
        let dir = tempfile::tempdir().expect("a directory");
        let destination = Destination::check(dir.path()).expect("it is empty");
        fs::write(dir.path().join(VIEWS), "foreign").expect("a file");
        destination.publish().expect_err("the name is taken");
        assert_eq!(fs::read_dir(dir.path()).expect("a listing").count(), 1);
        assert_eq!(fs::read(dir.path().join(VIEWS)).expect("the file"), b"foreign");
    }
}
