//! The model of an engine: its private memory, which is lost when it dies, and its background work.

use crate::failover::arena::{Arena, BACKGROUND, Record, SLOTS};
use crate::failover::file::Answer;
use crate::failover::kernel::Unique;
use crate::failover::scope::{Mistake, Scope};
use crate::failover::service::{Command, Message, Reply, Rows};
use crate::failover::state::State;

/// The progress of an engine's startup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Phase {
    /// The engine waits for its predecessor to die, and has done nothing yet.
    Waits,
    /// The engine has sent the commands in all busy slots again.
    Sent,
    /// The engine has fetched the rows and, on an exclusive mount, replayed the journal over them.
    Fetched,
    /// The engine has recovered the pending requests, and reads new ones.
    Serves,
}

/// A request that an engine is processing.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Task {
    pub(crate) unique: Unique,
    pub(crate) at: At,
}

/// The next step in processing a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum At {
    /// Copy the request into its request slot.
    Copy,
    /// Check whether this resent request was already run.
    Match,
    /// Run the request.
    Begin,
    /// Store the slot of a command that was already sent. Only a planted mistake gets here.
    Slot(usize),
    /// Wait for the reply in this slot.
    Wait(usize),
    /// Wait until the write records up to this sequence number are committed.
    Map(u8),
    /// Wait until the service has acknowledged the journal up to this entry.
    AwaitAck(u8),
    /// Send this reply to the kernel.
    Tell(Answer),
    /// Store the effect of a request that was already answered. Only a planted mistake gets here.
    Late,
    /// Free the request slot.
    Clear,
}

/// An engine's private memory.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Engine {
    pub(crate) number: u8,
    pub(crate) phase: Phase,
    pub(crate) tasks: Vec<Task>,
    /// The service's reply to the command in each slot, once it has arrived.
    pub(crate) replies: [Option<Reply>; SLOTS],
    /// The sequence number of the last journal entry or write record that was sent through the background slot.
    pub(crate) in_flight: u8,
    /// The rows as they will be once the journal is acknowledged. On a shared mount, only the parts that this engine
    /// has learned.
    pub(crate) rows: Rows,
}

impl Engine {
    pub(crate) fn new(number: u8, rows: Rows) -> Engine {
        let phase = if number == 0 { Phase::Serves } else { Phase::Waits };
        Engine { number, phase, tasks: Vec::new(), replies: [None; SLOTS], in_flight: 0, rows }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.phase == Phase::Serves
    }

    /// Builds the message that sends the command in `slot` to the service.
    pub(crate) fn message(&self, arena: &Arena, slot: usize) -> Message {
        let (unique, command) = arena.slots[slot].busy.clone().expect("only what is in a slot is sent");
        Message { engine: self.number, slot, seq: arena.slots[slot].seq, unique, command }
    }
}

/// A step of an engine's background work.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Chore {
    /// Flush the first uncommitted write record. Its commit goes into the journal on an exclusive mount, and is sent
    /// through the background slot on a shared mount.
    Flush,
    /// Send the unacknowledged journal entries as one batch through the background slot.
    Gather,
    /// Record the progress that the reply to the background command acknowledges.
    Note,
    /// Free the background slot.
    Done,
    /// Free the write record at this index.
    FreeRecord(usize),
    /// Free the first journal entry.
    FreeEntry,
    /// Free this command slot.
    FreeSlot(usize),
}

/// The background steps that engine `of` can take in this state.
pub(crate) fn chores(state: &State, scope: &Scope, of: usize) -> Vec<Chore> {
    let (engine, arena) = (&state.engines[of], &state.arena);
    let (is_serving, background) = (engine.phase == Phase::Serves, &arena.slots[BACKGROUND]);
    let mut chores = Vec::new();
    let is_noted = engine.in_flight <= if scope.is_exclusive() { arena.acked } else { engine.rows.applied };
    match (&background.busy, engine.replies[BACKGROUND]) {
        (Some(_), Some(_)) if is_noted || scope.makes(Mistake::SlotBeforeMark) => chores.push(Chore::Done),
        (Some(_), Some(_)) => chores.push(Chore::Note),
        (None, Some(_)) => chores.push(Chore::Note),
        (None, None) if is_serving && scope.is_exclusive() && arena.unacked().next().is_some() => {
            chores.push(Chore::Gather);
        }
        _ => {}
    }
    if !is_serving {
        return chores;
    }
    let can_flush = scope.is_exclusive() || background.busy.is_none();
    if can_flush && arena.first_unmapped(engine.rows.applied).is_some() {
        chores.push(Chore::Flush);
    }
    let mapped = |(_, record): &(usize, &Record)| record.dseq <= engine.rows.applied;
    let may_free_record = |(_, record): &(usize, &Record)| {
        scope.makes(Mistake::RecordFreedEarly) || !can_come_again(state, of, record.unique)
    };
    let records = arena.records.iter().enumerate().filter(mapped).filter(may_free_record);
    chores.extend(records.map(|(index, _)| Chore::FreeRecord(index)));
    if let Some(entry) = arena.journal.first().filter(|entry| entry.jseq <= arena.acked)
        && (entry.is_commit()
            || scope.makes(Mistake::EntryFreedEarly)
            || !can_come_again(state, of, entry.unique))
    {
        chores.push(Chore::FreeEntry);
    }
    for slot in 0..BACKGROUND {
        if let Some((unique, _)) = arena.slots[slot].busy
            && engine.replies[slot].is_some()
            && !engine.tasks.iter().any(|task| task.at == At::Wait(slot))
            && (scope.makes(Mistake::SlotFreedEarly) || !can_come_again(state, of, unique))
        {
            chores.push(Chore::FreeSlot(slot));
        }
    }
    chores
}

/// Whether a request may still be delivered again, to this engine or a later one. If so, the evidence that it was run
/// must be kept. That holds until its reply is sent. A new engine knows which replies were sent only after it has
/// read all resent requests, or all that remain in request slots.
fn can_come_again(state: &State, of: usize, unique: Unique) -> bool {
    state.kernel.has_resent() || state.engines[of].tasks.iter().any(|task| task.unique == unique)
}

/// Takes one background step.
pub(crate) fn do_chore(state: &mut State, scope: &Scope, of: usize, chore: Chore) {
    let State { engines, arena, wire, .. } = state;
    let engine = &mut engines[of];
    match chore {
        Chore::Flush => {
            let record = arena.first_unmapped(engine.rows.applied).expect("there is one");
            let command = Command::Commit { value: record.value, dseq: record.dseq, grant: record.grant };
            if scope.is_exclusive() {
                engine.rows.apply(&command);
                arena.append(record.unique, command);
            } else {
                arena.take_slot(BACKGROUND, record.unique, command);
                engine.in_flight = record.dseq;
                wire.push(engine.message(arena, BACKGROUND));
            }
        }
        Chore::Gather => {
            let entries = arena.unacked().cloned().collect();
            arena.take_slot(BACKGROUND, 0, Command::Batch(entries));
            engine.in_flight = arena.last_jseq;
            wire.push(engine.message(arena, BACKGROUND));
        }
        Chore::Note => {
            if scope.is_exclusive() {
                arena.acked = engine.in_flight;
            } else {
                engine.rows.applied = engine.in_flight;
            }
            if arena.slots[BACKGROUND].busy.is_none() {
                engine.replies[BACKGROUND] = None;
            }
        }
        Chore::Done => {
            arena.slots[BACKGROUND].busy = None;
            if !scope.makes(Mistake::SlotBeforeMark) {
                engine.replies[BACKGROUND] = None;
            }
        }
        Chore::FreeRecord(index) => {
            arena.records.remove(index);
        }
        Chore::FreeEntry => {
            arena.journal.remove(0);
        }
        Chore::FreeSlot(slot) => {
            arena.slots[slot].busy = None;
            engine.replies[slot] = None;
        }
    }
}
