//! The protobuf messages with which agents ask about claims and learn of changes.

use std::sync::Arc;

use identity::{Name, Role};
use prost::Message;
use types::VolumeId;
use uuid::Uuid;

use super::{Claim, Verdict};
use crate::messages::Malformed;

/// The roles that are checked. A role's number on the wire is its position here.
const ROLES: [Role; 4] = [Role::Client, Role::Agent, Role::Operator, Role::Replicator];

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClaimHead {
    #[prost(string, tag = "1")]
    node: String,
    #[prost(uint32, tag = "2")]
    role: u32,
    #[prost(uint32, optional, tag = "3")]
    volume: Option<u32>,
    #[prost(bool, tag = "4")]
    only_reads: bool,
}

impl ClaimHead {
    pub(crate) fn new(Claim { peer, volume, only_reads }: &Claim) -> ClaimHead {
        let role = ROLES.iter().position(|role| *role == peer.role).unwrap_or(0) as u32;
        ClaimHead {
            node: peer.node.clone(),
            role,
            volume: volume.map(|volume| volume.0),
            only_reads: *only_reads,
        }
    }

    pub(crate) fn read(&self, cluster: Uuid) -> Result<Claim, Malformed> {
        let role = ROLES.get(self.role as usize);
        let role = *role.ok_or_else(|| Malformed(format!("unknown role {} in a claim", self.role)))?;
        let peer = Arc::new(Name { cluster, role, node: self.node.clone() });
        Ok(Claim { peer, volume: self.volume.map(VolumeId), only_reads: self.only_reads })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AccessCall {
    #[prost(message, repeated, tag = "1")]
    pub claims: Vec<ClaimHead>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AccessDone {
    /// One for each claim.
    #[prost(uint32, repeated, tag = "1")]
    verdicts: Vec<u32>,
}

impl AccessDone {
    pub(crate) fn new(verdicts: impl Iterator<Item = Verdict>) -> AccessDone {
        AccessDone { verdicts: verdicts.map(|verdict| verdict as u32).collect() }
    }

    /// Decodes the verdicts, if there are exactly `count`. An unknown verdict from a newer release makes the caller
    /// wait.
    pub(crate) fn read(&self, count: usize) -> Option<Vec<Verdict>> {
        let read = |number: &u32| {
            let known = [Verdict::Allowed, Verdict::NoSession, Verdict::Unknown, Verdict::Suspended]
                .into_iter()
                .find(|one| *one as u32 == *number);
            known.unwrap_or(Verdict::Removed)
        };
        (self.verdicts.len() == count).then(|| self.verdicts.iter().map(read).collect())
    }
}

/// A position in the log of one leader.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Position {
    /// The leader's random run ID; never 0.
    #[prost(fixed64, tag = "1")]
    pub life: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}
