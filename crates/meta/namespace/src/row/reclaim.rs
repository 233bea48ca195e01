//! Reclaim rows (`G`): the queue of cleanup work that runs later, in bounded steps.
//!
//! The rows of class 1 (inodes that are neither linked nor open) and class 4 (extents without references) consist only
//! of their keys. Their body is [`super::Empty`].

use alloc::vec::Vec;

use crate::row::data::Map;
use crate::wire::{wire_enum, wire_struct};

/// The most truncates that one tail row records. A further truncate deletes its map rows immediately.
pub(crate) const CUTS_MAX: usize = 8;

/// A truncate that left the deletion of its map rows to reclaim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Cut {
    /// The file size that the truncate set.
    pub(crate) from: u64,
    /// The truncate covers the map rows that start at or after `from` and have a lower generation than this.
    pub(crate) generation: u32,
}
wire_struct!(Cut { from, generation });

/// A tail row (class 2, keyed by inode): the map rows of a file that were truncated away but are not deleted yet.
///
/// A truncate sets the size immediately, but there can be too many map rows beyond it to delete in one command. It then
/// raises the inode's map generation and records a [`Cut`]. Rows that start beyond a cut and have an older generation
/// count as deleted: no query returns them, and a write replaces them like any other row. Later writes have the new
/// generation, so the file can grow again over its old tail, and reads zeros there.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tail {
    /// The cuts, ascending in both offset and generation. A new cut replaces the older ones at the same or a higher
    /// offset.
    pub(crate) cuts: Vec<Cut>,
    /// Reclaim's position: every truncated row that still exists starts at or after this offset.
    pub(crate) cursor: u64,
}
wire_struct!(Tail { cuts, cursor });

impl Tail {
    /// Whether the map row that starts at `start` was truncated away.
    pub(crate) fn has(&self, start: u64, row: &Map) -> bool {
        self.cuts.iter().any(|cut| cut.from <= start && row.generation < cut.generation)
    }

    /// Records a cut, which must have the newest generation. Returns `false` if the list is full.
    pub(crate) fn push(&mut self, cut: Cut) -> bool {
        let keep = self.cuts.iter().take_while(|older| older.from < cut.from).count();
        if keep == CUTS_MAX {
            return false;
        }
        self.cursor = if self.cuts.is_empty() { cut.from } else { self.cursor.min(cut.from) };
        self.cuts.truncate(keep);
        self.cuts.push(cut);
        true
    }
}

/// The kind of rows that reclaim is cleaning up for a closed session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SessionPhase {
    Slots,
    Writers,
    Pinned,
}
wire_enum!(SessionPhase {
    0 => Slots,
    1 => Writers,
    2 => Pinned,
});

/// A closed session whose rows are still being cleaned up (class 3, keyed by session).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DeadSession {
    pub(crate) phase: SessionPhase,
    /// The inode number at which the scan continues.
    pub(crate) cursor: u64,
}
wire_struct!(DeadSession { phase, cursor });
