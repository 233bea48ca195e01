//! The transport of a mount's commands and queries to the metadata service.

use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use identity::Name;
use meta_client::{Wire, WireError, WireFuture};
use prost::Message as _;
use rpc::{CallError, Link, Message, RetryPolicy};
use siphasher::sip::SipHasher24;

use crate::kind;
use crate::messages::{NodeNameCall, NodeNameDone, decode};
use crate::partition_calls::{Channel, PartitionCall, PartitionLinks};

/// The timeout for looking up a node's name, which is needed only for an error message.
const NAMED_WITHIN: Duration = Duration::from_secs(2);

/// The timeout for looking up a volume's health. Kubelet waits meanwhile.
const HEALTH_WITHIN: Duration = Duration::from_secs(1);

const _: () = assert!(namespace::MESSAGE_MAX <= rpc::HEAD_MAX, "a query or an answer fits one message");
const _: () = assert!(store::STORED_MAX as usize <= rpc::BULK_MAX, "a fragment fits one message");

/// The metadata service: the link to the leader of partition 0, and those to the leaders of the others.
pub struct MetadataWire(pub Arc<Link>, pub Arc<PartitionLinks>);

impl Wire for MetadataWire {
    fn ask(&self, request: Vec<u8>) -> WireFuture {
        until_answered(&self.0, Message { kind: kind::METADATA, head: request, bulk: IoVec::new() })
    }

    fn ask_partition(&self, partition: u8, body: Vec<u8>) -> WireFuture {
        self.1.ask(PartitionCall { partition, channel: Channel::Client, body })
    }
}

pub(crate) fn until_answered(link: &Link, call: Message) -> WireFuture {
    let asked = link.call(call, RetryPolicy::UntilAnswered);
    Box::pin(async move {
        match asked.await {
            Ok(answer) => Ok(answer.head),
            Err(CallError::Refused(refused)) => Err(WireError::Refused(refused.why)),
            Err(error) => Err(WireError::Refused(error.to_string())),
        }
    })
}

/// The name of the node with this number. `None` if the metadata service has not heard of a client there, or is of an older release.
pub async fn node_name(metadata: &Link, node: u64) -> Option<String> {
    let head = NodeNameCall { node }.encode_to_vec();
    let call = Message { kind: kind::NODE_NAME, head, bulk: IoVec::new() };
    let answer = metadata.call(call, RetryPolicy::Within(NAMED_WITHIN)).await.ok()?;
    let NodeNameDone { name } = decode(&answer.head).ok()?;
    Some(name).filter(|name| !name.is_empty())
}

/// The number of a volume's `VolumeHealth` (crate `volume-api`), or `None` if the leader does not answer in time. Needs feature level 2.
pub async fn volume_health(metadata: &Link, volume: types::VolumeId) -> Option<u8> {
    let call = Message { kind: kind::VOLUME_HEALTH, head: volume.0.to_be_bytes().into(), bulk: IoVec::new() };
    metadata.call(call, RetryPolicy::Within(HEALTH_WITHIN)).await.ok()?.head.first().copied()
}

/// A node's number in metadata rows: a keyed hash of its name, stable across restarts and different in each cluster.
pub fn node_number(name: &Name) -> u64 {
    let mut hasher = SipHasher24::new_with_key(name.cluster.as_bytes());
    hasher.write(name.node.as_bytes());
    // Registering a number ends its sessions, so a replicator must not share one with the mounts of its machine.
    if name.role == identity::Role::Replicator {
        hasher.write(b"/replicator");
    }
    // 0 stands for none.
    hasher.finish().max(1)
}
