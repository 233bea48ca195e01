//! Tracks the *busy* windows: those that are still being written. Does no I/O.
//!
//! A writer that overwrites a window in order leaves its old extent half dead on the way, and frees it by itself at the end. One
//! that appends would add rows again just after a rewrite. So while space is plentiful, a busy window is rewritten only if it
//! wastes more than one pass over it can explain.

use std::time::Duration;

use namespace::FragmentedWindow;
use rustc_hash::FxHashMap;
use types::{EXTENT_MAX, Ino};

/// A window is busy for this long after a commit. The writes of a steady writer are committed about once a second.
pub(super) const QUIET: Duration = Duration::from_secs(2);

/// The most windows that count as busy.
const WINDOWS_MAX: usize = 1024;

/// The time of the last commit to each window, which is identified by its offset in MiB.
#[derive(Default)]
pub(crate) struct BusyWindows(FxHashMap<(Ino, u64), Duration>);

impl BusyWindows {
    /// Records a commit of short writes that begin at these offsets.
    pub(crate) fn note(&mut self, ino: Ino, starts: impl IntoIterator<Item = u64>, now: Duration) {
        if self.0.len() == WINDOWS_MAX {
            self.0.retain(|_, written| now < *written + QUIET);
        }
        for window in starts.into_iter().map(|start| (ino, start / EXTENT_MAX)) {
            if self.0.len() < WINDOWS_MAX || self.0.contains_key(&window) {
                self.0.insert(window, now);
            }
        }
    }

    /// Whether the rewrite of a window should wait until its writes have ended.
    pub(crate) fn can_wait(&self, window: &FragmentedWindow, now: Duration) -> bool {
        let written = self.0.get(&(window.ino, window.start / EXTENT_MAX));
        written.is_some_and(|written| now < *written + QUIET) && 2 * window.waste < 3 * window.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BusyWindows, EXTENT_MAX, FragmentedWindow, Ino, QUIET, WINDOWS_MAX};

    #[test]
    fn a_bounded_number_of_windows_can_wait_unless_they_waste_much() {
        let (mut busy, ino, bytes) = (BusyWindows::default(), Ino(2), EXTENT_MAX);
        let window = |start, waste| FragmentedWindow {
            ino,
            start,
            end: start + bytes,
            bytes,
            needless_rows: 200,
            waste,
            frees: 0,
        };
        let beyond = WINDOWS_MAX as u64 * EXTENT_MAX;
        busy.note(ino, (100..2 * beyond).step_by(EXTENT_MAX as usize), Duration::ZERO);
        let windows = [window(0, bytes), window(0, 2 * bytes), window(beyond, bytes)];
        assert_eq!(windows.map(|window| busy.can_wait(&window, QUIET / 2)), [true, false, false]);
        busy.note(ino, [beyond], QUIET);
        assert_eq!(windows.map(|window| busy.can_wait(&window, QUIET)), [false, false, true]);
        assert_eq!(busy.0.len(), 1);
    }
}
