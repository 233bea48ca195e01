//! Dynamic provisioning: turns requests from the CSI controller into Volume and Snapshot resources, which the operator reconciles.
//!
//! The driver sends requests to a Unix socket with the same protocol that it uses on a node (crate `volume-api`). This
//! process needs no certificate and no connection to the storage cluster, only access to the API server.

mod deletion;
mod dropped_source;
mod encryption;
mod locality;
mod modify;
pub(crate) mod references;
mod snapshots;

use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use k8s_api::{AccessMode, Cluster, Condition, Quantity, Volume, VolumeSpec};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{ListParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::runtime::wait::await_condition;
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::runtime::Handle;
use volume_api::{Answer, ErrorCode, Handler, PartitionChoice, Refusal, Request};

use crate::api::reason;
use crate::cache::{Cache, list};
use crate::handle;
use crate::volume::NUMBER;

/// How long a request waits for the operator. The CSI sidecars time out after 30 s and retry.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Handles the CSI controller's requests through the API server.
struct Provisioner {
    client: Client,
    namespace: String,
    runtime: Handle,
    persistent_volumes: Cache<PersistentVolume>,
    references: references::Shared,
}

/// A resource that the operator reconciles.
trait Reconciled:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned + Send + 'static
{
    /// The problem that its status reports.
    fn message(self) -> Option<String>;

    /// The permanent error that its status reports for the current spec.
    fn refusal(&self) -> Option<Refusal>;

    /// Whether `spec.erase` is set.
    fn is_erasing(&self) -> bool;
}

impl Reconciled for Volume {
    fn message(self) -> Option<String> {
        self.status?.message
    }

    fn refusal(&self) -> Option<Refusal> {
        refused(self)
    }

    fn is_erasing(&self) -> bool {
        self.spec.erase
    }
}

/// Starts a provisioner, which runs until the process exits.
pub async fn start(namespace: String) -> anyhow::Result<Arc<dyn Handler>> {
    let provisioner = Arc::new(Provisioner::new(crate::connect().await?, namespace));
    let watching = Arc::clone(&provisioner);
    tokio::spawn(async move { watching.persistent_volumes.keep().await });
    Ok(provisioner)
}

impl Handler for Provisioner {
    fn handle(&self, request: Request, _: Vec<OwnedFd>) -> Result<Answer, Refusal> {
        self.runtime.block_on(async {
            match request {
                Request::Cluster => Ok(Answer::Cluster { id: self.cluster().await? }),
                Request::Create { name, bytes, options, claim, access_modes, partition } => {
                    if let Some(found) = self.claim(claim.as_deref()).await? {
                        dropped_source::check(&found)?;
                        self.check_key_is_used(&found, &options, None).await?;
                    }
                    let spread_metadata = partition == Some(PartitionChoice::Spread);
                    let spec = VolumeSpec { spread_metadata, ..new_spec(bytes, &options, claim, &access_modes)? };
                    self.create(&name, bytes, spec).await
                }
                Request::Clone { source, snapshot, name, bytes, options, claim, access_modes } => {
                    if let Some(found) = self.claim(claim.as_deref()).await? {
                        self.check_key_is_used(&found, &options, Some(source)).await?;
                    }
                    let source = Some(handle::format(&self.cluster().await?, source, snapshot));
                    let spec = VolumeSpec { source, ..new_spec(bytes, &options, claim, &access_modes)? };
                    self.create(&name, bytes, spec).await
                }
                Request::Delete { volume } => self.delete(volume).await,
                Request::Grow { volume, bytes } => self.grow(volume, bytes).await,
                Request::Volume { volume } => {
                    let resource = self.find(volume).await?.ok_or_else(|| missing(volume))?;
                    Ok(Answer::Volume(api_volume(&resource)?))
                }
                Request::Volumes { after, most } => self.list(after, most).await,
                Request::ModifyVolume { volume, changes } => self.modify(volume, &changes).await,
                Request::Modify { volume, settings } => self.modify(volume, &settings.changes()).await,
                Request::SetPolicy { volume, options } => self.modify(volume, &options).await.map(|_| Answer::Done),
                Request::TakeSnapshot { name, volumes } => self.take_snapshot(&name, &volumes).await,
                Request::DeleteSnapshot { volume, number } => self.delete_snapshot(volume, number).await,
                Request::Snapshots { volume, ref name, after, most } => match request.wanted_snapshot() {
                    Some((volume, number)) => self.find_snapshot(volume, number).await,
                    None => self.list_snapshots(volume, name.as_deref(), after, most).await,
                },
                Request::Undelete { .. } | Request::Rollback { .. } => Err(Refusal::new(
                    ErrorCode::Invalid,
                    "the provisioner cannot recover or roll back volumes; set spec.volumeID or spec.rollbackTo of a Volume",
                )),
                Request::Attach { .. }
                | Request::AttachShared { .. }
                | Request::Flush { .. }
                | Request::Keys { .. }
                | Request::FsGroupPolicy { .. }
                | Request::Detach { .. }
                | Request::Fence { .. } => Err(Refusal::new(
                    ErrorCode::Invalid,
                    "the provisioner cannot attach, flush, detach or fence volumes; send this request to the \
                     client on the node",
                )),
            }
        })
    }
}

impl Provisioner {
    fn new(client: Client, namespace: String) -> Provisioner {
        let persistent_volumes = Cache::new(Api::all(client.clone()), None);
        let (runtime, references) = (Handle::current(), references::Shared::default());
        Provisioner { client, namespace, runtime, persistent_volumes, references }
    }

    fn volumes(&self) -> Api<Volume> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Reads the claim `namespace/name` of a request, if it names one that exists.
    async fn claim(&self, claim: Option<&str>) -> Result<Option<PersistentVolumeClaim>, Refusal> {
        let Some((namespace, name)) = claim.and_then(|claim| claim.split_once('/')) else { return Ok(None) };
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace);
        claims.get_opt(name).await.map_err(api_failure)
    }

    async fn cluster(&self) -> Result<String, Refusal> {
        let api: Api<Cluster> = Api::namespaced(self.client.clone(), &self.namespace);
        let all = api.list(&ListParams::default()).await.map_err(api_failure)?.items;
        let id = all.iter().find_map(|cluster| cluster.status.as_ref()?.cluster_id.clone());
        id.ok_or_else(|| {
            let why = all.iter().find_map(|cluster| cluster.status.as_ref()?.message.clone());
            let why = why.unwrap_or_else(|| format!("no Cluster exists in namespace {}", self.namespace));
            Refusal::new(ErrorCode::Later, format!("the cluster cannot create volumes yet: {why}"))
        })
    }

    async fn create(&self, name: &str, bytes: u64, mut spec: VolumeSpec) -> Result<Answer, Refusal> {
        let name = &resource_name(name);
        self.resolve_node(&mut spec).await?;
        let is_block = spec.block() == Some(true);
        if spec.source.is_some()
            || is_block
            || spec.spread_metadata
            || types::VolumeOptions::PLACEMENT.iter().any(|option| spec.fields.get(option).is_some())
        {
            self.check_spec_is_kept(name, &spec).await?;
        }
        let made = self.volumes().create(&PostParams::default(), &Volume::new(name, spec.clone())).await;
        let is_new = match made {
            Ok(_) => true,
            Err(kube::Error::Api(status)) if status.code == 409 => false,
            Err(kube::Error::Api(status)) if status.code == 422 => {
                return Err(Refusal::new(ErrorCode::Invalid, status.message));
            }
            Err(error) => return Err(api_failure(error)),
        };
        let is_final = |volume: Option<&Volume>| {
            volume.is_some_and(|volume| {
                volume
                    .status
                    .as_ref()
                    .is_some_and(|status| status.volume_id.is_some() || refused(volume).is_some())
            })
        };
        let volume = self.wait(name, is_final).await?;
        let Some(volume) = volume else {
            return Err(Refusal::new(
                ErrorCode::Later,
                format!("Volume {name} was deleted during provisioning"),
            ));
        };
        if let Some(refusal) = refused(&volume)
            .filter(|_| volume.status.as_ref().is_some_and(|status| status.volume_id.is_none()))
        {
            // Clean up after a rejected request. Keep a resource that already existed, unless an earlier attempt for
            // the same claim created it.
            if is_new || is_of_claim(&volume, spec.claim.as_deref()) {
                // If this fails, the caller must retry: the operator could otherwise create the volume later, without a claim.
                self.remove::<Volume>(name).await?;
            }
            return Err(refusal);
        }
        if is_of_claim(&volume, spec.claim.as_deref()) && locality::is_misplaced(&volume, &spec) {
            // The claim is not bound yet, so no pod has written to the volume.
            self.delete(api_volume(&volume)?.id).await?;
            let why = format!(
                "an earlier attempt did not create Volume {name} on the selected node; creating it again"
            );
            return Err(Refusal::new(ErrorCode::Later, why));
        }
        if is_block && is_of_claim(&volume, spec.claim.as_deref()) && is_mistaken_for_filesystem(&volume) {
            self.delete(api_volume(&volume)?.id).await?;
            let why = format!("an older operator created Volume {name} as a filesystem; creating it again");
            return Err(Refusal::new(ErrorCode::Later, why));
        }
        if volume.status.as_ref().and_then(|status| status.source.as_ref()) != spec.source.as_ref() {
            let why = format!(
                "Volume {name} already exists with other content; delete the claim and create it again"
            );
            return Err(Refusal::new(ErrorCode::Exists, why));
        }
        if volume.spec.capacity.bytes() != Some(bytes) || volume.spec.options() != spec.options() {
            let why = format!(
                "Volume {name} already exists with a different capacity or options (capacity {}, \
                 requested {})",
                volume.spec.capacity, spec.capacity
            );
            return Err(Refusal::new(ErrorCode::Exists, why));
        }
        Ok(Answer::Volume(api_volume(&volume)?))
    }

    /// Fails if the installed CRD is outdated. The API server would drop fields, and the volume would be empty, misplaced
    /// or of the wrong mode.
    async fn check_spec_is_kept(&self, name: &str, spec: &VolumeSpec) -> Result<(), Refusal> {
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        match self.volumes().create(&dry_run, &Volume::new(name, spec.clone())).await {
            Ok(Volume { spec: kept, .. })
                if kept.source != spec.source
                    || kept.fields != spec.fields
                    || kept.spread_metadata != spec.spread_metadata =>
            {
                Err(outdated())
            }
            // The real request reports these.
            Err(kube::Error::Api(status)) if matches!(status.code, 409 | 422) => Ok(()),
            made => made.map(drop).map_err(api_failure),
        }
    }

    async fn grow(&self, number: u32, bytes: u64) -> Result<Answer, Refusal> {
        let volume = self.find(number).await?.ok_or_else(|| missing(number))?;
        let name = volume.name_any();
        if volume.spec.capacity.bytes().is_some_and(|now| now < bytes) {
            let patch = json!({"spec": {"capacity": quantity(bytes)}});
            crate::field_managers::edit(&self.volumes(), &name, patch).await.map_err(api_failure)?;
        }
        let has_grown = |volume: Option<&Volume>| {
            let has = volume.and_then(|volume| volume.status.as_ref()?.capacity_bytes);
            volume.is_none() || has.is_some_and(|has| has as u64 >= bytes)
        };
        let volume = self.wait(&name, has_grown).await?.ok_or_else(|| missing(number))?;
        Ok(Answer::Volume(api_volume(&volume)?))
    }

    async fn list(&self, after: u32, most: u32) -> Result<Answer, Refusal> {
        let mut volumes = Vec::new();
        let keep = |one: Volume| volumes.extend(api_volume(&one).ok());
        list::for_each(&self.volumes(), ListParams::default().labels(NUMBER), keep)
            .await
            .map_err(api_failure)?;
        volumes.retain(|volume| volume.id > after);
        volumes.sort_by_key(|volume| volume.id);
        // The reply must fit in one packet.
        volumes.truncate(most.clamp(1, 128) as usize);
        Ok(Answer::Volumes { volumes })
    }

    /// Finds the Volume resource by its volume ID label.
    async fn find(&self, number: u32) -> Result<Option<Volume>, Refusal> {
        // Labels have no index, so a selector makes the API server scan all Volumes.
        if let Some(name) = references::likely_name(&self.persistent_volumes, number)
            && let Some(volume) = self.volumes().get_opt(&name).await.map_err(api_failure)?
            && volume.labels().get(NUMBER) == Some(&number.to_string())
        {
            return Ok(Some(volume));
        }
        let by_number = ListParams::default().labels(&format!("{NUMBER}={number}"));
        Ok(self.volumes().list(&by_number).await.map_err(api_failure)?.items.into_iter().next())
    }

    /// Watches the resource until `is_final` returns true. Returns `None` if the resource does not exist.
    async fn wait<K: Reconciled>(
        &self,
        name: &str,
        is_final: impl Fn(Option<&K>) -> bool,
    ) -> Result<Option<K>, Refusal> {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        match tokio::time::timeout(TIMEOUT, await_condition(api.clone(), name, is_final)).await {
            Ok(resource) => resource.map_err(unavailable),
            Err(_) => {
                let why = api.get_opt(name).await.map_err(api_failure)?.and_then(K::message);
                let why = why.unwrap_or_else(|| {
                    "the operator has not reconciled it; check the logs of the holdfast-operator pods"
                        .to_owned()
                });
                Err(Refusal::new(
                    ErrorCode::Later,
                    format!("timed out waiting for {} {name}: {why}", K::kind(&())),
                ))
            }
        }
    }

    /// Deletes a resource, but not its data. Succeeds if it does not exist.
    async fn remove<K: Reconciled>(&self, name: &str) -> Result<(), Refusal> {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        crate::api::delete(&api, name).await.map_err(unavailable)
    }
}

fn new_spec(
    bytes: u64,
    options: &types::VolumeOptions,
    claim: Option<String>,
    access_modes: &[String],
) -> Result<VolumeSpec, Refusal> {
    let (capacity, access_modes) = (quantity(bytes), modes(access_modes)?);
    Ok(VolumeSpec { capacity, access_modes, claim, ..VolumeSpec::with_options(options) })
}

/// Whether the resource was created for this claim.
fn is_of_claim(volume: &Volume, claim: Option<&str>) -> bool {
    claim.is_some() && volume.spec.claim.as_deref() == claim
}

/// Whether an operator that does not know `spec.block` has created the volume.
fn is_mistaken_for_filesystem(volume: &Volume) -> bool {
    volume.spec.block() == Some(true) && volume.status.as_ref().is_some_and(|status| !status.is_block())
}

/// The permanent error in the `Ready` condition, if it refers to the current generation of the spec.
pub(crate) fn refused(volume: &Volume) -> Option<Refusal> {
    let status =
        volume.status.as_ref().filter(|status| status.observed_generation == volume.metadata.generation)?;
    refusal_in(&status.conditions, "Ready")
}

/// The permanent error in the condition of the type `aspect`.
fn refusal_in(conditions: &[Condition], aspect: &str) -> Option<Refusal> {
    let failed = conditions.iter().find(|one| one.r#type == aspect && one.status == "False")?;
    let kinds =
        [ErrorCode::Invalid, ErrorCode::Exists, ErrorCode::InUse, ErrorCode::Full, ErrorCode::NotFound];
    let kind = kinds.into_iter().find(|kind| format!("{kind:?}") == failed.reason)?;
    Some(Refusal::new(kind, &failed.message))
}

/// Converts a Volume resource to the reply type of `volume-api`.
fn api_volume(volume: &Volume) -> Result<volume_api::Volume, Refusal> {
    let name = volume.name_any();
    let status = volume.status.as_ref();
    let id = status.and_then(|status| u32::try_from(status.volume_id?).ok());
    let bytes = status.and_then(|status| u64::try_from(status.capacity_bytes?).ok());
    match id.zip(bytes) {
        Some((id, bytes)) => Ok(volume_api::Volume {
            id,
            name,
            bytes,
            used: 0,
            free: bytes,
            inodes: 0,
            inodes_max: None,
            dir: None,
            is_fenced: false,
            takes_fuseblk: false,
            is_block: status.is_some_and(|status| status.is_block()),
            consistency: status.and_then(|status| status.consistency.clone()),
            node: status.and_then(|status| status.strict_node()).map(str::to_owned),
            health: status.map(crate::volume::health::shown).unwrap_or_default(),
        }),
        None => Err(Refusal::new(ErrorCode::Later, format!("Volume {name} has not been provisioned yet"))),
    }
}

/// The error for a Volume CRD that lacks a field.
pub(crate) fn outdated() -> Refusal {
    let why = "the installed Volume CRD is outdated; run: kubectl apply --server-side --force-conflicts --filename manifests/crds.yaml";
    Refusal::new(ErrorCode::Later, why)
}

fn missing(number: u32) -> Refusal {
    Refusal::new(ErrorCode::NotFound, format!("volume {number} does not exist"))
}

/// Parses Kubernetes access mode names.
fn modes(names: &[String]) -> Result<Vec<AccessMode>, Refusal> {
    serde_json::from_value(json!(names))
        .map_err(|error| Refusal::new(ErrorCode::Invalid, format!("unsupported access mode: {error}")))
}

/// A retryable error: the API server is unreachable or rejected the request.
fn api_failure(error: kube::Error) -> Refusal {
    unavailable(reason(&error))
}

fn unavailable(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(ErrorCode::Later, format!("Kubernetes API request failed: {why}"))
}

/// Maps a volume name to a valid resource name. Volume names allow `_`, uppercase letters and a leading or trailing
/// dot; resource names do not.
fn resource_name(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    match name.chars().all(|c| is_plain(c) || c == '-')
        && name.starts_with(is_plain)
        && name.ends_with(is_plain)
    {
        true => name.to_owned(),
        false => format!("v-{}", uuid::Uuid::new_v5(&uuid::Uuid::NAMESPACE_OID, name.as_bytes())),
    }
}

/// Formats a size with the largest unit that divides it, such as `10Gi`.
fn quantity(bytes: u64) -> Quantity {
    let units = [("Ti", 40), ("Gi", 30), ("Mi", 20), ("Ki", 10)];
    let unit = units.into_iter().find(|(_, bits)| bytes > 0 && bytes.is_multiple_of(1 << bits));
    Quantity::Text(unit.map_or_else(|| bytes.to_string(), |(unit, bits)| format!("{}{unit}", bytes >> bits)))
}

#[cfg(test)]
mod tests {
    use super::{is_of_claim, modes, quantity, refused, resource_name};
    use k8s_api::{AccessMode, Volume, VolumeSpec};
    use serde_json::json;
    use volume_api::ErrorCode;

    #[test]
    fn sizes_are_written_as_people_write_them() {
        for (bytes, text) in
            [(10 << 30, "10Gi"), (1 << 40, "1Ti"), (1536 << 20, "1536Mi"), (4096, "4Ki"), (5, "5")]
        {
            assert_eq!(quantity(bytes).to_string(), text);
            assert_eq!(quantity(bytes).bytes(), Some(bytes));
        }
    }

    #[test]
    fn access_modes_are_known_by_their_names() {
        let of = |name: &str| modes(&[name.to_owned()]);
        assert_eq!(of("ReadWriteMany").expect("known"), [AccessMode::ReadWriteMany]);
        assert_eq!(of("ReadWriteAll").expect_err("refused").kind, ErrorCode::Invalid);
    }

    #[test]
    fn every_volume_has_a_name_that_a_resource_can_have() {
        assert_eq!(resource_name("pvc-0a1b"), "pvc-0a1b");
        for odd in ["a_b", "a.", "-a", "A"] {
            let name = resource_name(odd);
            assert!(name.starts_with("v-") && name == resource_name(odd), "{name}");
        }
        assert_ne!(resource_name("a_b"), resource_name("a_c"));
    }

    #[test]
    fn a_resource_is_one_claims_only_if_it_names_it() {
        let of = |claim: Option<&str>| {
            let claim = claim.map(str::to_owned);
            Volume::new("a", VolumeSpec { claim, ..VolumeSpec::default() })
        };
        assert!(is_of_claim(&of(Some("apps/data")), Some("apps/data")));
        assert!(!is_of_claim(&of(Some("apps/other")), Some("apps/data")));
        assert!(!is_of_claim(&of(None), None));
    }

    #[test]
    fn only_a_refusal_of_what_is_asked_now_is_final() {
        let volume = |generation: i64, reason: &str| -> Volume {
            serde_json::from_value(json!({
                "apiVersion": "holdfast.io/v1alpha1", "kind": "Volume",
                "metadata": {"name": "a", "generation": 2}, "spec": {"capacity": "1Gi"},
                "status": {"observedGeneration": generation, "conditions": [{
                    "type": "Ready", "status": "False", "reason": reason, "message": "why",
                    "lastTransitionTime": "2000-01-01T00:00:00Z",
                }]},
            }))
            .expect("a volume")
        };
        assert_eq!(refused(&volume(2, "Invalid")).expect("refused").kind, ErrorCode::Invalid);
        assert!(refused(&volume(1, "Invalid")).is_none());
        assert!(refused(&volume(2, "Waiting")).is_none());
    }
}
