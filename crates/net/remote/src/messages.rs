//! The heads of RPC messages, in protobuf: an older release skips the fields that a newer one adds.

pub(crate) mod digests;
mod disks;
pub(crate) mod reads;

use std::net::SocketAddr;

use prost::Message;
use store::{DiskId, Fetch, GroupUsage, Put, STORED_MAX, StoreAddress};
use types::{Epoch, FragmentId, GroupId};

pub(crate) use self::disks::DiskHead;
use crate::access::messages::Position;
use crate::failure::Failure;
use crate::map_delta::{MapDelta, MapVersion};
use crate::storage_link;

/// A message that cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct Malformed(pub(crate) String);

impl From<prost::DecodeError> for Malformed {
    fn from(error: prost::DecodeError) -> Malformed {
        Malformed(error.to_string())
    }
}

pub(crate) fn decode<T: Message + Default>(head: &[u8]) -> Result<T, Malformed> {
    Ok(T::decode(head)?)
}

pub(crate) fn disk_id(bytes: &[u8]) -> Result<DiskId, Malformed> {
    Ok(DiskId(bytes.try_into().map_err(|_| Malformed("a disk ID must be 16 bytes long".into()))?))
}

pub(crate) fn address(text: &str) -> Result<SocketAddr, Malformed> {
    text.parse().map_err(|_| Malformed(format!("'{text}' is not a socket address")))
}

pub(crate) fn fragment_id(bytes: &[u8]) -> Result<FragmentId, Malformed> {
    let bytes = bytes.try_into().ok();
    bytes.and_then(FragmentId::from_bytes).ok_or_else(|| Malformed("invalid fragment id".into()))
}

pub(crate) fn fragment_ids(ids: &[Vec<u8>]) -> Result<Vec<FragmentId>, Malformed> {
    ids.iter().map(|id| fragment_id(id)).collect()
}

/// The request of NODE_NAME.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeNameCall {
    #[prost(fixed64, tag = "1")]
    pub node: u64,
}

/// The answer to NODE_NAME.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeNameDone {
    /// Empty if it is not known.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// The request of PUT and REPLACE. The data is in the message's bulk.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    #[prost(uint32, tag = "4")]
    pub stored_len: u32,
    #[prost(fixed32, repeated, tag = "5")]
    pub block_crcs: Vec<u32>,
    #[prost(fixed32, tag = "6")]
    pub content_crc: u32,
    /// The caller understands [`PutDone::is_busy`].
    #[prost(bool, tag = "7")]
    pub retries_if_busy: bool,
}

impl PutCall {
    pub(crate) fn new(disk: DiskId, put: Put) -> PutCall {
        PutCall {
            disk: disk.0.to_vec(),
            id: put.id.to_bytes().to_vec(),
            epoch: put.epoch.0,
            stored_len: put.stored_len,
            block_crcs: put.block_crcs,
            content_crc: put.content_crc,
            retries_if_busy: false,
        }
    }

    pub(crate) fn put(self) -> Result<Put, Malformed> {
        Ok(Put {
            id: fragment_id(&self.id)?,
            epoch: Epoch(self.epoch),
            stored_len: self.stored_len,
            block_crcs: self.block_crcs,
            content_crc: self.content_crc,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PutDone {
    /// The fragment existed already, with the same content.
    #[prost(bool, tag = "1")]
    pub already: bool,
    /// The free bytes of the disk after the put. Release 0.1 does not send it.
    #[prost(uint64, optional, tag = "2")]
    pub free: Option<u64>,
    /// Nothing was stored, because too many puts wait for the disk.
    #[prost(bool, tag = "3")]
    pub is_busy: bool,
}

/// The request of FETCH.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FetchCall {
    /// The disk that gets the copy.
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    #[prost(uint32, tag = "4")]
    pub stored_len: u32,
    /// The expected checksum; without it any content is copied.
    #[prost(fixed32, optional, tag = "5")]
    pub content_crc: Option<u32>,
    #[prost(bool, tag = "6")]
    pub replaces: bool,
    /// The address of the agent whose disk has the source.
    #[prost(string, tag = "7")]
    pub from_at: String,
    #[prost(bytes = "vec", tag = "8")]
    pub from_disk: Vec<u8>,
    #[prost(bytes = "vec", tag = "9")]
    pub from_id: Vec<u8>,
    /// That agent's address on the storage network; empty for none.
    #[prost(string, tag = "10")]
    pub from_storage: String,
}

impl FetchCall {
    pub(crate) fn new(disk: DiskId, fetch: Fetch, from: StoreAddress) -> FetchCall {
        FetchCall {
            disk: disk.0.to_vec(),
            id: fetch.id.to_bytes().to_vec(),
            epoch: fetch.epoch.0,
            stored_len: fetch.stored_len,
            content_crc: fetch.content_crc,
            replaces: fetch.replaces,
            from_at: from.at.to_string(),
            from_storage: storage_link::to_wire(from.storage),
            from_disk: from.disk.0.to_vec(),
            from_id: fetch.from.to_bytes().to_vec(),
        }
    }

    pub(crate) fn read(&self) -> Result<(Fetch, StoreAddress), Malformed> {
        if self.stored_len > STORED_MAX {
            return Err(Malformed(format!("fragment length {} exceeds {STORED_MAX}", self.stored_len)));
        }
        let fetch = Fetch {
            id: fragment_id(&self.id)?,
            epoch: Epoch(self.epoch),
            from: fragment_id(&self.from_id)?,
            stored_len: self.stored_len,
            content_crc: self.content_crc,
            replaces: self.replaces,
        };
        let storage = storage_link::from_wire(&self.from_storage);
        Ok((fetch, StoreAddress { at: address(&self.from_at)?, storage, disk: disk_id(&self.from_disk)? }))
    }
}

/// Empty if the copy was made.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FetchDone {
    /// The error of the source disk.
    #[prost(message, optional, tag = "1")]
    pub unread: Option<Failure>,
    /// The content of the source has another checksum.
    #[prost(bool, tag = "2")]
    pub is_other: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct FenceCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub group: u32,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CheckDone {
    #[prost(uint32, tag = "1")]
    pub stored_len: u32,
    #[prost(fixed32, tag = "2")]
    pub content_crc: u32,
}

/// The request of HAVE and DELETE.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IdsCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub ids: Vec<Vec<u8>>,
    /// For DELETE: the group whose stray fragments are deleted, because it has no slot on the disk.
    #[prost(message, optional, tag = "3")]
    pub strays_of: Option<KnownGroup>,
}

/// A group, and the epoch in which the caller knows it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct KnownGroup {
    #[prost(uint32, tag = "1")]
    pub group: u32,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HaveDone {
    #[prost(bool, repeated, tag = "1")]
    pub have: Vec<bool>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub group: u32,
    #[prost(bytes = "vec", optional, tag = "3")]
    pub after: Option<Vec<u8>>,
    #[prost(uint32, tag = "4")]
    pub max: u32,
    /// Asks for digests instead of fragments.
    #[prost(message, optional, tag = "5")]
    pub digests: Option<digests::DigestsCall>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Fragment {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub stored_len: u32,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListDone {
    #[prost(message, repeated, tag = "1")]
    pub fragments: Vec<Fragment>,
    #[prost(message, optional, tag = "2")]
    pub digests: Option<digests::DigestsDone>,
}

/// The request of USAGE.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct UsageCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
}

/// The fragments of one group on a disk.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct UsageHead {
    #[prost(uint32, tag = "1")]
    pub group: u32,
    #[prost(uint64, tag = "2")]
    pub fragments: u64,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

impl From<GroupUsage> for UsageHead {
    fn from(GroupUsage { group, fragments, bytes }: GroupUsage) -> UsageHead {
        UsageHead { group: group.0, fragments, bytes }
    }
}

impl From<UsageHead> for GroupUsage {
    fn from(UsageHead { group, fragments, bytes }: UsageHead) -> GroupUsage {
        GroupUsage { group: GroupId(group), fragments, bytes }
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct UsageDone {
    #[prost(message, repeated, tag = "1")]
    pub groups: Vec<UsageHead>,
}

/// The request of GROW.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct GrowCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GrowDone {
    #[prost(bool, tag = "1")]
    pub has_grown: bool,
    /// Free bytes after the growth.
    #[prost(uint64, tag = "2")]
    pub free: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HereCall {
    /// The agent's `MemberStats` as JSON, or nothing.
    #[prost(bytes = "vec", tag = "20")]
    pub stats: Vec<u8>,
    /// The address of the agent.
    #[prost(string, tag = "1")]
    pub at: String,
    #[prost(message, repeated, tag = "2")]
    pub disks: Vec<DiskHead>,
    /// The number of client calls since the agent started.
    #[prost(uint64, tag = "3")]
    pub served: u64,
    /// The counters of its disks. Release 0.1 sends none.
    #[prost(message, repeated, tag = "15")]
    pub counters: Vec<crate::DiskCounters>,
    /// Configured disks that it does not use, with a sentence why for each.
    #[prost(string, repeated, tag = "4")]
    pub refused: Vec<String>,
    /// The highest feature level that the agent supports.
    #[prost(uint32, tag = "5")]
    pub level: u32,
    /// A random number, drawn at each start of the agent. Release 0.1 sends none, which reads as 0.
    #[prost(fixed64, tag = "6")]
    pub life: u64,
    /// The position in the answer to its last heartbeat.
    #[prost(message, optional, tag = "7")]
    pub position: Option<Position>,
    /// Calls that may have changed the fragments on its disks, since its start. Release 0.1 does not count them.
    #[prost(uint64, optional, tag = "8")]
    pub writes: Option<u64>,
    /// The classes of its disks, where they are known.
    #[prost(message, repeated, tag = "9")]
    pub classes: Vec<crate::agent_status::ClassHead>,
    /// Its address on the storage network; empty for none.
    #[prost(string, tag = "10")]
    pub storage: String,
    /// The storage network, if it has one configured and no address in it.
    #[prost(string, tag = "11")]
    pub missing_network: String,
    /// Its part in the leader's requests, without statistics. Releases before 0.3 take no requests.
    #[prost(message, optional, tag = "21")]
    pub uplink: Option<crate::uplink::UplinkCall>,
}

/// The answer to a heartbeat.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HereDone {
    /// `None` from a leader of release 0.1, which cannot be asked about claims.
    #[prost(message, optional, tag = "1")]
    pub position: Option<Position>,
    /// Any claim may have ended since the agent's position.
    #[prost(bool, tag = "2")]
    pub all: bool,
    /// Claims on these volumes may have ended.
    #[prost(uint32, repeated, tag = "3")]
    pub volumes: Vec<u32>,
    /// Why the cluster does not use disks of the agent, in a sentence each.
    #[prost(string, repeated, tag = "4")]
    pub unused: Vec<String>,
    /// The disks whose quarantine after a hang is to end.
    #[prost(bytes = "vec", repeated, tag = "5")]
    pub needed: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MapCall {
    /// `life` and `number` of the last map; both 0 for the first.
    #[prost(fixed64, tag = "1")]
    pub life: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The highest feature level that the client supports.
    #[prost(uint32, tag = "3")]
    pub level: u32,
    /// The client has not written recently.
    #[prost(bool, tag = "4")]
    pub is_idle: bool,
    /// The version to which the client can apply deltas. Without it, the answer is the whole map.
    #[prost(message, optional, tag = "5")]
    pub known: Option<MapVersion>,
    /// Its figures, and its part of the leader's requests. Only the long poll has them.
    #[prost(message, optional, tag = "20")]
    pub uplink: Option<crate::uplink::UplinkCall>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SlotHead {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    /// The slot's state, encoded as in the group's row.
    #[prost(uint32, tag = "2")]
    pub state: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct GroupHead {
    #[prost(uint32, tag = "1")]
    pub id: u32,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(message, repeated, tag = "3")]
    pub slots: Vec<SlotHead>,
    /// The number of data shards, or 0 for whole copies.
    #[prost(uint32, tag = "4")]
    pub data_shards: u32,
    /// The class of all its disks, as `DeviceClass::to_bits` gives it.
    #[prost(uint32, tag = "5")]
    pub class: u32,
    /// The epoch of a pinned group, whose `epoch` is 0.
    #[prost(uint32, optional, tag = "6")]
    pub pinned_epoch: Option<u32>,
    /// The node of a group with one slot, even while that node is away.
    #[prost(string, tag = "7")]
    pub node: String,
    /// The classes whose writers use this group because they have none.
    #[prost(uint32, repeated, tag = "8")]
    pub stands_in_for: Vec<u32>,
    /// Whether its copies are divided between two data centres.
    #[prost(bool, tag = "9")]
    pub is_stretched: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeHead {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub at: String,
    /// Empty for none.
    #[prost(string, tag = "3")]
    pub zone: String,
    /// The address on the storage network; empty for none.
    #[prost(string, tag = "10")]
    pub storage: String,
}

/// The cluster map. Tags from 20 on belong to the messages that are appended to it for one client.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MapDone {
    /// A random number, drawn at each start of the service.
    #[prost(fixed64, tag = "1")]
    pub life: u64,
    /// The map's version, which increases while `life` stays the same.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(message, repeated, tag = "3")]
    pub groups: Vec<GroupHead>,
    #[prost(message, repeated, tag = "4")]
    pub nodes: Vec<NodeHead>,
    #[prost(message, repeated, tag = "5")]
    pub disks: Vec<DiskHead>,
    /// Clients that share the free space of the disks.
    #[prost(uint32, tag = "6")]
    pub clients: u32,
    /// The number of those clients that have not written recently.
    #[prost(uint32, tag = "7")]
    pub idle_clients: u32,
    /// The committed feature level.
    #[prost(uint32, tag = "8")]
    pub level: u32,
    /// Whether mounts should use the intent log.
    #[prost(bool, tag = "9")]
    pub intents: bool,
    /// The erasure-coded groups. They have a separate field because release 0.1 would write whole copies to them.
    #[prost(message, repeated, tag = "10")]
    pub coded_groups: Vec<GroupHead>,
    /// Whether uploads to the bucket will make room on the disks.
    #[prost(bool, tag = "11")]
    pub is_offloading: bool,
    /// The groups, nodes and disks are left out; `deltas` lead to them from the version that the client knows.
    #[prost(bool, tag = "12")]
    pub is_delta: bool,
    #[prost(message, repeated, tag = "13")]
    pub deltas: Vec<MapDelta>,
    /// Whether encrypted volumes and shared mounts should use the intent log too.
    #[prost(bool, tag = "14")]
    pub extended_intents: bool,
}

/// The answer to HEAT.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HeatDone {
    /// For each fragment: 0 cold, 1 warm, 2 hot.
    #[prost(bytes = "vec", tag = "1")]
    pub temperatures: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LostCall {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub disks: Vec<Vec<u8>>,
    /// As in [`MapCall`].
    #[prost(message, optional, tag = "2")]
    pub known: Option<MapVersion>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DiscardCall {
    #[prost(message, repeated, tag = "1")]
    pub extents: Vec<DiscardedHead>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DiscardedHead {
    #[prost(bytes = "vec", tag = "1")]
    pub extent: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub group: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BadCopyCall {
    #[prost(bytes = "vec", tag = "1")]
    pub disk: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub extent: Vec<u8>,
    #[prost(uint32, tag = "4")]
    pub group: u32,
    #[prost(uint32, tag = "5")]
    pub layout: u32,
    #[prost(uint32, tag = "6")]
    pub codec: u32,
    #[prost(uint32, tag = "7")]
    pub plain_len: u32,
    #[prost(uint32, tag = "8")]
    pub stored_len: u32,
    #[prost(fixed32, tag = "9")]
    pub content_crc: u32,
}
