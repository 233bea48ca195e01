//! The in-memory index of buffered writes, by inode, by age and by FUSE request.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;

use types::{Dseq, Grant, Ino, Nanos};

use crate::layout::HEAD;
use crate::pieces::Pieces;

/// The metadata of an accepted write. Read its data with `Arena::read_record`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record {
    /// The file.
    pub ino: Ino,
    /// The write grant under which the write was accepted.
    pub grant: Grant,
    /// The write's sequence number within the session.
    pub dseq: Dseq,
    /// The file offset of the write.
    pub offset: u64,
    /// The length of the write, from 1 byte to 1 MiB.
    pub len: u32,
    /// The unique ID of the FUSE request that made the write, or 0 if there is none.
    pub unique: u64,
    /// When the write was accepted, by the caller's clock.
    pub time: Nanos,
    /// Whether the write must clear the file's setuid and setgid bits and its capabilities.
    pub kill_priv: bool,
    /// Whether an earlier engine recorded that the file's timestamps were set after this write
    /// ([`crate::Arena::times_are_set`]).
    pub times_set: bool,
    /// The offset of the record's header in the arena.
    pub(crate) at: u64,
}

impl Record {
    /// Returns the byte range of the file that the write covers.
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.len)
    }

    pub(crate) fn data_at(&self) -> u64 {
        self.at + HEAD
    }
}

/// The totals of one inode's buffered writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The file.
    pub ino: Ino,
    /// The number of buffered writes.
    pub records: usize,
    /// The total length of the writes. Overlapping bytes count once for each write.
    pub bytes: u64,
    /// The highest end offset of any write, and so a lower bound for the file's size.
    pub end: u64,
    /// The sequence number of the oldest write.
    pub first: Dseq,
    /// The sequence number of the newest write.
    pub last: Dseq,
    /// When the oldest write was accepted.
    pub oldest: Nanos,
    /// When the newest write was accepted, which is the file's mtime.
    pub newest: Nanos,
    /// The write grant of the newest write.
    pub grant: Grant,
}

/// All live records.
#[derive(Debug, Default)]
pub(crate) struct Index {
    inodes: HashMap<Ino, InodeRecords>,
    /// Inodes by their oldest record.
    by_age: BTreeMap<Dseq, Ino>,
    by_unique: HashMap<u64, (Ino, Dseq)>,
    bytes: u64,
    records: usize,
}

#[derive(Debug, Default)]
struct InodeRecords {
    /// The inode's buffered writes in sequence number order.
    records: VecDeque<Record>,
    /// A monotonic queue that tracks the highest end offset: the records whose end no later record reaches,
    /// with those ends. The first entry is the maximum.
    ends: VecDeque<(Dseq, u64)>,
    bytes: u64,
    pieces: Pieces,
}

impl Index {
    /// Adds a record. Its sequence number must exceed those of the inode's other records.
    pub(crate) fn push(&mut self, record: Record) {
        let inode = self.inodes.entry(record.ino).or_default();
        assert!(
            inode.records.back().is_none_or(|last| last.dseq < record.dseq),
            "records come in dseq order"
        );
        if inode.records.is_empty() {
            self.by_age.insert(record.dseq, record.ino);
        }
        if record.unique != 0 {
            self.by_unique.insert(record.unique, (record.ino, record.dseq));
        }
        self.bytes += u64::from(record.len);
        self.records += 1;
        inode.push(record);
    }

    /// Removes and returns an inode's records up to `through`, oldest first.
    pub(crate) fn pop_through(&mut self, ino: Ino, through: Dseq) -> Vec<Record> {
        let Some(inode) = self.inodes.get_mut(&ino) else { return Vec::new() };
        let mut popped = Vec::new();
        while inode.records.front().is_some_and(|record| record.dseq <= through) {
            popped.extend(inode.pop());
        }
        let Some(first) = popped.first() else { return popped };
        self.by_age.remove(&first.dseq);
        match inode.records.front() {
            Some(next) => {
                self.by_age.insert(next.dseq, ino);
            }
            None => {
                self.inodes.remove(&ino);
            }
        }
        for record in &popped {
            // A split or repeated request may have a later record with the same unique ID, whose entry must
            // stay.
            if self.by_unique.get(&record.unique) == Some(&(ino, record.dseq)) {
                self.by_unique.remove(&record.unique);
            }
            self.bytes -= u64::from(record.len);
        }
        self.records -= popped.len();
        popped
    }

    pub(crate) fn records(&self, ino: Ino) -> impl Iterator<Item = &Record> {
        self.inodes.get(&ino).into_iter().flat_map(|inode| inode.records.iter())
    }

    pub(crate) fn records_after(&self, ino: Ino, after: Dseq) -> impl Iterator<Item = &Record> {
        self.inodes.get(&ino).into_iter().flat_map(move |inode| {
            inode.records.range(inode.records.partition_point(|record| record.dseq <= after)..)
        })
    }

    pub(crate) fn last(&self, ino: Ino) -> Option<Dseq> {
        self.inodes.get(&ino)?.records.back().map(|record| record.dseq)
    }

    pub(crate) fn find(&self, ino: Ino, dseq: Dseq) -> Option<Record> {
        let records = &self.inodes.get(&ino)?.records;
        let at = records.binary_search_by_key(&dseq, |record| record.dseq).ok()?;
        Some(records[at])
    }

    pub(crate) fn find_unique(&self, unique: u64) -> Option<Record> {
        let (ino, dseq) = self.by_unique.get(&unique)?;
        self.find(*ino, *dseq)
    }

    pub(crate) fn summary(&self, ino: Ino) -> Option<Summary> {
        let inode = self.inodes.get(&ino)?;
        let (first, last) = (inode.records.front()?, inode.records.back()?);
        Some(Summary {
            ino,
            records: inode.records.len(),
            bytes: inode.bytes,
            end: inode.ends.front()?.1,
            first: first.dseq,
            last: last.dseq,
            oldest: first.time,
            newest: last.time,
            grant: last.grant,
        })
    }

    /// Inodes with records, the one with the oldest record first.
    pub(crate) fn by_age(&self) -> impl Iterator<Item = Ino> {
        self.by_age.values().copied()
    }

    /// Returns the visible parts of an inode's buffered writes within `range`, as file ranges and arena
    /// offsets.
    pub(crate) fn shown(&self, ino: Ino, range: Range<u64>) -> impl Iterator<Item = (Range<u64>, u64)> {
        self.inodes.get(&ino).into_iter().flat_map(move |inode| inode.pieces.within(range.clone()))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn count(&self) -> usize {
        self.records
    }
}

impl InodeRecords {
    fn push(&mut self, record: Record) {
        let range = record.range();
        while self.ends.back().is_some_and(|(_, end)| *end <= range.end) {
            self.ends.pop_back();
        }
        self.ends.push_back((record.dseq, range.end));
        self.bytes += u64::from(record.len);
        self.pieces.cover(range, record.dseq, record.data_at());
        self.records.push_back(record);
    }

    fn pop(&mut self) -> Option<Record> {
        let record = self.records.pop_front()?;
        if self.ends.front().is_some_and(|(dseq, _)| *dseq == record.dseq) {
            self.ends.pop_front();
        }
        self.bytes -= u64::from(record.len);
        self.pieces.uncover(record.range(), record.dseq);
        Some(record)
    }
}
