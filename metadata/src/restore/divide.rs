//! The last step in restoring a cluster with several sets of servers: its rows are divided among its partitions again.
//!
//! A volume can never leave partition 0, so a restore into that partition alone would leave the other sets without work.

use std::fs;

use namespace::{Command, PlacementChange, Rows, RowsError};
use types::{ByteSize, VolumeId};
use xxhash_rust::xxh3::Xxh3;

use super::{NewReplica, RestoreError, Restored, failed};
use crate::backup::headroom::bytes_below;
use crate::backup::{END, FIRST};
use crate::folder::{Folder, Options};
use crate::offline::Offline;
use crate::partitions::{Table, local, table};

/// Where the partitions are written, below [`Restored::path`]. It is laid out as a data directory.
const DIVIDED: &str = "divided";

/// What the undivided metadata is called until it is deleted.
const UNDIVIDED: &str = "undivided";

impl Restored {
    /// The command after which all volumes stay in one partition, on one set of servers. `None` if they do so anyway.
    pub fn forget_sets(&self) -> Option<Command> {
        let forget = PlacementChange::PutRecord { key: table::RECORD.into(), value: None };
        self.has_sets.then_some(Command::Placement(forget))
    }

    /// If the cluster had several sets of servers, gives each volume its former partition, and verifies that no row has
    /// changed. Returns the number of partitions, all of which are in this directory. [`Command::Restored`] must have been
    /// applied, and the service must be closed.
    ///
    /// # Errors
    /// [`RestoreError::NoRoom`] before anything is written. After an error, the restore must begin again.
    pub fn divide(&self, options: &Options) -> Result<u8, RestoreError> {
        if !self.has_sets {
            return Ok(1);
        }
        let whole = Offline::open(&self.path)?;
        let table = Table::read(&whole)?.filter(|table| table.count > 1);
        let (Some(Table { first, count, .. }), Some(position)) = (table, whole.report().last) else {
            return Ok(1);
        };
        self.check_room(options, count)?;

        let divided = self.path.join(DIVIDED);
        for own in 0..count {
            let path = if own == 0 { divided.clone() } else { local::directory(&divided, own) };
            fs::create_dir_all(&path).map_err(failed(&path))?;
            let mut replica = NewReplica::create(&path, options)?;
            namespace::extract_partition(&whole, VolumeId(first), count, own, &mut replica)?;
            replica.finish(Vec::new(), position)?;
        }
        if digest(&Offline::open(&divided)?)? != digest(&whole)? {
            return Err(RestoreError::Divided);
        }
        drop(whole);

        let (folder, undivided) = (Folder::of(&self.path).path, self.path.join(UNDIVIDED));
        fs::rename(&folder, &undivided).map_err(failed(&folder))?;
        fs::rename(Folder::of(&divided).path, &folder).map_err(failed(&folder))?;
        fs::remove_dir_all(&undivided).map_err(failed(&undivided))?;
        Ok(count)
    }

    /// The margin lets the new rows be compacted, and keeps the service writable.
    fn check_room(&self, options: &Options, count: u8) -> Result<(), RestoreError> {
        let rows = bytes_below(&Folder::of(&self.path).rows_now()?);
        let needed = rows + rows / 4 + u64::from(count) * options.created_bytes().0 + options.read_only_below;
        let free = options.free.free(&self.data).map_err(failed(&self.data))?;
        if free < needed {
            let (path, free, needed) = (self.data.clone(), ByteSize(free), ByteSize(needed));
            return Err(RestoreError::NoRoom { path, count, free, needed });
        }
        Ok(())
    }
}

/// A hash of all keys and values.
fn digest(rows: &dyn Rows) -> Result<u128, RowsError> {
    let mut hash = Xxh3::new();
    rows.scan(&FIRST, &END, false, &mut |key, value| {
        for bytes in [key, value] {
            hash.update(&(bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        }
        true
    })?;
    Ok(hash.digest128())
}
