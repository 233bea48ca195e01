//! The pods of a gateway, and their command lines.

use std::collections::BTreeMap;

use ipnet::IpNet;
use k8s_api::{Gateway, Protocol};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    EnvVar, EnvVarSource, HTTPGetAction, Lifecycle, LifecycleHandler, ObjectFieldSelector, PodSpec, Probe,
    SleepAction,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::exports::Exported;
use super::tls::{self, TLS_CERTIFICATE, TLS_KEY};
use super::{network, samba, server};
use crate::cluster::{Installation, METRICS_PORT};
use crate::workload::Kind;
use crate::workload::objects::{add_flags, add_secret};
use crate::workload::observe::Address;

/// The entry of `spec.secret` for S3.
const KEYS: &str = "keys.json";

/// Takes the place of `--portmapper`. The Cluster may name an image of release 0.2, which would refuse the flag.
const PORTMAPPER_VARIABLE: &str = "HOLDFAST_PORTMAPPER";

/// The default number of S3 pods. With two, an update or a lost node causes no outage.
const S3_REPLICAS: i32 = 2;

/// How long a terminating S3 pod still accepts connections, while the Service stops sending them.
const S3_LINGER_SECONDS: i64 = 3;

/// The entries that `spec.secret` must have.
pub fn access_entries(gateway: &Gateway) -> &'static [&'static str] {
    if gateway.spec.protocol == Protocol::Smb { &[samba::USERS] } else { &[KEYS] }
}

/// The Secrets that the user has to provide, with their entries.
pub fn user_secrets(gateway: &Gateway) -> Vec<(&str, &'static [&'static str])> {
    let access = access_entries(gateway);
    let tls = gateway.spec.s3.as_ref().and_then(|s3| s3.tls_secret.as_deref());
    let all = [(gateway.spec.secret.as_deref(), access), (tls, &[TLS_CERTIFICATE, TLS_KEY])];
    all.into_iter().filter_map(|(secret, entries)| Some((secret?, entries))).collect()
}

/// The pods that clients connect to.
pub fn stateful_set(gateway: &Gateway, installation: &Installation, exports: &[Exported]) -> StatefulSet {
    let spec = &gateway.spec;
    let (mut pod, replicas) = match spec.protocol {
        Protocol::S3 => {
            let replicas = spec.s3.as_ref().and_then(|s3| s3.replicas).unwrap_or(S3_REPLICAS);
            (s3(gateway, installation, exports), replicas)
        }
        Protocol::Nfs => (nfs(gateway, installation, exports), 1),
        Protocol::Smb => (samba::pod(gateway, installation, exports), 1),
    };
    add_node_selector(&mut pod, gateway);
    server(gateway).stateful_set(pod, replicas)
}

/// Leaves out the settings that release 0.2 lacks, if the running pod has none of them and keeps another image for now. Such an
/// image would refuse Samba options, and would restart in vain for the portmapper.
pub fn postpone_new_settings(set: &mut StatefulSet, running: &StatefulSet) {
    let running = running.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()?.containers.first());
    let wanted = set.spec.as_mut().and_then(|spec| spec.template.spec.as_mut()?.containers.first_mut());
    let (Some(running), Some(wanted)) = (running, wanted) else { return };
    if running.image == wanted.image {
        return;
    }
    let is_portmapper = |variable: &EnvVar| variable.name == PORTMAPPER_VARIABLE;
    if !running.env.iter().flatten().any(is_portmapper)
        && let Some(variables) = &mut wanted.env
    {
        variables.retain(|variable| !is_portmapper(variable));
    }
    let is_option = |flag: &String| flag.starts_with("--option=");
    if !running.command.iter().flatten().any(is_option)
        && let Some(flags) = &mut wanted.command
    {
        flags.retain(|flag| !is_option(flag));
    }
}

/// Limits a pod to the nodes that the gateway allows.
pub fn add_node_selector(pod: &mut PodSpec, gateway: &Gateway) {
    let labels = pod.node_selector.take().into_iter().flatten().chain(gateway.spec.node_selector.clone());
    pod.node_selector = Some(BTreeMap::from_iter(labels)).filter(|labels| !labels.is_empty());
}

/// A data server that reports to `server`, and that clients reach at `node_port` of its node.
pub fn data_server(
    gateway: &Gateway,
    installation: &Installation,
    exports: &[Exported],
    server: &Address,
    node_port: u16,
) -> PodSpec {
    let mut pod = member(gateway, installation, Kind::DataServer, "nfs-data", exports);
    installation.on_storage_nodes(&mut pod);
    pod.containers[0].liveness_probe = Some(liveness_probe());
    let field_ref = Some(ObjectFieldSelector { field_path: "status.hostIP".into(), api_version: None });
    let value_from = Some(EnvVarSource { field_ref, ..EnvVarSource::default() });
    pod.containers[0].env = Some(vec![EnvVar { name: "HOST_IP".into(), value: None, value_from }]);
    add_flags(&mut pod, [format!("--gateway={server}"), format!("--advertise=$(HOST_IP):{node_port}")]);
    add_nfs_access(&mut pod, gateway);
    pod
}

/// Linux waits for a hung data server as long as its connection is open, so the kubelet has to end it.
fn liveness_probe() -> Probe {
    let port = IntOrString::Int(METRICS_PORT.into());
    let request = HTTPGetAction { path: Some("/healthz".into()), port, ..HTTPGetAction::default() };
    Probe {
        http_get: Some(request),
        timeout_seconds: Some(5),
        termination_grace_period_seconds: Some(1),
        ..Probe::default()
    }
}

/// A pod that runs `holdfast gateway SUBCOMMAND`, with the flags that all protocols have.
pub fn base(gateway: &Gateway, installation: &Installation, kind: Kind, subcommand: &str) -> PodSpec {
    let (spec, subcommand) = (&gateway.spec, format!("gateway {subcommand}"));
    let mut pod = installation.pod(kind.component(), &subcommand, &spec.resources, &spec.tolerations);
    add_flags(&mut pod, spec.read_only.then(|| "--read-only".to_owned()));
    if spec.protocol != Protocol::S3 {
        add_flags(&mut pod, network::networks(gateway).iter().map(|network| format!("--allow={network}")));
    }
    pod
}

/// The networks that the pods of a StatefulSet admit.
pub fn allowed_networks(set: &StatefulSet) -> Vec<IpNet> {
    let container = set.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()?.containers.first());
    let flags = container.into_iter().flat_map(|container| container.command.iter().flatten());
    flags.filter_map(|flag| flag.strip_prefix("--allow=")?.parse().ok()).collect()
}

/// A pod that opens the volumes itself.
fn member(
    gateway: &Gateway,
    installation: &Installation,
    kind: Kind,
    subcommand: &str,
    exports: &[Exported],
) -> PodSpec {
    let mut pod = base(gateway, installation, kind, subcommand);
    installation.enroll(&mut pod);
    // One unusable volume must not stop the others. If there is only one, its error reaches the status.
    add_flags(&mut pod, (exports.len() > 1).then(|| "--allow-missing-volumes".to_owned()));
    for Exported { name, bound, key_secret } in exports {
        add_flags(&mut pod, [format!("--volume={name}={}", bound.volume)]);
        if let Some(secret) = key_secret {
            let dir = add_secret(&mut pod, &format!("volume-keys-{}", bound.id), secret, &[]);
            add_flags(&mut pod, [format!("--key-file={}={dir}", bound.volume)]);
        }
    }
    pod
}

fn s3(gateway: &Gateway, installation: &Installation, exports: &[Exported]) -> PodSpec {
    let options = gateway.spec.s3.clone().unwrap_or_default();
    let mut pod = member(gateway, installation, Kind::Gateway, "s3", exports);
    let dir = add_secret(&mut pod, "keys", gateway.spec.secret.as_deref().unwrap_or_default(), &[KEYS]);
    add_flags(&mut pod, [format!("--keys={dir}/{KEYS}")]);
    add_flags(&mut pod, options.domain.map(|domain| format!("--domain={domain}")));
    if options.no_tls {
        add_flags(&mut pod, ["--no-tls".to_owned()]);
    } else {
        let secret = options.tls_secret.unwrap_or_else(|| tls::name(gateway));
        let dir = add_secret(&mut pod, "tls", &secret, &[TLS_CERTIFICATE, TLS_KEY]);
        add_flags(
            &mut pod,
            [format!("--tls-cert={dir}/{TLS_CERTIFICATE}"), format!("--tls-key={dir}/{TLS_KEY}")],
        );
    }
    let linger =
        LifecycleHandler { sleep: Some(SleepAction { seconds: S3_LINGER_SECONDS }), ..Default::default() };
    pod.containers[0].lifecycle = Some(Lifecycle { pre_stop: Some(linger), ..Lifecycle::default() });
    pod
}

fn nfs(gateway: &Gateway, installation: &Installation, exports: &[Exported]) -> PodSpec {
    let options = gateway.spec.nfs.clone().unwrap_or_default();
    let mut pod = member(gateway, installation, Kind::Gateway, "nfs", exports);
    // Only the Service and the NetworkPolicy follow `nfs.portmapper`, so changing it restarts nothing.
    let value = Some(format!("[::]:{}", network::PORTMAPPER_PORTS.1));
    let variable = EnvVar { name: PORTMAPPER_VARIABLE.into(), value, value_from: None };
    pod.containers[0].env.get_or_insert_default().push(variable);
    add_flags(&mut pod, options.pnfs.then(|| "--pnfs".to_owned()));
    add_flags(&mut pod, options.squash.map(|squash| format!("--squash={squash}")));
    add_flags(&mut pod, options.anonymous_uid.map(|uid| format!("--anonymous-uid={uid}")));
    add_flags(&mut pod, options.anonymous_gid.map(|gid| format!("--anonymous-gid={gid}")));
    add_nfs_access(&mut pod, gateway);
    pod
}

/// The flags that an NFS server and its data servers share.
fn add_nfs_access(pod: &mut PodSpec, gateway: &Gateway) {
    let options = gateway.spec.nfs.clone().unwrap_or_default();
    add_flags(pod, options.allow_unprivileged_ports.then(|| "--allow-unprivileged-ports".to_owned()));
}
