//! `kubectl holdfast backup restore`: turns the volumes of a backup into claims, with the user's own permissions.
//!
//! For each volume, [`start`] creates a claim that names a PersistentVolume which does not exist yet, and then a Volume with
//! `spec.restoreFrom`. The operator creates that PersistentVolume when the data is restored. The claim comes first, so that no
//! StatefulSet takes its name meanwhile. Its annotation lets a repeated command continue.
//!
//! A saved claim comes from the bucket and is not trusted: [`objects`] takes only checked names and harmless labels from it.

mod batch;
pub(crate) mod objects;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use k8s_api::Volume;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use status::volume_backup::{BackedUpVolume, BackupEntry};
use volume_api::ErrorCode;

pub use self::batch::{Batch, Origin};
use self::objects::{Objects, RESTORED_FROM};
use crate::admin::objects::attributes;
use crate::api::{ApiError, Object, get};
use crate::static_pv::ClaimName;
use crate::{claim, field_managers, provisioner};

/// The pause between two looks at a resource.
const POLL: Duration = Duration::from_secs(1);

/// How long the operator may take to erase a Volume, and Kubernetes to bind a claim.
const PATIENCE: Duration = Duration::from_secs(120);

/// The user's choices. What is `None` comes from the saved claim.
#[derive(Clone, Default, Debug)]
pub struct Choices {
    /// The new claim, as `NAME` or `NAMESPACE/NAME`.
    pub name: Option<String>,
    /// The namespace of the new claims.
    pub namespace: Option<String>,
    /// Their StorageClass.
    pub storage_class: Option<String>,
    /// The node of volumes with strict locality.
    pub node: Option<String>,
    /// Restore what remains of a damaged or partial backup.
    pub partial: bool,
    /// Restore encrypted volumes without encryption.
    pub unencrypted: bool,
    /// Only check. The namespaces of the claims need not exist yet.
    pub dry_run: bool,
}

/// A restore that has begun.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Started {
    /// The new claim.
    pub claim: ClaimName,
    /// The name of the new volume and of its resource.
    pub volume: String,
    /// Whether an earlier command had already finished it. The claim may have been written to since.
    pub was_done: bool,
}

/// How far a restore has come.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Its data is being copied, or waits to be. The text says more.
    Copying(Option<String>),
    /// Only the binding of its claim remains. The text is the error for when that takes too long.
    Binding(String),
    /// The volume can be used.
    Done,
    /// It has ended for this reason.
    Failed(String),
}

/// What is left to do for one volume.
struct Steps {
    objects: Objects,
    started: Started,
    needs_claim: bool,
    needs_volume: bool,
    /// The resource of an earlier attempt that has failed.
    failed: Option<Volume>,
}

/// Creates the claims and Volumes that are missing. All are checked first, and no existing claim is changed.
///
/// `namespace` is Holdfast's own.
pub async fn start(
    client: &Client,
    namespace: &str,
    backup: &BackupEntry,
    volumes: &[&BackedUpVolume],
    choices: &Choices,
) -> anyhow::Result<Vec<Started>> {
    let classes = Api::<StorageClass>::all(client.clone()).list(&ListParams::default()).await;
    let classes = classes.map_err(|why| ApiError::new::<StorageClass>("list", "objects", why))?.items;
    let (resources, mut all, mut names) =
        (Api::namespaced(client.clone(), namespace), Vec::new(), BTreeSet::new());
    for volume in volumes {
        let mut objects = Objects::new(backup, volume, choices, &classes)?;
        if let Some(class) = objects.attributes_class() {
            let parameters = attributes(client, &class).await.map_err(|error| anyhow!(error.why))?;
            objects.set_attributes(&class, &parameters)?;
        }
        // A metadata replica would adopt a claim with its name.
        ensure!(
            objects.name.namespace != namespace,
            "namespace {namespace} is Holdfast's own; choose that of your application with --to-namespace"
        );
        ensure!(
            names.insert(objects.name.to_string()),
            "two volumes would get the claim {}; restore them one at a time, with --volume and --as",
            objects.name
        );
        all.push(check(client, &resources, objects, choices).await?);
    }
    for Steps { objects, needs_claim, needs_volume, failed, .. } in all.iter().filter(|_| !choices.dry_run) {
        if *needs_claim {
            create(&claims(client, &objects.name), &objects.claim, false).await?;
        }
        // The application's next deployment may change the claim's labels and size.
        field_managers::release(&claims(client, &objects.name), &objects.name.name, &[]).await;
        if let Some(failed) = failed {
            erase(&resources, failed).await?;
        }
        if *needs_volume {
            create(&resources, &objects.volume, false).await?;
        }
    }
    Ok(all.into_iter().map(|steps| steps.started).collect())
}

/// Finds out what an earlier command has done, and whether the API server accepts the rest.
async fn check(
    client: &Client,
    resources: &Api<Volume>,
    mut objects: Objects,
    choices: &Choices,
) -> anyhow::Result<Steps> {
    let (name, claims) = (objects.name.clone(), claims(client, &objects.name));
    let taken =
        || format!("claim {name} already exists; delete it, or choose another with --as or --to-namespace");
    let existing = get(&claims, &name.name).await?;
    if let Some(existing) = &existing {
        // `NAME@latest` may mean a newer backup by now, so say which one the claim has.
        let taken = || match existing.annotations().get(RESTORED_FROM) {
            Some(source) => format!("{}; its source is {source:?}", taken()),
            None => taken(),
        };
        let is_ours = existing.annotations().get(RESTORED_FROM)
            == objects.claim.annotations().get(RESTORED_FROM)
            && existing.metadata.deletion_timestamp.is_none();
        objects.name_volume(objects::volume_of(existing).filter(|_| is_ours).with_context(taken)?);
    } else {
        match create(&claims, &objects.claim, true).await {
            Err(error) if choices.dry_run && error.is_missing() => {}
            created => drop(created?),
        }
    }
    let was_done = existing.as_ref().is_some_and(|existing| claim::volume_name(existing).is_some());
    let started = Started { claim: name.clone(), volume: objects.volume.name_any(), was_done };
    let mut steps =
        Steps { objects, started, needs_claim: existing.is_none(), needs_volume: false, failed: None };
    if was_done {
        return Ok(steps);
    }
    match get(resources, &steps.started.volume).await? {
        Some(volume) => {
            // The claim's owner can write any volume's name into it.
            ensure!(steps.objects.is_same_restore(&volume), taken());
            steps.needs_volume = failure(&volume).is_some() || volume.spec.erase && volume.number().is_none();
            steps.failed = steps.needs_volume.then_some(volume);
        }
        None => {
            // An outdated CRD would drop the field, and the volume would be empty.
            ensure!(
                create(resources, &steps.objects.volume, true).await?.spec.restore_from.is_some(),
                provisioner::outdated()
            );
            steps.needs_volume = true;
        }
    }
    Ok(steps)
}

/// Waits until the claim is bound to the restored volume. `show` gets the state about once a second.
pub async fn wait(
    client: &Client,
    namespace: &str,
    started: &Started,
    mut show: impl FnMut(&str),
) -> anyhow::Result<()> {
    let Started { claim: name, volume, was_done: false } = started else { return Ok(()) };
    let (resources, mut copied) = (Api::<Volume>::namespaced(client.clone(), namespace), None);
    let lost = "the restore continues; repeat the command to wait for it";
    loop {
        let resource = get(&resources, volume).await.context(lost)?;
        match stage(client, started, resource.as_ref()).await.context(lost)? {
            Stage::Copying(state) => show(state.as_deref().unwrap_or("waiting for the operator")),
            Stage::Binding(why) => {
                ensure!(copied.get_or_insert_with(Instant::now).elapsed() < PATIENCE, why);
                show("binding the claim");
            }
            Stage::Done => return Ok(()),
            Stage::Failed(why) => {
                bail!("cannot restore claim {name}: {why}; to try again, repeat the command")
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

/// How far a restore with this Volume has come.
async fn stage(client: &Client, started: &Started, resource: Option<&Volume>) -> Result<Stage, ApiError> {
    let Started { claim: name, volume, .. } = started;
    let Some(resource) = resource else {
        return Ok(Stage::Failed(format!("Volume {volume} was deleted during the restore")));
    };
    if let Some(why) = failure(resource) {
        return Ok(Stage::Failed(why));
    }
    let status = resource.status.clone().unwrap_or_default();
    if status.volume_id.is_none() {
        return Ok(Stage::Copying(status.message));
    }
    if status.restored_from.is_none() {
        return Ok(Stage::Failed(format!("an older operator has created Volume {volume} empty; erase it")));
    }
    // Someone may have replaced the claim with one that has another, empty volume.
    let is_bound = |found: &PersistentVolumeClaim| {
        claim::volume_name(found).is_some() && objects::volume_of(found) == Some(volume.as_str())
    };
    if get(&claims(client, name), &name.name).await?.as_ref().is_some_and(is_bound) {
        return Ok(Stage::Done);
    }
    let ClaimName { namespace, name } = name;
    Ok(Stage::Binding(format!(
        "Volume {volume} is restored, but its claim is not bound to it; see `kubectl -n {namespace} describe pvc {name}`"
    )))
}

/// Why a restore has ended without a volume.
pub(crate) fn failure(volume: &Volume) -> Option<String> {
    let refusal = provisioner::refused(volume).filter(|_| volume.number().is_none())?;
    (refusal.kind != ErrorCode::InUse).then_some(refusal.why)
}

fn claims(client: &Client, name: &ClaimName) -> Api<PersistentVolumeClaim> {
    Api::namespaced(client.clone(), &name.namespace)
}

async fn create<K: Object>(api: &Api<K>, object: &K, dry_run: bool) -> Result<K, ApiError> {
    let params = PostParams { dry_run, field_manager: Some(field_managers::MANAGER.to_owned()) };
    api.create(&params, object).await.map_err(|why| ApiError::new::<K>("create", &object.name_any(), why))
}

/// Sets `spec.erase` of a Volume, unless it has changed since it was read.
pub(crate) async fn request_erasure(api: &Api<Volume>, volume: &Volume) -> Result<(), ApiError> {
    let name = volume.name_any();
    let patch = json!({"metadata": {"resourceVersion": volume.resource_version()}, "spec": {"erase": true}});
    let patched = api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map(drop).map_err(|why| ApiError::new::<Volume>("erase", &name, why))
}

/// The same, and waits until it is gone.
async fn erase(api: &Api<Volume>, volume: &Volume) -> anyhow::Result<()> {
    let (name, began) = (volume.name_any(), Instant::now());
    request_erasure(api, volume).await?;
    while get(api, &name).await?.is_some() {
        ensure!(
            began.elapsed() < PATIENCE,
            "the operator has not erased Volume {name} of the failed restore; see its status"
        );
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
