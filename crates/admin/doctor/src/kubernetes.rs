//! What the Kubernetes API server knows about an installation. The crate `operator` gathers it.

use std::collections::BTreeSet;

/// The facts from the API server.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Kubernetes {
    /// Holdfast's namespace.
    pub namespace: String,
    /// The name of the Helm release, if it is known.
    pub release: Option<String>,
    /// The chart value `kubeletDir`.
    pub kubelet_dir: String,
    /// What could not be read, and why.
    pub errors: Vec<String>,
    /// The Cluster resources; `None` if they could not be read.
    pub clusters: Option<Vec<Cluster>>,
    /// Holdfast's pods that are not terminating; `None` if they could not be read.
    pub pods: Option<Vec<Pod>>,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// The claims that are bound to Holdfast volumes, as `namespace/claim`.
    pub claims: BTreeSet<String>,
    /// Those of them whose PersistentVolume names a key Secret.
    pub claims_with_secret: BTreeSet<String>,
    /// The claims that wait for a Holdfast volume.
    pub pending_claims: Vec<PendingClaim>,
    /// The pods of applications that cannot mount a Holdfast volume, or have lost their mount.
    pub failed_mounts: Vec<FailedMount>,
    /// The Gateways that are not ready, or degraded.
    pub unready_gateways: Vec<Unready>,
    /// The Sites that are not ready.
    pub unready_sites: Vec<Unready>,
    /// The Replications that are not ready.
    pub unready_replications: Vec<Unready>,
    /// The BackupPlans that are not ready.
    pub unready_backup_plans: Vec<Unready>,
}

impl Kubernetes {
    pub(crate) fn pods_of<'a>(&'a self, component: &'a str) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().flatten().filter(move |pod| pod.component == component)
    }

    pub(crate) fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Whether a node is known not to be Ready.
    pub(crate) fn is_down(&self, node: &str) -> bool {
        self.node(node).is_some_and(|node| !node.is_ready)
    }

    /// Whether the namespace has neither a pod of Holdfast nor a Cluster.
    pub(crate) fn is_empty(&self) -> bool {
        self.pods.as_ref().is_some_and(Vec::is_empty) && self.clusters.as_ref().is_none_or(Vec::is_empty)
    }

    /// Whether a component is known to have no pod.
    pub(crate) fn lacks(&self, component: &str) -> bool {
        self.pods.is_some() && !self.is_empty() && self.pods_of(component).next().is_none()
    }
}

/// A Cluster resource.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Cluster {
    /// Its name.
    pub name: String,
    /// Its phase.
    pub phase: String,
    /// The reason of its condition `Ready`.
    pub reason: String,
    /// Its message.
    pub message: String,
    /// The operator's advice.
    pub next_action: Option<String>,
    /// The message of its condition `KmsReady`, if that is false.
    pub kms_problem: Option<String>,
    /// The message of its condition `SpotNodesAvoided`, if that is false.
    pub spot_problem: Option<String>,
    /// The message of its condition `MetadataSurvivesZoneLoss`, if that is false.
    pub zone_problem: Option<String>,
    /// The message of its condition `DrainWaiting`, if that is true.
    pub waiting_drain: Option<String>,
    /// The number of metadata replicas that should vote in partition 0.
    pub voters: usize,
    /// The metadata pods outside set 0.
    pub further_servers: Vec<String>,
}

/// A resource whose condition `Ready` is not true, or whose condition `Degraded` is.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Unready {
    /// Its name.
    pub name: String,
    /// It is ready, and the condition is `Degraded`.
    pub is_degraded: bool,
    /// The reason of the condition.
    pub reason: String,
    /// The message of the condition.
    pub message: String,
    /// The affected claims, as `namespace/claim`.
    pub claims: Vec<String>,
}

/// A node.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its condition `Ready`.
    pub is_ready: bool,
    /// The release of its kernel.
    pub kernel: String,
    /// Its kubelet is known not to have registered the CSI driver.
    pub lacks_driver: bool,
    /// The default of kubelet's directory in the node's distribution.
    pub usual_kubelet_dir: String,
}

/// A pod of Holdfast.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Pod {
    /// Its name.
    pub name: String,
    /// Its label `app.kubernetes.io/component`.
    pub component: String,
    /// Its node; empty until it is scheduled.
    pub node: String,
    /// The image of its first container.
    pub image: String,
    /// The memory request of that container in bytes.
    pub memory_request: Option<u64>,
    /// Its CPU request, as a Kubernetes quantity.
    pub cpu_request: Option<String>,
    /// For how long it has been ready; `None` if it is not.
    pub ready_seconds: Option<u64>,
    /// Why it does not run.
    pub problem: Option<PodProblem>,
}

/// Why a pod does not run.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PodProblem {
    /// The reason that Kubernetes reports, such as `CrashLoopBackOff`.
    pub reason: String,
    /// The message that goes with it.
    pub message: String,
    /// The operator's advice.
    pub next_action: String,
}

/// A claim that waits for a Holdfast volume.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PendingClaim {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its age.
    pub seconds: u64,
    /// The message of its latest `ProvisioningFailed` event.
    pub error: Option<String>,
}

/// A pod with a current `FailedMount` or `FailedMapVolume` event about a Holdfast volume.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct FailedMount {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's node.
    pub node: String,
    /// The claim, as `namespace/claim`.
    pub claim: String,
    /// The pod had the mount, and has lost it.
    pub is_lost: bool,
    /// The event's message.
    pub message: String,
}
