//! The write-back journal of metadata commands that an exclusive mount has executed locally.
//!
//! The mount replies to the kernel before the metadata service has a command, so the command must survive an
//! engine crash. Entries are stored in a ring, and numbered consecutively (`jseq`).
//!
//! # Life of an entry
//!
//! 1. [`CommandJournal::append`] stores the command, with its FUSE request's unique ID and its reply.
//! 2. [`CommandJournal::set_busy`] records in the *command slot* which entries are about to be sent, and
//!    under which sequence numbers. A new engine resends exactly those batches, so the service can deduplicate
//!    them.
//! 3. [`CommandJournal::ack`] records that the service has stored the entries.
//! 4. The ring's head moves past an entry once it is acknowledged and its request has been answered. Until
//!    then, a resent request gets the stored reply instead of being executed again.
//!
//! # Crash atomicity
//!
//! A killed process can leave a prefix of a write, but never part of a write within one page. Every change
//! therefore becomes visible through one such write. An entry that fits in a page is written at once. A
//! longer one is written with a state word of zero, which is set afterwards. An entry that wraps to the start
//! of the ring becomes visible when the wrap marker is written at the old tail.

use std::collections::{HashMap, VecDeque};

use parking_lot::{Mutex, MutexGuard};

use crate::entry::{self, END_MARK, IN_ORDER, WITHDRAWN, WRAPS};
use crate::layout::{JOURNAL, PAGE, SLOTS};
use crate::memory::{Memory, MemoryFailed};
use crate::ring::{RING_END, RING_START, Ring};

/// The offsets of the journal's two marks: the ring's first entry, and the last entry that the metadata
/// service has acknowledged.
pub(crate) const HEAD_MARK: u64 = JOURNAL.0;
pub(crate) const ACKED_MARK: u64 = JOURNAL.0 + 64;

/// The most batches in flight that the command slot can list.
pub const BATCHES_MAX: usize = 8;

/// A metadata command to append to the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The unique ID of the FUSE request that caused the command, without its resend bit, or 0 if there is
    /// none.
    pub unique: u64,
    /// The command, in the caller's encoding.
    pub command: &'a [u8],
    /// The reply to the FUSE request, or empty if it is not known yet.
    pub reply: &'a [u8],
    /// The bytes to reserve for a reply that is stored later. It must be at least the length of `reply`.
    pub reply_room: usize,
}

/// Why a command was not appended. No part of it is visible.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AppendError {
    /// The journal is full until older entries are acknowledged and their requests are answered.
    #[error("the command journal is full")]
    Full,
    /// The kernel could not provide memory for the entry.
    #[error(transparent)]
    Memory(#[from] MemoryFailed),
}

/// The journal entry of a FUSE request that has already been executed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RanEntry {
    /// The entry's journal sequence number.
    pub jseq: u64,
    /// The reply to send, or `None` if it is not known yet.
    pub reply: Option<Vec<u8>>,
}

/// A mount's journal of locally executed commands, numbered consecutively from 1 (`jseq`). All methods can be
/// called from any thread, and each is atomic with respect to an engine crash.
#[derive(Debug)]
pub struct CommandJournal(Mutex<State>);

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) memory: Memory,
    pub(crate) ring: Ring,
    /// The entries in the ring, oldest first.
    pub(crate) held: VecDeque<Held>,
    /// The sequence number of the oldest entry in the ring.
    pub(crate) first: u64,
    pub(crate) acked: u64,
    /// Maps the unique ID of each request that may be resent to the sequence number of its entry.
    pub(crate) awaited: HashMap<u64, u64>,
    /// A reusable buffer for encoding entries.
    pub(crate) scratch: Vec<u8>,
}

/// An entry in the ring.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) at: u64,
    pub(crate) command: u32,
    pub(crate) room: u32,
    /// The FUSE request's unique ID, or 0 once the request can no longer be resent.
    pub(crate) unique: u64,
}

impl CommandJournal {
    /// Creates an empty journal and an unused command slot. This allocates the pages for the marks and the
    /// slot.
    pub(crate) fn create(mut memory: Memory) -> Result<CommandJournal, MemoryFailed> {
        memory.write(SLOTS.0, &entry::slot_word(0, false).to_le_bytes(), &[])?;
        memory.write(ACKED_MARK, &entry::mark(0, 0), &[])?;
        memory.write(HEAD_MARK, &entry::mark(RING_START, 1), &[])?;
        Ok(CommandJournal::from_state(State {
            memory,
            ring: Ring { head: RING_START, tail: RING_START },
            held: VecDeque::new(),
            first: 1,
            acked: 0,
            awaited: HashMap::new(),
            scratch: Vec::new(),
        }))
    }

    pub(crate) fn from_state(state: State) -> CommandJournal {
        CommandJournal(Mutex::new(state))
    }

    /// Appends a command and returns its sequence number. On return it survives an engine crash.
    ///
    /// # Panics
    ///
    /// If the entry is longer than 1 MiB, or the reply is longer than its reserved space.
    pub fn append(&self, entry: Entry<'_>) -> Result<u64, AppendError> {
        self.state().append(entry)
    }

    /// Returns whether the journal lacks space for an entry of `bytes`, including the space reserved for its
    /// reply.
    pub fn is_full_for(&self, bytes: usize) -> bool {
        let (mut state, size) = (self.state(), entry::size(bytes, 0) + 8);
        // If advancing the head fails, report the journal as full. The next call retries.
        state.ring.place(size).is_none() && (state.advance().is_err() || state.ring.place(size).is_none())
    }

    /// Stores the reply to a command that only the metadata service could execute. Call it before
    /// acknowledging the command.
    ///
    /// # Panics
    ///
    /// If the reply exceeds its reserved space, or the entry is not in the journal.
    pub fn set_reply(&self, jseq: u64, reply: &[u8]) -> Result<(), MemoryFailed> {
        let mut state = self.state();
        let held = state.held_at(jseq);
        assert!(reply.len() <= held.room as usize, "a reply is longer than its room");
        state.memory.write(held.at + entry::reply_at(held.command as usize), reply, &[])?;
        state.memory.write(held.at + entry::REPLY_AT, &entry::reply_head(reply), &[])
    }

    /// Withdraws a command that was rejected. The entry keeps its sequence number but has no effect, and its
    /// request is forgotten. It must not be part of a batch in flight.
    ///
    /// # Panics
    ///
    /// If the entry is not in the journal.
    pub fn withdraw(&self, jseq: u64) -> Result<(), MemoryFailed> {
        let mut state = self.state();
        let held = state.held_at(jseq);
        state.memory.write(held.at, &WITHDRAWN.to_le_bytes(), &[])?;
        state.forget_unique(jseq);
        Ok(())
    }

    /// Records the first and last entry of each batch in flight, before the last one is sent under the sequence number `seq`.
    /// More than one needs [`Arena::allow_pipelining`](crate::Arena::allow_pipelining).
    ///
    /// # Panics
    ///
    /// If there is no batch, more than [`BATCHES_MAX`], or a gap between them.
    pub fn set_busy(&self, seq: u64, batches: &[(u64, u64)]) -> Result<(), MemoryFailed> {
        let is_consecutive = batches.is_sorted_by(|before, after| before.1 + 1 == after.0);
        assert!((1..=BATCHES_MAX).contains(&batches.len()) && is_consecutive, "invalid batches: {batches:?}");
        self.state().memory.write(SLOTS.0, &entry::slot(seq, batches), &[])
    }

    /// Records that no batch is in flight, and that `seq` is the last sequence number used. Either that batch
    /// has been acknowledged ([`CommandJournal::ack`]), or the service rejected the next batch without
    /// logging it.
    pub fn set_free(&self, seq: u64) -> Result<(), MemoryFailed> {
        self.state().memory.write(SLOTS.0, &entry::slot_word(seq, false).to_le_bytes(), &[])
    }

    /// Records that the metadata service has stored all entries up to `last`.
    pub fn ack(&self, last: u64) -> Result<(), MemoryFailed> {
        let mut state = self.state();
        state.memory.write(ACKED_MARK, &entry::mark(0, last), &[])?;
        state.acked = last;
        Ok(())
    }

    /// Frees ring space by advancing the head past acknowledged entries whose requests cannot be resent.
    pub fn reclaim(&self) -> Result<(), MemoryFailed> {
        self.state().advance()
    }

    /// Records that a FUSE request was answered or cannot be resent. Returns whether it had a journal entry.
    pub fn answered(&self, unique: u64) -> bool {
        let mut state = self.state();
        let entry = state.awaited.get(&unique).copied();
        entry.inspect(|jseq| state.forget_unique(*jseq)).is_some()
    }

    /// Records that the requests of all entries up to `last` cannot be resent, except those in `but`.
    pub fn answered_through(&self, last: u64, but: &[u64]) {
        let mut state = self.state();
        let State { held, awaited, first, .. } = &mut *state;
        awaited.retain(|unique, jseq| *jseq > last || but.contains(unique));
        for (_, held) in (*first..=last).zip(held) {
            held.unique = if but.contains(&held.unique) { held.unique } else { 0 };
        }
    }

    /// Finds the journal entry of a FUSE request. If there is one, the request was already executed and only
    /// needs its reply.
    pub fn find_unique(&self, unique: u64) -> Result<Option<RanEntry>, MemoryFailed> {
        let state = self.state();
        let Some(&jseq) = state.awaited.get(&unique) else { return Ok(None) };
        let held = state.held_at(jseq);
        let mut head = [0; 8];
        state.memory.read(held.at + entry::REPLY_AT, &mut head)?;
        let len = crate::layout::u32_at(&head, 0) as usize;
        let mut reply = vec![0; len];
        state.memory.read(held.at + entry::reply_at(held.command as usize), &mut reply)?;
        Ok(Some(RanEntry { jseq, reply: (len > 0).then_some(reply) }))
    }

    /// Returns the sequence number up to which the metadata service has stored all entries.
    pub fn acked(&self) -> u64 {
        self.state().acked
    }

    /// Returns the sequence number of the last entry appended, or 0 if there has been none.
    pub fn last(&self) -> u64 {
        let state = self.state();
        state.first + state.held.len() as u64 - 1
    }

    /// How many entries the ring holds.
    pub fn held(&self) -> usize {
        self.state().held.len()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn append(&mut self, entry: Entry<'_>) -> Result<u64, AppendError> {
        let Entry { unique, command, reply, reply_room: room } = entry;
        let size = entry::size(command.len(), room);
        assert!(size <= entry::ENTRY_MAX && reply.len() <= room, "no command is so long");
        let at = match self.ring.place(size) {
            Some(at) => at,
            None => {
                self.advance()?;
                self.ring.place(size).ok_or(AppendError::Full)?
            }
        };
        let jseq = self.first + self.held.len() as u64;
        // Make the entry visible with one atomic write: the whole entry if it fits in a page, the wrap marker
        // if it wraps, and otherwise its state word.
        let wraps = at != self.ring.tail;
        let is_one_store = at / PAGE == (at + size + END_MARK.len() as u64 - 1) / PAGE;
        let is_last_store = !wraps && !is_one_store;
        let state = if is_last_store { 0 } else { IN_ORDER };
        entry::write(&mut self.scratch, (state, at, jseq, unique), command, reply, room);
        self.memory.write(at, &self.scratch, &[])?;
        if wraps {
            self.memory.write(self.ring.tail, &WRAPS.to_le_bytes(), &[])?;
        } else if is_last_store {
            self.memory.write(at, &IN_ORDER.to_le_bytes(), &[])?;
        }
        self.ring.tail = at + size;
        debug_assert_ne!(self.ring.tail, self.ring.head, "head and tail meet only in an empty ring");
        self.held.push_back(Held { at, command: command.len() as u32, room: room as u32, unique });
        if unique != 0 {
            self.awaited.insert(unique, jseq);
        }
        Ok(jseq)
    }

    /// Moves the head over entries that are not needed any more.
    pub(crate) fn advance(&mut self) -> Result<(), MemoryFailed> {
        let unacked = self.acked + 1;
        let acked = usize::try_from(unacked.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let done = self.held.iter().take(acked).take_while(|held| held.unique == 0).count();
        if done == 0 {
            return Ok(());
        }
        let (first, head) =
            (self.first + done as u64, self.held.get(done).map_or(self.ring.tail, |held| held.at));
        self.memory.write(HEAD_MARK, &entry::mark(head, first), &[])?;
        self.held.drain(..done);
        (self.first, self.ring.head) = (first, head);
        Ok(())
    }

    fn held_at(&self, jseq: u64) -> Held {
        let index = jseq.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        *index.and_then(|index| self.held.get(index)).expect("an entry that is in the journal")
    }

    fn forget_unique(&mut self, jseq: u64) {
        if let Some(held) = self.held.get_mut((jseq - self.first) as usize) {
            self.awaited.remove(&held.unique);
            held.unique = 0;
        }
    }
}

/// Returns whether `at` is a valid ring offset for an entry or the terminator.
pub(crate) fn is_place(at: u64) -> bool {
    (RING_START..=RING_END - END_MARK.len() as u64).contains(&at) && at.is_multiple_of(8)
}
