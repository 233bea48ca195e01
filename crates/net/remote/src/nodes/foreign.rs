//! Keeps out the disks that have data of other metadata.
//!
//! If metadata without volumes meets such a disk, the fault is probably its own: it has started in an empty directory. It then takes
//! no empty disk either, and makes mounts wait, whose sessions it would otherwise end.

use std::sync::OnceLock;
use std::time::Instant;

use parking_lot::Mutex;
use placement::DriverError;
use store::DiskId;

use super::{Nodes, SILENT};
use crate::agent_status::DiskCounters;
use crate::remote_store::Said;

/// What the leader knows of such disks.
#[derive(Default)]
pub(super) struct ForeignDisks {
    /// When one was last reported.
    reported: Mutex<Option<Instant>>,
    /// When all agents that are running will have reported.
    expected_until: OnceLock<Instant>,
}

impl Nodes {
    /// Makes mounts wait until metadata without disks has heard the agents that are running.
    pub fn expect_agents(&self) {
        self.foreign.expected_until.get_or_init(|| Instant::now() + SILENT);
    }

    /// Whether this metadata may have taken the place of the one that the mounts know.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_early = self.foreign.expected_until.get().is_some_and(|until| Instant::now() < *until);
        let was_reported = self.foreign.reported.lock().is_some();
        self.is_disputed() || ((is_early || was_reported) && !self.driver.has_disks())
    }

    fn is_disputed(&self) -> bool {
        let reported = *self.foreign.reported.lock();
        reported.is_some_and(|at| at.elapsed() < SILENT) && !self.driver.has_volumes()
    }

    /// Takes the disks that must not be used out of a heartbeat. Returns the reasons.
    pub(super) fn remove_foreign(
        &self,
        disks: &mut Vec<(DiskId, Said)>,
        counters: &[DiskCounters],
    ) -> Vec<String> {
        let new: Vec<_> = disks.extract_if(.., |(disk, _)| self.driver.has_never_used(*disk)).collect();
        let (mut reasons, mut empty) = (Vec::new(), Vec::new());
        for (disk, said) in new {
            let counted = counters.iter().find(|counters| counters.disk == disk.0);
            match counted.map(|counters| counters.fragments > 0 || counters.has_metadata_copy) {
                Some(true) => {
                    *self.foreign.reported.lock() = Some(Instant::now());
                    reasons.push(DriverError::Foreign(disk).to_string());
                }
                Some(false) if !said.failed => empty.push((disk, said)),
                // A later heartbeat may tell whether it is empty.
                _ => {}
            }
        }
        if self.is_disputed() {
            reasons.extend(empty.iter().map(|(disk, _)| {
                format!("disk {disk} waits, because other disks have data that this metadata has not written")
            }));
        } else {
            disks.append(&mut empty);
        }
        reasons
    }
}
