//! The Samba pod and its claims.
//!
//! A pod can only mount claims of its own namespace. Each exported volume therefore gets an *alias*: a second PersistentVolume
//! with the same handle and the reclaim policy `Retain`, and a claim for it in the operator's namespace.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use k8s_api::{Gateway, Protocol};
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimVolumeSource,
    PersistentVolumeSpec, PodSpec, Probe, TCPSocketAction, Volume, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{ListParams, ObjectMeta};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Resource, ResourceExt};
use smb_gateway::{SambaOption, SmbError};

use super::exports::Exported;
use super::{Context, RETRY_INTERVAL, network, pods, server};
use crate::api::{ApiError, apply, apply_owned, delete, get, quantities};
use crate::cluster::Installation;
use crate::workload::objects::{add_flags, add_secret, add_volume};
use crate::workload::{Kind, SyncError};
use crate::{Operator, connection};

/// The entry of `spec.secret` for SMB.
pub const USERS: &str = "users.json";

/// The label of the PersistentVolumes that are aliases.
const ALIAS: &str = "holdfast.io/alias";

/// The nominal size of an alias. The volume has its own capacity.
const ALIAS_SIZE: &str = "1";

/// Samba acts as its users, and signals the processes that do. The Pod Security Standard `baseline` allows all of these.
const CAPABILITIES: [&str; 4] = ["SETUID", "SETGID", "DAC_OVERRIDE", "KILL"];

const START_SECONDS_MAX: i32 = 120;

/// Whether a PersistentVolume is an alias, and so does not say which claim owns its volume.
pub fn is_alias(volume: &PersistentVolume) -> bool {
    volume.labels().contains_key(ALIAS)
}

/// The name of an alias and of its claim. The UID keeps a recreated Gateway apart from objects that are still terminating.
pub(super) fn alias_name(gateway: &Gateway, export: &Exported) -> String {
    format!("holdfast-smb-{}-{}", gateway.uid().unwrap_or_default(), export.bound.id)
}

/// Selects the nodes that can mount volumes.
pub(super) fn node_selector(installation: &Installation) -> Option<BTreeMap<String, String>> {
    installation.cluster.spec.client.as_ref().map(|client| client.node_selector.clone())
}

/// Mounts the alias of an export, and returns its directory.
pub(super) fn mount(pod: &mut PodSpec, gateway: &Gateway, export: &Exported, is_read_only: bool) -> String {
    let (name, claim_name) = (format!("volume-{}", export.bound.id), alias_name(gateway, export));
    let claim = PersistentVolumeClaimVolumeSource { claim_name, read_only: is_read_only.then_some(true) };
    add_volume(pod, Volume { name, persistent_volume_claim: Some(claim), ..Volume::default() })
}

fn options(gateway: &Gateway) -> impl Iterator<Item = Result<SambaOption, SmbError>> {
    let all = gateway.spec.smb.iter().flat_map(|smb| &smb.options);
    all.map(|(name, value)| SambaOption::new(name, value))
}

/// Fails if the pod would refuse one of `smb.options`, so that the running pod is not replaced.
pub(super) fn check_options(gateway: &Gateway) -> Result<(), SyncError> {
    options(gateway)
        .try_for_each(|option| option.map(drop))
        .map_err(|why| SyncError::blocked("InvalidOption", why))
}

/// The pod that runs Samba.
pub(super) fn pod(gateway: &Gateway, installation: &Installation, exports: &[Exported]) -> PodSpec {
    let (mut pod, (_, port)) =
        (pods::base(gateway, installation, Kind::Samba, "smb"), network::ports(gateway));
    pod.node_selector = node_selector(installation);
    let dir = add_secret(&mut pod, "users", gateway.spec.secret.as_deref().unwrap_or_default(), &[USERS]);
    add_flags(
        &mut pod,
        [format!("--users={dir}/{USERS}"), format!("--listen=0.0.0.0:{port}"), "--run=/tmp/samba".into()],
    );
    // Kubernetes would expand `$(NAME)`.
    add_flags(
        &mut pod,
        options(gateway).flatten().map(|option| format!("--option={option}").replace('$', "$$")),
    );
    for export in exports {
        let dir = mount(&mut pod, gateway, export, gateway.spec.read_only);
        add_flags(&mut pod, [format!("--share={}={dir}", export.name)]);
    }
    let container = &mut pod.containers[0];
    container.image.clone_from(&installation.settings.samba_image);
    let security = container.security_context.get_or_insert_default();
    (security.run_as_user, security.run_as_non_root) = (Some(0), None);
    security.capabilities.get_or_insert_default().add = Some(CAPABILITIES.map(str::to_owned).into());
    // Not a readiness probe: Samba would log each one as a denied connection. The container ends if Samba does.
    container.startup_probe = Some(Probe {
        tcp_socket: Some(TCPSocketAction { port: IntOrString::Int(port.into()), host: None }),
        period_seconds: Some(1),
        failure_threshold: Some(START_SECONDS_MAX),
        ..Probe::default()
    });
    pod
}

/// Creates the aliases of these exports, and deletes the claims of the gateway's other aliases.
pub(super) async fn sync_claims(context: Context<'_>, exports: &[Exported]) -> Result<(), ApiError> {
    let Context { gateway, operator, .. } = context;
    if gateway.spec.protocol != Protocol::Smb {
        return Ok(());
    }
    let volumes: Api<PersistentVolume> = Api::all(operator.client.clone());
    for export in exports {
        let claim = apply_owned(operator, gateway, claim(gateway, export)).await?;
        if get(&volumes, &claim.name_any()).await?.is_none() {
            apply(&volumes, &alias(&claim, export)).await?;
        }
    }
    let claims = operator.api::<PersistentVolumeClaim>();
    let listed = claims.list(&ListParams::default().labels(&server(gateway).query())).await;
    for claim in listed.map_err(|why| ApiError::new::<PersistentVolumeClaim>("list", "objects", why))? {
        if exports.iter().all(|export| alias_name(gateway, export) != claim.name_any()) {
            delete(&claims, &claim.name_any()).await?;
        }
    }
    Ok(())
}

fn claim(gateway: &Gateway, export: &Exported) -> PersistentVolumeClaim {
    let (name, requests) = (Some(alias_name(gateway, export)), Some(quantities([("storage", ALIAS_SIZE)])));
    let spec = PersistentVolumeClaimSpec {
        access_modes: export.bound.spec.access_modes.clone(),
        storage_class_name: Some(String::new()),
        volume_name: name.clone(),
        resources: Some(VolumeResourceRequirements { requests, limits: None }),
        ..PersistentVolumeClaimSpec::default()
    };
    PersistentVolumeClaim {
        metadata: ObjectMeta { name, ..server(gateway).meta() },
        spec: Some(spec),
        status: None,
    }
}

/// The alias is bound from the start, so no other claim can get it.
fn alias(claim: &PersistentVolumeClaim, export: &Exported) -> PersistentVolume {
    let spec = PersistentVolumeSpec {
        capacity: Some(quantities([("storage", ALIAS_SIZE)])),
        claim_ref: Some(claim.object_ref(&())),
        persistent_volume_reclaim_policy: Some("Retain".into()),
        storage_class_name: None,
        volume_attributes_class_name: None,
        ..export.bound.spec.clone()
    };
    let labels = Some([(ALIAS.to_owned(), export.bound.id.to_string())].into());
    let metadata = ObjectMeta { name: Some(claim.name_any()), labels, ..ObjectMeta::default() };
    PersistentVolume { metadata, spec: Some(spec), status: None }
}

/// Deletes each alias whose claim is gone; a PersistentVolume cannot have an owner in a namespace. Never returns.
pub(super) async fn delete_released(operator: &Operator) {
    let api: Api<PersistentVolume> = Api::all(operator.client.clone());
    let mut aliases =
        watcher(api.clone(), connection::watch().labels(ALIAS)).default_backoff().applied_objects().boxed();
    while let Some(event) = aliases.next().await {
        let Ok(alias) = event else { continue };
        if alias.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Released")) {
            while let Err(error) = delete(&api, &alias.name_any()).await {
                tracing::warn!(%error, "cannot clean up after an SMB gateway; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
