//! Calls to the replicas of metadata partitions other than 0. The last bytes of a call say what it is, and for which partition.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use device::IoVec;
use identity::{Credentials, Role};
use meta_client::WireFuture;
use namespace::PARTITIONS_MAX;
use rpc::{BoxFuture, CallError, Limits, Link, Message, RetryPolicy};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::kind;
use crate::messages::Malformed;
use crate::wire::until_answered;

/// What a call to a partition contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Channel {
    /// A request of the metadata protocol from a client or a replicator.
    Client,
    /// A Raft message of another replica.
    Raft,
    /// A request of the metadata protocol from the leader of partition 0.
    Leader {
        /// The term of that leader.
        term: u64,
        /// Whether the request may close the sessions of silent nodes.
        fences: bool,
    },
    /// The periodic exchange with the leader of partition 0.
    Exchange {
        /// The term of that leader.
        term: u64,
    },
    /// A request of the leader of partition 0 to a [`CopyServer`](crate::CopyServer).
    Copy {
        /// The term of that leader.
        term: u64,
    },
    /// A call of another metadata server, which a replica answers whether or not it leads.
    Server {
        /// What is asked.
        call: ServerCall,
        /// The generation of partition 0 that the caller belongs to.
        generation: u64,
    },
}

/// The calls between metadata servers that do not have the same partitions. The values are their channels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ServerCall {
    /// A query.
    Peek = 7,
    /// All rows of one moment.
    Freeze = 8,
    /// The rows that have changed since a cut of the bucket.
    Changed = 9,
    /// The batches of rows after an index.
    Batches = 10,
    /// The table of the sets of servers.
    Table = 11,
}

impl ServerCall {
    const ALL: [ServerCall; 5] =
        [ServerCall::Peek, ServerCall::Freeze, ServerCall::Changed, ServerCall::Batches, ServerCall::Table];
}

/// A call to a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionCall {
    /// 1 to 15. [`ServerCall::Table`] may also name 0.
    pub partition: u8,
    /// What `body` is.
    pub channel: Channel,
    /// The request.
    pub body: Vec<u8>,
}

impl PartitionCall {
    pub(crate) fn into_message(self) -> Message {
        let (channel, term) = match self.channel {
            Channel::Client => (1, 0),
            Channel::Raft => (2, 0),
            Channel::Leader { term, fences: true } => (3, term),
            Channel::Leader { term, fences: false } => (4, term),
            Channel::Exchange { term } => (5, term),
            Channel::Copy { term } => (6, term),
            Channel::Server { call, generation } => (call as u8, generation),
        };
        let mut head = self.body;
        head.extend_from_slice(&term.to_le_bytes());
        head.extend_from_slice(&[channel, self.partition]);
        Message { kind: kind::PARTITION, head, bulk: IoVec::new() }
    }

    pub(crate) fn parse(mut head: Vec<u8>) -> Result<PartitionCall, Malformed> {
        let malformed = || Malformed("the call names no metadata partition".into());
        let [term @ .., channel, partition] = *head.last_chunk::<10>().ok_or_else(malformed)?;
        let channel = match (channel, u64::from_le_bytes(term)) {
            (1, 0) => Channel::Client,
            (2, 0) => Channel::Raft,
            (3, term) => Channel::Leader { term, fences: true },
            (4, term) => Channel::Leader { term, fences: false },
            (5, term) => Channel::Exchange { term },
            (6, term) => Channel::Copy { term },
            (number, generation) => {
                let call = ServerCall::ALL.into_iter().find(|call| *call as u8 == number);
                Channel::Server { call: call.ok_or_else(malformed)?, generation }
            }
        };
        let may_name_main = matches!(channel, Channel::Server { call: ServerCall::Table, .. });
        if partition >= PARTITIONS_MAX || partition == 0 && !may_name_main {
            return Err(malformed());
        }
        head.truncate(head.len() - 10);
        Ok(PartitionCall { partition, channel, body: head })
    }

    /// Whether a process with this role may make the call.
    pub(crate) fn is_allowed(&self, role: Role) -> bool {
        match self.channel {
            Channel::Client => matches!(role, Role::Client | Role::Replicator | Role::Operator),
            _ => role == Role::Metadata,
        }
    }
}

/// The connections to the leaders of the partitions other than 0, each made on first use.
pub struct PartitionLinks {
    replicas: watch::Receiver<Vec<SocketAddr>>,
    who: Arc<Credentials>,
    runtime: Handle,
    links: [OnceLock<Arc<Link>>; PARTITIONS_MAX as usize],
}

impl PartitionLinks {
    /// `replicas` are the addresses of the metadata replicas. Requires a tokio runtime, which runs the calls.
    pub fn new(replicas: watch::Receiver<Vec<SocketAddr>>, who: Arc<Credentials>) -> Arc<PartitionLinks> {
        Arc::new(PartitionLinks { replicas, who, runtime: Handle::current(), links: Default::default() })
    }

    /// Sends a request of the metadata protocol until the partition's leader answers.
    pub fn ask(&self, call: PartitionCall) -> WireFuture {
        until_answered(self.link(call.partition), call.into_message())
    }

    /// Sends a call until the partition's leader answers, or the timeout has passed.
    pub fn ask_within(
        &self,
        call: PartitionCall,
        timeout: Duration,
    ) -> BoxFuture<Result<Vec<u8>, CallError>> {
        let asked = self.link(call.partition).call(call.into_message(), RetryPolicy::Within(timeout));
        Box::pin(async move { Ok(asked.await?.head) })
    }

    fn link(&self, partition: u8) -> &Link {
        self.links[usize::from(partition)].get_or_init(|| {
            let _entered = self.runtime.enter();
            Link::among(self.replicas.clone(), Role::Metadata, Arc::clone(&self.who), Limits::default())
        })
    }
}

#[cfg(test)]
mod tests {
    use identity::Role;

    use super::{Channel, PartitionCall, ServerCall};

    #[test]
    fn calls_have_their_documented_bytes_and_only_replicas_speak_for_the_leader() {
        let call = |channel| PartitionCall { partition: 3, channel, body: b"ab".to_vec() };
        let exchange = Channel::Exchange { term: 7 };
        assert_eq!(call(exchange).into_message().head, b"ab\x07\0\0\0\0\0\0\0\x05\x03");
        let copy = Channel::Copy { term: 7 };
        let leader = |fences| Channel::Leader { term: 7, fences };
        let servers = ServerCall::ALL.map(|call| Channel::Server { call, generation: 2 });
        assert_eq!(call(servers[0]).into_message().head, b"ab\x02\0\0\0\0\0\0\0\x07\x03");
        assert!(PartitionCall::parse(b"\0\0\0\0\0\0\0\0\x0b\x00".to_vec()).is_ok());
        let others = [Channel::Client, Channel::Raft, leader(true), leader(false), exchange, copy];
        for channel in others.into_iter().chain(servers) {
            let parsed = PartitionCall::parse(call(channel).into_message().head).ok();
            assert_eq!(parsed, Some(call(channel)));
            assert_eq!(call(channel).is_allowed(Role::Client), channel == Channel::Client);
            assert_eq!(call(channel).is_allowed(Role::Metadata), channel != Channel::Client);
            assert!(!call(channel).is_allowed(Role::Agent));
        }
        for bad in [
            &b"short"[..],
            b"\0\0\0\0\0\0\0\0\x01\x00",
            b"\0\0\0\0\0\0\0\0\x01\x10",
            b"\0\0\0\0\0\0\0\0\x07\x00",
            b"\0\0\0\0\0\0\0\0\x0c\x01",
        ] {
            assert!(PartitionCall::parse(bad.to_vec()).is_err(), "{bad:?}");
        }
    }
}
