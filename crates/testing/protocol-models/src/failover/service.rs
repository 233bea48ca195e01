//! The model of the metadata service: its rows, and the command slots that make retries idempotent.

use crate::failover::arena::{Dseq, Entry, SLOTS};
use crate::failover::file::{Answer, File};
use crate::failover::kernel::{UNIQUES, Unique};

/// A command that changes the metadata rows.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Command {
    Grant,
    /// Commits the data of a write record to the file's map.
    Commit {
        value: u8,
        dseq: Dseq,
        grant: u8,
    },
    Truncate,
    Create,
    Unlink,
    Exchange,
    /// Entries of the journal, in their order.
    Batch(Vec<Entry>),
}

/// What a command returns.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Reply {
    Answer(Answer),
    Grant(u8),
    /// A commit was refused, because its grant is stale or its record was already committed.
    Refused,
}

/// The rows, or an engine's copy of them.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Rows {
    pub(crate) file: File,
    /// The sequence number of the last write record that was committed.
    pub(crate) applied: Dseq,
    /// The last write grant; 0 for none.
    pub(crate) grant: u8,
}

impl Rows {
    pub(crate) fn apply(&mut self, command: &Command) -> Reply {
        match *command {
            Command::Grant => {
                self.grant += 1;
                return Reply::Grant(self.grant);
            }
            Command::Commit { value, dseq, grant } => {
                if grant != self.grant || dseq <= self.applied {
                    return Reply::Refused;
                }
                (self.file.value, self.applied) = (value, dseq);
            }
            Command::Truncate => self.file.value = 0,
            Command::Exchange => self.file.swaps += 1,
            Command::Create => return Reply::Answer(self.file.set_name(true)),
            Command::Unlink => return Reply::Answer(self.file.set_name(false)),
            Command::Batch(_) => unreachable!("a batch is applied entry by entry"),
        }
        Reply::Answer(Answer::Done)
    }
}

/// A command in flight to the service. It may arrive long after its engine died.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Message {
    /// The number of the engine that sent the command.
    pub(crate) engine: u8,
    pub(crate) slot: usize,
    pub(crate) seq: u8,
    /// The ID of the request that caused the command, or 0 for none.
    pub(crate) unique: Unique,
    pub(crate) command: Command,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct CommandSlot {
    seq: u8,
    last: Option<(Command, Reply)>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Service {
    pub(crate) rows: Rows,
    slots: [CommandSlot; SLOTS],
    /// For each request: how often its effect was applied to the rows, and how often it was given a write grant.
    pub(crate) applied: [u8; UNIQUES],
    pub(crate) granted: [u8; UNIQUES],
    /// Set if a slot was used out of order, a commit was refused, or a journal entry's result differed from what the
    /// application was told.
    pub(crate) has_refused: bool,
}

impl Service {
    /// Runs a command, or repeats its reply if it was already run. As in `namespace`, a sequence number below the
    /// slot's last one gets no reply.
    pub(crate) fn receive(&mut self, message: &Message) -> Option<Reply> {
        let kept = &self.slots[message.slot];
        if message.seq < kept.seq {
            return None;
        }
        if message.seq == kept.seq
            && let Some((command, reply)) = &kept.last
            && *command == message.command
        {
            return Some(*reply);
        }
        if message.seq != kept.seq + 1 {
            self.has_refused = true;
            return None;
        }
        let reply = match &message.command {
            Command::Batch(entries) => {
                for entry in entries {
                    let reply = self.run(entry.unique, &entry.command);
                    self.has_refused |= reply != Reply::Answer(Answer::Done);
                }
                Reply::Answer(Answer::Done)
            }
            command => self.run(message.unique, command),
        };
        self.slots[message.slot] =
            CommandSlot { seq: message.seq, last: Some((message.command.clone(), reply)) };
        Some(reply)
    }

    /// Whether the service has already received this message, or a later one of the same slot.
    pub(crate) fn knows(&self, message: &Message) -> bool {
        message.seq <= self.slots[message.slot].seq
    }

    fn run(&mut self, unique: Unique, command: &Command) -> Reply {
        let reply = self.rows.apply(command);
        match reply {
            Reply::Answer(Answer::Done) => self.applied[unique as usize] += 1,
            Reply::Answer(_) => {}
            Reply::Grant(_) => self.granted[unique as usize] += 1,
            Reply::Refused => self.has_refused = true,
        }
        reply
    }
}
