//! Hard links within one pass.
//!
//! The first name of a source inode that the pass reaches gets the copy, and its other names become links to that. Names that
//! were links in an earlier pass may be separate files by now, so only one of them may keep their common inode in the target.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{AtFlags, linkat};

use crate::node::{self, Stat};
use crate::table::{Table, key};

/// The number of locks over which source inodes are spread.
const TURNS: usize = 64;

pub struct Links {
    turns: [Mutex<()>; TURNS],
    known: Mutex<Known>,
}

struct Known {
    /// The offset in `copies` for each source inode, and the target inodes that are taken.
    table: Table,
    /// For each copy: its inode number, the length of its path, and the path.
    copies: File,
    end: u64,
}

/// The copy of a source inode.
pub struct FirstCopy {
    pub inode: u64,
    path: Vec<u8>,
}

impl Links {
    pub fn new(scratch: &Path) -> io::Result<Links> {
        let known = Known { table: Table::new(scratch, 0)?, copies: tempfile::tempfile_in(scratch)?, end: 0 };
        Ok(Links { turns: std::array::from_fn(|_| Mutex::new(())), known: Mutex::new(known) })
    }

    /// Keeps other names of this source inode waiting. Hold it from [`Links::find`] until [`Links::remember`].
    pub fn turn(&self, original: &Stat) -> MutexGuard<'_, ()> {
        self.turns[original.inode as usize % TURNS].lock()
    }

    pub fn find(&self, original: &Stat) -> io::Result<Option<FirstCopy>> {
        let known = self.known.lock();
        let Some(offset) = known.table.get(key(&[original.device, original.inode]))? else { return Ok(None) };
        let mut head = [[0; 8]; 2];
        known.copies.read_exact_at(head.as_flattened_mut(), offset)?;
        let [inode, len] = head.map(u64::from_le_bytes);
        let mut path = vec![0; len as usize];
        known.copies.read_exact_at(&mut path, offset + 16)?;
        Ok(Some(FirstCopy { inode, path }))
    }

    pub fn remember(&self, original: &Stat, inode: u64, path: &[u8]) -> io::Result<()> {
        let record = [&inode.to_le_bytes()[..], &(path.len() as u64).to_le_bytes()[..], path].concat();
        let mut known = self.known.lock();
        let offset = known.end;
        known.copies.write_all_at(&record, offset)?;
        known.end += record.len() as u64;
        known.table.insert(key(&[original.device, original.inode]), offset).map(drop)
    }

    /// Whether the caller may change this inode of the target, because no other name has taken it in this pass.
    pub fn take(&self, copy: &Stat) -> io::Result<bool> {
        Ok(copy.links <= 1 || self.known.lock().table.insert(key(&[copy.inode]), 0)?)
    }
}

impl FirstCopy {
    /// Gives the copy another name. `root` is the target's root.
    pub fn link(&self, root: &File, dir: &File, name: &CStr) -> io::Result<()> {
        let names = self.path.split(|byte| *byte == b'/').skip(1).map(CString::new);
        let mut names = names.collect::<Result<Vec<_>, _>>()?;
        let (last, mut parent) = (names.pop().unwrap_or_default(), None);
        for name in &names {
            parent = Some(node::open_dir(parent.as_ref().unwrap_or(root), name)?);
        }
        Ok(linkat(parent.as_ref().unwrap_or(root), &last, dir, name, AtFlags::empty())?)
    }
}
