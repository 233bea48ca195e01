//! Records the feature level in the log's header, so that a release that does not support it refuses the folder.
//!
//! Every command reads the header before the rows, and every release rejects a header version that it does not know.

use std::sync::{Arc, Weak};

use device::FileDisk;
use meta_raft::LsmRows;
use namespace::{FEATURE_LEVEL, RowsError};
use parking_lot::Mutex;

use super::{Folder, Header, OpenError};

impl Folder {
    /// From now on the header in `disk` has each feature level, durably, before `rows` have it. They never get a level that this
    /// release does not support.
    pub(crate) fn guard_level(&self, disk: &Arc<FileDisk>, rows: &LsmRows) -> Result<(), OpenError> {
        let header = Mutex::new(Header::read(disk, &self.log())?);
        // The rows may outlive the log, and must not keep its file locked.
        let (disk, path) = (Arc::downgrade(disk), self.log());
        let guard = move |level: u32| {
            if level > FEATURE_LEVEL {
                return Err(RowsError(format!(
                    "the metadata is at feature level {level}, but this release supports only up to \
                     {FEATURE_LEVEL}; upgrade Holdfast"
                )));
            }
            let mut header = header.lock();
            if level > header.level {
                let raised = Header { level, ..*header };
                write(raised, &disk).map_err(|why| {
                    RowsError(format!("cannot record feature level {level} in {}: {why}", path.display()))
                })?;
                *header = raised;
            }
            Ok(())
        };
        rows.guard_level(Box::new(guard)).map_err(OpenError::Guard)
    }
}

/// Writes on a thread of its own, because the caller may be a task of an executor, and executors do not nest.
fn write(header: Header, disk: &Weak<FileDisk>) -> Result<(), String> {
    let disk = disk.upgrade().ok_or("the log is closed")?;
    let writing = std::thread::Builder::new().name("log-header".into()).spawn(move || header.write(&disk));
    let written = writing.map_err(|error| error.to_string())?.join().map_err(|_| "a thread panicked")?;
    written.map_err(|error| error.to_string())
}
