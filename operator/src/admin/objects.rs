//! Reads the Kubernetes objects that the API shows: StorageClasses, Gateways, and the spec of a claim.

use std::collections::BTreeMap;

use admin_api::HttpError;
use hyper::StatusCode;
use k8s_api::{Gateway, Quantity};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use status::kubernetes::{ClaimSpec, GatewayReport, StorageClassReport};

use super::unlisted;
use crate::api::{get, holds, reason, with_timeout};
use crate::gateway::samba::is_alias;
use crate::provisioner::references::handle_of;
use crate::static_pv::ClaimName;
use crate::{DRIVER, Operator};

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// The prefix of the StorageClass parameters that the CSI sidecars read, such as the names of Secrets.
pub(crate) const SIDECAR_PREFIX: &str = "csi.storage.k8s.io/";

/// The StorageClasses whose provisioner is Holdfast.
pub(crate) async fn own_classes(operator: &Operator) -> Result<Vec<StorageClass>, HttpError> {
    let api = Api::<StorageClass>::all(operator.client.clone());
    let all = with_timeout(api.list(&ListParams::default())).await.map_err(unlisted::<StorageClass>)?;
    Ok(all.items.into_iter().filter(|class| class.provisioner == DRIVER).collect())
}

/// A parameter of a class, under any spelling of its name that the CSI driver accepts.
pub(crate) fn parameter<'a>(class: &'a StorageClass, name: &str) -> Option<&'a str> {
    let mut all = class.parameters.iter().flatten();
    all.find(|(key, _)| types::spelling::is_one_of(key, &[name])).map(|(_, value)| value.as_str())
}

/// Refuses a class whose backup schedule the CSI driver would refuse. A restored PersistentVolume's copy of it counts as accepted.
pub(crate) fn check_backup_schedule(class: &StorageClass) -> anyhow::Result<()> {
    let name = volume_api::BACKUP_SCHEDULE;
    if let Some(Err(error)) = parameter(class, name).map(str::parse::<types::Schedule>) {
        anyhow::bail!("{name}: {error} (in StorageClass {})", class.name_any());
    }
    Ok(())
}

/// Refuses a new volume without encryption in a class that names a key Secret.
pub(crate) fn check_unencrypted(class: &StorageClass) -> anyhow::Result<()> {
    let has = |name: &str| {
        class.parameters.as_ref().is_some_and(|all| all.contains_key(&format!("{SIDECAR_PREFIX}{name}")))
    };
    anyhow::ensure!(
        !has("node-stage-secret-name") && !has("node-publish-secret-name"),
        "StorageClass {} names a key Secret, but the volume would not be encrypted; create the class again with the \
         parameter `encryption: aes-256-gcm`, or without the Secret",
        class.name_any()
    );
    Ok(())
}

pub(super) async fn storage_classes(operator: &Operator) -> Result<Vec<StorageClassReport>, HttpError> {
    let report = |class: StorageClass| StorageClassReport {
        name: class.name_any(),
        is_default: class.annotations().get(DEFAULT_CLASS).is_some_and(|value| value == "true"),
        options: class
            .parameters
            .into_iter()
            .flatten()
            .filter(|(name, _)| !name.starts_with(SIDECAR_PREFIX))
            .collect(),
    };
    Ok(own_classes(operator).await?.into_iter().map(report).collect())
}

pub(super) async fn gateways(operator: &Operator) -> Result<Vec<GatewayReport>, HttpError> {
    let api = operator.api::<Gateway>();
    let all = with_timeout(api.list(&ListParams::default())).await.map_err(unlisted::<Gateway>)?;
    let report = |gateway: Gateway| {
        let (name, status) = (gateway.name_any(), gateway.status.unwrap_or_default());
        GatewayReport {
            name,
            protocol: json!(gateway.spec.protocol).as_str().unwrap_or_default().to_owned(),
            is_ready: holds(&status.conditions, "Ready"),
            message: status.message,
            address: status.address,
            pods: status.pods,
            claims: gateway
                .spec
                .exports
                .iter()
                .map(|one| format!("{}/{}", one.namespace, one.claim))
                .collect(),
        }
    };
    Ok(all.items.into_iter().map(report).collect())
}

/// Parses `NAMESPACE/NAME`. The names become part of URLs, so nothing else may pass.
pub(super) fn claim_name(text: &str) -> Result<ClaimName, HttpError> {
    text.parse().map_err(|error| HttpError::malformed(format!("invalid claim {text:?}: {error}")))
}

pub(super) async fn find_claim(
    operator: &Operator,
    claim: &ClaimName,
) -> Result<Option<PersistentVolumeClaim>, HttpError> {
    let api = Api::namespaced(operator.client.clone(), &claim.namespace);
    get(&api, &claim.name).await.map_err(HttpError::unavailable)
}

/// A claim that is bound to a volume of Holdfast's driver. Other claims are not the API's business.
pub(super) async fn bound_claim(
    operator: &Operator,
    name: &ClaimName,
) -> Result<PersistentVolumeClaim, HttpError> {
    let missing =
        || HttpError::new(StatusCode::NOT_FOUND, format!("claim {name} is not bound to a Holdfast volume"));
    let claim = find_claim(operator, name).await?.ok_or_else(missing)?;
    let volume =
        claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).filter(|name| !name.is_empty());
    let volume = operator.caches.persistent_volumes.read(volume.ok_or_else(missing)?).await;
    let volume =
        volume.map_err(HttpError::unavailable)?.filter(|one| handle_of(one).is_some() && !is_alias(one));
    // Anybody can name any volume in a claim. Only the volume's reference proves the binding.
    let reference = volume.and_then(|volume| volume.spec?.claim_ref?.uid);
    if reference.is_some() && reference == claim.uid() { Ok(claim) } else { Err(missing()) }
}

/// The size that a claim requests.
pub(crate) fn requested_bytes(claim: &PersistentVolumeClaim) -> Option<u64> {
    let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
    Quantity::Text(requests.get("storage")?.0.clone()).bytes()
}

pub(super) async fn claim_spec(operator: &Operator, claim: &str) -> Result<ClaimSpec, HttpError> {
    let claim = bound_claim(operator, &claim_name(claim)?).await?;
    let (requested_bytes, spec) = (requested_bytes(&claim), claim.spec.unwrap_or_default());
    let attributes_class = spec.volume_attributes_class_name.filter(|name| !name.is_empty());
    let attributes = match &attributes_class {
        Some(name) => attributes(&operator.client, name).await?,
        None => BTreeMap::new(),
    };
    Ok(ClaimSpec {
        storage_class: spec.storage_class_name.filter(|name| !name.is_empty()),
        access_modes: spec.access_modes.unwrap_or_default(),
        requested_bytes,
        attributes_class,
        attributes,
    })
}

/// The parameters of a VolumeAttributesClass. The kind is newer than the oldest supported Kubernetes, so it has no type here.
pub(crate) async fn attributes(client: &Client, name: &str) -> Result<BTreeMap<String, String>, HttpError> {
    let kind = GroupVersionKind::gvk("storage.k8s.io", "v1", "VolumeAttributesClass");
    let resource = ApiResource::from_gvk_with_plural(&kind, "volumeattributesclasses");
    let api = Api::<DynamicObject>::all_with(client.clone(), &resource);
    let class = with_timeout(api.get_opt(name)).await.map_err(|error| {
        HttpError::unavailable(format!("cannot get VolumeAttributesClass {name}: {}", reason(&error)))
    })?;
    Ok(class
        .and_then(|class| serde_json::from_value(class.data["parameters"].clone()).ok())
        .unwrap_or_default())
}
