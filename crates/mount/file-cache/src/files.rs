//! The open files and the copies of one mount, by node ID.
//!
//! The kernel fails an open with `EIO` unless it is of the same kind as the inode's other opens, and has the same backing file
//! (`fuse_file_io_open` in fs/fuse/iomode.c). So the first open decides for all that overlap it. The kernel closes a file before it
//! sends RELEASE, so a file that is closed here is closed there.

use std::collections::HashMap;
use std::io;

use tokio::time::Instant;
use types::Ino;
use vfs::Handle;

use crate::table::{Found, Record, Slot, Table};

/// Smaller files are not copied: opening them takes longer than reading them.
pub(crate) const SIZE_MIN: u64 = 1 << 20;

/// The most files of a mount that wait to be copied.
const WAITING_MAX: usize = 4_096;

/// The part of the file cache that one mount uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FileCacheStats {
    /// Files that have a copy.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// Opens that this engine answered with a copy.
    pub opens: u64,
}

/// A file that the kernel keeps, and its record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backing {
    pub(crate) id: u32,
    slot: Slot,
}

struct LocalCopy {
    backing: Backing,
    bytes: u64,
    used: Instant,
}

#[derive(Default)]
struct File {
    handles: HashMap<u64, Slot>,
    /// The kind of its opens, if it has any.
    passes_through: bool,
    copy: Option<LocalCopy>,
    /// Bytes that were requested from the engine since it was first opened.
    served: u64,
    /// It waits to be copied, or is being copied.
    is_waiting: bool,
}

pub(crate) struct Files {
    files: HashMap<Ino, File>,
    table: Table,
    waiting: usize,
    pub(crate) stats: FileCacheStats,
}

impl Files {
    /// Takes over from an earlier engine. Also returns the backing files that it was filling or evicting.
    pub(crate) fn new(table: Table, found: Found) -> (Files, Vec<Backing>) {
        let mut files = Files { files: HashMap::new(), table, waiting: 0, stats: FileCacheStats::default() };
        let mut unusable = Vec::new();
        for (slot, id, record) in found {
            match record {
                Record::Open { handle, passes_through } => {
                    let file = files.files.entry(id).or_default();
                    file.handles.insert(handle.0, slot);
                    file.passes_through = passes_through;
                }
                Record::Copy { backing, bytes } => files.insert(id, Backing { id: backing, slot }, bytes),
                Record::Unusable { backing } => unusable.push(Backing { id: backing, slot }),
            }
        }
        (files, unusable)
    }

    /// Notes a new handle, and returns the backing ID if it must be opened with passthrough.
    pub(crate) fn open(&mut self, id: Ino, handle: Handle) -> io::Result<Option<u32>> {
        let passes_through = self.files.get(&id).is_some_and(|file| match file.handles.is_empty() {
            true => file.copy.is_some(),
            false => file.passes_through,
        });
        let slot = self.table.add(id, Record::Open { handle, passes_through })?;
        let file = self.files.entry(id).or_default();
        file.handles.insert(handle.0, slot);
        file.passes_through = passes_through;
        self.stats.opens += u64::from(passes_through);
        Ok(file.copy.as_ref().filter(|_| passes_through).map(|copy| copy.backing.id))
    }

    pub(crate) fn note_read(&mut self, id: Ino, bytes: u32) {
        self.files.entry(id).and_modify(|file| file.served += u64::from(bytes));
    }

    /// Forgets a handle. If the file may be worth copying, returns how much of it was read; [`Files::end_wait`] must follow then.
    pub(crate) fn close(&mut self, id: Ino, handle: Handle) -> Option<u64> {
        let file = self.files.get_mut(&id)?;
        self.table.remove(file.handles.remove(&handle.0)?);
        file.copy.iter_mut().for_each(|copy| copy.used = Instant::now());
        let is_candidate = file.copy.is_none() && !file.is_waiting && file.served >= SIZE_MIN;
        if !is_candidate || self.waiting >= WAITING_MAX {
            self.forget_if_unused(id);
            return None;
        }
        (file.is_waiting, self.waiting) = (true, self.waiting + 1);
        Some(file.served)
    }

    pub(crate) fn end_wait(&mut self, id: Ino) {
        self.waiting -= 1;
        self.files.entry(id).and_modify(|file| file.is_waiting = false);
        self.forget_if_unused(id);
    }

    /// Records a backing file that is about to be filled.
    pub(crate) fn begin_copy(&mut self, id: Ino, backing: u32) -> io::Result<Backing> {
        Ok(Backing { id: backing, slot: self.table.add(id, Record::Unusable { backing })? })
    }

    pub(crate) fn finish_copy(&mut self, id: Ino, backing: Backing, bytes: u64) -> io::Result<()> {
        self.table.replace(backing.slot, id, Record::Copy { backing: backing.id, bytes })?;
        self.insert(id, backing, bytes);
        Ok(())
    }

    /// The copies that can be evicted, with their last use and their size.
    pub(crate) fn closed_copies(&self) -> impl Iterator<Item = (Instant, u64, Ino)> {
        let closed = self.files.iter().filter(|(_, file)| file.handles.is_empty());
        closed.filter_map(|(id, file)| file.copy.as_ref().map(|copy| (copy.used, copy.bytes, *id)))
    }

    /// Stops using the copy of a file, unless it is open. The caller must discard the result.
    pub(crate) fn evict(&mut self, id: Ino) -> Option<Backing> {
        let file = self.files.get_mut(&id).filter(|file| file.handles.is_empty())?;
        let &LocalCopy { backing, bytes, .. } = file.copy.as_ref()?;
        self.table.replace(backing.slot, id, Record::Unusable { backing: backing.id }).ok()?;
        file.copy = None;
        (self.stats.files, self.stats.bytes) = (self.stats.files - 1, self.stats.bytes - bytes);
        self.forget_if_unused(id);
        Some(backing)
    }

    /// The kernel has dropped a backing file.
    pub(crate) fn note_discarded(&mut self, backing: Backing) {
        self.table.remove(backing.slot);
    }

    fn insert(&mut self, id: Ino, backing: Backing, bytes: u64) {
        self.files.entry(id).or_default().copy = Some(LocalCopy { backing, bytes, used: Instant::now() });
        (self.stats.files, self.stats.bytes) = (self.stats.files + 1, self.stats.bytes + bytes);
    }

    fn forget_if_unused(&mut self, id: Ino) {
        let is_unused = |file: &File| file.handles.is_empty() && file.copy.is_none() && !file.is_waiting;
        if self.files.get(&id).is_some_and(is_unused) {
            self.files.remove(&id);
        }
    }
}
