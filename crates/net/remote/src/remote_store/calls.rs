//! The calls to one remote disk: their errors, and the retries of puts that the agent has no room for.

use std::sync::Arc;
use std::time::Duration;

use device::{IoError, IoVec};
use prost::Message as Head;
use request_id::{RequestId, warn_limited};
use rpc::{CallError, Message};
use store::{DeleteError, DiskId, Put, PutError, ReadError};
use types::FragmentId;

use crate::agent_link::{AgentLink, DiskShare};
use crate::failure::Failure;
use crate::kind;
use crate::messages::{PutCall, PutDone, decode};

/// The pause before a put that the agent had no room for is sent again.
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// After this many attempts a put waits at the agent instead, so that it cannot starve.
const BUSY_ATTEMPTS: u32 = 25;

/// A disk at the other end of a link.
#[derive(Clone)]
pub(super) struct DiskLink {
    pub disk: DiskId,
    pub link: Arc<AgentLink>,
    pub share: Arc<DiskShare>,
}

/// Why a call failed: an error of the disk, or no answer.
#[derive(Clone)]
pub(super) enum Wrong {
    Failed(Failure),
    Silent,
}

impl DiskLink {
    pub(super) fn new(disk: DiskId, link: Arc<AgentLink>) -> DiskLink {
        DiskLink { disk, share: link.share_of(disk), link }
    }

    /// Sends a call and decodes the head of its answer. All calls of a store are idempotent, and may be repeated.
    ///
    /// Only reads and puts count against the disk's share of the link, so that a fence or a probe never waits behind them.
    pub(super) fn send<T: Head + Default>(
        &self,
        message: Message,
        answer_bytes: usize,
    ) -> impl Future<Output = Result<(T, IoVec), Wrong>> + Send + use<T> {
        let (disk, call, request_id) = (self.disk, kind::name(message.kind), RequestId::current_or_new());
        let moves_data = matches!(message.kind, kind::READ | kind::PUT | kind::REPLACE);
        let share = moves_data.then(|| Arc::clone(&self.share.calls));
        let asked = request_id.during(|| self.link.transfer(message, answer_bytes, share));
        async move {
            let answer = match asked.await {
                Ok(answer) => answer,
                Err(error) => {
                    match error {
                        CallError::Refused(_) | CallError::TooLarge(_) => {
                            tracing::error!(%request_id, %disk, %error, "a disk's node refused a request")
                        }
                        _ => tracing::debug!(%disk, %error, "a disk is not responding"),
                    }
                    return Err(Wrong::Silent);
                }
            };
            let unreadable = |error| {
                tracing::error!(%disk, %error, "cannot decode the response from a disk's node");
                Wrong::Silent
            };
            match answer.kind {
                kind::FAILED => {
                    let failure: Failure = decode(&answer.head).map_err(unreadable)?;
                    warn_limited!(%request_id, call, %disk, error = failure.describe(), "a remote disk returned an error");
                    Err(Wrong::Failed(failure))
                }
                _ => Ok((decode(&answer.head).map_err(unreadable)?, answer.bulk)),
            }
        }
    }

    /// Sends a PUT or a REPLACE, and sends it again for as long as the agent has no room for the disk's puts.
    pub(super) fn put(
        &self,
        kind: u16,
        put: Put,
        data: IoVec,
    ) -> impl Future<Output = Result<PutDone, PutError>> + Send + use<> {
        let (to, id, request_id) = (self.clone(), put.id, RequestId::current_or_new());
        let mut call = PutCall::new(self.disk, put);
        async move {
            let (mut turn, mut attempts) = (None, 0);
            loop {
                attempts += 1;
                call.retries_if_busy = attempts < BUSY_ATTEMPTS;
                let message = Message { kind, head: call.encode_to_vec(), bulk: data.clone() };
                let send = || request_id.during(|| to.send::<PutDone>(message, 0));
                let asked = budget::with_volume(id.extent.volume, send);
                match asked.await.map_err(|wrong| wrong.put(id))?.0 {
                    done if !done.is_busy => return Ok(done),
                    _ if !call.retries_if_busy => return Err(Wrong::Silent.put(id)),
                    _ => {}
                }
                // Only one put at a time probes for room, because each attempt resends the data.
                if turn.is_none() {
                    turn = to.share.retry.acquire().await.ok();
                } else {
                    to.link.sleep(BUSY_PAUSE).await;
                }
            }
        }
    }
}

impl Wrong {
    pub(super) fn io(self) -> IoError {
        match self {
            Wrong::Failed(failure) => failure.io(),
            Wrong::Silent => IoError::Gone,
        }
    }

    pub(super) fn delete(self) -> DeleteError {
        match self {
            Wrong::Failed(failure) => failure.delete(),
            Wrong::Silent => DeleteError::Io(IoError::Gone),
        }
    }

    pub(super) fn put(self, id: FragmentId) -> PutError {
        match self {
            Wrong::Failed(failure) => failure.put(id),
            Wrong::Silent => PutError::Io(IoError::Gone),
        }
    }

    pub(super) fn read(self, id: FragmentId) -> ReadError {
        match self {
            Wrong::Failed(failure) => failure.read(id),
            Wrong::Silent => ReadError::Io(IoError::Gone),
        }
    }
}
