//! The replicator's StatefulSet and Service.

use k8s_api::{Cluster, Replicator};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PodSpec, Service};
use kube::ResourceExt;
use status::replication::REPLICATOR_PORT;

use crate::Operator;
use crate::api::{ApiError, apply_owned, delete, get};
use crate::cluster::Installation;
use crate::workload::objects::{Workload, add_flags, add_secret};
use crate::workload::observe::{self, Address};
use crate::workload::{Kind, SyncError, apply_set, require_secret};

fn workload(cluster: &Cluster) -> Workload {
    Workload { owner: cluster.name_any(), kind: Kind::Replicator }
}

/// The replicator's settings, if it is enabled.
pub fn settings(installation: &Installation) -> Option<&Replicator> {
    installation.cluster.spec.replicator.as_ref().filter(|settings| settings.enabled)
}

/// Runs or removes the replicator. Succeeds only if it is ready.
pub async fn sync(operator: &Operator, installation: &Installation) -> Result<(), SyncError> {
    let (cluster, workload) = (&installation.cluster, workload(&installation.cluster));
    let Some(settings) = settings(installation) else {
        if get::<Service>(&operator.api(), &workload.name()).await?.is_some() {
            delete::<StatefulSet>(&operator.api(), &workload.name()).await?;
            delete::<Service>(&operator.api(), &workload.name()).await?;
        }
        return Err(SyncError::blocked(
            "NoReplicator",
            "no replicator runs; set the chart value cluster.replicator.enabled",
        ));
    };
    let exposure = settings.service.clone().unwrap_or_default();
    apply_owned(operator, cluster, workload.service(&exposure, (REPLICATOR_PORT, REPLICATOR_PORT), &[]))
        .await?;
    if let Some(secret) = &settings.key_secret {
        require_secret(operator, secret, &[]).await?;
    }
    let set =
        apply_set(operator, installation, cluster, workload.stateful_set(pod(installation, settings), 1))
            .await?;
    let pods = observe::pods(operator, &workload).await?;
    observe::shortage(&workload, observe::count(&set, &pods), &pods)
        .map_or(Ok(()), |why| Err(SyncError::Blocked(why)))
}

fn pod(installation: &Installation, settings: &Replicator) -> PodSpec {
    let command = format!("replicator --data=/tmp/data --listen=0.0.0.0:{REPLICATOR_PORT}");
    let mut pod =
        installation.pod(Kind::Replicator.component(), &command, &settings.resources, &settings.tolerations);
    installation.enroll(&mut pod);
    pod.node_selector = Some(settings.node_selector.clone()).filter(|labels| !labels.is_empty());
    if let Some(secret) = &settings.key_secret {
        let dir = add_secret(&mut pod, "volume-keys", secret, &[]);
        add_flags(&mut pod, [format!("--key-file={dir}")]);
    }
    pod
}

/// Where other sites reach the replicator.
pub async fn address(operator: &Operator, cluster: &Cluster) -> Result<Option<Address>, ApiError> {
    let workload = workload(cluster);
    let Some(service) = get::<Service>(&operator.api(), &workload.name()).await? else { return Ok(None) };
    Ok(observe::addresses(&service, &observe::pods(operator, &workload).await?).into_iter().next())
}
