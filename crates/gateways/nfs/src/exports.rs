//! The exported volumes, and the clients that may use them.

use std::net::IpAddr;
use std::sync::Arc;

use gateway::{Caller, Gateway, Ino, Networks, Volume};
use onc_rpc::{Admission, Call, Refusal};

use crate::handle;
use crate::squash::{self, NOBODY, Squash};
use crate::status::Status;

/// Which clients are served, and as which users. The default serves nobody.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The networks of the clients.
    pub networks: Networks,
    /// Whether source ports from 1024 up are accepted.
    pub unprivileged_ports: bool,
    /// Which IDs are replaced.
    pub squash: Squash,
    /// The user ID of squashed callers, and of calls without credentials.
    pub anonymous_uid: u32,
    /// Their group ID.
    pub anonymous_gid: u32,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            networks: Networks::default(),
            unprivileged_ports: false,
            squash: Squash::Root,
            anonymous_uid: NOBODY,
            anonymous_gid: NOBODY,
        }
    }
}

/// All volumes of a gateway, each exported as `/NAME` under one policy.
pub struct Exports {
    /// The volumes and the metrics.
    pub gateway: Arc<Gateway>,
    /// Who may use the volumes.
    pub policy: Policy,
}

impl Exports {
    /// The user for whom a call runs, after squashing.
    pub fn caller(&self, call: &Call) -> Caller {
        squash::caller(&self.policy, call.header.auth.as_ref())
    }

    /// The volume and the inode number in a file handle. The inode may no longer exist.
    ///
    /// Fails with `BADHANDLE` for an unknown format. Fails with `STALE` if the handle was forged, or belongs to another
    /// cluster or to a volume that is not exported.
    pub fn resolve(&self, handle: &[u8]) -> Result<(&Volume, Ino), Status> {
        handle::resolve(&self.gateway, handle)
    }
}

impl Admission for Exports {
    fn allows(&self, address: IpAddr) -> bool {
        self.policy.networks.contains(address)
    }

    fn allows_unprivileged_ports(&self) -> bool {
        self.policy.unprivileged_ports
    }

    fn connected(&self) -> Box<dyn Send> {
        Box::new(self.gateway.metrics().connection())
    }

    fn refused(&self, refusal: Refusal) {
        self.gateway.metrics().refused(match refusal {
            Refusal::Network => "network",
            Refusal::Port => "port",
            Refusal::Connections => "connections",
            Refusal::Malformed => "malformed",
        });
    }
}
