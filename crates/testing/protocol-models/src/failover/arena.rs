//! The model of the arena, the shared memory that outlives engines. Each change to it is one atomic store.

use crate::failover::kernel::Unique;
use crate::failover::scope::APPS;
use crate::failover::service::Command;

/// The sequence number of a write record.
pub(crate) type Dseq = u8;

/// The number of command slots: one for each application, and one for background work.
pub(crate) const SLOTS: usize = APPS + 1;

/// The number of request slots. An engine reads a request only if a slot is free.
pub(crate) const REQUESTS: usize = APPS;

/// The index of the command slot that is used for flushes and journal batches.
pub(crate) const BACKGROUND: usize = APPS;

/// A write that the engine has accepted into the arena.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Record {
    pub(crate) dseq: Dseq,
    pub(crate) unique: Unique,
    pub(crate) grant: u8,
    pub(crate) value: u8,
}

/// A command slot, which holds one command in flight. The command stays unchanged until its reply is known.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Slot {
    pub(crate) seq: u8,
    pub(crate) busy: Option<(Unique, Command)>,
}

/// A journal entry: a command that an exclusive mount has run locally. A commit carries the request ID of the write
/// that it commits.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Entry {
    pub(crate) jseq: u8,
    pub(crate) unique: Unique,
    pub(crate) command: Command,
}

impl Entry {
    pub(crate) fn is_commit(&self) -> bool {
        matches!(self.command, Command::Commit { .. })
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Arena {
    /// The requests saved in request slots, for kernels that cannot resend them. Sorted, and at most [`REQUESTS`].
    pub(crate) requests: Vec<Unique>,
    pub(crate) records: Vec<Record>,
    pub(crate) last_dseq: Dseq,
    pub(crate) slots: [Slot; SLOTS],
    pub(crate) journal: Vec<Entry>,
    pub(crate) last_jseq: u8,
    /// The journal entries up to this sequence number are durable at the metadata service.
    pub(crate) acked: u8,
}

impl Arena {
    pub(crate) fn take_request_slot(&mut self, unique: Unique) {
        self.requests.push(unique);
        self.requests.sort_unstable();
    }

    pub(crate) fn accept(&mut self, unique: Unique, grant: u8, value: u8) {
        self.last_dseq += 1;
        self.records.push(Record { dseq: self.last_dseq, unique, grant, value });
    }

    pub(crate) fn append(&mut self, unique: Unique, command: Command) {
        self.last_jseq += 1;
        self.journal.push(Entry { jseq: self.last_jseq, unique, command });
    }

    /// Puts a command in a slot, and increments the slot's sequence number in the same atomic store.
    pub(crate) fn take_slot(&mut self, slot: usize, unique: Unique, command: Command) {
        let slot = &mut self.slots[slot];
        slot.seq += 1;
        slot.busy = Some((unique, command));
    }

    pub(crate) fn free_slot(&self) -> Option<usize> {
        (0..BACKGROUND).find(|slot| self.slots[*slot].busy.is_none())
    }

    pub(crate) fn slot_of(&self, unique: Unique) -> Option<usize> {
        (0..BACKGROUND)
            .find(|slot| self.slots[*slot].busy.as_ref().is_some_and(|(owner, _)| *owner == unique))
    }

    /// The first write record that is not committed to the file's map yet. Records are committed in order.
    pub(crate) fn first_unmapped(&self, applied: Dseq) -> Option<Record> {
        self.records.iter().copied().find(|record| record.dseq > applied)
    }

    /// The value that a read returns. The newest uncommitted write record overrides the committed value `mapped`.
    pub(crate) fn over(&self, mapped: u8, applied: Dseq) -> u8 {
        self.records.last().filter(|record| record.dseq > applied).map_or(mapped, |record| record.value)
    }

    /// The journal entries that the metadata service has not acknowledged.
    pub(crate) fn unacked(&self) -> impl Iterator<Item = &Entry> {
        self.journal.iter().filter(|entry| entry.jseq > self.acked)
    }

    /// Whether the journal contains the command of request `unique`. Commits are ignored, because a real commit
    /// covers many writes and belongs to no request.
    pub(crate) fn has_entry_of(&self, unique: Unique) -> bool {
        self.journal.iter().any(|entry| entry.unique == unique && !entry.is_commit())
    }

    pub(crate) fn has_record_of(&self, unique: Unique) -> bool {
        self.records.iter().any(|record| record.unique == unique)
    }

    /// Whether the arena holds the effect of a request, so that it reaches the service even if the engine dies.
    pub(crate) fn holds(&self, unique: Unique) -> bool {
        self.has_record_of(unique)
            || self.unacked().any(|entry| entry.unique == unique)
            || self.slots.iter().any(|slot| slot.busy.as_ref().is_some_and(|(owner, _)| *owner == unique))
    }

    /// Whether the arena is empty, which shows that nothing has leaked.
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
            && self.records.is_empty()
            && self.journal.is_empty()
            && self.slots.iter().all(|slot| slot.busy.is_none())
    }
}
