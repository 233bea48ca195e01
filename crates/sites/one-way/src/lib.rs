//! Replicates groups of volumes to another cluster, from snapshot to snapshot. docs/design/replication.md explains the design.
//!
//! Each site runs a [`Replicator`] for each group. It keeps nothing that must survive: roles, snapshots and cursors are in the
//! metadata (`namespace::replication`). The caller provides the [`Link`] to the peer and decides when a round starts.
//!
//! | module | has |
//! |---|---|
//! | `replicator` | the object that a process drives, and its status |
//! | `send`, `receive`, `store` | a round at the primary; at the secondary; how the secondary stores a page |
//! | `intake` | how both kinds of replication store arriving data: its policies, and what it shares |
//! | `intents` | the intents of encrypted volumes, which each site encrypts with its own key |
//! | `values` | their link targets and attribute values |
//! | `gaps` | data that the primary cannot read |
//! | [`control`] | creation, demotion, promotion, resync and deletion |
//! | `verify` | the comparison of both sites' content |
//! | `site`, `group` | what the engine needs from its cluster; the commands and queries of one replication |
//! | `protocol`, [`frame`], `error` | the messages; their version and checksum; errors |
extern crate alloc;

pub mod control;
mod error;
pub mod frame;
mod gaps;
mod group;
mod intake;
mod intents;
mod protocol;
mod receive;
mod replicator;
mod send;
mod site;
mod store;
#[cfg(test)]
mod tests;
mod values;
mod verify;

pub use error::{Error, ErrorKind};
pub use futures_util::future::BoxFuture;
pub use gaps::SkippedFiles;
pub use group::{Group, Ran};
pub use intake::{Intake, Paths};
pub use intents::{
    decrypt as decrypt_intents, encrypt as encrypt_intents, has_encrypted as has_encrypted_intents,
};
pub use namespace::replication::{Point, Replication, Role};
pub use protocol::Peer;
pub use replicator::{Replicator, Round, Status};
pub use site::{Link, Site, Storage, draw};
pub use values::{decrypt as decrypt_values, encrypt as encrypt_values};
pub use verify::Verified;
