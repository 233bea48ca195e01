//! Write-back errors of accepted writes, kept so that every open handle of the file reports them once.

use std::collections::{BTreeSet, HashMap};

use types::{Errno, Ino};

use crate::layout::{ERRORS, u32_at, u64_at};
use crate::memory::{Memory, MemoryFailed};

const ENTRY: u64 = 16;
const ENTRIES: u64 = ERRORS.1 / ENTRY;

/// The bit of an inode's stored count that marks a loss which no call has reported.
const UNREPORTED: u32 = 1 << 31;

/// An inode's write-back error state. A file handle that last saw a different count has not reported the
/// latest error yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LateError {
    /// The number of errors since the arena was created. It wraps around.
    pub count: u32,
    /// The last error, if there was one.
    pub errno: Option<Errno>,
}

/// The table of write-back errors. When it is full, its entries are merged into one that applies to every
/// inode. An error may then be reported spuriously, but is never missed.
#[derive(Debug, Default)]
pub(crate) struct LateErrors {
    own: HashMap<Ino, (u64, LateError)>,
    /// The indexes of unused table entries below the highest one used.
    free: Vec<u64>,
    shared: LateError,
    /// The inodes in `own` that are marked as [`UNREPORTED`].
    pub(crate) unreported: BTreeSet<Ino>,
}

impl LateErrors {
    pub(crate) fn get(&self, ino: Ino) -> LateError {
        let own = self.own.get(&ino).map_or(LateError::default(), |(_, error)| *error);
        LateError { count: own.count.wrapping_add(self.shared.count), errno: own.errno.or(self.shared.errno) }
    }

    pub(crate) fn raise(&mut self, memory: &mut Memory, ino: Ino, errno: Errno) -> Result<(), MemoryFailed> {
        if !self.own.contains_key(&ino) && self.own.len() as u64 + 1 == ENTRIES {
            self.fold(memory, errno)?;
        }
        let (entry, count) = match self.own.get(&ino) {
            Some((entry, error)) => (*entry, error.count),
            None => (self.free.last().copied().unwrap_or(self.own.len() as u64 + 1), 0),
        };
        if entry < ENTRIES {
            self.store(memory, (ino, entry), count.wrapping_add(1), errno)?;
            self.free.pop_if(|free| *free == entry);
        }
        Ok(())
    }

    /// Raises the shared count above the count of every inode, and frees their entries. Otherwise each further error would reach
    /// all open files. Entries with `ENOLCK` stay, because they also mark lost locks.
    fn fold(&mut self, memory: &mut Memory, errno: Errno) -> Result<(), MemoryFailed> {
        let folded = self.own.iter().filter(|(_, (_, error))| error.errno != Some(Errno::ENOLCK));
        let mut folded: Vec<(u64, Ino, u32)> =
            folded.map(|(ino, (entry, error))| (*entry, *ino, error.count)).collect();
        let highest = folded.iter().map(|(.., count)| *count).max().unwrap_or(0);
        self.store(memory, (Ino(0), 0), self.shared.count.wrapping_add(highest).wrapping_add(1), errno)?;
        folded.sort_unstable();
        folded.into_iter().rev().try_for_each(|(entry, ino, _)| self.remove(memory, ino, entry))
    }

    fn remove(&mut self, memory: &mut Memory, ino: Ino, entry: u64) -> Result<(), MemoryFailed> {
        memory.write(ERRORS.0 + entry * ENTRY, &[0; ENTRY as usize], &[])?;
        self.own.remove(&ino);
        self.unreported.remove(&ino);
        self.free.push(entry);
        Ok(())
    }

    /// Undoes the last [`LateErrors::raise`] for an inode, if it has its own table entry.
    pub(crate) fn withdraw(
        &mut self,
        memory: &mut Memory,
        ino: Ino,
        previous: Errno,
    ) -> Result<(), MemoryFailed> {
        match self.own.get(&ino).copied() {
            Some((entry, LateError { count: 1, .. })) => self.remove(memory, ino, entry),
            Some((entry, error)) => self.store(memory, (ino, entry), error.count.wrapping_sub(1), previous),
            None => Ok(()),
        }
    }

    /// Changes an inode's last error code but not its error count, if it has its own table entry.
    pub(crate) fn replace(
        &mut self,
        memory: &mut Memory,
        ino: Ino,
        errno: Errno,
    ) -> Result<(), MemoryFailed> {
        let Some((entry, error)) = self.own.get(&ino).copied() else { return Ok(()) };
        self.store(memory, (ino, entry), error.count, errno)
    }

    /// Marks or unmarks an inode, if it has its own table entry.
    pub(crate) fn set_unreported(
        &mut self,
        memory: &mut Memory,
        ino: Ino,
        is_unreported: bool,
    ) -> Result<(), MemoryFailed> {
        let Some(&(entry, LateError { count, errno: Some(errno) })) = self.own.get(&ino) else {
            return Ok(());
        };
        if is_unreported {
            self.unreported.insert(ino)
        } else {
            self.unreported.remove(&ino)
        };
        self.store(memory, (ino, entry), count, errno)
    }

    /// The inodes whose last error is `errno`, in ascending order.
    pub(crate) fn with_errno(&self, errno: Errno) -> Vec<Ino> {
        let mut inos: Vec<Ino> = self
            .own
            .iter()
            .filter(|(_, (_, error))| error.errno == Some(errno))
            .map(|(ino, _)| *ino)
            .collect();
        inos.sort_unstable();
        inos
    }

    /// Writes the table into the memory of a new arena.
    pub(crate) fn copy_to(&self, memory: &mut Memory) -> Result<LateErrors, MemoryFailed> {
        let mut copy = LateErrors {
            free: self.free.clone(),
            unreported: self.unreported.clone(),
            ..LateErrors::default()
        };
        let own = self.own.iter().map(|(ino, (entry, error))| ((*ino, *entry), *error));
        for (place, error) in own.chain([((Ino(0), 0), self.shared)]) {
            if let Some(errno) = error.errno {
                copy.store(memory, place, error.count, errno)?;
            }
        }
        Ok(copy)
    }

    fn store(
        &mut self,
        memory: &mut Memory,
        (ino, entry): (Ino, u64),
        count: u32,
        errno: Errno,
    ) -> Result<(), MemoryFailed> {
        let error = LateError { count, errno: Some(errno) };
        let mut bytes = [0; ENTRY as usize];
        bytes[..8].copy_from_slice(&ino.0.to_le_bytes());
        let mark = if self.unreported.contains(&ino) { UNREPORTED } else { 0 };
        bytes[8..12].copy_from_slice(&(count & !UNREPORTED | mark).to_le_bytes());
        bytes[12..].copy_from_slice(&errno.0.to_le_bytes());
        memory.write(ERRORS.0 + entry * ENTRY, &bytes, &[])?;
        match entry {
            0 => self.shared = error,
            _ => drop(self.own.insert(ino, (entry, error))),
        }
        Ok(())
    }

    pub(crate) fn recover(memory: &Memory) -> Result<LateErrors, MemoryFailed> {
        let mut bytes = vec![0; ERRORS.1 as usize];
        memory.read(ERRORS.0, &mut bytes)?;
        let mut errors = LateErrors::default();
        for (entry, bytes) in bytes.chunks_exact(ENTRY as usize).enumerate() {
            let errno = u32_at(bytes, 12) as i32;
            if errno == 0 {
                errors.free.extend((entry > 0).then_some(entry as u64));
                continue;
            }
            let (ino, count) = (Ino(u64_at(bytes, 0)), u32_at(bytes, 8));
            let error = LateError { count: count & !UNREPORTED, errno: Some(Errno(errno)) };
            if entry == 0 {
                errors.shared = error;
                continue;
            }
            errors.own.insert(ino, (entry as u64, error));
            errors.unreported.extend((count & UNREPORTED != 0).then_some(ino));
        }
        let highest = errors.own.values().map(|(entry, _)| *entry).max().unwrap_or(0);
        errors.free.retain(|entry| *entry < highest);
        errors.free.shrink_to_fit();
        Ok(errors)
    }
}
