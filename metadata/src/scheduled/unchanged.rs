//! Tells whether the last backup is still current, without reading any rows.

use std::path::Path;
use std::time::{Duration, SystemTime};

use types::Nanos;

use super::leader;
use crate::partitions::source::{Need, Unread};
use crate::{Head, Replica};

/// Even an idle cluster gets a new backup after this time, so that none depends on one old file.
const CURRENT_FOR: Duration = Duration::from_secs(86_400);

/// The last entry that each partition had applied at some time.
pub(crate) struct Positions {
    main: u64,
    /// For the partitions from 1 on.
    others: Vec<u64>,
}

impl Positions {
    /// Take them before the rows are frozen. A change in between then only causes one more backup. Those of the partitions from 1
    /// on are `at_least` these.
    pub(crate) async fn of(replica: &Replica, at_least: &[u64]) -> Result<Positions, Unread> {
        let mut others = Vec::new();
        for source in super::others(replica).collect::<Vec<_>>() {
            let index = at_least.get(others.len()).copied().unwrap_or(0);
            others.push(source.last_change(Need { index, ..Need::LED }).await?.index.max(index));
        }
        Ok(Positions { main: replica.visible(), others })
    }

    /// What the replicas that are frozen must have, which need not be those that were asked.
    pub(super) fn needs(&self) -> Vec<Need> {
        self.others.iter().copied().map(Need::index).collect()
    }

    /// Whether it is certain that no row that a restore needs has changed since.
    pub(crate) async fn are_current(&self, replica: &Replica) -> bool {
        let sources: Vec<_> = super::others(replica).collect();
        if sources.len() != self.others.len() || replica.last_change() > self.main {
            return false;
        }
        for (source, index) in sources.iter().zip(&self.others) {
            let last = source.last_change(Need { index: *index, ..Need::LED }).await;
            if !last.is_ok_and(|last| last.value <= *index) {
                return false;
            }
        }
        true
    }
}

/// The length and the modification time of a file. They show that something has damaged a backup, without reading it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp(u64, SystemTime);

impl Stamp {
    /// Blocks.
    pub(super) fn of(file: &Path) -> Option<Stamp> {
        let found = file.metadata().ok()?;
        Some(Stamp(found.len(), found.modified().ok()?))
    }
}

/// The last backup that this process has written.
pub(super) struct Written {
    pub(super) head: Head,
    pub(super) positions: Positions,
    pub(super) stamp: Option<Stamp>,
}

impl Written {
    /// Whether a new backup would be no better. It would be if this one has lost its protection, or the data kept for it.
    pub(super) async fn is_current(&self, replica: &Replica, now: Nanos) -> bool {
        let is_protected = || {
            let records = leader::records(replica);
            records.iter().any(|record| record.taken == self.head.taken() && record.fault.is_none())
        };
        Duration::from_nanos(now.0.abs_diff(self.head.made.0)) < CURRENT_FOR
            && self.positions.are_current(replica).await
            && (!leader::has_protection(replica) || is_protected())
    }
}

#[cfg(test)]
mod tests {
    use super::Stamp;

    #[test]
    fn a_cut_file_has_another_stamp_even_with_its_old_time() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(200).expect("written");
        let whole = Stamp::of(file.path()).expect("a stamp");
        assert!(Stamp::of(file.path()) == Some(whole));
        file.as_file().set_len(100).and_then(|()| file.as_file().set_modified(whole.1)).expect("cut");
        assert!(Stamp::of(file.path()) != Some(whole));
    }
}
