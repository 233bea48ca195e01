//! Handles requests from other replicas (entries, votes, snapshots, membership), and confirms reads with a quorum.
//! All of this runs on the executor's thread, like Raft itself.

use std::sync::Arc;
use std::time::Duration;

use namespace::FEATURE_LEVEL;
use openraft::Raft;
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::errors::Fatal;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, ReadPolicy, TransferLeaderRequest, VoteRequest,
};
use openraft_rt::{AsyncRuntime, WatchReceiver};
use status::problem::{Code, Problem};
use status::released;
use tokio::sync::{RwLock, mpsc, oneshot};

use super::arrivals::Arrivals;
use super::lead::{LEASE, Leadership, members};
use super::space::{self, OwnSpace, Space};
use super::{level, membership, moves, transfer};
use crate::log::LogShared;
use crate::machine::{Machine, Snapshot, StateMachine};
use crate::message::{Candidate, Head, Identity, Part, Request, Response};
use crate::network::PeerClient;
use crate::raft_types::{Types, VoteT, entry_of, stored_membership};
use crate::record::{Ballot, Position};
use crate::rows::RowStore;
use crate::runtime::{Rt, now};
use crate::snapshot::{Received, Receiving};

/// The capacity of the request queue.
pub(super) const ASKS: usize = 1024;

/// The pause before a membership change is tried again.
const RETRY: Duration = Duration::from_millis(100);

/// How often a request that waits for log space checks whether a purge is still possible.
const ROOM_LOOK: Duration = Duration::from_millis(100);

/// How long a membership change is tried before its caller gets an error.
const CHANGED_WITHIN: Duration = Duration::from_secs(10);

/// The reason why replicas could not be removed from the group.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct LeaveError(pub String);

/// A request that Raft's thread has to answer.
pub(super) enum Ask {
    /// Handle an encoded request from another replica.
    Message(Vec<u8>, oneshot::Sender<Vec<u8>>),
    /// Confirm with a quorum that this replica is still the leader of the given term.
    Confirm(u64, oneshot::Sender<bool>),
    /// Ask the replica with this ID and address which feature level it supports.
    Level(u64, String, oneshot::Sender<Option<u32>>),
    /// Transfer leadership to a replica that is not in the list.
    HandOver(Vec<u64>, oneshot::Sender<()>),
    /// Ask the replica with this ID and address for its free space.
    Space(u64, String, oneshot::Sender<Option<Space>>),
    /// Remove the listed members.
    Leave(Vec<u64>, oneshot::Sender<Result<(), LeaveError>>),
}

pub(super) struct Answers<R: RowStore, M: StateMachine> {
    pub(super) raft: Raft<Types, Machine<R, M>>,
    pub(super) id: u64,
    pub(super) client: PeerClient,
    pub(super) leads: Arc<Leadership>,
    pub(super) log: Arc<LogShared>,
    pub(super) space: OwnSpace,
    pub(super) rows: Arc<R>,
    pub(super) receiving: Receiving<R>,
    pub(super) arrivals: Arrivals,
    /// Keeps appends and snapshot installation apart. Appends hold it shared. A snapshot holds it exclusively from
    /// its last check until it is installed.
    pub(super) appending: RwLock<()>,
    /// The replica grants no vote before this time. Just before its restart it may have acknowledged a leader, whose
    /// lease relies on that promise.
    pub(super) votes_from: Duration,
    /// Whether the replica belonged to a group at startup. openraft's metrics show this only after a delay.
    pub(super) was_member: bool,
}

/// The earliest time at which a replica that starts now may vote.
pub(super) fn votes_from(log: &LogShared) -> Duration {
    match log.contents().vote {
        Some(vote) if vote.term > 0 => now() + LEASE,
        _ => Duration::ZERO,
    }
}

type Stopped = Fatal<Types>;

impl<R: RowStore, M: StateMachine> Answers<R, M> {
    /// Runs until all senders are gone.
    pub(super) async fn run(self, mut asks: mpsc::Receiver<Ask>) {
        let this = Arc::new(self);
        while let Some(ask) = asks.recv().await {
            Rt::spawn(Arc::clone(&this).answer(ask));
        }
    }

    /// Handles one request. Send errors are ignored, because the caller may have stopped waiting.
    async fn answer(self: Arc<Self>, ask: Ask) {
        match ask {
            Ask::Message(request, answer) => {
                let _ = answer.send(self.message(&request).await);
            }
            Ask::Confirm(term, answer) => {
                let _ = answer.send(self.confirm(term).await);
            }
            Ask::Level(id, address, answer) => {
                let _ = answer.send(level::supported_by(&self.client, id, &address).await);
            }
            Ask::Space(id, address, answer) => {
                let _ = answer.send(space::of(&self.client, id, &address).await);
            }
            Ask::HandOver(except, done) => {
                self.hand_over(&except).await;
                let _ = done.send(());
            }
            Ask::Leave(ids, done) => {
                let _ = done.send(self.leave(ids).await);
            }
        }
    }

    async fn confirm(&self, term: u64) -> bool {
        let is_leader = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        let told = self.raft.metrics();
        let now = told.borrow_watched().current_term;
        is_leader.is_ok_and(|last| last.log_id().committed_leader_id().term == term) && now == term
    }

    async fn message(&self, request: &[u8]) -> Vec<u8> {
        let (head, response) = match Request::from_bytes(request) {
            Ok((head, _)) if head.group != self.client.group => {
                (head, Response::Refused(format!("Raft group {} is not served here", head.group)))
            }
            Ok((head, _)) if head.to != self.id && head.to != 0 => {
                let why = format!("this is replica {:016x}, not {:016x}", self.id, head.to);
                (head, Response::Refused(why))
            }
            Ok((head, request)) => {
                let response = self.respond(request).await;
                (head, response.unwrap_or_else(|stopped| Response::Refused(stopped.to_string())))
            }
            Err(error) => {
                (Head { group: self.client.group, to: 0, from: 0 }, Response::Refused(error.to_string()))
            }
        };
        response.to_bytes(Head { group: self.client.group, to: head.from, from: self.id })
    }

    async fn respond(&self, request: Request) -> Result<Response, Stopped> {
        Ok(match request {
            Request::Append { ballot, before, mut committed, entries } => {
                if self.log.contents().vote.is_none_or(|vote| vote.term <= ballot.term) {
                    self.leads.heard();
                }
                self.arrivals.wait_for(ballot.term, before).await;
                let _appending = match entries.is_empty() {
                    true => None,
                    false if !self.space.takes_entries(&self.log, || self.rows.unsynced_bytes()) => {
                        return Ok(Response::Refused(space::FULL.into()));
                    }
                    false => {
                        // Heartbeats are still answered during this wait, and the checkpoint task frees log space.
                        self.wait_for_room().await;
                        Some(self.appending.read().await)
                    }
                };
                if planted_bugs::is(planted_bugs::Bug::ApplyUncommitted) {
                    committed = committed.max(entries.last().map(|(at, _)| *at));
                }
                self.arrivals.note(entries.last().map(|(at, _)| *at).or(before));
                let rpc = AppendEntriesRequest::<Types> {
                    vote: ballot.into(),
                    prev_log_id: before.map(Into::into),
                    entries: entries.into_iter().map(|(at, payload)| entry_of(at, payload)).collect(),
                    leader_commit: committed.map(Into::into),
                };
                match self.raft.append_entries(rpc).await.map_err(fatal)? {
                    AppendEntriesResponse::Success => Response::Appended,
                    AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => {
                        Response::Conflict
                    }
                    AppendEntriesResponse::HigherVote(vote) => Response::Higher((&vote).into()),
                }
            }
            Request::Vote(candidate) => self.vote(candidate, false).await?,
            Request::PreVote(candidate) => self.vote(candidate, true).await?,
            Request::Transfer { ballot, to, last } => {
                let rpc = TransferLeaderRequest::new(ballot.into(), to, last.map(Into::into));
                match self.raft.handle_transfer_leader(rpc).await? {
                    Ok(()) => Response::Taken,
                    Err(error) => Response::Refused(error.to_string()),
                }
            }
            Request::Rows(Part { level, .. }) if level > FEATURE_LEVEL => {
                Response::Refused(level::too_old(level, FEATURE_LEVEL))
            }
            Request::Level => Response::Level(FEATURE_LEVEL),
            Request::Space => Response::Space(self.space.get()),
            Request::Rows(part) => self.rows(part).await?,
            Request::Identity => {
                let told = self.raft.metrics();
                let (members, leader) = {
                    let told = told.borrow_watched();
                    (members(&told), told.current_leader)
                };
                let leader = leader.and_then(|leader| members.nodes.get(&leader).cloned());
                let (id, is_member) = (self.id, self.was_member || !members.configs.is_empty());
                Response::Identity(Identity { id, is_member, leader: leader.unwrap_or_default() })
            }
            Request::Join { id, address } => self.join(id, address).await,
            Request::Leave { ids } => done(self.leave_here(ids).await),
        })
    }

    async fn vote(&self, candidate: Candidate, is_pre_vote: bool) -> Result<Response, Stopped> {
        if now() < self.votes_from && !candidate.is_transfer {
            let ballot = self.log.contents().vote;
            let ballot = ballot.unwrap_or(Ballot { term: 0, node: self.id, committed: false });
            return Ok(Response::Vote { ballot, last: None, is_granted: false });
        }
        let mut rpc = VoteRequest::<Types>::new(candidate.ballot.into(), candidate.last.map(Into::into));
        rpc.leadership_transfer = candidate.is_transfer;
        let answered = match is_pre_vote {
            true => self.raft.pre_vote(rpc).await,
            false => self.raft.vote(rpc).await,
        };
        let answered = answered.map_err(fatal)?;
        let (ballot, last) = ((&answered.vote).into(), answered.last_log_id.map(Into::into));
        Ok(Response::Vote { ballot, last, is_granted: answered.vote_granted })
    }

    async fn rows(&self, part: Part) -> Result<Response, Stopped> {
        let (ballot, position) = (part.ballot, part.position);
        if part.number == 0
            && let Some(response) = self.not_needed(ballot, position).await?
        {
            return Ok(response);
        }
        if self.space.get() == Space::Full {
            return Ok(Response::Refused(space::FULL.into()));
        }
        let (staged, applied) = match self.receiving.add(part).await {
            Ok(Received::More) => return Ok(Response::Taken),
            Ok(Received::All(staged, applied)) => (staged, applied),
            Err(why) => return Ok(Response::Refused(why)),
        };
        // Entries sent before the snapshot may have arrived during the transfer. Block further appends and check
        // again.
        let _installing = self.appending.write().await;
        if let Some(response) = self.not_needed(ballot, position).await? {
            return Ok(response);
        }
        let index = applied.position.map(|position| position.index);
        tracing::info!(index, "received a snapshot from another replica");
        let snapshot = SnapshotOf::<Types, Snapshot<R>> {
            meta: SnapshotMetaOf::<Types> {
                last_log_id: applied.position.map(Into::into),
                last_membership: stored_membership(&applied.members),
            },
            snapshot: Snapshot::Staged(staged),
        };
        let vote: VoteT = ballot.into();
        let installed = self.raft.install_full_snapshot(vote, snapshot).await?;
        Ok(Response::Installed((&installed.vote).into()))
    }

    /// Waits for log space, but only while a checkpoint can free some. Only applied entries can be purged, and a
    /// restarted replica must accept the new leader's next entries to learn which entries are committed.
    async fn wait_for_room(&self) {
        let can_purge = || {
            let applied = self.raft.metrics().borrow_watched().last_applied;
            applied.is_some_and(|applied| self.log.contents().first() <= applied.index())
        };
        while can_purge() && Rt::timeout(ROOM_LOOK, self.log.has_room()).await.is_err() {}
    }

    /// Returns a response if the snapshot should not be installed. That is so if its sender is no longer the leader,
    /// or if the local log already has its last entry, which is then marked as committed (Raft paper, section 7). In
    /// the second case openraft would install the snapshot anyway and move its log progress backwards.
    ///
    /// The sender treats `Installed` as an acknowledgement of its leadership, and its lease relies on that. So the
    /// check is made as a real heartbeat, which verifies the sender's term and promises not to vote for another
    /// replica.
    async fn not_needed(&self, ballot: Ballot, last: Position) -> Result<Option<Response>, Stopped> {
        let heartbeat = AppendEntriesRequest::<Types> {
            vote: ballot.into(),
            prev_log_id: Some(last.into()),
            entries: Vec::new(),
            leader_commit: Some(last.into()),
        };
        Ok(match self.raft.append_entries(heartbeat).await.map_err(fatal)? {
            AppendEntriesResponse::Success => Some(Response::Installed(ballot)),
            AppendEntriesResponse::HigherVote(vote) => Some(Response::Higher((&vote).into())),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => None,
        })
    }

    /// Adds a replica as a learner, or changes the address of a member.
    async fn join(&self, id: u64, address: String) -> Response {
        let members = members(&self.raft.metrics().borrow_watched());
        match members.nodes.get(&id) {
            // openraft keeps replicating to the address that it started with, so redirect that address.
            Some(listed) if *listed != address => self.client.moved.note(id, listed, &address),
            Some(_) => {}
            None => match namespace::target(&self.rows.view()) {
                Ok(target) if moves::admits(&members, &target, &address) => {}
                Ok(target) => {
                    return Response::Refused(format!(
                        "the partition belongs on {}",
                        target.addresses.join(", ")
                    ));
                }
                Err(error) => return Response::Refused(error.to_string()),
            },
        }
        match level::admit(&self.client, self.rows.as_ref(), id, &address).await {
            Ok(()) => done(membership::join(&self.raft, id, address).await),
            Err(why) => Response::Refused(why),
        }
    }

    /// Transfers leadership to a voter that is not in `but`.
    async fn hand_over(&self, but: &[u64]) {
        transfer::hand_over(&self.raft, &self.leads, self.id, |id| !but.contains(id)).await;
    }

    /// Removes members on the leader. Without a quorum, the caller gets an error after a timeout while the change
    /// stays pending.
    async fn leave_here(&self, ids: Vec<u64>) -> Result<(), Problem> {
        let (raft, leads, id) = (self.raft.clone(), Arc::clone(&self.leads), self.id);
        let asked = ids.clone();
        let leaving = Rt::spawn(async move { membership::leave(&raft, &leads, id, asked).await });
        let Ok(Ok(left)) = Rt::timeout(CHANGED_WITHIN, leaving).await else {
            return Err(later("no quorum: a majority of the replicas did not respond"));
        };
        if left.as_ref().is_err_and(|problem| problem.code == Code::ReplicaLeads) {
            // A leader cannot remove itself, so it hands over to a successor that will.
            self.hand_over(&ids).await;
        }
        left
    }

    /// Removes members directly if this replica is the leader, and otherwise through the leader. Retries until a
    /// timeout.
    async fn leave(&self, ids: Vec<u64>) -> Result<(), LeaveError> {
        let until = now() + CHANGED_WITHIN;
        loop {
            let (is_leader, leader) = {
                let told = self.raft.metrics();
                let told = told.borrow_watched();
                let leader = told.current_leader;
                let node = leader.and_then(|leader| members(&told).nodes.get(&leader).cloned());
                (leader == Some(self.id), leader.zip(node))
            };
            let left = match leader {
                _ if is_leader => self.leave_here(ids.clone()).await,
                Some((to, at)) => {
                    let request = Request::Leave { ids: ids.clone() };
                    match self.client.ask(to, &at, &request, CHANGED_WITHIN).await {
                        Ok(Response::Taken) => Ok(()),
                        Ok(Response::Refused(why)) => Err(released::membership_problem(why)),
                        Ok(_) => Err(later("the leader sent an unexpected response")),
                        Err(error) => Err(later(error.to_string())),
                    }
                }
                None => Err(later("there is no leader; a majority of the replicas must be running")),
            };
            match left {
                Ok(()) => return Ok(()),
                Err(problem) if membership::is_temporary(&problem) && now() < until => Rt::sleep(RETRY).await,
                Err(problem) => return Err(LeaveError(problem.message)),
            }
        }
    }
}

fn done(done: Result<(), Problem>) -> Response {
    match done {
        Ok(()) => Response::Taken,
        Err(problem) => Response::Refused(released::membership_text(problem)),
    }
}

fn later(why: impl Into<String>) -> Problem {
    Problem::new(Code::Unavailable, why)
}

fn fatal(error: openraft::errors::RaftError<Types>) -> Stopped {
    match error {
        openraft::errors::RaftError::Fatal(fatal) => fatal,
        openraft::errors::RaftError::APIError(never) => match never {},
    }
}
