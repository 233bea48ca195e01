//! Authorization that follows the node: an agent serves a client only the fragments of volumes that its node has open, and
//! nobody serves a removed node.
//!
//! An agent asks the leader about each new [`Claim`] and remembers those that hold ([`grants`]). The leader logs what may have
//! ended a claim ([`changes`]) and tells each agent in the answer to its heartbeat. The agent then asks again. [`removed`] has
//! the nodes that the leader refuses.

pub(crate) mod changes;
pub(crate) mod grants;
pub(crate) mod messages;
pub(crate) mod removed;

use std::sync::Arc;

use identity::{Name, Role};
use types::VolumeId;

use self::messages::{AccessCall, AccessDone};
use crate::messages::Malformed;
use crate::metadata_server::Metadata;
use crate::nodes::Nodes;
use crate::wire::node_number;

/// The most claims in one call.
const CLAIMS_MAX: usize = 1024;

/// What must be true for an agent to serve a call: the caller's node is not removed, and has a session on `volume`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Claim {
    pub(crate) peer: Arc<Name>,
    /// `None` if the call needs no session.
    pub(crate) volume: Option<VolumeId>,
    /// The call only reads, for which a session on a clone of the volume is enough.
    pub(crate) only_reads: bool,
}

/// What a node does with the fragments of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// Writing, which needs a session on the volume.
    Write,
    /// Reading, for which a session on a clone of the volume is enough.
    Read,
    /// A replicator reads. That needs no session if the volume is replicated or in a backup plan.
    Replicate,
    /// A replicator writes. That needs a session on the volume, but no grant.
    Import,
}

impl Claim {
    fn usage(&self) -> Use {
        match (self.only_reads, self.peer.role) {
            (false, Role::Replicator) => Use::Import,
            (false, _) => Use::Write,
            (true, Role::Replicator) => Use::Replicate,
            (true, _) => Use::Read,
        }
    }
}

/// The leader's answer to an agent that asks about a caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The call may be served.
    Allowed = 1,
    /// The node has no session. This is final, because a closed session never reopens.
    NoSession = 2,
    /// The node was removed from the cluster, but may be admitted again.
    Removed = 3,
    /// The volume's partition has no leader. The agent asks again.
    Unknown = 4,
    /// The node has a session, but no grant for the volume. It may get one again, so its mount must wait.
    Suspended = 5,
}

/// Answers the question of `agent`, on the leader. `None` if the sessions cannot be read now.
pub(crate) async fn judge(
    agent: &Name,
    call: AccessCall,
    nodes: &Nodes,
    metadata: &dyn Metadata,
) -> Result<Option<AccessDone>, Malformed> {
    if call.claims.len() > CLAIMS_MAX {
        return Err(Malformed(format!("{} claims exceed the limit of {CLAIMS_MAX}", call.claims.len())));
    }
    let claims = call.claims.iter().map(|claim| claim.read(agent.cluster)).collect::<Result<Vec<_>, _>>()?;
    let sessions =
        claims.iter().filter_map(|claim| Some((claim.volume?, node_number(&claim.peer), claim.usage())));
    let Some(verdicts) = metadata.verdicts(sessions.collect()).await else { return Ok(None) };
    let mut verdicts = verdicts.into_iter();
    let verdict = |claim: &Claim| {
        let of_volume = claim.volume.map_or(Some(Verdict::Allowed), |_| verdicts.next());
        match nodes.removed().refusal(&claim.peer) {
            Some(_) => Verdict::Removed,
            None => of_volume.unwrap_or(Verdict::Unknown),
        }
    };
    Ok(Some(AccessDone::new(claims.iter().map(verdict))))
}
