//! Reports the fragment IDs and epochs on a disk, so that a metadata restore does not issue them again.

use types::{Epoch, FragmentId};

use crate::index::Entry;
use crate::metadata_copy::METADATA_COPY;
use crate::store::Store;

impl Store {
    /// Visits every fragment of file data, in no particular order. Fragments that are put or deleted concurrently may be
    /// missed or included.
    pub fn each_fragment(&self, each: &mut dyn FnMut(&FragmentId, &Entry)) {
        for (id, entry) in self.shared.index.entries() {
            if id.group != METADATA_COPY {
                each(&id, &entry);
            }
        }
    }

    /// Returns the highest fencing epoch of any placement group, or 0 if none was ever set.
    pub fn highest_epoch(&self) -> Epoch {
        self.shared.groups().values().map(|group| group.epoch).max().unwrap_or(Epoch(0))
    }
}
