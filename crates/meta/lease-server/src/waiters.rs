//! Limits how many requests of one node wait for other mounts.
//!
//! A request that waits occupies one of the 256 calls of its node's connection, which also carries the lease polls and the
//! requests of the node's other volumes. So when one request too many begins to wait, the oldest is sent back to be retried. Its
//! recalls remain in effect.
//!
//! The oldest gives way rather than the newest, because it probably waits for a holder that does not respond. Most recalls take a
//! round trip, and a request for such a file keeps its turn however many others are stuck.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// The most waiting requests of one node.
pub const WAITERS_PER_NODE: usize = 64;

tokio::task_local! {
    /// The node whose request this task is serving.
    static CALLER: (Waiters, u64);
}

/// The waiting requests of all nodes. Clones share them.
#[derive(Clone, Default)]
pub struct Waiters(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    last: u64,
    /// For each node, oldest first. Dropping a sender ends the wait.
    by_node: HashMap<u64, BTreeMap<u64, oneshot::Sender<()>>>,
}

/// A request in the list of its node, until this is dropped.
struct Entry {
    waiters: Waiters,
    node: u64,
    number: u64,
}

impl Waiters {
    /// Runs a request to a [`LeaseServer`](crate::LeaseServer), and counts its waits against the limit of `node`. Requests from
    /// within the process need no limit.
    pub fn on_behalf_of<F: Future>(&self, node: u64, request: F) -> impl Future<Output = F::Output> + use<F> {
        CALLER.scope((self.clone(), node), request)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn add(&self, node: u64, sender: oneshot::Sender<()>) -> Entry {
        let mut state = self.state();
        state.last += 1;
        let number = state.last;
        let waiting = state.by_node.entry(node).or_default();
        waiting.insert(number, sender);
        if waiting.len() > WAITERS_PER_NODE {
            waiting.pop_first();
        }
        Entry { waiters: self.clone(), node, number }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut state = self.waiters.state();
        if let Some(waiting) = state.by_node.get_mut(&self.node) {
            waiting.remove(&self.number);
            if waiting.is_empty() {
                state.by_node.remove(&self.node);
            }
        }
    }
}

/// Waits for `verdict`, counted against the calling node's limit. Returns `None` if a newer request displaced this one.
pub(crate) async fn wait<T>(verdict: impl Future<Output = T>) -> Option<T> {
    let Ok((waiters, node)) = CALLER.try_with(Clone::clone) else { return Some(verdict.await) };
    let (sender, displaced) = oneshot::channel();
    let _entry = waiters.add(node, sender);
    tokio::select! {
        biased;
        verdict = verdict => Some(verdict),
        _ = displaced => None,
    }
}
