//! The list of verified files, which lets a pass skip them.
//!
//! The ledger is a file in the target's root, so it lasts as long as the copy does. Each entry is a 16-byte hash of the inode
//! numbers, sizes, mtimes and ctimes of a file and its copy. No program can set a ctime, so any change on either side
//! invalidates the entry. An entry is written after its data is durable. A lost or damaged entry only costs a comparison.

use std::ffi::CStr;
use std::fs::File;
use std::io::{BufReader, Read};
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, OFlags, unlinkat};

use crate::Options;
use crate::error::EntryError;
use crate::node::{self, Stat};
use crate::table::{Table, key};

/// The ledger's name in the target's root.
pub const NAME: &CStr = c".holdfast-migration";

const ENTRY: u64 = 16;

pub struct Ledger {
    file: File,
    end: Mutex<u64>,
    /// The entries of earlier passes.
    earlier: Table,
}

/// The entry that states that `copy` equals `original`. It omits device numbers, which differ between mounts.
pub fn entry(original: &Stat, copy: &Stat) -> u128 {
    let numbers = [original, copy].map(|Stat { inode, size, mtime, ctime, .. }| {
        [*inode, *size, mtime.0 as u64, mtime.1.into(), ctime.0 as u64, ctime.1.into()]
    });
    key(numbers.as_flattened())
}

impl Ledger {
    /// Reads the ledger in the directory `target`, or creates it.
    pub fn open(options: &Options<'_>, target: &File) -> Result<Ledger, EntryError> {
        let file = node::open(target, NAME, OFlags::RDWR | OFlags::CREATE).map_err(EntryError::target)?;
        let count = file.metadata().map_err(EntryError::Target)?.len() / ENTRY;
        let trusted = if options.compare_all { 0 } else { count };
        let mut earlier = Table::new(options.scratch, trusted).map_err(EntryError::Scratch)?;
        let mut entries = BufReader::with_capacity(1 << 20, &file);
        for _ in 0..trusted {
            let mut entry = [0; ENTRY as usize];
            entries.read_exact(&mut entry).map_err(EntryError::Target)?;
            earlier.insert(u128::from_le_bytes(entry).max(1), 0).map_err(EntryError::Scratch)?;
        }
        Ok(Ledger { file, end: Mutex::new(count * ENTRY), earlier })
    }

    pub fn remove(target: &File) -> Result<(), EntryError> {
        unlinkat(target, NAME, AtFlags::empty()).map_err(EntryError::target)
    }

    pub fn lists(&self, original: &Stat, copy: &Stat) -> Result<bool, EntryError> {
        Ok(self.earlier.get(entry(original, copy)).map_err(EntryError::Scratch)?.is_some())
    }

    pub fn append(&self, entries: &[u128]) -> Result<(), EntryError> {
        let bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.to_le_bytes()).collect();
        let mut end = self.end.lock();
        self.file.write_all_at(&bytes, *end).map_err(EntryError::Target)?;
        *end += bytes.len() as u64;
        Ok(())
    }
}
