//! What a file may contain after a power cut or a failover.

use std::ops::Range;

use anyhow::ensure;
use namespace::Attr;
use types::{Ino, Nanos};

/// Files are changed in cells of this size, which straddle blocks. Each write fills its cells with a tag of its own.
pub(super) const CELL: usize = 1536;

/// The most cells of a file.
pub(super) const CELLS: usize = 12;

/// A value with its history since it was last known to be durable.
#[derive(Clone)]
struct History<T> {
    /// The last one is the newest.
    values: Vec<T>,
    /// The change to the newest one has not been acknowledged.
    is_changing: bool,
}

impl<T: Copy + PartialEq + std::fmt::Debug> History<T> {
    fn of(value: T) -> History<T> {
        History { values: vec![value], is_changing: false }
    }

    fn newest(&self) -> T {
        self.values[self.values.len() - 1]
    }

    fn change(&mut self, value: T) {
        self.values.push(value);
        self.is_changing = true;
    }

    fn sync(&mut self) {
        *self = History::of(self.newest());
    }

    /// The values that a recovery may find. A failover loses nothing that was acknowledged.
    fn allowed(&self, lost_memory: bool) -> &[T] {
        let first = if lost_memory { 0 } else { self.values.len() - 1 - usize::from(self.is_changing) };
        &self.values[first..]
    }

    /// After a power cut, whatever was found is durable.
    fn found(&mut self, value: T, lost_memory: bool) {
        if lost_memory {
            self.values.clear();
        }
        self.values.push(value);
        self.is_changing = false;
    }
}

/// The model of one file. `None` for an attribute stands for any value.
pub(super) struct File {
    pub(super) ino: Ino,
    cells: Vec<History<u32>>,
    /// In cells.
    size: History<usize>,
    mtime: History<Option<Nanos>>,
    mode: History<Option<u32>>,
}

impl File {
    pub(super) fn empty(ino: Ino) -> File {
        let (mtime, mode) = (History::of(None), History::of(None));
        File { ino, cells: vec![History::of(0); CELLS], size: History::of(0), mtime, mode }
    }

    /// A write begins, or with tag 0 a hole punch.
    pub(super) fn fill(&mut self, cells: Range<usize>, tag: u32, kill_priv: bool) {
        if tag != 0 {
            self.size.change(self.size.newest().max(cells.end));
        }
        self.cells[cells].iter_mut().for_each(|cell| cell.change(tag));
        self.mtime.change(None);
        if kill_priv {
            self.mode.change(None);
        }
    }

    pub(super) fn truncate(&mut self, size: usize) {
        self.fill(size..CELLS, 0, false);
        self.size.change(size);
    }

    pub(super) fn set_mtime(&mut self, mtime: Nanos) {
        self.mtime.change(Some(mtime));
    }

    pub(super) fn set_mode(&mut self, mode: u32) {
        self.mode.change(Some(mode));
    }

    /// The change that began last was acknowledged.
    pub(super) fn acknowledged(&mut self) {
        self.cells.iter_mut().for_each(|cell| cell.is_changing = false);
        (self.size.is_changing, self.mtime.is_changing, self.mode.is_changing) = (false, false, false);
    }

    /// Any sync makes the attributes durable that were set before it.
    pub(super) fn attributes_synced(&mut self) {
        self.mtime.sync();
        self.mode.sync();
    }

    pub(super) fn data_synced(&mut self) {
        self.cells.iter_mut().for_each(History::sync);
        self.size.sync();
    }

    /// Compares the file with what was acknowledged, and goes on from what it contains.
    pub(super) fn verify(&mut self, attr: &Attr, bytes: &[u8], lost_memory: bool) -> anyhow::Result<()> {
        let (ino, size) = (self.ino, bytes.len() / CELL);
        let sizes = self.size.allowed(lost_memory);
        // Writes may become durable without an earlier extension, so any size in between is possible.
        let is_between = sizes.iter().any(|low| *low <= size) && sizes.iter().any(|high| *high >= size);
        ensure!(
            is_between && attr.size == (size * CELL) as u64,
            "file {ino} has {} bytes, not {sizes:?} cells",
            attr.size
        );
        self.size.found(size, lost_memory);
        for (number, history) in self.cells.iter_mut().enumerate() {
            let cell = bytes.get(number * CELL..(number + 1) * CELL).unwrap_or(&[0; CELL]);
            let tag = u32::from_le_bytes([cell[0], cell[1], cell[2], cell[3]]);
            ensure!(cell[4..] == cell[..CELL - 4], "cell {number} of file {ino} is torn");
            let allowed = history.allowed(lost_memory);
            ensure!(
                allowed.contains(&tag),
                "cell {number} of file {ino} has write {tag}, not one of {allowed:?}"
            );
            history.found(tag, lost_memory);
        }
        verify_attribute(&mut self.mtime, attr.mtime, lost_memory)?;
        verify_attribute(&mut self.mode, attr.mode, lost_memory)
    }
}

fn verify_attribute<T: Copy + PartialEq + std::fmt::Debug>(
    history: &mut History<Option<T>>,
    found: T,
    lost_memory: bool,
) -> anyhow::Result<()> {
    let allowed = history.allowed(lost_memory);
    let is_known = !allowed.contains(&None);
    ensure!(!is_known || allowed.contains(&Some(found)), "an attribute is {found:?}, not one of {allowed:?}");
    history.found(is_known.then_some(found), lost_memory);
    Ok(())
}
