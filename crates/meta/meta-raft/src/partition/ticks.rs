//! Sends the leader's heartbeats, and runs openraft's timer only while an election may become due.
//!
//! That timer ticks five times for each heartbeat, and each tick wakes the thread and publishes all metrics. It does
//! only two things: it sends a leader's heartbeats, and it starts the election of a replica that has not heard a leader
//! for the election timeout.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Raft, ServerState};
use openraft_rt::{AsyncRuntime, Select2, WatchReceiver};

use super::lead::{CALM, Leadership};
use crate::machine::{Machine, StateMachine};
use crate::raft_types::Types;
use crate::rows::RowStore;
use crate::runtime::{Rt, now, sleep_aligned};

/// The interval of heartbeats. The periods of the thread's other tasks are multiples of it.
const HEARTBEAT: Duration = Duration::from_millis(125);

/// Runs until Raft stops.
pub(super) async fn run<R: RowStore, M: StateMachine>(
    raft: Raft<Types, Machine<R, M>>,
    leads: Arc<Leadership>,
) {
    // These change only with the role, the vote and the members.
    let mut server = raft.server_metrics();
    loop {
        let state = server.borrow_and_update().state;
        let follows = matches!(state, ServerState::Follower | ServerState::Learner);
        let calm_until = leads.last_heard().map(|at| at + CALM).filter(|until| follows && now() < *until);
        raft.runtime_config().tick(!state.is_leader() && calm_until.is_none());
        if state.is_leader() && raft.trigger().heartbeat().await.is_err() {
            return;
        }
        let pause = async {
            match calm_until {
                Some(until) => Rt::sleep(until.saturating_sub(now())).await,
                None => sleep_aligned(HEARTBEAT).await,
            }
        };
        // Both waits are cancel safe: the next round reads the state anew.
        if let Select2::First(Err(_)) = Rt::select2(server.changed(), pause).await {
            return;
        }
    }
}
