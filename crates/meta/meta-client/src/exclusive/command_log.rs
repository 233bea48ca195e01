//! The write-back log in the arena. A command is stored here before its effect is visible, so that the next
//! engine can recover it after a crash.
//!
//! docs/design/takeover.md gives the order of the writes. If the kernel cannot allocate memory for a write,
//! the write is retried until it succeeds: its effect is already promised, and waiting loses nothing.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arena::{AppendError, Arena, CommandJournal, Entry, MemoryFailed};
use clock::Clock;
use namespace::{Journaled, Reply};

use super::cache::Seq;
use crate::{CallError, SessionError};

/// The pause before a failed write to the journal is retried.
const RETRY: Duration = Duration::from_millis(20);

/// The bytes reserved for the reply to a command that only the service can run. Such a reply contains the
/// attributes of at most two inodes.
const REPLY_ROOM: usize = 512;

/// The arena's command journal, with a clock for retries. An entry's `jseq` is also its position in the
/// queue.
#[derive(Clone)]
pub(super) struct CommandLog {
    journal: Arc<CommandJournal>,
    clock: Arc<dyn Clock>,
    /// The last entry that a previous engine wrote.
    found: Seq,
    /// The journal's arena, once several batches may be in flight.
    pipelined: Arc<OnceLock<Arc<Arena>>>,
}

impl CommandLog {
    pub(super) fn new(journal: Arc<CommandJournal>, clock: Arc<dyn Clock>) -> CommandLog {
        let found = journal.last();
        CommandLog { journal, clock, found, pipelined: Arc::default() }
    }

    pub(super) fn allow_pipelining(&self, arena: &Arc<Arena>) {
        assert!(Arc::ptr_eq(arena.journal(), &self.journal), "the arena has another journal");
        self.pipelined.get_or_init(|| Arc::clone(arena));
    }

    pub(super) fn is_pipelined(&self) -> bool {
        self.pipelined.get().is_some()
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

    /// Whether the journal lacks space for a command of this size.
    pub(super) fn is_full_for(&self, bytes: usize) -> bool {
        self.journal.is_full_for(bytes + 2 * REPLY_ROOM)
    }

    /// Appends a command to the journal. One atomic write records both the command and the evidence that its
    /// request has run. `reply` is the predicted reply to the request `unique`; it is not stored if `unique`
    /// is 0.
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

    /// Records the first and last command of each batch in flight. The last one is about to be sent with the slot sequence number
    /// `seq`.
    pub(super) async fn sends(&self, seq: u64, batches: &[(Seq, Seq)]) {
        // The version rises as late as possible, so that an older engine can return after a failed upgrade.
        if let Some(arena) = self.pipelined.get().filter(|_| batches.len() > 1) {
            self.store(|| arena.allow_pipelining()).await;
        }
        self.store(|| self.journal.set_busy(seq, batches)).await;
    }

    /// Records that the commands up to `last` are durable, and stores the service's replies for their requests. `freed` is the
    /// sequence number of their batch, if no other is in flight.
    pub(super) async fn acked(&self, last: Seq, replies: &[(Seq, Reply)], freed: Option<u64>) {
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
        if let Some(seq) = freed {
            self.store(|| self.journal.set_free(seq)).await;
        }
        if let Err(error) = self.journal.reclaim() {
            // The next batch tries again.
            tracing::debug!(%error, "cannot release unused command journal space");
        }
    }

    /// Records that the service refused the only batch, `seq`, without logging it, so that the sequence number is
    /// still unused.
    pub(super) async fn refused(&self, seq: u64) {
        self.store(|| self.journal.set_free(seq - 1)).await;
    }

    /// Withdraws a command whose batch was refused. Returns `false` if that fails; the command then stays in
    /// the journal.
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
        // A simulated clock returns at once, so yield to let other tasks run.
        tokio::task::yield_now().await;
    }
}
