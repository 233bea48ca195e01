//! The replicator's StatefulSet and Service.

use k8s_api::{Cluster, Replicator};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PodSpec, Service};
use kube::ResourceExt;
use status::replication::REPLICATOR_PORT;

use crate::Operator;
use crate::api::{ApiError, Object, apply_owned, delete, get};
use crate::cluster::Installation;
use crate::volume_backup::targets;
use crate::workload::objects::{Workload, add_flags, add_secret};
use crate::workload::observe::{self, Address};
use crate::workload::{Kind, Obstacle, SyncError, apply_set, require_secret};

fn workload(cluster: &Cluster) -> Workload {
    Workload { owner: cluster.name_any(), kind: Kind::Replicator }
}

/// The replicator's settings, if replication is enabled.
pub fn settings(installation: &Installation) -> Option<&Replicator> {
    installation.cluster.spec.replicator.as_ref().filter(|settings| settings.enabled)
}

/// Why nothing is replicated without those settings.
pub fn disabled() -> Obstacle {
    Obstacle::new(
        "NoReplicator",
        "no replicator serves other sites; set the chart value cluster.replicator.enabled",
    )
}

/// Runs the replicator if replication or a backup target needs it, and removes it otherwise. Succeeds only if it is ready to
/// replicate.
pub async fn sync(operator: &Operator, installation: &Installation) -> Result<(), SyncError> {
    let (cluster, workload) = (&installation.cluster, workload(&installation.cluster));
    let settings = cluster.spec.replicator.clone().unwrap_or_default();
    if settings.enabled {
        let exposure = settings.service.clone().unwrap_or_default();
        apply_owned(operator, cluster, workload.service(&exposure, (REPLICATOR_PORT, REPLICATOR_PORT), &[]))
            .await?;
    } else {
        remove::<Service>(operator, &workload).await?;
        if cluster.spec.backup_targets.is_empty() {
            remove::<StatefulSet>(operator, &workload).await?;
            return Err(SyncError::Blocked(disabled()));
        }
    }
    if let Some(secret) = &settings.key_secret {
        require_secret(operator, secret, &[]).await?;
    }
    let set =
        apply_set(operator, installation, cluster, workload.stateful_set(pod(installation, &settings), 1))
            .await?;
    if !settings.enabled {
        return Err(SyncError::Blocked(disabled()));
    }
    let pods = observe::pods(operator, &workload).await?;
    observe::shortage(&workload, observe::count(&set, &pods), &pods)
        .map_or(Ok(()), |why| Err(SyncError::Blocked(why)))
}

/// Reads first, so that an idle operator sends no writes.
async fn remove<K: Object>(operator: &Operator, workload: &Workload) -> Result<(), ApiError> {
    match get::<K>(&operator.api(), &workload.name()).await? {
        Some(_) => delete::<K>(&operator.api(), &workload.name()).await,
        None => Ok(()),
    }
}

fn pod(installation: &Installation, settings: &Replicator) -> PodSpec {
    // Nothing outside the pod reaches its loopback address.
    let address = if settings.enabled { "0.0.0.0" } else { "127.0.0.1" };
    let command = format!("replicator --data=/tmp/data --listen={address}:{REPLICATOR_PORT}");
    let mut pod =
        installation.pod(Kind::Replicator.component(), &command, &settings.resources, &settings.tolerations);
    installation.enroll(&mut pod);
    pod.node_selector = Some(settings.node_selector.clone()).filter(|labels| !labels.is_empty());
    installation.settings.trusted_nodes.confine(&mut pod);
    installation.settings.trusted_nodes.tolerate(&mut pod);
    if let Some(secret) = &settings.key_secret {
        let dir = add_secret(&mut pod, "volume-keys", secret, &[]);
        add_flags(&mut pod, [format!("--key-file={dir}")]);
    }
    targets::add_to_pod(&mut pod, &installation.cluster.spec.backup_targets, settings);
    pod
}

/// Where other sites reach the replicator.
pub async fn address(operator: &Operator, cluster: &Cluster) -> Result<Option<Address>, ApiError> {
    let workload = workload(cluster);
    let Some(service) = get::<Service>(&operator.api(), &workload.name()).await? else { return Ok(None) };
    Ok(observe::addresses(&service, &observe::pods(operator, &workload).await?).into_iter().next())
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use serde_json::{Value, json};

    use crate::cluster::Installation;
    use crate::mock_api::{Change, MockApi};

    /// The writes for a Cluster with this spec, if both objects exist.
    async fn writes(spec: Value) -> Vec<Change> {
        let (api, operator) = MockApi::start().await;
        for kind in ["services", "statefulsets"] {
            for method in ["GET", "DELETE"] {
                api.reply(&format!("{method} {kind}/hf-replicator"), json!({"metadata": {}}));
            }
        }
        let cluster = Cluster::new("hf", serde_json::from_value(spec).expect("a spec"));
        let installation = Installation { cluster, is_updated: true, ..Installation::default() };
        super::sync(&operator, &installation).await.expect_err("no pod is ready");
        api.changes()
    }

    #[test]
    fn the_replicator_runs_on_trusted_nodes() {
        let (mut installation, key) = (Installation::default(), "node-restriction.kubernetes.io/storage");
        installation.settings.trusted_nodes =
            crate::TrustedNodes::parse(&format!("{key}=true")).expect("a label");
        let settings = serde_json::from_value(json!({"nodeSelector": {"zone": "a"}})).expect("settings");
        let pod = json!(super::pod(&installation, &settings));
        assert_eq!(pod["nodeSelector"], json!({"zone": "a", key: "true"}));
        assert_eq!(pod["tolerations"], json!([{"key": key, "operator": "Exists"}]));
    }

    #[tokio::test]
    async fn a_backup_target_starts_the_replicator_without_a_port_for_other_sites() {
        let names =
            |all: &[Change]| all.iter().map(|one| one.what.replace("/hf-replicator", "")).collect::<Vec<_>>();
        let pod = |all: &[Change]| all[1].body["spec"]["template"]["spec"].clone();
        assert_eq!(names(&writes(json!({})).await), ["DELETE services", "DELETE statefulsets"]);

        let replicating = writes(json!({"replicator": {"enabled": true, "roleARN": "arn:role"}})).await;
        assert_eq!(names(&replicating), ["PATCH services", "PATCH statefulsets"]);
        assert_eq!(pod(&replicating)["containers"][0]["command"][3], "--listen=0.0.0.0:7402");
        assert_eq!(
            pod(&replicating)["volumes"].as_array().map(Vec::len),
            Some(2),
            "an upgrade must not change the pod"
        );

        let target = json!({"name": "vault", "bucket": "s3://b/p", "secretName": "s3", "webIdentity": true});
        let backing_up =
            writes(json!({"backupTargets": [target], "replicator": {"roleARN": "arn:role"}})).await;
        assert_eq!(names(&backing_up), ["DELETE services", "PATCH statefulsets"]);
        let pod = pod(&backing_up);
        assert_eq!(pod["containers"][0]["command"][3], "--listen=127.0.0.1:7402");
        assert_eq!(
            pod["volumes"][2],
            json!({"name": "backup-vault", "secret": {"secretName": "s3", "optional": true}})
        );
        let variables = pod["containers"][0]["env"].as_array().expect("variables");
        assert!(variables.contains(&json!({"name": "AWS_ROLE_ARN", "value": "arn:role"})));
    }
}
