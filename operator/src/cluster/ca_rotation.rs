//! The rotation of the CA. Its phases are those of [`CaState`].
//!
//! The CA's Secret contains both CAs and, in an annotation, the phase, so any operator can continue. Pods follow the trust
//! bundle, and report the certificates that they have loaded to the metadata leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use identity::{Authority, Role};
use k8s_api::Cluster;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;
use status::admin::{AdminAnswer, AdminRequest};
use status::ca::{CaMember, CaPhase, CaReport, CaRequest, CaState};

use crate::api::{ApiError, MANAGER, reason};
use crate::cluster::{authority, observe};
use crate::workload::objects::MANAGED_BY;
use crate::workload::{COMPONENT, Kind};
use crate::{Operator, events, standby};

/// On the Secret, this annotation contains the [`Progress`]. On a pod, it only changes.
const ANNOTATION: &str = "holdfast.io/ca-rotation";

/// The shortest phase, in seconds. Standby operators confirm nothing, and load the Secret within this time.
const PHASE_MIN: i64 = 3 * standby::RESYNC_INTERVAL.as_secs() as i64;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Progress {
    #[serde(flatten)]
    state: CaState,
    /// When the phase began, in seconds since 1970.
    since: i64,
    /// The nodes whose absent pods this rotation does not wait for.
    forgotten: BTreeSet<String>,
}

/// The Secret and its contents.
struct Stored {
    secret: Secret,
    authority: Arc<Authority>,
    progress: Progress,
}

/// Answers `holdfast cert status`, `rotate-ca` and `forget`.
pub async fn handle(cluster: &Cluster, operator: &Operator, request: CaRequest) -> AdminAnswer {
    answer(cluster, operator, request).await.unwrap_or_else(|error| AdminAnswer::later(format!("{error:#}")))
}

async fn answer(cluster: &Cluster, operator: &Operator, request: CaRequest) -> anyhow::Result<AdminAnswer> {
    let mut stored = Stored::read(cluster, operator).await?;
    let (pods, reported) = (pods(operator).await?, reported(operator).await?);
    match (request, stored.progress.state.phase) {
        (CaRequest::Rotate, CaPhase::Idle) => {
            stored.progress.forgotten.clear();
            let both = stored.authority.with_successor()?;
            stored.enter(CaPhase::Trust, both, cluster, operator).await?;
        }
        (CaRequest::Forget { .. }, CaPhase::Idle) => {
            return Ok(AdminAnswer::refused("no rotation is running, so nothing waits for the node"));
        }
        (CaRequest::Forget { node }, _) => {
            if let Err(why) = report(&stored.progress, &pods, &reported).absent_on(&node) {
                return Ok(AdminAnswer::refused(why));
            }
            stored.progress.forgotten.insert(node);
            stored.write(operator).await?;
        }
        (CaRequest::Status | CaRequest::Rotate, _) => {}
    }
    Ok(AdminAnswer::Ca(report(&stored.progress, &pods, &reported)))
}

/// Begins the next phase if all pods have confirmed the present one. Returns whether to call it again soon.
pub async fn step(cluster: &Cluster, operator: &Operator) -> bool {
    advance(cluster, operator).await.unwrap_or_else(|error| {
        tracing::warn!(error = format!("{error:#}"), "cannot check the rotation of the CA; will retry");
        true
    })
}

async fn advance(cluster: &Cluster, operator: &Operator) -> anyhow::Result<bool> {
    let mut stored = Stored::read(cluster, operator).await?;
    let Some(next) = stored.progress.state.next() else { return Ok(false) };
    let pods = pods(operator).await?;
    let report = report(&stored.progress, &pods, &reported(operator).await?);
    let is_late = |pod: &Pod| report.unconfirmed().any(|one| !one.is_away() && is_pod_of(one, pod));
    for pod in &pods {
        if is_late(pod) {
            refresh(pod, operator).await;
        }
    }
    if report.unconfirmed().count() == 0
        && (Timestamp::now().as_second() - stored.progress.since).abs() >= PHASE_MIN
    {
        let authority =
            stored.authority.select(&next.authorities).context("the Secret lacks the key of a CA")?;
        stored.enter(next.phase, authority, cluster, operator).await?;
    }
    Ok(true)
}

impl Stored {
    async fn read(cluster: &Cluster, operator: &Operator) -> anyhow::Result<Stored> {
        let secret = authority::read(cluster, operator).await?.context("the CA's Secret is missing")?;
        let authority = authority::parse(&secret).map_err(|blocked| anyhow!(blocked.message))?;
        let authorities = authority.fingerprints();
        let noted =
            secret.annotations().get(ANNOTATION).and_then(|text| serde_json::from_str::<Progress>(text).ok());
        // A Secret that was restored from memory has no annotation, and one that was overwritten has a stale one.
        let progress = noted.filter(|noted| noted.state.authorities == authorities).unwrap_or_else(|| {
            // A CA whose key is missing was added by an administrator, not by a rotation.
            let state = match authority.select(&authorities) {
                Some(_) => CaState::recovered(authorities),
                None => CaState { phase: CaPhase::Idle, authorities },
            };
            let since = secret.creation_timestamp().map_or(0, |at| at.0.as_second());
            Progress { state, since, forgotten: BTreeSet::new() }
        });
        Ok(Stored { secret, authority, progress })
    }

    async fn enter(
        &mut self,
        phase: CaPhase,
        authority: Authority,
        cluster: &Cluster,
        operator: &Operator,
    ) -> Result<(), ApiError> {
        self.progress.state = CaState { phase, authorities: authority.fingerprints() };
        (self.progress.since, self.authority) = (Timestamp::now().as_second(), Arc::new(authority));
        self.write(operator).await?;
        let (reason, message) = match phase {
            CaPhase::Idle => ("CARotated", "all pods trust only the new CA".to_owned()),
            _ => ("CARotating", format!("the rotation of the CA has entered the phase {phase}")),
        };
        tracing::info!("{message}");
        events::inform(&operator.client, cluster.object_ref(&()), reason, message).await;
        Ok(())
    }

    /// Fails if the Secret has changed since it was read.
    async fn write(&self, operator: &Operator) -> Result<(), ApiError> {
        let patch = Patch::Merge(json!({
            "metadata": {
                "resourceVersion": self.secret.resource_version(),
                "annotations": {ANNOTATION: json!(self.progress).to_string()},
            },
            "data": {
                "ca.crt": ByteString(self.authority.certificate().into()),
                "ca.key": ByteString(self.authority.key().into()),
            },
        }));
        let name = self.secret.name_any();
        let patched = authority::secrets(operator).patch(&name, &PatchParams::default(), &patch).await;
        patched.map(drop).map_err(|why| ApiError::new::<Secret>("patch", &name, why))
    }
}

/// The pods that have certificates.
async fn pods(operator: &Operator) -> Result<Vec<Pod>, ApiError> {
    let mut pods = observe::pods(operator, &format!("{MANAGED_BY}={MANAGER}")).await?;
    pods.retain(|pod| place(pod).is_some());
    Ok(pods)
}

/// The certificates that the processes have reported to the metadata leader.
async fn reported(operator: &Operator) -> anyhow::Result<Vec<CaMember>> {
    let service = operator.issuer.metadata_client().context("the operator is starting; try again")?;
    match service.admin(AdminRequest::Ca(CaRequest::Status)).await? {
        AdminAnswer::Ca(report) => Ok(report.members),
        _ => Err(anyhow!("unexpected answer from the metadata leader")),
    }
}

/// The role and the node name in the certificate of a pod that has been scheduled.
fn place(pod: &Pod) -> Option<(Role, String)> {
    let node = pod.spec.as_ref()?.node_name.as_ref()?;
    match Kind::of(pod) {
        Some(kind) => kind.identity(&pod.name_any(), node),
        None => Some((Role::parse(pod.labels().get(COMPONENT)?).ok()?, node.clone())),
    }
}

fn is_pod_of(member: &CaMember, pod: &Pod) -> bool {
    // The leader lists a gateway under that word instead of its certificate's role. Its name is unique.
    let is_gateway = member.node.ends_with(identity::GATEWAY_SUFFIX);
    place(pod).is_some_and(|(role, node)| node == member.node && (is_gateway || role.as_str() == member.role))
}

fn report(progress: &Progress, pods: &[Pod], reported: &[CaMember]) -> CaReport {
    let member = |pod: &Pod| {
        let (role, node) = place(pod)?;
        // Metadata servers of different sets may share a node. Each needs a report of its own, and the recent ones count.
        let is_twin = |other: &&Pod| {
            role == Role::Metadata && other.name_any() < pod.name_any() && place(other) == place(pod)
        };
        let mut own: Vec<&CaMember> = reported.iter().filter(|one| is_pod_of(one, pod)).collect();
        own.sort_by_key(|one| one.age_seconds.unwrap_or(u64::MAX));
        let heard = own.get(pods.iter().filter(is_twin).count());
        Some(CaMember {
            node,
            role: role.to_string(),
            automatic: true,
            age_seconds: heard.and_then(|heard| heard.age_seconds),
            certificate: heard.and_then(|heard| heard.certificate.clone()),
        })
    };
    let mut members: Vec<CaMember> = pods.iter().filter_map(member).collect();
    if progress.state.phase != CaPhase::Idle {
        members.retain(|member| !(member.is_away() && progress.forgotten.contains(&member.node)));
    }
    members.sort_by(|a, b| (&a.node, &a.role).cmp(&(&b.node, &b.role)));
    CaReport { state: progress.state.clone(), members }
}

/// Changes an annotation, so that the kubelet updates the pod's trust bundle now instead of within about 90 seconds.
async fn refresh(pod: &Pod, operator: &Operator) {
    let api: Api<Pod> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    let period = (Timestamp::now().as_second() / PHASE_MIN).to_string();
    if pod.annotations().get(ANNOTATION) == Some(&period) {
        return;
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: period}}}));
    if let Err(error) = api.patch(&pod.name_any(), &PatchParams::default(), &patch).await {
        tracing::debug!(error = reason(&error), "cannot annotate a pod; it gets the trust bundle later");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use status::CertificateReport;
    use status::ca::{CaMember, CaState};

    use super::{Progress, report};

    #[test]
    fn a_phase_waits_for_every_scheduled_pod_unless_it_is_away_and_forgotten() {
        let state = CaState::recovered(vec!["new".into(), "old".into()]);
        let pods = [Some("done"), Some("late"), Some("away"), Some("gone"), None].map(|node| {
            let metadata = json!({"labels": {"app.kubernetes.io/component": "agent"}});
            serde_json::from_value(json!({"metadata": metadata, "spec": {"nodeName": node}})).expect("a pod")
        });
        let reported = [("done", "new"), ("late", "old"), ("deleted", "old")].map(|(node, signer)| {
            let (signed_by, trusted) = (Some(signer.into()), state.authorities.clone());
            let certificate = Some(CertificateReport { signed_by, trusted, ..CertificateReport::default() });
            CaMember {
                node: node.into(),
                role: "agent".into(),
                automatic: false,
                age_seconds: Some(0),
                certificate,
            }
        });
        let progress = Progress { state, since: 0, forgotten: ["gone".into(), "late".into()].into() };
        let line = report(&progress, &pods, &reported).progress().expect("a rotation");
        assert!(line.ends_with("waiting for agent away (away), agent late"), "{line}");
    }

    #[test]
    fn each_metadata_server_on_a_node_must_confirm() {
        let state = CaState::recovered(vec!["new".into(), "old".into()]);
        let pods = ["hf-metadata-0", "hf-metadata-3"].map(|name| {
            let metadata = json!({"name": name, "labels": {"app.kubernetes.io/component": "metadata"}});
            serde_json::from_value(json!({"metadata": metadata, "spec": {"nodeName": "a"}})).expect("a pod")
        });
        let member = |signer: &&str| {
            let (signed_by, trusted) = (Some((*signer).into()), state.authorities.clone());
            let certificate = Some(CertificateReport { signed_by, trusted, ..CertificateReport::default() });
            CaMember {
                node: "a".into(),
                role: "metadata".into(),
                automatic: false,
                age_seconds: Some(0),
                certificate,
            }
        };
        let progress = Progress { state: state.clone(), since: 0, forgotten: [].into() };
        for (signers, unconfirmed) in [(&["new", "new"][..], 0), (&["new", "old"], 1), (&["new"], 1)] {
            let reported: Vec<CaMember> = signers.iter().map(member).collect();
            assert_eq!(report(&progress, &pods, &reported).unconfirmed().count(), unconfirmed, "{signers:?}");
        }
    }
}
