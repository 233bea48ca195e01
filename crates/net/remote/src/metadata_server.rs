//! The RPC server of the metadata service: metadata, heartbeats, the cluster map, and volume requests of operators.

use std::sync::Arc;
use std::time::Duration;

use device::IoVec;
use extents::BadCopy;
use identity::{Name, Role};
use namespace::ExtentRow;
use prost::Message as _;
use rpc::{BoxFuture, Message, Refused, RefusedCode, Rejection, Serve};
use types::{ExtentId, Feature, GroupId, LayoutId, VolumeId};

use crate::agent_server::unknown;
use crate::map::locality::ClientZone;
use crate::map_delta::MapVersion;
use crate::messages::{
    BadCopyCall, HereCall, HereDone, LostCall, Malformed, MapCall, NodeNameCall, NodeNameDone, decode,
    disk_id,
};
use crate::nodes::Nodes;
use crate::uplink::UplinkDone;
use crate::{access, discard, kind, old_clients};

/// The long-poll timeout of a request for the next map. Each request counts as a heartbeat of its client.
const POLL: Duration = Duration::from_secs(1);

/// The delay before a removed node is sent away. It bounds the rate at which its mounts reconnect.
const REMOVED_PAUSE: Duration = Duration::from_secs(1);

/// The metadata service behind the server.
pub trait Metadata: Send + Sync + 'static {
    /// Answers an encoded command or query.
    fn answer(&self, peer: &Arc<Name>, request: Vec<u8>) -> BoxFuture<Vec<u8>>;

    /// Handles an operator's request. Request and answer are JSON documents of the crate `volume-api`.
    fn volume_request(&self, document: Vec<u8>) -> BoxFuture<Vec<u8>>;

    /// The health of each volume, as the number of a `VolumeHealth` of the crate `volume-api`.
    fn volume_health(&self, volumes: Vec<VolumeId>) -> BoxFuture<Vec<u8>>;

    /// Carries out an operator's `AdminCall` and returns the `AdminAnswer`, both JSON documents of the crate `status`.
    fn admin(&self, document: Vec<u8>) -> BoxFuture<Vec<u8>>;

    /// Answers a message of `admin_api::forward`.
    fn forward(&self, message: Vec<u8>) -> BoxFuture<Vec<u8>>;

    /// Answers the `CheckIn` of a replicator with its `Assignment`, both JSON documents of the crate `sites`.
    fn replicator(&self, peer: &Name, document: &[u8]) -> Result<Vec<u8>, String>;

    /// Answers the `CheckIn` of the backup worker with its `Assignment`, both JSON documents of the crate `backup-plans`.
    fn backup_worker(&self, peer: &Name, document: &[u8]) -> serde_json::Result<BoxFuture<Vec<u8>>>;

    /// The status report: the document of `holdfast status --json`.
    fn report(&self) -> BoxFuture<Vec<u8>>;

    /// Removes replicas from the metadata's group, by their numbers there. An error says why not, in a sentence.
    fn leave(&self, replicas: Vec<String>) -> BoxFuture<Result<(), String>>;

    /// Returns the extents that no row references and no session can still commit. Returns none if that cannot be
    /// checked now.
    fn garbage(&self, extents: Vec<ExtentId>) -> BoxFuture<Vec<ExtentId>>;

    /// Whether each node, by its number, may use the volume in this way.
    /// The answer is linearizable; `None` if there is none now.
    fn verdicts(&self, nodes: Vec<(VolumeId, u64, access::Use)>) -> BoxFuture<Option<Vec<access::Verdict>>>;

    /// Counts a connection or call that was refused.
    fn rejected(&self, why: Rejection);
}

/// The server for clients, agents and operators.
pub struct MetadataServer {
    metadata: Arc<dyn Metadata>,
    nodes: Arc<Nodes>,
}

impl MetadataServer {
    /// A server over this service and this membership.
    pub fn new(metadata: Arc<dyn Metadata>, nodes: Arc<Nodes>) -> Arc<MetadataServer> {
        Arc::new(MetadataServer { metadata, nodes })
    }

    /// Notes the figures of another replica.
    pub(crate) fn note_replica(&self, peer: &Name, stats: &[u8]) {
        self.nodes.members().note(peer, namespace::FEATURE_LEVEL, stats);
    }

    fn begin(
        &self,
        peer: &Arc<Name>,
        kind: u16,
        head: Vec<u8>,
    ) -> Result<BoxFuture<Result<Vec<u8>, Refused>>, Refused> {
        let nodes = Arc::clone(&self.nodes);
        Ok(match kind {
            kind::METADATA => {
                let answer = self.metadata.answer(peer, head);
                Box::pin(async move { Ok(answer.await) })
            }
            kind::AGENT_HEARTBEAT => {
                let (call, peer): (HereCall, _) = (decode(&head)?, Arc::clone(peer));
                Box::pin(async move {
                    nodes.members().note(&peer, call.level, &call.stats);
                    let (known, relay) = (call.position, nodes.members().agent_relay());
                    let request = call.uplink.as_ref().and_then(|uplink| {
                        relay.note(&peer.node, uplink);
                        relay.pending(&peer.node, uplink)
                    });
                    let unused = nodes.heartbeat(&peer, call).await?;
                    let needed = nodes.take_needed_disks(&peer.node);
                    let done = HereDone { unused, needed, ..nodes.access_changes().since(known) };
                    Ok([done.encode_to_vec(), UplinkDone { request }.encode_to_vec()].concat())
                })
            }
            kind::ACCESS => {
                let (call, peer, metadata) = (decode(&head)?, Arc::clone(peer), Arc::clone(&self.metadata));
                Box::pin(async move {
                    let done = access::judge(&peer, call, &nodes, metadata.as_ref()).await?;
                    let busy = || Refused { code: RefusedCode::Busy, why: "cannot read the sessions".into() };
                    Ok(done.ok_or_else(busy)?.encode_to_vec())
                })
            }
            kind::MAP => {
                let call: MapCall = decode(&head)?;
                nodes.note_level(peer, call.level);
                nodes.note_idle(peer, call.is_idle);
                nodes.members().note(
                    peer,
                    call.level,
                    call.uplink.as_ref().map_or(&[], |uplink| &uplink.stats),
                );
                call.uplink.iter().for_each(|uplink| nodes.members().relay().note(&peer.node, uplink));
                if call.life == 0 {
                    // A refresh must see every change that the placement driver has made.
                    nodes.publish_groups();
                }
                let (seen, peer) = (MapVersion { life: call.life, number: call.number }, Arc::clone(peer));
                Box::pin(async move {
                    // Both waits are cancel safe.
                    let request = tokio::select! {
                        biased;
                        request = nodes.members().relay().next(&peer.node, call.uplink.as_ref()) => Some(request),
                        _ = tokio::time::timeout(POLL, nodes.map_other_than(seen)) => None,
                    };
                    let map = nodes.map_for(call.known).await;
                    let zone = ClientZone { zone: Some(nodes.driver().zone_of(&peer.node)) };
                    Ok([map, UplinkDone { request }.encode_to_vec(), zone.encode_to_vec()].concat())
                })
            }
            kind::LOST => {
                let call: LostCall = decode(&head)?;
                let disks = call.disks.iter().map(|disk| disk_id(disk)).collect::<Result<_, _>>()?;
                Box::pin(async move {
                    nodes.lost(disks).await;
                    nodes.publish();
                    Ok(nodes.map_for(call.known).await)
                })
            }
            kind::BAD_COPY => {
                nodes.bad_copy(bad_copy(decode(&head)?)?);
                Box::pin(std::future::ready(Ok(Vec::new())))
            }
            kind::DISCARD => {
                let (reported, metadata) = (discard::decode(&head)?, Arc::clone(&self.metadata));
                Box::pin(async move {
                    discard::delete(metadata.as_ref(), &nodes.driver().snapshot(), reported).await;
                    Ok(Vec::new())
                })
            }
            kind::VOLUME_REQUEST => {
                let done = self.metadata.volume_request(head);
                Box::pin(async move { Ok(done.await) })
            }
            kind::VOLUME_HEALTH => {
                let (ids, rest) = head.as_chunks();
                if !rest.is_empty() || ids.len() > kind::HEALTH_VOLUMES_MAX {
                    return Err(Malformed("invalid list of volumes".into()).into());
                }
                let health = self
                    .metadata
                    .volume_health(ids.iter().map(|id| VolumeId(u32::from_be_bytes(*id))).collect());
                Box::pin(async move { Ok(health.await) })
            }
            kind::ADMIN => {
                let answer = self.metadata.admin(head);
                Box::pin(async move { Ok(answer.await) })
            }
            kind::FORWARD => {
                let answer = self.metadata.forward(head);
                Box::pin(async move { Ok(answer.await) })
            }
            kind::REPLICATOR => {
                let answer = self.metadata.replicator(peer, &head).map_err(Malformed)?;
                Box::pin(std::future::ready(Ok(answer)))
            }
            kind::BACKUP_WORKER => {
                let answer = self.metadata.backup_worker(peer, &head);
                let answer = answer.map_err(|error| Malformed(format!("invalid check-in: {error}")))?;
                Box::pin(async move { Ok(answer.await) })
            }
            kind::REPORT => {
                let report = self.metadata.report();
                Box::pin(async move { Ok(report.await) })
            }
            kind::LEAVE => {
                let replicas = String::from_utf8_lossy(&head).split(',').map(str::to_owned).collect();
                let left = self.metadata.leave(replicas);
                Box::pin(async move { Ok(left.await.err().unwrap_or_default().into_bytes()) })
            }
            kind::NODE_NAME => {
                let NodeNameCall { node } = decode(&head)?;
                let name = nodes.name_of(node).unwrap_or_default();
                Box::pin(std::future::ready(Ok(NodeNameDone { name }.encode_to_vec())))
            }
            other => return Err(unknown(other)),
        })
    }
}

fn bad_copy(call: BadCopyCall) -> Result<BadCopy, Malformed> {
    let extent = call
        .extent
        .as_slice()
        .try_into()
        .map_err(|_| Malformed("an extent ID must be 16 bytes long".into()))?;
    let row = ExtentRow {
        id: ExtentId::from_bytes(extent),
        group: GroupId(call.group),
        layout: LayoutId(call.layout),
        codec: types::Codec::numbered(call.codec),
        plain_len: call.plain_len,
        stored_len: call.stored_len,
        content_crc: call.content_crc,
        blob: None,
        packed: None,
    };
    Ok(BadCopy { row, index: call.index as usize, disk: disk_id(&call.disk)? })
}

/// Which calls a role may make. Rights on single commands and queries are checked by the metadata service itself.
fn may(role: Role, kind: u16) -> bool {
    match role {
        Role::Operator => true,
        Role::Client => {
            matches!(
                kind,
                kind::METADATA
                    | kind::MAP
                    | kind::LOST
                    | kind::BAD_COPY
                    | kind::DISCARD
                    | kind::NODE_NAME
                    | kind::VOLUME_HEALTH
            )
        }
        Role::Replicator => matches!(kind, kind::REPLICATOR | kind::BACKUP_WORKER) || may(Role::Client, kind),
        Role::Agent => matches!(kind, kind::AGENT_HEARTBEAT | kind::ACCESS),
        Role::Metadata => kind == kind::ADMIN,
    }
}

/// Refuses a call of a removed node. A refused command would make a mount fail and lose its cached writes, so the mount
/// is told to wait for a leader instead. It logs the reason when it requests the map.
async fn refuse_removed(kind: u16, why: String) -> Result<Message, Refused> {
    if kind != kind::METADATA {
        return Err(Refused { code: RefusedCode::Failed, why });
    }
    Err(send_away().await)
}

/// The answer to a metadata request that must not be served, after a pause. It makes the node's mounts wait instead of fail.
pub async fn send_away() -> Refused {
    tokio::time::sleep(REMOVED_PAUSE).await;
    Refused { code: RefusedCode::Elsewhere, why: String::new() }
}

impl Serve for MetadataServer {
    fn call(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let Message { kind, head, .. } = call;
        // Check this before recording the heartbeat, so that other nodes can take over a removed node's volumes.
        if let Some(why) = self.nodes.removed().refusal(peer) {
            self.metadata.rejected(Rejection::RemovedNode);
            return Box::pin(refuse_removed(kind, why));
        }
        if matches!(kind, kind::METADATA | kind::MAP | kind::LOST) && self.nodes.is_in_doubt() {
            return Box::pin(async { Err(send_away().await) });
        }
        if matches!(peer.role, Role::Client | Role::Operator | Role::Replicator) {
            self.nodes.hears(peer);
        }
        let begun = match may(peer.role, kind) {
            true => self.begin(peer, kind, head),
            false => Err(Refused {
                code: RefusedCode::NotAllowed,
                why: format!("{peer} is not authorized to send request kind {kind} to the metadata service"),
            }),
        };
        match begun {
            Err(refused) => Box::pin(std::future::ready(Err(refused))),
            Ok(doing) if kind == kind::METADATA && self.nodes.lacks(peer, Feature::Repacking) => {
                let (nodes, peer) = (Arc::clone(&self.nodes), Arc::clone(peer));
                Box::pin(async move {
                    let is_repacked = |volume| nodes.driver().may_have_carriers(volume);
                    let head = old_clients::refuse_repacked(doing.await?, &peer, is_repacked);
                    Ok(Message { kind, head, bulk: IoVec::new() })
                })
            }
            Ok(doing) => {
                Box::pin(async move { Ok(Message { kind, head: doing.await?, bulk: IoVec::new() }) })
            }
        }
    }

    fn call_from_old_release(&self, peer: &Arc<Name>, call: Message) -> BoxFuture<Result<Message, Refused>> {
        let nodes = Arc::clone(&self.nodes);
        old_clients::call(self, peer, call, move || nodes.driver().is_stretched())
    }

    fn rejected(&self, why: Rejection) {
        self.metadata.rejected(why);
    }
}
