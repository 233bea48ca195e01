//! The shares of the backup plans, and of the series in a target.
//!
//! A claim whose StorageClass promises backups gets a volume only if it can also get a plan. A namespace may hold [`FACTOR`] times as
//! many as are still free. So one that is alone gets nearly all, and each leaves some for the next, without any setting.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::{Api, ResourceExt};
use status::volume_backup::{PLANNED_VOLUMES_MAX, PLANS_MAX, SERIES_MAX, TargetReport};
use volume_api::BACKUP_TARGET;

use super::{full, unknown};
use crate::Operator;
use crate::admin::objects::{own_classes, parameter};
use crate::api::get;
use crate::gateway::samba::is_alias;
use crate::metadata_client::MetadataError;
use crate::static_pv::{ClaimName, pv_name};
use crate::volume_backup::service::BackupService;

/// See the module.
const FACTOR: usize = 8;

/// A namespace may always have this many series, because those of existing plans are maintained even in a full target.
const SERIES_MIN: usize = 1_024;

/// How long a count is used. Admissions are added at once, so only freed plans show late.
const FRESH: Duration = Duration::from_secs(10);

/// The plans that exist or are promised.
#[derive(Default)]
pub struct Shares {
    pub(super) counted: Option<Instant>,
    /// By namespace.
    plans: BTreeMap<String, usize>,
    /// How many more plans of one volume the leader takes.
    free: usize,
    /// The namespaces of the admitted Volumes that have no PersistentVolume yet, by name.
    admitted: BTreeMap<String, String>,
    targets: Vec<TargetReport>,
}

/// Reserves a plan for the Volume `name`, if the StorageClass of its claim asks for one.
pub async fn admit(
    name: &str,
    claim: &ClaimName,
    service: &impl BackupService,
    operator: &Operator,
) -> Result<(), MetadataError> {
    let Some(target) = target_of(claim, operator).await? else { return Ok(()) };
    let mut shares = operator.limits.backups.lock().await;
    if shares.counted.is_none_or(|at| at.elapsed() >= FRESH) {
        shares.count(service, operator).await?;
    }
    shares.reserve(name, &claim.namespace, &target)
}

/// The backup target of a claim's StorageClass.
async fn target_of(claim: &ClaimName, operator: &Operator) -> Result<Option<String>, MetadataError> {
    let has_no_targets = operator
        .installation
        .borrow()
        .as_ref()
        .is_some_and(|known| known.cluster.spec.backup_targets.is_empty());
    if has_no_targets {
        return Ok(None);
    }
    let claims = Api::<PersistentVolumeClaim>::namespaced(operator.client.clone(), &claim.namespace);
    let found = get(&claims, &claim.name).await.map_err(unknown)?;
    let Some(name) = found.and_then(|claim| claim.spec?.storage_class_name) else { return Ok(None) };
    let classes = own_classes(operator).await.map_err(|error| unknown(error.why))?;
    let class = classes.iter().find(|class| class.name_any() == name);
    Ok(class.and_then(|class| parameter(class, BACKUP_TARGET)).map(|target| target.trim().to_owned()))
}

/// Whether a PersistentVolume has a plan or can still get one, even if its claim is temporary for now.
fn is_promised(pv: &PersistentVolume) -> bool {
    let attributes = pv.spec.as_ref().and_then(|spec| spec.csi.as_ref()?.volume_attributes.as_ref());
    let phase = pv.status.as_ref().and_then(|status| status.phase.as_deref());
    attributes.is_some_and(|all| all.contains_key(BACKUP_TARGET))
        && !is_alias(pv)
        && !matches!(phase, Some("Released" | "Failed"))
}

impl Shares {
    async fn count(
        &mut self,
        service: &impl BackupService,
        operator: &Operator,
    ) -> Result<(), MetadataError> {
        let report = service.report_backups().await?;
        let volumes = operator.caches.volumes.all().await.map_err(unknown)?;
        let pvs = operator.caches.persistent_volumes.all().await.map_err(unknown)?;
        let volumes: BTreeSet<String> = volumes.iter().map(|volume| volume.name_any()).collect();
        let pv_names: BTreeSet<String> = pvs.iter().map(|pv| pv.name_any()).collect();
        self.admitted.retain(|name, _| {
            volumes.contains(name) && !pv_names.contains(name) && !pv_names.contains(&pv_name(name))
        });
        self.plans.clear();
        for namespace in self.admitted.values() {
            *self.plans.entry(namespace.clone()).or_default() += 1;
        }
        // The plan of a class has the name of its PersistentVolume, and may outlive the claim by an hour.
        let planned: BTreeSet<&str> = report.plans.iter().map(|plan| plan.spec.name.as_str()).collect();
        let mut promised = self.admitted.len();
        for pv in &pvs {
            let has_plan = planned.contains(pv.name_any().as_str());
            let namespace = pv.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.namespace.clone());
            if let Some(namespace) = namespace.filter(|_| has_plan || is_promised(pv)) {
                *self.plans.entry(namespace).or_default() += 1;
                promised += usize::from(!has_plan);
            }
        }
        let planned_volumes: usize = report.plans.iter().map(|plan| plan.spec.volumes.len()).sum();
        let free =
            PLANS_MAX.saturating_sub(planned.len()).min(PLANNED_VOLUMES_MAX.saturating_sub(planned_volumes));
        self.free = free.saturating_sub(promised);
        self.targets = report.targets;
        self.counted = Some(Instant::now());
        Ok(())
    }

    fn reserve(&mut self, name: &str, namespace: &str, target: &str) -> Result<(), MetadataError> {
        if self.admitted.contains_key(name) {
            return Ok(());
        }
        let (own, free) = (self.plans.get(namespace).copied().unwrap_or(0), self.free);
        if own >= FACTOR * free {
            let rest = match free {
                0 => "the cluster has room for no more".to_owned(),
                _ => format!("the remaining {free} are kept for other namespaces"),
            };
            return Err(full(format!(
                "this claim could not be backed up: namespace {namespace} has {own} backup plans, and {rest}; delete claims that \
                 have backups, or use a StorageClass without backups"
            )));
        }
        if let Some(report) = self.targets.iter().find(|one| one.spec.name == target) {
            let own = report.series_by_namespace.iter().find(|one| one.namespace == namespace);
            let own = own.map_or(0, |own| own.series as usize);
            if own >= SERIES_MIN.max(FACTOR * SERIES_MAX.saturating_sub(report.series as usize)) {
                return Err(full(format!(
                    "this claim could not be backed up: target {target} has the backups of {own} present and deleted claims of \
                     namespace {namespace}, which is its share; ask an administrator to delete old backups, or use a StorageClass \
                     without backups"
                )));
            }
        }
        self.admitted.insert(name.to_owned(), namespace.to_owned());
        *self.plans.entry(namespace.to_owned()).or_default() += 1;
        self.free -= 1;
        Ok(())
    }
}
