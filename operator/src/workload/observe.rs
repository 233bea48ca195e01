//! The state of a workload: its pods, and the address at which clients reach it.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::ResourceExt;

use super::Obstacle;
use super::objects::Workload;
use crate::Operator;
use crate::api::ApiError;
use crate::cluster::{self, host_and_port};

/// A host name or IP address, and a port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// An IPv6 address has no brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&host_and_port(&self.host, self.port))
    }
}

/// The number of ready pods, and of desired ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Count(pub i32, pub i32);

impl std::fmt::Display for Count {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.0, self.1)
    }
}

/// The pods of a workload.
pub async fn pods(operator: &Operator, workload: &Workload) -> Result<Vec<Pod>, ApiError> {
    cluster::pods(operator, &workload.query()).await
}

fn is_ready(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|one| one.type_ == "Ready" && one.status == "True")
}

/// Whether a pod's volumes are not all mounted. Kubelet creates the sandbox once they are.
pub fn waits_for_volumes(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).is_none_or(|phase| phase == "Pending")
        && !conditions.any(|one| one.type_ == "PodReadyToStartContainers" && one.status == "True")
}

/// Counts the pods of a StatefulSet that are ready and have its current template.
pub fn count(set: &StatefulSet, pods: &[Pod]) -> Count {
    let status = set.status.as_ref().filter(|status| status.observed_generation == set.metadata.generation);
    let revision = status.and_then(|status| status.update_revision.as_ref());
    let ready =
        pods.iter().filter(|pod| is_ready(pod) && pod.labels().get("controller-revision-hash") == revision);
    Count(ready.count() as i32, set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1))
}

/// Why some pods of a workload are not ready, if that is so.
pub fn shortage(workload: &Workload, Count(ready, wanted): Count, pods: &[Pod]) -> Option<Obstacle> {
    (ready < wanted).then(|| match pods.iter().find_map(cluster::problem) {
        Some(problem) => Obstacle::new("PodFailing", format!("pod {}: {}", problem.of, problem.message)),
        None => {
            let message = format!("{ready} of {wanted} pods of {} are up to date and ready", workload.name());
            Obstacle::new("PodsStarting", message)
        }
    })
}

/// The address of a Service inside the Kubernetes cluster.
pub fn cluster_address(service: &Service) -> Option<Address> {
    let spec = service.spec.as_ref()?;
    Some(Address {
        host: spec.cluster_ip.clone()?,
        port: spec.ports.as_ref()?.first()?.port.try_into().ok()?,
    })
}

/// The port that a Service has on the nodes.
pub fn node_port(service: &Service) -> Option<u16> {
    service.spec.as_ref()?.ports.as_ref()?.first()?.node_port?.try_into().ok()
}

/// The addresses at which clients reach a Service, according to its type.
pub fn addresses(service: &Service, pods: &[Pod]) -> Vec<Address> {
    let Some(inside) = cluster_address(service) else { return Vec::new() };
    match service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) {
        Some("LoadBalancer") => {
            let ingress = service.status.as_ref().and_then(|status| status.load_balancer.clone()?.ingress);
            let hosts = ingress.into_iter().flatten().filter_map(|one| one.ip.or(one.hostname));
            hosts.map(|host| Address { host, port: inside.port }).collect()
        }
        Some("NodePort") => {
            let hosts = pods.iter().filter_map(|pod| pod.status.as_ref()?.host_ip.clone());
            hosts.filter_map(|host| Some(Address { host, port: node_port(service)? })).collect()
        }
        _ => vec![inside],
    }
}

/// Whether a Service has asked for a load balancer and has none yet.
pub fn awaits_load_balancer(service: &Service) -> bool {
    let is_balanced = service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
    is_balanced && addresses(service, &[]).is_empty()
}
