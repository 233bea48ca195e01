//! The client for a metadata service in another process.
//!
//! A call is retried until it gets a reply, so a lost connection or a restarting service only delays it. A
//! request may therefore arrive more than once, and must be idempotent. A command with a slot applies exactly
//! once. A command without a slot is deduplicated by its [`Ticket`] while the same service process runs, and
//! has the same result if it is repeated after a restart.
//!
//! A client assumes that there is one partition until a response says otherwise.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use clock::Clock;
use namespace::{
    Answer, AnswerError, Envelope, LeaseRequest, LeaseResponse, PARTITIONS_MAX, Partitions, Query, Reply,
    VolumeInfo,
};
use parking_lot::Mutex;
use request_id::{RequestId, warn_limited};
use tokio::sync::Mutex as AsyncMutex;
use types::{Ino, VolumeId};

use crate::protocol::{Request, Response, Ticket};
use crate::retry::{draw, new_backoff, next_pause};
use crate::{CallError, MetaFuture, MetaService};

/// The page size for listing volumes.
const VOLUMES: u32 = 8_192;

/// The most path components that one request asks for.
const NAMES: u32 = 4_096;

/// The future response from a [`Wire`]. Dropping it abandons the request, which may still reach the service.
pub type WireFuture = Pin<Box<dyn Future<Output = Result<Vec<u8>, WireError>> + Send>>;

/// Why a request has no response.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// The service refuses this client, and always will.
    #[error("the connection was refused: {0}")]
    Refused(String),
    /// This process is about to end.
    #[error("the process is shutting down")]
    Stopping,
}

/// Carries requests to the metadata service.
pub trait Wire: Send + Sync + 'static {
    /// Sends `request` repeatedly until it is answered, however long that takes. The service may receive it
    /// several times, even after the response.
    fn ask(&self, request: Vec<u8>) -> WireFuture;

    /// As [`Wire::ask`], to the leader of a partition other than 0.
    fn ask_partition(&self, partition: u8, _request: Vec<u8>) -> WireFuture {
        let why = format!("this connection does not reach metadata partition {partition}");
        Box::pin(std::future::ready(Err(WireError::Refused(why))))
    }
}

/// The metadata service over a [`Wire`].
pub struct Remote(Arc<Inner>);

struct Inner {
    wire: Arc<dyn Wire>,
    clock: Arc<dyn Clock>,
    /// The random id of this client.
    client: u64,
    /// The partition layout from the last response that contained one.
    partitions: Mutex<Partitions>,
    /// For each partition, the ticket number of the last command without a slot. The lock is held while that
    /// command is in flight.
    last: [AsyncMutex<u64>; PARTITIONS_MAX as usize],
    /// The partitions that refuse changes, and why, by their last responses.
    read_only: Mutex<BTreeMap<u8, String>>,
    /// Counts the requests that are being retried: each holds a clone.
    retried: Arc<()>,
}

impl Remote {
    /// Creates a client for the service at the other end of `wire`. `clock` times the retries while the
    /// service starts.
    pub fn new(wire: Arc<dyn Wire>, clock: Arc<dyn Clock>) -> Remote {
        let (last, read_only, retried) = Default::default();
        let partitions = Mutex::new(Partitions::ONE);
        Remote(Arc::new(Inner { wire, clock, client: draw(), partitions, last, read_only, retried }))
    }
}

impl MetaService for Remote {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            let partition = inner.partition_of(envelope.volume());
            match envelope.command.is_essential() {
                true => inner.check_reserve(partition).await?,
                false => inner.check_room(partition).await?,
            }
            inner.call(envelope).await
        })
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.call(envelope).await })
    }

    fn check_reserve(&self, volume: VolumeId) -> MetaFuture<()> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.check_reserve(inner.partition_of(Some(volume))).await })
    }

    fn read_only(&self) -> Option<String> {
        self.0.read_only(0)
    }

    fn read_only_for(&self, volume: VolumeId) -> Option<String> {
        self.0.read_only(self.0.partition_of(Some(volume)))
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            match inner.ask(Request::Lease(request)).await?.1 {
                Response::Lease(response) => Ok(response),
                other => Err(wrong("a lease request", &other)),
            }
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            match query {
                // These can be larger than a message.
                Query::Volumes => inner.volumes().await,
                Query::Path { volume, ino } => inner.path(volume, ino).await,
                query => inner.read(query).await,
            }
        })
    }
}

impl Inner {
    /// Fails if the partition was read-only and still is. This check must come before the command is sent:
    /// once it is sent, a duplicate may be applied later, so it can no longer be reported as refused.
    async fn check_room(&self, partition: u8) -> Result<(), CallError> {
        if self.read_only(partition).is_none() {
            return Ok(());
        }
        let why = match self.ask_in(partition, &Request::Room).await? {
            Response::ReadOnly(why) => why,
            // The partition no longer exists.
            Response::Elsewhere(_) => None,
            other => return Err(wrong("a query for its free space", &other)),
        };
        self.note_read_only(partition, why.clone());
        why.map_or(Ok(()), |why| Err(CallError::ReadOnly(why)))
    }

    /// As [`Inner::check_room`], for a command that may use the reserve of a read-only service.
    async fn check_reserve(&self, partition: u8) -> Result<(), CallError> {
        if self.read_only(partition).is_none() {
            return Ok(());
        }
        match self.ask_in(partition, &Request::Reserve).await {
            Ok(Response::ReadOnly(why)) => why.map_or(Ok(()), |why| Err(CallError::ReadOnly(why))),
            // Release 0.1 cannot tell whether any of its reserve is left.
            Ok(Response::Elsewhere(_)) | Err(CallError::Refused(_)) => self.check_room(partition).await,
            Ok(other) => Err(wrong("a query for its reserve", &other)),
            Err(error) => Err(error),
        }
    }

    async fn call(&self, envelope: Envelope) -> Result<Reply, CallError> {
        let request = match envelope.slot {
            Some(_) => Request::Call(envelope),
            None => Request::Numbered(Ticket { client: self.client, number: 0 }, envelope),
        };
        match self.ask(request).await? {
            (partition, Response::Reply { reply, read_only }) => {
                self.note_read_only(partition, read_only);
                Ok(reply)
            }
            (_, other) => Err(wrong("a command", &other)),
        }
    }

    async fn read(&self, query: Query) -> Result<Answer, CallError> {
        match self.ask(Request::Read(query)).await?.1 {
            Response::Answer(answer) => Ok(answer),
            other => Err(wrong("a query", &other)),
        }
    }

    /// Lists all volumes page by page, and sorts them by name.
    async fn volumes(&self) -> Result<Answer, CallError> {
        let mut all: Vec<VolumeInfo> = Vec::new();
        loop {
            let after = all.last().map_or(VolumeId(0), |last| last.id);
            match self.read(Query::VolumesAfter { after, max: VOLUMES }).await? {
                Answer::Volumes(some) => {
                    let is_end = some.len() < VOLUMES as usize;
                    all.extend(some);
                    if is_end {
                        all.sort_by(|one, other| one.name.cmp(&other.name));
                        return Ok(Answer::Volumes(all));
                    }
                }
                other => return Ok(other),
            }
        }
    }

    /// Reads the full path of an inode in pieces, from the inode up to the root.
    async fn path(&self, volume: VolumeId, ino: Ino) -> Result<Answer, CallError> {
        let (mut whole, mut ino) = (Vec::new(), ino);
        loop {
            match self.read(Query::PathEnd { volume, ino, max: NAMES }).await? {
                Answer::PathEnd { mut path, above } => {
                    path.append(&mut whole);
                    (whole, ino) = (path, above);
                }
                other => return Ok(other),
            }
            if ino == Ino::ROOT {
                return Ok(Answer::Bytes(if whole.is_empty() { b"/".to_vec() } else { whole }));
            }
        }
    }

    /// Sends a request to the partition of its volume, and returns the partition with the response. Assigns
    /// the ticket number of a command without a slot.
    async fn ask(&self, mut request: Request) -> Result<(u8, Response), CallError> {
        let (volume, mut backoff) = (request.volume(), None);
        loop {
            let partition = self.partition_of(volume);
            let mut turn = None;
            if let Request::Numbered(ticket, _) = &mut request {
                let last = turn.insert(self.last[usize::from(partition)].lock().await);
                **last += 1;
                ticket.number = **last;
            }
            match self.ask_in(partition, &request).await? {
                Response::Elsewhere(partitions) => *self.partitions.lock() = partitions,
                response => return Ok((partition, response)),
            }
            drop(turn);
            match &mut backoff {
                Some(backoff) => self.clock.sleep(next_pause(backoff, 1)).await,
                None => backoff = Some(new_backoff()),
            }
        }
    }

    /// Sends a request to a partition, and retries for as long as the service responds with
    /// [`Response::Later`].
    async fn ask_in(&self, partition: u8, request: &Request) -> Result<Response, CallError> {
        let volume = request.volume().unwrap_or(budget::NO_VOLUME);
        let (request, mut backoff) = (request.to_bytes(), new_backoff());
        let (request_id, mut retried) = (RequestId::current_or_new(), None);
        loop {
            let send = || match partition {
                0 => self.wire.ask(request.clone()),
                _ => self.wire.ask_partition(partition, request.clone()),
            };
            let response = match budget::with_volume(volume, || request_id.during(send)).await {
                Ok(response) => response,
                Err(error @ WireError::Refused(_)) => return Err(CallError::Refused(error.to_string())),
                Err(error @ WireError::Stopping) => return Err(CallError::Stopped(error.to_string())),
            };
            match Response::from_bytes(&response) {
                Ok(Response::Later(why)) => tracing::debug!(%why, "the metadata service asked for a retry"),
                Ok(Response::Refused(refusal, why)) => {
                    warn_limited!(%request_id, refusal = refusal.name(), why, "the metadata service refused a request");
                    return Err(CallError::Refused(format!("{}: {why}", refusal.name())));
                }
                Ok(response) => return Ok(response),
                Err(error) => {
                    return Err(CallError::Refused(format!("cannot decode the response: {error}")));
                }
            }
            let requests = Arc::strong_count(retried.get_or_insert_with(|| Arc::clone(&self.retried)));
            self.clock.sleep(next_pause(&mut backoff, requests)).await;
        }
    }

    fn partition_of(&self, volume: Option<VolumeId>) -> u8 {
        volume.map_or(0, |volume| self.partitions.lock().of(volume))
    }

    fn read_only(&self, partition: u8) -> Option<String> {
        self.read_only.lock().get(&partition).cloned()
    }

    fn note_read_only(&self, partition: u8, why: Option<String>) {
        let mut told = self.read_only.lock();
        match why {
            Some(why) => told.insert(partition, why),
            None => told.remove(&partition),
        };
    }
}

fn wrong(request: &'static str, response: &Response) -> CallError {
    CallError::Refused(AnswerError::mismatch(request, response).to_string())
}

#[cfg(test)]
mod tests;
