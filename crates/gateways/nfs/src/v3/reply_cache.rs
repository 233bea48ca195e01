//! The duplicate request cache (RFC 1813, section 4.5): a retransmitted call gets the reply of the original.
//!
//! This cache ends with the process. Across a restart, the metadata session recognizes a call by the same [`Key`].

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use onc_rpc::Call;
use onc_rpc::xdr::Encoder;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;

use crate::Status;

/// The most replies that are kept. Each takes less than 1 KiB.
pub(crate) const CAPACITY: usize = 32 << 10;

/// How long a reply is kept. Linux retransmits after 60 seconds, or when it has reconnected.
pub(crate) const EXPIRY: Duration = Duration::from_secs(5 * 60);

/// So many bytes of the arguments identify a call. That covers the two names of a RENAME, and little of a WRITE.
const ARGS_HASHED: usize = 1024;

pub(crate) type Reply = Result<Encoder, Status>;

/// How long the cache remembers a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Retention {
    /// The call may run again, but the repeat must not overtake the original, which could then undo a later call.
    WhileRunning,
    /// The call must run only once.
    UntilExpiry,
}

/// Identifies a call and its retransmissions, in every process and release.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Key(pub u128);

impl Key {
    /// The source port is left out, because it can change when the client reconnects.
    pub fn of(call: &Call) -> Key {
        let address = match call.peer.address.ip() {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let (args, mut identity) = (call.args().rest(), call.header.encode());
        identity.fixed(&address.octets()).length(args.len()).fixed(&args[..args.len().min(ARGS_HASHED)]);
        let hash = blake3::hash(&identity.to_vec());
        Key(u128::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at])))
    }

    /// The short form for the metadata session, which remembers only a few calls.
    pub fn request_id(self) -> u64 {
        self.0 as u64
    }
}

#[derive(Default)]
pub(crate) struct ReplyCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// Running and finished calls. The RPC server limits the running ones.
    replies: HashMap<Key, Arc<OnceCell<Reply>>>,
    /// The finished calls, oldest first.
    finished: VecDeque<(Key, Instant)>,
}

impl ReplyCache {
    /// Runs `execute`, unless a call with this key is running or its reply is kept.
    pub async fn once(&self, key: Key, retention: Retention, execute: impl Future<Output = Reply>) -> Reply {
        self.evict(Instant::now());
        let cell = self.entries().replies.entry(key).or_default().clone();
        let first = || async {
            let reply = execute.await;
            // JUKEBOX asks the client to try again.
            if retention == Retention::WhileRunning || matches!(reply, Err(Status::JUKEBOX)) {
                self.entries().replies.remove(&key);
            } else {
                self.entries().finished.push_back((key, Instant::now()));
            }
            reply
        };
        cell.get_or_init(first).await.clone()
    }

    /// Drops the replies that have expired or exceed the capacity.
    pub fn evict(&self, now: Instant) {
        let mut entries = self.entries();
        while let Some(&(key, finished)) = entries.finished.front()
            && (entries.finished.len() > CAPACITY || now.duration_since(finished) >= EXPIRY)
        {
            entries.finished.pop_front();
            entries.replies.remove(&key);
        }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock()
    }
}
