//! The parameters of a StorageClass, a VolumeAttributesClass and a snapshot class, checked.

use std::collections::{BTreeMap, HashMap};

use tonic::Status;
use types::VolumeOptions;
use types::spelling::is_one_of;
use volume_api::Settings;

/// The prefix of parameters that the sidecars add themselves, such as the name of the claim.
const ADDED: &str = "csi.storage.k8s.io/";

const STORAGE_CLASS: &str = "StorageClass";
const ATTRIBUTES_CLASS: &str = "VolumeAttributesClass";

type Parameters = HashMap<String, String>;

/// The options and settings of a new volume. Its VolumeAttributesClass, `mutable`, overrides its StorageClass.
pub fn of_volume(class: &Parameters, mutable: &Parameters) -> Result<(VolumeOptions, Settings), Status> {
    check_names(class, STORAGE_CLASS, &[VolumeOptions::PARAMETERS, &Settings::NAMES].concat())?;
    let mut options = VolumeOptions::default();
    for name in VolumeOptions::PARAMETERS {
        if let Some(value) = value(class, STORAGE_CLASS, name)? {
            let set = options.set(name, &value);
            set.map_err(|error| Status::invalid_argument(format!("{error} in the {STORAGE_CLASS}")))?;
        }
    }
    let (base, (policy, changed)) = (settings(class, STORAGE_CLASS)?, of_attributes_class(mutable)?);
    for (name, value) in policy {
        options.set(&name, &value).map_err(|error| Status::invalid_argument(error.to_string()))?;
    }
    let settings = Settings {
        snapshot_schedule: changed.snapshot_schedule.or(base.snapshot_schedule),
        snapshot_limit: changed.snapshot_limit.or(base.snapshot_limit),
        trash_retention: changed.trash_retention.or(base.trash_retention),
    };
    Ok((options, settings))
}

/// The parts of the storage policy and the settings that a VolumeAttributesClass has.
pub fn of_attributes_class(parameters: &Parameters) -> Result<(BTreeMap<String, String>, Settings), Status> {
    if parameters.keys().any(|key| is_one_of(key, &[VolumeOptions::ENCRYPTION])) {
        return Err(Status::invalid_argument(format!(
            "encryption cannot be changed; remove it from the {ATTRIBUTES_CLASS}, and copy the files to a new claim instead"
        )));
    }
    check_names(parameters, ATTRIBUTES_CLASS, &[VolumeOptions::MUTABLE, &Settings::NAMES].concat())?;
    let mut policy = BTreeMap::new();
    for name in VolumeOptions::MUTABLE {
        if let Some(value) = value(parameters, ATTRIBUTES_CLASS, name)? {
            let checked = VolumeOptions::default().set(name, &value);
            checked
                .map_err(|error| Status::invalid_argument(format!("{error} in the {ATTRIBUTES_CLASS}")))?;
            policy.insert((*name).to_owned(), value);
        }
    }
    Ok((policy, settings(parameters, ATTRIBUTES_CLASS)?))
}

/// Rejects all parameters except the `allowed` ones and those that the sidecars add. `class` is the kind that has them.
pub fn check_names(parameters: &Parameters, class: &str, allowed: &[&str]) -> Result<(), Status> {
    let is_unknown = |key: &&String| !key.starts_with(ADDED) && !is_one_of(key, allowed);
    let Some(key) = parameters.keys().filter(is_unknown).min() else { return Ok(()) };
    let supported = if allowed.is_empty() { "none".to_owned() } else { allowed.join(", ") };
    Err(Status::invalid_argument(format!(
        "unknown parameter {key:?}; remove it from the {class} (supported parameters: {supported})"
    )))
}

/// The claim as `namespace/name`, if csi-provisioner runs with `--extra-create-metadata`.
pub fn claim(parameters: &Parameters) -> Option<String> {
    let of = |what: &str| parameters.get(&format!("{ADDED}pvc/{what}"));
    Some(format!("{}/{}", of("namespace")?, of("name")?))
}

fn settings(parameters: &Parameters, class: &str) -> Result<Settings, Status> {
    let [schedule, limit, retention] = Settings::NAMES.map(|name| value(parameters, class, name));
    let settings = Settings::from_values([schedule?, limit?, retention?]);
    settings.check().map_err(|error| Status::invalid_argument(format!("{error} (in the {class})")))?;
    Ok(settings)
}

/// The value of a parameter, under any spelling of its name.
fn value(parameters: &Parameters, class: &str, name: &str) -> Result<Option<String>, Status> {
    let mut values = parameters.iter().filter(|(key, _)| is_one_of(key, &[name]));
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(Status::invalid_argument(format!("the {class} sets {name} twice; remove one"))),
        (first, None) => Ok(first.map(|(_, value)| value.clone())),
    }
}
