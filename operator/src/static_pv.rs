//! Static provisioning: generates a PersistentVolume and a claim for a manually created Volume.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use anyhow::Context;
use k8s_api::{AccessMode, Volume};
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec,
    SecretReference, VolumeNodeAffinity, VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::Api;
use kube::api::ObjectMeta;
use serde_json::json;

use crate::admin::objects::{check_backup_schedule, parameter};
use crate::api::quantities;
use crate::provisioner::references::{claim_of, handle_of};

/// The chart's StorageClass. Kubernetes expands only claims that have a class; its parameters do not matter here.
pub(crate) const DEFAULT_CLASS: &str = "holdfast";

/// Why a volume with strict locality is refused for several nodes.
pub(crate) const STRICT_IS_NOT_SHARED: &str = "a volume with strict locality is used on one node; choose the access mode ReadWriteOnce or ReadWriteOncePod";

/// A claim, written as `NAMESPACE/NAME`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClaimName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl fmt::Display for ClaimName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// A text that is not a [`ClaimName`].
#[derive(Debug, thiserror::Error)]
#[error("expected NAMESPACE/NAME in lowercase letters, digits and hyphens, for example shop/data")]
pub struct InvalidClaimName;

impl FromStr for ClaimName {
    type Err = InvalidClaimName;

    fn from_str(text: &str) -> Result<ClaimName, InvalidClaimName> {
        let (namespace, name) = text.split_once('/').ok_or(InvalidClaimName)?;
        let is_valid = namespace.len() <= 63 && is_label(namespace) && is_object_name(name);
        is_valid.then(|| ClaimName { namespace: namespace.into(), name: name.into() }).ok_or(InvalidClaimName)
    }
}

fn is_label(label: &str) -> bool {
    !label.is_empty()
        && label.trim_matches('-') == label
        && label.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

/// Whether an object of Kubernetes can have this name.
pub(crate) fn is_object_name(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_label)
}

/// The user's choices.
#[derive(Clone, Default, Debug)]
pub struct Options {
    /// The claim for which the PersistentVolume is reserved.
    pub claim: Option<ClaimName>,
    /// The namespace that `kubectl apply` will use, if it is known.
    pub current_namespace: Option<String>,
    /// The StorageClass of both objects.
    pub storage_class: Option<String>,
    /// The Secret in Holdfast's namespace that has the master keys of an encrypted volume.
    pub secret: Option<String>,
    /// Whether to leave out the claim, because the user has a manifest of it.
    pub no_claim: bool,
}

/// The claim and the class that the manifests name.
pub(crate) struct Binding {
    pub claim: ClaimName,
    pub class: String,
}

/// A claim for the Volume `name` in Holdfast's `namespace`, and a PersistentVolume that is reserved for it, as YAML.
pub async fn manifests(
    client: kube::Client,
    namespace: &str,
    name: &str,
    options: &Options,
) -> anyhow::Result<String> {
    let api: Api<Volume> = Api::namespaced(client.clone(), namespace);
    let volume = api.get_opt(name).await.context("cannot get the Volume")?;
    let volume = volume.with_context(|| format!("Volume {name} does not exist in namespace {namespace}"))?;
    let existing = match Api::<PersistentVolume>::all(client.clone()).get_opt(&pv_name(name)).await {
        // Somebody else may apply the output.
        Err(kube::Error::Api(status)) if status.code == 403 => None,
        found => found.context("cannot get the PersistentVolume")?,
    };
    let secret = (options.secret.clone())
        .map(|secret| SecretReference { name: Some(secret), namespace: Some(namespace.into()) });
    let binding = binding(name, &volume, existing.as_ref(), options)?;
    let class = binding.class.clone();
    let (mut persistent, claim) = objects(name, &volume, secret, binding)?;
    let mut warning = String::new();
    if let Some(existing) = &existing {
        // The attributes of a PersistentVolume cannot change.
        let kept = existing.spec.as_ref().and_then(|spec| spec.csi.as_ref()?.volume_attributes.as_ref());
        set_backups(&mut persistent, |name| kept?.get(name).map(String::as_str));
        if kept.is_none_or(|kept| !kept.contains_key(volume_api::READ_ONLY))
            && let Some(wanted) =
                persistent.spec.as_mut().and_then(|spec| spec.csi.as_mut()?.volume_attributes.as_mut())
        {
            wanted.remove(volume_api::READ_ONLY);
        }
    } else if !class.is_empty() {
        match Api::<StorageClass>::all(client).get_opt(&class).await {
            Err(kube::Error::Api(status)) if status.code == 403 => {
                warning = format!(
                    "# You may not read StorageClass {class}, so its backups, if any, do not apply.\n"
                );
            }
            found => {
                let found = found.context("cannot get the StorageClass")?;
                found.iter().try_for_each(check_backup_schedule)?;
                set_backups(&mut persistent, |name| parameter(found.as_ref()?, name));
            }
        }
    }
    Ok(warning + &yaml(&persistent, Some(&claim).filter(|_| !options.no_claim))?)
}

/// Copies the parameters of a class that ask for backups, as the CSI driver does. `value` looks one up.
pub(crate) fn set_backups<'a>(pv: &mut PersistentVolume, value: impl Fn(&str) -> Option<&'a str>) {
    let Some(csi) = pv.spec.as_mut().and_then(|spec| spec.csi.as_mut()) else { return };
    for name in volume_api::BACKUP_PARAMETERS {
        if let Some(value) = value(name) {
            csi.volume_attributes.get_or_insert_default().insert(name.to_owned(), value.to_owned());
        }
    }
}

/// The name of the PersistentVolume for the Volume with this name.
pub(crate) fn pv_name(volume: &str) -> String {
    format!("holdfast-{volume}")
}

/// The defaults come from the `existing` PersistentVolume, so that applying the output again does not take it from its claim.
fn binding(
    name: &str,
    volume: &Volume,
    existing: Option<&PersistentVolume>,
    options: &Options,
) -> anyhow::Result<Binding> {
    let (pv, handle) =
        (pv_name(name), volume.status.as_ref().and_then(|status| status.volume_handle.as_deref()));
    anyhow::ensure!(
        handle.is_none() || existing.is_none_or(|existing| handle_of(existing) == handle),
        "PersistentVolume {pv} already exists for other data; delete it, or give the Volume another name"
    );
    let spec = existing.and_then(|existing| existing.spec.as_ref());
    let reserved = existing.and_then(claim_of).and_then(|claim| claim.parse::<ClaimName>().ok());
    let current =
        options.current_namespace.clone().map(|namespace| ClaimName { namespace, name: name.into() });
    let claim = options.claim.clone().or(reserved.clone()).or(current);
    let claim = claim.context("the namespace of the claim is unknown; add --claim NAMESPACE/NAME")?;
    anyhow::ensure!(
        reserved.as_ref() == Some(&claim)
            || spec.and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref()).is_none(),
        "PersistentVolume {pv} belongs to another claim; delete that claim and the PersistentVolume first"
    );
    let kept = spec.map(|spec| spec.storage_class_name.clone().unwrap_or_default());
    Ok(Binding { claim, class: options.storage_class.clone().or(kept).unwrap_or(DEFAULT_CLASS.into()) })
}

fn yaml(persistent: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> anyhow::Result<String> {
    let mut documents = vec![serde_yaml::to_string(persistent)?];
    documents.extend(claim.map(serde_yaml::to_string).transpose()?);
    Ok(documents.join("---\n"))
}

/// The `volumeMode` of a PersistentVolume or a claim. Kubernetes' default is a filesystem.
pub(crate) fn volume_mode(is_block: bool) -> Option<String> {
    is_block.then(|| "Block".to_owned())
}

/// Whether mounts of the volume need a Secret with its key.
pub(crate) fn needs_secret(volume: &Volume) -> bool {
    let Some(status) = &volume.status else { return false };
    let encryption = status.fields.get(types::VolumeOptions::ENCRYPTION);
    encryption.is_some_and(|encryption| encryption != types::Encryption::None.as_str())
        && !has_kms_key(&status.fields)
}

/// Whether these options name a key in the KMS.
pub(crate) fn has_kms_key(fields: &k8s_api::OptionFields) -> bool {
    let name = fields.get(types::VolumeOptions::KMS_KEY);
    name.is_some_and(|name| !types::spelling::is_one_of(name, &["none"]))
}

/// A claim for the Volume `name`, and a PersistentVolume that is reserved for it.
pub(crate) fn objects(
    name: &str,
    volume: &Volume,
    secret: Option<SecretReference>,
    binding: Binding,
) -> anyhow::Result<(PersistentVolume, PersistentVolumeClaim)> {
    let Binding { claim, class } = binding;
    let (claim_namespace, claim_name) = (Some(claim.namespace), Some(claim.name));
    let handle = volume.status.as_ref().and_then(|status| status.volume_handle.as_ref());
    let handle = handle.with_context(|| {
        format!(
            "Volume {name} is not ready yet; to see why, run: kubectl -n {} describe \
             volumes.holdfast.io {name}",
            volume.metadata.namespace.as_deref().unwrap_or("NAMESPACE")
        )
    })?;
    anyhow::ensure!(
        secret.is_some() || !needs_secret(volume),
        "Volume {name} is encrypted; name the Secret with its key with --secret"
    );
    let pv_name = pv_name(name);
    let capacity = quantities([("storage", &volume.spec.capacity.to_string())]);
    let modes = match volume.spec.access_modes.as_slice() {
        [] => &[AccessMode::ReadWriteOnce],
        modes => modes,
    };
    let is_shared = modes.iter().any(|mode| mode.is_of_many_nodes());
    let is_read_only =
        volume.spec.read_only || modes.iter().all(|mode| matches!(mode, AccessMode::ReadOnlyMany));
    let node = volume.status.as_ref().and_then(|status| status.strict_node());
    anyhow::ensure!(node.is_none() || !is_shared, STRICT_IS_NOT_SHARED);
    let modes: Vec<String> = serde_json::from_value(json!(modes))?;
    let attributes = [(volume_api::SHARED, is_shared), (volume_api::READ_ONLY, is_read_only)];
    let attributes: BTreeMap<String, String> = attributes
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| (name.into(), "true".into()))
        .collect();
    let volume_mode = volume_mode(volume.status.as_ref().is_some_and(|status| status.is_block()));
    let persistent = PersistentVolume {
        metadata: ObjectMeta { name: Some(pv_name.clone()), ..ObjectMeta::default() },
        spec: Some(PersistentVolumeSpec {
            capacity: Some(capacity.clone()),
            access_modes: Some(modes.clone()),
            persistent_volume_reclaim_policy: Some("Retain".into()),
            storage_class_name: Some(class.clone()),
            node_affinity: node.map(affinity),
            volume_mode: volume_mode.clone(),
            // Without it, a claim of any namespace could bind to the data.
            claim_ref: Some(ObjectReference {
                namespace: claim_namespace.clone(),
                name: claim_name.clone(),
                ..ObjectReference::default()
            }),
            csi: Some(CSIPersistentVolumeSource {
                driver: crate::DRIVER.into(),
                volume_handle: handle.clone(),
                node_stage_secret_ref: secret.clone(),
                node_publish_secret_ref: secret,
                volume_attributes: Some(attributes).filter(|attributes| !attributes.is_empty()),
                ..CSIPersistentVolumeSource::default()
            }),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    };
    let claim = PersistentVolumeClaim {
        metadata: ObjectMeta { name: claim_name, namespace: claim_namespace, ..ObjectMeta::default() },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(modes),
            storage_class_name: Some(class),
            volume_name: Some(pv_name),
            volume_mode,
            resources: Some(VolumeResourceRequirements { requests: Some(capacity), limits: None }),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    };
    Ok((persistent, claim))
}

/// The affinity that keeps pods on the node of a volume with strict locality, as csi-provisioner writes it.
fn affinity(node: &str) -> VolumeNodeAffinity {
    let requirement = NodeSelectorRequirement {
        key: volume_api::NODE_LABEL.into(),
        operator: "In".into(),
        values: Some(vec![volume_api::node_label(node)]),
    };
    let term = NodeSelectorTerm { match_expressions: Some(vec![requirement]), match_fields: None };
    VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) }
}

#[cfg(test)]
mod tests {
    use super::{Binding, ClaimName, Options, SecretReference, manifests};
    use crate::golden::{field, read};
    use crate::mock_api::MockApi;
    use k8s_api::{AccessMode, Volume, VolumeSpec, VolumeStatus};
    use serde_json::{Value, json};

    fn of(name: &str, volume: &Volume, secret: Option<SecretReference>) -> anyhow::Result<String> {
        let binding = Binding { claim: "shop/data".parse()?, class: "holdfast".into() };
        let (persistent, claim) = super::objects(name, volume, secret, binding)?;
        super::yaml(&persistent, Some(&claim))
    }

    #[tokio::test]
    async fn a_new_persistent_volume_has_the_backups_of_its_class_and_can_be_printed_alone() {
        let (api, operator) = MockApi::start().await;
        api.reply("GET volumes/data", read("static-pv")["volumes"][0].take());
        let class =
            json!({"metadata": {}, "provisioner": crate::DRIVER, "parameters": {"backupTarget": "vault"}});
        api.reply("GET /apis/storage.k8s.io/v1/storageclasses/holdfast", class);
        let options = Options { claim: "shop/data".parse().ok(), no_claim: true, ..Options::default() };
        let printed =
            async || manifests(operator.client.clone(), "storage", "data", &options).await.expect("YAML");
        let mut pv: Value = serde_yaml::from_str(&printed().await).expect("one object");
        assert_eq!(pv["spec"]["csi"]["volumeAttributes"]["backupTarget"], "vault");
        pv["spec"]["csi"]["volumeAttributes"] = json!({});
        api.reply("GET persistentvolumes/holdfast-data", pv);
        assert!(!printed().await.contains("backupTarget"));
    }

    #[tokio::test]
    async fn the_persistent_volume_is_reserved_for_its_claim_and_has_a_class() {
        let (api, operator) = MockApi::start().await;
        api.reply("GET volumes/data", read("static-pv")["volumes"][0].take());
        let printed = async |claim: Option<&str>, current: Option<&str>| {
            let (claim, current_namespace) =
                (claim.map(|text| text.parse().expect(text)), current.map(Into::into));
            let options = Options { claim, current_namespace, ..Options::default() };
            let text = manifests(operator.client.clone(), "storage", "data", &options).await.ok()?;
            let (pv, claim) = text.split_once("---\n").expect("two objects");
            let [pv, claim] = [pv, claim].map(|text| serde_yaml::from_str::<Value>(text).expect("YAML"));
            assert_eq!(pv["spec"]["claimRef"], claim["metadata"]);
            assert_eq!(pv["spec"]["storageClassName"], claim["spec"]["storageClassName"]);
            Some(json!([
                claim["metadata"]["namespace"],
                claim["metadata"]["name"],
                pv["spec"]["storageClassName"]
            ]))
        };
        assert_eq!(printed(None, Some("shop")).await, Some(json!(["shop", "data", "holdfast"])));
        assert_eq!(printed(Some("db/data-0"), Some("shop")).await, Some(json!(["db", "data-0", "holdfast"])));
        assert_eq!(printed(None, None).await, None);

        let existing = |handle: &str| {
            let claim = json!({"namespace": "old", "name": "data", "uid": "u"});
            let spec = json!({"claimRef": claim, "csi": {"driver": crate::DRIVER, "volumeHandle": handle}});
            api.reply("GET persistentvolumes/holdfast-data", json!({"spec": spec}));
        };
        existing("v1.c.3");
        assert_eq!(printed(None, Some("shop")).await, Some(json!(["old", "data", ""])));
        assert_eq!(printed(Some("db/data"), None).await, None, "it is bound to another claim");
        existing("v1.c.4");
        assert_eq!(printed(None, Some("shop")).await, None, "it has other data");
    }

    #[test]
    fn a_claim_needs_a_namespace_and_a_name() {
        assert!("shop/data.v-1".parse::<ClaimName>().is_ok());
        for text in ["shop", "shop/", "/data", "a/b/c", "Shop/data", "a.b/data", "shop/-data", "shop/a..b"] {
            assert!(text.parse::<ClaimName>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_strict_volume_keeps_its_pods_on_its_node() {
        let printed = |locality: &str, mode: &str| {
            let spec = json!({"capacity": "1Gi", "accessModes": [mode]});
            let status = json!({"volumeHandle": "v1.c.3", "locality": locality, "node": "node-7"});
            let volume = serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status}));
            of("data", &volume.expect("a Volume"), None)
        };
        let strict = printed("strict", "ReadWriteOnce").expect("manifests");
        assert!(strict.contains("key: topology.holdfast.io/node") && strict.contains("- node-7"), "{strict}");
        assert!(!printed("preferred", "ReadWriteOnce").expect("manifests").contains("nodeAffinity"));
        assert!(printed("strict", "ReadWriteMany").is_err());
    }

    #[test]
    fn both_objects_of_a_block_volume_have_its_mode() {
        let status = json!({"volumeHandle": "v1.c.3", "block": true});
        let volume = json!({"metadata": {}, "spec": {"capacity": "1Gi"}, "status": status});
        let text = of("data", &serde_json::from_value(volume).expect("a Volume"), None).expect("manifests");
        assert_eq!(text.matches("volumeMode: Block\n").count(), 2, "{text}");
    }

    #[test]
    fn manifests_match_the_release() {
        let golden = read("static-pv");
        let volumes: Vec<Volume> = field(&golden, "volumes");
        let built: Vec<String> =
            volumes.iter().map(|volume| of("data", volume, None).expect("manifests")).collect();
        assert_eq!(built, field::<Vec<String>>(&golden, "objects"));
    }

    #[test]
    fn a_static_volume_gets_a_matching_persistent_volume_and_claim() {
        let mut volume = Volume::new("data", VolumeSpec { capacity: "10Gi".into(), ..VolumeSpec::default() });
        let early = of("data", &volume, None).expect_err("not ready").to_string();
        assert!(early.contains("not ready yet"), "{early}");
        volume.status =
            Some(VolumeStatus { volume_handle: Some("v1.c.3".into()), ..VolumeStatus::default() });
        let text = of("data", &volume, None).expect("manifests");
        assert!(
            text.contains("volumeHandle: v1.c.3") && text.contains("volumeName: holdfast-data"),
            "{text}"
        );
        assert_eq!(text.matches("storage: 10Gi").count(), 2, "{text}");
        assert_eq!(
            (text.matches("- ReadWriteOnce\n").count(), text.contains("shared")),
            (2, false),
            "{text}"
        );
        volume.spec.access_modes = vec![AccessMode::ReadWriteOnce, AccessMode::ReadWriteMany];
        let text = of("data", &volume, None).expect("manifests");
        assert_eq!(text.matches("- ReadWriteMany\n").count(), 2, "{text}");
        assert!(text.contains("volumeAttributes:\n      shared: 'true'\n"), "{text}");
        for (other, is_read_only) in [(AccessMode::ReadOnlyMany, true), (AccessMode::ReadWriteOnce, false)] {
            volume.spec.access_modes = vec![AccessMode::ReadOnlyMany, other];
            assert_eq!(
                of("data", &volume, None).expect("manifests").contains("readOnly: 'true'"),
                is_read_only
            );
        }
        volume.spec.read_only = true;
        assert!(of("data", &volume, None).expect("manifests").contains("      readOnly: 'true'\n"));
    }
}
