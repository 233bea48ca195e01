//! The open files and copies of a mount, in memory that outlives the engine; docs/FORMATS/file-cache.md has its format.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use types::Ino;
use vfs::Handle;

/// It divides the page size, so the death of the engine cannot tear a record.
const RECORD: usize = 32;

const MAGIC: [u8; 8] = *b"HFCACHE\x01";

/// What a record says of a node ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    /// It is open, with passthrough or without.
    Open { handle: Handle, passes_through: bool },
    /// The kernel has a verified copy of it.
    Copy { backing: u32, bytes: u64 },
    /// The kernel may have a copy that is incomplete or evicted.
    Unusable { backing: u32 },
}

/// The position of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot(u64);

/// The records that an earlier engine left.
pub(crate) type Found = Vec<(Slot, Ino, Record)>;

pub(crate) struct Table {
    memory: File,
    free: Vec<Slot>,
    /// The number of records, including the header.
    count: u64,
}

impl Table {
    /// Reads the table in `memory`, or creates it if that is empty.
    pub(crate) fn open(mut memory: File) -> io::Result<(Table, Found)> {
        let unsupported = || io::Error::new(io::ErrorKind::InvalidData, "unsupported format version");
        let mut bytes = Vec::new();
        memory.rewind()?;
        memory.read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            bytes = [MAGIC, [0; 8], [0; 8], [0; 8]].concat();
            memory.write_all_at(&bytes, 0)?;
        }
        if !bytes.starts_with(&MAGIC) {
            return Err(unsupported());
        }
        let (mut table, mut found) = (Table { memory, free: Vec::new(), count: 1 }, Found::new());
        for record in bytes.as_chunks::<RECORD>().0.iter().skip(1) {
            let [id, kind, first, second] =
                std::array::from_fn(|word| u64::from_le_bytes(record.as_chunks().0[word]));
            let slot = Slot(table.count);
            table.count += 1;
            let record = match kind {
                0 => {
                    table.free.push(slot);
                    continue;
                }
                1 => Record::Open { handle: Handle(first), passes_through: second != 0 },
                2 => Record::Copy { backing: first as u32, bytes: second },
                3 => Record::Unusable { backing: first as u32 },
                _ => return Err(unsupported()),
            };
            found.push((slot, Ino(id), record));
        }
        Ok((table, found))
    }

    pub(crate) fn add(&mut self, id: Ino, record: Record) -> io::Result<Slot> {
        let slot = self.free.last().copied().unwrap_or(Slot(self.count));
        self.replace(slot, id, record)?;
        if self.free.pop().is_none() {
            self.count += 1;
        }
        Ok(slot)
    }

    pub(crate) fn replace(&self, slot: Slot, id: Ino, record: Record) -> io::Result<()> {
        let (kind, first, second) = match record {
            Record::Open { handle, passes_through } => (1, handle.0, passes_through.into()),
            Record::Copy { backing, bytes } => (2, backing.into(), bytes),
            Record::Unusable { backing } => (3, backing.into(), 0),
        };
        self.write(slot, [id.0, kind, first, second])
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        match self.write(slot, [0; 4]) {
            Ok(()) => self.free.push(slot),
            Err(error) => tracing::error!(%error, "cannot remove a record of the file cache"),
        }
    }

    fn write(&self, slot: Slot, words: [u64; 4]) -> io::Result<()> {
        self.memory.write_all_at(words.map(u64::to_le_bytes).as_flattened(), slot.0 * RECORD as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_engine_finds_the_records_in_this_format() {
        let memory = tempfile::tempfile().expect("a file");
        let open = || Table::open(memory.try_clone().expect("a descriptor"));
        let (mut table, _) = open().expect("a new table");
        let removed = table.add(Ino(6), Record::Unusable { backing: 1 }).expect("room");
        let records = [
            Record::Open { handle: Handle(9), passes_through: true },
            Record::Copy { backing: 4, bytes: 100 },
            Record::Unusable { backing: 5 },
        ];
        let kept = records.map(|record| (table.add(Ino(7), record).expect("room"), Ino(7), record));
        table.remove(removed);

        let mut bytes = [0; 5 * RECORD];
        memory.read_exact_at(&mut bytes, 0).expect("five records");
        let words = [0_u64, 0, 0, 0, 0, 0, 0, 7, 1, 9, 1, 7, 2, 4, 100, 7, 3, 5, 0].map(u64::to_le_bytes);
        assert_eq!(bytes[..], [&b"HFCACHE\x01"[..], words.as_flattened()].concat());
        let (mut next, found) = open().expect("the table");
        assert_eq!(found, kept);
        assert_eq!(next.add(Ino(7), records[0]).ok(), Some(removed), "a free record is used again");

        memory.write_all_at(b"\x02", 7).expect("another version");
        assert!(open().is_err());
    }
}
