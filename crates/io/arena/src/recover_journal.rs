//! Recovers the command journal after the engine died.

use std::collections::{HashMap, VecDeque};

use crate::entry::{self, IN_ORDER, SLOT_MAX, WITHDRAWN, WRAPS};
use crate::journal::{ACKED_MARK, CommandJournal, HEAD_MARK, Held, State, is_place};
use crate::layout::{JOURNAL, SLOTS, u32_at};
use crate::memory::Memory;
use crate::recover::RecoverError;
use crate::ring::{RING_START, Ring};

/// The recovered command journal: the locally executed commands, and the batches that were in flight.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FoundCommandJournal {
    /// The entries that may be unacknowledged or whose requests may be resent, in order and without gaps.
    pub entries: Vec<FoundEntry>,
    /// The metadata service has stored all entries up to this sequence number.
    pub acked: u64,
    /// The last sequence number that the command slot used.
    pub seq: u64,
    /// The first and last entry of each batch whose outcome is unknown. Their sequence numbers are consecutive, and end with
    /// `seq`. They may have arrived, so they must be resent first, with the same numbers and the same bytes.
    pub busy: Vec<(u64, u64)>,
}

impl FoundCommandJournal {
    /// The sequence number of the last batch whose outcome is known.
    pub fn answered_seq(&self) -> u64 {
        self.seq - self.busy.len() as u64
    }

    /// The one of the `busy` batches that has this sequence number.
    pub fn batch(&self, seq: u64) -> Option<(u64, u64)> {
        let index = seq.checked_sub(self.answered_seq() + 1)?;
        self.busy.get(usize::try_from(index).ok()?).copied()
    }
}

/// A recovered journal entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundEntry {
    /// The entry's journal sequence number.
    pub jseq: u64,
    /// The unique ID of the FUSE request that caused the command, or 0 if there is none.
    pub unique: u64,
    /// The command.
    pub command: Vec<u8>,
    /// Whether the command was withdrawn. It keeps its sequence number but has no effect.
    pub is_withdrawn: bool,
}

impl CommandJournal {
    /// Rebuilds the command journal from the arena's memory, no matter when the engine died.
    pub(crate) fn recover(memory: Memory) -> Result<(CommandJournal, FoundCommandJournal), RecoverError> {
        let damaged = |at| RecoverError::JournalDamaged { at };
        let mut bytes = vec![0; JOURNAL.1 as usize];
        memory.read(JOURNAL.0, &mut bytes)?;
        let mark = |at: u64| entry::read_mark(&bytes[(at - JOURNAL.0) as usize..]).ok_or(damaged(at));
        let (head, first) = mark(HEAD_MARK)?;
        let (_, acked) = mark(ACKED_MARK)?;
        if !is_place(head) || first == 0 {
            return Err(damaged(HEAD_MARK));
        }
        let (mut entries, mut held, mut awaited) = (Vec::new(), VecDeque::new(), HashMap::new());
        let (mut at, mut wrapped) = (head, false);
        loop {
            let rest = &bytes[(at - JOURNAL.0) as usize..];
            match u32_at(rest, 0) {
                0 => break,
                WRAPS if !wrapped => {
                    (at, wrapped) = (RING_START, true);
                    // The wrap marker is written only after the entry at the ring's start is complete, so
                    // that entry must exist.
                    if u32_at(&bytes[(at - JOURNAL.0) as usize..], 0) == 0 {
                        return Err(damaged(at));
                    }
                    continue;
                }
                IN_ORDER | WITHDRAWN => {}
                _ => return Err(damaged(at)),
            }
            let jseq = first + held.len() as u64;
            let found = entry::read(rest, at, jseq).ok_or(damaged(at))?;
            let unique = if found.is_withdrawn { 0 } else { found.unique };
            let (command, is_withdrawn) = (found.command.to_vec(), found.is_withdrawn);
            held.push_back(Held { at, command: command.len() as u32, room: found.room, unique });
            if unique != 0 {
                awaited.insert(unique, jseq);
            }
            at += found.size;
            if wrapped && at >= head {
                return Err(damaged(at));
            }
            entries.push(FoundEntry { jseq, unique, command, is_withdrawn });
        }
        let last = first + held.len() as u64 - 1;
        // The head never passes an unacknowledged entry, and only existing entries can be acknowledged.
        if acked < first - 1 || acked > last {
            return Err(damaged(ACKED_MARK));
        }
        let mut slot = [0; SLOT_MAX];
        memory.read(SLOTS.0, &mut slot)?;
        let (seq, mut busy) = entry::read_slot(&slot).ok_or(damaged(SLOTS.0))?;
        // The slot still lists the batches that were acknowledged since it was written. The others must start right after those.
        let is_aligned = busy.is_empty() || busy.iter().any(|&(from, to)| from == acked + 1 || to == acked);
        if !is_aligned || busy.iter().any(|&(_, to)| to > last) {
            return Err(damaged(SLOTS.0));
        }
        busy.retain(|&(_, to)| to > acked);
        let (ring, scratch) = (Ring { head, tail: at }, Vec::new());
        let state = State { memory, ring, held, first, acked, awaited, scratch };
        Ok((CommandJournal::from_state(state), FoundCommandJournal { entries, acked, seq, busy }))
    }
}
