//! The server for other sites. A site reaches only the replications that name it.

use std::collections::BTreeMap;
use std::sync::Arc;

use daemon::member::Member;
use daemon::rejections::Refusals;
use identity::{Credentials, Name};
use message_kinds::{SITE_CALL, SITE_HELLO};
use rpc::{BoxFuture, Link, Message, Refused, RefusedCode, Rejection, Serve};
use sites::protocol::Record;
use tokio::sync::watch;

use crate::peer::Peer;
use crate::wall_time;
use crate::wire::{self, Half, Hello};
use crate::worker::Worker;

/// The state after the last check-in.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) standby_for: Option<String>,
    /// Whether this replicator is the active one, and the leader has volume backups.
    pub(crate) runs_backups: bool,
    pub(crate) peers: Vec<Arc<Peer>>,
    /// By name. A paused replication has no worker.
    pub(crate) replications: BTreeMap<String, (Record, Option<Arc<Worker>>)>,
}

pub(crate) struct Port {
    pub(crate) who: Arc<Credentials>,
    pub(crate) metadata: Arc<Link>,
    pub(crate) routes: watch::Sender<Routes>,
    pub(crate) refusals: Refusals,
}

impl Port {
    pub(crate) fn new(member: &Member) -> Arc<Port> {
        let (who, metadata) = (Arc::clone(member.credentials()), Arc::clone(member.metadata()));
        Arc::new(Port { who, metadata, routes: watch::Sender::default(), refusals: Refusals::default() })
    }

    pub(crate) fn has_metadata(&self) -> bool {
        *self.metadata.connected().borrow()
    }

    fn begin(
        &self,
        caller: &Name,
        Message { kind, mut head, .. }: Message,
    ) -> Result<BoxFuture<Vec<u8>>, Refused> {
        let refused = |code, why: &str| Refused { code, why: why.to_owned() };
        let routes = self.routes.borrow();
        let peer = routes.peers.iter().find(|peer| peer.identity.cluster == caller.cluster);
        let peer = peer.ok_or_else(|| refused(RefusedCode::NotAllowed, "the caller's site was removed"))?;
        match kind {
            SITE_HELLO => {
                let hello =
                    serde_json::to_vec(&self.hello(&routes, peer)).expect("a hello serializes to JSON");
                Ok(Box::pin(async { hello }))
            }
            SITE_CALL => {
                let name = wire::take_name(&mut head);
                let name =
                    name.ok_or_else(|| refused(RefusedCode::Malformed, "the call names no replication"))?;
                let route =
                    routes.replications.get(&name).filter(|(record, _)| record.spec.site == peer.name);
                let (record, worker) = route.ok_or_else(|| {
                    refused(RefusedCode::NotAllowed, "no replication of this name is shared with the caller")
                })?;
                let worker =
                    worker.clone().ok_or_else(|| refused(RefusedCode::Busy, "the replication is paused"))?;
                // A caller of release 0.4 does not compare the names, and would fill or merge whichever volume is at a position.
                if !record.spec.pair_names.is_empty() && peer.half(record).is_err() {
                    let why =
                        "the other site has not paired the volumes; see `holdfast replication status` there";
                    return Err(refused(RefusedCode::Busy, why));
                }
                Ok(Box::pin(async move { worker.answer(&head).await }))
            }
            _ => Err(refused(RefusedCode::UnknownKind, "this port serves only replication")),
        }
    }

    fn hello(&self, routes: &Routes, peer: &Peer) -> Hello {
        let shared = routes.replications.iter().filter(|(_, (record, _))| record.spec.site == peer.name);
        let halves = shared.map(|(name, (record, worker))| {
            let is_urgent = worker.as_ref().is_some_and(|worker| worker.is_urgent());
            let standing = worker.as_ref().map(|worker| worker.standing()).unwrap_or_default();
            let (volumes, two_way, paused) =
                (record.spec.volumes.clone(), record.two_way, record.spec.paused);
            let pair_names = record.spec.pair_names.clone();
            (name.clone(), Half { volumes, pair_names, two_way, paused, is_urgent, standing })
        });
        Hello {
            time_ms: wall_time().as_millis() as i64,
            your_name: peer.name.clone(),
            authorities: self.who.health().trusted,
            has_metadata: self.has_metadata(),
            replications: halves.collect(),
        }
    }
}

impl Serve for Port {
    fn call(&self, caller: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let (kind, begun) = (call.kind, self.begin(caller, call));
        Box::pin(async move { Ok(wire::message(kind, begun?.await)) })
    }

    fn rejected(&self, why: Rejection) {
        self.refusals.count(why);
    }
}
