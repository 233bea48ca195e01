//! Data losses that no call has reported yet. As on Linux, the next sync reports such a loss even if its file
//! was opened afterwards.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino};

/// Beyond this many files, the file with the lowest inode number is forgotten. Handles that were open still
/// report its loss.
const FILES_MAX: usize = 1 << 16;

/// The files with unreported losses.
#[derive(Default)]
pub(crate) struct Unreported(Mutex<State>);

#[derive(Clone, Default)]
struct State {
    /// The affected files, each with whether its loss occurred in this session.
    files: BTreeMap<Ino, bool>,
    /// Something was lost since the last sync of the whole mount.
    is_any_lost: bool,
}

impl Unreported {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn add(&self, ino: Ino) {
        let mut state = self.state();
        if state.files.len() == FILES_MAX {
            state.files.pop_first();
        }
        state.files.insert(ino, true);
        state.is_any_lost = true;
    }

    /// The files that have lost changes in this session.
    pub(crate) fn files(&self) -> BTreeSet<Ino> {
        self.state().files.iter().filter(|(_, is_own)| **is_own).map(|(ino, _)| *ino).collect()
    }

    /// Replaces these losses with those of the previous session, which do not count as this session's.
    pub(crate) fn inherit(&self, previous: &Unreported) {
        let mut state = previous.state().clone();
        state.files.values_mut().for_each(|is_own| *is_own = false);
        *self.state() = state;
    }

    /// Fails once after a loss in this file or directory.
    pub(crate) fn take(&self, ino: Ino) -> Result<(), Errno> {
        if self.state().files.remove(&ino).is_some() { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Fails once after any loss.
    pub(crate) fn take_any(&self) -> Result<(), Errno> {
        if std::mem::take(&mut self.state().is_any_lost) { Err(Errno::EIO) } else { Ok(()) }
    }
}
