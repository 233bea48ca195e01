//! The directories on the nodes.
//!
//! Agents in another directory would start with empty disks, so the data directory is fixed once the cluster has metadata. The
//! agents' DaemonSet records it, and so do the replicas' PersistentVolumes, which outlive an uninstallation.

use k8s_api::Cluster;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::PodTemplateSpec;

use crate::Operator;
use crate::api::delete;
use crate::cluster::ReconcileError;
use crate::cluster::build::Component;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::observe::Rollout;
use crate::cluster::status::Blocked;

/// The default of `spec.dataDir`.
pub const DEFAULT: &str = "/var/lib/holdfast";

/// The data directory that the spec asks for.
pub fn data_dir(cluster: &Cluster) -> &str {
    cluster.spec.data_dir.as_deref().unwrap_or(DEFAULT).trim_end_matches('/')
}

/// The directory that contains those of new replicas.
pub fn metadata_dir(cluster: &Cluster) -> &str {
    cluster.spec.metadata_dir.as_deref().unwrap_or(data_dir(cluster)).trim_end_matches('/')
}

/// The data directory of agents or clients.
pub fn of_pods(template: &PodTemplateSpec) -> Option<String> {
    let volume = template.spec.as_ref()?.volumes.as_ref()?.iter().find(|volume| volume.name == "data")?;
    Some(volume.host_path.as_ref()?.path.rsplit_once('/')?.0.to_owned())
}

/// Enters the directories that apply into `cluster` and `pvs`. Returns a refusal if the spec has asked for others. A cluster
/// without metadata has nothing to lose, and starts again in the new directories.
pub async fn settle(
    cluster: &mut Cluster,
    found: &mut [(Component, Rollout)],
    pvs: &mut ReplicaVolumes,
    operator: &Operator,
) -> Result<Option<Blocked>, ReconcileError> {
    let asked = data_dir(cluster).to_owned();
    let running = found.iter().find_map(|(_, set)| set.data_dir.clone());
    let kept = running.or_else(|| pvs.data_dir.clone()).filter(|dir| pvs.initialized && *dir != asked);
    if kept.is_some() {
        cluster.spec.data_dir.clone_from(&kept);
    }
    (pvs.data_dir, pvs.metadata_dir) = (Some(data_dir(cluster).to_owned()), metadata_dir(cluster).to_owned());
    if !pvs.initialized {
        // A rolling update would reach them only after the metadata has started.
        for (_, set) in
            found.iter_mut().filter(|(_, set)| set.data_dir.as_ref().is_some_and(|dir| *dir != asked))
        {
            delete(&operator.api::<DaemonSet>(), &set.name).await?;
            *set = Rollout { name: set.name.clone(), ..Rollout::default() };
        }
        pvs.follow_metadata_dir(operator).await?;
    }
    Ok(kept.map(|dir| Blocked {
        reason: "DataElsewhere",
        message: format!(
            "spec.dataDir is {asked}, but the data of this cluster is in {dir}; no pod is changed"
        ),
        next: format!(
            "set the chart value cluster.dataDir to {dir}; see docs/install/directories.md#move-a-directory"
        ),
    }))
}
