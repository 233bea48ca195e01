//! Stops the volumes of a namespace from growing while it has reached its quota of inodes.
//!
//! Each gets a *cap*: an inode quota on its root, a little above what it has. Clones, backups and the trash carry that quota to
//! volumes of which the operator has no record. So a cap is recognized by its last digits, and is lifted wherever it is not needed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use admin_api::{Call, parse, routes};
use futures_util::{StreamExt as _, stream};
use status::quota::{Page, QuotaRequest, What};
use status::volume::VolumeReport;
use types::Ino;

use super::usage::{self, INODES, Listings};
use crate::metadata_client::{MetadataClient, MetadataError, VolumeService};
use crate::volume::health::claims_by_handle;
use crate::{Operator, events, handle};

/// The pause between two rounds, and between two looks for leftover caps while no namespace has a quota.
const INTERVAL: Duration = Duration::from_secs(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// A cap is a multiple of `STEP`, plus `MARK`.
const STEP: u64 = 1_000;
const MARK: u64 = 613;

/// How many volumes are changed at once. One whose node does not respond takes long.
const CONCURRENCY: usize = 16;

/// The quota requests, as a trait so that tests can answer them.
pub trait Quotas {
    /// Sends a request, and returns the inode quota that the volume's root has after it.
    async fn root_quota(&self, volume: &str, what: What) -> Result<Option<u64>, MetadataError>;
}

impl Quotas for MetadataClient {
    async fn root_quota(&self, volume: &str, what: What) -> Result<Option<u64>, MetadataError> {
        let call = Call::post(routes::QUOTA, &QuotaRequest { volume: volume.to_owned(), what });
        let page = async { parse::<Page>(self.forward(call).await?).await };
        let page = page.await.map_err(|error| MetadataError::unavailable(error.why))?;
        match page.refused {
            Some(errno) => Err(MetadataError::unavailable(format!("it refused the quota with {errno}"))),
            None => Ok(page.quotas.first().and_then(|root| root.limit_inodes)),
        }
    }
}

/// Why a namespace can create no more inodes, and what to do.
pub fn describe(namespace: &str, used: u64, limit: u64) -> String {
    format!(
        "namespace {namespace} has {used} inodes, including those of deleted claims in the trash, and its ResourceQuota allows \
         {limit} ({INODES}); delete files, or ask an administrator to raise the quota or to purge the trash"
    )
}

/// Sets and lifts the caps, and keeps the cache of the quotas in sync. Never returns.
pub async fn follow(operator: &Operator) {
    let rounds = async {
        let mut idle_since: Option<Instant> = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Some(service) = operator.issuer.metadata_client() else { continue };
            let Ok(limits) = usage::limits(INODES, operator).await else { continue };
            if limits.is_empty() && idle_since.is_some_and(|since| since.elapsed() < IDLE_INTERVAL) {
                continue;
            }
            let done = round(&limits, service.as_ref(), operator).await;
            if let Err(error) = &done {
                tracing::debug!(%error, "cannot enforce the inode quotas of namespaces; will retry");
            }
            idle_since = (limits.is_empty() && done.is_ok()).then(Instant::now);
        }
    };
    tokio::join!(rounds, operator.caches.quotas.keep());
}

/// The quota that a volume should get instead of the one that it has: a cap, or `u64::MAX` for none.
fn change(volume: &VolumeReport, is_full: bool) -> Option<u64> {
    let (is_capped, cap) = (volume.limit_inodes % STEP == MARK, (volume.inodes / STEP + 1) * STEP + MARK);
    match (is_full, is_capped) {
        _ if volume.block || volume.read_only => None,
        (true, false) => (cap < volume.limit_inodes).then_some(cap),
        (false, true) => Some(u64::MAX),
        _ => None,
    }
}

/// Sets the inode quota of a volume. Returns false if it has one that is not a cap, which an administrator has chosen.
async fn set(volume: &str, inodes: u64, service: &impl Quotas) -> Result<bool, MetadataError> {
    let is_due = match service.root_quota(volume, What::List).await? {
        Some(quota) => inodes == u64::MAX && quota % STEP == MARK,
        None => inodes != u64::MAX,
    };
    if is_due {
        service.root_quota(volume, What::Set { dir: Ino::ROOT.0, bytes: None, inodes: Some(inodes) }).await?;
    }
    Ok(is_due)
}

/// Makes all changes that are due, and tells the claims. Returns the last error.
pub(super) async fn round(
    limits: &BTreeMap<String, u64>,
    service: &(impl Listings + Quotas + VolumeService),
    operator: &Operator,
) -> Result<(), MetadataError> {
    let usage = operator.limits.usage.get(service, operator).await?;
    let excess = |namespace: &String| {
        let (used, limit) = (usage.of(namespace, INODES), *limits.get(namespace)?);
        (used >= limit).then(|| describe(namespace, used, limit))
    };
    let mut due = Vec::new();
    for (namespace, volume) in &usage.volumes {
        let why = namespace.as_ref().and_then(excess);
        due.extend(change(volume, why.is_some()).map(|inodes| (volume, inodes, why)));
    }
    let pvs = match due.is_empty() {
        true => Vec::new(),
        false => operator.caches.persistent_volumes.all().await.map_err(super::unknown)?,
    };
    let claims = claims_by_handle(&pvs);
    let changes = due.into_iter().map(|(volume, inodes, why)| async move {
        (volume, inodes, why, set(&volume.name, inodes, service).await)
    });
    let (mut changes, mut result) = (stream::iter(changes).buffer_unordered(CONCURRENCY), Ok(()));
    while let Some((volume, inodes, why, changed)) = changes.next().await {
        match changed {
            Ok(true) => {}
            Ok(false) => continue,
            Err(error) => {
                tracing::warn!(volume = volume.name, %error, "cannot apply the inode quota of a namespace; will retry");
                result = Err(error);
                continue;
            }
        }
        let handle = handle::format(&service.cluster_id(), volume.id, None);
        for claim in claims.get(handle.as_str()).into_iter().flatten() {
            let (client, claim) = (&operator.client, events::of_claim(claim));
            match &why {
                Some(why) => {
                    let message = format!("the volume is limited to {inodes} inodes, because {why}");
                    events::warn(client, claim, "InodeQuotaReached", message).await;
                }
                None => {
                    let message =
                        "the namespace is within its inode quota, so the volume can have more files";
                    events::inform(client, claim, "InodeQuotaLifted", message.to_owned()).await;
                }
            }
        }
    }
    result
}
