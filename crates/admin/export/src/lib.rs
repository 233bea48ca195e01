//! The metadata export: the rows of a backup become Parquet tables, with views for DuckDB.
//!
//! A clone inherits rows that lie far before its own, so one pass over the backup is not enough. An [`Export`] first
//! copies the rows that it needs to a temporary file, and then reads them as the metadata service would.
//!
//! | module | has |
//! |---|---|
//! | `spool` | sorted rows in a temporary file |
//! | `tables` | the columns of each table, and their values |
//! | `writer` | one Parquet file, written row by row |
//! | `destination` | the directory, in which the files appear only when all are complete |

mod destination;
mod spool;
mod tables;
mod writer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use namespace::{Inventory, RowsError};
use types::Nanos;

use crate::destination::Destination;
use crate::spool::Spool;

/// The name of the file with the views.
pub const VIEWS: &str = "views.sql";

/// Why an export failed. It has left no files.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// It would overwrite a file.
    #[error("{} already exists; remove the earlier export, or choose another directory", .0.display())]
    Exists(PathBuf),
    /// Neither the directory nor its parent is a directory.
    #[error("{} is not a directory; create it, or choose another location", .0.display())]
    NoDirectory(PathBuf),
    /// A selected volume is not in the rows.
    #[error("the metadata has no volume {0:?}; `holdfast volume list` shows the names")]
    NoVolume(String),
    /// A row is unreadable.
    #[error("cannot read the metadata")]
    Rows(#[from] RowsError),
    /// A file cannot be written.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A table cannot be written.
    #[error(transparent)]
    Parquet(#[from] parquet::errors::ParquetError),
}

/// What to export, and what the rows do not say.
#[derive(Debug)]
pub struct Options {
    /// The moment that the rows show.
    pub as_of: Nanos,
    /// The names of the volumes; empty for all.
    pub volumes: Vec<String>,
    /// The namespace and name of each volume's claim, by the volume's name.
    pub claims: BTreeMap<String, (String, String)>,
}

/// The number of rows in the main tables.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// Volumes.
    pub volumes: u64,
    /// Inodes, including the root of each volume.
    pub inodes: u64,
    /// Directory entries.
    pub names: u64,
}

/// An export that is receiving rows. Its temporary files have no names, so even a killed process leaves none.
pub struct Export {
    destination: Destination,
    spool: Spool,
}

impl Export {
    /// Begins an export to `dir`, which must contain no export. It need not exist, but its parent must.
    pub fn begin(dir: &Path) -> Result<Export, ExportError> {
        let destination = Destination::check(dir)?;
        Ok(Export { spool: Spool::new(destination.temporary_file()?), destination })
    }

    /// Adds a row of the metadata. Keys must ascend.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), ExportError> {
        if Inventory::needs(key) {
            self.spool.push(key, value)?;
        }
        Ok(())
    }

    /// Writes the files, which are durable on return. `progress` gets the rows written and an estimate of their total.
    pub fn finish(
        self,
        options: &Options,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Summary, ExportError> {
        let rows = self.spool.finish()?;
        let mut volumes = Inventory::all(&rows)?;
        let is_named = |one: &Inventory<'_>, name: &String| one.volume.name == name.as_bytes();
        if let Some(name) = options.volumes.iter().find(|name| !volumes.iter().any(|one| is_named(one, name)))
        {
            return Err(ExportError::NoVolume(name.clone()));
        }
        volumes.retain(|one| {
            options.volumes.is_empty() || options.volumes.iter().any(|name| is_named(one, name))
        });
        let summary = tables::write(&volumes, options, self.destination.tables(), progress)?;
        self.destination.publish()?;
        Ok(summary)
    }
}
