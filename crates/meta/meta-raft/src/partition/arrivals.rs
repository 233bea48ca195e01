//! Puts the leader's pipelined appends back into their order on a follower.
//!
//! Requests that are sent back to back often reach Raft's thread swapped. Refusing the early one is safe, but costs the leader a
//! round trip. So it waits briefly for its predecessor.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use tokio::sync::watch;

use crate::record::Position;
use crate::runtime::Rt;

/// How long an append waits for its predecessor. A leader that searches for the end of this log sends some that have none.
const EARLY_WAIT: Duration = Duration::from_millis(20);

/// The highest position of any append that was passed to openraft.
pub(super) struct Arrivals(watch::Sender<Option<Position>>);

impl Arrivals {
    pub(super) fn new() -> Arrivals {
        Arrivals(watch::Sender::new(None))
    }

    /// Waits until the append that ends at `before` has passed, if the leader of `term` has sent entries already.
    pub(super) async fn wait_for(&self, term: u64, before: Option<Position>) {
        let is_due =
            move |passed: &Option<Position>| passed.is_none_or(|at| at.term != term || Some(at) >= before);
        if is_due(&self.0.borrow()) {
            return;
        }
        let mut passed = self.0.subscribe();
        // Cannot fail: `self` keeps the channel's sender alive.
        let arrived = async move { passed.wait_for(is_due).await.is_ok() };
        let _ = Rt::timeout(EARLY_WAIT, arrived).await;
    }

    /// Notes that an append which ends at `last` is passed to openraft now.
    pub(super) fn note(&self, last: Option<Position>) {
        self.0.send_if_modified(|passed| {
            let is_later = *passed < last;
            *passed = last.max(*passed);
            is_later
        });
    }
}
