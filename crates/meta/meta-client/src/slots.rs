//! The table of a session's command slots: which are free, and the sequence each has reached.

use std::collections::BTreeSet;

pub(crate) use namespace::JOURNAL_SLOT;

/// How many commands of one session can be in flight.
pub(crate) const SLOTS: usize = 256;

/// Slots that no command is using, and every slot's last sequence.
///
/// A slot that is taken and not given back stays unusable: that is the right end for a command whose fate is unknown,
/// because another command under the same sequence could be answered with the reply of the first.
#[derive(Debug)]
pub(crate) struct SlotTable {
    free: BTreeSet<u8>,
    last: [u64; SLOTS],
}

impl SlotTable {
    /// A new session's table: every slot is free, and its first sequence is 1.
    pub(crate) fn new() -> SlotTable {
        SlotTable { free: (0..=u8::MAX).collect(), last: [0; SLOTS] }
    }

    /// The table of a session that goes on: its first slot has reached `last`, the others were never used.
    pub(crate) fn resumed(last: u64) -> SlotTable {
        let mut table = SlotTable::new();
        table.last[0] = last;
        table
    }

    /// The sequence that the next command of a slot has.
    pub(crate) fn next_of(&self, slot: u8) -> u64 {
        self.last[usize::from(slot)] + 1
    }

    /// The lowest free slot and the sequence that its next command has. Low ones first, so that a session that does
    /// one thing at a time has one slot row.
    pub(crate) fn take(&mut self) -> Option<(u8, u64)> {
        let slot = self.free.pop_first()?;
        Some((slot, self.last[usize::from(slot)] + 1))
    }

    /// Keeps [`JOURNAL_SLOT`] from being taken for other commands.
    pub(crate) fn with_journal_slot(mut self) -> SlotTable {
        self.free.remove(&JOURNAL_SLOT);
        self
    }

    /// A slot has reached `last` in another process, where it may still be taken.
    pub(crate) fn found(&mut self, slot: u8, last: u64, is_taken: bool) {
        self.last[usize::from(slot)] = last;
        if is_taken {
            self.free.remove(&slot);
        }
    }

    /// How many slots are free.
    pub(crate) fn free_count(&self) -> usize {
        self.free.len()
    }

    /// The command of a taken slot was answered under its sequence.
    pub(crate) fn answered(&mut self, slot: u8) {
        self.last[usize::from(slot)] += 1;
    }

    /// A taken slot is free again. If its command was not [answered](SlotTable::answered), it was refused before it was logged, and the
    /// next one has the same sequence.
    pub(crate) fn give_back(&mut self, slot: u8) {
        assert!(self.free.insert(slot), "a free slot was given back");
    }
}
