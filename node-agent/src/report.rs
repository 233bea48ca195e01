//! The entries of this node's disks in the status document.

use status::{DiskReport, DiskState};
use uuid::Uuid;

use crate::{Disk, NodeAgent};

impl NodeAgent {
    /// One entry for each open disk. Its state is `Ok` or `Failed`: only the metadata service knows more.
    pub fn disk_reports(&self) -> Vec<DiskReport> {
        self.disks().iter().map(report).collect()
    }
}

fn report(disk: &Disk) -> DiskReport {
    let status = disk.status();
    DiskReport {
        uuid: Uuid::from_bytes(disk.store().disk().0),
        node: None,
        path: status.path,
        device: None,
        class: None,
        state: if status.failed { DiskState::Failed } else { DiskState::Ok },
        data_bytes: status.bytes,
        free_bytes: status.free,
        withheld_bytes: status.withheld,
        fragments: status.fragments,
        checkpoints: status.checkpoints,
    }
}
