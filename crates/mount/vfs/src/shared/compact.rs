//! Compaction on a shared mount. It is needed because each small write-through creates an extent of its own.
//!
//! Once a second a mount checks the windows (1 MiB file ranges) to which it has made small writes, and
//! rewrites those that have more or emptier extents than they need. A window that is still being written
//! waits, as on an exclusive mount. A mount that writes also walks slowly over the whole volume, to find windows that
//! it or other mounts have missed. It hurries only while it finds some, or after it had too many to note.

mod rewrite;

use std::collections::BTreeSet;
use std::time::Duration;

use namespace::{Answer, Attr, FragmentedWindow, Query};
use parking_lot::{Mutex, MutexGuard};
use types::{BLOCK, EXTENT_MAX, Errno, Ino};

use crate::compact::BusyWindows;
use crate::errno;
use crate::vfs::Vfs;

/// The most windows that are noted for compaction; further ones are left to the walk.
const WINDOWS_MAX: usize = 1_024;

/// The most windows that one call rewrites, so that the mount's other maintenance gets its turn.
const REWRITES_MAX: usize = 16;

/// The map rows that one query examines.
const LOOK: u32 = 1_024;

/// A window with this many more map rows than one extent needs is compacted, whatever space that saves.
const NEEDLESS_ROWS: u32 = 32;

/// A window with this many does not wait for its writes to end.
const NEEDLESS_ROWS_BUSY: u32 = 256;

/// How many calls of [`Vfs::compact_shared`] pass between two steps of a walk that does not hurry.
const WALK_REST: u32 = 60;

/// A window of a file, identified by inode and start offset.
type Window = (Ino, u64);

/// The windows that may be worth compacting.
#[derive(Default)]
pub(crate) struct Pieces(Mutex<Noted>);

#[derive(Default)]
struct Noted {
    /// The windows with small writes during this round.
    written: BTreeSet<Window>,
    busy: BusyWindows,
    /// Windows to check in the next round, even if nobody writes to them.
    again: BTreeSet<Window>,
    /// The remaining windows of this round.
    due: BTreeSet<Window>,
    /// Where the walk over the volume continues, if one is in progress.
    walk: Option<(Ino, u64)>,
    /// The calls since the last step.
    rested: u32,
    /// Whether this mount has written since the walk began, and whether it could not note all windows.
    has_written: bool,
    has_missed: bool,
    /// Whether the walk began because of missed windows, and whether its last step found work.
    seeks_missed: bool,
    has_found: bool,
}

impl Pieces {
    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.0.lock()
    }

    /// Notes a write to a file that now has these attributes. `starts` are the offsets of its short pieces.
    pub(crate) fn note(&self, attr: &Attr, starts: &[u64], now: Duration) {
        let mut noted = self.noted();
        noted.has_written = true;
        // Inline data has no extent.
        let starts = if attr.size > BLOCK { starts } else { &[] };
        noted.busy.note(attr.ino, starts.iter().copied(), now);
        let room = WINDOWS_MAX.saturating_sub(noted.written.len());
        noted.has_missed |= starts.len() > room;
        noted.written.extend(starts.iter().take(room).map(|start| window_at(attr.ino, *start)));
    }
}

impl Noted {
    /// Begins the next round, unless the current round has windows left.
    fn begin_round(&mut self) {
        if self.due.is_empty() {
            self.due.append(&mut self.written);
            self.due.append(&mut self.again);
        }
    }

    /// Where the walk continues now. `None` if no walk is due, or too many windows already wait.
    fn walk_from(&mut self) -> Option<(Ino, u64)> {
        self.rested = self.rested.saturating_add(1);
        let is_rested = self.rested >= WALK_REST;
        if self.walk.is_none() && is_rested && self.has_written {
            (self.walk, self.has_written) = (Some((Ino(0), 0)), false);
            self.seeks_missed = std::mem::take(&mut self.has_missed);
        }
        let is_due = is_rested || self.has_found || self.seeks_missed || self.has_missed;
        let from = self.walk.filter(|_| is_due && self.again.len() < WINDOWS_MAX)?;
        self.rested = 0;
        Some(from)
    }
}

fn window_at(ino: Ino, offset: u64) -> Window {
    (ino, offset / EXTENT_MAX * EXTENT_MAX)
}

/// Whether to rewrite a window once its writes have ended.
fn is_worth_it(window: &FragmentedWindow) -> bool {
    window.needless_rows > NEEDLESS_ROWS || window.waste >= BLOCK && 2 * window.waste >= window.bytes
}

impl Vfs {
    /// Compacts some of the windows that need it, and takes one step of the walk. A shared mount calls this once a second, in
    /// place of [`Vfs::run_compactor`]. It does nothing on a block volume, which runs the compactor.
    #[border::boxed]
    pub async fn compact_shared(&self) -> Result<(), Errno> {
        if self.is_block() {
            return Ok(());
        }
        self.walk().await?;
        self.pieces.noted().begin_round();
        let mut rewrites = 0;
        while rewrites < REWRITES_MAX {
            let Some(window) = self.pieces.noted().due.pop_first() else { break };
            let (weighed, _) = self.scattered(window).await?;
            let weighed = weighed.into_iter().find(|one| window_at(one.ino, one.start) == window);
            let Some(weighed) = weighed.filter(is_worth_it) else { continue };
            let is_busy = self.pieces.noted().busy.can_wait(&weighed, self.volume.clock.elapsed());
            if is_busy && weighed.needless_rows <= NEEDLESS_ROWS_BUSY && !self.are_disks_short() {
                self.pieces.noted().again.insert(window);
            } else {
                rewrites += 1;
                self.rewrite_window(window.0, window.1).await?;
            }
        }
        Ok(())
    }

    async fn walk(&self) -> Result<(), Errno> {
        let Some(from) = self.pieces.noted().walk_from() else { return Ok(()) };
        let (weighed, next) = self.scattered(from).await?;
        let found = weighed.iter().filter(|one| is_worth_it(one));
        let mut noted = self.pieces.noted();
        noted.has_found = found.clone().next().is_some();
        noted.again.extend(found.map(|one| window_at(one.ino, one.start)));
        noted.walk = next;
        Ok(())
    }

    /// Measures the fragmentation of some windows, starting at this position. Also returns where the next
    /// scan starts.
    async fn scattered(
        &self,
        (ino, start): (Ino, u64),
    ) -> Result<(Vec<FragmentedWindow>, Option<(Ino, u64)>), Errno> {
        match self.ask(Query::Scattered { volume: self.volume.id(), ino, start, look: LOOK }).await? {
            Answer::Scattered { windows, next } => Ok((windows, next)),
            other => Err(errno::of_wrong_answer(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Ino, Noted, WALK_REST};

    #[test]
    fn a_walk_hurries_only_with_a_reason() {
        let steps = |mut noted: Noted| (0..10 * WALK_REST).filter_map(|_| noted.walk_from()).count() as u32;
        let walking = || Noted { walk: Some((Ino(5), 0)), ..Noted::default() };
        assert_eq!(steps(Noted::default()), 0);
        assert_eq!(steps(Noted { has_written: true, ..Noted::default() }), 10);
        assert_eq!(steps(Noted { has_found: true, ..walking() }), 10 * WALK_REST);
        assert_eq!(steps(Noted { has_missed: true, ..walking() }), 10 * WALK_REST);
        assert!(steps(Noted { has_written: true, has_missed: true, ..Noted::default() }) > 9 * WALK_REST);
    }
}
