//! Device sets, as the operator passes them to the agents, and the rules for patterns of devices.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The characters that make a path a pattern.
const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The devices that an agent may take.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceSet {
    /// Paths and patterns.
    pub paths: Vec<PathBuf>,
    /// Smaller devices are skipped.
    pub min_bytes: Option<u64>,
    /// Larger devices are skipped.
    pub max_bytes: Option<u64>,
    /// The class of the devices, in place of the detected one.
    pub class: Option<String>,
}

/// The file of `holdfast agent --device-sets`. An unknown field is an error, because it may exclude devices.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceSets {
    /// All sets.
    pub sets: Vec<DeviceSet>,
    /// For each node that has sets, their indexes.
    pub nodes: BTreeMap<String, Vec<usize>>,
}

/// Why a pattern is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InvalidPattern(&'static str);

impl fmt::Display for InvalidPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; a valid pattern is /dev/disk/by-id/nvme-Samsung_*", self.0)
    }
}

impl std::error::Error for InvalidPattern {}

/// Whether a path has wildcards.
pub fn is_pattern(path: &Path) -> bool {
    path.to_str().is_some_and(|path| path.contains(WILDCARDS))
}

/// Refuses a pattern that could match the blank volumes of other storage systems. A path without wildcards is accepted.
pub fn check_pattern(path: &Path) -> Result<(), InvalidPattern> {
    let Some(text) = path.to_str().filter(|_| is_pattern(path)) else { return Ok(()) };
    let parts = text.strip_prefix("/dev/disk/").and_then(|rest| rest.split_once('/'));
    let Some((directory, name)) = parts.filter(|(dir, name)| dir.starts_with("by-") && !name.contains('/'))
    else {
        return Err(InvalidPattern(
            "a pattern must be in a directory of /dev/disk, where names tell the model or port",
        ));
    };
    if directory.contains(WILDCARDS) {
        Err(InvalidPattern("only the last part of a pattern may have wildcards"))
    } else if !has_fixed_text(name) {
        Err(InvalidPattern("a pattern must name a model or port, or it would match every device"))
    } else if name.rfind('[') > name.rfind(']') {
        Err(InvalidPattern("a [ has no ]"))
    } else {
        Ok(())
    }
}

/// Whether a pattern has a letter or a digit outside its brackets.
fn has_fixed_text(name: &str) -> bool {
    let mut outside = name.split(']').filter_map(|part| part.split('[').next());
    outside.any(|text| text.contains(char::is_alphanumeric))
}

#[cfg(test)]
mod tests {
    use super::check_pattern;

    #[test]
    fn a_pattern_names_a_model_or_port_below_dev_disk() {
        for good in ["/dev/sdb", "/dev/disk/by-id/nvme-A_*", "/dev/disk/by-path/*-sas-phy[0-7]-lun-?"] {
            assert_eq!(check_pattern(good.as_ref()), Ok(()), "{good}");
        }
        let names = ["by-id/*", "by-id/?*", "by-*/a", "by-id/a[0", "by-id/../../sd*", "../sd*", "/sd*", "a*"];
        for bad in names.map(|name| format!("/dev/disk/{name}")).into_iter().chain(["/dev/sd*".into()]) {
            assert!(check_pattern(bad.as_ref()).is_err(), "{bad}");
        }
        for name in ["[a-z]*", "*[!.]", "*-*", "[a-z][a-z]*_*"] {
            assert!(check_pattern(format!("/dev/disk/by-id/{name}").as_ref()).is_err(), "{name}");
        }
    }
}
