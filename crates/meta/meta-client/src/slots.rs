//! The table of a session's command slots: which are free, and each slot's last sequence number.

use std::collections::BTreeSet;

pub(crate) use namespace::JOURNAL_SLOT;

/// How many commands of one session can be in flight.
pub(crate) const SLOTS: usize = 256;

/// The free slots, and every slot's last sequence number.
///
/// A slot that is taken and never given back stays unusable. That is intended if its command's outcome is
/// unknown, because another command with the same sequence number could receive the first command's reply.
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

    /// The table of a resumed exclusive session: slot 0 has reached the sequence number `last`, and the
    /// others were never used.
    pub(crate) fn resumed(last: u64) -> SlotTable {
        let mut table = SlotTable::new();
        table.last[0] = last;
        table
    }

    /// The sequence number of a slot's next command.
    pub(crate) fn next_of(&self, slot: u8) -> u64 {
        self.last[usize::from(slot)] + 1
    }

    /// Takes the lowest free slot, and returns it with the sequence number for its next command. Low slots
    /// come first, so that a session without concurrency needs only one slot row at the service.
    pub(crate) fn take(&mut self) -> Option<(u8, u64)> {
        let slot = self.free.pop_first()?;
        Some((slot, self.last[usize::from(slot)] + 1))
    }

    /// Keeps [`JOURNAL_SLOT`] from being taken for other commands.
    pub(crate) fn with_journal_slot(mut self) -> SlotTable {
        self.free.remove(&JOURNAL_SLOT);
        self
    }

    /// Restores a slot's state from a previous process: its last sequence number, and whether it is still
    /// taken.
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

    /// Advances a taken slot's sequence number, because its command has a reply.
    pub(crate) fn answered(&mut self, slot: u8) {
        self.last[usize::from(slot)] += 1;
    }

    /// Frees a taken slot. If its command was not [answered](SlotTable::answered), the service refused it
    /// without logging it, and the next command reuses the sequence number.
    pub(crate) fn give_back(&mut self, slot: u8) {
        assert!(self.free.insert(slot), "a free slot was given back");
    }
}
