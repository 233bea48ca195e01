//! Tells whether the last backup is still current, without reading any rows.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use types::Nanos;

use super::leader;
use crate::{Head, Replica};

/// Even an idle cluster gets a new backup after this time, so that none depends on one old file.
const CURRENT_FOR: Duration = Duration::from_secs(86_400);

/// The last entry that each partition of a replica had applied at some time, by partition.
pub(crate) struct Positions(Vec<u64>);

impl Positions {
    /// Take them before the rows are frozen. A change in between then only causes one more backup.
    pub(crate) fn of(replica: &Arc<Replica>) -> Positions {
        Positions(partitions(replica).map(|one| one.map_or(0, |one| one.visible())).collect())
    }

    /// Whether no row that a restore needs has changed since.
    pub(crate) fn are_current(&self, replica: &Arc<Replica>) -> bool {
        let mut before = self.0.iter();
        partitions(replica)
            .all(|one| one.zip(before.next()).is_some_and(|(one, before)| one.last_change() <= *before))
    }
}

fn partitions(replica: &Arc<Replica>) -> impl Iterator<Item = Option<Arc<Replica>>> {
    let others = 1..replica.partitions().map_or(1, |row| row.count);
    std::iter::once(Some(Arc::clone(replica))).chain(others.map(|number| replica.siblings().filled(number)))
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
    pub(super) fn is_current(&self, replica: &Arc<Replica>, now: Nanos) -> bool {
        let is_protected = || {
            let records = leader::records(replica);
            records.iter().any(|record| record.taken == self.head.taken() && record.fault.is_none())
        };
        Duration::from_nanos(now.0.abs_diff(self.head.made.0)) < CURRENT_FOR
            && self.positions.are_current(replica)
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
