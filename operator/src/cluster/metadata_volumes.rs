//! Placement of the metadata replicas: a node and a PersistentVolume (PV) for each. PVs are cluster-scoped, so a new
//! installation uses them to find the data of an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim,
    PersistentVolumeSpec, VolumeNodeAffinity,
};
use kube::api::{ListParams, ObjectMeta, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use uuid::Uuid;

use crate::Operator;
use crate::api::{ApiError, apply, delete, get, quantities, string_map};
use crate::cache::{barrier, list};
use crate::cluster::nodes::{self, HOSTNAME};
use crate::cluster::status::Blocked;
use crate::cluster::{ReconcileError, build, directories};

/// The size of a replica's claim. It is not enforced, because the volumes are host paths.
pub const VOLUME_SIZE: &str = "20Gi";

/// The PV label that contains the cluster ID.
pub const CLUSTER: &str = "holdfast.io/cluster";

/// The PV label that contains the ordinal of the replica's pod. A missing label means 0.
const REPLICA: &str = "holdfast.io/replica";

/// The PV annotation that marks the cluster as initialized.
const INITIALIZED: &str = "holdfast.io/begun";

/// The PV annotation of a replica that exists only while the single replica moves to another node.
const TEMPORARY: &str = "holdfast.io/temporary";

/// The PV annotation with the cluster's `dataDir`, unless that is the default.
const DATA_DIR: &str = "holdfast.io/data-dir";

/// The PV annotation with the number of servers in each set, while there are several sets.
const SET_SIZE: &str = "holdfast.io/set-size";

/// The node and the PersistentVolume of a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaVolume {
    /// The PersistentVolume.
    pub volume: String,
    /// The node, by its label `kubernetes.io/hostname`.
    pub node: String,
    /// Its directory on the node.
    pub path: String,
    /// The PV was deleted, which requests a replacement of the replica.
    pub is_volume_deleted: bool,
    /// The replica's claim is bound to an earlier PV, so its pod must be recreated.
    pub has_old_claim: bool,
    /// The replica's claim is bound to this PV.
    pub is_bound: bool,
    /// The replica exists only while the single replica moves.
    is_temporary: bool,
    /// Namespace, name and UID of the claim in the PersistentVolume.
    claimed: Option<(String, String, Option<String>)>,
}

/// The volumes of all replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaVolumes {
    id: Uuid,
    /// The volumes by pod ordinal.
    pub all: BTreeMap<usize, ReplicaVolume>,
    /// Whether metadata exists. If so, no replica may bootstrap a new Raft group.
    pub initialized: bool,
    /// Whether the single replica is moving. New replicas are then temporary and may share a node.
    pub is_relocating: bool,
    /// The number of servers in each set, if there are several sets. The spec may already name another.
    pub set_size: Option<usize>,
    /// The zone of each node by its hostname; empty for none.
    pub zones: BTreeMap<String, String>,
    /// The marks of spot and tainted nodes, by hostname.
    pub marks: BTreeMap<String, status::marks::NodeMark>,
    /// The data directory of the cluster; `None` if no PV tells.
    pub data_dir: Option<String>,
    /// The directory that contains those of new replicas.
    pub metadata_dir: String,
    /// Whether `all` comes from the cache, which may lack a PV that was created a moment ago.
    is_cached: bool,
}

/// The IDs of all clusters that have PVs, for metadata or for claims.
pub async fn existing_cluster_ids(operator: &Operator) -> Result<BTreeSet<Uuid>, ApiError> {
    let all = all_volumes(operator).await?;
    Ok(all.iter().filter(|volume| !is_deleted(volume)).filter_map(cluster_of).collect())
}

/// All PVs of a cluster, for metadata and for claims.
pub async fn of_cluster(operator: &Operator, id: Uuid) -> Result<Vec<PersistentVolume>, ApiError> {
    let mut all = all_volumes(operator).await?;
    all.retain(|volume| cluster_of(volume) == Some(id) && !is_deleted(volume));
    Ok(all)
}

/// Reads Holdfast's PVs from the API server.
async fn all_volumes(operator: &Operator) -> Result<Vec<PersistentVolume>, ApiError> {
    select(ListParams::default(), operator).await
}

/// Reads the PVs of a cluster's replicas from the API server.
async fn of_replicas(id: Uuid, operator: &Operator) -> Result<Vec<PersistentVolume>, ApiError> {
    select(ListParams::default().labels(&format!("{CLUSTER}={id}")), operator).await
}

async fn select(params: ListParams, operator: &Operator) -> Result<Vec<PersistentVolume>, ApiError> {
    let all = list::trimmed(&volumes(operator), params).await;
    all.map_err(|why| ApiError::new::<PersistentVolume>("list", "objects", why))
}

/// The cached PVs of a cluster's replicas, if there are any, none is being deleted, and a direct read of each agrees.
async fn confirmed(id: Uuid, operator: &Operator) -> Result<Option<Vec<PersistentVolume>>, ApiError> {
    let (mut found, id) = (Vec::new(), id.to_string());
    let all = operator.caches.persistent_volumes.cached().unwrap_or_default();
    for cached in all.iter().filter(|volume| volume.labels().get(CLUSTER) == Some(&id)) {
        match get(&volumes(operator), &cached.name_any()).await? {
            Some(now) if barrier::is_unchanged(cached, &now) && !is_deleted(&now) => {
                found.push(now);
            }
            _ => return Ok(None),
        }
    }
    Ok(found.iter().any(|volume| ReplicaVolume::of(volume).is_some()).then_some(found))
}

fn is_deleted(volume: &PersistentVolume) -> bool {
    volume.metadata.deletion_timestamp.is_some()
}

fn cluster_of(volume: &PersistentVolume) -> Option<Uuid> {
    let by_label = volume.labels().get(CLUSTER).cloned();
    let by_handle = || {
        let csi = volume.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver == crate::DRIVER)?;
        let (cluster, _) = csi.volume_handle.strip_prefix("v1.")?.split_once('.')?;
        Some(cluster.to_owned())
    };
    by_label.or_else(by_handle)?.parse().ok()
}

impl ReplicaVolumes {
    /// Reads the placement from the cluster's PVs.
    pub async fn find(cluster: &Cluster, id: Uuid, operator: &Operator) -> Result<ReplicaVolumes, ApiError> {
        let among = |volumes: &[_]| ReplicaVolumes::among(volumes, id, cluster.spec.cluster_id.is_some());
        if let Some(volumes) = confirmed(id, operator).await? {
            return Ok(ReplicaVolumes { is_cached: true, ..among(&volumes) });
        }
        let found = among(&of_replicas(id, operator).await?);
        // Without replicas, the PVs of claims show whether the cluster has had metadata.
        Ok(if found.all.is_empty() { among(&all_volumes(operator).await?) } else { found })
    }

    /// If any of the first `pods` replicas has no PV, adds those that the cache does not show yet.
    pub async fn complete(&mut self, pods: usize, operator: &Operator) -> Result<(), ApiError> {
        if (0..pods).any(|number| !self.all.contains_key(&number)) && std::mem::take(&mut self.is_cached) {
            for (number, pv) in
                ReplicaVolumes::among(&of_replicas(self.id, operator).await?, self.id, false).all
            {
                self.all.entry(number).or_insert(pv);
            }
        }
        Ok(())
    }

    /// `is_adopted` means that `spec.clusterID` names an existing cluster, whose metadata must exist somewhere.
    pub fn among(volumes: &[PersistentVolume], id: Uuid, is_adopted: bool) -> ReplicaVolumes {
        let (mut all, mut initialized, mut has_claims) =
            (BTreeMap::<usize, ReplicaVolume>::new(), false, false);
        let (mut data_dir, mut set_size) = (None, None);
        for volume in volumes.iter().filter(|volume| cluster_of(volume) == Some(id)) {
            let Some(pv) = ReplicaVolume::of(volume) else {
                has_claims |= !is_deleted(volume);
                continue;
            };
            initialized |= volume.annotations().contains_key(INITIALIZED);
            data_dir = data_dir.or(volume.annotations().get(DATA_DIR).cloned());
            let number = volume.labels().get(REPLICA).and_then(|number| number.parse().ok()).unwrap_or(0);
            let size = volume.annotations().get(SET_SIZE).and_then(|size| size.parse::<usize>().ok());
            // The PV of a removed set can outlive that set.
            set_size =
                set_size.or(size.filter(|size| *size > 1 && (number < *size || !pv.is_volume_deleted)));
            // The old PV still exists while a replica is being replaced.
            if all.get(&number).is_none_or(|other| other.is_volume_deleted) {
                all.insert(number, pv);
            }
        }
        initialized |= all.is_empty() && (is_adopted || has_claims);
        ReplicaVolumes {
            id,
            data_dir: data_dir.or((!all.is_empty()).then(|| directories::DEFAULT.to_owned())),
            metadata_dir: directories::DEFAULT.to_owned(),
            all,
            initialized,
            is_relocating: false,
            set_size,
            zones: BTreeMap::new(),
            marks: BTreeMap::new(),
            is_cached: false,
        }
    }

    /// A cluster with replicas on these nodes, which has metadata if there are any.
    #[cfg(test)]
    pub fn on_nodes(hostnames: &[&str]) -> ReplicaVolumes {
        let mut pvs = ReplicaVolumes {
            initialized: !hostnames.is_empty(),
            ..ReplicaVolumes::among(&[], Uuid::nil(), false)
        };
        for (number, hostname) in hostnames.iter().enumerate() {
            pvs.all.insert(number, pvs.new_volume(number, (*hostname).to_owned(), true));
        }
        pvs
    }

    /// The number of pods that these replicas need; 0 if the cluster has no metadata.
    pub fn pods(&self) -> usize {
        let last = self.all.iter().rfind(|(_, pv)| !pv.is_volume_deleted);
        if self.initialized { last.map_or(1, |(last, _)| last + 1) } else { 0 }
    }

    /// The nodes that have a replica.
    pub fn nodes(&self) -> BTreeSet<&str> {
        self.all.values().map(|pv| pv.node.as_str()).collect()
    }

    /// Whether replicas remain from moving the single replica.
    pub fn has_temporary(&self) -> bool {
        self.all
            .iter()
            .any(|(number, pv)| !pv.is_volume_deleted && (pv.is_temporary || self.shares_node(*number)))
    }

    /// Whether another replica of its set is on the node of this one.
    pub fn shares_node(&self, number: usize) -> bool {
        let mut others =
            self.in_set_of(number).filter(|(other, pv)| *other != number && !pv.is_volume_deleted);
        self.all.get(&number).is_some_and(|own| others.any(|(_, pv)| pv.node == own.node))
    }

    /// Applies the PVs of the first `pods` replicas. A replica without a PV is placed on a free node from `candidates`,
    /// or stays unplaced if there is none.
    pub async fn assign(
        &mut self,
        cluster: &Cluster,
        pods: usize,
        candidates: &[&Node],
        operator: &Operator,
    ) -> Result<(), ReconcileError> {
        self.complete(pods, operator).await?;
        for number in 0..pods {
            if !self.all.contains_key(&number) {
                let candidates = self.candidates_for(cluster, number, candidates);
                let free =
                    nodes::choose_or_share(&candidates, &self.nodes_of_set(number), self.is_relocating);
                match free {
                    Some(node) => {
                        let is_first = !self.initialized || self.all.is_empty();
                        self.all.insert(number, self.new_volume(number, node, is_first));
                    }
                    None if self.all.is_empty() => return Err(ReconcileError::Blocked(no_node())),
                    None => continue,
                }
            }
            self.bind(cluster, number, operator).await?;
        }
        Ok(())
    }

    /// Moves a replica to a new, empty directory on `node`. It joins as a new member, because a replica without its log
    /// has forgotten its votes.
    pub async fn replace(
        &mut self,
        cluster: &Cluster,
        number: usize,
        node: String,
        operator: &Operator,
    ) -> Result<(), ReconcileError> {
        let pv = self.new_volume(number, node, false);
        if let Some(old) = self.all.insert(number, pv) {
            tracing::warn!(
                replica = number,
                from = old.node,
                to = self.all[&number].node,
                "replacing a metadata replica"
            );
            delete(&volumes(operator), &old.volume).await?;
        }
        self.bind(cluster, number, operator).await
    }

    /// Gives new PVs to the replicas outside `metadata_dir`, because a PV's path cannot change. They must have no metadata yet.
    pub async fn follow_metadata_dir(&mut self, operator: &Operator) -> Result<(), ApiError> {
        for (number, old) in self.all.clone() {
            if old.parent() != self.metadata_dir {
                delete(&volumes(operator), &old.volume).await?;
                let pv =
                    ReplicaVolume { path: self.first_path(), ..self.new_volume(number, old.node, false) };
                self.all.insert(number, pv);
            }
        }
        Ok(())
    }

    /// The directory of a replica in a new cluster.
    fn first_path(&self) -> String {
        format!("{}/metadata", self.metadata_dir)
    }

    /// Deletes the PVs and claims of removed replicas. `leftovers` erases their directories later.
    pub async fn clear(
        &mut self,
        cluster: &Cluster,
        pods: usize,
        operator: &Operator,
    ) -> Result<(), ApiError> {
        for (number, pv) in self.all.split_off(&pods) {
            if !pv.is_volume_deleted {
                delete(&claims(operator), &claim_name(cluster, number)).await?;
                delete(&volumes(operator), &pv.volume).await?;
            }
        }
        Ok(())
    }

    /// Records that metadata exists, so that a service that finds none never bootstraps a new cluster.
    pub async fn mark_initialized(&mut self, operator: &Operator) -> Result<(), ApiError> {
        let patch = json!({"metadata": {"annotations": {INITIALIZED: "true"}}});
        for pv in self.all.values() {
            let noted =
                volumes(operator).patch(&pv.volume, &PatchParams::default(), &Patch::Merge(&patch)).await;
            noted.map_err(|why| ApiError::new::<PersistentVolume>("annotate", &pv.volume, why))?;
        }
        self.initialized = true;
        Ok(())
    }

    /// Chooses the PV name and directory for a replica. `is_first` is set for a new cluster, or one whose PVs are lost.
    /// Otherwise the directory name is unique, because the node may still have the directory of a former replica.
    fn new_volume(&self, number: usize, node: String, is_first: bool) -> ReplicaVolume {
        let first = format!("holdfast-metadata-{}", self.id);
        let (volume, path) = match (is_first, number) {
            (true, 0) => (first, self.first_path()),
            (true, number) => (format!("{first}-{number}"), self.first_path()),
            (false, number) => {
                let token = &Uuid::new_v4().simple().to_string()[..8];
                (format!("{first}-{number}-{token}"), format!("{}-{token}", self.first_path()))
            }
        };
        ReplicaVolume {
            volume,
            node,
            path,
            is_volume_deleted: false,
            has_old_claim: false,
            is_bound: false,
            is_temporary: self.is_relocating && number > 0,
            claimed: None,
        }
    }

    /// Applies a replica's PV and lets its claim bind to it.
    async fn bind(
        &mut self,
        cluster: &Cluster,
        number: usize,
        operator: &Operator,
    ) -> Result<(), ReconcileError> {
        let (id, initialized, namespace) = (self.id, self.initialized, &operator.settings.namespace);
        let Some(pv) = self.all.get_mut(&number).filter(|pv| !pv.is_volume_deleted) else { return Ok(()) };
        let name = claim_name(cluster, number);
        let claim = claims(operator).get_opt(&name).await;
        let claim = claim.map_err(|why| ApiError::new::<PersistentVolumeClaim>("get", &name, why))?;
        let bound_to = claim.as_ref().and_then(|claim| claim.spec.as_ref()?.volume_name.clone());
        pv.is_bound = bound_to.as_ref() == Some(&pv.volume);
        if bound_to.is_some_and(|volume| !volume.is_empty() && volume != pv.volume) {
            // The StatefulSet creates another claim once the pod is gone.
            delete(&claims(operator), &name).await?;
            pv.has_old_claim = true;
        }
        // A claimRef to a deleted claim would keep the volume in phase Released for ever.
        let uid = claim.and_then(|claim| claim.uid());
        let is_lost = pv.claimed.as_ref().is_some_and(|(of, claim, claimed)| {
            (of, claim) != (namespace, &name) || claimed.is_some() && *claimed != uid
        });
        if is_lost {
            // One patch replaces the reference. Without one, a claim of any namespace could bind to the metadata.
            let claim = json!({"namespace": namespace, "name": name, "uid": null, "resourceVersion": null});
            let patch = Patch::Merge(json!({"spec": {"claimRef": claim}}));
            let reserved = volumes(operator).patch(&pv.volume, &PatchParams::default(), &patch).await;
            reserved.map_err(|why| ApiError::new::<PersistentVolume>("reserve", &pv.volume, why))?;
        }
        let mut volume = pv.build(id, initialized, number, namespace, &name);
        let data_dir = self.data_dir.clone().filter(|dir| dir != directories::DEFAULT);
        volume.annotations_mut().extend(data_dir.map(|dir| (DATA_DIR.to_owned(), dir)));
        volume.annotations_mut().extend(self.set_size.map(|size| (SET_SIZE.to_owned(), size.to_string())));
        apply(&volumes(operator), &volume).await?;
        Ok(())
    }
}

impl ReplicaVolume {
    /// The directory that contains the replica's.
    pub fn parent(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(parent, _)| parent)
    }

    /// Parses a replica's PV. Returns `None` for the PV of a user's claim.
    fn of(volume: &PersistentVolume) -> Option<ReplicaVolume> {
        let spec = volume.spec.as_ref()?;
        let claimed = spec.claim_ref.as_ref().map(|claim| {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            (text(&claim.namespace), text(&claim.name), claim.uid.clone())
        });
        Some(ReplicaVolume {
            volume: volume.name_any(),
            node: node_of(volume)?,
            path: spec.host_path.as_ref()?.path.clone(),
            is_volume_deleted: is_deleted(volume),
            has_old_claim: false,
            is_bound: false,
            is_temporary: volume.annotations().contains_key(TEMPORARY),
            claimed,
        })
    }

    /// Builds the PV, reserved for the claim `namespace/claim`.
    fn build(
        &self,
        id: Uuid,
        initialized: bool,
        number: usize,
        namespace: &str,
        claim: &str,
    ) -> PersistentVolume {
        let marks = [(INITIALIZED, initialized), (TEMPORARY, self.is_temporary)];
        let marks = marks.into_iter().filter(|(_, is_set)| *is_set);
        let metadata = ObjectMeta {
            name: Some(self.volume.clone()),
            labels: Some(string_map([
                (CLUSTER, &id.to_string()),
                (REPLICA, &number.to_string()),
                ("app.kubernetes.io/name", "holdfast"),
                ("app.kubernetes.io/component", "metadata"),
            ])),
            annotations: Some(marks.map(|(key, _)| (key.to_owned(), "true".to_owned())).collect()),
            ..ObjectMeta::default()
        };
        let spec = PersistentVolumeSpec {
            capacity: Some(quantities([("storage", VOLUME_SIZE)])),
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            persistent_volume_reclaim_policy: Some("Retain".into()),
            storage_class_name: Some(String::new()),
            claim_ref: Some(ObjectReference {
                api_version: Some("v1".into()),
                kind: Some("PersistentVolumeClaim".into()),
                namespace: Some(namespace.into()),
                name: Some(claim.into()),
                ..ObjectReference::default()
            }),
            host_path: Some(HostPathVolumeSource {
                path: self.path.clone(),
                type_: Some("DirectoryOrCreate".into()),
            }),
            node_affinity: Some(VolumeNodeAffinity {
                required: Some(build::nodes_with_label(HOSTNAME, vec![self.node.clone()])),
            }),
            ..PersistentVolumeSpec::default()
        };
        PersistentVolume { metadata, spec: Some(spec), status: None }
    }
}

/// The claim that the StatefulSet creates for a replica.
pub fn claim_name(cluster: &Cluster, number: usize) -> String {
    format!("data-{}-{number}", build::name(cluster, "metadata"))
}

fn volumes(operator: &Operator) -> Api<PersistentVolume> {
    Api::all(operator.client.clone())
}

fn claims(operator: &Operator) -> Api<PersistentVolumeClaim> {
    Api::namespaced(operator.client.clone(), &operator.settings.namespace)
}

fn node_of(volume: &PersistentVolume) -> Option<String> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let mut expressions =
        required.node_selector_terms.iter().flat_map(|term| term.match_expressions.iter().flatten());
    expressions.find(|one| one.key == HOSTNAME)?.values.as_ref()?.first().cloned()
}

fn no_node() -> Blocked {
    Blocked {
        reason: "NoNode",
        message: "cannot place the metadata service: no Ready node matches spec.metadata.nodeSelector and \
         spec.metadata.tolerations, and the chart value trustedNodeSelector if that is set"
            .to_owned(),
        next: "label a node to match the selector, tolerate its taints, or wait for a matching node to \
         become Ready"
            .to_owned(),
    }
}

#[cfg(test)]
#[path = "metadata_volumes_tests.rs"]
mod tests;
