//! The file `meta/server.json` of a server outside set 0, which has no rows of partition 0 to read these facts from.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use daemon::data_dir::sync_dir;
use serde::{Deserialize, Serialize};

use super::table::Table;
use crate::folder::Folder;

const VERSION: u32 = 1;

/// What the main leader last told the server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stored {
    /// The generation of partition 0 that its replicas belong to.
    pub(crate) generation: u32,
    /// Its own address.
    pub(crate) address: String,
    pub(crate) table: Table,
    /// The voters of partition 0.
    pub(crate) first_set: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    server: T,
}

impl Stored {
    pub(crate) fn path(data: &Path) -> PathBuf {
        Folder::of(data).path.join("server.json")
    }

    /// Reads the file of a data directory.
    pub(crate) fn read(data: &Path) -> anyhow::Result<Stored> {
        let path = Stored::path(data);
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let damaged =
            || format!("{} is damaged; start this server with an empty data directory", path.display());
        let Versioned::<serde_json::Value> { version, server } =
            serde_json::from_slice(&bytes).with_context(damaged)?;
        ensure!(
            version <= VERSION,
            "{} has format version {version}, but this release supports only up to {VERSION}; upgrade Holdfast",
            path.display()
        );
        serde_json::from_value(server).with_context(damaged)
    }

    /// Replaces the file, durably. Blocks.
    pub(crate) fn write(&self, data: &Path) -> anyhow::Result<()> {
        let (folder, path) = (Folder::of(data).path, Stored::path(data));
        let (new, bytes) =
            (path.with_extension("new"), serde_json::to_vec(&Versioned { version: VERSION, server: self })?);
        let write = || {
            fs::create_dir_all(&folder)?;
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            fs::rename(&new, &path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
        sync_dir(&folder)?;
        sync_dir(data)
    }
}

#[cfg(test)]
mod tests {
    use super::Stored;

    #[test]
    fn the_documented_file_is_read_and_a_damaged_or_newer_one_is_refused() {
        let data = tempfile::tempdir().unwrap();
        let stored = Stored { generation: 4, address: "d:7".into(), ..Stored::default() };
        stored.write(data.path()).unwrap();
        assert_eq!(Stored::read(data.path()).unwrap(), stored);
        let read = |text: &str| {
            std::fs::write(Stored::path(data.path()), text).unwrap();
            Stored::read(data.path()).map_err(|error| error.to_string())
        };
        let documented =
            r#"{"version":1,"server":{"generation":4,"address":"d:7","table":{},"first_set":[]}}"#;
        assert_eq!(read(documented), Ok(stored));
        assert!(read(&documented.replace("generation", "generatiom")).unwrap_err().contains("is damaged"));
        assert!(read(r#"{"version":2,"server":7}"#).unwrap_err().contains("upgrade Holdfast"));
    }
}
