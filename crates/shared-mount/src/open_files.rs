//! The table of a mount's open files, in memory that outlives the engine; docs/FORMATS/open-files.md has its format.
//!
//! The kernel keeps open files and their pages across a failover. The next engine must know them in order to drop the pages
//! before it returns the leases that covered them.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

use namespace::Lease;
use types::{Errno, Ino};
use vfs::Handle;

use crate::nodeid::NodeId;

const RECORD: usize = 16;

/// The first record.
const HEADER: [u8; RECORD] = *b"HFOPENS\x01\0\0\0\0\0\0\0\0";

/// What a record says of a node ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fact {
    /// It is open with this handle.
    Open(Handle),
    /// The kernel may have pages of it, under this lease.
    Pages(Lease),
}

/// The position of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot(u64);

/// See the module.
pub struct OpenFiles {
    memory: File,
    free: Vec<Slot>,
    /// The number of records, including the header.
    count: u64,
    found: Vec<(Slot, NodeId, Fact)>,
}

impl Fact {
    /// A handle always has one of its highest bits set.
    fn word(self) -> u64 {
        match self {
            Fact::Open(handle) => handle.0,
            Fact::Pages(Lease::None | Lease::Name) => 1,
            Fact::Pages(Lease::Read) => 2,
            Fact::Pages(Lease::Write) => 3,
        }
    }

    fn of(word: u64) -> Fact {
        match word {
            1 => Fact::Pages(Lease::None),
            2 => Fact::Pages(Lease::Read),
            3 => Fact::Pages(Lease::Write),
            word => Fact::Open(Handle(word)),
        }
    }
}

impl OpenFiles {
    /// Reads the table in `memory`, or creates it if that is empty.
    ///
    /// # Errors
    /// The memory cannot be read or written, or has another format.
    pub fn open(mut memory: File) -> io::Result<OpenFiles> {
        let mut bytes = Vec::new();
        memory.rewind()?;
        memory.read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            memory.write_all_at(&HEADER, 0)?;
        } else if !bytes.starts_with(&HEADER) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "unsupported format version"));
        }
        let mut table = OpenFiles { memory, free: Vec::new(), count: 1, found: Vec::new() };
        for record in bytes.as_chunks::<RECORD>().0.iter().skip(1) {
            let (slot, record) = (Slot(table.count), u128::from_le_bytes(*record));
            table.count += 1;
            match record as u64 {
                0 => table.free.push(slot),
                id => table.found.push((slot, NodeId(Ino(id)), Fact::of((record >> u64::BITS) as u64))),
            }
        }
        Ok(table)
    }

    /// The records that an earlier engine left. The second call returns nothing.
    pub(crate) fn take_found(&mut self) -> Vec<(Slot, NodeId, Fact)> {
        std::mem::take(&mut self.found)
    }

    /// Adds a record. `ENOMEM` if the table cannot grow.
    pub(crate) fn add(&mut self, id: NodeId, fact: Fact) -> Result<Slot, Errno> {
        let slot = self.free.pop().unwrap_or(Slot(self.count));
        self.write(slot, u128::from(id.0.0) | u128::from(fact.word()) << u64::BITS).map_err(|error| {
            tracing::error!(%error, "cannot record an open file");
            Errno::ENOMEM
        })?;
        self.count = self.count.max(slot.0 + 1);
        Ok(slot)
    }

    pub(crate) fn remove(&mut self, slot: Slot) {
        match self.write(slot, 0) {
            Ok(()) => self.free.push(slot),
            Err(error) => tracing::error!(%error, "cannot remove the record of an open file"),
        }
    }

    fn write(&self, slot: Slot, record: u128) -> io::Result<()> {
        self.memory.write_all_at(&record.to_le_bytes(), slot.0 * RECORD as u64)
    }
}
