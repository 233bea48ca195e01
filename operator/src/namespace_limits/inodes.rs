//! Stops the volumes of a namespace from growing while it has reached its quota of inodes.
//!
//! Each gets a *cap*: an inode quota on its root, a little above what it has. Clones, backups and the trash carry that quota to
//! volumes of which the operator has no record. So its mark is in the volume too, and a cap is lifted wherever it is not needed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use admin_api::{Call, parse, routes};
use futures_util::{StreamExt as _, stream};
use status::quota::{Page, QuotaRequest, What};
use status::volume::VolumeReport;

use super::usage::{self, INODES, Listings};
use crate::metadata_client::{MetadataClient, MetadataError, VolumeService};
use crate::volume::health::claims_by_handle;
use crate::{Operator, events, handle};

/// The pause between two rounds, and between two looks for leftover caps while no namespace has a quota.
const INTERVAL: Duration = Duration::from_secs(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// A cap is a multiple of this, so volumes with other limits need not be asked for the mark.
const STEP: u64 = 1_000;

/// How many volumes are changed at once. One whose node does not respond takes long.
const CONCURRENCY: usize = 16;

/// The inode limits that were found to be no caps, by volume ID, so that each is asked about once.
pub type Uncapped = parking_lot::Mutex<BTreeMap<u32, u64>>;

/// The inode quota of a volume's root.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Root {
    /// It has none.
    Unlimited,
    /// An operator has set it.
    Capped,
    /// An administrator has set it.
    Chosen,
}

/// The quota requests, as a trait so that tests can answer them.
pub trait Quotas {
    /// Sends a request, and returns the inode quota that the volume's root has after it.
    async fn root_quota(&self, volume: &str, what: What) -> Result<Root, MetadataError>;
}

impl Quotas for MetadataClient {
    async fn root_quota(&self, volume: &str, what: What) -> Result<Root, MetadataError> {
        let call = Call::post(routes::QUOTA, &QuotaRequest { volume: volume.to_owned(), what });
        let page = async { parse::<Page>(self.forward(call).await?).await };
        let page = page.await.map_err(|error| MetadataError::unavailable(error.why))?;
        match page.refused {
            Some(errno) => Err(MetadataError::unavailable(format!("it refused the quota with {errno}"))),
            None if page.is_capped => Ok(Root::Capped),
            None if page.quotas.first().is_some_and(|root| root.limit_inodes.is_some()) => Ok(Root::Chosen),
            None => Ok(Root::Unlimited),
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

/// The cap that a volume may need, or `Some(None)` if it may have one to lift.
fn change(volume: &VolumeReport, is_full: bool) -> Option<Option<u64>> {
    let cap = (volume.inodes / STEP + 2) * STEP;
    match is_full {
        _ if volume.block || volume.read_only => None,
        true => (cap < volume.limit_inodes).then_some(Some(cap)),
        false => volume.limit_inodes.is_multiple_of(STEP).then_some(None),
    }
}

/// Sets or lifts a cap. Returns false if there is nothing to do, as with a quota that an administrator has chosen.
async fn set(
    volume: &VolumeReport,
    cap: Option<u64>,
    service: &impl Quotas,
    known: &Uncapped,
) -> Result<bool, MetadataError> {
    if cap.is_none() && known.lock().get(&volume.id) == Some(&volume.limit_inodes) {
        return Ok(false);
    }
    let is_due = match (service.root_quota(&volume.name, What::List).await?, cap) {
        (Root::Unlimited, Some(_)) | (Root::Capped, None) => true,
        (Root::Unlimited | Root::Chosen, None) => {
            known.lock().insert(volume.id, volume.limit_inodes);
            false
        }
        (Root::Chosen | Root::Capped, Some(_)) => false,
    };
    if is_due {
        known.lock().remove(&volume.id);
        service.root_quota(&volume.name, What::Cap { inodes: cap }).await?;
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
    let present: BTreeSet<u32> = usage.volumes.iter().map(|(_, volume)| volume.id).collect();
    operator.limits.uncapped.lock().retain(|id, _| present.contains(id));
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
        (volume, inodes, why, set(volume, inodes, service, &operator.limits.uncapped).await)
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
            match inodes.zip(why.as_ref()) {
                Some((inodes, why)) => {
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
