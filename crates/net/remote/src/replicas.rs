//! The transport of Raft messages between the replicas of the metadata service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use identity::{Credentials, Role};
use meta_raft::{PeerFuture, Peers, Unreachable};
use parking_lot::Mutex;
use rpc::{BoxFuture, CallError, Limits, Link, Message, RetryPolicy};
use status::members::MemberStats;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::kind;
use crate::partition_calls::{Channel, PartitionCall};
use crate::places::places;
use crate::uplink::stamped;

/// Connections to other replicas, made on first use.
pub struct Replicas {
    who: Arc<Credentials>,
    limits: Limits,
    runtime: Handle,
    partition: u8,
    links: Mutex<BTreeMap<String, Arc<Link>>>,
}

impl Replicas {
    /// With the certificate of this process. In a tokio runtime, which runs the calls.
    pub fn new(who: Arc<Credentials>, limits: Limits) -> Replicas {
        // Keep the lane for large calls open: a leader that followers can hear must also be able to send them large
        // entries.
        let limits = Limits { idle: None, ..limits };
        Replicas { who, limits, runtime: Handle::current(), partition: 0, links: Mutex::default() }
    }

    /// Returns the transport for the Raft messages of another partition.
    pub fn of_partition(self, partition: u8) -> Replicas {
        Replicas { partition, ..self }
    }

    /// Sends this replica's figures to the leader at `address`, which must support feature level 1.
    pub async fn report(&self, address: &str, stats: MemberStats) {
        let call = Message { kind: kind::MEMBER, head: stamped(stats), bulk: IoVec::new() };
        // The next report replaces one that is lost.
        let _ = self.link(address).call(call, RetryPolicy::Within(Duration::from_secs(1))).await;
    }

    /// Passes an encoded `AdminCall` to the leader at `address`, once, and returns its encoded answer.
    pub async fn admin(&self, address: &str, document: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let call = Message { kind: kind::ADMIN, head: document, bulk: IoVec::new() };
        Ok(self.link(address).call(call, RetryPolicy::Once).await?.head)
    }

    /// Sends a call to the server at `address`, once.
    pub fn ask(
        &self,
        address: &str,
        call: PartitionCall,
        timeout: Duration,
    ) -> BoxFuture<Result<Vec<u8>, CallError>> {
        within(timeout, self.link(address).call(call.into_message(), RetryPolicy::Once))
    }

    /// As [`Replicas::ask`], for a call with a large answer.
    pub fn fetch(
        &self,
        address: &str,
        call: PartitionCall,
        timeout: Duration,
    ) -> BoxFuture<Result<Vec<u8>, CallError>> {
        within(timeout, self.link(address).fetch(call.into_message(), RetryPolicy::Once))
    }

    fn link(&self, address: &str) -> Arc<Link> {
        let mut links = self.links.lock();
        let link = links.entry(address.to_owned()).or_insert_with(|| {
            let _entered = self.runtime.enter();
            let (who, limits) = (Arc::clone(&self.who), self.limits.clone());
            match address.parse() {
                Ok(at) => Link::new(watch::channel(Some(at)).1, Role::Metadata, who, limits),
                // A name can have an IPv6 and an IPv4 address, while the replica listens on only one of them.
                Err(_) => Link::among(places(vec![address.to_owned()]), Role::Metadata, who, limits),
            }
        });
        Arc::clone(link)
    }
}

fn within(
    timeout: Duration,
    asked: BoxFuture<Result<Message, CallError>>,
) -> BoxFuture<Result<Vec<u8>, CallError>> {
    Box::pin(async move {
        let answer = tokio::time::timeout(timeout, asked).await.map_err(|_| CallError::TimedOut)?;
        Ok(answer?.head)
    })
}

impl Peers for Replicas {
    fn call(&self, address: &str, request: Vec<u8>) -> PeerFuture {
        let call = match self.partition {
            0 => Message { kind: kind::REPLICA, head: request, bulk: IoVec::new() },
            partition => PartitionCall { partition, channel: Channel::Raft, body: request }.into_message(),
        };
        // Raft itself decides what to repeat.
        let asked = self.link(address).call(call, RetryPolicy::Once);
        Box::pin(async move {
            let answer = asked.await.map_err(|error| Unreachable(error.to_string()))?;
            Ok(answer.head)
        })
    }
}
