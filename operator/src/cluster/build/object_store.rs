//! The Secret and the flags of the bucket.

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{PodSpec, Secret, SecretVolumeSource, Volume, VolumeMount};

use super::{Component, name, object_meta};

const VOLUME: &str = "bucket";

/// Where the Secret is mounted.
const MOUNT: &str = "/var/run/holdfast-bucket";

/// The entries of the user's Secret that agents get.
const AGENT_ENTRIES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "ca.crt"];

/// The name of the agents' Secret.
pub fn agent_secret_name(cluster: &Cluster) -> String {
    name(cluster, "agent-bucket")
}

/// The agents' copy of the user's Secret, without the recovery key.
///
/// Mounting only some entries would not do, because a kubelet may read the whole of each Secret that its pods refer to.
pub fn agent_secret(cluster: &Cluster, original: &Secret) -> Secret {
    let mut data = original.data.clone().unwrap_or_default();
    data.retain(|key, _| AGENT_ENTRIES.contains(&key.as_str()));
    let metadata = object_meta(cluster, agent_secret_name(cluster), Component::Agent.as_str());
    Secret { metadata, data: Some(data), ..Secret::default() }
}

/// Gives the bucket to the pod of a metadata replica or an agent. Clients read through the agents, and get no credentials.
pub fn add(pod: &mut PodSpec, cluster: &Cluster, component: Component) {
    let Some(store) = cluster.spec.object_store.as_ref().filter(|_| component != Component::Client) else {
        return;
    };
    let name =
        if component == Component::Metadata { store.secret_name.clone() } else { agent_secret_name(cluster) };
    let secret = SecretVolumeSource { secret_name: Some(name), ..SecretVolumeSource::default() };
    pod.volumes.get_or_insert_default().push(Volume {
        name: VOLUME.into(),
        secret: Some(secret),
        ..Volume::default()
    });
    let container = &mut pod.containers[0];
    let mount = VolumeMount {
        name: VOLUME.into(),
        mount_path: MOUNT.into(),
        read_only: Some(true),
        ..VolumeMount::default()
    };
    container.volume_mounts.get_or_insert_default().push(mount);
    let command = container.command.get_or_insert_default();
    command.extend([format!("--bucket={}", store.bucket), format!("--s3-credentials={MOUNT}")]);
    command.extend(store.endpoint.as_ref().map(|url| format!("--s3-endpoint={url}")));
    command.extend(store.region.as_ref().map(|region| format!("--s3-region={region}")));
    command.extend(
        (store.virtual_hosted == Some(true) && store.endpoint.is_some())
            .then(|| "--s3-virtual-hosted".into()),
    );
    command.extend((store.private_ca == Some(true)).then(|| format!("--s3-ca={MOUNT}/ca.crt")));
    if component == Component::Metadata {
        command.push(format!("--recovery-key={MOUNT}/recoveryKey"));
        command.extend(store.rpo_seconds.map(|seconds| format!("--rpo-seconds={seconds}")));
    } else {
        command.extend(
            store
                .cache_size
                .as_ref()
                .and_then(|size| size.bytes())
                .map(|bytes| format!("--bucket-cache={bytes}")),
        );
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::{Container, PodSpec};
    use serde_json::json;

    use super::Component;

    #[test]
    fn each_component_gets_only_its_flags() {
        let store = json!({"bucket": "s3://b/p", "secretName": "s3", "rpoSeconds": 9, "cacheSize": "1Ki"});
        let mut cluster = Cluster::default();
        cluster.spec.object_store = serde_json::from_value(store).expect("a spec");
        let command = |component| {
            let mut pod = PodSpec { containers: vec![Container::default()], ..PodSpec::default() };
            super::add(&mut pod, &cluster, component);
            let command =
                pod.containers[0].command.clone().unwrap_or_default().join(" ").replace(super::MOUNT, "");
            assert_eq!(pod.volumes.is_some(), !command.is_empty());
            command
        };
        assert_eq!(
            command(Component::Metadata),
            "--bucket=s3://b/p --s3-credentials= --recovery-key=/recoveryKey --rpo-seconds=9"
        );
        assert_eq!(command(Component::Agent), "--bucket=s3://b/p --s3-credentials= --bucket-cache=1024");
        assert_eq!(command(Component::Client), "");
    }

    #[test]
    fn only_metadata_pods_refer_to_the_secret_with_the_recovery_key() {
        let mut cluster = Cluster::new("hf", Default::default());
        cluster.spec.object_store =
            serde_json::from_value(json!({"bucket": "s3://b/p", "secretName": "s3"})).expect("a spec");
        let secrets = [Component::Metadata, Component::Agent, Component::Client].map(|component| {
            let mut pod = PodSpec { containers: vec![Container::default()], ..PodSpec::default() };
            super::add(&mut pod, &cluster, component);
            pod.volumes
                .into_iter()
                .flatten()
                .filter_map(|volume| volume.secret?.secret_name)
                .collect::<String>()
        });
        assert_eq!(secrets, ["s3", "hf-agent-bucket", ""]);
    }
}
