//! The steps of running one command: admission, prediction, and the append to the journal.

use namespace::{Batch, Command, Expected, Journaled, Reply};
use tokio::sync::{MutexGuard, oneshot};
use types::{Ino, Nanos};

use super::about::{content_of, fresh_extents, inode_with_map, inodes_of, released};
use super::fetch::Fetched;
use super::queue::weight;
use super::shared::Plan;
use super::view::Missing;
use super::{Look, Precondition, State, WriteBackClient};
use crate::SessionError;

/// How often a command or query waits for a blocked inode before it is left to the service. Overlapping commits and rewrites can
/// keep a file blocked without a gap.
pub(super) const BLOCKED_WAITS_MAX: u32 = 8;

impl WriteBackClient {
    /// Runs a command of the request `unique`. Returns `None` if the precondition rejects it.
    ///
    /// Each attempt locks the cache and tries to predict the command. If rows, a lease or inode numbers are
    /// missing, it gets them and starts again, because other commands may have run meanwhile.
    pub(super) async fn run(
        &self,
        unique: u64,
        command: Command,
        mut precondition: Option<Precondition<'_>>,
    ) -> Result<Option<Reply>, SessionError> {
        // Rare waits are boxed, here and in the steps: a future is as large as its largest branch, and every
        // operation creates one.
        let (fresh, released, slot) = (fresh_extents(&command), released(&command), self.slot());
        let (mut fetched, bytes) = (Fetched::default(), weight(&command));
        let (mut has_drained, mut may_delete, mut waits) = (false, false, 0);
        let mut route = self.route(unique, &command);
        loop {
            let mut state = self.lock_when_admitted(&command, bytes, &mut may_delete).await?;
            let time = namespace::next_time(state.last, self.clock.now());
            let likely_has_map =
                inode_with_map(&command).is_some_and(|ino| !state.knows(&self.queue, slot, ino));
            let is_starved = waits >= BLOCKED_WAITS_MAX && inodes_of(&command).is_some();
            let fresh = fresh.as_deref().filter(|_| !likely_has_map && !is_starved);
            let prediction = match (&self.shared, fresh) {
                (Some(shared), _) => {
                    let known = fresh.map(|fresh| (fresh, &*fetched.absent));
                    match shared.plan(&mut state, &self.queue, (slot, time), &command, known, &mut route)? {
                        Plan::Journal(prediction) => prediction,
                        Plan::Prepare(need) => {
                            drop(state);
                            Box::pin(self.prepare(shared, need, &mut route)).await?;
                            continue;
                        }
                        Plan::Direct => {
                            if rejects(&mut precondition, None) {
                                return Ok(None);
                            }
                            return Box::pin(self.call_directly(shared, state, unique, command))
                                .await
                                .map(Some);
                        }
                    }
                }
                // Releasing inodes and logging an intent cannot fail, and need no prediction over cached rows.
                _ if !released.is_empty() || matches!(command, Command::Intent(_)) => {
                    Look::Found((Batch::new(), Reply::Done))
                }
                (None, Some(fresh)) => {
                    state.predict(&self.queue, slot, time, &command, (fresh, &fetched.absent))?
                }
                (None, None) => Look::Missing(Missing::Foreign),
            };
            match prediction {
                Look::Found((_, reply)) if namespace::is_space_error(&reply) && !has_drained => {
                    // Reclaim may have freed space since the usage rows were cached, so fetch them again, once.
                    Box::pin(self.queue.wait(self.queue.last())).await?;
                    state.cache.forget_shared(self.queue.acked());
                    has_drained = true;
                }
                // The rows from the service show that the session is closed.
                Look::Found((_, Reply::Fenced)) => {
                    self.queue.end(&SessionError::Fenced);
                    return Err(SessionError::Fenced);
                }
                Look::Found((_, reply @ Reply::Failed(_))) => {
                    state.cache.evict(self.queue.acked());
                    return Ok(Some(reply));
                }
                Look::Found((batch, reply)) => {
                    if rejects(&mut precondition, Some(&reply)) {
                        return Ok(None);
                    }
                    self.journal_predicted(state, unique, time, command, (batch, &reply), &released).await;
                    return Ok(Some(reply));
                }
                Look::Missing(Missing::Foreign) => {
                    if rejects(&mut precondition, None) {
                        return Ok(None);
                    }
                    return self.journal_and_await_reply(state, unique, time, command).await.map(Some);
                }
                Look::Missing(missing) => {
                    waits += u32::from(matches!(missing, Missing::Blocked(..)));
                    Box::pin(self.fetch(state, missing, &mut fetched)).await?;
                }
            }
        }
    }

    /// Locks the cache once a command of `bytes` may run: the queue and the journal have room, no barrier is
    /// pending, and a read-only service does not rule the command out.
    ///
    /// `may_delete` is set when a deletion is admitted to a read-only service, and lasts for all its attempts.
    pub(super) async fn lock_when_admitted(
        &self,
        command: &Command,
        bytes: usize,
        may_delete: &mut bool,
    ) -> Result<MutexGuard<'_, State>, SessionError> {
        loop {
            if self.queue.is_full() {
                Box::pin(self.queue.wait_for_room()).await;
            }
            let mut state = self.lock().await;
            self.check()?;
            if self.queue.is_refused() && !*may_delete {
                drop(state);
                *may_delete = command.deletes();
                Box::pin(self.admit_while_read_only(*may_delete)).await?;
                continue;
            }
            if let Some(barrier) = state.barrier(&self.queue) {
                drop(state);
                Box::pin(self.queue.wait(barrier)).await?;
                continue;
            }
            if self.log.is_full_for(bytes) {
                drop(state);
                Box::pin(self.queue.wait_for_journal(|| !self.log.is_full_for(bytes))).await;
                continue;
            }
            return Ok(state);
        }
    }

    /// The service was read-only when it was last heard from. A deletion may go ahead once the queue is empty; any other
    /// command only if the service is writable again.
    async fn admit_while_read_only(&self, is_deletion: bool) -> Result<(), SessionError> {
        if is_deletion {
            return self.queue.drain_for_deletion().await;
        }
        self.queue.wait(self.queue.last()).await?;
        if self.queue.is_refused() {
            self.session.check_writable().await?;
            self.queue.clear_refusal();
        }
        Ok(())
    }

    /// Journals a predicted command, and applies its row changes to the cache. `released` are the inodes that
    /// the command releases.
    async fn journal_predicted(
        &self,
        mut state: MutexGuard<'_, State>,
        unique: u64,
        time: Nanos,
        command: Command,
        (batch, reply): (Batch, &Reply),
        released: &[Ino],
    ) {
        let expected = Expected::of(&command, reply);
        let content_of = content_of(&command);
        if let Some(shared) = &self.shared {
            shared.note_predicted(&mut state, &command, expected);
        }
        state.last = time;
        let journaled = Journaled { time, expected, command };
        let seq = self.log.append(unique, &journaled, Some(reply)).await;
        self.queue.push(seq, unique, journaled, None);
        if let Some(ino) = content_of {
            state.cache.changed_content(ino, seq);
        }
        let mapped = self.mapped_files_in(&batch);
        state.cache.change(seq, batch);
        self.update_mapped_files(&state, mapped);
        for ino in released {
            state.cache.release(*ino, seq);
        }
        state.cache.evict(self.queue.acked());
        if state.cache.is_overfull() && Box::pin(self.queue.wait(seq)).await.is_ok() {
            // Without this wait, a directory that grows constantly would always be busy, and never be evicted.
            state.cache.evict_now(self.queue.acked());
        }
    }

    /// Journals a command that only the service can run, blocks its inodes, and waits for the service's reply
    /// with the cache unlocked.
    async fn journal_and_await_reply(
        &self,
        mut state: MutexGuard<'_, State>,
        unique: u64,
        time: Nanos,
        command: Command,
    ) -> Result<Reply, SessionError> {
        let (waiter, reply) = oneshot::channel();
        let inodes = inodes_of(&command);
        state.last = time;
        let journaled = Journaled { time, expected: Expected::Reply, command };
        let seq = self.log.append(unique, &journaled, None).await;
        // This must precede the push, after which the reply may arrive at any time.
        state.cache.prepare_maps(seq, &journaled.command);
        self.queue.push(seq, unique, journaled, Some(waiter));
        match inodes {
            Some(inodes) => inodes.into_iter().for_each(|ino| state.cache.block(ino, seq)),
            None => state.unknown = seq,
        }
        drop(state);
        self.reply(reply.await)
    }
}

/// Whether there is a precondition, and it rejects the command. `reply` is the prediction, if there is one.
fn rejects(precondition: &mut Option<Precondition<'_>>, reply: Option<&Reply>) -> bool {
    precondition.as_mut().is_some_and(|precondition| !precondition(reply))
}
