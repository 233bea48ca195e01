//! Adjacent buffered writes to a file. They reach the cluster together, so they count as one operation for each extent.

use std::ops::Range;
use std::sync::atomic::Ordering;

use rustc_hash::FxHashMap;
use types::{EXTENT_MAX, Ino};

use super::Throttle;

/// The most files with a run. A write that fails leaves one that no flush ends.
const FILES_MAX: usize = 4096;

/// A shared mount may show a file under several node IDs, which differ above these bits. A flush knows only the inode.
const INODE_BITS: u64 = (1 << 56) - 1;

/// For each file, the range that its last operation has paid for.
#[derive(Default)]
pub(super) struct Runs(FxHashMap<u64, Range<u64>>);

impl Runs {
    /// Records a buffered write, and returns whether it continues the file's run.
    pub(super) fn add(&mut self, file: Ino, offset: u64, len: u64) -> bool {
        let (file, end) = (file.0 & INODE_BITS, offset.saturating_add(len));
        if let Some(run) = self.0.get_mut(&file)
            && run.end == offset
            && end - run.start <= EXTENT_MAX
        {
            run.end = end;
            return true;
        }
        if self.0.len() >= FILES_MAX {
            self.0.clear();
        }
        self.0.insert(file, offset..end);
        false
    }
}

impl Throttle {
    /// A file's data is on its way to the cluster, so its next write is an operation of its own.
    pub(crate) fn end_run(&self, file: Ino) {
        if self.is_limited.load(Ordering::Relaxed) {
            self.state.lock().runs.0.remove(&file.0);
        }
    }
}
