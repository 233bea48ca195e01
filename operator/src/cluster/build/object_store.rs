//! The Secret, the web identity and the flags of the bucket.

use std::collections::BTreeMap;

use k8s_api::Cluster;
use k8s_openapi::api::core::v1::{
    EnvVar, PodSpec, PodTemplateSpec, ProjectedVolumeSource, Secret, SecretVolumeSource,
    ServiceAccountTokenProjection, Volume, VolumeMount, VolumeProjection,
};
use serde_json::json;
use uuid::Uuid;

use super::{Component, name, object_meta};

const VOLUME: &str = "bucket";

/// Where the Secret is mounted.
const MOUNT: &str = "/var/run/holdfast-bucket";

const TOKEN_VOLUME: &str = "bucket-token";
const TOKEN_MOUNT: &str = "/var/run/holdfast-bucket-token";

/// The annotation of a pod that changes with the annotations of its ServiceAccount.
const ACCOUNT_CHECKSUM: &str = "holdfast.io/service-account-checksum";

/// The entries of the user's Secret that agents get.
const AGENT_ENTRIES: [&str; 5] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "ca.crt", "proxyCredentials"];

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

/// The annotations of a component's ServiceAccount, by which a platform gives its pods a role.
pub fn account_annotations(cluster: &Cluster, component: Component) -> Option<BTreeMap<String, String>> {
    let store = cluster.spec.object_store.as_ref().filter(|_| component != Component::Client)?;
    Some(store.service_account_annotations.clone()).filter(|annotations| !annotations.is_empty())
}

/// Makes a change of those annotations replace the pods, because a platform gives the role only to new ones.
pub fn add_account_checksum(template: &mut PodTemplateSpec, cluster: &Cluster, component: Component) {
    let Some(of_account) = account_annotations(cluster, component) else { return };
    let checksum = Uuid::new_v5(&Uuid::NAMESPACE_OID, json!(of_account).to_string().as_bytes());
    let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
    annotations.insert(ACCOUNT_CHECKSUM.into(), checksum.to_string());
}

/// Mounts a token for STS, unless that is left to the platform.
pub fn add_web_identity_token(pod: &mut PodSpec, role: Option<&str>, audience: Option<&str>) {
    if role.is_none() && audience.is_none() {
        return;
    }
    let audience = audience.unwrap_or("sts.amazonaws.com");
    let token = ServiceAccountTokenProjection {
        path: "token".into(),
        audience: Some(audience.into()),
        expiration_seconds: Some(3600),
    };
    let sources =
        vec![VolumeProjection { service_account_token: Some(token), ..VolumeProjection::default() }];
    let projected =
        Some(ProjectedVolumeSource { sources: Some(sources), ..ProjectedVolumeSource::default() });
    pod.volumes.get_or_insert_default().push(Volume {
        name: TOKEN_VOLUME.into(),
        projected,
        ..Volume::default()
    });
    let container = &mut pod.containers[0];
    let mount = VolumeMount { read_only: Some(true), ..super::pods::mount(TOKEN_VOLUME, TOKEN_MOUNT) };
    container.volume_mounts.get_or_insert_default().push(mount);
    let variable = |name: &str, value| EnvVar { name: name.into(), value: Some(value), value_from: None };
    let environment = container.env.get_or_insert_default();
    environment.push(variable("AWS_WEB_IDENTITY_TOKEN_FILE", format!("{TOKEN_MOUNT}/token")));
    environment.extend(role.map(|role| variable("AWS_ROLE_ARN", role.to_owned())));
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
    let has_identity = store.web_identity == Some(true);
    if has_identity {
        add_web_identity_token(pod, store.role_arn.as_deref(), store.token_audience.as_deref());
    }
    let container = &mut pod.containers[0];
    let mount = VolumeMount {
        name: VOLUME.into(),
        mount_path: MOUNT.into(),
        read_only: Some(true),
        ..VolumeMount::default()
    };
    container.volume_mounts.get_or_insert_default().push(mount);
    let command = container.command.get_or_insert_default();
    command.push(format!("--bucket={}", store.bucket));
    if has_identity {
        command.push("--s3-web-identity".into());
        command.extend(store.sts_endpoint.as_ref().map(|url| format!("--s3-sts-endpoint={url}")));
    } else {
        command.push(format!("--s3-credentials={MOUNT}"));
    }
    command.extend(store.endpoint.as_ref().map(|url| format!("--s3-endpoint={url}")));
    command.extend(store.region.as_ref().map(|region| format!("--s3-region={region}")));
    command.extend(
        (store.virtual_hosted == Some(true) && store.endpoint.is_some())
            .then(|| "--s3-virtual-hosted".into()),
    );
    command.extend((store.private_ca == Some(true)).then(|| format!("--s3-ca={MOUNT}/ca.crt")));
    if let Some(proxy) = &store.proxy {
        command.push(format!("--s3-proxy={proxy}"));
        let login = format!("--s3-proxy-credentials={MOUNT}/proxyCredentials");
        command.extend((store.proxy_credentials == Some(true)).then_some(login));
    }
    if component == Component::Metadata {
        command.push(format!("--recovery-key={MOUNT}/recoveryKey"));
        command.extend(store.rpo_seconds.map(|seconds| format!("--rpo-seconds={seconds}")));
        command.extend(store.keep_deleted_days.map(|days| format!("--keep-deleted-days={days}")));
    } else {
        command.extend(
            store
                .cache_size
                .as_ref()
                .and_then(|size| size.bytes())
                .map(|bytes| format!("--bucket-cache={}", types::ByteSize(bytes).argument())),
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
        assert_eq!(command(Component::Agent), "--bucket=s3://b/p --s3-credentials= --bucket-cache=1024B");
        assert_eq!(command(Component::Client), "");
    }

    #[test]
    fn a_web_identity_and_a_proxy_reach_the_pods() {
        let store = json!({
            "bucket": "s3://b/p", "secretName": "s3", "webIdentity": true, "stsEndpoint": "https://sts.test",
            "serviceAccountAnnotations": {"a": "b"}, "proxy": "http://relay.test", "proxyCredentials": true, "keepDeletedDays": 7,
        });
        let mut cluster = Cluster::new("hf", Default::default());
        cluster.spec.object_store = serde_json::from_value(store).expect("a spec");
        let pod = |cluster: &Cluster| {
            let mut pod = PodSpec { containers: vec![Container::default()], ..PodSpec::default() };
            super::add(&mut pod, cluster, Component::Metadata);
            pod
        };
        let container = pod(&cluster).containers.remove(0);
        assert_eq!(
            container.command.unwrap_or_default().join(" ").replace(super::MOUNT, ""),
            "--bucket=s3://b/p --s3-web-identity --s3-sts-endpoint=https://sts.test --s3-proxy=http://relay.test \
             --s3-proxy-credentials=/proxyCredentials --recovery-key=/recoveryKey --keep-deleted-days=7"
        );
        assert_eq!(container.env, None, "the platform adds the token");
        let is_annotated = [Component::Metadata, Component::Agent, Component::Client].map(|component| {
            super::super::service_account(&cluster, component).metadata.annotations.is_some()
        });
        assert_eq!(is_annotated, [true, true, false]);

        cluster.spec.object_store.as_mut().expect("a store").role_arn = Some("arn:role".into());
        let pod = json!(pod(&cluster));
        let (container, token) =
            (&pod["containers"][0], &pod["volumes"][1]["projected"]["sources"][0]["serviceAccountToken"]);
        assert_eq!(token["audience"], "sts.amazonaws.com");
        let directory = container["volumeMounts"][0]["mountPath"].as_str().expect("a mount");
        assert_eq!(container["env"][0]["value"], format!("{directory}/token"));
        assert_eq!(container["env"][1], json!({"name": "AWS_ROLE_ARN", "value": "arn:role"}));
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
