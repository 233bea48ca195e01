//! Counts the index entries that listings have returned, for each disk of this process.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::layout::DiskId;

static LISTED: Mutex<BTreeMap<DiskId, u64>> = Mutex::new(BTreeMap::new());

/// The number of fragments that listings of a disk have returned since this process started.
pub fn fragments_listed(disk: DiskId) -> u64 {
    LISTED.lock().get(&disk).copied().unwrap_or(0)
}

pub(crate) fn count(disk: DiskId, fragments: usize) {
    *LISTED.lock().entry(disk).or_default() += fragments as u64;
}
