//! The pre-uninstall check. Pods with Holdfast volumes cannot terminate once the CSI driver is gone.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod, PodSpec, PodStatus, Volume};
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use crate::cache::list;
use crate::workload::Kind;
use crate::workload::objects::INSTANCE;

/// The maximum number of pods that the error lists by name.
const NAMED_MAX: usize = 20;

/// Fails if any pod still needs the CSI driver or the operator.
pub async fn may_uninstall() -> anyhow::Result<()> {
    let client = crate::connect().await?;
    let volumes = list::trimmed(&Api::<PersistentVolume>::all(client.clone()), ListParams::default()).await?;
    let mut pods = Vec::new();
    let keep = |pod: Pod| pods.extend(essentials(pod));
    list::for_each(&Api::all(client), ListParams::default(), keep).await?;
    let gateways = gateways(&pods);
    anyhow::ensure!(
        gateways.is_empty(),
        "cannot uninstall: gateways are still serving; run `kubectl delete gateways.holdfast.io {}` in Holdfast's \
         namespace, then uninstall again",
        Vec::from_iter(gateways).join(" ")
    );
    let consumers = consumers(&volumes, &pods);
    if consumers.is_empty() {
        return Ok(());
    }
    let named = consumers.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    let more = consumers.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    anyhow::bail!(
        "cannot uninstall: Holdfast volumes are mounted in {named}{more}; delete these pods or \
         scale their workloads to 0, then uninstall again"
    )
}

/// What the check needs of a pod, if it is one of Holdfast's workloads or has claims.
fn essentials(mut pod: Pod) -> Option<Pod> {
    let (name, spec) = (pod.name_any(), pod.spec.take()?);
    let claims: Vec<Volume> =
        spec.volumes.iter().flatten().filter(|volume| claim_of(&name, volume).is_some()).cloned().collect();
    if claims.is_empty() && Kind::of(&pod).is_none() {
        return None;
    }
    (pod.metadata.managed_fields, pod.metadata.annotations) = (None, None);
    pod.spec = Some(PodSpec { node_name: spec.node_name, volumes: Some(claims), ..PodSpec::default() });
    pod.status = pod.status.map(|status| PodStatus { phase: status.phase, ..PodStatus::default() });
    Some(pod)
}

/// The gateways that have pods. They could not restart or renew their certificates without the operator.
fn gateways(pods: &[Pod]) -> BTreeSet<&str> {
    let serving = pods.iter().filter(|pod| matches!(Kind::of(pod), Some(Kind::Gateway | Kind::Samba)));
    serving.filter_map(|pod| pod.labels().get(INSTANCE)).map(String::as_str).collect()
}

/// The name of the claim behind a volume of the pod named `pod`, if there is one.
pub(crate) fn claim_of(pod: &str, volume: &Volume) -> Option<String> {
    match &volume.persistent_volume_claim {
        Some(claim) => Some(claim.claim_name.clone()),
        // Kubernetes names the claim of a generic ephemeral volume after the pod and the volume.
        None => volume.ephemeral.as_ref().map(|_| format!("{pod}-{}", volume.name)),
    }
}

/// The pods that may have a Holdfast volume mounted, as `namespace/name`.
fn consumers(volumes: &[PersistentVolume], pods: &[Pod]) -> Vec<String> {
    let claims: BTreeSet<(String, String)> = volumes
        .iter()
        .filter_map(|volume| {
            let spec = volume.spec.as_ref()?;
            spec.csi.as_ref().filter(|csi| csi.driver == crate::DRIVER)?;
            let claim = spec.claim_ref.as_ref()?;
            Some((claim.namespace.clone()?, claim.name.clone()?))
        })
        .collect();
    let uses = |pod: &&Pod| {
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let is_on_node = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mut claimed = volumes.filter_map(|volume| claim_of(&name, volume));
        is_on_node
            && !matches!(phase, Some("Succeeded" | "Failed"))
            && claimed.any(|claim| claims.contains(&(namespace.clone(), claim)))
    };
    pods.iter()
        .filter(uses)
        .map(|pod| format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::consumers;
    use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
    use serde_json::{Value, json};

    #[test]
    fn only_pods_that_may_have_our_volumes_count() {
        let volume = |driver: &str, claim: &str| -> PersistentVolume {
            let claim = json!({"namespace": "apps", "name": claim});
            serde_json::from_value(
                json!({"spec": {"csi": {"driver": driver, "volumeHandle": "h"}, "claimRef": claim}}),
            )
            .expect("a volume")
        };
        let pod = |name: &str, phase: &str, volume: Value| -> Pod {
            serde_json::from_value(json!({
                "metadata": {"namespace": "apps", "name": name},
                "spec": {"nodeName": "n", "containers": [], "volumes": [volume]},
                "status": {"phase": phase},
            }))
            .expect("a pod")
        };
        let claim = |name: &str| json!({"name": "v", "persistentVolumeClaim": {"claimName": name}});
        let volumes = [
            volume("csi.holdfast.io", "data"),
            volume("csi.holdfast.io", "short-v"),
            volume("csi.example.com", "other"),
        ];
        let pods = [
            pod("db", "Running", claim("data")),
            pod("done", "Succeeded", claim("data")),
            pod("elsewhere", "Running", claim("other")),
            pod("short", "Running", json!({"name": "v", "ephemeral": {}})),
            pod("plain", "Running", json!({"name": "v", "emptyDir": {}})),
        ];
        assert_eq!(consumers(&volumes, &pods), ["apps/db", "apps/short"]);
    }
}
