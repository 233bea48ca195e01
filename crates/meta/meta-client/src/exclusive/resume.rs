//! Failover: a mount goes on where an engine died.
//!
//! The batch that was on its way is sent again first, with the same sequence and the same bytes, then everything else
//! that is not at the service; only then are rows fetched. So there is nothing to be run again here, and what commits
//! refer to is known at the service before the first query.

use std::sync::{Arc, PoisonError};

use arena::{CommandJournal, FoundCommandJournal, FoundEntry};
use clock::Clock;
use namespace::{Command, DecodeError, Expected, Journaled, Reply, SessionInfo};
use types::Ino;

use super::command_log::CommandLog;
use super::queue::{Queue, nothing};
use super::{WriteBackClient, WriteBackOptions, applied_time};
use crate::{MetaService, Session, SessionError};

/// Why a mount does not go on. What is in its arena stays there.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ResumeError {
    /// The session has ended, or the service gives no answer.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// An entry is not what this release writes.
    #[error("cannot decode command journal entry {jseq}: {source}")]
    Entry {
        /// Its place in the order.
        jseq: u64,
        /// Why.
        source: DecodeError,
    },
}

impl WriteBackClient {
    /// A mount over the session and the journal of an engine that is dead. On return all that it answered is at the
    /// service: records of its arena that are not above `applied` of their inode's row are mapped.
    ///
    /// A service that refuses changes takes these all the same, as long as it has any room; then it is waited for. Dropping the future
    /// is a death like any other.
    pub async fn resume(
        service: Arc<dyn MetaService>,
        info: SessionInfo,
        clock: Arc<dyn Clock>,
        options: WriteBackOptions,
        (journal, found): (Arc<CommandJournal>, FoundCommandJournal),
    ) -> Result<WriteBackClient, ResumeError> {
        let answered = found.seq - u64::from(found.busy.is_some());
        let session = Arc::new(Session::resume(service, info, answered).await?);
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
        let queue = Queue::new(acked, busy.map(|(_, last)| last));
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
        let mount = WriteBackClient::with(session, queue, log, clock, options, last);
        let end = mount.queue.last();
        mount.queue.want(end);
        mount.queue.passed(end).await;
        mount.session.promises(false);
        *mount.names_changed.lock().unwrap_or_else(PoisonError::into_inner) = names_changed;
        match mount.queue.over() {
            Some(over) => Err(over.into()),
            None => Ok(mount),
        }
    }

    /// Directories, and the names in them that requests of an earlier engine had made or taken away, of which it is
    /// not known whether they were answered. The second call returns nothing.
    pub fn take_names_changed(&self) -> Vec<(Ino, Vec<u8>)> {
        std::mem::take(&mut *self.names_changed.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// See [`SharedSession::inherit_replies`](crate::SharedSession::inherit_replies). An exclusive mount has no earlier session.
    pub fn inherit_replies(&self, replies: Vec<(u64, Reply)>) {
        if let Some(shared) = &self.shared {
            shared.session.inherit_replies(replies);
        }
    }

    /// What the request `unique` is to be answered: it was run, by this engine or by one before. `None` if its effect is
    /// in no journal, or the reply to it is not known yet.
    ///
    /// # Errors
    /// If the arena cannot be read.
    pub fn reply_to(&self, unique: u64) -> Result<Option<Reply>, SessionError> {
        match self.shared.as_ref().and_then(|shared| shared.session.reply_to(unique)) {
            Some(reply) => Ok(Some(reply)),
            None => self.log.reply_to(unique),
        }
    }

    /// The request `unique` has its reply, or will not come again for another reason: what is kept of it may go. Each
    /// call with a `unique` has to be followed by this at last, or the journal fills up and all commands wait.
    pub fn answered(&self, unique: u64) {
        if let Some(shared) = &self.shared {
            shared.session.answered(unique);
        }
        if self.log.answered(unique) {
            self.queue.room.notify_waiters();
        }
    }

    /// No request of an earlier engine comes again but those that came by now and are not [`WriteBackClient::answered`]:
    /// `running` are those.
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
