//! Data losses that no call has reported yet. As on Linux, the next sync reports such a loss even if its file
//! was opened afterwards. The arena has the marks that a later engine needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arena::{Arena, MountSync};
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino};

use crate::errno;
use crate::hold::since_boot;
use crate::op::Ctx;
use crate::vfs::Vfs;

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
    /// The time of the last loss under this engine, by [`since_boot`], and the processes whose syncfs(2) has reported it.
    last: Option<(Duration, BTreeSet<u32>)>,
}

impl Unreported {
    /// The losses that an earlier engine has left.
    pub(crate) fn of(arena: &Arena) -> Unreported {
        let files = arena.unreported_files().into_iter().map(|ino| (ino, false)).collect();
        Unreported(Mutex::new(State { files, last: None }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn add(&self, ino: Ino) {
        let mut state = self.state();
        if state.files.len() == FILES_MAX {
            state.files.pop_first();
        }
        state.files.insert(ino, true);
        state.last = Some((since_boot(), BTreeSet::new()));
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

    /// Whether the caller's process was running at the last loss, and has not asked since.
    fn concerns(&self, ctx: Ctx) -> bool {
        let Some((process, started)) = ctx.process_start() else { return false };
        self.state().last.as_mut().is_some_and(|(at, told)| started <= *at && told.insert(process))
    }
}

impl Vfs {
    /// Fails once after a loss in this file or directory. If the session has ended, the next session reports it instead.
    pub(crate) fn take_unreported(&self, ino: Ino) -> Result<(), Errno> {
        if !self.is_shared() || self.is_over() || self.unreported.state().files.remove(&ino).is_none() {
            return Ok(());
        }
        self.arena.mark_reported(ino).map_err(|failed| errno::of_memory(&failed)).and(Err(Errno::EIO))
    }

    /// Fails once after any loss.
    pub(crate) fn report_loss(&self, sync: MountSync) -> Result<(), Errno> {
        match self.arena.take_unreported(sync).map_err(|failed| errno::of_memory(&failed))? {
            true => Err(Errno::EIO),
            false => Ok(()),
        }
    }

    /// Linux reports a loss to the next syncfs(2), and through every descriptor that was open. The request names no descriptor,
    /// so each process that was running gets the error. sync(2) sends the same request, and discards its result.
    pub(crate) async fn report_loss_to_syncfs(&self, ctx: Ctx) -> Result<(), Errno> {
        let has_none = self.unreported.state().last.is_none()
            && matches!(self.arena.has_unreported(MountSync::SystemCall), Ok(false));
        if has_none || ctx.is_in_sync(&*self.volume.clock).await == Some(true) {
            return Ok(());
        }
        let is_concerned = self.unreported.concerns(ctx);
        self.report_loss(MountSync::SystemCall).and(if is_concerned { Err(Errno::EIO) } else { Ok(()) })
    }
}
