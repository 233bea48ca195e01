//! File locks of a coherence test: the model of what an open file holds, and the system calls.
//!
//! Both kinds belong to an open file description, so that one process can have many owners.

use std::os::fd::BorrowedFd;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use rustix::fs::{FlockOperation, flock};
use rustix::io::{self, Errno};

/// Record locks lie within the first so many bytes.
pub const BYTES: u8 = 4;

/// What is locked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The file, by flock(2).
    File,
    /// The bytes from the first to the last, by `F_OFD_SETLK`.
    Bytes(u8, u8),
}

/// How it is locked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Level {
    /// Not at all.
    #[default]
    Unlocked,
    /// For reading.
    Shared,
    /// For writing.
    Exclusive,
}

/// The locks of one open file: of each byte, and last that of flock(2).
#[derive(Clone, Copy, Default)]
pub struct Held([Level; BYTES as usize + 1]);

impl Held {
    /// What [`set`] comes to beside the `others` that have the same file open.
    pub fn set(&mut self, scope: Scope, level: Level, others: &[Held]) -> io::Result<()> {
        let cells = match scope {
            Scope::File => usize::from(BYTES)..=usize::from(BYTES),
            Scope::Bytes(first, last) => usize::from(first)..=usize::from(last),
        };
        if scope == Scope::File {
            self.0[cells.clone()].fill(Level::Unlocked);
        }
        let conflicts = |other: &Level| {
            let both = [level, *other];
            both.contains(&Level::Exclusive) && !both.contains(&Level::Unlocked)
        };
        if others.iter().flat_map(|other| &other.0[cells.clone()]).any(conflicts) {
            return Err(Errno::AGAIN);
        }
        self.0[cells].fill(level);
        Ok(())
    }
}

/// Locks or unlocks, without waiting.
pub fn set(file: BorrowedFd<'_>, scope: Scope, level: Level) -> io::Result<()> {
    let (operation, kind) = match level {
        Level::Unlocked => (FlockOperation::Unlock, libc::F_UNLCK),
        Level::Shared => (FlockOperation::NonBlockingLockShared, libc::F_RDLCK),
        Level::Exclusive => (FlockOperation::NonBlockingLockExclusive, libc::F_WRLCK),
    };
    let Scope::Bytes(first, last) = scope else {
        // flock(2) leaves open whether a conversion that fails keeps the old lock.
        flock(file, FlockOperation::Unlock)?;
        return flock(file, operation);
    };
    let (l_start, l_len) = (first.into(), (last - first + 1).into());
    let range = libc::flock { l_type: kind as _, l_whence: libc::SEEK_SET as _, l_start, l_len, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_SETLK(&range))
        .map(drop)
        .map_err(|errno| Errno::from_raw_os_error(errno as i32))
}

/// Unlocks everything. close(2) does so too, but returns before the kernel tells a FUSE server of it.
pub fn release(file: BorrowedFd<'_>) -> io::Result<()> {
    [Scope::File, Scope::Bytes(0, BYTES - 1)]
        .into_iter()
        .try_for_each(|scope| set(file, scope, Level::Unlocked))
}
