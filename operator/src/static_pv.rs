//! Static provisioning: generates a PersistentVolume and a claim for a manually created Volume.

use std::collections::BTreeMap;

use anyhow::Context;
use k8s_api::{AccessMode, Volume};
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec,
    PersistentVolumeSpec, SecretReference, VolumeResourceRequirements,
};
use kube::Api;
use kube::api::ObjectMeta;
use serde_json::json;

use crate::api::quantities;

/// A PersistentVolume and a claim for the Volume `name`, as YAML to apply in the application's namespace.
///
/// `secret` is the Secret in Holdfast's `namespace` that has the master keys of an encrypted volume.
pub async fn manifests(
    client: kube::Client,
    namespace: &str,
    name: &str,
    secret: Option<&str>,
) -> anyhow::Result<String> {
    let api: Api<Volume> = Api::namespaced(client, namespace);
    let volume = api.get_opt(name).await.context("cannot get the Volume")?;
    let volume = volume.with_context(|| format!("Volume {name} does not exist in namespace {namespace}"))?;
    let secret =
        secret.map(|secret| SecretReference { name: Some(secret.into()), namespace: Some(namespace.into()) });
    of(name, &volume, secret)
}

fn of(name: &str, volume: &Volume, secret: Option<SecretReference>) -> anyhow::Result<String> {
    let handle = volume.status.as_ref().and_then(|status| status.volume_handle.as_ref());
    let handle = handle.with_context(|| {
        format!(
            "Volume {name} is not ready yet; to see why, run: kubectl -n {} describe \
             volumes.holdfast.io {name}",
            volume.metadata.namespace.as_deref().unwrap_or("NAMESPACE")
        )
    })?;
    let encryption = volume.status.as_ref().and_then(|status| status.encryption.as_deref());
    let is_encrypted = encryption.is_some_and(|encryption| encryption != types::Encryption::None.as_str());
    anyhow::ensure!(
        secret.is_some() || !is_encrypted,
        "Volume {name} is encrypted; name the Secret with its key with --secret"
    );
    let pv_name = format!("holdfast-{name}");
    let capacity = quantities([("storage", &volume.spec.capacity.to_string())]);
    let modes = match volume.spec.access_modes.as_slice() {
        [] => &[AccessMode::ReadWriteOnce],
        modes => modes,
    };
    let is_shared = modes.iter().any(|mode| mode.is_of_many_nodes());
    let modes: Vec<String> = serde_json::from_value(json!(modes))?;
    let attributes = [(volume_api::SHARED, is_shared), (volume_api::READ_ONLY, volume.spec.read_only)];
    let attributes: BTreeMap<String, String> = attributes
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| (name.into(), "true".into()))
        .collect();
    let persistent = PersistentVolume {
        metadata: ObjectMeta { name: Some(pv_name.clone()), ..ObjectMeta::default() },
        spec: Some(PersistentVolumeSpec {
            capacity: Some(capacity.clone()),
            access_modes: Some(modes.clone()),
            persistent_volume_reclaim_policy: Some("Retain".into()),
            storage_class_name: Some(String::new()),
            csi: Some(CSIPersistentVolumeSource {
                driver: crate::DRIVER.into(),
                volume_handle: handle.clone(),
                node_stage_secret_ref: secret.clone(),
                node_publish_secret_ref: secret,
                volume_attributes: Some(attributes).filter(|attributes| !attributes.is_empty()),
                ..CSIPersistentVolumeSource::default()
            }),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    };
    let claim = PersistentVolumeClaim {
        metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(modes),
            storage_class_name: Some(String::new()),
            volume_name: Some(pv_name),
            resources: Some(VolumeResourceRequirements { requests: Some(capacity), limits: None }),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    };
    Ok(format!("{}---\n{}", serde_yaml::to_string(&persistent)?, serde_yaml::to_string(&claim)?))
}

#[cfg(test)]
mod tests {
    use super::of;
    use crate::golden::{field, read};
    use k8s_api::{AccessMode, Volume, VolumeSpec, VolumeStatus};

    #[test]
    fn manifests_match_the_release() {
        let golden = read("static-pv");
        let volumes: Vec<Volume> = field(&golden, "volumes");
        let built: Vec<String> =
            volumes.iter().map(|volume| of("data", volume, None).expect("manifests")).collect();
        assert_eq!(built, field::<Vec<String>>(&golden, "objects"));
    }

    #[test]
    fn a_static_volume_gets_a_matching_persistent_volume_and_claim() {
        let mut volume = Volume::new("data", VolumeSpec { capacity: "10Gi".into(), ..VolumeSpec::default() });
        let early = of("data", &volume, None).expect_err("not ready").to_string();
        assert!(early.contains("not ready yet"), "{early}");
        volume.status =
            Some(VolumeStatus { volume_handle: Some("v1.c.3".into()), ..VolumeStatus::default() });
        let text = of("data", &volume, None).expect("manifests");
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
        let text = of("data", &volume, None).expect("manifests");
        assert_eq!(text.matches("- ReadWriteMany\n").count(), 2, "{text}");
        assert!(text.contains("volumeAttributes:\n      shared: 'true'\n"), "{text}");
        volume.spec.read_only = true;
        assert!(of("data", &volume, None).expect("manifests").contains("      readOnly: 'true'\n"));
    }
}
