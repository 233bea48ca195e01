//! The workloads that serve other machines: gateways and the replicator.
//!
//! They keep no state on their nodes, so they can move at any time. [`objects`] builds their Kubernetes objects, and
//! [`observe`] reads their state.

pub mod objects;
pub mod observe;

use identity::Role;
use k8s_api::Condition;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, Secret};
use kube::ResourceExt;

use crate::Operator;
use crate::api::{self, ApiError, Object, apply_owned};
use crate::cluster::{Installation, network};
use crate::metadata_client::MetadataError;

/// The label that contains a pod's component.
pub const COMPONENT: &str = "app.kubernetes.io/component";

/// The kinds of workloads. Each has a ServiceAccount in the chart; a probe uses that of Samba.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An S3 or NFS server.
    Gateway,
    /// The pNFS data servers of an NFS server.
    DataServer,
    /// Samba, which mounts volumes like an application.
    Samba,
    /// Tries to mount a claim that Samba could not.
    MountProbe,
    /// The replicator.
    Replicator,
}

impl Kind {
    const ALL: [Kind; 5] = [Kind::Gateway, Kind::DataServer, Kind::Samba, Kind::MountProbe, Kind::Replicator];

    /// The value of the label [`COMPONENT`].
    pub fn component(self) -> &'static str {
        match self {
            Kind::Gateway => "gateway",
            Kind::DataServer => "pnfs",
            Kind::Samba => "smb",
            Kind::MountProbe => "smb-probe",
            Kind::Replicator => "replicator",
        }
    }

    /// The kind with this component.
    pub fn parse(component: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.component() == component)
    }

    /// The kind of a pod in the operator's namespace.
    pub fn of(pod: &Pod) -> Option<Kind> {
        pod.labels().get(objects::MANAGED_BY).filter(|manager| *manager == api::MANAGER)?;
        Kind::parse(pod.labels().get(COMPONENT)?)
    }

    /// The role and the name in a pod's certificate. A gateway pod's replacement gets the same name, and with it the NFS locks.
    pub fn identity(self, pod: &str, node: &str) -> Option<(Role, String)> {
        let gateway = |name: &str| Some((Role::Client, format!("{name}{}", identity::GATEWAY_SUFFIX)));
        match self {
            Kind::Gateway => gateway(pod),
            // The pods of a DaemonSet have a random suffix.
            Kind::DataServer => gateway(&format!("{}.{node}", pod.rsplit_once('-')?.0)),
            Kind::Samba | Kind::MountProbe => None,
            Kind::Replicator => Some((Role::Replicator, node.to_owned())),
        }
    }

    /// Whether a pod can be replaced while it may still be running, because its successor fences it.
    pub fn fences_itself(self) -> bool {
        matches!(self, Kind::Gateway | Kind::Replicator)
    }
}

/// Why a resource is not ready.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Obstacle {
    /// The reason for a condition.
    pub reason: &'static str,
    /// What is wrong, and what to do.
    pub message: String,
}

impl Obstacle {
    /// Creates an obstacle.
    pub fn new(reason: &'static str, message: impl ToString) -> Obstacle {
        Obstacle { reason, message: message.to_string() }
    }

    /// The Cluster's controller has not published an [`Installation`].
    pub fn no_cluster() -> Obstacle {
        Obstacle::new("NoCluster", "waiting for the Cluster; see `kubectl get clusters.holdfast.io`")
    }
}

/// Sets the condition `Ready`, with the message `fine` if there is no obstacle. Returns the obstacle's message.
pub fn set_readiness(
    conditions: &mut Vec<Condition>,
    obstacle: Option<Obstacle>,
    fine: &str,
) -> Option<String> {
    let Obstacle { reason, message } = obstacle.clone().unwrap_or_else(|| Obstacle::new("Working", fine));
    api::set_ready(conditions, obstacle.is_none(), reason.into(), message);
    obstacle.map(|obstacle| obstacle.message)
}

/// Why a reconcile stopped.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    /// The user has to act.
    #[error("{}", .0.message)]
    Blocked(Obstacle),
    /// The API server refused a request, or did not answer.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The metadata service refused a request, or did not answer.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl SyncError {
    /// The user has to act as `message` says.
    pub fn blocked(reason: &'static str, message: impl ToString) -> SyncError {
        SyncError::Blocked(Obstacle::new(reason, message))
    }

    /// What the status should report. Fails if the API server is unavailable, so that the reconcile is repeated.
    pub fn into_obstacle(self) -> Result<Obstacle, ApiError> {
        match self {
            SyncError::Blocked(obstacle) => Ok(obstacle),
            SyncError::Api(error) if error.is_refusal() => Ok(Obstacle::new("Refused", error)),
            SyncError::Api(error) => Err(error),
            SyncError::Metadata(error) => Ok(Obstacle::new("ClusterUnavailable", error)),
        }
    }
}

/// Applies the StatefulSet of a workload. It keeps its image and its networks until the cluster itself is updated.
pub async fn apply_set(
    operator: &Operator,
    installation: &Installation,
    owner: &impl Object,
    mut set: StatefulSet,
) -> Result<StatefulSet, ApiError> {
    let running = match installation.is_updated {
        true => None,
        false => api::get::<StatefulSet>(&operator.api(), &set.name_any()).await?,
    };
    if let Some(spec) = &mut set.spec {
        follow_cluster(&mut spec.template, installation, running.and_then(|set| Some(set.spec?.template)));
    }
    apply_owned(operator, owner, set).await
}

/// Attaches a workload to the storage network. Pass `running` while the cluster is being updated: the workload then keeps that
/// template's image and networks, so that a change that stops the update does not reach it.
pub fn follow_cluster(
    template: &mut PodTemplateSpec,
    installation: &Installation,
    running: Option<PodTemplateSpec>,
) {
    let labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
    let kind = labels.and_then(|labels| Kind::parse(labels.get(COMPONENT)?));
    let networks = match (&running, kind) {
        (Some(running), _) => network::attached(running),
        (None, Some(Kind::Gateway | Kind::DataServer)) => {
            network::attachment(&installation.cluster, "gateway")
        }
        (None, Some(Kind::Replicator)) => network::attachment(&installation.cluster, "replicator"),
        // Samba's data passes through the client of its node.
        (None, _) => None,
    };
    if let Some(networks) = networks {
        network::attach(template, networks);
    }
    if let Some(container) = running.and_then(|template| template.spec?.containers.into_iter().next())
        && let Some(pod) = &mut template.spec
    {
        pod.containers[0].image = container.image;
    }
}

/// Checks that a Secret in the operator's namespace exists and has these entries. A pod could not start otherwise.
pub async fn require_secret(operator: &Operator, name: &str, entries: &[&str]) -> Result<(), SyncError> {
    let Some(secret) = api::get::<Secret>(&operator.api(), name).await? else {
        let message =
            format!("Secret {name} does not exist; create it in namespace {}", operator.settings.namespace);
        return Err(SyncError::blocked("SecretMissing", message));
    };
    let data = secret.data.unwrap_or_default();
    match entries.iter().find(|entry| !data.contains_key(**entry)) {
        Some(entry) => {
            Err(SyncError::blocked("SecretMissing", format!("Secret {name} has no entry {entry}; add it")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::Cluster;
    use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};
    use serde_json::json;

    use super::objects::Workload;
    use super::{Installation, Kind, follow_cluster, network};

    #[test]
    fn a_workload_joins_the_storage_network_after_the_cluster() {
        let spec = json!({"network": {"attachment": "storage", "cidr": "192.0.2.0/24"}});
        let cluster = Cluster::new("hf", serde_json::from_value(spec).expect("a spec"));
        let installation = Installation { cluster, ..Installation::default() };
        let is_attached = |kind, running| {
            let set = Workload { owner: "a".into(), kind }.stateful_set(PodSpec::default(), 1);
            let mut template = set.spec.expect("a spec").template;
            follow_cluster(&mut template, &installation, running);
            network::attached(&template) == Some("storage")
        };
        assert_eq!(Kind::ALL.map(|kind| is_attached(kind, None)), [true, true, false, false, true]);
        assert!(!is_attached(Kind::Gateway, Some(PodTemplateSpec::default())));
    }
}
