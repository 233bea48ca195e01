//! Creates and expands PersistentVolumeClaims for the console.
//!
//! A claim's size and class belong to the claim, so these requests edit only Kubernetes objects, and the CSI driver then
//! changes the volume. Each request has two steps:
//!
//! 1. The operator checks the request with its own read permissions, and makes a [`ClaimPlan`]. It plans nothing for a claim
//!    or a class of another driver.
//! 2. Somebody with write permissions applies the plan. `holdfast console` does that with the user's kubeconfig. Behind an
//!    Ingress the operator does it, in the namespaces where an administrator has bound the ClusterRole [`ROLE`] to it.

use std::time::{Duration, Instant};

use admin_api::HttpError;
use hyper::StatusCode;
use k8s_api::{AccessMode, Volume};
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, SecretReference,
    TypedLocalObjectReference, VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ListParams, ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;
use status::kubernetes::{ClaimRequest, NewClaim};
use status::problem::Code;
use types::ByteSize;

use super::objects::{
    SIDECAR_PREFIX, bound_claim, check_backup_schedule, claim_name, find_claim, own_classes, parameter,
    requested_bytes,
};
use super::{quantity, unlisted};
use crate::Operator;
use crate::api::{ApiError, quantities};
use crate::cache::list;
use crate::field_managers::{self, MANAGER};
use crate::provisioner::references::handle_of;
use crate::static_pv::{self, Binding, ClaimName};
use crate::volume::NUMBER;

/// The chart's ClusterRole that allows creating and expanding claims. The chart does not bind it.
const ROLE: &str = "holdfast-edit-claims";

/// How long a volume that was just recovered or cloned may take to get a ready Volume resource.
const READY_WITHIN: Duration = Duration::from_secs(20);

/// The writes that carry out a [`ClaimRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum ClaimPlan {
    /// Create a claim.
    Create {
        /// The claim.
        claim: Box<PersistentVolumeClaim>,
    },
    /// Raise the request of a claim.
    Expand {
        /// The claim's namespace.
        namespace: String,
        /// Its name.
        name: String,
        /// Its UID, so that a new claim with the same name stays as it is.
        uid: String,
        /// The new size, as a quantity.
        size: String,
    },
    /// Create a claim, and a PersistentVolume that is reserved for it.
    Bind {
        /// The claim.
        claim: Box<PersistentVolumeClaim>,
        /// The PersistentVolume.
        persistent_volume: Box<PersistentVolume>,
        /// The namespace and name of the Volume resource, which gets the claim's access modes.
        volume: (String, String),
    },
}

impl ClaimPlan {
    /// Makes the writes with the permissions of `client`. The first two steps of a binding can be repeated.
    pub async fn apply(&self, client: &Client) -> Result<(), HttpError> {
        match self {
            ClaimPlan::Create { claim } => create(client, claim, false).await,
            ClaimPlan::Expand { namespace, name, uid, size } => {
                let api = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
                let patch =
                    json!({"metadata": {"uid": uid}, "spec": {"resources": {"requests": {"storage": size}}}});
                let patched = field_managers::edit(&api, name, patch).await;
                patched.map(drop).map_err(|why| failed::<PersistentVolumeClaim>("expand", name, why))
            }
            ClaimPlan::Bind { claim, persistent_volume, volume: (namespace, volume) } => {
                // The operator may write PersistentVolumes anywhere, so the permission for the claim must decide first.
                create(client, claim, true).await?;
                let (api, name) =
                    (Api::<PersistentVolume>::all(client.clone()), persistent_volume.name_any());
                let params = PatchParams::apply(MANAGER).force();
                let applied = api.patch(&name, &params, &Patch::Apply(persistent_volume)).await;
                applied.map_err(|why| failed::<PersistentVolume>("create", &name, why))?;
                let modes = claim.spec.as_ref().map(|spec| &spec.access_modes);
                let (api, patch) = (
                    Api::<Volume>::namespaced(client.clone(), namespace),
                    json!({"spec": {"accessModes": modes}}),
                );
                let patched = field_managers::edit(&api, volume, patch).await;
                patched.map_err(|why| failed::<Volume>("edit", volume, why))?;
                create(client, claim, false).await
            }
        }
    }

    /// The namespace of the claim.
    fn namespace(&self) -> String {
        match self {
            ClaimPlan::Create { claim } | ClaimPlan::Bind { claim, .. } => {
                claim.namespace().unwrap_or_default()
            }
            ClaimPlan::Expand { namespace, .. } => namespace.clone(),
        }
    }
}

async fn create(client: &Client, claim: &PersistentVolumeClaim, dry_run: bool) -> Result<(), HttpError> {
    let api =
        Api::<PersistentVolumeClaim>::namespaced(client.clone(), &claim.namespace().unwrap_or_default());
    let created = api.create(&PostParams { dry_run, field_manager: Some(MANAGER.to_owned()) }, claim).await;
    created.map_err(|why| failed::<PersistentVolumeClaim>("create", &claim.name_any(), why))?;
    if !dry_run {
        field_managers::release(&api, &claim.name_any(), &[]).await;
    }
    Ok(())
}

fn failed<K: Resource<DynamicType = ()>>(verb: &'static str, name: &str, why: kube::Error) -> HttpError {
    let status = match &why {
        kube::Error::Api(status) if status.code == 403 => StatusCode::FORBIDDEN,
        kube::Error::Api(status) if matches!(status.code, 400 | 404 | 409 | 422) => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    HttpError::new(status, ApiError::new::<K>(verb, name, why))
}

/// Plans a request and applies it with the operator's permissions.
pub(super) async fn carry_out(operator: &Operator, request: ClaimRequest) -> Result<(), HttpError> {
    let plan = plan(operator, request).await?;
    plan.apply(&operator.client).await.map_err(|mut error| {
        // Admission plugins answer 403 too, so the advice is conditional.
        if error.status == StatusCode::FORBIDDEN {
            error.why = format!(
                "{}; if the operator lacks the permission, use `kubectl holdfast console`, or run `kubectl -n {} create \
                 rolebinding {ROLE} --clusterrole {ROLE} --serviceaccount {}:holdfast-operator`",
                error.why,
                plan.namespace(),
                operator.settings.namespace
            );
        }
        error
    })
}

/// Checks a request. It changes nothing.
pub(super) async fn plan(operator: &Operator, request: ClaimRequest) -> Result<ClaimPlan, HttpError> {
    match request {
        ClaimRequest::Create { new, bytes, source, block } => {
            plan_create(operator, &new, bytes, source, block).await
        }
        ClaimRequest::Bind { new, volume_id } => plan_bind(operator, &new, volume_id).await,
        ClaimRequest::Expand { claim, bytes } => {
            let name = claim_name(&claim)?;
            let claim = bound_claim(operator, &name).await?;
            check_size(bytes, &claim, "a claim can only grow")?;
            let (ClaimName { namespace, name }, uid) = (name, claim.uid().unwrap_or_default());
            Ok(ClaimPlan::Expand { namespace, name, uid, size: quantity(bytes) })
        }
    }
}

/// Refuses a size below that of `claim`.
fn check_size(bytes: u64, claim: &PersistentVolumeClaim, rule: &str) -> Result<(), HttpError> {
    match requested_bytes(claim).filter(|least| bytes < *least) {
        Some(least) => Err(HttpError::refused(format!("{rule}; give at least {}", ByteSize(least)))),
        None => Ok(()),
    }
}

/// The parts of a new claim, once they are known to be valid.
async fn check_new(
    operator: &Operator,
    new: &NewClaim,
) -> Result<(ClaimName, StorageClass, Vec<AccessMode>), HttpError> {
    let name = claim_name(&new.claim)?;
    let modes = serde_json::from_value::<Vec<AccessMode>>(json!(new.access_modes)).ok();
    let modes = modes.filter(|modes| !modes.is_empty()).ok_or_else(|| {
        HttpError::malformed(
            "invalid access modes; use ReadWriteOnce, ReadWriteOncePod, ReadWriteMany or ReadOnlyMany",
        )
    })?;
    // The operator may write claims there, and a metadata replica would adopt one with its name.
    if name.namespace == operator.settings.namespace {
        return Err(HttpError::refused("this namespace is Holdfast's own; choose that of your application"));
    }
    let class = own_classes(operator).await?.into_iter().find(|class| class.name_any() == new.storage_class);
    let class = class.ok_or_else(|| {
        HttpError::refused(format!(
            "Holdfast has no StorageClass {:?}; `kubectl get storageclasses` shows the classes",
            new.storage_class
        ))
    })?;
    if find_claim(operator, &name).await?.is_some() {
        let why = format!("claim {name} already exists; choose another name, or delete it first");
        return Err(HttpError::refused(why).with_code(Code::Exists));
    }
    Ok((name, class, modes))
}

async fn plan_create(
    operator: &Operator,
    new: &NewClaim,
    bytes: u64,
    source: Option<String>,
    is_block: bool,
) -> Result<ClaimPlan, HttpError> {
    if bytes == 0 {
        return Err(HttpError::malformed("the size must be greater than 0"));
    }
    let (ClaimName { namespace, name }, ..) = check_new(operator, new).await?;
    let (mut data_source, mut volume_mode) = (None, static_pv::volume_mode(is_block));
    if let Some(source) = source {
        let source = claim_name(&source)?;
        if source.namespace != namespace {
            return Err(HttpError::refused("a clone must be in the namespace of its source"));
        }
        let original = bound_claim(operator, &source).await?;
        check_size(bytes, &original, "a clone cannot be smaller than its source")?;
        volume_mode = original.spec.and_then(|spec| spec.volume_mode);
        let kind = "PersistentVolumeClaim".to_owned();
        data_source = Some(TypedLocalObjectReference { api_group: None, kind, name: source.name });
    }
    let requests = Some(quantities([("storage", quantity(bytes).as_str())]));
    let spec = PersistentVolumeClaimSpec {
        access_modes: Some(new.access_modes.clone()),
        storage_class_name: Some(new.storage_class.clone()),
        resources: Some(VolumeResourceRequirements { requests, limits: None }),
        data_source,
        volume_mode,
        ..PersistentVolumeClaimSpec::default()
    };
    let metadata = ObjectMeta { name: Some(name), namespace: Some(namespace), ..ObjectMeta::default() };
    Ok(ClaimPlan::Create {
        claim: Box::new(PersistentVolumeClaim { metadata, spec: Some(spec), status: None }),
    })
}

async fn plan_bind(operator: &Operator, new: &NewClaim, id: u32) -> Result<ClaimPlan, HttpError> {
    let (claim, class, modes) = check_new(operator, new).await?;
    let mut volume = ready_volume(operator, id).await?;
    volume.spec.access_modes = modes;
    let name = volume.name_any();
    let no_key = || {
        HttpError::refused(format!(
            "the volume is encrypted; choose a StorageClass that names the Secret with its key, or run `kubectl holdfast \
             operator pv {name} --claim {claim} --secret SECRET` and apply the output"
        ))
    };
    let secret =
        static_pv::needs_secret(&volume).then(|| secret_of(&class, &claim).ok_or_else(no_key)).transpose()?;
    let binding = Binding { claim, class: class.name_any() };
    let (mut persistent_volume, claim) =
        static_pv::objects(&name, &volume, secret, binding).map_err(HttpError::refused)?;
    check_backup_schedule(&class).map_err(HttpError::refused)?;
    static_pv::set_backups(&mut persistent_volume, |name| parameter(&class, name));
    for other in operator.caches.persistent_volumes.current().await.map_err(HttpError::unavailable)? {
        let has_name = other.name_any() == persistent_volume.name_any();
        let has_data = handle_of(&other) == handle_of(&persistent_volume);
        let was_bound = other.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref()).is_some();
        // An earlier attempt may have left the PersistentVolume without its claim.
        if (has_name || has_data) && (has_name != has_data || was_bound) {
            return Err(HttpError::refused(format!(
                "the PersistentVolume {} is in the way; `kubectl describe pv {0}` shows its claim",
                other.name_any()
            )));
        }
    }
    Ok(ClaimPlan::Bind {
        claim: Box::new(claim),
        persistent_volume: Box::new(persistent_volume),
        volume: (operator.settings.namespace.clone(), name),
    })
}

/// Waits until the Volume resource of this volume has its handle.
async fn ready_volume(operator: &Operator, id: u32) -> Result<Volume, HttpError> {
    let (began, by_id) = (Instant::now(), ListParams::default().labels(&format!("{NUMBER}={id}")));
    let is_ready = |one: &Volume| {
        let has_handle = one.status.as_ref().is_some_and(|status| status.volume_handle.is_some());
        has_handle && one.number() == Some(id.into()) && !one.spec.erase
    };
    while began.elapsed() < READY_WITHIN {
        let all =
            list::trimmed(&operator.api::<Volume>(), by_id.clone()).await.map_err(unlisted::<Volume>)?;
        if let Some(volume) = all.into_iter().find(is_ready) {
            return Ok(volume);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    Err(HttpError::unavailable(format!(
        "the volume with ID {id} has no ready Volume resource; see `kubectl -n {} get volumes.holdfast.io`",
        operator.settings.namespace
    )))
}

/// The Secret with the keys that a class gives its claims. `None` if it names none, or if the name depends on more than the claim.
fn secret_of(class: &StorageClass, claim: &ClaimName) -> Option<SecretReference> {
    let parameter = |part: &str| {
        let template =
            class.parameters.as_ref()?.get(&format!("{SIDECAR_PREFIX}node-stage-secret-{part}"))?;
        let value =
            template.replace("${pvc.namespace}", &claim.namespace).replace("${pvc.name}", &claim.name);
        (!value.contains('$')).then_some(value)
    };
    Some(SecretReference { name: Some(parameter("name")?), namespace: Some(parameter("namespace")?) })
}

#[cfg(test)]
mod tests;
