//! The network between replicas: requests, timeouts and the sending of snapshots, over any transport.

mod replay;
mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft_rt::{AsyncRuntime, Select2};
use parking_lot::Mutex;

use self::stream::AppendStream;
use crate::log::LogShared;
use crate::machine::Snapshot;
use crate::message::{Candidate, Head, Request, Response};
use crate::raft_types::{Types, payload_of};
use crate::record::{Ballot, Position};
use crate::rows::RowStore;
use crate::runtime::Rt;
use crate::snapshot::{Sending, last_in};

/// How long a follower may take to make entries durable before they are sent again. A busy disk can need seconds.
/// Entries that arrive twice are written only once.
const APPEND_WITHIN: Duration = Duration::from_secs(5);

/// The timeout for one snapshot part. It is long because the last part is answered only when all rows are durable.
const PART_WITHIN: Duration = Duration::from_secs(300);

/// The number of attempts to send a snapshot part before the transfer is abandoned.
const PART_TRIES: u32 = 5;

const PART_PAUSE: Duration = Duration::from_millis(200);

/// A request got no response. The receiver may still have executed it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot reach a replica: {0}")]
pub struct Unreachable(pub String);

/// The pending response to a request to another replica.
pub type PeerFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, Unreachable>> + Send>>;

/// The transport between replicas. It delivers each request to the receiver's
/// [`Partition::answer`](crate::Partition::answer). Requests may be lost, delayed or duplicated.
pub trait Peers: Send + Sync + 'static {
    /// Sends a request to the replica at `address`. Runs on the executor's thread and must not block. The future must
    /// fail soon after the replica becomes unreachable, but not merely because the response is slow.
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture;
}

/// The former and current addresses of a replica that has moved.
#[derive(Default)]
struct Addresses {
    earlier: BTreeSet<String>,
    present: String,
}

/// The replicas, by ID, whose address differs from the one in the group's log. Only a leader can update the log, so
/// without this table a group whose members all changed their addresses could never elect one.
#[derive(Clone, Default)]
pub(crate) struct Moved(Arc<Mutex<BTreeMap<u64, Addresses>>>);

impl Moved {
    pub(crate) fn note(&self, id: u64, listed: &str, present: &str) {
        let mut moved = self.0.lock();
        let replica = moved.entry(id).or_default();
        replica.earlier.insert(listed.to_owned());
        replica.earlier.remove(present);
        present.clone_into(&mut replica.present);
    }

    /// Returns the current address of replica `id`, which the log lists at address `listed`.
    fn present(&self, id: u64, listed: &str) -> String {
        let moved = self.0.lock();
        let replica = moved.get(&id).filter(|replica| replica.earlier.contains(listed));
        replica.map_or(listed, |replica| &replica.present).to_owned()
    }
}

/// Sends requests from this replica to the other replicas of its group.
#[derive(Clone)]
pub(crate) struct PeerClient {
    pub(crate) peers: Option<Arc<dyn Peers>>,
    pub(crate) group: u32,
    pub(crate) from: u64,
    pub(crate) moved: Moved,
}

impl PeerClient {
    /// Sends a request to replica `to` at `address`. If `to` is 0, any replica at that address may answer.
    pub(crate) async fn ask(
        &self,
        to: u64,
        address: &str,
        request: &Request,
        within: Duration,
    ) -> Result<Response, Unreachable> {
        let Some(peers) = &self.peers else { return Err(Unreachable("this replica has no peers".into())) };
        let bytes = request.to_bytes(Head { group: self.group, to, from: self.from });
        let address = &self.moved.present(to, address);
        let answered = Rt::timeout(within, peers.call(address, bytes)).await;
        let answer = answered.map_err(|_| Unreachable(format!("no response within {within:?}")))??;
        let (head, response) =
            Response::from_bytes(&answer).map_err(|error| Unreachable(error.to_string()))?;
        match head.group == self.group && (to == 0 || head.from == to) {
            true => Ok(response),
            false => {
                Err(Unreachable(format!("found replica {:016x} at {address}, expected {to:016x}", head.from)))
            }
        }
    }
}

/// The client through which openraft talks to one other replica.
pub(crate) struct Network<R> {
    client: PeerClient,
    log: Arc<LogShared>,
    to: u64,
    address: String,
    _of: PhantomData<fn() -> R>,
}

impl<R> Clone for Network<R> {
    fn clone(&self) -> Network<R> {
        let (client, log) = (self.client.clone(), Arc::clone(&self.log));
        Network { client, log, to: self.to, address: self.address.clone(), _of: PhantomData }
    }
}

/// Creates openraft's client for each other replica.
pub(crate) struct ClientFactory<R> {
    pub(crate) client: PeerClient,
    pub(crate) log: Arc<LogShared>,
    pub(crate) of: PhantomData<fn() -> R>,
}

impl<R: RowStore> RaftNetworkFactory<Types> for ClientFactory<R> {
    type Network = Network<R>;

    async fn new_client(&mut self, target: u64, address: &String) -> Network<R> {
        let (client, log) = (self.client.clone(), Arc::clone(&self.log));
        Network { client, log, to: target, address: address.clone(), _of: PhantomData }
    }
}

fn unreachable(why: &Unreachable) -> openraft::errors::Unreachable<Types> {
    openraft::errors::Unreachable::new(why)
}

/// Turns a refusal or a response of the wrong kind into a network error, so that openraft retries.
fn refused(response: Response) -> NetworkError<Types> {
    let why = match response {
        Response::Refused(why) => why,
        other => format!("unexpected response {other:?}"),
    };
    NetworkError::new(&Unreachable(why))
}

impl<R: RowStore> Network<R> {
    async fn ask(&self, request: &Request, within: Duration) -> Result<Response, RPCError<Types>> {
        let answered = self.client.ask(self.to, &self.address, request, within).await;
        match answered {
            Ok(Response::Refused(why)) => Err(unreachable(&Unreachable(why)).into()),
            Ok(response) => Ok(response),
            Err(why) => Err(unreachable(&why).into()),
        }
    }

    /// Sends entries, or a heartbeat.
    async fn send_entries(
        &self,
        rpc: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let request = Request::Append {
            ballot: (&rpc.vote).into(),
            before: rpc.prev_log_id.map(Into::into),
            committed: rpc.leader_commit.map(Into::into),
            entries: rpc.entries.iter().map(|entry| (entry.log_id.into(), payload_of(entry))).collect(),
        };
        let first = rpc.entries.first().map(|entry| entry.log_id.index);
        let given_up = async {
            match first {
                Some(first) => self.log.is_given_up(first).await,
                None => std::future::pending().await,
            }
        };
        let answered = match Rt::select2(given_up, self.ask(&request, APPEND_WITHIN)).await {
            // These entries are about to be purged, so openraft will ask for a snapshot instead.
            Select2::First(()) => {
                Err(NetworkError::new(&Unreachable("it lags too far behind to catch up from the log".into()))
                    .into())
            }
            Select2::Second(answered) => answered,
        };
        match answered? {
            Response::Appended => Ok(AppendEntriesResponse::Success),
            Response::Conflict => Ok(AppendEntriesResponse::Conflict),
            Response::Higher(ballot) => Ok(AppendEntriesResponse::HigherVote(ballot.into())),
            other => Err(refused(other).into()),
        }
    }

    /// Sends one snapshot part and retries if there is no response. Giving up would restart the whole transfer.
    async fn send_part(&self, part: &Request) -> Result<Response, Unreachable> {
        let mut tries = 0;
        loop {
            tries += 1;
            match self.client.ask(self.to, &self.address, part, PART_WITHIN).await {
                Err(_) if tries < PART_TRIES => Rt::sleep(PART_PAUSE).await,
                answered => return answered,
            }
        }
    }

    /// Sends a snapshot that ends at entry `last`, and returns the replica's vote.
    async fn send_rows(&self, mut sending: Sending<R>, last: Position) -> Result<Ballot, Unreachable> {
        while let Some(part) = sending.next().await? {
            let sender = part.ballot;
            match self.send_part(&Request::Rows(part)).await? {
                Response::Taken => {}
                Response::Installed(ballot) if ballot == sender => {
                    self.log.backlog.note_reached(self.to, last);
                    return Ok(ballot);
                }
                Response::Installed(ballot) | Response::Higher(ballot) => return Ok(ballot),
                Response::Refused(why) => return Err(Unreachable(why)),
                other => return Err(Unreachable(format!("unexpected response {other:?}"))),
            }
        }
        Err(Unreachable("it did not confirm the complete snapshot".into()))
    }

    async fn candidate(
        &self,
        request: Request,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.ask(&request, option.hard_ttl()).await? {
            Response::Vote { ballot, last, is_granted } => {
                let vote: VoteOf<Types> = ballot.into();
                Ok(VoteResponse::new(vote, last.map(Into::into), is_granted))
            }
            other => Err(refused(other).into()),
        }
    }
}

fn candidate(rpc: &VoteRequest<Types>) -> Candidate {
    Candidate {
        ballot: (&rpc.vote).into(),
        last: rpc.last_log_id.map(Into::into),
        is_transfer: rpc.leadership_transfer,
    }
}

/// A follower's answers to a stream of appends, in their order.
type AppendResults<'a> = BoxStream<'a, Result<StreamAppendResult<Types>, RPCError<Types>>>;

impl<R: RowStore> RaftNetworkV2<Types> for Network<R> {
    type SnapshotData = Snapshot<R>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        self.send_entries(rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let results = futures_util::stream::unfold(
            AppendStream::new(Network::clone(self), input),
            |mut stream| async move {
                let result = stream.next_result().await?;
                Some((result, stream))
            },
        );
        let results: AppendResults<'s> = Box::pin(results);
        Box::pin(std::future::ready(Ok(results)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.candidate(Request::Vote(candidate(&rpc)), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.candidate(Request::PreVote(candidate(&rpc)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Snapshot<R>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Snapshot::Frozen { rows, level } = snapshot.snapshot else {
            return Err(unreachable(&Unreachable("this snapshot has no rows".into())).into());
        };
        let (ballot, last) = ((&vote).into(), last_in(&snapshot.meta));
        let _transfer = self.log.backlog.transfer(self.to, last);
        let send = async {
            match self.replay(ballot, last).await? {
                Some(ballot) => Ok(ballot),
                None => self.send_rows(Sending::new(ballot, &snapshot.meta, rows, level), last).await,
            }
        };
        match Rt::select2(cancel, send).await {
            Select2::First(closed) => Err(closed.into()),
            Select2::Second(Ok(ballot)) => Ok(SnapshotResponse::new(ballot.into())),
            Select2::Second(Err(why)) => Err(unreachable(&why).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = Request::Transfer {
            ballot: req.from_leader().into(),
            to: *req.to_node_id(),
            last: req.last_log_id().map(|last| (*last).into()),
        };
        match self.ask(&request, option.hard_ttl()).await? {
            Response::Taken => Ok(Ok(())),
            other => Err(refused(other).into()),
        }
    }
}
