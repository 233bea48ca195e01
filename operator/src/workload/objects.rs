//! Pure functions that build the objects of a workload.

use std::collections::BTreeMap;

use k8s_api::{Exposure, ServiceType};
use k8s_openapi::api::apps::v1::{
    DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy, RollingUpdateDaemonSet, StatefulSet, StatefulSetSpec,
};
use k8s_openapi::api::core::v1::{
    KeyToPath, PodSpec, PodTemplateSpec, SecretVolumeSource, Service, ServicePort, ServiceSpec,
    TopologySpreadConstraint, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{COMPONENT, Kind};
use crate::api::{MANAGER, string_map};

/// The label that names the controller of an object.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// The label that names the resource to which an object belongs.
pub const INSTANCE: &str = "app.kubernetes.io/instance";

/// Identifies the objects of one workload.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The name of the resource that owns it.
    pub owner: String,
    /// What it runs.
    pub kind: Kind,
}

impl Workload {
    /// The name of its objects.
    pub fn name(&self) -> String {
        let kind = if self.kind == Kind::Samba { Kind::Gateway } else { self.kind };
        format!("{}-{}", self.owner, kind.component())
    }

    fn labels(&self) -> BTreeMap<String, String> {
        string_map([
            ("app.kubernetes.io/name", "holdfast"),
            (INSTANCE, &self.owner),
            (COMPONENT, self.kind.component()),
            (MANAGED_BY, MANAGER),
        ])
    }

    /// The name and labels of its objects.
    pub fn meta(&self) -> ObjectMeta {
        ObjectMeta { name: Some(self.name()), labels: Some(self.labels()), ..ObjectMeta::default() }
    }

    /// Selects its pods.
    pub fn selector(&self) -> LabelSelector {
        LabelSelector { match_labels: Some(self.labels()), ..LabelSelector::default() }
    }

    /// Selects its objects in a list request.
    pub fn query(&self) -> String {
        self.labels().iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
    }

    fn template(&self, pod: PodSpec) -> PodTemplateSpec {
        PodTemplateSpec { metadata: Some(ObjectMeta { name: None, ..self.meta() }), spec: Some(pod) }
    }

    /// A StatefulSet, because its pods have stable names, and an evicted pod stops before its successor starts.
    pub fn stateful_set(&self, mut pod: PodSpec, replicas: i32) -> StatefulSet {
        pod.topology_spread_constraints = Some(vec![TopologySpreadConstraint {
            label_selector: Some(self.selector()),
            max_skew: 1,
            topology_key: "kubernetes.io/hostname".into(),
            when_unsatisfiable: "ScheduleAnyway".into(),
            ..TopologySpreadConstraint::default()
        }]);
        let spec = StatefulSetSpec {
            selector: self.selector(),
            template: self.template(pod),
            replicas: Some(replicas),
            // With the default policy, a pod that cannot start would block the update that repairs it.
            pod_management_policy: Some("Parallel".into()),
            service_name: Some(self.name()),
            ..StatefulSetSpec::default()
        };
        StatefulSet { metadata: self.meta(), spec: Some(spec), status: None }
    }

    /// A DaemonSet whose pods are all updated at once: they must agree with their server, and a dead node must not delay that.
    pub fn daemon_set(&self, pod: PodSpec) -> DaemonSet {
        let all = RollingUpdateDaemonSet {
            max_unavailable: Some(IntOrString::String("100%".into())),
            max_surge: None,
        };
        let spec = DaemonSetSpec {
            selector: self.selector(),
            template: self.template(pod),
            update_strategy: Some(DaemonSetUpdateStrategy { type_: None, rolling_update: Some(all) }),
            ..DaemonSetSpec::default()
        };
        DaemonSet { metadata: self.meta(), spec: Some(spec), status: None }
    }

    /// A Service from `port` to the pods' `target`. With `networks`, it keeps the clients' addresses so that they can be checked.
    pub fn service(&self, exposure: &Exposure, (port, target): (u16, u16), networks: &[String]) -> Service {
        let port = ServicePort {
            port: port.into(),
            target_port: Some(IntOrString::Int(target.into())),
            protocol: Some("TCP".into()),
            ..ServicePort::default()
        };
        let is_filtered = !networks.is_empty() && exposure.r#type != ServiceType::ClusterIP;
        let is_balanced = exposure.r#type == ServiceType::LoadBalancer;
        let spec = ServiceSpec {
            type_: Some(format!("{:?}", exposure.r#type)),
            selector: Some(self.labels()),
            ports: Some(vec![port]),
            external_traffic_policy: is_filtered.then(|| "Local".into()),
            load_balancer_source_ranges: (is_filtered && is_balanced).then(|| networks.to_vec()),
            ..ServiceSpec::default()
        };
        let annotations = Some(exposure.annotations.clone()).filter(|all| !all.is_empty());
        Service { metadata: ObjectMeta { annotations, ..self.meta() }, spec: Some(spec), status: None }
    }
}

/// Appends flags to a pod's command.
pub fn add_flags(pod: &mut PodSpec, flags: impl IntoIterator<Item = String>) {
    pod.containers[0].command.get_or_insert_default().extend(flags);
}

/// Where [`add_volume`] mounts the volume with this name.
pub fn volume_dir(name: &str) -> String {
    format!("/mnt/{name}")
}

/// Mounts a volume, and returns its directory.
pub fn add_volume(pod: &mut PodSpec, volume: Volume) -> String {
    let dir = volume_dir(&volume.name);
    let mount = VolumeMount { name: volume.name.clone(), mount_path: dir.clone(), ..VolumeMount::default() };
    pod.containers[0].volume_mounts.get_or_insert_default().push(mount);
    pod.volumes.get_or_insert_default().push(volume);
    dir
}

/// Mounts these entries of a Secret, or all if none is named, and returns their directory.
pub fn add_secret(pod: &mut PodSpec, volume: &str, secret: &str, entries: &[&str]) -> String {
    let item = |entry: &&str| KeyToPath { key: (*entry).into(), path: (*entry).into(), mode: None };
    let source = SecretVolumeSource {
        secret_name: Some(secret.into()),
        items: (!entries.is_empty()).then(|| entries.iter().map(item).collect()),
        ..SecretVolumeSource::default()
    };
    add_volume(pod, Volume { name: volume.into(), secret: Some(source), ..Volume::default() })
}
