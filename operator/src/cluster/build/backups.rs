//! The volume and the flags of scheduled metadata backups.

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, PersistentVolumeClaimVolumeSource, PodSpec, Volume, VolumeMount,
};

const VOLUME: &str = "backups";

/// Where the volume is mounted.
const MOUNT: &str = "/backups";

/// Adds scheduled backups to the pod of a metadata replica, if the spec names a destination.
pub fn add(pod: &mut PodSpec, cluster: &Cluster) {
    let Some(backup) = cluster.spec.metadata.as_ref().and_then(|metadata| metadata.backup.as_ref()) else {
        return;
    };
    let mut volume = Volume { name: VOLUME.into(), ..Volume::default() };
    match (backup.claim_name.clone(), backup.host_path.clone()) {
        (Some(claim_name), _) => {
            volume.persistent_volume_claim =
                Some(PersistentVolumeClaimVolumeSource { claim_name, read_only: None });
        }
        (None, Some(path)) => {
            volume.host_path = Some(HostPathVolumeSource { path, type_: Some("DirectoryOrCreate".into()) });
        }
        (None, None) => return,
    }
    pod.volumes.get_or_insert_default().push(volume);
    let container = &mut pod.containers[0];
    let mount = VolumeMount { name: VOLUME.into(), mount_path: MOUNT.into(), ..VolumeMount::default() };
    container.volume_mounts.get_or_insert_default().push(mount);
    let command = container.command.get_or_insert_default();
    command.push(format!("--backup-dir={MOUNT}/replica-$(REPLICA)"));
    command.extend(backup.interval_minutes.map(|minutes| format!("--backup-minutes={minutes}")));
    command.extend(backup.keep.map(|keep| format!("--backup-keep={keep}")));
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::{Container, PodSpec};
    use serde_json::{Value, json};

    fn pod(backup: Value) -> Value {
        let mut cluster = Cluster::default();
        cluster.spec.metadata = serde_json::from_value(json!({"backup": backup})).expect("a spec");
        let mut pod = PodSpec { containers: vec![Container::default()], ..PodSpec::default() };
        super::add(&mut pod, &cluster);
        json!(pod)
    }

    #[test]
    fn a_destination_adds_its_volume_and_the_flags() {
        assert_eq!(pod(json!({"keep": 3})), pod(Value::Null));
        let on_node = pod(json!({"hostPath": "/var/backups", "intervalMinutes": 5, "keep": 3}));
        assert_eq!(on_node["volumes"][0]["hostPath"]["path"], "/var/backups");
        assert_eq!(
            on_node["containers"][0]["volumeMounts"],
            json!([{"name": "backups", "mountPath": "/backups"}])
        );
        assert_eq!(
            on_node["containers"][0]["command"],
            json!(["--backup-dir=/backups/replica-$(REPLICA)", "--backup-minutes=5", "--backup-keep=3"])
        );
        let on_claim = pod(json!({"claimName": "nfs"}));
        assert_eq!(
            on_claim["volumes"],
            json!([{"name": "backups", "persistentVolumeClaim": {"claimName": "nfs"}}])
        );
    }
}
