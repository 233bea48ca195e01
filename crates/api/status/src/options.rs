//! The table of volume options as JSON, and the values that a volume has.

use serde::{Deserialize, Serialize};
use types::{OptionKind, Period, VOLUME_OPTIONS, VolumeOption, VolumeOptions};

use crate::growth::Growth;
use crate::overview::Claim;
use crate::problem::Problem;
use crate::volume::VolumeReport;

/// One option, with all that a form needs to offer it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct OptionReport {
    /// Its name in requests.
    pub name: &'static str,
    /// Its name in a sentence.
    pub label: String,
    /// Its flag, such as `--cold-redundancy`.
    pub flag: String,
    /// The kind of its values; see [`OptionKind::name`].
    pub kind: &'static str,
    /// The values of a `choice`.
    pub choices: &'static [&'static str],
    /// Its value if it is not set, or `None` if the cluster decides.
    pub default: Option<&'static str>,
    /// What it does, with code in backticks.
    pub help: String,
    /// Whether an existing volume can change it.
    pub changeable: bool,
    /// Whether a directory or a file can override it.
    pub per_path: bool,
    /// The feature level that it needs.
    pub level: u32,
    /// The value that the volume has, if one was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// All options, with their values in `claim` if it is given.
pub fn table(claim: Option<&Claim>) -> Vec<OptionReport> {
    let volume = claim.and_then(|claim| claim.details.as_ref().zip(claim.policy.as_ref()));
    let report = |option: &VolumeOption| OptionReport {
        name: option.name,
        label: option.label(),
        flag: format!("--{}", option.flag),
        kind: option.kind.name(),
        choices: if let OptionKind::Choice(choices) = option.kind { choices } else { &[] },
        default: Some(option.default).filter(|default| !default.is_empty()),
        help: option.description(),
        changeable: option.fixed.is_none(),
        per_path: option.per_path,
        level: option.level,
        value: volume.map(|(volume, policy)| value(option, volume, policy)),
    };
    VOLUME_OPTIONS.iter().map(report).collect()
}

/// The value of any option of a volume, in canonical form.
pub fn value(option: &VolumeOption, volume: &VolumeReport, policy: &Policy) -> String {
    match option.name {
        VolumeOptions::CONSISTENCY => volume.consistency.clone(),
        VolumeOptions::BLOCK => volume.block.to_string(),
        VolumeOptions::SNAPSHOT_SCHEDULE => volume.snapshot_schedule.clone(),
        VolumeOptions::SNAPSHOT_LIMIT => {
            let limit = volume.snapshot_limit_bytes.and_then(|bytes| option.read(&bytes.to_string()).ok());
            limit.unwrap_or_else(|| option.default.to_owned())
        }
        VolumeOptions::TRASH_RETENTION => Period(volume.trash_retention_seconds as u32).to_string(),
        _ => policy.value(option),
    }
}

/// The storage policy of a volume, in the text forms of its options.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Policy {
    /// The redundancy that new data gets.
    pub redundancy: String,
    /// Whether the cluster adds copies as nodes join. `None` if it could not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<Growth>,
    /// The compression that new data gets.
    pub compression: String,
    /// The encryption of all data.
    pub encryption: String,
    /// The volume is encrypted, but its link targets and attribute values are not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_plaintext_attributes: bool,
    /// Whether new data is deduplicated.
    pub dedupe: bool,
    /// Which data goes to the bucket.
    #[serde(default)]
    pub tier: String,
    /// Whether the cluster has a bucket, and waits for somebody to choose the volume's tier. Until then it is `local`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_tier: bool,
    /// The redundancy of cold data on the disks.
    pub cold_redundancy: Option<String>,
    /// All options in the volume's row that are set, by name. `None` if the server does not know `ModifyVolume`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<std::collections::BTreeMap<String, String>>,
    /// The version of the master key that protects the volume, once it was mounted.
    pub key_version: Option<u32>,
    /// The KMS key that is that master key. It follows the option `kmsKey`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrapped_by: Option<String>,
    /// Why a rotation of that key would have to wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation_blocker: Option<Box<Problem>>,
    /// The volume's data, once it was measured.
    pub data_size: Option<crate::volume::DataSize>,
    /// How its data is actually stored, once that was checked.
    #[serde(default)]
    pub stored: Option<crate::damage::StoredData>,
}

impl Policy {
    /// The redundancy, without the copies that the cluster is still adding.
    pub fn grown_redundancy(&self) -> &str {
        match &self.growth {
            Some(Growth::Copying { from }) => from,
            _ => &self.redundancy,
        }
    }

    /// Why the volume lacks copies that the nodes allow.
    pub fn growth_obstacle(&self) -> Option<&str> {
        match &self.growth {
            Some(Growth::Automatic { obstacle, .. }) => obstacle.as_deref(),
            _ => None,
        }
    }

    /// The value of an option in the volume's row, in canonical form. Release 0.2 reports only those that have a field here.
    pub fn value(&self, option: &VolumeOption) -> String {
        let value = match option.name {
            VolumeOptions::REDUNDANCY => Some(self.redundancy.clone()),
            VolumeOptions::COMPRESSION => Some(self.compression.clone()),
            VolumeOptions::ENCRYPTION => Some(self.encryption.clone()),
            VolumeOptions::DEDUPE => Some(self.dedupe.to_string()),
            VolumeOptions::TIER => Some(self.tier.clone()).filter(|tier| !tier.is_empty()),
            VolumeOptions::COLD_REDUNDANCY => self.cold_redundancy.clone(),
            name => self.options.as_ref().and_then(|options| options.get(name)).cloned(),
        };
        value.unwrap_or_else(|| option.when_unset().to_owned())
    }
}
