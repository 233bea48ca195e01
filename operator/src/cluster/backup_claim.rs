//! Checks the claim for metadata backups before the replicas mount it. A replica whose claim cannot be mounted does not
//! start, and one that needs a Holdfast volume would wait for itself.

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::Api;

use crate::Operator;
use crate::api::ApiError;
use crate::cluster::status::Blocked;

/// The annotation in which Kubernetes names the driver that will provision a claim.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

/// Why `spec.metadata.backup.claimName` cannot be used by this many replicas, if it cannot.
pub async fn check(
    cluster: &Cluster,
    replicas: usize,
    operator: &Operator,
) -> Result<Option<Blocked>, ApiError> {
    let backup = cluster.spec.metadata.as_ref().and_then(|metadata| metadata.backup.as_ref());
    let Some(name) = backup.and_then(|backup| backup.claim_name.as_ref()) else { return Ok(None) };
    let claims: Api<PersistentVolumeClaim> =
        Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let claim = claims.get_opt(name).await;
    let claim = claim.map_err(|why| ApiError::new::<PersistentVolumeClaim>("get", name, why))?;
    let bound = claim.as_ref().and_then(|claim| claim.spec.as_ref()?.volume_name.as_ref());
    let volume = match bound.filter(|bound| !bound.is_empty()) {
        Some(bound) => {
            let volume = Api::<PersistentVolume>::all(operator.client.clone()).get_opt(bound).await;
            volume.map_err(|why| ApiError::new::<PersistentVolume>("get", bound, why))?
        }
        None => None,
    };
    Ok(problem(claim.as_ref(), volume.as_ref(), replicas).map(|problem| Blocked {
        reason: "BackupClaim",
        message: format!("cannot write metadata backups to PersistentVolumeClaim {name}: {problem}"),
        next: format!(
            "set spec.metadata.backup.claimName to a ReadWriteMany claim of another storage system in namespace \
             {}, or use spec.metadata.backup.hostPath",
            operator.settings.namespace
        ),
    }))
}

fn problem(
    claim: Option<&PersistentVolumeClaim>,
    volume: Option<&PersistentVolume>,
    replicas: usize,
) -> Option<&'static str> {
    let Some(claim) = claim else { return Some("it does not exist") };
    let driver = volume.and_then(|volume| Some(&volume.spec.as_ref()?.csi.as_ref()?.driver));
    let driver = driver.or_else(|| claim.metadata.annotations.as_ref()?.get(PROVISIONER));
    if driver.is_some_and(|driver| driver == crate::DRIVER) {
        return Some("it is a Holdfast volume, which cannot be mounted without the metadata");
    }
    let mut modes = claim.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    (replicas > 1 && !modes.any(|mode| mode == "ReadWriteMany"))
        .then_some("it is not ReadWriteMany, and the replicas run on different nodes")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{PROVISIONER, problem};

    #[test]
    fn a_claim_that_would_keep_a_replica_from_starting_is_refused() {
        let of = |driver: &str, mode: &str, replicas| {
            let claim =
                json!({"metadata": {"annotations": {PROVISIONER: driver}}, "spec": {"accessModes": [mode]}});
            problem(Some(&serde_json::from_value(claim).expect("a claim")), None, replicas)
        };
        assert_eq!(problem(None, None, 1), Some("it does not exist"));
        assert_eq!(of("nfs.csi.k8s.io", "ReadWriteMany", 3), None);
        assert_eq!(of("ebs.csi.aws.com", "ReadWriteOnce", 1), None);
        assert!(of("ebs.csi.aws.com", "ReadWriteOnce", 3).is_some_and(|why| why.contains("ReadWriteMany")));
        assert!(of(crate::DRIVER, "ReadWriteMany", 3).is_some_and(|why| why.contains("Holdfast volume")));
    }
}
