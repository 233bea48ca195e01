//! Where the disks are, as seen from a client.

use std::collections::BTreeMap;

use extents::Locality;
use prost::Message;
use store::DiskId;

use crate::map_delta::NodeDisks;

/// The name under which a standalone process publishes its disks. Its gateways run on the same machine.
pub(crate) const STANDALONE: &str = "localhost";

/// The zone of the client that asked for the map. It is appended to the map, which is the same for all.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClientZone {
    /// Empty for none; absent if the answer does not tell.
    #[prost(string, optional, tag = "21")]
    pub zone: Option<String>,
}

/// A node and its zone, which may be empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Location {
    pub(crate) node: String,
    pub(crate) zone: String,
}

impl Location {
    pub(crate) fn of(node: &NodeDisks) -> Location {
        Location { node: node.name.clone(), zone: node.zone.clone() }
    }

    /// The locality of each of these disks for a client here.
    pub(crate) fn localities(&self, disks: &BTreeMap<DiskId, Location>) -> BTreeMap<DiskId, Locality> {
        let locality = |other: &Location| {
            if other.node == self.node || other.node == STANDALONE {
                Locality::Node
            } else if other.zone == self.zone && !self.zone.is_empty() {
                Locality::Zone
            } else {
                Locality::Remote
            }
        };
        disks.iter().map(|(disk, location)| (*disk, locality(location))).collect()
    }
}
