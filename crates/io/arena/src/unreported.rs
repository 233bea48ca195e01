//! Losses that no call has reported yet. Like the late errors, they survive an engine crash and a new session.

use types::Ino;

use crate::arena::Arena;
use crate::inherited::MountSync;
use crate::memory::MemoryFailed;
use crate::state::State;

impl Arena {
    /// Records a loss for the next syncs of the mount, and of the file if that is known and has a late error.
    pub fn mark_unreported(&self, ino: Option<Ino>) -> Result<(), MemoryFailed> {
        let State { memory, errors, .. } = &mut *self.write();
        MountSync::ALL.into_iter().try_for_each(|sync| sync.set_loss(memory, true))?;
        ino.map_or(Ok(()), |ino| errors.set_unreported(memory, ino, true))
    }

    /// The files whose losses are not reported yet.
    pub fn unreported_files(&self) -> Vec<Ino> {
        self.read().errors.unreported.iter().copied().collect()
    }

    /// Records that a call has reported a file's loss.
    pub fn mark_reported(&self, ino: Ino) -> Result<(), MemoryFailed> {
        let State { memory, errors, .. } = &mut *self.write();
        errors.set_unreported(memory, ino, false)
    }

    /// Whether something was lost that this kind of sync has not reported.
    pub fn has_unreported(&self, sync: MountSync) -> Result<bool, MemoryFailed> {
        sync.has_loss(&self.read().memory)
    }

    /// As [`Arena::has_unreported`], for a sync that then reports it.
    pub fn take_unreported(&self, sync: MountSync) -> Result<bool, MemoryFailed> {
        let memory = &mut self.write().memory;
        Ok(sync.has_loss(memory)? && sync.set_loss(memory, false).map(|()| true)?)
    }
}
