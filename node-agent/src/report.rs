//! The entries of this node's disks in the status document.

use status::{DiskReport, DiskState};
use uuid::Uuid;

use crate::{Disk, NodeAgent};

impl NodeAgent {
    /// One entry for each open disk. Its state is `Ok`, `Failed`, or `Away` if it hangs: only the metadata service knows more.
    pub fn disk_reports(&self) -> Vec<DiskReport> {
        self.disks().iter().map(report).collect()
    }
}

fn report(disk: &Disk) -> DiskReport {
    let status = disk.status();
    let hung = status.failed && !disk.store().is_poisoned();
    DiskReport {
        uuid: Uuid::from_bytes(disk.store().disk().0),
        node: None,
        path: status.path,
        device: None,
        class: None,
        state: match status.failed {
            true if hung => DiskState::Away,
            true => DiskState::Failed,
            false => DiskState::Ok,
        },
        hung,
        data_bytes: status.bytes,
        free_bytes: status.free,
        withheld_bytes: status.withheld,
        ceded_bytes: 0,
        fragments: status.fragments,
        checkpoints: status.checkpoints,
    }
}
