//! Access to other nodes over RPC, through the same traits as local components: a remote disk is a [`store::FragmentStore`],
//! the cluster map is an [`extents::Placement`], and the metadata service is a [`meta_client::MetaService`].
//!
//! An agent serves its disks ([`AgentServer`]) and sends the metadata service a heartbeat every second ([`announce`]).
//! In the metadata process, [`Nodes`] tracks the live nodes and passes their disks to the placement driver. A client
//! follows the cluster map ([`Map`]). docs/FORMATS/cluster-protocol.md describes the messages.
//!
//! | module | has |
//! |---|---|
//! | `agent_status` | the counters and classes of disks and the storage address in heartbeats, and the reasons why the cluster does not use a disk |
//! | `nodes`, `announce` | membership: which nodes are alive, by their heartbeats, with their feature levels and restarts; the heartbeat of an agent |
//! | `redirect`, `metadata_server` | the RPC server of the metadata service: redirects to the leader; calls from clients, agents and operators, authorized by role |
//! | `old_clients` | the responses to releases before 0.3, and the mounts that they are refused |
//! | `limited` | the volumes that a client's certificate lets it open |
//! | `access` | authorization that follows the node: an agent's check that a client has the volume open; removed nodes |
//! | `map`, `free_space` | the cluster map on a client, by long polling: placement groups and disks; what a client knows of free space and of other writers |
//! | `map_log`, `map_delta` | the leader's versions of the map; the deltas between them |
//! | `agent_link` | a link to an agent that connects on demand and closes when idle |
//! | `storage_link` | a second link to an agent, over the storage network, and the detection of its failures |
//! | `uplink`, `members`, `relay` | the figures that a process sends with its polls; the leader's record of them; the leader's requests to a client |
//! | `discard` | the deletion of extents that clients have stored and will never commit |
//! | `agent_server`, `others` | the RPC server of an agent's disks; its connections to other agents, for re-replication and repair |
//! | `remote_store`, `failure` | a disk on another node, with its timeout; store errors on the wire |
//! | `mover` | an agent as a way to the bucket |
//! | `replicas` | the transport of Raft messages |
//! | `wire`, `partition_calls` | a mount's client for the metadata service; calls to the partitions other than 0 |
//! | `repacking` | copying for repacking, on the leader of a partition |
//! | `places` | DNS resolution |
//! | `messages`, `recode` | the protobuf fields of RPC messages; their numbers are in the crate `message-kinds` |

mod access;
mod agent_link;
mod agent_server;
mod agent_status;
mod announce;
mod discard;
mod failure;
mod free_space;
mod limited;
mod map;
mod map_delta;
mod map_log;
mod members;
mod messages;
mod metadata_server;
mod mover;
mod nodes;
mod old_clients;
mod others;
mod partition_calls;
mod places;
mod recode;
mod redirect;
mod relay;
mod remote_store;
mod repacking;
mod replicas;
mod storage_link;
#[cfg(test)]
mod tests;
mod uplink;
mod wire;

use message_kinds as kind;

pub use access::changes::AccessChanges;
pub use access::{Use, Verdict};
pub use agent_server::AgentServer;
pub use agent_status::{AgentStatus, DiskCounters, StorageNetwork};
pub use announce::announce;
pub use map::Map;
pub use members::Members;
pub use metadata_server::{Metadata, MetadataServer, send_away};
pub use nodes::liveness::ClientLiveness;
pub use nodes::{NodeStatus, Nodes};
pub use partition_calls::{Channel, PartitionCall, PartitionLinks, ServerCall};
pub use places::{changing_places, places};
pub use redirect::{Redirect, Replica, unless_stalled};
pub use relay::Relay;
pub use repacking::{CopyServer, RemoteCopier};
pub use replicas::Replicas;
pub use storage_link::unreachable_storage_addresses;
pub use uplink::Uplink;
pub use wire::{MetadataWire, node_name, node_number, volume_health};
