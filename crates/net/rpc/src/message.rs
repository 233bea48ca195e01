//! Messages, errors, the retry policy of a call, and the interface that a server implements.

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use identity::Name;

use crate::rejected::Rejection;

/// The most bytes of a message's head: 4 MiB.
pub const HEAD_MAX: usize = 4 << 20;

/// The most bytes of a message's bulk: 1 MiB and 64 KiB.
pub const BULK_MAX: usize = (1 << 20) + (64 << 10);

/// Up to this many bytes, head and bulk together, a message is a small one.
pub(crate) const SMALL_MAX: usize = 64 << 10;

/// A future that can be kept and polled anywhere.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A call, or its answer.
#[derive(Debug, Default)]
pub struct Message {
    /// What is asked for; an answer's is defined by the service.
    pub kind: u16,
    /// At most [`HEAD_MAX`] bytes, which are checked on the way.
    pub head: Vec<u8>,
    /// The payload: whole blocks, at most [`BULK_MAX`] bytes. It arrives in a single buffer that can be written to a
    /// disk without copying. Only TLS protects it in transit, so callers verify their own checksums.
    pub bulk: IoVec,
}

/// A message over the largest size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "message too large: {head} header bytes and {bulk} payload bytes (the limits are {HEAD_MAX} and {BULK_MAX})"
)]
pub struct TooLarge {
    /// Bytes of the head.
    pub head: usize,
    /// Bytes of the bulk.
    pub bulk: usize,
}

impl Message {
    /// Bytes of head and bulk together.
    pub(crate) fn bytes(&self) -> usize {
        self.head.len() + self.bulk.iter().map(|buf| buf.len()).sum::<usize>()
    }

    /// Bytes of head and bulk, each within its limit.
    pub(crate) fn lengths(&self) -> Result<(usize, usize), TooLarge> {
        let (head, bulk) = (self.head.len(), self.bulk.iter().map(|buf| buf.len()).sum());
        if head > HEAD_MAX || bulk > BULK_MAX { Err(TooLarge { head, bulk }) } else { Ok((head, bulk)) }
    }
}

/// Answers the calls that a server gets.
pub trait Serve: Send + Sync + 'static {
    /// Handles a call from the authenticated `peer`. The implementation must check authorization. Each call runs to
    /// completion in its own task, even if the caller disconnects.
    fn call(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>>;

    /// Handles a call from a peer of a release before 0.3, in place of [`Serve::call`].
    fn call_from_old_release(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        self.call(peer, call)
    }

    /// Returns a service dedicated to a new connection of `peer`, or `None` to use this service. `volumes` are those that its
    /// certificate limits it to.
    fn begins(&self, _peer: &Arc<Name>, _volumes: BTreeSet<u32>) -> Option<Arc<dyn Serve>> {
        None
    }

    /// A hook for metrics. It is called for each connection that is refused or closed because of the peer's behavior,
    /// and for each unauthorized or unknown call.
    fn rejected(&self, _why: Rejection) {}
}

/// A call that the peer has refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("refused ({code:?}): {why}")]
pub struct Refused {
    /// The machine-readable reason.
    pub code: RefusedCode,
    /// A message that says what is wrong and what to do. It is truncated to 4 KiB in transit.
    pub why: String,
}

/// Why a call was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusedCode {
    /// The peer is not authorized to make this call.
    NotAllowed,
    /// There is no such kind of call.
    UnknownKind,
    /// The message cannot be read.
    Malformed,
    /// The server is busy; a later retry may succeed.
    Busy,
    /// The call was attempted and failed.
    Failed,
    /// A redirect: another process handles this call. `why` is its `HOST:PORT`, or empty if unknown. A link created by
    /// [`Link::among`](crate::Link::among) follows the redirect automatically.
    Elsewhere,
}

/// What happens to a call when there is no connection, or the connection is lost before the response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryPolicy {
    /// Resend the call on each new connection, without a time limit. The peer may receive it several times.
    UntilAnswered,
    /// Resend the call until this much time has passed, then fail with [`CallError::TimedOut`].
    Within(Duration),
    /// Resend the call while the peer shows signs of life, however slow it is. Fail with [`CallError::TimedOut`] once
    /// the peer has been silent for this long, or at once if it already has.
    WhileHeard(Duration),
    /// Send the call at most once. Without a connection, the call waits for one connection attempt.
    Once,
}

impl RetryPolicy {
    /// Whether the call survives the loss of a connection and the delay of a retry. Only such a call uses RDMA or an extra lane,
    /// so their failure never fails a call. Raft messages and heartbeats therefore stay on TCP.
    pub(crate) fn survives_loss(self) -> bool {
        matches!(self, RetryPolicy::UntilAnswered | RetryPolicy::WhileHeard(_))
    }
}

/// Why a call has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The call was never sent, so the peer has not executed it.
    #[error("cannot reach the peer; the request was not sent and is safe to retry")]
    NotSent,
    /// The connection was lost before the answer.
    #[error(
        "the connection was lost before the response arrived; the request may or may not have been executed"
    )]
    Lost,
    /// The peer refused it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The call exceeds the maximum message size.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// There was no answer in time.
    #[error("timed out waiting for the response; the request may or may not have been executed")]
    TimedOut,
}
