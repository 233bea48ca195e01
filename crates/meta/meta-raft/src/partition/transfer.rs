//! Leadership transfer.

use std::time::Duration;

use openraft::Raft;
use openraft_rt::{AsyncRuntime, WatchReceiver};

use super::lead::Leadership;
use crate::machine::{Machine, StateMachine};
use crate::raft_types::Types;
use crate::rows::RowStore;
use crate::runtime::{Rt, now};

/// The timeout of a leadership transfer. After it, a planned shutdown continues without a new leader.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(2);

/// The interval of polling for a new leader.
const LOOK: Duration = Duration::from_millis(5);

/// If replica `me` leads, transfers leadership to the most up-to-date voter that `may_lead`, and waits for a new leader or
/// the timeout.
pub(super) async fn hand_over<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    leads: &Leadership,
    me: u64,
    may_lead: impl Fn(&u64) -> bool,
) {
    let mut told = raft.metrics();
    let (term, next) = {
        let told = told.borrow_watched();
        let voters = told.membership_config.voter_ids().filter(|id| *id != me && may_lead(id));
        let has = |id: &u64| told.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
        let next = voters.filter(|id| has(id).is_some()).max_by_key(has);
        (told.current_term, next.filter(|_| told.current_leader == Some(me)))
    };
    let Some(next) = next else { return };
    tracing::info!(term, next = format!("{next:016x}"), "transferring leadership");
    // Give up the lease first: the successor may become the leader as soon as it gets the request.
    leads.give_up(term);
    if raft.trigger().transfer_leader(next).await.is_err() {
        return;
    }
    let until = now() + HANDED_OVER_WITHIN;
    while now() < until {
        let is_over = {
            let told = told.borrow_and_update();
            told.current_term > term && told.current_leader.is_some()
        };
        if is_over {
            return;
        }
        Rt::sleep(LOOK).await;
    }
}
