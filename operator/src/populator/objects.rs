//! Pure functions that do for a populated claim what csi-provisioner and the driver do for others.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use backup_format::order::Saved;
use k8s_api::{AccessMode, BackupSourceSpec, Quantity, RestoreSource, Volume, VolumeSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, SecretReference};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde_json::json;
use status::volume_backup::BackedUpVolume;
use types::spelling::is_one_of;
use types::{ByteSize, VOLUME_OPTIONS, VolumeOptions, block};
use volume_api::{BACKUP_PARAMETERS, SIZE_STEP, SPREAD_METADATA};

use super::{CLAIM_UID, SELECTED_NODE};
use crate::admin::objects::{SIDECAR_PREFIX, check_unencrypted, requested_bytes};
use crate::admin::quantity;
use crate::api::string_map;
use crate::restore::Choices;
use crate::restore::objects::{apply_attributes, is_block, options, spreads_metadata};
use crate::static_pv::{STRICT_IS_NOT_SHARED, is_object_name, pv_name};

/// The name of a claim's Volume.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid().unwrap_or_default())
}

/// The Volume for a claim: the restore of `saved`, or else an empty one. `attributes` are those of its VolumeAttributesClass.
pub fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    attributes: &BTreeMap<String, String>,
    source: &BackupSourceSpec,
    saved: Option<Saved<'_>>,
) -> anyhow::Result<Volume> {
    let wanted = claim.spec.clone().unwrap_or_default();
    ensure!(wanted.selector.is_none(), "a claim with a BackupSource cannot have a selector; remove it");
    check_names(class)?;
    let bytes =
        requested_bytes(claim).context("the claim requests no valid size")?.next_multiple_of(SIZE_STEP);
    let wants_block = wanted.volume_mode.as_deref() == Some("Block");
    let mut fields = match saved {
        Some(Saved { volume, .. }) => {
            check_fit(volume, bytes, wants_block)?;
            options(volume, class, &Choices { storage_class: Some(class.name_any()), ..Choices::default() })?
        }
        None => {
            secret(class, claim, &pv_name(&volume_name(claim)))?;
            let mode = string_map([(VolumeOptions::BLOCK, &wants_block.to_string())]);
            options(
                &BackedUpVolume { options: mode, ..BackedUpVolume::default() },
                class,
                &Choices::default(),
            )?
        }
    };
    if fields.get(VolumeOptions::ENCRYPTION).is_none_or(|cipher| cipher == "none") {
        check_unencrypted(class)?;
    }
    if let Some(name) = wanted.volume_attributes_class_name.filter(|name| !name.is_empty()) {
        // Kubernetes requires at least one parameter.
        ensure!(!attributes.is_empty(), "VolumeAttributesClass {name} does not exist; create it");
        apply_attributes(&mut fields, &name, attributes)?;
    }
    let access_modes: Vec<AccessMode> =
        serde_json::from_value(json!(wanted.access_modes.unwrap_or_default()))?;
    let mut spec = VolumeSpec {
        capacity: Quantity::Text(quantity(bytes)),
        fields,
        access_modes,
        claim: Some(format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any())),
        spread_metadata: spreads_metadata(class)?,
        restore_from: saved.map(|Saved { backup, volume, .. }| RestoreSource {
            target: source.target.clone(),
            backup: backup.id.clone(),
            volume: Some(volume.name.clone()),
            partial: source.partial,
            allow_unencrypted: false,
        }),
        ..VolumeSpec::default()
    };
    if spec.is_strict() {
        ensure!(!spec.access_modes.iter().any(|mode| mode.is_of_many_nodes()), STRICT_IS_NOT_SHARED);
        if spec.options()?.node().is_none() {
            let node = claim.annotations().get(SELECTED_NODE).context(
                "a volume with strict locality needs a node; use a StorageClass with volumeBindingMode: WaitForFirstConsumer",
            )?;
            spec.fields.set(VolumeOptions::NODE, Some(node));
        }
    }
    let mut volume = Volume::new(&volume_name(claim), spec);
    volume.metadata.labels = Some(string_map([(CLAIM_UID, &claim.uid().unwrap_or_default())]));
    Ok(volume)
}

/// Refuses a misspelled parameter, which could otherwise leave a volume unencrypted.
fn check_names(class: &StorageClass) -> anyhow::Result<()> {
    let options = VOLUME_OPTIONS.iter().filter(|option| option.is_class_parameter());
    let known =
        Vec::from_iter(options.map(|option| option.name).chain(BACKUP_PARAMETERS).chain([SPREAD_METADATA]));
    let mut names = class.parameters.iter().flat_map(BTreeMap::keys);
    match names.find(|name| !name.starts_with(SIDECAR_PREFIX) && !is_one_of(name, &known)) {
        Some(name) => bail!("unknown parameter {name:?}; remove it from StorageClass {}", class.name_any()),
        None => Ok(()),
    }
}

/// The volume gets the size that the claim requests, because quotas count only that.
fn check_fit(saved: &BackedUpVolume, bytes: u64, wants_block: bool) -> anyhow::Result<()> {
    ensure!(
        is_block(saved) == wants_block,
        "the backup is of a {} volume; create the claim again with that volumeMode",
        block::mode(is_block(saved))
    );
    let needed = if wants_block { saved.size_bytes } else { saved.used_bytes };
    ensure!(
        bytes >= needed,
        "the backup needs {}, and its volume had {}; create the claim again with a larger request",
        ByteSize(needed),
        ByteSize(saved.size_bytes)
    );
    Ok(())
}

/// The Secret that a class names for the mounts of a claim, whose PersistentVolume is `pv`.
pub fn secret(
    class: &StorageClass,
    claim: &PersistentVolumeClaim,
    pv: &str,
) -> anyhow::Result<Option<SecretReference>> {
    let template =
        |part: &str| class.parameters.as_ref()?.get(&format!("{SIDECAR_PREFIX}node-stage-secret-{part}"));
    let Some(name) = template("name") else { return Ok(None) };
    let expand = |text: &str| {
        text.replace("${pv.name}", pv).replace("${pvc.namespace}", &claim.namespace().unwrap_or_default())
    };
    // As in csi-provisioner, what a claim's owner chooses cannot select the namespace.
    let namespace = expand(template("namespace").map_or("", String::as_str));
    let mut name = expand(name).replace("${pvc.name}", &claim.name_any());
    for (key, value) in claim.annotations() {
        name = name.replace(&format!("${{pvc.annotations['{key}']}}"), value);
    }
    ensure!(
        is_object_name(&namespace) && is_object_name(&name),
        "StorageClass {} gives the claim the Secret {namespace}/{name}, which is not a valid name",
        class.name_any()
    );
    Ok(Some(SecretReference { name: Some(name), namespace: Some(namespace) }))
}
