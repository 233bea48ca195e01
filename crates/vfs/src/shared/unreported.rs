//! Losses that no call has returned yet. As on Linux, the next sync returns them even if its file was opened afterwards.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use types::{Errno, Ino};

/// Beyond this many files, the one with the lowest number is forgotten. Handles that were open still report its loss.
const FILES_MAX: usize = 1 << 16;

/// See the module.
#[derive(Default)]
pub(crate) struct Unreported(Mutex<State>);

#[derive(Default)]
struct State {
    files: BTreeSet<Ino>,
    /// Something was lost since the last sync of the whole mount.
    is_any_lost: bool,
}

impl Unreported {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, ino: Ino) {
        let mut state = self.state();
        if state.files.len() == FILES_MAX {
            state.files.pop_first();
        }
        state.files.insert(ino);
        state.is_any_lost = true;
    }

    pub(crate) fn files(&self) -> BTreeSet<Ino> {
        self.state().files.clone()
    }

    /// Fails once after a loss in this file or directory.
    pub(crate) fn take(&self, ino: Ino) -> Result<(), Errno> {
        if self.state().files.remove(&ino) { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Fails once after any loss.
    pub(crate) fn take_any(&self) -> Result<(), Errno> {
        if std::mem::take(&mut self.state().is_any_lost) { Err(Errno::EIO) } else { Ok(()) }
    }
}
