//! The operator's RPC client for the metadata service.
//!
//! Requests and replies are JSON, so the operator and the service can run different releases during an upgrade.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin_api::{Call, HttpError, Reply, forward, routes};
use identity::Credentials;
use parking_lot::Mutex;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use tokio::sync::watch;
use types::{DeviceClass, Feature};
use uuid::Uuid;
use volume_api::{Answer, ErrorCode, Refusal, Request, Snapshot, Volume, VolumeHealth};

use crate::api::MANAGER;
use crate::cluster::{FreeSpace, Report};
use crate::transport::{CallError, Link, Transport};

/// The timeout of a forwarded call, which may wait for mounts to flush.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(40);

/// The timeout of a call, including the time to connect.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A client that finds the leader among the metadata replicas and calls it.
pub struct MetadataClient {
    cluster: Uuid,
    link: Arc<dyn Link>,
    addresses: watch::Sender<Vec<SocketAddr>>,
    /// Empty until the first status report.
    free: Mutex<FreeSpace>,
    forwarding: CheckedConnection,
}

/// Remembers that the leader accepts forwarded calls, for as long as the connection to it lasts.
#[derive(Default)]
struct CheckedConnection(Mutex<Option<watch::Receiver<bool>>>);

impl CheckedConnection {
    /// `connected` must have been subscribed before the check began.
    fn set(&self, connected: watch::Receiver<bool>) {
        *self.0.lock() = Some(connected);
    }

    fn is_current(&self) -> bool {
        let is_same = |connected: &watch::Receiver<bool>| {
            let is_connected = *connected.borrow();
            is_connected && connected.has_changed().is_ok_and(|has_changed| !has_changed)
        };
        self.0.lock().as_ref().is_some_and(is_same)
    }
}

/// A failed request to the metadata service.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The service rejected the request. Repeating it unchanged does not help.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The request may or may not have taken effect. The caller retries.
    #[error("the metadata service is unavailable: {0}")]
    Unavailable(String),
}

/// A failed administrative request.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The request may or may not have taken effect.
    #[error("the metadata service is unavailable: {0}")]
    Unavailable(String),
}

impl MetadataError {
    /// The type of the reply does not match the request.
    pub fn unexpected() -> MetadataError {
        MetadataError::unavailable("it sent a reply of an unexpected type")
    }

    /// The service cannot be reached, or its reply cannot be used.
    pub fn unavailable(why: impl std::fmt::Display) -> MetadataError {
        MetadataError::Unavailable(why.to_string())
    }

    /// The kind of refusal, if the service answered.
    pub fn kind(&self) -> Option<ErrorCode> {
        match self {
            MetadataError::Refused(refusal) => Some(refusal.kind),
            MetadataError::Unavailable(_) => None,
        }
    }

    /// Whether the same request may succeed without anyone's help, or may have taken effect.
    pub fn is_temporary(&self) -> bool {
        matches!(self.kind(), None | Some(ErrorCode::Later | ErrorCode::Failed))
    }

    /// The reason for a condition. The provisioner reads the kind of a refusal from it.
    pub fn reason(&self) -> String {
        self.kind().map_or_else(|| "Waiting".to_owned(), |kind| format!("{kind:?}"))
    }
}

/// The requests about snapshots and settings, as a trait so that tests can answer them.
pub trait VolumeService {
    /// The cluster ID, as handles contain it.
    fn cluster_id(&self) -> String;

    /// Sends a request that release 0.1 does not know.
    async fn request(&self, request: &Request) -> Result<Answer, MetadataError>;

    /// Sends a request whose answer is a list of snapshots.
    async fn snapshots(&self, request: &Request) -> Result<Vec<Snapshot>, MetadataError> {
        match self.request(request).await? {
            Answer::Snapshots { snapshots } => Ok(snapshots),
            _ => Err(MetadataError::unexpected()),
        }
    }

    /// A volume's snapshot with this number.
    async fn snapshot(&self, volume: u32, number: u64) -> Result<Option<Snapshot>, MetadataError> {
        Ok(self
            .snapshots(&Request::snapshot(volume, number))
            .await?
            .into_iter()
            .find(|one| one.number == number))
    }

    /// A volume's snapshot with this name.
    async fn snapshot_named(&self, volume: u32, name: &str) -> Result<Option<Snapshot>, MetadataError> {
        let request =
            Request::Snapshots { volume: Some(volume), name: Some(name.to_owned()), after: (0, 0), most: 1 };
        Ok(self.snapshots(&request).await?.pop())
    }
}

impl VolumeService for MetadataClient {
    fn cluster_id(&self) -> String {
        self.cluster.to_string()
    }

    async fn request(&self, request: &Request) -> Result<Answer, MetadataError> {
        let answer = self.send(request).await;
        // A leader of release 0.1 calls a request invalid that it does not know.
        if answer.as_ref().is_err_and(|error| error.kind() == Some(ErrorCode::Invalid))
            && !Feature::Snapshots.is_in(self.feature_level().await?)
        {
            let why = "snapshots, clones and the trash need feature level 1; they become available when the upgrade has finished";
            return Err(Refusal::new(ErrorCode::Later, why).into());
        }
        answer
    }
}

impl MetadataClient {
    /// Creates a client from credentials with the operator role. Calls fail until [`Self::set_addresses`] is called.
    pub fn new(cluster: Uuid, credentials: Arc<Credentials>, transport: &dyn Transport) -> MetadataClient {
        let (addresses, receiver) = watch::channel(Vec::new());
        let link = transport.link(receiver, credentials);
        MetadataClient {
            cluster,
            link,
            addresses,
            free: Mutex::default(),
            forwarding: CheckedConnection::default(),
        }
    }

    /// The cluster ID.
    pub fn cluster(&self) -> Uuid {
        self.cluster
    }

    /// Sets the addresses of the metadata replicas.
    pub fn set_addresses(&self, addresses: Vec<SocketAddr>) {
        self.addresses.send_if_modified(|current| {
            *current != addresses && {
                *current = addresses;
                true
            }
        });
    }

    /// Caches the free space from the latest status report, for the Volume controller.
    pub fn set_free_bytes(&self, report: &Report) {
        *self.free.lock() = report.free_space();
    }

    /// Raw free bytes, before replication, of the disks that a volume may use. `node` is that of a strict volume, and no `classes`
    /// mean any. `u64::MAX` if that is unknown.
    pub fn free_bytes(&self, node: Option<&str>, classes: &[DeviceClass]) -> u64 {
        self.free.lock().of(node, classes).unwrap_or(u64::MAX)
    }

    /// Sends a volume request. The service may execute it twice.
    pub async fn send(&self, request: &Request) -> Result<Answer, MetadataError> {
        let document = serde_json::to_vec(request).expect("requests serialize to JSON");
        let reply =
            self.call(message_kinds::VOLUME_REQUEST, document).await.map_err(MetadataError::unavailable)?;
        match serde_json::from_slice(&reply).map_err(MetadataError::unavailable)? {
            Answer::Refused(refusal) => Err(refusal.into()),
            answer => Ok(answer),
        }
    }

    /// Lists all volumes, sorted by ID.
    pub async fn volumes(&self) -> Result<Vec<Volume>, MetadataError> {
        let mut all: Vec<Volume> = Vec::new();
        loop {
            let after = all.last().map_or(0, |last| last.id);
            match self.send(&Request::Volumes { after, most: u32::MAX }).await? {
                Answer::Volumes { volumes } if volumes.is_empty() => return Ok(all),
                Answer::Volumes { volumes } => all.extend(volumes),
                _ => return Err(MetadataError::unexpected()),
            }
        }
    }

    /// The health of each of these volumes. Needs feature level 2.
    pub async fn health(&self, volumes: &[u32]) -> Result<Vec<VolumeHealth>, MetadataError> {
        let mut all = Vec::with_capacity(volumes.len());
        for part in volumes.chunks(message_kinds::HEALTH_VOLUMES_MAX) {
            let head = part.iter().flat_map(|id| id.to_be_bytes()).collect();
            let reply =
                self.call(message_kinds::VOLUME_HEALTH, head).await.map_err(MetadataError::unavailable)?;
            if reply.len() != part.len() {
                return Err(MetadataError::unexpected());
            }
            all.extend(reply.into_iter().map(VolumeHealth::numbered));
        }
        Ok(all)
    }

    /// Removes replicas from the Raft group by member ID. The call is idempotent.
    pub async fn remove_members(&self, ids: &[String]) -> Result<(), String> {
        // The reply is empty on success, and otherwise contains the reason.
        match self.call(message_kinds::LEAVE, ids.join(",").into_bytes()).await {
            Ok(why) if why.is_empty() => Ok(()),
            Ok(why) => Err(String::from_utf8_lossy(&why).into_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends an administrative request to the leader. A refusal is returned as an error.
    pub async fn admin(&self, request: AdminRequest) -> Result<AdminAnswer, AdminError> {
        match self.ask(request).await? {
            AdminAnswer::Refused { why, .. } => Err(AdminError::Refused(why)),
            answer => Ok(answer),
        }
    }

    /// Like [`Self::admin`], but the leader's refusal is returned as an answer, with its code.
    pub async fn ask(&self, request: AdminRequest) -> Result<AdminAnswer, AdminError> {
        let call = AdminCall { by: MANAGER.to_owned(), request };
        let document = serde_json::to_vec(&call).expect("requests serialize to JSON");
        let reply = self.call(message_kinds::ADMIN, document).await.map_err(|error| match error {
            CallError::Unsupported(_) => AdminError::Refused(
                "the metadata leader runs an older release; finish the upgrade".to_owned(),
            ),
            error => AdminError::Unavailable(error.to_string()),
        })?;
        admin_api::decode::answer(&reply).map_err(|error| AdminError::Unavailable(error.to_string()))
    }

    /// Changes options of the volume with this name. The answer is `Job` or `Done`.
    pub async fn modify(
        &self,
        volume: &str,
        changes: std::collections::BTreeMap<String, String>,
    ) -> Result<AdminAnswer, AdminError> {
        status::modify::send(status::modify::ModifyVolume::new(volume, changes), |request| {
            self.admin(request)
        })
        .await
    }

    /// Fetches the status report: the document that `holdfast status --json` prints.
    pub async fn report(&self) -> Result<Report, MetadataError> {
        let reply = self.call(message_kinds::REPORT, Vec::new()).await.map_err(MetadataError::unavailable)?;
        let report: Option<Report> = serde_json::from_slice(&reply).map_err(MetadataError::unavailable)?;
        report.ok_or_else(|| MetadataError::unavailable("it is starting or stopping"))
    }

    /// Sends a call to a plain route of the leader's admin socket. The leader may execute it twice.
    pub async fn forward(&self, call: Call) -> Result<Reply, HttpError> {
        let unavailable = |why: &dyn std::fmt::Display| {
            HttpError::unavailable(format!(
                "no metadata leader answers ({why}); `kubectl holdfast doctor` looks for the cause"
            ))
        };
        // On a new connection the status comes first: every release has it, and without a leader it fails sooner.
        if call.path == routes::STATUS || !self.forwarding.is_current() {
            let connected = self.link.connected();
            let status = self.call(message_kinds::REPORT, Vec::new()).await.map_err(|error| match error {
                CallError::TimedOut(_) => unavailable(&"timed out"),
                error => unavailable(&error),
            })?;
            let report: status::Report =
                serde_json::from_slice(&status).map_err(|_| unavailable(&"it is starting or stopping"))?;
            if call.path == routes::STATUS {
                return Ok(admin_api::reply(hyper::StatusCode::OK, "application/json", status));
            }
            if report.metadata.is_none_or(|metadata| !Feature::AdminApi.is_in(metadata.supported_level)) {
                return Err(HttpError::refused(
                    "the metadata leader runs an older release; wait for the upgrade to finish",
                ));
            }
            self.forwarding.set(connected);
        }
        let link = Arc::clone(&self.link);
        let exchange = move |head| {
            let answer = link.call(message_kinds::FORWARD, head, FORWARD_TIMEOUT);
            async move { answer.await.map_err(|error| unavailable(&error)) }
        };
        forward::send(call, exchange).await
    }

    /// The feature level of the cluster. Release 0.1 has level 0.
    pub async fn feature_level(&self) -> Result<u32, MetadataError> {
        Ok(self.report().await?.metadata.map_or(0, |metadata| metadata.feature_level))
    }

    async fn call(&self, kind: u16, head: Vec<u8>) -> Result<Vec<u8>, CallError> {
        self.link.call(kind, head, TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use super::{CheckedConnection, watch};

    #[test]
    fn a_leader_is_checked_once_for_each_connection() {
        let (connected, checked) = (watch::Sender::new(true), CheckedConnection::default());
        assert!(!checked.is_current());
        checked.set(connected.subscribe());
        assert!(checked.is_current());
        for is_connected in [false, true] {
            connected.send_replace(is_connected);
            assert!(!checked.is_current());
        }
        checked.set(connected.subscribe());
        assert!(checked.is_current());
    }
}
