//! The volume populator: restores the claims whose `dataSourceRef` names a `BackupSource`. csi-provisioner ignores such claims.
//!
//! For each one, it checks that the namespace may read the backups, chooses one ([`choice`]), and creates a Volume with
//! `spec.restoreFrom` ([`objects`]). The Volume's controller does the rest, and creates the PersistentVolume last. The Volume is named
//! after the claim's UID and is the only state, so the choice survives a restart.

mod choice;
mod marks;
mod objects;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use k8s_api::{BackupSource, Cluster, GROUP, Volume};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::PostParams;
use kube::{Api, Resource as _, ResourceExt};
use status::text::time;
use tokio::sync::Semaphore;

use self::choice::Wanted;
pub use self::marks::mark_handed_over;
pub use self::objects::secret;
use self::progress::Progress;
use crate::admin::objects::{attributes, own_classes};
use crate::api::{ApiError, get};
use crate::cache::Cache;
use crate::provisioner::references::claim_of;
use crate::static_pv::{ClaimName, pv_name};
use crate::volume::restore::is_unbound;
use crate::volume_backup::service::BackupService;
use crate::volume_backup::targets;
use crate::workload::Obstacle;
use crate::{Operator, events, restore};

/// The annotation in which the scheduler names the node of a claim's first pod.
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The label of the Volumes that this module has created. Its value is the UID of their claim.
const CLAIM_UID: &str = "holdfast.io/claim-uid";

/// How often the caches are compared. This needs no request.
const TICK: Duration = Duration::from_secs(2);

/// The most claims whose backups are looked up at once. The leader has a limited number of operations for all callers.
const SEARCHES_MAX: usize = 8;

/// The reason of all warnings. It is that of csi-provisioner, which `holdfast doctor` and other tools look for.
const FAILED: &str = "ProvisioningFailed";

/// The reason of the events about progress.
const PROGRESS: &str = "Provisioning";

/// The name of the BackupSource that a claim refers to.
pub fn source_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source = claim.spec.as_ref()?.data_source_ref.as_ref()?;
    (source.api_group.as_deref() == Some(GROUP) && source.kind == BackupSource::kind(&()))
        .then_some(source.name.as_str())
}

/// Whether a claim waits for the populator.
pub fn is_waiting(claim: &PersistentVolumeClaim) -> bool {
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    source_name(claim).is_some()
        && volume.is_none_or(str::is_empty)
        && claim.metadata.deletion_timestamp.is_none()
}

/// Whether the populator has created this Volume.
pub fn is_populated(volume: &Volume) -> bool {
    volume.labels().contains_key(CLAIM_UID)
}

/// Whether the populator has created the Volume for this very claim, and the claim still waits.
pub fn waits_for(claim: &PersistentVolumeClaim, volume: &Volume) -> bool {
    is_waiting(claim) && is_populated(volume) && volume.labels().get(CLAIM_UID) == claim.metadata.uid.as_ref()
}

/// What the tasks of all claims share.
struct Populator<'a> {
    operator: &'a Operator,
    searches: Semaphore,
}

/// The objects that concern one claim.
struct Seen {
    claim: Arc<PersistentVolumeClaim>,
    source: Option<Arc<BackupSource>>,
    volume: Option<Arc<Volume>>,
    cluster: Cluster,
}

/// Runs a task for each waiting claim, so that a slow search delays no other step. Never returns.
pub async fn run(operator: &Operator, claims: &Cache<PersistentVolumeClaim>, sources: &Cache<BackupSource>) {
    let populator = Populator::new(operator);
    let follow_claims = async {
        let (mut followed, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
        let mut ticks = tokio::time::interval(TICK);
        loop {
            // Neither arm loses anything if it is dropped: the tasks stay in their set.
            tokio::select! {
                Some(uid) = tasks.next() => {
                    followed.remove(&uid);
                }
                _ = ticks.tick() => {
                    for claim in claims.matching(is_waiting).unwrap_or_default() {
                        if followed.insert(claim.uid()) {
                            tasks.push(populator.follow(claim, claims, sources));
                        }
                    }
                }
            }
        }
    };
    let clean_up = async {
        loop {
            tokio::time::sleep(TICK).await;
            for volume in operator.caches.volumes.matching(is_unclaimed).unwrap_or_default() {
                let cached =
                    claim_name(&volume).and_then(|name| claims.get(Some(&name.namespace), &name.name));
                if cached.is_some_and(|claim| claim.is_none_or(|claim| !waits_for(&claim, &volume))) {
                    populator.noted(populator.erase_abandoned(&volume).await);
                }
            }
        }
    };
    tokio::join!(follow_claims, clean_up);
}

/// Whether a Volume is the populator's, and no pod can have used it.
fn is_unclaimed(volume: &Volume) -> bool {
    is_populated(volume)
        && marks::is_unused(volume)
        && !volume.spec.erase
        && (volume.number().is_none() || volume.status.as_ref().is_some_and(is_unbound))
}

/// Whether an administrator has prepared this PersistentVolume for the claim, as with a volume from the trash.
fn is_reserved_for(pv: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let holder = pv.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    holder.is_some_and(|holder| holder.uid.is_none())
        && claim_of(pv) == Some(format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any()))
}

fn claim_name(volume: &Volume) -> Option<ClaimName> {
    volume.spec.claim.as_ref()?.parse().ok()
}

impl<'a> Populator<'a> {
    fn new(operator: &'a Operator) -> Populator<'a> {
        Populator { operator, searches: Semaphore::new(SEARCHES_MAX) }
    }

    /// Takes the steps for one claim while it waits and the caches are in sync. Returns its UID.
    async fn follow(
        &self,
        first: Arc<PersistentVolumeClaim>,
        claims: &Cache<PersistentVolumeClaim>,
        sources: &Cache<BackupSource>,
    ) -> Option<String> {
        let (namespace, own) =
            (first.metadata.namespace.as_deref(), Some(self.operator.settings.namespace.as_str()));
        let see = || {
            let claim = claims.get(namespace, &first.name_any())??;
            let source = sources.get(namespace, source_name(&claim)?)?;
            let volume = self.operator.caches.volumes.get(own, &objects::volume_name(&claim))?;
            let (installation, service) = self.operator.running_cluster()?;
            (claim.uid() == first.uid() && is_waiting(&claim))
                .then_some((Seen { claim, source, volume, cluster: installation.cluster }, service))
        };
        let mut progress = Progress::new();
        while let Some((seen, service)) = see() {
            self.step(service.as_ref(), &seen, &mut progress).await;
            tokio::time::sleep(TICK).await;
        }
        first.uid()
    }

    async fn step(&self, service: &impl BackupService, seen: &Seen, progress: &mut Progress) {
        let (is_edited, now) = (progress.notice_edits(seen), Instant::now());
        if let Some(volume) = seen.volume.as_deref() {
            self.noted(marks::mark_awaited(&self.operator.api(), volume).await);
        }
        let event = match seen.volume.as_deref() {
            None if progress.next_attempt.is_some_and(|due| now < due) => None,
            None => {
                let begun = self.begin(service, seen).await;
                progress.next_attempt = Some(Instant::now() + progress.attempts.next_pause());
                begun.unwrap_or_else(|obstacle| Some((FAILED, obstacle.message)))
            }
            Some(volume) if volume.spec.erase || volume.number().is_some() => None,
            Some(volume) => match restore::failure(volume) {
                None => volume.status.as_ref().and_then(|status| Some((PROGRESS, status.message.clone()?))),
                Some(why) => {
                    let due = *progress
                        .next_repetition
                        .get_or_insert_with(|| now + progress.repetitions.next_pause());
                    if is_edited || now >= due {
                        progress.next_repetition = None;
                        self.noted(restore::request_erasure(&self.operator.api(), volume).await);
                    }
                    let on_node =
                        volume.spec.is_strict().then_some("; for another node, delete the claim and its pod");
                    Some((FAILED, format!("{why}; will try again{}", on_node.unwrap_or_default())))
                }
            },
        };
        let Some((reason, message)) = event.filter(|(reason, message)| progress.is_news(reason, message))
        else {
            return;
        };
        progress.told = Some((message.clone(), Instant::now()));
        let (client, claim) = (&self.operator.client, seen.claim.object_ref(&()));
        match reason {
            FAILED => events::warn(client, claim, reason, message).await,
            _ => events::inform(client, claim, reason, message).await,
        }
    }

    /// Creates the claim's Volume. Returns the reason and the message of an event, or `None` while the claim waits for its first pod.
    async fn begin(
        &self,
        service: &impl BackupService,
        Seen { claim, source, cluster, .. }: &Seen,
    ) -> Result<Option<(&'static str, String)>, Obstacle> {
        let (mut wanted, is_granted) = allowed(claim, source.as_deref(), cluster)?;
        if !is_granted {
            let name = claim.namespace().unwrap_or_default();
            let own = self.operator.caches.namespaces.read(&name).await.map_err(unavailable)?;
            wanted.only_of =
                Some(own.ok_or_else(|| unavailable(format!("namespace {name} does not exist")))?.metadata);
        }
        let pvs = self.operator.caches.persistent_volumes.matching(|pv| is_reserved_for(pv, claim));
        if let Some(pv) = pvs.unwrap_or_default().first() {
            let message = format!(
                "PersistentVolume {} is reserved for the claim, so no backup is restored; if they are not bound soon, give \
                 them the same size, modes and classes, or delete that PersistentVolume",
                pv.name_any()
            );
            return Err(Obstacle::new("Reserved", message));
        }
        let spec = claim.spec.clone().unwrap_or_default();
        let name = spec.storage_class_name.unwrap_or_default();
        let classes = own_classes(self.operator).await.map_err(|error| unavailable(error.why))?;
        let class = classes.iter().find(|class| class.name_any() == name).ok_or_else(|| {
            Obstacle::new(
                "NoClass",
                format!("Holdfast has no StorageClass {name:?}; create it, or give the claim another"),
            )
        })?;
        if class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
            && !claim.annotations().contains_key(SELECTED_NODE)
        {
            return Ok(None);
        }
        let parameters = match spec.volume_attributes_class_name.filter(|name| !name.is_empty()) {
            Some(name) => {
                attributes(&self.operator.client, &name).await.map_err(|error| unavailable(error.why))?
            }
            None => Default::default(),
        };
        let list = {
            let _turn = self.searches.acquire().await;
            self.require_target(service, cluster, &wanted.spec.target).await?;
            wanted.list(service).await?
        };
        let chosen = wanted.choose(&list)?;
        let volume = objects::volume(
            claim,
            class,
            &parameters,
            wanted.spec,
            chosen.as_ref().map(|chosen| chosen.saved),
        )
        .map_err(|error| Obstacle::new("Invalid", error))?;
        match self.operator.api::<Volume>().create(&PostParams::default(), &volume).await {
            Ok(created) => self.noted(marks::mark_awaited(&self.operator.api(), &created).await),
            // The cache does not show it yet.
            Err(kube::Error::Api(status)) if status.code == 409 => return Ok(None),
            Err(why) => return Err(unavailable(ApiError::new::<Volume>("create", &volume.name_any(), why))),
        }
        let title = wanted.title();
        Ok(Some(match chosen {
            Some(choice::Chosen { saved, note }) => {
                let (id, taken) = (&saved.backup.id, time(saved.backup.taken));
                ("Restoring", format!("restoring backup {id} of claim {title}, taken {taken}{note}"))
            }
            None => (
                "NoBackup",
                format!("claim {title} has no backup; creating an empty volume, as emptyIfMissing asks"),
            ),
        }))
    }

    /// Fails unless the leader would search the bucket that the Cluster names now. One commit may change it and add the claim.
    async fn require_target(
        &self,
        service: &impl BackupService,
        cached: &Cluster,
        name: &str,
    ) -> Result<(), Obstacle> {
        let current = get(&self.operator.api::<Cluster>(), &cached.name_any()).await.map_err(unavailable)?;
        let report = service.report_backups().await.map_err(unavailable)?;
        let known = report.targets.iter().find(|known| known.spec.name == name).map(|known| &known.spec);
        let compared =
            targets::require_in_effect(self.operator, current.as_ref().unwrap_or(cached), name, known);
        compared.map(drop).map_err(|Obstacle { reason, message }| Obstacle {
            reason,
            message: format!("cannot list the backups in target {name}: {message}"),
        })
    }

    /// Erases a Volume whose claim has gone before it got the data. The caches may lag, so this reads everything again.
    async fn erase_abandoned(&self, volume: &Volume) -> Result<(), ApiError> {
        let (client, Some(name)) = (&self.operator.client, claim_name(volume)) else { return Ok(()) };
        let claim =
            get(&Api::<PersistentVolumeClaim>::namespaced(client.clone(), &name.namespace), &name.name)
                .await?;
        if claim.is_some_and(|claim| waits_for(&claim, volume))
            || get(&Api::<PersistentVolume>::all(client.clone()), &pv_name(&volume.name_any()))
                .await?
                .is_some()
        {
            return Ok(());
        }
        restore::request_erasure(&self.operator.api(), volume).await
    }

    fn noted(&self, result: Result<(), ApiError>) {
        if let Err(error) = result {
            self.operator.metrics.failed();
            tracing::warn!(%error, "cannot update the Volume of an unfinished restore; will retry");
        }
    }
}

fn unavailable(why: impl ToString) -> Obstacle {
    Obstacle::new("Unavailable", why)
}

/// What a claim asks for, if its namespace may have that, and whether a grant allows it. The answer does not depend on which backups
/// exist.
fn allowed<'a>(
    claim: &'a PersistentVolumeClaim,
    source: Option<&'a BackupSource>,
    cluster: &Cluster,
) -> Result<(Wanted<'a>, bool), Obstacle> {
    let own = claim.metadata.namespace.as_deref().unwrap_or_default();
    let elsewhere = claim.spec.as_ref().and_then(|spec| spec.data_source_ref.as_ref()?.namespace.as_deref());
    let spec =
        source.filter(|_| elsewhere.is_none_or(|namespace| namespace == own)).map(|source| &source.spec);
    let spec = spec.ok_or_else(|| {
        let name = source_name(claim).unwrap_or_default();
        Obstacle::new(
            "NoSource",
            format!("BackupSource {name} must be in the claim's namespace, {own}; create it there"),
        )
    })?;
    targets::require(cluster, &spec.target)?;
    let (namespace, target) = (spec.namespace.as_deref().unwrap_or(own), &spec.target);
    let settings = cluster.spec.backup_targets.iter().find(|one| one.name == *target);
    let is_granted = settings.is_some_and(|one| one.grants(namespace, own));
    // A read-only target usually has the backups of another cluster.
    let may_be_own = namespace == own && settings.is_some_and(|one| !one.read_only);
    if !is_granted && !may_be_own {
        let message = format!(
            "namespace {own} may not restore the backups of namespace {namespace} in target {target}; an administrator can allow \
             that with {{from: {namespace}, to: {own}}} in the target's restoreGrants"
        );
        return Err(Obstacle::new("NotGranted", message));
    }
    let name = spec.claim.as_deref().or(claim.metadata.name.as_deref()).unwrap_or_default();
    Ok((Wanted::new(spec, namespace, name)?, is_granted))
}
