//! The BackupPlans that StorageClasses ask for.
//!
//! The CSI driver copies the class's parameters into the attributes of the PersistentVolume (PV). While such a PV is bound, it has a
//! BackupPlan of the same name. An existing plan is not edited, so an administrator can change its schedule or pause it.
//!
//! A PV gets no plan while a temporary claim has it, so its first backup is of the complete data, under the real claim's name.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_api::{BackupPlan, BackupPlanSpec, PlannedClaim};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use uuid::Uuid;
use volume_api::{BACKUP_AT, BACKUP_KEEP_AFTER_DELETION, BACKUP_SCHEDULE, BACKUP_TARGET, BACKUP_TIME_ZONE};

use crate::api::{ApiError, delete_observed, get, string_map};
use crate::gateway::samba::is_alias;
use crate::migration::MIGRATION;
use crate::provisioner::references::is_bound;
use crate::{Operator, PROVISIONED_BY, events};

/// The label of the BackupPlans that this module has created, and may delete.
const FROM_CLASS: &str = "holdfast.io/from-storage-class";

/// Volume populators and CDI fill a volume through a claim that has one of these prefixes and the UID of the real claim.
const HELPER_PREFIXES: [&str; 3] = ["prime-", "tmp-pvc-", "tmp-source-pvc-"];

/// The plan that a PV asks for, if any.
pub fn wanted(pv: &PersistentVolume) -> Option<BackupPlanSpec> {
    let spec = pv.spec.as_ref().filter(|_| is_bound(pv) && !is_alias(pv))?;
    let (attributes, claim) = (spec.csi.as_ref()?.volume_attributes.as_ref()?, spec.claim_ref.as_ref()?);
    let days = attributes
        .get(BACKUP_KEEP_AFTER_DELETION)
        .and_then(|text| types::spelling::days(text))
        .filter(|days| *days > 0);
    // The schedule of a class was checked, and release 0.4 wrote its minutes as `m`. One that was written by hand is new input.
    let is_checked = pv.annotations().contains_key(PROVISIONED_BY);
    let schedule = |text: &String| if is_checked { types::Schedule::respelled(text) } else { text.clone() };
    Some(BackupPlanSpec {
        target: attributes.get(BACKUP_TARGET)?.clone(),
        volumes: vec![PlannedClaim { namespace: claim.namespace.clone()?, claim: claim.name.clone()? }],
        schedule: attributes.get(BACKUP_SCHEDULE).map(schedule),
        at: attributes.get(BACKUP_AT).cloned(),
        time_zone: attributes.get(BACKUP_TIME_ZONE).cloned(),
        // A restored volume has the class's text unchecked, which the resource's schema might refuse.
        keep_after_deletion: days.map(|days| format!("{days}d")),
        paused: false,
    })
}

/// Whether a claim serves only a migration, an import or Velero's data mover.
fn is_temporary(claim: &PersistentVolumeClaim) -> bool {
    let (name, labels) = (claim.name_any(), claim.labels());
    let has_owner = |kind: &str| claim.owner_references().iter().any(|owner| owner.kind == kind);
    let is_of_cdi = labels.get("app").is_some_and(|app| app == "containerized-data-importer");
    labels.contains_key(MIGRATION)
        || HELPER_PREFIXES
            .iter()
            .filter_map(|prefix| name.strip_prefix(prefix))
            .any(|uid| Uuid::try_parse(uid).is_ok())
        || is_of_cdi && has_owner("Pod")
        || has_owner("DataUpload")
        || has_owner("DataDownload")
}

/// Tells the claim of a PV that its plan has a problem, because its owner cannot see the plan.
pub async fn warn_claim(operator: &Operator, pv: &PersistentVolume, reason: &str, message: &str) {
    let cause = match reason {
        "ClusterUnavailable" => return,
        // Other messages may describe the bucket.
        "Refused" | "NoTarget" | "NoKey" | "Overdue" => message,
        _ => reason,
    };
    let Some(claim) = pv.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return };
    let message = format!(
        "the claim is not being backed up as its StorageClass promises ({cause}); ask an administrator to check BackupPlan {} \
         in namespace {}",
        pv.name_any(),
        operator.settings.namespace
    );
    events::warn(&operator.client, events::of_claim(claim), "NotBackedUp", message).await;
}

/// Creates the plans that are missing, and deletes those whose PV has lost its claim. `pvs` must be complete.
pub async fn sync(operator: &Operator, pvs: &[Arc<PersistentVolume>], plans: &[Arc<BackupPlan>]) {
    let api = operator.api::<BackupPlan>();
    let mut missing: BTreeMap<String, BackupPlanSpec> =
        pvs.iter().filter_map(|pv| wanted(pv).map(|spec| (pv.name_any(), spec))).collect();
    for plan in plans {
        let is_current =
            missing.remove(&plan.name_any()).is_some_and(|spec| spec.volumes == plan.spec.volumes);
        if !is_current && plan.labels().contains_key(FROM_CLASS) {
            super::noted(operator, delete_observed(&api, plan.as_ref()).await);
        }
    }
    let told = std::mem::take(&mut *operator.limits.unplanned.lock());
    for (name, spec) in missing {
        let PlannedClaim { namespace, claim } = &spec.volumes[0];
        // In case of doubt, the claim is backed up.
        let claim =
            get(&Api::<PersistentVolumeClaim>::namespaced(operator.client.clone(), namespace), claim).await;
        if claim.is_ok_and(|claim| claim.as_ref().is_some_and(is_temporary)) {
            continue;
        }
        let mut plan = BackupPlan::new(&name, spec);
        plan.metadata.labels = Some(string_map([(FROM_CLASS, "true")]));
        let created = match api.create(&PostParams::default(), &plan).await {
            // The cache does not show the plan yet.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            created => created.map(drop).map_err(|why| ApiError::new::<BackupPlan>("create", &name, why)),
        };
        if let Err(error) = &created {
            operator.limits.unplanned.lock().insert(name.clone());
            if !told.contains(&name)
                && let Some(pv) = pvs.iter().find(|pv| pv.name_any() == name)
            {
                warn_claim(operator, pv, "Refused", &error.to_string()).await;
            }
        }
        super::noted(operator, created);
    }
}
