//! Erases the data directory and the scheduled backups that a replica has left on its former node.

use std::fs;
use std::path::Path;

use anyhow::Context;
use daemon::data_dir::{DataDir, Found, inspect};
use types::Nanos;
use uuid::Uuid;

use crate::folder::Folder;
use crate::scheduled::directory::backups_in;

/// Erases a replica's data directory, unless it belongs to another cluster, has a disk file, or is needed to abandon a restore.
/// Returns whether nothing is left.
///
/// # Errors
/// It is in use, or cannot be read or removed. What is left can be erased by another call.
pub fn erase_replica(cluster: Uuid, data: &Path) -> anyhow::Result<bool> {
    if matches!(inspect(data)?, Found::Blank) {
        return Ok(true);
    }
    let dir = DataDir::open(data)?;
    let has_disk = fs::read_dir(dir.disks()).is_ok_and(|mut entries| entries.next().is_some());
    if dir.identity().cluster != cluster || has_disk || Folder::of(data).superseded().exists() {
        return Ok(false);
    }
    dir.erase().map(|()| true)
}

/// Deletes the cluster's scheduled backups that were made before a time. As in the schedule, those with a later log entry than
/// `max_entry` stay, because they belong to a history that was lost or rolled back.
///
/// # Errors
/// The directory cannot be read or changed.
pub fn erase_backups(cluster: Uuid, dir: &Path, made_before: Nanos, max_entry: u64) -> anyhow::Result<()> {
    for (head, path) in backups_in(dir, cluster.as_bytes(), made_before)? {
        if head.position.index <= max_entry {
            fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use daemon::data_dir::DataDir;
    use uuid::Uuid;

    use super::erase_replica;

    #[test]
    fn only_an_unused_directory_of_this_history_is_erased() {
        let tmp = tempfile::tempdir().unwrap();
        let data = tmp.path().join("metadata");
        let dir = DataDir::create(&data, 1).unwrap();
        let cluster = dir.identity().cluster;
        for name in ["meta", "disks"] {
            fs::create_dir(data.join(name)).unwrap();
        }
        assert!(erase_replica(cluster, &data).is_err(), "it is in use");
        drop(dir);
        assert!(!erase_replica(Uuid::nil(), &data).unwrap());
        for name in ["meta/superseded", "disks/0"] {
            fs::write(data.join(name), "").unwrap();
            assert!(!erase_replica(cluster, &data).unwrap(), "{name}");
            fs::remove_file(data.join(name)).unwrap();
        }
        for _ in 0..2 {
            assert!(erase_replica(cluster, &data).unwrap() && !data.exists());
        }
    }
}
