//! The parameters of a StorageClass, a VolumeAttributesClass and a snapshot class, checked.

use std::collections::{BTreeMap, HashMap};

use backup_calendar::Calendar;
use tonic::Status;
use types::spelling::is_one_of;
use types::{Schedule, VOLUME_OPTIONS, VolumeOption, VolumeOptions};
use volume_api::{
    BACKUP_AT, BACKUP_PARAMETERS, BACKUP_SCHEDULE, BACKUP_TARGET, BACKUP_TIME_ZONE, PartitionChoice,
    SPREAD_METADATA, Settings,
};

/// The prefix of parameters that the sidecars add themselves, such as the name of the claim.
const ADDED: &str = "csi.storage.k8s.io/";

const STORAGE_CLASS: &str = "StorageClass";
const ATTRIBUTES_CLASS: &str = "VolumeAttributesClass";

/// The longest name of a backup target that a Cluster accepts.
const BACKUP_TARGET_MAX: usize = 56;

type Parameters = HashMap<String, String>;

/// The options and settings of a new volume. Its VolumeAttributesClass, `mutable`, overrides its StorageClass.
pub fn of_volume(class: &Parameters, mutable: &Parameters) -> Result<(VolumeOptions, Settings), Status> {
    backup_attributes(class)?;
    let allowed = VOLUME_OPTIONS.iter().filter(|option| option.is_class_parameter());
    let others = Vec::from_iter(BACKUP_PARAMETERS.into_iter().chain([SPREAD_METADATA]));
    let mut values = read(class, STORAGE_CLASS, allowed, &others)?;
    values.extend(of_attributes_class(mutable)?);
    let settings = Settings::from_values(Settings::NAMES.map(|name| values.remove(name)));
    let mut options = VolumeOptions::default();
    for (name, value) in values {
        options.set(&name, &value).map_err(|error| Status::invalid_argument(error.to_string()))?;
    }
    Ok((options, settings))
}

/// The metadata partition that a StorageClass asks for.
pub fn partition(class: &Parameters) -> Result<Option<PartitionChoice>, Status> {
    let Some(text) = value(class, STORAGE_CLASS, SPREAD_METADATA)? else { return Ok(None) };
    match types::spelling::boolean(&text) {
        Some(spreads) => Ok(spreads.then_some(PartitionChoice::Spread)),
        None => Err(Status::invalid_argument(format!(
            "invalid {SPREAD_METADATA} {text:?}; use true or false (in the {STORAGE_CLASS})"
        ))),
    }
}

/// The changes that a VolumeAttributesClass asks for, by the names of the options.
pub fn of_attributes_class(parameters: &Parameters) -> Result<BTreeMap<String, String>, Status> {
    for option in
        VOLUME_OPTIONS.iter().filter(|option| parameters.keys().any(|key| is_one_of(key, &[option.name])))
    {
        let changeable = option.check_changeable();
        changeable.map_err(|error| {
            Status::invalid_argument(format!("{error}; remove it from the {ATTRIBUTES_CLASS}"))
        })?;
    }
    // The node belongs to one volume, and the cluster itself may change it.
    let is_allowed = |option: &&VolumeOption| option.fixed.is_none() && option.name != VolumeOptions::NODE;
    read(parameters, ATTRIBUTES_CLASS, VOLUME_OPTIONS.iter().filter(is_allowed), &[])
}

/// The attributes that make the operator back up a claim of this StorageClass.
pub fn backup_attributes(class: &Parameters) -> Result<Parameters, Status> {
    let invalid = |why: String| Status::invalid_argument(format!("{why} (in the {STORAGE_CLASS})"));
    let is_name = |name: &str| {
        (1..=BACKUP_TARGET_MAX).contains(&name.len())
            && name.trim_matches('-') == name
            && name.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    let mut attributes = Parameters::new();
    if let Some(target) = value(class, STORAGE_CLASS, BACKUP_TARGET)? {
        if !is_name(&target) {
            return Err(invalid(format!(
                "invalid {BACKUP_TARGET} {target:?}; use a name from the chart value cluster.backupTargets"
            )));
        }
        attributes.insert(BACKUP_TARGET.to_owned(), target);
    }
    for name in &BACKUP_PARAMETERS[1..] {
        let Some(text) = value(class, STORAGE_CLASS, name)? else { continue };
        if attributes.is_empty() {
            return Err(invalid(format!("{name} has no effect without {BACKUP_TARGET}; add that")));
        }
        let refused = |error: &dyn std::fmt::Display| invalid(format!("{name}: {error}"));
        let checked = match *name {
            BACKUP_SCHEDULE => text.parse::<Schedule>().map_err(|error| refused(&error))?.to_string(),
            BACKUP_AT => Calendar::parse(Some(&text), None).map_err(|error| refused(&error)).map(|_| text)?,
            BACKUP_TIME_ZONE => {
                Calendar::parse(None, Some(&text)).map_err(|error| refused(&error)).map(|_| text)?
            }
            _ => {
                let days = types::spelling::days(&text).filter(|days| *days > 0);
                format!(
                    "{}d",
                    days.ok_or_else(|| refused(&"use whole days, weeks or months, such as 30d or 6mo"))?
                )
            }
        };
        attributes.insert((*name).to_owned(), checked);
    }
    Ok(attributes)
}

/// The checked values of the `allowed` options. Any other parameter is an error, unless it is one of `others`.
fn read(
    parameters: &Parameters,
    class: &str,
    allowed: impl Iterator<Item = &'static VolumeOption> + Clone,
    others: &[&'static str],
) -> Result<BTreeMap<String, String>, Status> {
    if value(parameters, class, VolumeOptions::BLOCK)?.is_some() {
        return Err(Status::invalid_argument(format!(
            "block is not a parameter; remove it from the {class}, and set volumeMode: Block in the claim"
        )));
    }
    let names = allowed.clone().map(|option| option.name).chain(others.iter().copied());
    check_names(parameters, class, &Vec::from_iter(names))?;
    let mut values = BTreeMap::new();
    for option in allowed {
        if let Some(value) = value(parameters, class, option.name)? {
            option
                .parse(&value)
                .map_err(|error| Status::invalid_argument(format!("{error} (in the {class})")))?;
            values.insert(option.name.to_owned(), value);
        }
    }
    Ok(values)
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

/// The value of a parameter, under any spelling of its name.
fn value(parameters: &Parameters, class: &str, name: &str) -> Result<Option<String>, Status> {
    let mut values = parameters.iter().filter(|(key, _)| is_one_of(key, &[name]));
    match (values.next(), values.next()) {
        (_, Some(_)) => Err(Status::invalid_argument(format!("the {class} sets {name} twice; remove one"))),
        (first, None) => Ok(first.map(|(_, value)| value.clone())),
    }
}
