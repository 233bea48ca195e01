//! Pod specs: containers, command lines, volumes and security contexts.

use std::collections::BTreeMap;

use k8s_api::{Cluster, Quantity, Resources};
use k8s_openapi::api::core::v1::{
    Capabilities, ConfigMapKeySelector, ConfigMapProjection, Container, ContainerPort, EmptyDirVolumeSource,
    EnvVar, EnvVarSource, HTTPGetAction, HostPathVolumeSource, LocalObjectReference, ObjectFieldSelector,
    PodSpec, Probe, ProjectedVolumeSource, ResourceRequirements, SELinuxOptions, SeccompProfile,
    SecurityContext, ServiceAccountTokenProjection, Toleration, Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use status::variables;
use uuid::Uuid;

use super::scheduling::{pod_options, priority_class, schedule, schedule_everywhere};
use super::{Component, METADATA_PORT, Plan, SEED_REPLICAS, name};
use crate::api::quantities;
use crate::cluster::directories::data_dir;
use crate::settings::Settings;

/// Where containers see the node's directory, whatever `spec.dataDir` is.
const DATA_DIR: &str = "/var/lib/holdfast";

/// A year. A client exits within 85 s, unless it alone holds the mounts and their buffered writes.
const CLIENT_GRACE_SECONDS: i64 = 365 * 86_400;

/// The host directory that contains the client's sockets.
const RUN_DIR: &str = "/run/holdfast";

/// Where the ServiceAccount token and the trust bundle are mounted.
pub(super) const PROOF_DIR: &str = "/var/run/holdfast";

/// The port of the agents.
const AGENT_PORT: u16 = 7401;

/// The port of /metrics and /readyz.
pub const METRICS_PORT: u16 = 7490;

/// The lifetime of the token. The kubelet rotates it before it expires.
const TOKEN_SECONDS: i64 = 3600;

/// The user of pods that need no access to the host.
const NONROOT_USER: i64 = 65532;

/// The pod of a component.
pub fn pod(plan: &Plan<'_>, component: Component) -> PodSpec {
    let (cluster, is_client) = (plan.cluster, component == Component::Client);
    let has_devices = component == Component::Agent
        && cluster
            .spec
            .storage
            .as_ref()
            .is_some_and(|storage| !storage.devices.is_empty() || !storage.device_sets.is_empty());
    let (volumes, mounts) = volumes(plan, component, has_devices);
    let options = pod_options(&cluster.spec, component);
    let mut container = Container {
        command: Some(command(plan, component)),
        env: Some([environment(cluster, component), platform_variables(plan, component)].concat()),
        ports: Some(vec![metrics_port()]),
        resources: Some(resources(options.resources, component)),
        security_context: Some(match component {
            Component::Metadata => storage_server("RuntimeDefault", plan),
            // The default seccomp profiles of container runtimes block io_uring.
            Component::Agent if !has_devices => storage_server("Unconfined", plan),
            Component::Agent | Component::Client => {
                SecurityContext { privileged: Some(true), ..SecurityContext::default() }
            }
        }),
        // Puts the container's last error in the pod's status, from where it reaches the Cluster's status.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        readiness_probe: Some(readiness_probe()),
        volume_mounts: Some(mounts),
        ..base_container(component.as_str(), cluster, plan.settings)
    };
    super::sizing::add(&mut container, &options);
    let mut pod = PodSpec {
        service_account_name: Some(name(cluster, component.as_str())),
        termination_grace_period_seconds: Some(if is_client { CLIENT_GRACE_SECONDS } else { 60 }),
        containers: vec![container],
        volumes: Some(volumes),
        // FUSE requests identify their callers by PIDs in the client's PID namespace.
        host_pid: is_client.then_some(true),
        ..base_pod(plan.settings)
    };
    schedule(&mut pod, cluster, component, plan.settings);
    if component == Component::Metadata {
        super::backups::add(&mut pod, cluster);
    }
    if is_client {
        super::read_cache::add(&mut pod, cluster);
    }
    super::object_store::add(&mut pod, cluster, component);
    pod
}

/// The pod that erases a node. An init container erases each directory; the main container then idles to report readiness.
pub fn erase_pod(cluster: &Cluster, id: Uuid, metadata_dirs: &[&str], settings: &Settings) -> PodSpec {
    let erase = Container {
        command: Some(words(&format!("holdfast operator erase --cluster={id} --dir={DATA_DIR}"))),
        security_context: Some(host_writer("RuntimeDefault", settings)),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        volume_mounts: Some(vec![mount("data", DATA_DIR)]),
        ..base_container("erase", cluster, settings)
    };
    let done = Container {
        command: Some(words("holdfast operator idle")),
        resources: Some(requests("1m", "8Mi")),
        security_context: Some(unprivileged("RuntimeDefault")),
        ..base_container("done", cluster, settings)
    };
    let mut pod = PodSpec {
        // OpenShift grants host access by account. The pod gets no token.
        service_account_name: Some(name(cluster, Component::Agent.as_str())),
        termination_grace_period_seconds: Some(1),
        init_containers: Some(vec![erase.clone()]),
        containers: vec![done],
        volumes: Some(vec![host_directory("data", data_dir(cluster))]),
        ..base_pod(settings)
    };
    super::read_cache::add_to_erase(&mut pod, cluster);
    for (number, dir) in metadata_dirs.iter().filter(|dir| **dir != data_dir(cluster)).enumerate() {
        let name = format!("erase-{number}");
        pod.volumes.get_or_insert_default().push(host_directory(&name, dir));
        let volume_mounts = Some(vec![mount(&name, DATA_DIR)]);
        pod.init_containers.get_or_insert_default().push(Container { name, volume_mounts, ..erase.clone() });
    }
    schedule_everywhere(&mut pod, settings);
    pod
}

/// The pod that makes a drain of `node` wait. It only idles.
pub fn guard_pod(cluster: &Cluster, node: &str, settings: &Settings) -> PodSpec {
    let guard = Container {
        command: Some(words("holdfast operator idle")),
        resources: Some(requests("1m", "8Mi")),
        security_context: Some(non_root(settings)),
        ..base_container("guard", cluster, settings)
    };
    // The pod bypasses the scheduler, so only NoExecute taints apply. It must not tolerate more: Karpenter does not wait
    // for pods that tolerate its NoSchedule taint.
    let toleration = Toleration {
        operator: Some("Exists".into()),
        effect: Some("NoExecute".into()),
        ..Toleration::default()
    };
    PodSpec {
        node_name: Some(node.into()),
        tolerations: Some(vec![toleration]),
        priority_class_name: priority_class(cluster, Component::Agent),
        // A deletion does not wait for the kubelet, which may be gone.
        termination_grace_period_seconds: Some(0),
        containers: vec![guard],
        ..base_pod(settings)
    }
}

/// The fields that all pods share.
pub(super) fn base_pod(settings: &Settings) -> PodSpec {
    let secrets: Vec<_> =
        settings.pull_secrets.iter().map(|name| LocalObjectReference { name: name.clone() }).collect();
    PodSpec {
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        image_pull_secrets: (!secrets.is_empty()).then_some(secrets),
        ..PodSpec::default()
    }
}

/// The fields that all containers share.
pub(super) fn base_container(name: &str, cluster: &Cluster, settings: &Settings) -> Container {
    Container {
        name: name.into(),
        image: Some(cluster.spec.image.as_ref().unwrap_or(&settings.image).clone()),
        image_pull_policy: Some(settings.pull_policy.clone()),
        ..Container::default()
    }
}

/// A pod's volumes and their mounts. Reordering either list restarts the pods.
fn volumes(plan: &Plan<'_>, component: Component, has_devices: bool) -> (Vec<Volume>, Vec<VolumeMount>) {
    let data = format!("{DATA_DIR}/{}", component.as_str());
    let certs = format!("{DATA_DIR}/certs/{}", component.as_str());
    let on_host = |path: &str| path.replacen(DATA_DIR, data_dir(plan.cluster), 1);
    let mut volumes = vec![
        host_directory("certs", &on_host(&certs)),
        proof_volume(plan.cluster, plan.id),
        Volume { name: "tmp".into(), empty_dir: Some(EmptyDirVolumeSource::default()), ..Volume::default() },
    ];
    let mut mounts = vec![
        mount("data", &data),
        mount("certs", &certs),
        VolumeMount { read_only: Some(true), ..mount("proof", PROOF_DIR) },
        mount("tmp", "/tmp"),
    ];
    // A metadata replica gets its data volume from the StatefulSet's claim template.
    if component != Component::Metadata {
        volumes.push(host_directory("data", &on_host(&data)));
    }
    if has_devices {
        let host_path = Some(HostPathVolumeSource { path: "/dev".into(), type_: None });
        volumes.push(Volume { name: "dev".into(), host_path, ..Volume::default() });
        mounts.push(mount("dev", "/dev"));
    }
    if component == Component::Client {
        volumes.push(host_directory("run", RUN_DIR));
        mounts.push(mount("run", RUN_DIR));
        // The client keeps other users out of the directories that metadata replicas have left on its node.
        volumes.push(host_directory("node", data_dir(plan.cluster)));
        mounts.insert(0, mount("node", DATA_DIR));
    }
    (volumes, mounts)
}

/// The token and the trust bundle that a pod needs to enroll for a certificate.
pub(super) fn proof_volume(cluster: &Cluster, id: Uuid) -> Volume {
    let token = ServiceAccountTokenProjection {
        path: "token".into(),
        audience: Some(enroll::audience(id)),
        expiration_seconds: Some(TOKEN_SECONDS),
    };
    let trust = ConfigMapProjection { name: name(cluster, "trust"), ..ConfigMapProjection::default() };
    let sources = vec![
        VolumeProjection { service_account_token: Some(token), ..VolumeProjection::default() },
        VolumeProjection { config_map: Some(trust), ..VolumeProjection::default() },
    ];
    let projected = ProjectedVolumeSource { sources: Some(sources), ..ProjectedVolumeSource::default() };
    Volume { name: "proof".into(), projected: Some(projected), ..Volume::default() }
}

pub(super) fn host_directory(name: &str, path: &str) -> Volume {
    let source = HostPathVolumeSource { path: path.into(), type_: Some("DirectoryOrCreate".into()) };
    Volume { name: name.into(), host_path: Some(source), ..Volume::default() }
}

pub(super) fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount { name: name.into(), mount_path: path.into(), ..VolumeMount::default() }
}

fn environment(cluster: &Cluster, component: Component) -> Vec<EnvVar> {
    let variable = |name: &str, source| EnvVar { name: name.into(), value: None, value_from: Some(source) };
    let field = |path: &str| EnvVarSource {
        field_ref: Some(ObjectFieldSelector { field_path: path.into(), api_version: None }),
        ..EnvVarSource::default()
    };
    let node = variable("NODE", field("spec.nodeName"));
    match component {
        Component::Agent | Component::Client => vec![node, variable("POD_IP", field("status.podIP"))],
        Component::Metadata => {
            let key =
                ConfigMapKeySelector { name: name(cluster, "trust"), key: "replicas".into(), optional: None };
            vec![
                node,
                variable("REPLICA", field("metadata.labels['apps.kubernetes.io/pod-index']")),
                variable(
                    "REPLICAS",
                    EnvVarSource { config_map_key_ref: Some(key), ..EnvVarSource::default() },
                ),
            ]
        }
    }
}

fn platform_variables(plan: &Plan<'_>, component: Component) -> Vec<EnvVar> {
    let spec = &plan.cluster.spec;
    let own = match component {
        Component::Metadata => (variables::ROLLBACK_WINDOW, spec.rollback_window.clone()),
        Component::Agent => (
            variables::KEEP_FREE,
            spec.storage.as_ref().and_then(|storage| storage.directory.clone()?.keep_free),
        ),
        Component::Client => {
            (variables::RESTRICTED_METRICS, plan.settings.restricted_metrics.then(|| true.to_string()))
        }
    };
    let allows_volatile = spec.allow_volatile.filter(|_| component != Component::Client);
    // The agents' disks may be on nodes that must not have the metadata.
    let is_confined =
        component == Component::Metadata && plan.is_confined && !plan.settings.trusted_nodes.is_all();
    let all = [
        own,
        (variables::ALLOW_VOLATILE, allows_volatile.map(|allows| allows.to_string())),
        (variables::NO_DISK_COPIES, is_confined.then(|| true.to_string())),
    ];
    let given = all.into_iter().filter(|(_, value)| value.is_some());
    given.map(|(name, value)| EnvVar { name: name.into(), value, value_from: None }).collect()
}

pub(super) fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// The command line, which is the same for IPv4 and IPv6 pods: with `--enroll`, `0.0.0.0` stands for both families, and
/// `--advertise` takes an IPv6 address without brackets. The operator cannot choose a family, because a pod's first address
/// depends on its node. It cannot pass `[::]` either, because `spec.image` may name release 0.1, which then fails on a kernel
/// without IPv6.
fn command(plan: &Plan<'_>, component: Component) -> Vec<String> {
    let (directory, seeds) = (component.as_str(), plan.replicas[..SEED_REPLICAS].join(","));
    let mut command = match component {
        Component::Metadata => words("holdfast metadata serve"),
        Component::Agent => words("holdfast agent"),
        Component::Client => words(&format!("holdfast up --run={RUN_DIR}")),
    };
    command.extend([
        format!("--data={DATA_DIR}/{directory}"),
        // A certificate contains the node name, so a disk that boots under another name must not reuse it.
        format!("--certs={DATA_DIR}/certs/{directory}/$(NODE)"),
        format!("--enroll={}", plan.identity),
        format!("--proof={PROOF_DIR}"),
        format!("--metrics=0.0.0.0:{METRICS_PORT}"),
    ]);
    match component {
        Component::Metadata => {
            command.push(format!("--listen=0.0.0.0:{METADATA_PORT}"));
            command.extend(words("--replicas=$(REPLICAS) --replica=$(REPLICA)"));
        }
        Component::Agent => {
            command.push(format!("--metadata={seeds}"));
            command.push(format!("--listen=0.0.0.0:{AGENT_PORT}"));
            command.push(format!("--advertise=$(POD_IP):{AGENT_PORT}"));
            let storage = plan.cluster.spec.storage.as_ref();
            let devices = storage.iter().flat_map(|storage| &storage.devices);
            command.extend(devices.map(|device| format!("--device={device}")));
            let capacity = storage.and_then(|storage| storage.directory.as_ref()?.size.as_ref()?.bytes());
            command.extend(capacity.map(|bytes| format!("--capacity={bytes}")));
        }
        Component::Client => {
            command.push(format!("--metadata={seeds}"));
            let size =
                plan.cluster.spec.client.as_ref().and_then(|client| client.file_cache.as_ref()?.bytes());
            command.extend(
                size.filter(|bytes| *bytes > 0)
                    .map(|bytes| format!("--file-cache={}", types::ByteSize(bytes).argument())),
            );
        }
    }
    command
}

pub(super) fn metrics_port() -> ContainerPort {
    ContainerPort {
        name: Some("metrics".into()),
        container_port: METRICS_PORT.into(),
        protocol: Some("TCP".into()),
        ..ContainerPort::default()
    }
}

pub(super) fn readiness_probe() -> Probe {
    let request = HTTPGetAction {
        path: Some("/readyz".into()),
        port: IntOrString::Int(METRICS_PORT.into()),
        ..HTTPGetAction::default()
    };
    Probe { http_get: Some(request), period_seconds: Some(2), timeout_seconds: Some(5), ..Probe::default() }
}

/// Requests and limits from the spec. The default requests cover an idle component plus some headroom.
pub(super) fn resources(specified: Option<&Resources>, component: Component) -> ResourceRequirements {
    let Some(specified) = specified.filter(|specified| !specified.is_default()) else {
        return requests("100m", default_memory(component));
    };
    let convert = |all: &BTreeMap<String, Quantity>| {
        let converted = all.iter().map(|(name, value)| (name.clone(), resource::Quantity(value.to_string())));
        (!all.is_empty()).then(|| converted.collect())
    };
    ResourceRequirements {
        requests: convert(&specified.requests),
        limits: convert(&specified.limits),
        ..ResourceRequirements::default()
    }
}

pub(super) fn default_memory(component: Component) -> &'static str {
    if component == Component::Agent { "128Mi" } else { "256Mi" }
}

fn requests(cpu: &str, memory: &str) -> ResourceRequirements {
    let requests = Some(quantities([("cpu", cpu), ("memory", memory)]));
    ResourceRequirements { requests, ..ResourceRequirements::default() }
}

/// A container through which the writes of block volumes pass. If memory reclaim made it wait for their dirty pages, it would
/// wait for itself. `PR_SET_IO_FLUSHER` prevents that, and needs the capability.
fn storage_server(seccomp: &str, plan: &Plan<'_>) -> SecurityContext {
    let mut context = host_writer(seccomp, plan.settings);
    if plan.cluster.spec.io_flusher != Some(false) {
        context.capabilities.get_or_insert_default().add = Some(vec!["SYS_RESOURCE".into()]);
    }
    context
}

/// An unprivileged container that writes to host directories. Kubernetes does not relabel those, so SELinux denies
/// them to the default container type.
fn host_writer(seccomp: &str, settings: &Settings) -> SecurityContext {
    let options = |type_| SELinuxOptions { type_: Some(type_), ..SELinuxOptions::default() };
    SecurityContext { se_linux_options: settings.selinux_type.clone().map(options), ..unprivileged(seccomp) }
}

/// A container that needs no access to the host.
pub(super) fn non_root(settings: &Settings) -> SecurityContext {
    SecurityContext {
        run_as_user: (!settings.openshift).then_some(NONROOT_USER),
        run_as_non_root: Some(true),
        ..unprivileged("RuntimeDefault")
    }
}

/// Runs as root, which owns the host directories, but without capabilities.
fn unprivileged(seccomp: &str) -> SecurityContext {
    SecurityContext {
        run_as_user: Some(0),
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities { drop: Some(vec!["ALL".into()]), add: None }),
        seccomp_profile: Some(SeccompProfile { type_: seccomp.into(), localhost_profile: None }),
        ..SecurityContext::default()
    }
}
