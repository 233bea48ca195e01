//! Erases a cluster's data on all nodes. The user confirms by setting `spec.erase` to the cluster ID.

use k8s_api::{Cluster, Snapshot};
use k8s_openapi::api::apps::v1::{DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use status::servers::SERVERS_MAX;
use uuid::Uuid;

use crate::Operator;
use crate::api::{ApiError, delete};
use crate::cache::list;
use crate::cluster::metadata_volumes::ReplicaVolumes;
use crate::cluster::status::Observed;
use crate::cluster::{ReconcileError, apply_owned, build, directories, guards, metadata_volumes, observe};

/// The ID in `spec.erase`, if it matches the ID in the status. No other value erases anything.
pub fn confirmed_id(cluster: &Cluster) -> Option<Uuid> {
    let id = cluster.status.as_ref()?.cluster_id.as_ref()?;
    cluster.spec.erase.as_ref().filter(|asked| *asked == id)?.parse().ok()
}

/// Fails unless the API server still has the request. The controller's cache may show one that was withdrawn.
pub async fn ensure_still_asked(cluster: &Cluster, operator: &Operator) -> Result<(), ReconcileError> {
    let all = operator.api::<Cluster>().list(&ListParams::default()).await;
    let all = all.map_err(|why| ApiError::new::<Cluster>("list", "objects in this namespace", why))?;
    match all.iter().any(|now| now.uid() == cluster.uid() && confirmed_id(now) == confirmed_id(cluster)) {
        true => Ok(()),
        false => Err(anyhow::anyhow!("spec.erase has changed; nothing more is erased").into()),
    }
}

/// Advances the erasure: deletes the workloads, erases every node, deletes the volumes, and finally deletes the CA.
pub async fn reconcile_step(
    cluster: &Cluster,
    id: Uuid,
    operator: &Operator,
) -> Result<Observed, ReconcileError> {
    let (client, namespace) = (operator.client.clone(), &operator.settings.namespace);
    let observed = |done, all| Observed { id: Some(id), erasing: Some((done, all)), ..Observed::default() };
    let (secrets, authority): (Api<Secret>, _) =
        (Api::namespaced(client.clone(), namespace), build::name(cluster, "ca"));
    let daemons: Api<DaemonSet> = Api::namespaced(client.clone(), namespace);
    let name = build::name(cluster, "erase");
    // The CA's Secret is deleted last. Its absence alone proves nothing, because someone else may have deleted it.
    if secrets
        .get_opt(&authority)
        .await
        .map_err(|why| ApiError::new::<Secret>("get", &authority, why))?
        .is_none()
        && daemons
            .get_opt(&name)
            .await
            .map_err(|why| ApiError::new::<DaemonSet>("get", &name, why))?
            .is_none()
        && !observe::has_workloads(operator, cluster).await?
        && metadata_volumes::of_cluster(operator, id).await?.is_empty()
    {
        return Ok(observed(1, 1));
    }
    if let Err(error) = guards::remove_all(cluster, operator).await {
        tracing::warn!(%error, "cannot remove the guard pods; deleting the Cluster removes them");
    }
    let sets: Api<StatefulSet> = Api::namespaced(client.clone(), namespace);
    delete(&sets, &build::name(cluster, "metadata")).await?;
    delete(&daemons, &build::name(cluster, "agent")).await?;
    delete(&daemons, &build::name(cluster, "client")).await?;
    // Wait until no pod can write.
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let parts = "app.kubernetes.io/managed-by=holdfast-operator,app.kubernetes.io/component in (metadata,agent,client)";
    let left = list::trimmed(&pods, ListParams::default().labels(parts)).await;
    let left = left.map_err(|why| ApiError::new::<Pod>("list", "objects in this namespace", why))?;
    if !left.is_empty() {
        return Ok(observed(0, 0));
    }
    apply_owned(operator, cluster, build::service_account(cluster, build::Component::Agent)).await?;
    apply_owned(operator, cluster, eraser(cluster.clone(), id, operator).await?).await?;
    let set = daemons.get(&name).await.map_err(|why| ApiError::new::<DaemonSet>("get", &name, why))?;
    let (generation, status) = (set.metadata.generation, set.status.unwrap_or_default());
    let (done, all) = (status.number_ready, status.desired_number_scheduled);
    if status.observed_generation != generation || done < all || all == 0 {
        return Ok(observed(done.min(all - 1).max(0), all));
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    for number in 0..SERVERS_MAX {
        delete(&claims, &metadata_volumes::claim_name(cluster, number)).await?;
    }
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    for volume in metadata_volumes::of_cluster(operator, id).await? {
        delete(&volumes, &volume.name_any()).await?;
    }
    let resources: Api<k8s_api::Volume> = Api::namespaced(client.clone(), namespace);
    for volume in operator.caches.volumes.read_all().await? {
        delete(&resources, &volume.name_any()).await?;
    }
    delete_snapshots(operator).await?;
    crate::trash::forget_all(operator).await?;
    delete(&daemons, &name).await?;
    delete(&secrets, &authority).await?;
    tracing::warn!(cluster = %id, "erased all cluster data as requested by spec.erase");
    Ok(observed(all, all))
}

/// The DaemonSet that erases the directories in use, which the spec may no longer name.
async fn eraser(mut cluster: Cluster, id: Uuid, operator: &Operator) -> Result<DaemonSet, ApiError> {
    let pvs = ReplicaVolumes::among(&metadata_volumes::of_cluster(operator, id).await?, id, false);
    cluster.spec.data_dir = pvs.data_dir.or(cluster.spec.data_dir);
    let mut dirs: Vec<&str> = pvs.all.values().map(|pv| pv.parent()).filter(|dir| !dir.is_empty()).collect();
    dirs.push(directories::metadata_dir(&cluster));
    dirs.sort_unstable();
    dirs.dedup();
    Ok(build::erase_daemon_set(&cluster, id, &dirs, &operator.settings))
}

/// Deletes all Snapshot resources. Their CRD is missing if the CRDs are outdated.
async fn delete_snapshots(operator: &Operator) -> Result<(), ApiError> {
    let api: Api<Snapshot> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let all = match operator.caches.snapshots.read_all().await {
        Err(error) if error.is_missing() => return Ok(()),
        all => all?,
    };
    for snapshot in all {
        delete(&api, &snapshot.name_any()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{confirmed_id, delete_snapshots, ensure_still_asked, reconcile_step};
    use crate::mock_api::MockApi;
    use k8s_api::{Cluster, ClusterStatus};
    use serde_json::json;
    use uuid::Uuid;

    #[tokio::test]
    async fn a_missing_ca_does_not_mean_that_the_data_is_erased() {
        let ((api, operator), id) = (MockApi::start().await, Uuid::from_u128(7));
        let cluster = Cluster::new("hf", k8s_api::ClusterSpec::default());
        let progress = async || reconcile_step(&cluster, id, &operator).await.expect("a step").erasing;
        api.list("pods", json!([{"metadata": {"name": "hf-agent-x"}}]));
        api.list("persistentvolumes", json!([{"metadata": {"labels": {"holdfast.io/cluster": id}}}]));
        assert_eq!(progress().await, Some((0, 0)));
        api.list("persistentvolumes", json!([]));
        assert_eq!(progress().await, Some((1, 1)));
    }

    #[tokio::test]
    async fn snapshot_resources_are_deleted_and_a_missing_crd_blocks_nothing() {
        let (api, operator) = MockApi::start().await;
        delete_snapshots(&operator).await.expect("nothing to delete");
        let snapshot = json!({"metadata": {"name": "a"}, "spec": {"volumes": [1]}});
        api.list("snapshots", json!([snapshot]));
        api.reply("DELETE snapshots/a", snapshot);
        delete_snapshots(&operator).await.expect("deleted");
        assert_eq!(api.changes()[0].what, "DELETE snapshots/a");
    }

    #[tokio::test]
    async fn a_withdrawn_request_erases_nothing() {
        let ((api, operator), id) = (MockApi::start().await, Some(Uuid::from_u128(7).to_string()));
        let mut withdrawn = Cluster::new("hf", k8s_api::ClusterSpec::default());
        withdrawn.status = Some(ClusterStatus { cluster_id: id.clone(), ..ClusterStatus::default() });
        let mut asked = withdrawn.clone();
        asked.spec.erase = id;
        for (actual, is_confirmed) in
            [(json!([asked]), true), (json!([withdrawn]), false), (json!([]), false)]
        {
            api.list("clusters", actual);
            assert_eq!(ensure_still_asked(&asked, &operator).await.is_ok(), is_confirmed);
        }
    }

    #[test]
    fn only_the_clusters_own_id_erases_it() {
        let id = Uuid::from_u128(7).to_string();
        let mut cluster = Cluster { status: Some(ClusterStatus::default()), ..Cluster::default() };
        for (erase, of, is_asked) in [
            (None, Some(&id), false),
            (Some("true"), Some(&id), false),
            (Some(""), None, false),
            (Some(id.as_str()), None, false),
            (Some(id.as_str()), Some(&id), true),
        ] {
            cluster.spec.erase = erase.map(str::to_owned);
            cluster.status = Some(ClusterStatus { cluster_id: of.cloned(), ..ClusterStatus::default() });
            assert_eq!(confirmed_id(&cluster).is_some(), is_asked, "{erase:?}");
        }
    }
}
