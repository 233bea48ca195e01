//! Finds the volumes of a plan's claims, checks their consent, and decides what a backup saves of a claim.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use backup_format::order::MIGRATED_FROM;
use k8s_api::{BackupPlan, Cluster, PlannedClaim};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use status::volume_backup::SavedClaim;

use super::class_plans;
use crate::metadata_client::{MetadataClient, VolumeService as _};
use crate::workload::{Obstacle, SyncError};
use crate::{Operator, claim, static_pv};

/// The most bytes of labels and annotations that are saved of one claim, and of all claims of a plan. Tenants choose them, and
/// the leader limits the size of a plan.
const CLAIM_TEXT_MAX: usize = 1536;
const PLAN_TEXT_MAX: usize = 16 << 10;

/// The reason of a class's plan while its PersistentVolume is bound, but its claim is not yet. It needs no warning.
pub(super) const CLAIM_PENDING: &str = "ClaimPending";

/// The annotation of a saved claim with the UID of its namespace. It is never taken from the claim, whose owner could forge it.
pub const NAMESPACE_UID: &str = "holdfast.io/namespace-uid";

/// A volume's name, and its claim.
pub(super) type Member = (String, SavedClaim);

/// Whether a label belongs to a restored claim. Holdfast's own labels give consent, which a backup must not give for a new owner.
pub fn is_saved_label(key: &str) -> bool {
    !key.split_once('/')
        .is_some_and(|(domain, _)| domain == "holdfast.io" || domain.ends_with(".holdfast.io"))
}

/// Whether an annotation belongs to a restored claim. Helm needs these to adopt it. Others instruct controllers, which might
/// bind the claim elsewhere or overwrite its data.
pub fn is_saved_annotation(key: &str) -> bool {
    matches!(key, "meta.helm.sh/release-name" | "meta.helm.sh/release-namespace")
}

/// Whether a backup has an annotation. It has one more than a restored claim, to tell a migration from a second cluster.
pub fn is_backed_up_annotation(key: &str) -> bool {
    is_saved_annotation(key) || key == MIGRATED_FROM
}

/// The claims and volumes of one round.
#[derive(Default)]
pub(super) struct Inventory {
    pub cluster_id: String,
    /// By namespace and name.
    pub claims: HashMap<(String, String), Arc<PersistentVolumeClaim>>,
    /// The UIDs of the namespaces, by name.
    pub namespaces: HashMap<String, String>,
    /// By name.
    pub pvs: HashMap<String, Arc<PersistentVolume>>,
    /// The names of the volumes, by ID.
    pub names: HashMap<u32, String>,
    /// The IDs of the encrypted volumes, if the replicator has no keys.
    pub unreadable: HashSet<i64>,
}

impl Inventory {
    /// Adds what the metadata service and the Volume resources know.
    pub async fn read(
        operator: &Operator,
        cluster: &Cluster,
        service: &MetadataClient,
        claims: Vec<Arc<PersistentVolumeClaim>>,
        pvs: Vec<Arc<PersistentVolume>>,
    ) -> Result<Inventory, SyncError> {
        let has_keys = cluster.spec.replicator.as_ref().is_some_and(|settings| settings.key_secret.is_some());
        let resources = if has_keys { Vec::new() } else { operator.caches.volumes.all().await? };
        let encrypted = resources.iter().filter(|volume| static_pv::needs_secret(volume));
        let namespaces = operator.caches.namespaces.all().await?;
        Ok(Inventory {
            namespaces: namespaces.iter().filter_map(|one| Some((one.name_any(), one.uid()?))).collect(),
            cluster_id: service.cluster_id(),
            claims: claims
                .into_iter()
                .map(|one| ((one.namespace().unwrap_or_default(), one.name_any()), one))
                .collect(),
            pvs: pvs.into_iter().map(|pv| (pv.name_any(), pv)).collect(),
            names: service.volumes().await?.into_iter().map(|volume| (volume.id, volume.name)).collect(),
            unreadable: encrypted.filter_map(|volume| volume.number()).collect(),
        })
    }

    /// The volumes of a plan that can be backed up, and why others are omitted. No claim holds up the others, so this fails only
    /// if none is left, with the first obstacle.
    pub fn members(&self, plan: &BackupPlan) -> Result<(Vec<Member>, Option<Obstacle>), Obstacle> {
        let (name, all) = (plan.name_any(), plan.spec.volumes.len());
        let text_max = CLAIM_TEXT_MAX.min(PLAN_TEXT_MAX / all.max(1));
        let (mut members, mut first) = (Vec::new(), None);
        for planned in &plan.spec.volumes {
            match self.member(&name, planned, text_max) {
                Ok(member) => members.push(member),
                Err(obstacle) => first = first.or(Some(obstacle)),
            }
        }
        match first {
            None => Ok((members, None)),
            Some(first) if members.is_empty() => Err(first),
            Some(Obstacle { reason, message }) => {
                let message = format!("the backups omit {} of {all} claims: {message}", all - members.len());
                Ok((members, Some(Obstacle::new(reason, message))))
            }
        }
    }

    fn member(&self, plan: &str, planned: &PlannedClaim, text_max: usize) -> Result<Member, Obstacle> {
        let PlannedClaim { namespace, claim: name } = planned;
        let (found, title) =
            (self.claims.get(&(namespace.clone(), name.clone())).map(Arc::as_ref), (&**namespace, &**name));
        // Choosing a StorageClass with a backup target is consent to the one plan that is named after the PersistentVolume.
        let class_pv = self.pvs.get(plan).filter(|pv| class_plans::wanted(pv).is_some());
        let has_class_plan =
            |found: &&PersistentVolumeClaim| class_pv.is_some() && claim::volume_name(found) == Some(plan);
        // Kubernetes marks a PersistentVolume as bound before its claim. After a restore, that takes seconds.
        let reference = class_pv.and_then(|pv| pv.spec.as_ref()?.claim_ref.as_ref());
        if let Some((found, reference)) = found.zip(reference)
            && reference.uid == found.uid()
            && claim::volume_name(found).is_none()
        {
            let message = format!("waiting for Kubernetes to bind claim {namespace}/{name}");
            return Err(Obstacle::new(CLAIM_PENDING, message));
        }
        let found = match found.filter(has_class_plan) {
            Some(found) => found,
            None => claim::consenting(found, title, &format!("backup.holdfast.io/{plan}"))?,
        };
        let pv = claim::volume_name(found).and_then(|name| self.pvs.get(name)).map(Arc::as_ref);
        // The cache has only Holdfast's PersistentVolumes.
        if pv.is_none() {
            return Err(claim::unusable(title, "is not bound to a Holdfast volume"));
        }
        let id = claim::volume_id(found, title, pv, &self.cluster_id)?;
        let volume = self.names.get(&id).ok_or_else(|| claim::unusable(title, claim::VOLUME_DELETED))?;
        if self.unreadable.contains(&i64::from(id)) {
            let message = format!(
                "claim {namespace}/{name} is encrypted; set the chart value cluster.replicator.keySecret to the Secret with its key"
            );
            return Err(Obstacle::new("NoKey", message));
        }
        let mut saved = saved(found, text_max);
        saved
            .annotations
            .extend(self.namespaces.get(namespace).map(|uid| (NAMESPACE_UID.to_owned(), uid.clone())));
        Ok((volume.clone(), saved))
    }
}

/// Leaves out the labels and annotations that do not fit into `room` bytes.
fn saved(claim: &PersistentVolumeClaim, mut room: usize) -> SavedClaim {
    let mut keep = |all: &BTreeMap<String, String>, is_saved: fn(&str) -> bool| {
        let mut kept = BTreeMap::new();
        for (key, value) in all.iter().filter(|(key, _)| is_saved(key)) {
            if let Some(left) = room.checked_sub(serde_json::json!([key, value]).to_string().len()) {
                room = left;
                kept.insert(key.clone(), value.clone());
            }
        }
        kept
    };
    let spec = claim.spec.clone().unwrap_or_default();
    SavedClaim {
        namespace: claim.namespace().unwrap_or_default(),
        name: claim.name_any(),
        storage_class: spec.storage_class_name.filter(|name| !name.is_empty()),
        attributes_class: spec.volume_attributes_class_name.filter(|name| !name.is_empty()),
        access_modes: spec.access_modes.unwrap_or_default(),
        labels: keep(claim.labels(), is_saved_label),
        annotations: keep(claim.annotations(), is_backed_up_annotation),
    }
}
