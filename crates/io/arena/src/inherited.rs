//! What a shared mount carries from one session to the next. The caller encodes the replies.

use checksum::crc32c;

use crate::layout::{INHERITED, u32_at};
use crate::memory::{Memory, MemoryFailed};

/// The offsets of the flag that marks an abandoned arena, of the replies' length and checksum, and
/// of the replies.
const MARK_AT: u64 = INHERITED.0;
const HEAD_AT: u64 = INHERITED.0 + 8;
const REPLIES_AT: u64 = INHERITED.0 + 16;

/// A kind of call that syncs a whole mount. Each reports a loss once. The value is the offset of its flag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountSync {
    /// `holdfast sync`.
    Command = 4,
    /// syncfs(2).
    SystemCall = 5,
}

impl MountSync {
    pub(crate) const ALL: [MountSync; 2] = [MountSync::Command, MountSync::SystemCall];

    pub(crate) fn has_loss(self, memory: &Memory) -> Result<bool, MemoryFailed> {
        let mut flag = [0];
        memory.read(INHERITED.0 + self as u64, &mut flag).map(|()| flag != [0])
    }

    pub(crate) fn set_loss(self, memory: &mut Memory, has_loss: bool) -> Result<(), MemoryFailed> {
        memory.write(INHERITED.0 + self as u64, &[has_loss.into()], &[])
    }
}

/// The maximum size in bytes of the replies that are carried over to a new session.
pub const INHERITED_MAX: usize = (INHERITED.1 - 16) as usize;

/// Marks the arena as abandoned, and returns whether it was already marked.
pub(crate) fn abandon(memory: &mut Memory) -> Result<bool, MemoryFailed> {
    let mut mark = [0; 4];
    memory.read(MARK_AT, &mut mark)?;
    memory.write(MARK_AT, &1_u32.to_le_bytes(), &[])?;
    Ok(mark != [0; 4])
}

pub(crate) fn write(memory: &mut Memory, replies: &[u8]) -> Result<(), MemoryFailed> {
    assert!(replies.len() <= INHERITED_MAX, "the inherited replies exceed their area");
    let head = [(replies.len() as u32).to_le_bytes(), crc32c(replies).to_le_bytes()].concat();
    memory.write(HEAD_AT, &head, replies)
}

/// Reads the replies from earlier sessions. The result is empty if there are none or they are
/// corrupt.
pub(crate) fn read(memory: &Memory) -> Result<Vec<u8>, MemoryFailed> {
    let mut head = [0; 8];
    memory.read(HEAD_AT, &mut head)?;
    let mut replies = vec![0; INHERITED_MAX.min(u32_at(&head, 0) as usize)];
    memory.read(REPLIES_AT, &mut replies)?;
    Ok(if crc32c(&replies) == u32_at(&head, 4) { replies } else { Vec::new() })
}
