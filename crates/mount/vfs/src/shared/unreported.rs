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
    /// The same for sync(2) and syncfs(2). Any program of the node may call them, and the first ignores errors.
    is_any_lost_for_kernel: bool,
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
        (state.is_any_lost, state.is_any_lost_for_kernel) = (true, true);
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

    /// Like [`Unreported::take_any`], for a sync that the kernel has sent.
    pub(crate) fn take_any_for_kernel(&self) -> Result<(), Errno> {
        if std::mem::take(&mut self.state().is_any_lost_for_kernel) { Err(Errno::EIO) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::{Errno, Ino, Unreported};

    #[test]
    fn a_sync_of_the_node_does_not_hide_a_loss_from_a_sync_of_the_mount() {
        let losses = Unreported::default();
        losses.add(Ino(7));
        assert_eq!([losses.take_any_for_kernel(), losses.take_any_for_kernel()], [Err(Errno::EIO), Ok(())]);
        assert_eq!([losses.take_any(), losses.take_any()], [Err(Errno::EIO), Ok(())]);
    }
}
