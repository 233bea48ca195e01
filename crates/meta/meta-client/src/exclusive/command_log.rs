//! The write-back log in the arena: commands are stored before they show, and read again by the next engine.
//!
//! The order of stores is that of docs/design/takeover.md. A store that the kernel has no memory for is
//! tried again until it has: by then its effect is promised, and waiting loses nothing.

use std::sync::Arc;
use std::time::Duration;

use arena::{AppendError, CommandJournal, Entry, MemoryFailed};
use clock::Clock;
use namespace::{Journaled, Reply};

use super::cache::Seq;
use crate::{CallError, SessionError};

/// Until a store is tried again.
const RETRY: Duration = Duration::from_millis(20);

/// Room for the reply to a command that only the service runs: that to a journaled command has two attributes at most.
const REPLY_ROOM: usize = 512;

/// The journal of the arena, and time to wait for it. Places in the queue are the `jseq` of its entries.
#[derive(Clone)]
pub(super) struct CommandLog {
    journal: Arc<CommandJournal>,
    clock: Arc<dyn Clock>,
    /// The last entry of an engine before this one.
    found: Seq,
}

impl CommandLog {
    pub(super) fn new(journal: Arc<CommandJournal>, clock: Arc<dyn Clock>) -> CommandLog {
        let found = journal.last();
        CommandLog { journal, clock, found }
    }

    pub(super) fn reply_to(&self, unique: u64) -> Result<Option<Reply>, SessionError> {
        let unreadable = |error: &dyn std::error::Error| {
            SessionError::from(CallError::Stopped(format!("cannot read the command journal: {error}")))
        };
        let ran = self.journal.find_unique(unique).map_err(|error| unreadable(&error))?;
        let Some(reply) = ran.and_then(|ran| ran.reply) else { return Ok(None) };
        namespace::decode_reply(&reply).map(Some).map_err(|error| unreadable(&error))
    }

    pub(super) fn answered(&self, unique: u64) -> bool {
        self.journal.answered(unique)
    }

    pub(super) fn resends_ended(&self, running: &[u64]) {
        self.journal.answered_through(self.found, running);
    }

    /// Whether there is no room for a command of so many bytes.
    pub(super) fn is_full_for(&self, bytes: usize) -> bool {
        self.journal.is_full_for(bytes + 2 * REPLY_ROOM)
    }

    /// Stores a command that was run, or is to be run by the service, behind all others: its effect and what shows
    /// that it was run, in one. `reply` is what the request `unique` is answered; without a request it is not stored.
    pub(super) async fn append(&self, unique: u64, command: &Journaled, reply: Option<&Reply>) -> Seq {
        let command = namespace::encode_journaled(command);
        let (reply, reply_room) = match reply {
            _ if unique == 0 => (Vec::new(), 0),
            None => (Vec::new(), REPLY_ROOM),
            Some(reply) => {
                let reply = namespace::encode_reply(reply);
                let room = reply.len();
                (reply, room)
            }
        };
        loop {
            match self.journal.append(Entry { unique, command: &command, reply: &reply, reply_room }) {
                Ok(jseq) => return jseq,
                Err(AppendError::Full) => {}
                Err(AppendError::Memory(error)) => {
                    tracing::warn!(%error, "cannot allocate memory to journal a command; retrying")
                }
            }
            self.pause().await;
        }
    }

    /// The commands `first` to `last` are about to be sent under the sequence `seq`.
    pub(super) async fn sends(&self, seq: u64, first: Seq, last: Seq) {
        self.store(|| self.journal.set_busy(seq, first, last)).await;
    }

    /// What was sent under `seq` is at the service up to `last`, and these requests have their replies.
    pub(super) async fn acked(&self, seq: u64, last: Seq, replies: &[(Seq, Reply)]) {
        for (jseq, reply) in replies {
            let mut reply = namespace::encode_reply(reply);
            if reply.len() > REPLY_ROOM {
                tracing::error!(
                    jseq,
                    bytes = reply.len(),
                    "a reply is too large for the command journal; this is a bug"
                );
                reply = namespace::encode_reply(&Reply::Failed(types::Errno::EIO));
            }
            self.store(|| self.journal.set_reply(*jseq, &reply)).await;
        }
        self.store(|| self.journal.ack(last)).await;
        self.store(|| self.journal.set_free(seq)).await;
        if let Err(error) = self.journal.reclaim() {
            // The next batch does it.
            tracing::debug!(%error, "cannot release unused command journal space");
        }
    }

    /// What was to be sent under `seq` was refused without being logged: the sequence was not used.
    pub(super) async fn refused(&self, seq: u64) {
        self.store(|| self.journal.set_free(seq - 1)).await;
    }

    /// A command is taken out of the order, whose batch was refused before. Whether it is: if not, it stays.
    pub(super) fn withdraw(&self, seq: Seq) -> bool {
        let withdrawn = self.journal.withdraw(seq);
        withdrawn
            .inspect_err(|error| tracing::warn!(%error, "cannot withdraw a refused command; it stays queued"))
            .is_ok()
    }

    async fn store(&self, store: impl Fn() -> Result<(), MemoryFailed>) {
        while let Err(error) = store() {
            tracing::warn!(%error, "cannot allocate memory for the command journal; retrying");
            self.pause().await;
        }
    }

    async fn pause(&self) {
        self.clock.sleep(RETRY).await;
        // A simulated clock does not wait: other tasks get their turn here.
        tokio::task::yield_now().await;
    }
}
