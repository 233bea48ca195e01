//! The service for other processes: requests and responses as bytes, authorized by the caller's role and its node's grants.
//!
//! The connection authenticates the caller, and each request is handed over as it came. Requests may come more than
//! once and late (docs/FORMATS/metadata-protocol.md).

mod granted;
mod grants;
mod late;
mod lease;
mod order;
mod replays;
mod rights;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use budget::{FairSemaphore, NO_VOLUME};
use lease_server::Waiters;
use meta_client::protocol::{Refusal, Request, Response, Ticket};
use meta_client::{CallError, MetaService};
use namespace::backup_plans::{PlanAnswer, PlanQuery};
use namespace::replication::{ReplicationAnswer, ReplicationQuery};
use namespace::{
    Answer, Command, Envelope, MESSAGE_MAX, Query, Reply, SessionInfo, SnapshotAnswer, SnapshotQuery,
    row_of_session, volume_of_extent_query,
};
use parking_lot::Mutex;
use remote::{Use, Verdict};
use status::node_access::Attempt;
use tokio::runtime::Handle;
use types::{SessionId, VolumeId};

use self::granted::Polls;
use self::late::LastCommands;
use self::order::BatchOrder;
pub use self::rights::{Caller, Role};
use self::rights::{Refused, Right};
use crate::node_access::{Gate, Table};

/// Reads at work at once, each on a thread of its own: they may wait for the disk. Volumes take turns.
const READS_MAX: usize = 32;

/// Sessions whose nodes are remembered.
const OWNERS_MAX: usize = 1 << 16;

/// A service for callers in other processes. Cheap to clone.
#[derive(Clone)]
pub struct MetaRpcService(Arc<Inner>);

type Readers = Mutex<HashMap<(VolumeId, u64), SessionInfo>>;

type Redirect = Box<dyn Fn(&Request) -> Option<Response> + Send + Sync>;

struct Inner {
    service: Arc<dyn MetaService>,
    out_of_room: Box<dyn Fn() -> Option<String> + Send + Sync>,
    redirect: Redirect,
    gate: Arc<Gate>,
    reads: FairSemaphore,
    /// The nodes of sessions. Numbers of sessions are never used again, so what is here stays true.
    owners: Mutex<HashMap<(VolumeId, SessionId), u64>>,
    /// The session by which a node last had the right to read a volume. It may be closed by now.
    readers: Readers,
    /// The same for sessions on clones of the volume.
    clone_readers: Readers,
    late: Mutex<LastCommands>,
    order: BatchOrder,
    polls: Polls,
    /// Polls for flush requests, apart so that they leave room for those of locks and leases.
    flush_polls: Polls,
    /// Requests that wait for the leases of other mounts.
    waiters: Waiters,
    refused: [AtomicU64; Refusal::ALL.len()],
}

impl MetaRpcService {
    /// Answers from this service. `out_of_room` says why it refuses even promised commands, if it does.
    pub fn new(
        service: Arc<dyn MetaService>,
        out_of_room: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> MetaRpcService {
        MetaRpcService::of_partition(service, out_of_room, |_| None, Arc::default())
    }

    /// The same for one of several partitions. `redirect` returns the response to a client's request that is not to be run here.
    /// `gate` limits clients to their volumes.
    pub(crate) fn of_partition(
        service: Arc<dyn MetaService>,
        out_of_room: impl Fn() -> Option<String> + Send + Sync + 'static,
        redirect: impl Fn(&Request) -> Option<Response> + Send + Sync + 'static,
        gate: Arc<Gate>,
    ) -> MetaRpcService {
        let (out_of_room, redirect) = (Box::new(out_of_room), Box::new(redirect));
        let reads = FairSemaphore::new(READS_MAX as u64, clock::stopwatch());
        let (refused, owners, readers, clone_readers, late, polls, flush_polls, waiters) = Default::default();
        MetaRpcService(Arc::new(Inner {
            service,
            out_of_room,
            redirect,
            gate,
            reads,
            owners,
            readers,
            clone_readers,
            late,
            order: BatchOrder::default(),
            polls,
            flush_polls,
            waiters,
            refused,
        }))
    }

    /// The response to a request of `caller`, at most [`MESSAGE_MAX`] bytes and a few. Has to be polled by a tokio
    /// runtime with time.
    ///
    /// Dropping the future does not undo a command. How many requests are at work at once is for the caller to bound.
    pub fn answer(&self, caller: &Caller, request: &[u8]) -> impl Future<Output = Vec<u8>> + Send + use<> {
        let (inner, caller) = (Arc::clone(&self.0), *caller);
        let request = Request::from_bytes(request);
        async move {
            let of_client = request.as_ref().ok().filter(|_| caller.role != Role::Leader);
            if let Some(response) = of_client.and_then(&inner.redirect) {
                return response.to_bytes();
            }
            let response = match request {
                Ok(Request::Room) => Ok(Response::ReadOnly(inner.service.read_only()).to_bytes()),
                Ok(Request::Reserve) => Ok(Response::ReadOnly((inner.out_of_room)()).to_bytes()),
                Ok(Request::Read(query)) => Arc::clone(&inner).read(caller, query).await,
                Ok(Request::Lease(request)) => Arc::clone(&inner).lease(caller, request).await,
                Ok(Request::Call(envelope)) => Arc::clone(&inner).call(caller, None, envelope).await,
                Ok(Request::Numbered(ticket, envelope)) => {
                    Arc::clone(&inner).call(caller, Some(ticket), envelope).await
                }
                Err(error) => Err(Refused(Refusal::Malformed, error.to_string())),
            };
            response.unwrap_or_else(|refused| inner.refuse(caller, refused))
        }
    }

    /// Whether each node may use the volume in this way; `None` if that cannot be read now.
    pub fn verdicts(
        &self,
        nodes: Vec<(VolumeId, u64, Use)>,
    ) -> impl Future<Output = Option<Vec<Verdict>>> + Send + use<> {
        let inner = Arc::clone(&self.0);
        async move {
            let permit = inner.reads.acquire(NO_VOLUME, 1).await?;
            let runtime = Handle::current();
            let read = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                let table = inner.gate.table();
                let verdict = |(volume, node, usage)| {
                    runtime.block_on(inner.verdict(&table, volume, node, usage)).unwrap_or(Verdict::Unknown)
                };
                nodes.into_iter().map(verdict).collect()
            });
            read.await.ok()
        }
    }

    /// How many requests were refused, by the reason.
    pub fn refused(&self) -> [(Refusal, u64); Refusal::ALL.len()] {
        let count = |refusal| self.0.refused[place_of(refusal)].load(Ordering::Relaxed);
        Refusal::ALL.map(|refusal| (refusal, count(refusal)))
    }
}

fn place_of(refusal: Refusal) -> usize {
    refusal as usize - 1
}

impl Inner {
    fn refuse(&self, caller: Caller, Refused(refusal, why): Refused) -> Vec<u8> {
        self.refused[place_of(refusal)].fetch_add(1, Ordering::Relaxed);
        match refusal {
            // Normal after a lost connection.
            Refusal::Late => tracing::debug!(?caller, why, "refused a late duplicate"),
            _ => request_id::warn_limited!(?caller, refusal = refusal.name(), why, "refused a request"),
        }
        Response::Refused(refusal, why).to_bytes()
    }

    async fn read_now(self: Arc<Inner>, caller: Caller, query: Query) -> Result<Vec<u8>, Refused> {
        let right = rights::of_query(&caller, &query)?;
        let (inner, volume) = (Arc::clone(&self), query.volume().unwrap_or(NO_VOLUME));
        let read = async move { inner.read_here(caller, right, query).await };
        self.start_blocking(volume, self.waiters.on_behalf_of(caller.node, read)).await
    }

    /// Runs a read on a thread that may block, until it first waits. A read that waits for a lease must not keep one of those threads.
    async fn start_blocking(
        &self,
        volume: VolumeId,
        read: impl Future<Output = Result<Vec<u8>, Refused>> + Send + 'static,
    ) -> Result<Vec<u8>, Refused> {
        let permit = self.reads.acquire(volume, 1).await.expect("it is never closed");
        let mut read = Box::pin(read);
        let started = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            (read.as_mut().poll(&mut Context::from_waker(Waker::noop())), read)
        });
        match started.await {
            Ok((Poll::Ready(response), _)) => response,
            Ok((Poll::Pending, read)) => read.await,
            // Its runtime ends, or it panicked, which was logged.
            Err(error) => Ok(later(&error)),
        }
    }

    async fn read_here(&self, caller: Caller, right: Right, query: Query) -> Result<Vec<u8>, Refused> {
        if let Right::OfReplicated(volume) = right
            && let Some(refusal) = self.unless_replicated(volume).await
        {
            return refusal;
        }
        if let Right::OfExported(volume) = right
            && let Some(refusal) =
                self.unless_exported(volume, volume_of_extent_query(&query).is_some()).await
        {
            return refusal;
        }
        let table = self.gate.table();
        if let Right::OfVolume(volume) = right {
            match self
                .may_use(&table, volume, caller.node, volume_of_extent_query(&query).is_some(), true)
                .await
            {
                Ok(Verdict::Allowed) => {}
                Ok(Verdict::NoSession | Verdict::Removed) => {
                    let why = format!("node {:016x} has no session on volume {volume}", caller.node);
                    return Err(Refused(Refusal::NotYours, why));
                }
                Ok(Verdict::Suspended | Verdict::Unknown) => return grants::wait(volume),
                Err(error) => return answer_none(error),
            }
            // A node that may only read finds nothing to compact.
            if matches!(query, Query::Scattered { .. })
                && table.is_enforced(caller.node)
                && table.lacks(caller.node, volume, Attempt::Write)
            {
                return bounded(&Response::Answer(Answer::Scattered { windows: Vec::new(), next: None }));
            }
        }
        if caller.role == Role::Client
            && rights::is_lookup(&query)
            && let Err(response) = self.check_lookup(&table, caller.node, &query).await
        {
            return response;
        }
        self.service.read(query).await.map_or_else(answer_none, |answer| bounded(&Response::Answer(answer)))
    }

    async fn call(
        self: Arc<Inner>,
        caller: Caller,
        ticket: Option<Ticket>,
        mut envelope: Envelope,
    ) -> Result<Vec<u8>, Refused> {
        let right = rights::of_command(&caller, &envelope)?;
        if let Right::OfReplicated(volume) = right
            && let Some(refusal) = self.unless_replicated(volume).await
        {
            return refusal;
        }
        if let Right::OfSession(volume, session) = right {
            match Arc::clone(&self).owner(volume, session).await {
                Ok(Some(node)) if node == caller.node => {}
                Ok(Some(_)) => {
                    let why = format!("session {session} of volume {volume} belongs to another node");
                    return Err(Refused(Refusal::NotYours, why));
                }
                // As the service would answer. It is not asked: before it is, another node can have this session.
                Ok(None) => {
                    let is_close = matches!(
                        envelope.command,
                        Command::CloseSession { .. } | Command::FenceSession { .. }
                    );
                    let reply = if is_close { Reply::Done } else { Reply::Fenced };
                    return Ok(Response::Reply { reply, read_only: None }.to_bytes());
                }
                Err(error) => return answer_none(error),
            }
        }
        if caller.role == Role::Client
            && let Err(response) = self.check_command(caller.node, &mut envelope).await
        {
            return response;
        }
        let may_free = granted::may_free(&envelope.command);
        // What was sent is promised: after a refusal a copy of it could still be applied.
        let reply = match ticket {
            Some(ticket) => {
                let call = || self.service.call_promised(envelope.clone());
                // Called under the lock, so that commands are logged in the order of their numbers.
                let once = self.late.lock().find(&caller, ticket, call);
                let late =
                    || Refused(Refusal::Late, "a later command from this client has already arrived".into());
                let once = once.ok_or_else(late)?;
                self.waiters.on_behalf_of(caller.node, once.reply(call)).await
            }
            None => {
                let batch = envelope.slot.filter(|_| matches!(envelope.command, Command::Journal { .. }));
                let call = || self.service.call_promised(envelope);
                let reply = match batch {
                    Some(slot) => self.order.in_turn(slot, call).await,
                    None => call(),
                };
                self.waiters.on_behalf_of(caller.node, reply).await
            }
        };
        self.polls.note(may_free);
        match reply {
            Ok(reply) => Ok(Response::Reply { reply, read_only: self.service.read_only() }.to_bytes()),
            Err(error) => answer_none(error),
        }
    }

    /// The node of an open session.
    async fn owner(self: Arc<Inner>, volume: VolumeId, session: SessionId) -> Result<Option<u64>, CallError> {
        let known = self.owners.lock().get(&(volume, session)).copied();
        if known.is_some() {
            return Ok(known);
        }
        let permit = self.reads.acquire(volume, 1).await.expect("it is never closed");
        let runtime = Handle::current();
        let inner = Arc::clone(&self);
        let found = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            runtime.block_on(inner.sessions(volume))
        });
        let found = found.await.map_err(|error| CallError::Lost(error.to_string()))??;
        let Some(found) = found.into_iter().find(|info| info.session == session) else { return Ok(None) };
        remember(&self.owners, (volume, session), found.node);
        Ok(Some(found.node))
    }

    async fn is_replicated(&self, volume: VolumeId) -> Result<bool, CallError> {
        let answer = self.service.read(ReplicationQuery::IsReadable(volume).into()).await?;
        Ok(matches!(
            answer,
            Answer::Snapshots(SnapshotAnswer::Replication(ReplicationAnswer::IsReadable(true)))
        ))
    }

    /// The response that turns a replicator away from a volume; `None` if it may use the volume.
    async fn unless_replicated(&self, volume: VolumeId) -> Option<Result<Vec<u8>, Refused>> {
        match self.is_replicated(volume).await {
            Ok(true) => None,
            Ok(false) => Some(Err(Refused(Refusal::NotYours, format!("volume {volume} is not replicated")))),
            Err(error) => Some(answer_none(error)),
        }
    }

    /// Whether a volume is replicated or in a backup plan. To read its extents, a plan of a clone is enough.
    async fn is_exported(&self, volume: VolumeId, reads_extents: bool) -> Result<bool, CallError> {
        // Ask about plans last: during an upgrade, the leader of the volume's partition may not know that query.
        if self.is_replicated(volume).await? {
            return Ok(true);
        }
        let query = if reads_extents { PlanQuery::IsCovered(volume) } else { PlanQuery::OfVolume(volume) };
        Ok(match self.service.read(query.into()).await? {
            Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::IsCovered(is_covered))) => is_covered,
            Answer::Snapshots(SnapshotAnswer::BackupPlan(PlanAnswer::All(plans))) => !plans.is_empty(),
            _ => false,
        })
    }

    /// As [`Inner::unless_replicated`], for a request that a backup needs too.
    async fn unless_exported(
        &self,
        volume: VolumeId,
        reads_extents: bool,
    ) -> Option<Result<Vec<u8>, Refused>> {
        let why = || format!("volume {volume} is not replicated, and is in no backup plan");
        match self.is_exported(volume, reads_extents).await {
            Ok(true) => None,
            Ok(false) => Some(Err(Refused(Refusal::NotYours, why()))),
            Err(error) => Some(answer_none(error)),
        }
    }

    /// The answer to an agent that asks about a caller.
    async fn verdict(
        &self,
        table: &Table,
        volume: VolumeId,
        node: u64,
        usage: Use,
    ) -> Result<Verdict, CallError> {
        let is_allowed = match usage {
            Use::Write => return self.may_use(table, volume, node, false, false).await,
            Use::Read => return self.may_use(table, volume, node, true, false).await,
            Use::Replicate => self.is_exported(volume, true).await?,
            Use::Import => self.has_session(volume, node).await?,
        };
        Ok(if is_allowed { Verdict::Allowed } else { Verdict::NoSession })
    }

    /// A clone of a volume that a node has open.
    async fn clone_in_use(&self, volume: VolumeId, node: u64) -> Result<Option<VolumeId>, CallError> {
        if let Some(found) = self.still_open(&self.clone_readers, volume, node).await? {
            return Ok(Some(found.volume));
        }
        let answer =
            self.service.read(Query::Snapshots(SnapshotQuery::CloneSession { volume, node })).await?;
        let Answer::Snapshots(SnapshotAnswer::CloneSession(Some(found))) = answer else { return Ok(None) };
        remember(&self.clone_readers, (volume, node), found);
        Ok(Some(found.volume))
    }

    /// The session that was last found for a volume and a node, if it is open.
    async fn still_open(
        &self,
        found: &Readers,
        volume: VolumeId,
        node: u64,
    ) -> Result<Option<SessionInfo>, CallError> {
        let last = found.lock().get(&(volume, node)).copied();
        let Some(last) = last else { return Ok(None) };
        let answer = self.service.read(row_of_session(&last)).await?;
        Ok(matches!(answer, Answer::Rows(rows) if !rows.is_empty()).then_some(last))
    }

    /// Whether a node has a volume open. Each query asks this, so as a rule it reads one row, however many nodes share the volume.
    async fn has_session(&self, volume: VolumeId, node: u64) -> Result<bool, CallError> {
        if self.still_open(&self.readers, volume, node).await?.is_some() {
            return Ok(true);
        }
        let Some(found) = self.sessions(volume).await?.into_iter().find(|info| info.node == node) else {
            return Ok(false);
        };
        remember(&self.readers, (volume, node), found);
        Ok(true)
    }

    /// The open sessions of a volume.
    async fn sessions(&self, volume: VolumeId) -> Result<Vec<SessionInfo>, CallError> {
        self.service.read(Query::Sessions { volume }).await?.into_sessions().map_err(CallError::of_answer)
    }
}

/// The bytes of a response, unless they exceed what a message holds.
fn bounded(response: &Response) -> Result<Vec<u8>, Refused> {
    let response = response.to_bytes();
    match response.len() {
        len if len > MESSAGE_MAX => Err(Refused(
            Refusal::TooMuch,
            format!("the response of {len} bytes exceeds the limit of {MESSAGE_MAX}"),
        )),
        _ => Ok(response),
    }
}

/// Adds to a cache of sessions. A full one is emptied: those that are in use come back.
fn remember<K: Hash + Eq, V>(cache: &Mutex<HashMap<K, V>>, key: K, value: V) {
    let mut cache = cache.lock();
    if cache.len() >= OWNERS_MAX {
        cache.clear();
    }
    cache.insert(key, value);
}

/// The service gives no answer: the client asks again until there is one, of this process or the next.
fn answer_none(error: CallError) -> Result<Vec<u8>, Refused> {
    match error {
        CallError::Refused(why) => Err(Refused(Refusal::NotAllowed, why)),
        error => Ok(later(&error)),
    }
}

fn later(why: &dyn std::error::Error) -> Vec<u8> {
    Response::Later(why.to_string()).to_bytes()
}

#[cfg(test)]
mod tests;
