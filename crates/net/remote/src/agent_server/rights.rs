//! The calls that an agent serves, and who may make each.
//!
//! The server dispatches on [`Call`], and [`Call::rule`] has no wildcard. So a new call does not compile until it has a rule.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use std::sync::Arc;

use identity::{Name, Role};
use rpc::Refused;
use types::VolumeId;

use crate::access::Claim;
use crate::messages::{PutCall, decode};
use crate::{kind, mover};

/// A call to an agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Call {
    Put,
    Replace,
    Fence,
    Read,
    Check,
    Have,
    List,
    Delete,
    Fetch,
    Usage,
    Recode,
    Heat,
    BucketRead,
    Upload,
    BucketReport,
    Grow,
    Echo,
}

/// Who may make a call, besides the metadata service and operators.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// Any member, because it reveals nothing.
    Members,
    /// Clients and replicators. It moves no data.
    Clients,
    /// Clients and replicators that may use the volume, which the leader must confirm.
    OfVolume,
    /// The same, and other agents, which fetch copies.
    OfVolumeOrAgents,
    /// Nobody else.
    Driver,
}

impl Call {
    /// The call with this number; `None` if agents do not serve it.
    pub(super) fn of(kind: u16) -> Option<Call> {
        Some(match kind {
            kind::PUT => Call::Put,
            kind::REPLACE => Call::Replace,
            kind::FENCE => Call::Fence,
            kind::READ => Call::Read,
            kind::CHECK => Call::Check,
            kind::HAVE => Call::Have,
            kind::LIST => Call::List,
            kind::DELETE => Call::Delete,
            kind::FETCH => Call::Fetch,
            kind::USAGE => Call::Usage,
            kind::RECODE => Call::Recode,
            kind::HEAT => Call::Heat,
            kind::BUCKET_READ => Call::BucketRead,
            kind::UPLOAD => Call::Upload,
            kind::BUCKET_REPORT => Call::BucketReport,
            kind::GROW => Call::Grow,
            kind::ECHO => Call::Echo,
            _ => return None,
        })
    }

    fn rule(self) -> Rule {
        match self {
            Call::Echo => Rule::Members,
            Call::Grow => Rule::Clients,
            Call::Put | Call::BucketRead => Rule::OfVolume,
            Call::Read => Rule::OfVolumeOrAgents,
            Call::Replace
            | Call::Fence
            | Call::Check
            | Call::Have
            | Call::List
            | Call::Delete
            | Call::Fetch
            | Call::Usage
            | Call::Recode
            | Call::Heat
            | Call::Upload
            | Call::BucketReport => Rule::Driver,
        }
    }

    /// The volume whose data the call with this head moves, if a client may make it. Each range of a read has its own.
    pub(super) fn volume(self, head: &[u8]) -> Result<Option<VolumeId>, Refused> {
        Ok(match self {
            Call::Put => Some(decode::<PutCall>(head)?.put()?.id.extent.volume),
            Call::BucketRead => Some(mover::extent_of(head)?.volume),
            Call::Read
            | Call::Echo
            | Call::Grow
            | Call::Replace
            | Call::Fence
            | Call::Check
            | Call::Have
            | Call::List
            | Call::Delete
            | Call::Fetch
            | Call::Usage
            | Call::Recode
            | Call::Heat
            | Call::Upload
            | Call::BucketReport => None,
        })
    }

    /// What the leader must confirm before the call is served; `None` for the metadata service's own calls.
    pub(super) fn claim(self, peer: &Arc<Name>, volume: Option<VolumeId>) -> Option<Claim> {
        (peer.role != Role::Metadata && self.rule() != Rule::Members).then(|| Claim {
            peer: Arc::clone(peer),
            volume: volume.filter(|_| matches!(peer.role, Role::Client | Role::Replicator)),
            only_reads: matches!(self, Call::Read | Call::BucketRead),
        })
    }
}

/// Whether a role may make a call at all. `None` is a call that this release does not know.
pub(super) fn may(role: Role, call: Option<Call>) -> bool {
    let rule = call.map_or(Rule::Driver, Call::rule);
    match role {
        Role::Metadata | Role::Operator => true,
        Role::Client | Role::Replicator => rule != Rule::Driver,
        Role::Agent => matches!(rule, Rule::Members | Rule::OfVolumeOrAgents),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use identity::{Name, Role};
    use types::VolumeId;

    use super::{Call, may};

    #[test]
    fn each_call_of_a_client_is_refused_or_needs_its_volume_or_moves_no_data() {
        let peer = Arc::new(Name { cluster: uuid::Uuid::nil(), role: Role::Client, node: "a".into() });
        let allowed = (0..=u16::MAX).map(Call::of).filter(|call| may(Role::Client, *call));
        let allowed: Option<Vec<Call>> = allowed.collect();
        assert_eq!(allowed, Some(vec![Call::Put, Call::Read, Call::BucketRead, Call::Grow, Call::Echo]));
        for call in [Call::Put, Call::Read, Call::BucketRead] {
            let claim = call.claim(&peer, Some(VolumeId(7))).expect("a claim");
            assert_eq!((claim.volume, claim.only_reads), (Some(VolumeId(7)), call != Call::Put));
        }
        for call in [Call::Put, Call::BucketRead] {
            assert!(call.volume(&[0xff]).is_err(), "{call:?} must name a volume");
        }
    }
}
