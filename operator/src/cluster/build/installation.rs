//! What the pods of gateways and of the replicator take from the Cluster.

use k8s_api::{Cluster, Resources, Toleration};
use k8s_openapi::api::core::v1::{Container, EmptyDirVolumeSource, PodSpec, Volume};
use kube::api::ObjectMeta;
use uuid::Uuid;

use super::pods::{self, METRICS_PORT, PROOF_DIR};
use super::scheduling::{schedule, schedule_everywhere, toleration};
use super::{Component, Plan, SEED_REPLICAS};
use crate::settings::Settings;

/// A cluster as its controller last saw it.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Installation {
    /// The resource, without the parts that change while it runs.
    pub cluster: Cluster,
    /// The operator's settings.
    pub settings: Settings,
    /// The cluster ID.
    pub id: Uuid,
    /// Whether the cluster's own pods are up to date.
    pub is_updated: bool,
    /// The flags with which a process enrolls and finds the metadata service.
    pub flags: Vec<String>,
}

impl Installation {
    /// The installation that a plan describes.
    pub fn new(plan: &Plan<'_>, is_updated: bool) -> Installation {
        let ObjectMeta { name, uid, .. } = plan.cluster.metadata.clone();
        let metadata = ObjectMeta { name, uid, ..ObjectMeta::default() };
        let flags = vec![
            format!("--metadata={}", plan.replicas[..SEED_REPLICAS].join(",")),
            "--certs=/tmp/certs".to_owned(),
            format!("--enroll={}", plan.identity),
            format!("--proof={PROOF_DIR}"),
            format!("--metrics=0.0.0.0:{METRICS_PORT}"),
        ];
        let cluster = Cluster { metadata, spec: plan.cluster.spec.clone(), status: None };
        Installation { cluster, settings: plan.settings.clone(), id: plan.id, is_updated, flags }
    }

    /// An unprivileged pod that runs `holdfast SUBCOMMAND` with the chart's ServiceAccount for `component`.
    pub fn pod(
        &self,
        component: &str,
        subcommand: &str,
        resources: &Resources,
        tolerations: &[Toleration],
    ) -> PodSpec {
        let container = Container {
            command: Some(pods::words(&format!("holdfast {subcommand}"))),
            resources: Some(pods::resources(Some(resources), Component::Client)),
            security_context: Some(pods::non_root(&self.settings)),
            termination_message_policy: Some("FallbackToLogsOnError".into()),
            volume_mounts: Some(vec![pods::mount("tmp", "/tmp")]),
            ..pods::base_container(component, &self.cluster, &self.settings)
        };
        let empty_dir = Some(EmptyDirVolumeSource::default());
        let mut pod = PodSpec {
            service_account_name: Some(format!("holdfast-{component}")),
            containers: vec![container],
            volumes: Some(vec![Volume { name: "tmp".into(), empty_dir, ..Volume::default() }]),
            ..pods::base_pod(&self.settings)
        };
        schedule_everywhere(&mut pod, &self.settings);
        // A pod that tolerates every taint could be scheduled on a lost node again.
        pod.tolerations =
            (!tolerations.is_empty()).then(|| tolerations.iter().cloned().map(toleration).collect());
        pod
    }

    /// Makes a pod a member of the cluster: it gets a certificate, serves metrics and reports its readiness.
    pub fn enroll(&self, pod: &mut PodSpec) {
        pod.volumes.get_or_insert_default().push(pods::proof_volume(&self.cluster, self.id));
        let container = &mut pod.containers[0];
        container.command.get_or_insert_default().extend(self.flags.iter().cloned());
        container.volume_mounts.get_or_insert_default().push(pods::mount("proof", PROOF_DIR));
        container.ports = Some(vec![pods::metrics_port()]);
        container.readiness_probe = Some(pods::readiness_probe());
    }

    /// Schedules a pod on the storage nodes, at normal priority.
    pub fn on_storage_nodes(&self, pod: &mut PodSpec) {
        schedule(pod, &self.cluster, Component::Agent, &self.settings);
        pod.priority_class_name = None;
    }
}
