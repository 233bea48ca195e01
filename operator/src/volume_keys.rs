//! The keys of volumes in a KMS. Every operator hands them to those who may have them, and the leader moves and rotates them.
//!
//! The crate `kms` does the work, [`records`] gives it the stored keys and the Secrets, and [`health`] reports the result.

mod health;
mod records;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use enroll::KeyAnswer;
use identity::{Name, Role};
use kms::{Keeper, KeeperError, Kms, KmsError, Sweep};
use parking_lot::Mutex;
use status::access::{AccessRequest, RefusedNode};
use status::admin::{AdminAnswer, AdminRequest};

pub use self::health::{CONDITION, Health};
use self::records::ClusterRecords;
use crate::Operator;
use crate::metadata_client::VolumeService;
use crate::node_access::{self, AccessError};

/// The pause between two passes over the volumes.
const SWEEP_EVERY: Duration = Duration::from_secs(20);

/// The most requests for keys at a time. They share a port with enrollment, which a hung KMS must not block.
const REQUESTS_MAX: usize = 32;

/// The most of those that one node may have, so that it cannot keep the others from their keys.
const OF_NODE_MAX: usize = 8;

/// Why a process gets no key.
#[derive(Debug, thiserror::Error)]
enum KeyRequestError {
    #[error("no KMS is configured; set the chart value kms.provider")]
    NoKms,
    #[error("it is starting, or too many requests are waiting for the KMS; the request will be repeated")]
    Busy,
    #[error("volume {0} is not replicated, and is in no backup plan")]
    NotExported(u32),
    #[error("the cluster refuses node {0}; see `kubectl holdfast node revoked`")]
    Removed(String),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Keeper(#[from] KeeperError),
}

/// The operator's use of the KMS.
#[derive(Default)]
pub struct VolumeKeys {
    /// Opened at its first use, so that a missing file does not stop the operator.
    kms: OnceLock<Kms>,
    /// The node of each request that is being answered.
    requests: Mutex<Vec<String>>,
    /// What the last pass has found.
    pub health: Health,
}

/// Counts a request until it is dropped.
struct Turn<'a> {
    requests: &'a Mutex<Vec<String>>,
    node: &'a str,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut requests = self.requests.lock();
        if let Some(at) = requests.iter().position(|node| node == self.node) {
            requests.swap_remove(at);
        }
    }
}

impl VolumeKeys {
    fn turn<'a>(&'a self, node: &'a str) -> Option<Turn<'a>> {
        let mut requests = self.requests.lock();
        if requests.len() >= REQUESTS_MAX || requests.iter().filter(|one| *one == node).count() >= OF_NODE_MAX
        {
            return None;
        }
        requests.push(node.to_owned());
        Some(Turn { requests: &self.requests, node })
    }

    fn kms(&self, settings: &kms::Settings) -> Result<&Kms, KmsError> {
        if let Some(kms) = self.kms.get() {
            return Ok(kms);
        }
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let opened = Kms::open(settings, &environment)?;
        Ok(self.kms.get_or_init(|| opened))
    }
}

/// Answers the holder of the certificate `peer`, who asks for the key of a volume.
pub async fn answer(operator: Arc<Operator>, peer: Name, volume: u32) -> KeyAnswer {
    match key_for(&operator, &peer, volume).await {
        Ok(key) => {
            tracing::info!(%peer, volume, "sent the key of a volume");
            KeyAnswer::Key(key)
        }
        Err(error) => {
            tracing::warn!(%peer, volume, %error, "cannot send the key of a volume");
            operator.metrics.refused_key();
            KeyAnswer::Refused(error.to_string())
        }
    }
}

async fn key_for(operator: &Operator, peer: &Name, volume: u32) -> Result<Vec<u8>, KeyRequestError> {
    let settings = operator.settings.kms.as_ref().ok_or(KeyRequestError::NoKms)?;
    let _turn = operator.keys.turn(&peer.node).ok_or(KeyRequestError::Busy)?;
    let service = operator.issuer.metadata_client().ok_or(KeyRequestError::Busy)?;
    let records = ClusterRecords { operator, service: &service };
    let keeper = Keeper { kms: operator.keys.kms(settings).map_err(KeeperError::from)?, records: &records };
    let stored = keeper.stored(volume).await?;
    let refused = match service.admin(AdminRequest::Access(AccessRequest::List)).await {
        Ok(AdminAnswer::RefusedNodes { nodes }) => nodes,
        _ => return Err(KeyRequestError::Busy),
    };
    check_access(operator, service.as_ref(), (peer, refused.as_slice()), volume, stored.is_exported).await?;
    Ok(keeper.key(stored).await?.as_bytes().to_vec())
}

/// This does not depend on whether the cluster enforces the same rule for sessions.
async fn check_access(
    operator: &Operator,
    service: &impl VolumeService,
    (peer, refused): (&Name, &[RefusedNode]),
    volume: u32,
    is_exported: bool,
) -> Result<(), KeyRequestError> {
    match peer.role {
        _ if refused.iter().any(|node| node.name == peer.node) => {
            Err(KeyRequestError::Removed(peer.node.clone()))
        }
        Role::Replicator if is_exported => Ok(()),
        Role::Replicator => Err(KeyRequestError::NotExported(volume)),
        _ => Ok(node_access::may_use(operator, service, peer, volume).await.map(drop)?),
    }
}

/// Keeps each volume's key wrapped as its option `kmsKey` says, whether or not it is mounted. Without a KMS, it finds out whether
/// volumes need one. Never returns.
pub async fn keep(operator: &Operator) {
    let _term = operator.keys.health.begin_term();
    loop {
        let began = Instant::now();
        if let Some((_, service)) = operator.running_cluster() {
            let records = ClusterRecords { operator, service: &service };
            let kms = operator.settings.kms.as_ref().map(|settings| operator.keys.kms(settings));
            let swept = match kms {
                Some(Ok(kms)) => Keeper { kms, records: &records }.sweep().await,
                Some(Err(error)) => Err(error.into()),
                // Only the metadata service can fail here.
                None => Sweep::without_kms(&records)
                    .await
                    .map_err(|error| KeeperError::Unavailable(error.to_string())),
            };
            operator.keys.health.note(swept);
        }
        // Many volumes whose keys cannot move must not keep the API server busy.
        tokio::time::sleep(SWEEP_EVERY.max(began.elapsed() * 2)).await;
    }
}
