//! The record of the last backup in a data directory, from which the status document takes the backup's age.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use types::Nanos;

use crate::Head;

/// What is left in the data directory about the last backup, for `status`.
const NOTE: &str = "last-backup.json";

/// The last backup that was made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastBackup {
    /// When it was made, or last found to be current, in seconds since 1970.
    pub made: i64,
    /// The last entry of the log that is in it.
    pub entry: u64,
    /// Where it was put.
    pub file: PathBuf,
}

/// The last backup that was made of a data directory, as far as it is known.
pub fn read(data: &Path) -> Option<LastBackup> {
    serde_json::from_slice(&fs::read(data.join(NOTE)).ok()?).ok()
}

/// Leaves a note of the backup. It is for people, so it need not be durable; it is old or new.
pub fn write(data: &Path, head: &Head, file: &Path) -> anyhow::Result<()> {
    let note = LastBackup {
        made: head.made.0 / 1_000_000_000,
        entry: head.position.index,
        file: file.to_path_buf(),
    };
    store(data, &note)
}

/// As [`write`], with a finished note.
pub fn store(data: &Path, note: &LastBackup) -> anyhow::Result<()> {
    let (path, new) = (data.join(NOTE), data.join(format!("{NOTE}.new")));
    let text = serde_json::to_vec(note).context("cannot encode the backup record")?;
    let noted = fs::write(&new, text).and_then(|()| fs::rename(&new, &path));
    noted.with_context(|| format!("cannot record the backup in {}", path.display()))
}

/// Seconds from the backup to `now`.
pub fn age(note: &LastBackup, now: Nanos) -> u64 {
    u64::try_from(now.0 / 1_000_000_000 - note.made).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use metadata_backup::Position;
    use types::Nanos;

    use super::{LastBackup, age, read, write};
    use crate::Head;

    fn head() -> Head {
        Head {
            cluster: [1; 16],
            position: Position { term: 1, index: 9 },
            made: Nanos(7_000_000_000),
            level: 0,
        }
    }

    #[test]
    fn the_note_tells_of_the_last_backup() {
        let tmp = tempfile::tempdir().expect("a folder");
        assert_eq!(read(tmp.path()), None);
        write(tmp.path(), &head(), "/far/away".as_ref()).expect("noted");
        let found = read(tmp.path()).expect("it is there");
        assert_eq!(found, LastBackup { made: 7, entry: 9, file: "/far/away".into() });
        assert_eq!(age(&found, Nanos(67_500_000_000)), 60);
        assert_eq!(age(&found, Nanos(0)), 0, "a clock that was set back");
        fs::write(tmp.path().join("last-backup.json"), "{").expect("written");
        assert_eq!(read(tmp.path()), None);
    }
}
