//! The steps of a request through an engine. Each step is one store, message or system call.

use crate::failover::arena::Arena;
use crate::failover::engine::{At, Engine, Task};
use crate::failover::file::Answer;
use crate::failover::kernel::op_of;
use crate::failover::scope::{Mistake, Op, Scope};
use crate::failover::service::{Command, Message, Reply, Rows};
use crate::failover::state::State;

/// Whether the next step of a task can be taken.
pub(crate) fn can_step(state: &State, scope: &Scope, of: usize, task: usize) -> bool {
    let (engine, arena) = (&state.engines[of], &state.arena);
    let task = &engine.tasks[task];
    match task.at {
        At::Begin => begin(state, scope, of, task).is_some(),
        At::Wait(slot) => engine.replies[slot].is_some(),
        At::Map(upto) => arena.first_unmapped(engine.rows.applied).is_none_or(|record| record.dseq > upto),
        At::AwaitAck(upto) => arena.acked >= upto,
        _ => true,
    }
}

/// The first action that a request needs.
enum Begun {
    /// Continue at this step, without storing anything.
    Next(At),
    /// Store a write record with this value.
    Record(u8),
    /// Run this command locally and append it to the journal.
    Entry(Command),
    /// Send this command to the service through the given slot.
    Slot(usize, Command),
}

/// Checks whether a resent request was already run, and returns the step at which to continue.
fn matched(arena: &Arena, scope: &Scope, task: &Task) -> At {
    let unique = task.unique;
    let is_accepted = arena.has_record_of(unique) && !scope.makes(Mistake::RecordsNotMatched);
    if is_accepted || arena.has_entry_of(unique) {
        return At::Tell(Answer::Done);
    }
    arena.slot_of(unique).map_or(At::Begin, At::Wait)
}

/// Decides the first action of a request. Returns `None` if the request has to wait.
fn begin(state: &State, scope: &Scope, of: usize, task: &Task) -> Option<Begun> {
    let (engine, arena) = (&state.engines[of], &state.arena);
    let unique = task.unique;
    let command = match op_of(scope, unique) {
        Op::Read => return Some(Begun::Next(At::Tell(seen(state, scope, of)))),
        Op::Fsync => return Some(Begun::Next(At::Map(arena.last_dseq))),
        Op::Write(_) | Op::Append if scope.is_exclusive() || engine.rows.grant > 0 => {
            return Some(Begun::Record(written(state, scope, of, task)));
        }
        // Only one write asks for the grant, and the others wait for it.
        Op::Write(_) | Op::Append if is_asked_for(arena) => return None,
        Op::Write(_) | Op::Append => Command::Grant,
        // Earlier writes must be committed first, because only the journal orders them with the truncate.
        Op::Truncate => arena.first_unmapped(engine.rows.applied).is_none().then_some(Command::Truncate)?,
        Op::Create => Command::Create,
        Op::Unlink => Command::Unlink,
        Op::Exchange => Command::Exchange,
    };
    if !scope.is_exclusive() {
        return Some(Begun::Slot(arena.free_slot()?, command));
    }
    match engine.rows.clone().apply(&command) {
        Reply::Answer(Answer::Done) => Some(Begun::Entry(command)),
        // A failed command changes nothing, so it is not journaled.
        Reply::Answer(answer) => Some(Begun::Next(At::Tell(answer))),
        reply => unreachable!("no such reply to a name: {reply:?}"),
    }
}

/// Takes the next step of a task.
pub(crate) fn step(state: &mut State, scope: &Scope, of: usize, index: usize) {
    let task = state.engines[of].tasks[index].clone();
    let next = match task.at {
        At::Copy => {
            state.arena.take_request_slot(task.unique);
            Some(At::Begin)
        }
        At::Match => Some(matched(&state.arena, scope, &task)),
        At::Begin => {
            let begun = begin(state, scope, of, &task).expect("only what can be done is done");
            Some(first_store(state, scope, of, &task, begun))
        }
        At::Slot(slot) => {
            if let Some(Begun::Slot(_, command)) = begin(state, scope, of, &task) {
                state.arena.take_slot(slot, task.unique, command);
            }
            Some(At::Wait(slot))
        }
        At::Wait(slot) => match state.engines[of].replies[slot].expect("it is here") {
            Reply::Answer(answer) => Some(At::Tell(answer)),
            // The write has received its grant, and can now store its data.
            Reply::Grant(_) => {
                let value = written(state, scope, of, &task);
                Some(accept(state, scope, of, &task, value))
            }
            Reply::Refused => unreachable!("only commits are refused"),
        },
        At::Map(_) if scope.is_exclusive() => Some(At::AwaitAck(state.arena.last_jseq)),
        At::Map(_) | At::AwaitAck(_) => Some(At::Tell(Answer::Done)),
        At::Tell(answer) => {
            state.reply(scope, task.unique, answer);
            (!scope.resend).then_some(At::Clear)
        }
        At::Late => {
            let begun = begin(state, scope, of, &task);
            store_late(state, of, &task, begun);
            (!scope.resend).then_some(At::Clear)
        }
        At::Clear => {
            state.arena.requests.retain(|unique| *unique != task.unique);
            None
        }
    };
    let tasks = &mut state.engines[of].tasks;
    match next {
        Some(at) => tasks[index].at = at,
        None => {
            tasks.remove(index);
        }
    }
}

/// Performs the store with which a request starts to take effect, and returns the next step.
fn first_store(state: &mut State, scope: &Scope, of: usize, task: &Task, begun: Begun) -> At {
    match begun {
        Begun::Next(at) => at,
        Begun::Record(value) => accept(state, scope, of, task, value),
        Begun::Entry(_) if scope.makes(Mistake::JournalAfterReply) => {
            state.reply(scope, task.unique, Answer::Done);
            At::Late
        }
        Begun::Entry(command) => {
            append(state, of, task, command);
            At::Tell(Answer::Done)
        }
        Begun::Slot(slot, command) if scope.makes(Mistake::SlotAfterSend) => {
            let (engine, seq) = (state.engines[of].number, state.arena.slots[slot].seq + 1);
            state.wire.push(Message { engine, slot, seq, unique: task.unique, command });
            At::Slot(slot)
        }
        Begun::Slot(slot, command) => {
            state.arena.take_slot(slot, task.unique, command);
            let message = state.engines[of].message(&state.arena, slot);
            state.wire.push(message);
            At::Wait(slot)
        }
    }
}

/// Accepts a write. The single store of its record is the point at which it takes effect.
fn accept(state: &mut State, scope: &Scope, of: usize, task: &Task, value: u8) -> At {
    if scope.makes(Mistake::RecordAfterReply) {
        state.reply(scope, task.unique, Answer::Done);
        return At::Late;
    }
    let grant = state.engines[of].rows.grant;
    state.arena.accept(task.unique, grant, value);
    state.witness.accepted[task.unique as usize] += 1;
    At::Tell(Answer::Done)
}

fn append(state: &mut State, of: usize, task: &Task, command: Command) {
    state.engines[of].rows.apply(&command);
    state.arena.append(task.unique, command);
    state.witness.accepted[task.unique as usize] += 1;
}

/// For planted mistakes: performs the store that should have preceded the reply.
fn store_late(state: &mut State, of: usize, task: &Task, begun: Option<Begun>) {
    match begun {
        Some(Begun::Record(value)) => {
            let grant = state.engines[of].rows.grant;
            state.arena.accept(task.unique, grant, value);
        }
        Some(Begun::Entry(command)) => append(state, of, task, command),
        _ => {}
    }
}

fn is_asked_for(arena: &Arena) -> bool {
    arena.slots.iter().any(|slot| matches!(slot.busy, Some((_, Command::Grant))))
}

fn seen(state: &State, scope: &Scope, of: usize) -> Answer {
    let rows = rows(state, scope, of);
    let mut file = rows.file;
    file.value = state.arena.over(file.value, rows.applied);
    file.seen()
}

/// The value after a write.
fn written(state: &State, scope: &Scope, of: usize, task: &Task) -> u8 {
    let rows = rows(state, scope, of);
    match op_of(scope, task.unique) {
        Op::Write(value) => value,
        _ => state.arena.over(rows.file.value, rows.applied) + 1,
    }
}

/// The rows that write records overlay: the engine's own on an exclusive mount, and the service's on a shared mount.
fn rows<'a>(state: &'a State, scope: &Scope, of: usize) -> &'a Rows {
    let engine: &Engine = &state.engines[of];
    if scope.is_exclusive() { &engine.rows } else { &state.service.rows }
}
