//! Long polls for file locks: a client with requests that wait for a lock asks which of them have got it, and is answered when one has.
//!
//! Without that it would ask again and again, and a lock would change hands only at its next question.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use meta_client::protocol::Response;
use namespace::{Answer, Command, Query, is_granted_to};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Caller, Inner, Refused};

/// The long-poll timeout. Clients of earlier releases look for nodes that are gone after 40 answers.
const WAIT: Duration = Duration::from_millis(200);

/// Between two looks for the same client, however many locks are given up.
const LOOK: Duration = Duration::from_millis(2);

/// Polls of one node that wait at once: its connection has 256 calls in flight, for all that it does. Others are answered at once.
const OF_NODE_MAX: usize = 64;

/// The polls that wait.
#[derive(Default)]
pub(super) struct Polls {
    /// By node.
    waiting: Mutex<HashMap<u64, usize>>,
    /// A lock may have got another owner.
    freed: Notify,
}

/// One of them, until it is dropped.
pub(super) struct PollPermit<'a> {
    of: &'a Polls,
    node: u64,
}

impl Polls {
    pub(super) fn waiting(&self) -> MutexGuard<'_, HashMap<u64, usize>> {
        self.waiting.lock()
    }

    pub(super) fn enter(&self, node: u64) -> Option<PollPermit<'_>> {
        let mut waiting = self.waiting();
        let count = waiting.entry(node).or_default();
        (*count < OF_NODE_MAX).then(|| {
            *count += 1;
            PollPermit { of: self, node }
        })
    }

    /// A command was run.
    pub(super) fn note(&self, may_free: bool) {
        if may_free {
            self.freed.notify_waiters();
        }
    }
}

impl Drop for PollPermit<'_> {
    fn drop(&mut self) {
        let mut waiting = self.of.waiting();
        match waiting.get_mut(&self.node) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = waiting.remove(&self.node),
        }
    }
}

/// Whether requests that wait may get their locks by this command. What a session had that is over goes later.
pub(super) fn may_free(command: &Command) -> bool {
    matches!(command, Command::Lock { .. } | Command::Unlock { .. })
}

impl Inner {
    /// Answers a query. One for locks that were granted waits for some, up to a timeout.
    pub(super) async fn read(self: Arc<Inner>, caller: Caller, query: Query) -> Result<Vec<u8>, Refused> {
        let permit = if is_granted_to(&query) { self.polls.enter(caller.node) } else { None };
        if permit.is_none() {
            return Arc::clone(&self).read_now(caller, query).await;
        }
        let (nothing, until) = (Response::Answer(Answer::Rows(Vec::new())).to_bytes(), Instant::now() + WAIT);
        loop {
            // Before the look, or a lock that is given up in between would be missed.
            let mut freed = std::pin::pin!(self.polls.freed.notified());
            freed.as_mut().enable();
            let looked = Instant::now();
            let response = Arc::clone(&self).read_now(caller, query.clone()).await?;
            let is_over = Instant::now() >= until;
            if is_over || response != nothing || timeout_at(until, freed).await.is_err() {
                return Ok(response);
            }
            sleep_until(looked + LOOK).await;
        }
    }
}
