//! Static provisioning: the PersistentVolume and the claim of a Volume that was made by hand.

use anyhow::Context;
use k8s_api::{AccessMode, Volume};
use kube::Api;
use serde_json::json;

/// A PersistentVolume and a claim for the Volume `name`, as YAML for `kubectl apply` in the namespace of the pods.
pub async fn manifests(namespace: &str, name: &str) -> anyhow::Result<String> {
    let api: Api<Volume> = Api::namespaced(crate::connect().await?, namespace);
    let volume = api.get_opt(name).await.context("get the Volume")?;
    let volume = volume.with_context(|| format!("there is no Volume {name} in the namespace {namespace}"))?;
    of(name, &volume)
}

fn of(name: &str, volume: &Volume) -> anyhow::Result<String> {
    let handle = volume.status.as_ref().and_then(|status| status.volume_handle.as_ref());
    let handle = handle.with_context(|| {
        format!("the Volume {name} is not ready yet: kubectl describe volume {name} says why")
    })?;
    let (full, capacity) = (format!("holdfast-{name}"), &volume.spec.capacity);
    let modes = match volume.spec.access_modes.as_slice() {
        [] => &[AccessMode::ReadWriteOnce],
        modes => modes,
    };
    let mut csi = json!({"driver": crate::DRIVER, "volumeHandle": handle});
    if modes.iter().any(|mode| mode.is_of_many_nodes()) {
        csi["volumeAttributes"] = json!({volume_api::SHARED: "true"});
    }
    let persistent = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": full},
        "spec": {
            "capacity": {"storage": capacity},
            "accessModes": modes,
            "persistentVolumeReclaimPolicy": "Retain",
            "storageClassName": "",
            "csi": csi,
        },
    });
    let claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {
            "accessModes": modes,
            "storageClassName": "",
            "volumeName": full,
            "resources": {"requests": {"storage": capacity}},
        },
    });
    Ok(format!("{}---\n{}", serde_yaml::to_string(&persistent)?, serde_yaml::to_string(&claim)?))
}

#[cfg(test)]
mod tests {
    use super::of;
    use k8s_api::{AccessMode, Volume, VolumeSpec, VolumeStatus};

    #[test]
    fn a_volume_by_hand_has_a_volume_and_a_claim_that_fit() {
        let mut volume = Volume::new("data", VolumeSpec { capacity: "10Gi".into(), ..VolumeSpec::default() });
        let early = of("data", &volume).expect_err("not ready").to_string();
        assert!(early.contains("not ready yet"), "{early}");
        volume.status =
            Some(VolumeStatus { volume_handle: Some("v1.c.3".into()), ..VolumeStatus::default() });
        let text = of("data", &volume).expect("manifests");
        assert!(
            text.contains("volumeHandle: v1.c.3") && text.contains("volumeName: holdfast-data"),
            "{text}"
        );
        assert_eq!(text.matches("storage: 10Gi").count(), 2, "{text}");
        assert_eq!(
            (text.matches("- ReadWriteOnce\n").count(), text.contains("shared")),
            (2, false),
            "{text}"
        );
        volume.spec.access_modes = vec![AccessMode::ReadWriteOnce, AccessMode::ReadWriteMany];
        let text = of("data", &volume).expect("manifests");
        assert_eq!(text.matches("- ReadWriteMany\n").count(), 2, "{text}");
        assert!(text.contains("volumeAttributes:\n      shared: 'true'\n"), "{text}");
    }
}
