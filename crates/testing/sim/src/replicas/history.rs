//! The history of what clients saw, and the check that it is linearizable: one order of all operations explains it.
//!
//! Each write makes a file of its own, and the service gives inode numbers out in the order in which it runs commands. So a
//! read is right if it has the files up to some number and no others, and if that fits what was answered before it began.

use std::collections::BTreeMap;
use std::time::Duration;

/// A command that made a file, or was to.
#[derive(Clone, Debug)]
pub struct Write {
    /// The file's name.
    pub name: Vec<u8>,
    /// When it was sent first.
    pub sent: Duration,
    /// When it was answered, and with which inode.
    pub answered: Option<(Duration, u64)>,
}

/// What a read found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// How many files there are.
    Count(u64),
    /// The inodes of all files.
    Files(Vec<u64>),
}

/// A look at all files.
#[derive(Clone, Debug)]
pub struct Read {
    /// When it was asked for.
    pub sent: Duration,
    /// When it was there.
    pub answered: Duration,
    /// What was there.
    pub found: Found,
}

/// All operations of all clients. Times are simulated, and no two are equal.
#[derive(Default)]
pub struct History {
    /// Writes, in any order.
    pub writes: Vec<Write>,
    /// Reads, in any order.
    pub reads: Vec<Read>,
}

impl History {
    /// Checks that the history is linearizable. `last`: name and inode of all files at the end.
    pub fn check(&self, last: &[(Vec<u8>, u64)]) -> Result<(), String> {
        let by_name: BTreeMap<&[u8], u64> = last.iter().map(|(name, ino)| (name.as_slice(), *ino)).collect();
        let mut numbers: Vec<u64> = last.iter().map(|(_, ino)| *ino).collect();
        numbers.sort_unstable();
        // When each was sent and answered, its place in the order, and whether it is a write, which has it alone.
        let mut events = Vec::new();
        for write in &self.writes {
            let name = String::from_utf8_lossy(&write.name);
            match (by_name.get(write.name.as_slice()), write.answered) {
                (None, Some(_)) => return Err(format!("{name} was acknowledged and is lost")),
                (Some(there), Some((_, ino))) if *there != ino => {
                    return Err(format!("{name} was acknowledged as inode {ino} and is {there}"));
                }
                (Some(there), answered) => {
                    events.push((write.sent, answered.map_or(Duration::MAX, |(at, _)| at), *there, true));
                }
                (None, None) => {}
            }
        }
        for read in &self.reads {
            events.push((read.sent, read.answered, newest(read, &numbers)?, false));
        }
        // An operation that was answered before another one began has a place before it; reads share theirs.
        let mut by_end = events.clone();
        by_end.sort_unstable_by_key(|(_, answered, ..)| *answered);
        events.sort_unstable_by_key(|(sent, ..)| *sent);
        let (mut ended, mut newest) = (by_end.into_iter().peekable(), 0);
        let mut known_by = None;
        for (sent, answered, place, is_write) in events {
            while let Some(before) = ended.next_if(|(_, answered, ..)| *answered < sent) {
                if before.2 > newest {
                    (newest, known_by) = (before.2, Some(before));
                }
            }
            if place < newest || (is_write && place == newest) {
                let what = if is_write { "write" } else { "read" };
                return Err(format!(
                    "a {what} from {sent:?} to {answered:?} has inode {place}, and {newest} was known before: {known_by:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The newest file that a read has; it must have all before that one. `all`: the inodes of all files at the end, in order.
fn newest(read: &Read, all: &[u64]) -> Result<u64, String> {
    let has = match &read.found {
        Found::Count(count) => usize::try_from(*count).unwrap_or(usize::MAX),
        Found::Files(found) => {
            let mut found = found.clone();
            found.sort_unstable();
            let up_to = found.last().map_or(0, |newest| all.partition_point(|ino| ino <= newest));
            if all[..up_to] != found {
                return Err(format!("a read at {:?} has {} of {up_to} files", read.sent, found.len()));
            }
            up_to
        }
    };
    match has.checked_sub(1).map(|last| all.get(last)) {
        None => Ok(0),
        Some(Some(newest)) => Ok(*newest),
        Some(None) => {
            Err(format!("a read at {:?} has {has} files, and {} are left of them", read.sent, all.len()))
        }
    }
}
