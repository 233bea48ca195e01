//! Bootstrap of a Raft group: a new replica joins the existing group, or all new replicas create one together.
//!
//! A blank replica, which has no membership yet, must never create a second group next to an existing one. So it asks
//! all configured addresses for their identity, and acts on the replies:
//!
//! - If a member names a leader, the replica asks that leader to add it as a learner.
//! - If every address replies and no replica is a member, the replica creates the group with all of them as voters,
//!   provided that it is allowed to. Several replicas may do this at once: they find the same members, and so write
//!   the same first entry.
//! - Otherwise it waits and asks again. An address that does not reply could belong to an existing group.
//!
//! The task keeps running after the replica has joined. If the committed membership lacks the replica or lists an old
//! address, the replica asks to join again. This covers a changed address, and a join entry that was lost with the
//! leader that wrote it. A replica that was deliberately removed does not rejoin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::Raft;
use openraft_rt::{AsyncRuntime, WatchReceiver};

use super::lead::members;
use super::membership;
use super::open::Group;
use crate::log::LogShared;
use crate::machine::{Machine, StateMachine};
use crate::members::Members;
use crate::message::{Identity, Request, Response};
use crate::network::PeerClient;
use crate::raft_types::{Types, payload_of};
use crate::record::{Payload, Position};
use crate::rows::RowStore;
use crate::runtime::Rt;

/// The interval between attempts to find or create the group.
const LOOK: Duration = Duration::from_millis(200);

/// The interval at which a member checks that the group has its present address.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The timeout of a request to join.
const TAKEN_IN_WITHIN: Duration = Duration::from_secs(10);

/// Whether the log suggests that replica `me` was ever a member. A purged log is assumed to. If an unpurged log never
/// lists the replica, the entry that added it was lost with the leader that wrote it.
fn was_added(log: &LogShared, me: u64) -> bool {
    let contents = log.contents();
    let mut payloads = contents.entries.iter().map(|logged| payload_of(&logged.entry));
    let has_it = |payload| matches!(payload, Payload::Members(members) if members.nodes.contains_key(&me));
    contents.purged.is_some() || payloads.any(has_it)
}

/// Whether replica `me` knows that it was removed, from its `newest` and its `agreed` (committed) membership. One that came
/// with the snapshot at `installed` may just predate its joining.
pub(super) fn was_removed(
    me: u64,
    newest: &Members,
    agreed: &Members,
    installed: Option<Position>,
    log: &LogShared,
) -> bool {
    let is_named = newest.nodes.contains_key(&me) || agreed.nodes.contains_key(&me);
    !newest.configs.is_empty() && !is_named && agreed.set_at > installed && was_added(log, me)
}

/// Runs until the partition stops.
pub(super) async fn run<R: RowStore, M: StateMachine>(
    raft: Raft<Types, Machine<R, M>>,
    rows: Arc<R>,
    log: Arc<LogShared>,
    client: PeerClient,
    group: Group,
) {
    let (me, told) = (client.from, raft.metrics());
    loop {
        let (members, leader) = {
            let told = told.borrow_watched();
            (members(&told), told.current_leader)
        };
        let is_blank = members.configs.is_empty();
        // Use the committed membership, because an uncommitted entry that added this replica may be lost with its
        // leader.
        let agreed = rows.applied().members;
        let is_known = agreed.nodes.get(&me) == Some(&group.address);
        let is_out = was_removed(me, &members, &agreed, rows.installed(), &log);
        if is_known || is_out || (!is_blank && group.address.is_empty()) {
            Rt::sleep(LOOK_AGAIN).await;
            continue;
        }
        if leader == Some(me) {
            let _ = membership::join(&raft, me, group.address.clone()).await; // The loop retries.
            Rt::sleep(LOOK).await;
            continue;
        }
        let known = members.nodes.values().filter(|at| !at.is_empty()).cloned();
        let others: Vec<String> =
            known.chain(group.others.clone()).filter(|at| *at != group.address).collect();
        let found = join_all(others.iter().map(|at| async {
            match client.ask(0, at, &Request::Identity, ANSWERS_WITHIN).await {
                Ok(Response::Identity(who)) => Some((at.clone(), who)),
                _ => None,
            }
        }))
        .await;
        let all_answer = found.iter().all(Option::is_some);
        let found: Vec<(String, Identity)> = found.into_iter().flatten().collect();
        for (at, who) in &found {
            if let Some(listed) = members.nodes.get(&who.id).filter(|listed| *listed != at) {
                client.moved.note(who.id, listed, at);
            }
        }
        // A removed replica still names the last leader that it has heard, so all that are named are asked.
        let named = found.iter().filter(|(_, who)| who.is_member && !who.leader.is_empty());
        let leaders: BTreeSet<String> = named.map(|(_, who)| who.leader.clone()).collect();
        if !leaders.is_empty() {
            let join = Request::Join { id: me, address: group.address.clone() };
            let answers = join_all(leaders.iter().map(|at| client.ask(0, at, &join, TAKEN_IN_WITHIN))).await;
            for (leader, answer) in leaders.iter().zip(answers) {
                if let Ok(Response::Refused(why)) = answer {
                    tracing::info!(leader, why, "the Raft group has not accepted this replica yet");
                }
            }
        } else if is_blank && all_answer && group.may_begin && found.iter().all(|(_, who)| !who.is_member) {
            // Every blank replica finds the same set of replicas, so they all create the same group.
            let mut all: BTreeMap<u64, String> = found.into_iter().map(|(at, who)| (who.id, at)).collect();
            all.insert(me, group.address.clone());
            tracing::info!(replicas = all.len(), "bootstrapping a Raft group");
            if let Err(error) = raft.initialize(all).await {
                tracing::debug!(%error, "another replica has already bootstrapped the Raft group");
            }
        }
        Rt::sleep(LOOK).await;
    }
}
