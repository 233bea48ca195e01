//! Pure functions that build the claim and the Volume of a restore.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow, ensure};
use k8s_api::{AccessMode, OptionFields, Quantity, RestoreSource, Volume, VolumeSpec};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde_json::json;
use status::volume_backup::{BackedUpVolume, BackupEntry, SavedClaim};
use types::spelling::is_one_of;
use types::{Encryption, OptionStorage, VOLUME_OPTIONS, VolumeOptions};
use volume_api::SPREAD_METADATA;

use super::Choices;
use crate::DRIVER;
use crate::admin::objects::{check_backup_schedule, parameter};
use crate::admin::quantity;
use crate::api::quantities;
use crate::static_pv::{ClaimName, DEFAULT_CLASS, is_object_name, pv_name, volume_mode};
use crate::volume_backup::claims::{is_saved_annotation, is_saved_label};

/// The annotation of a restored claim that names its source, as `TARGET/BACKUP/VOLUME`.
pub const RESTORED_FROM: &str = "holdfast.io/restored-from";

/// The annotation with the namespace of the Helm release that owns an object.
const RELEASE_NAMESPACE: &str = "meta.helm.sh/release-namespace";

/// The prefix of the names of restored volumes. The rest is random, so that a second restore never finds a used volume.
const PREFIX: &str = "restore-";

/// The objects for one volume of a backup.
#[derive(Debug)]
pub struct Objects {
    pub name: ClaimName,
    pub claim: PersistentVolumeClaim,
    pub volume: Volume,
}

impl Objects {
    pub fn new(
        backup: &BackupEntry,
        source: &BackedUpVolume,
        choices: &Choices,
        classes: &[StorageClass],
    ) -> anyhow::Result<Objects> {
        let name = claim_name(source, choices)?;
        let saved = as_claim(&name, source.claim.clone().unwrap_or_default());
        let class =
            choices.storage_class.as_deref().or(saved.storage_class.as_deref()).unwrap_or(DEFAULT_CLASS);
        let class = classes.iter().find(|one| one.provisioner == DRIVER && one.name_any() == class).with_context(|| {
            format!("Holdfast has no StorageClass {class:?} for claim {name}; create it, or choose one with --storage-class")
        })?;
        let mut modes: Vec<AccessMode> =
            saved.access_modes.iter().filter_map(|mode| serde_json::from_value(json!(mode)).ok()).collect();
        if modes.is_empty() {
            modes.push(AccessMode::ReadWriteOnce);
        }
        // A device keeps its size, whatever it has allocated.
        let bytes =
            if is_block(source) { source.size_bytes } else { source.size_bytes.max(source.used_bytes) };
        let only = |all: BTreeMap<String, String>, is_saved: fn(&str) -> bool| -> BTreeMap<String, String> {
            all.into_iter().filter(|(key, _)| is_saved(key)).collect()
        };
        let mut annotations = only(saved.annotations, is_saved_annotation);
        annotations
            .insert(RESTORED_FROM.to_owned(), format!("{}/{}/{}", backup.target, backup.id, source.name));
        let metadata = ObjectMeta {
            name: Some(name.name.clone()),
            namespace: Some(name.namespace.clone()),
            labels: Some(only(saved.labels, is_saved_label)),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        };
        let claim = PersistentVolumeClaimSpec {
            access_modes: serde_json::from_value(json!(modes))?,
            storage_class_name: Some(class.name_any()),
            volume_mode: volume_mode(is_block(source)),
            volume_attributes_class_name: saved
                .attributes_class
                .filter(|name| choices.storage_class.is_none() && is_object_name(name)),
            resources: Some(VolumeResourceRequirements {
                requests: Some(quantities([("storage", &request(bytes))])),
                limits: None,
            }),
            ..PersistentVolumeClaimSpec::default()
        };
        let restore_from = RestoreSource {
            target: backup.target.clone(),
            backup: backup.id.clone(),
            volume: Some(source.name.clone()),
            partial: choices.partial,
            allow_unencrypted: choices.unencrypted,
        };
        let mut volume = VolumeSpec {
            capacity: Quantity::Text(quantity(bytes)),
            fields: options(source, class, choices)?,
            access_modes: modes,
            claim: Some(name.to_string()),
            restore_from: Some(restore_from),
            spread_metadata: spreads_metadata(class)?,
            ..VolumeSpec::default()
        };
        place(&mut volume, source, choices)?;
        let claim = PersistentVolumeClaim { metadata, spec: Some(claim), status: None };
        let mut objects = Objects { name, claim, volume: Volume::new("", volume) };
        objects.name_volume(&format!("{PREFIX}{}", uuid::Uuid::new_v4().simple()));
        Ok(objects)
    }

    /// Names the Volume, and makes the claim wait for its PersistentVolume.
    pub fn name_volume(&mut self, name: &str) {
        self.volume.metadata.name = Some(name.to_owned());
        self.claim.spec.get_or_insert_default().volume_name = Some(pv_name(name));
    }

    /// The claim's VolumeAttributesClass.
    pub fn attributes_class(&self) -> Option<String> {
        self.claim.spec.as_ref()?.volume_attributes_class_name.clone()
    }

    /// Lets the parameters of that class override the StorageClass. Kubernetes never applies them to a PersistentVolume that
    /// already names the class.
    pub fn set_attributes(
        &mut self,
        class: &str,
        parameters: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        apply_attributes(&mut self.volume.spec.fields, class, parameters)
    }

    /// Whether `other` restores the same content for the same claim.
    pub fn is_same_restore(&self, other: &Volume) -> bool {
        let identity = |VolumeSpec { claim, restore_from, .. }: &VolumeSpec| {
            (claim.clone(), restore_from.clone().map(|source| (source.target, source.backup, source.volume)))
        };
        identity(&self.volume.spec) == identity(&other.spec)
    }
}

/// Sets the options that the VolumeAttributesClass `class` has.
pub fn apply_attributes(
    fields: &mut OptionFields,
    class: &str,
    parameters: &BTreeMap<String, String>,
) -> anyhow::Result<()> {
    for option in VOLUME_OPTIONS.iter().filter(|option| option.fixed.is_none()) {
        if let Some((_, value)) = parameters.iter().find(|(key, _)| is_one_of(key, &[option.name])) {
            let value =
                option.parse(value).map_err(|error| anyhow!("{error} (in VolumeAttributesClass {class})"))?;
            fields.set(option.name, Some(&value));
        }
    }
    Ok(())
}

/// The name of the restored volume that a claim names, if it does.
pub fn volume_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_ref()?.strip_prefix(&pv_name(""))?;
    (name.starts_with(PREFIX) && is_object_name(name)).then_some(name)
}

pub fn is_block(source: &BackedUpVolume) -> bool {
    source.options.get(VolumeOptions::BLOCK).is_some_and(|block| block == "true")
}

/// The name of the new claim.
pub fn claim_name(source: &BackedUpVolume, choices: &Choices) -> anyhow::Result<ClaimName> {
    let (namespace, name) = match choices.name.as_deref().map(|name| name.split_once('/').ok_or(name)) {
        Some(Ok((namespace, name))) => {
            ensure!(choices.namespace.is_none(), "both --as and --to-namespace name a namespace; remove one");
            (Some(namespace), Some(name))
        }
        name => (choices.namespace.as_deref(), name.and_then(Result::err)),
    };
    let saved = source.claim.as_ref();
    let both =
        namespace.or(saved.map(|saved| &*saved.namespace)).zip(name.or(saved.map(|saved| &*saved.name)));
    let (namespace, name) = both.with_context(|| {
        format!("volume {:?} had no claim; name the new one with --as NAMESPACE/NAME", source.name)
    })?;
    let text = format!("{namespace}/{name}");
    text.parse().map_err(|error| anyhow!("invalid claim {text:?}: {error}"))
}

/// The likely request of a claim whose volume has this size. A decimal one such as `10G` was rounded up, and Kubernetes would
/// refuse the application's manifest for lowering the request.
fn request(bytes: u64) -> String {
    let decimal = bytes - bytes % 100_000_000;
    let was_rounded =
        decimal > 0 && bytes - decimal < volume_api::SIZE_STEP && !bytes.is_multiple_of(1 << 30);
    if was_rounded { format!("{}M", decimal / 1_000_000) } else { quantity(bytes) }
}

/// Adapts the labels and annotations, which say who owns a claim, to its new name.
fn as_claim(name: &ClaimName, mut saved: SavedClaim) -> SavedClaim {
    if saved.name != name.name {
        // The original's owner would adopt the copy, or prune it.
        saved.labels.clear();
        saved.annotations.clear();
    }
    // Helm adopts only the objects of a release in the same namespace.
    if saved.annotations.get(RELEASE_NAMESPACE) == Some(&saved.namespace) {
        saved.annotations.insert(RELEASE_NAMESPACE.to_owned(), name.namespace.clone());
    }
    saved
}

/// Gives a volume with strict locality its node. Its claim is bound before any pod is scheduled, so the scheduler cannot choose.
fn place(spec: &mut VolumeSpec, source: &BackedUpVolume, choices: &Choices) -> anyhow::Result<()> {
    let name = &source.name;
    if !spec.is_strict() {
        ensure!(
            choices.node.is_none(),
            "--node needs a StorageClass with strict locality; choose one with --storage-class"
        );
        return Ok(());
    }
    ensure!(
        !spec.access_modes.iter().any(|mode| mode.is_of_many_nodes()),
        "volume {name:?} was shared; choose a StorageClass without strict locality"
    );
    let of_class = spec.options()?.node().map(str::to_owned);
    let node = choices.node.as_ref().or(of_class.as_ref()).or(source.options.get(VolumeOptions::NODE));
    let node = node.with_context(|| {
        format!("the StorageClass of volume {name:?} has strict locality; name its node with --node")
    })?;
    spec.fields.set(VolumeOptions::NODE, Some(node));
    Ok(())
}

/// The options of the class. A class that the user has chosen also decides the options that it does not set, except for the
/// encryption: only `--unencrypted` removes that.
pub fn options(
    source: &BackedUpVolume,
    class: &StorageClass,
    choices: &Choices,
) -> anyhow::Result<OptionFields> {
    check_backup_schedule(class)?;
    let (mut fields, class_name) = (OptionFields::default(), class.name_any());
    for option in VOLUME_OPTIONS.iter().filter(|option| option.is_class_parameter()) {
        let resets = choices.storage_class.is_some()
            && option.storage == OptionStorage::Volume
            && !option.default.is_empty();
        if let Some(value) = parameter(class, option.name).or(resets.then_some(option.default)) {
            let value =
                option.parse(value).map_err(|error| anyhow!("{error} (in StorageClass {class_name})"))?;
            fields.set(option.name, Some(&value));
        }
    }
    if is_block(source) {
        fields.set(VolumeOptions::BLOCK, Some("true"));
        fields.set(VolumeOptions::CONSISTENCY, None);
    }
    let (encryption, none) = (VolumeOptions::ENCRYPTION, Encryption::None.as_str());
    let class_encrypts = fields.get(encryption).is_some_and(|cipher| cipher != none);
    // A class that was chosen for its encryption decides about the KMS too. Otherwise the volume keeps its KMS key.
    let class_decides = parameter(class, VolumeOptions::KMS_KEY).is_some()
        || class_encrypts && choices.storage_class.is_some();
    if !class_decides {
        let kept = source.options.get(VolumeOptions::KMS_KEY).filter(|_| !choices.unencrypted);
        fields.set(VolumeOptions::KMS_KEY, kept.map(String::as_str));
    }
    if class_encrypts {
        ensure!(
            !choices.unencrypted,
            "StorageClass {class_name} encrypts its claims; with --unencrypted, choose another with --storage-class"
        );
    } else {
        let kept = source.options.get(encryption).filter(|_| !choices.unencrypted);
        // Without a value, the leader keeps the encryption, whatever the listing has said.
        fields.set(encryption, kept.map(String::as_str).or(choices.unencrypted.then_some(none)));
    }
    Ok(fields)
}

/// Whether a class spreads its claims over the metadata partitions.
pub fn spreads_metadata(class: &StorageClass) -> anyhow::Result<bool> {
    let Some(text) = parameter(class, SPREAD_METADATA) else { return Ok(false) };
    types::spelling::boolean(text).with_context(|| {
        format!(
            "invalid {SPREAD_METADATA} {text:?}; use true or false (in StorageClass {})",
            class.name_any()
        )
    })
}
