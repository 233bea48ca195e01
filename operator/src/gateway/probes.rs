//! Keeps a claim that cannot be mounted from stopping the other shares of an SMB gateway.
//!
//! Kubelet starts a pod only when all its volumes are mounted. The operator cannot predict a failure, because it may not read
//! the keys of other namespaces. So it reads the events of a Samba pod that waits for its volumes, and moves each failing
//! claim to a *probe*: a StatefulSet whose idle pod mounts only that claim. Once the probe's pod is ready, the claim returns
//! to Samba. The probes are the only state.

use std::collections::BTreeMap;

use k8s_api::{Gateway, Protocol};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ListParams;

use super::exports::Exported;
use super::{Context, pods, samba};
use crate::api::{ApiError, apply_owned, delete};
use crate::workload::objects::Workload;
use crate::workload::observe::waits_for_volumes;
use crate::workload::{Kind, Obstacle};

/// The label with the volume's ID, which tells the probes of a gateway apart.
const VOLUME: &str = "holdfast.io/probed-volume";

/// The annotation with the error of the mount.
const ERROR: &str = "holdfast.io/mount-error";

/// How long a pod may wait for its volumes before a claim is taken out.
const PATIENCE_SECONDS: i64 = 60;

/// Kubelet retries failing mounts at the same pace. A mount whose last error is this much older than another's has succeeded.
const RECENT_SECONDS: i64 = 10;

/// The errors of mounts, by the export's name.
type Failures = BTreeMap<String, String>;

fn workload(gateway: &Gateway) -> Workload {
    Workload { owner: gateway.name_any(), kind: Kind::MountProbe }
}

/// At most 52 characters, the limit for a StatefulSet.
fn name(gateway: &Gateway, export: &Exported) -> String {
    format!("{}-v{}", gateway.name_any(), export.bound.id)
}

/// Creates and deletes the probes. `pods` are those of Samba. Returns the exports that Samba must leave out, by name.
pub(super) async fn sync(
    context: Context<'_>,
    exports: &[Exported],
    pods: &[Pod],
) -> Result<Vec<(String, Obstacle)>, ApiError> {
    let Context { gateway, operator, .. } = context;
    if gateway.spec.protocol != Protocol::Smb {
        return Ok(Vec::new());
    }
    let api = operator.api::<StatefulSet>();
    let probes = api.list(&ListParams::default().labels(&workload(gateway).query())).await;
    let probes = probes.map_err(|why| ApiError::new::<StatefulSet>("list", "objects", why))?.items;
    let still_failing = |export: &Exported| {
        let probe = probes.iter().find(|probe| probe.name_any() == name(gateway, export))?;
        let is_mounted = probe.status.as_ref().is_some_and(|status| status.ready_replicas > Some(0));
        let error = probe.annotations().get(ERROR).cloned().unwrap_or_default();
        (!is_mounted).then(|| (export.name.clone(), error))
    };
    let known: Failures = exports.iter().filter_map(still_failing).collect();
    let mut all = known.clone();
    for pod in pods {
        all.extend(failures(context, exports, pod).await?);
    }
    // Leaving out every claim helps nobody, and the cause is then more likely the node.
    let failing = [all, known].into_iter().find(|failing| failing.len() < exports.len()).unwrap_or_default();

    let (mut kept, mut left_out) = (Vec::new(), Vec::new());
    for (export, error) in exports.iter().filter_map(|export| Some((export, failing.get(&export.name)?))) {
        apply_owned(operator, gateway, probe(context, export, error)).await?;
        kept.push(name(gateway, export));
        let message = format!("export {} is left out until its claim can be mounted: {error}", export.name);
        left_out.push((export.name.clone(), Obstacle::new("MountFailed", message)));
    }
    for name in probes.iter().map(ResourceExt::name_any).filter(|name| !kept.contains(name)) {
        delete(&api, &name).await?;
    }
    Ok(left_out)
}

/// The mounts that have kept a pod from starting for too long.
async fn failures(context: Context<'_>, exports: &[Exported], pod: &Pod) -> Result<Failures, ApiError> {
    let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0.as_second());
    let is_late = created.is_some_and(|at| Timestamp::now().as_second() - at >= PATIENCE_SECONDS);
    if !is_late || !waits_for_volumes(pod) || pod.metadata.deletion_timestamp.is_some() {
        return Ok(Failures::new());
    }
    let of_pod = format!("reason=FailedMount,involvedObject.uid={}", pod.uid().unwrap_or_default());
    let events = context.operator.api::<Event>().list(&ListParams::default().fields(&of_pod)).await;
    let events = events.map_err(|why| ApiError::new::<Event>("list", "objects in this namespace", why))?;
    let failure = |event: Event| {
        let (at, message) = (event.last_timestamp?.0.as_second(), event.message?);
        // Only the message names the PersistentVolume. It comes first; the claim's owner can influence the rest.
        let alias = message.split('"').nth(1)?;
        let export = exports.iter().find(|export| samba::alias_name(context.gateway, export) == alias)?;
        Some((at, export.name.clone(), message))
    };
    let mut all: Vec<_> = events.into_iter().filter_map(failure).collect();
    all.sort();
    let newest = all.last().map_or(0, |(at, ..)| *at);
    Ok(all
        .into_iter()
        .filter(|(at, ..)| newest - at <= RECENT_SECONDS)
        .map(|(_, name, why)| (name, why))
        .collect())
}

fn probe(context: Context<'_>, export: &Exported, error: &str) -> StatefulSet {
    let (Context { gateway, installation, .. }, spec) = (context, &context.gateway.spec);
    let mut pod =
        installation.pod(Kind::Samba.component(), "operator idle", &spec.resources, &spec.tolerations);
    // A read-only mount cannot change the files' group, whatever `fsGroup` the platform gives the pod.
    samba::mount(&mut pod, gateway, export, true);
    pod.node_selector = samba::node_selector(installation);
    pods::add_node_selector(&mut pod, gateway);
    let mut set = workload(gateway).stateful_set(pod, 1);
    let label = || (VOLUME.to_owned(), export.bound.id.to_string());
    set.metadata.name = Some(name(gateway, export));
    set.annotations_mut().insert(ERROR.into(), error.into());
    if let Some(spec) = &mut set.spec {
        spec.selector.match_labels.get_or_insert_default().extend([label()]);
        spec.template.metadata.get_or_insert_default().labels.get_or_insert_default().extend([label()]);
    }
    set
}
