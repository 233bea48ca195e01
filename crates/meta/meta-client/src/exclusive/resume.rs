//! Engine failover: a new engine continues with the session and journal of an engine that died.
//!
//! The new engine first resends the batches that were in flight, with the same sequence numbers and the same
//! commands, so that the service applies each exactly once. It then sends all other commands that are not
//! durable, and only then fetches rows. Thus no command has to be predicted again, and the service knows the
//! extents of all commits before the first query.

use std::sync::Arc;

use arena::{CommandJournal, FoundCommandJournal, FoundEntry};
use clock::Clock;
use namespace::{Command, DecodeError, Expected, Journaled, Reply, SessionInfo};
use types::Ino;

use super::command_log::CommandLog;
use super::queue::{Queue, nothing};
use super::{WriteBackClient, WriteBackOptions, applied_time};
use crate::{MetaService, Session, SessionError};

/// Why a mount cannot be resumed. The contents of its arena are kept.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ResumeError {
    /// The session has ended, or the service gives no answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// A journal entry is not in a format that this release writes.
    #[error("cannot decode command journal entry {jseq}: {source}")]
    Entry {
        /// The entry's position in the journal.
        jseq: u64,
        /// The decoding error.
        source: DecodeError,
    },
}

impl WriteBackClient {
    /// Creates the client from the session and journal of a dead engine. On return, every command that the
    /// dead engine acknowledged is durable. So each write record in the arena with a sequence number up to
    /// its inode's `applied` is already in the file's map.
    ///
    /// A read-only service accepts these commands as long as it has any space left; otherwise this waits for
    /// space. Dropping the future is as safe as another crash of the engine.
    #[border::boxed]
    pub async fn resume(
        service: Arc<dyn MetaService>,
        info: SessionInfo,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        (journal, found): (Arc<CommandJournal>, FoundCommandJournal),
    ) -> Result<WriteBackClient, ResumeError> {
        let session = Arc::new(Session::resume(service, info, found.answered_seq()).await?);
        WriteBackClient::send_left(session, clock, options, (journal, found)).await
    }

    /// Sends the commands that an earlier engine has left in the journal.
    pub(super) async fn send_left(
        session: Arc<Session>,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        (journal, found): (Arc<CommandJournal>, FoundCommandJournal),
    ) -> Result<WriteBackClient, ResumeError> {
        let FoundCommandJournal { entries, acked, busy, .. } = found;
        let queue = Queue::new(acked);
        let mut last = applied_time(&session).await?;
        let mut names_changed = Vec::new();
        for entry in &entries {
            let journaled = read(entry)?;
            if entry.unique != 0 {
                names_changed.extend(names_changed_by(&journaled.command));
            }
            last = last.max(journaled.time);
            if entry.jseq > acked {
                queue.push(entry.jseq, entry.unique, journaled, None);
            }
        }
        let log = CommandLog::new(journal, Arc::clone(&clock));
        session.promises(true);
        let mount = WriteBackClient::with(session, queue, log, clock, options, last, busy);
        let end = mount.queue.last();
        mount.queue.want(end);
        mount.queue.passed(end).await;
        mount.session.promises(false);
        *mount.names_changed.lock() = names_changed;
        match mount.queue.over() {
            Some(over) => Err(over.into()),
            None => Ok(mount),
        }
    }

    /// The directory entries that the previous engine's requests created or removed, and whose replies the
    /// kernel may not have received. A second call returns nothing.
    pub fn take_names_changed(&self) -> Vec<(Ino, Vec<u8>)> {
        std::mem::take(&mut *self.names_changed.lock())
    }

    /// See [`SharedSession::inherit_replies`](crate::SharedSession::inherit_replies). An exclusive mount has no earlier session.
    pub fn inherit_replies(&self, replies: Vec<(u64, Reply)>) {
        if let Some(shared) = &self.shared {
            shared.session.inherit_replies(replies);
        }
    }

    /// The stored reply to the request `unique`, if this engine or a previous one has run it. `None` if the
    /// request is in no journal, or the service has not replied yet.
    ///
    /// # Errors
    /// If the arena cannot be read.
    pub fn reply_to(&self, unique: u64) -> Result<Option<Reply>, SessionError> {
        match self.shared.as_ref().and_then(|shared| shared.session.reply_to(unique)) {
            Some(reply) => Ok(Some(reply)),
            None => self.log.reply_to(unique),
        }
    }

    /// Frees the stored reply of the request `unique`, because the kernel has the reply or will not resend
    /// the request. Every call with a `unique` must eventually be followed by this one; otherwise the journal
    /// fills up and all commands wait.
    pub fn answered(&self, unique: u64) {
        if let Some(shared) = &self.shared {
            shared.session.answered(unique);
        }
        if self.log.answered(unique) {
            self.queue.room.notify_waiters();
        }
    }

    /// Declares that the kernel has resent all requests of the previous engine, and frees their stored
    /// replies. `running` lists the resent requests that are not [`WriteBackClient::answered`] yet; their
    /// replies are kept.
    pub fn resends_ended(&self, running: &[u64]) {
        if let Some(shared) = &self.shared {
            shared.session.have_come(running);
        }
        self.log.resends_ended(running);
        self.queue.room.notify_waiters();
    }
}

fn names_changed_by(command: &Command) -> Vec<(Ino, Vec<u8>)> {
    match command {
        Command::Create { parent, name, .. }
        | Command::Link { parent, name, .. }
        | Command::Unlink { parent, name, .. }
        | Command::Rmdir { parent, name, .. } => vec![(*parent, name.clone())],
        Command::Rename { parent, name, new_parent, new_name, .. } => {
            vec![(*parent, name.clone()), (*new_parent, new_name.clone())]
        }
        _ => Vec::new(),
    }
}

fn read(entry: &FoundEntry) -> Result<Journaled, ResumeError> {
    let read = namespace::decode_journaled(&entry.command);
    let journaled = read.map_err(|source| ResumeError::Entry { jseq: entry.jseq, source })?;
    Ok(match entry.is_withdrawn {
        true => Journaled { expected: Expected::Reply, command: nothing(), ..journaled },
        false => journaled,
    })
}
