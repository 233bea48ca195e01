//! Retires blocks that returned errors or corrupt data.
//!
//! A failed read only marks the fragment's blocks as *suspect*. The fragment stays: it will be replaced if a
//! good copy exists elsewhere, and otherwise its intact bytes may still be needed. When the fragment is
//! deleted or replaced, its blocks are *withheld* from reuse instead of freed. The journal records this in
//! the same batch as the removal, and every later checkpoint repeats it.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use types::BLOCK;

use crate::index::Run;

/// The maximum number of block runs that are retired as bad, 257 MiB in all. A disk with more should be
/// replaced.
pub(crate) const RUNS_MAX: usize = 256;

/// The maximum number of suspect runs that are tracked. Others are detected again when they are next read.
const SUSPECTS_MAX: usize = 1_024;

/// The suspect and the retired block runs of a disk.
#[derive(Default)]
pub(crate) struct BadBlocks(Mutex<State>);

#[derive(Default)]
struct State {
    /// The first blocks of the runs that failed a read and still belong to a fragment.
    suspects: BTreeSet<u64>,
    /// The bad runs that are never allocated again, as first block and length.
    withheld: BTreeMap<u64, u32>,
}

impl BadBlocks {
    /// Creates the state from the bad runs that recovery found.
    pub(crate) fn of(runs: impl IntoIterator<Item = Run>) -> BadBlocks {
        let withheld = runs.into_iter().map(|run| (run.block, run.blocks)).collect();
        BadBlocks(Mutex::new(State { suspects: BTreeSet::new(), withheld }))
    }

    /// Marks a run as suspect after a failed read. The caller must have its fragment pinned.
    pub(crate) fn suspect(&self, run: Run) {
        let mut state = self.state();
        if state.suspects.len() < SUSPECTS_MAX {
            state.suspects.insert(run.block);
        }
    }

    /// Retires a run if it is suspect. Call it when the run's fragment is about to be removed. Returns
    /// whether the run is retired, in which case the journal must record that. Idempotent.
    pub(crate) fn withhold(&self, run: Run) -> bool {
        let mut state = self.state();
        if state.withheld.contains_key(&run.block) {
            return true;
        }
        if !state.suspects.contains(&run.block) || state.withheld.len() >= RUNS_MAX {
            return false;
        }
        state.suspects.remove(&run.block);
        state.withheld.insert(run.block, run.blocks);
        true
    }

    /// Forgets any suspicion of a run that is no longer in use, and returns whether it may be allocated
    /// again.
    pub(crate) fn may_free(&self, run: Run) -> bool {
        let mut state = self.state();
        state.suspects.remove(&run.block);
        !state.withheld.contains_key(&run.block)
    }

    /// Removes a run from the list of bad runs.
    pub(crate) fn forgive(&self, run: Run) {
        self.state().withheld.remove(&run.block);
    }

    /// Returns the runs that are retired as bad.
    pub(crate) fn runs(&self) -> Vec<Run> {
        self.state().withheld.iter().map(|(block, blocks)| Run { block: *block, blocks: *blocks }).collect()
    }

    /// Returns the number of runs that are retired as bad.
    pub(crate) fn count(&self) -> u64 {
        self.state().withheld.len() as u64
    }

    /// Returns the total size of the retired runs in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.state().withheld.values().map(|blocks| u64::from(*blocks) * BLOCK).sum()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}
