//! The open files and directories of an exclusive mount, in memory that outlives the engine; docs/FORMATS/open-files.md has the format.
//!
//! A file that is fully cached sends no requests, so a later engine could not learn of it in any other way. The memory is mapped,
//! because a system call for each record would slow down open(2).

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use process::page_size;
use rustix::fs::{FallocateFlags, fallocate, fstat};
use types::Ino;
use vfs::Handle;

use crate::mapping::Mapping;

const RECORD: usize = 16;

/// The first half of the first record. The second half is the end of the lease.
const MAGIC: [u8; 8] = *b"HFXOPEN\x01";

/// The table grows by one page at a time.
fn records_per_page() -> usize {
    page_size() as usize / RECORD
}

pub(crate) struct OpenTable {
    memory: OwnedFd,
    pages: Vec<Mapping>,
    /// The position of each record.
    records: HashMap<(Ino, Handle), usize>,
    free: Vec<usize>,
}

impl OpenTable {
    /// Reads the table in `memory`, or creates it if that is empty.
    pub(crate) fn open(memory: OwnedFd) -> io::Result<OpenTable> {
        let pages = (fstat(&memory)?.st_size as u64 / page_size()).max(1);
        let mut table = OpenTable { memory, pages: Vec::new(), records: HashMap::new(), free: Vec::new() };
        (0..pages).try_for_each(|_| table.grow())?;
        if *table.record(0) == [0; RECORD] {
            table.set_lease(Duration::ZERO);
        }
        if !table.record(0).starts_with(&MAGIC) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unsupported format version"));
        }
        Ok(table)
    }

    /// Maps the next page, and reads its records.
    fn grow(&mut self) -> io::Result<()> {
        let (offset, first) = (self.pages.len() as u64 * page_size(), self.pages.len() * records_per_page());
        // A store to a missing page would kill this process if memory is exhausted.
        fallocate(&self.memory, FallocateFlags::empty(), offset, page_size())?;
        self.pages.push(Mapping::new(self.memory.as_fd(), offset, page_size() as usize)?);
        for at in (first.max(1)..first + records_per_page()).rev() {
            let record = u128::from_le_bytes(*self.record(at));
            match (Ino(record as u64), Handle((record >> u64::BITS) as u64)) {
                (Ino(0), _) => self.free.push(at),
                open => _ = self.records.insert(open, at),
            }
        }
        Ok(())
    }

    fn record(&mut self, at: usize) -> &mut [u8; RECORD] {
        &mut self.pages[at / records_per_page()].bytes_mut().as_chunks_mut().0[at % records_per_page()]
    }

    /// When the mount's lease ends, by [`vfs::since_boot`]. `None` if it has never had one.
    pub(crate) fn lease(&mut self) -> Option<Duration> {
        let nanos = (u128::from_le_bytes(*self.record(0)) >> u64::BITS) as u64;
        (nanos != 0).then(|| Duration::from_nanos(nanos))
    }

    pub(crate) fn set_lease(&mut self, until: Duration) {
        *self.record(0) =
            (u128::from(u64::from_le_bytes(MAGIC)) | until.as_nanos() << u64::BITS).to_le_bytes();
    }

    /// Adds a record, unless it exists.
    pub(crate) fn add(&mut self, ino: Ino, handle: Handle) -> io::Result<()> {
        if self.free.is_empty() {
            self.grow()?;
        }
        if let Entry::Vacant(entry) = self.records.entry((ino, handle)) {
            let at = *entry.insert(self.free.pop().expect("the table has grown"));
            *self.record(at) = (u128::from(ino.0) | u128::from(handle.0) << u64::BITS).to_le_bytes();
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, ino: Ino, handle: Handle) {
        if let Some(at) = self.records.remove(&(ino, handle)) {
            *self.record(at) = [0; RECORD];
            self.free.push(at);
        }
    }

    /// The inode of each record.
    pub(crate) fn inodes(&self) -> impl Iterator<Item = Ino> {
        self.records.keys().map(|(ino, _)| *ino)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::{Duration, Handle, Ino, OpenTable, records_per_page};

    #[test]
    fn the_next_engine_finds_the_records_in_this_format() {
        let memory = std::fs::File::from(crate::request_memory().expect("a memfd"));
        let open = || OpenTable::open(memory.try_clone().expect("a descriptor").into());
        let mut table = open().expect("a new table");
        assert_eq!(table.lease(), None);
        table.set_lease(Duration::from_nanos(5));
        let last = records_per_page() as u64 + 7;
        (7..=last).for_each(|ino| table.add(Ino(ino), Handle(9)).expect("room"));
        (8..last).for_each(|ino| table.remove(Ino(ino), Handle(9)));
        table.remove(Ino(7), Handle(10));

        let mut bytes = [0; 48];
        memory.read_exact_at(&mut bytes, 0).expect("its bytes");
        let words = [5, 7, 9, 0, 0].map(u64::to_le_bytes);
        assert_eq!(bytes[..], [&b"HFXOPEN\x01"[..], words.as_flattened()].concat());
        let mut next = open().expect("the table");
        let mut found: Vec<Ino> = next.inodes().collect();
        found.sort();
        assert_eq!(found, [Ino(7), Ino(last)]);
        assert_eq!(next.lease(), Some(Duration::from_nanos(5)));

        memory.write_all_at(b"HFXOPEN\x02", 0).expect("another version");
        assert!(open().is_err());
    }
}
