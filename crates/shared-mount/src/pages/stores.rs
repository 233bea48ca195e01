//! Stores to shared pages that the kernel has written back, and that are not in their files yet.
//!
//! They are kept as changed bytes, in memory that outlives the engine; docs/FORMATS/open-files.md has the format. They take a little
//! more memory than the dirty pages that the kernel drops in exchange.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use types::Ino;

const MAGIC: [u8; 8] = *b"HFSTORE\x01";

/// Replaces [`MAGIC`] when the session of the stores was fenced.
const VOID: [u8; 8] = *b"HFSLOST\x01";

/// The bytes of a file that one record covers.
const BLOCK: usize = 4_096;

/// A record has an inode and a block number, a bit for each changed byte, and the bytes.
const MASK_AT: usize = 16;
const DATA_AT: usize = MASK_AT + BLOCK / 8;
const RECORD: usize = DATA_AT + BLOCK;

/// The most blocks of a [`Run`].
const RUN_MAX: usize = 256;

/// See the module.
pub(crate) struct Stores {
    memory: File,
    /// The position of the record of each inode's block.
    records: BTreeMap<(Ino, u64), u64>,
    end: u64,
    is_void: bool,
}

/// Consecutive blocks of a file that have stores, each with the position of its record.
pub(super) struct Run(Vec<((Ino, u64), u64)>);

impl Run {
    pub(super) fn range(&self) -> Range<u64> {
        let first = self.0.first().map_or(0, |((_, block), _)| *block);
        first * BLOCK as u64..(first + self.0.len() as u64) * BLOCK as u64
    }
}

/// Splits `len` bytes from `offset` on into blocks: each one's number, the first byte in it, and its part of the bytes.
fn blocks(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = offset + done as u64;
        let within = (at % BLOCK as u64) as usize;
        let part = done..len.min(done + BLOCK - within);
        done = part.end;
        (!part.is_empty()).then_some((at / BLOCK as u64, within, part))
    })
}

impl Stores {
    /// Reads the stores that an earlier engine has left in `memory`, which may be empty.
    pub(crate) fn open(memory: File) -> io::Result<Stores> {
        let (len, mut magic) = (memory.metadata()?.len(), MAGIC);
        if len > 0 {
            memory.read_exact_at(&mut magic, 0)?;
        }
        if magic != MAGIC && magic != VOID {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unsupported format version"));
        }
        let mut stores =
            Stores { memory, records: BTreeMap::new(), end: MAGIC.len() as u64, is_void: magic == VOID };
        // An incomplete record at the end was never acknowledged.
        while stores.end + RECORD as u64 <= len {
            let (mut head, position) = ([0; MASK_AT], stores.end);
            stores.memory.read_exact_at(&mut head, position)?;
            stores.end += RECORD as u64;
            let head = u128::from_le_bytes(head);
            if head as u64 != 0 {
                stores.insert((Ino(head as u64), (head >> u64::BITS) as u64), position)?;
            }
        }
        Ok(stores)
    }

    /// Marks all stores as lost. Other mounts may have written the same bytes since their session was fenced.
    pub(crate) fn void(&mut self) -> io::Result<()> {
        if self.records.is_empty() { Ok(()) } else { self.memory.write_all_at(&VOID, 0) }
    }

    /// Removes the stores if they were marked as lost before they were read. Returns whether they were.
    pub(super) fn clear_if_void(&mut self) -> bool {
        let is_void = std::mem::take(&mut self.is_void);
        if is_void {
            self.records.clear();
            // If this fails, the next engine finds them marked again.
            let _ = self.remove(&Run(Vec::new()));
        }
        is_void
    }

    /// The files that have stores, some of them repeatedly.
    pub(super) fn files(&self) -> impl Iterator<Item = Ino> {
        self.records.keys().map(|(ino, _)| *ino)
    }

    pub(super) fn has(&self, ino: Ino) -> bool {
        self.records.range((ino, 0)..=(ino, u64::MAX)).next().is_some()
    }

    /// Adds the bytes in which `new` differs from `old`. Both begin at `offset`, and are equally long.
    pub(super) fn add(&mut self, ino: Ino, offset: u64, old: &[u8], new: &[u8]) -> io::Result<()> {
        for (block, within, part) in blocks(offset, new.len()) {
            let (old, new) = (&old[part.clone()], &new[part]);
            if old == new {
                continue;
            }
            let mut record = self.read((ino, block))?.unwrap_or_else(|| vec![0; RECORD]);
            for (at, (_, byte)) in (within..).zip(old.iter().zip(new)).filter(|(_, (old, new))| old != new) {
                record[MASK_AT + at / 8] |= 1 << (at % 8);
                record[DATA_AT + at] = *byte;
            }
            self.append((ino, block), record)?;
        }
        Ok(())
    }

    /// Lays the stores over `bytes`, which are those of the file from `offset` on.
    pub(super) fn overlay(&self, ino: Ino, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        for (block, within, part) in blocks(offset, bytes.len()) {
            let Some(record) = self.read((ino, block))? else { continue };
            for (at, byte) in (within..).zip(&mut bytes[part]) {
                if record[MASK_AT + at / 8] & 1 << (at % 8) != 0 {
                    *byte = record[DATA_AT + at];
                }
            }
        }
        Ok(())
    }

    /// The first blocks of a file that have stores.
    pub(super) fn first_run(&self, ino: Ino) -> Option<Run> {
        let records = self.records.range((ino, 0)..=(ino, u64::MAX));
        let ((_, first), _) = records.clone().next()?;
        let consecutive = records.zip(*first..).take_while(|((key, _), block)| key.1 == *block);
        Some(Run(consecutive.take(RUN_MAX).map(|((key, position), _)| (*key, *position)).collect()))
    }

    /// Removes the stores of a run, except in blocks that have had further ones since.
    pub(super) fn remove(&mut self, run: &Run) -> io::Result<()> {
        for (key, position) in &run.0 {
            if self.records.get(key) == Some(position) {
                self.records.remove(key);
                self.erase(*position)?;
            }
        }
        if self.records.is_empty() {
            self.memory.set_len(0)?;
            self.end = MAGIC.len() as u64;
        }
        Ok(())
    }

    /// Removes the stores of a file from `size` on.
    pub(super) fn truncate(&mut self, ino: Ino, size: u64) -> io::Result<()> {
        let last = (ino, size / BLOCK as u64);
        if let Some(mut record) = self.read(last)? {
            for at in (size % BLOCK as u64) as usize..BLOCK {
                record[MASK_AT + at / 8] &= !(1 << (at % 8));
            }
            self.append(last, record)?;
        }
        let behind = self.records.range((ino, size.div_ceil(BLOCK as u64))..=(ino, u64::MAX));
        self.remove(&Run(behind.map(|(key, position)| (*key, *position)).collect()))
    }

    fn read(&self, key: (Ino, u64)) -> io::Result<Option<Vec<u8>>> {
        let Some(position) = self.records.get(&key) else { return Ok(None) };
        let mut record = vec![0; RECORD];
        self.memory.read_exact_at(&mut record, *position)?;
        Ok(Some(record))
    }

    /// A record is never changed in place, because a kill could leave half of the change.
    fn append(&mut self, key: (Ino, u64), mut record: Vec<u8>) -> io::Result<()> {
        let (head, position) = (u128::from(key.0.0) | u128::from(key.1) << u64::BITS, self.end);
        record[..MASK_AT].copy_from_slice(&head.to_le_bytes());
        if self.records.is_empty() {
            self.memory.write_all_at(&MAGIC, 0)?;
        }
        self.memory.write_all_at(&record, position)?;
        self.end += RECORD as u64;
        self.insert(key, position)
    }

    fn insert(&mut self, key: (Ino, u64), position: u64) -> io::Result<()> {
        self.records.insert(key, position).map_or(Ok(()), |older| self.erase(older))
    }

    fn erase(&self, position: u64) -> io::Result<()> {
        self.memory.write_all_at(&0_u64.to_le_bytes(), position)
    }
}

#[cfg(test)]
mod tests {
    use super::{BLOCK, File, FileExt, Ino, RECORD, Stores};

    const FILE: Ino = Ino(7);

    fn shown(memory: &File) -> Vec<(usize, u8)> {
        let (stores, mut bytes) = (Stores::open(memory.try_clone().expect("a descriptor")), [9; 3 * BLOCK]);
        stores.and_then(|stores| stores.overlay(FILE, 0, &mut bytes)).expect("the stores");
        bytes.into_iter().enumerate().filter(|(_, byte)| *byte != 9).collect()
    }

    #[test]
    fn the_next_engine_finds_the_changed_bytes_in_this_format() {
        let memory = tempfile::tempfile().expect("a file");
        let mut stores = Stores::open(memory.try_clone().expect("a descriptor")).expect("no stores");
        stores.add(FILE, 4_094, &[0; 4], &[0, 1, 2, 0]).expect("room");
        let mut second = [0; RECORD];
        memory.read_exact_at(&mut second, 8 + RECORD as u64).expect("a record");
        assert_eq!((second[0], second[8], second[16], second[528]), (7, 1, 1, 2));

        // A byte that has returned to its first value still counts as changed.
        stores.add(FILE, 4_096, &[2, 0, 0], &[0, 0, 3]).expect("room");
        stores.add(FILE, 9_000, &[0], &[4]).expect("room");
        memory.write_all_at(&[7; 100], stores.end).expect("an incomplete record");
        assert_eq!(shown(&memory), [(4_095, 1), (4_096, 0), (4_098, 3), (9_000, 4)]);
        stores.truncate(FILE, 4_097).expect("room");
        assert_eq!(shown(&memory), [(4_095, 1), (4_096, 0)]);

        let run = stores.first_run(FILE).expect("stores");
        assert_eq!(run.range(), 0..8_192);
        stores.remove(&run).expect("removed");
        assert_eq!((stores.has(FILE), memory.metadata().expect("fstat").len()), (false, 0));

        stores.add(FILE, 0, &[0], &[1]).and_then(|()| stores.void()).expect("room");
        assert!(Stores::open(memory.try_clone().expect("a descriptor")).expect("the stores").clear_if_void());
        assert_eq!(shown(&memory), []);
    }
}
