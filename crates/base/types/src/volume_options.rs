//! The options of a volume, and their text form.
//!
//! An option has one name and one text value, in a StorageClass, a `Volume` resource, the volume API and the metadata. The
//! codecs of those formats call [`VolumeOptions::set`] and [`VolumeOptions::extensions`], so a new option changes none of them.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use crate::accounting::Accounting;
use crate::bucket::Tier;
use crate::consistency::Consistency;
use crate::path_policy::PathSummary;
use crate::reduction::{Compression, Encryption};
use crate::redundancy::{Redundancy, RedundancyError};
use crate::spelling;

/// The settings that a volume is created with. They are stored in the volume's row, and every mount reads them from there.
///
/// `None` means that the option is not set. Unset options are not encoded, which keeps older releases compatible.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeOptions {
    /// How the volume's data is protected (option `redundancy`). The default is that of the data directory.
    pub redundancy: Option<Redundancy>,
    /// The mode of the volume's shared mounts (option `consistency`). The default, `strict`, is never encoded: it reads back
    /// as `None`.
    pub consistency: Option<Consistency>,
    /// The volume is a clone that cannot be changed (option `readOnly`).
    pub is_read_only: bool,
    /// How new data is compressed (option `compression`).
    pub compression: Compression,
    /// How all file data is encrypted (option `encryption`). It cannot be changed.
    pub encryption: Encryption,
    /// Whether new data is deduplicated (option `dedupe`).
    pub dedupe: bool,
    /// The policies of directories and files (option `pathPolicies`). Only the metadata service sets it.
    pub paths: PathSummary,
    /// Which data goes to the bucket (option `tier`).
    pub tier: Tier,
    /// The redundancy of cold data that stays on the disks (option `coldRedundancy`).
    pub cold_redundancy: Option<Redundancy>,
    /// Whether usage is counted by user and group (option `ownerQuotas`). Only the metadata service sets it.
    pub accounting: Accounting,
}

impl VolumeOptions {
    /// The name of the option that sets [`VolumeOptions::redundancy`].
    pub const REDUNDANCY: &str = "redundancy";

    /// The name of the option that sets [`VolumeOptions::consistency`].
    pub const CONSISTENCY: &str = "consistency";

    /// The name of the option that sets [`VolumeOptions::is_read_only`].
    pub const READ_ONLY: &str = "readOnly";

    /// The name of the option that sets [`VolumeOptions::compression`].
    pub const COMPRESSION: &str = "compression";

    /// The name of the option that sets [`VolumeOptions::encryption`].
    pub const ENCRYPTION: &str = "encryption";

    /// The name of the option that sets [`VolumeOptions::dedupe`].
    pub const DEDUPE: &str = "dedupe";

    /// The name of the option that sets [`VolumeOptions::paths`].
    pub const PATH_POLICIES: &str = "pathPolicies";

    /// The name of the option that sets [`VolumeOptions::tier`].
    pub const TIER: &str = "tier";

    /// The name of the option that sets [`VolumeOptions::cold_redundancy`]. Its value `none` unsets it.
    pub const COLD_REDUNDANCY: &str = "coldRedundancy";

    /// The name of the option that sets [`VolumeOptions::accounting`].
    pub const OWNER_QUOTAS: &str = "ownerQuotas";

    /// The names of all options. Append new names: stored lists of options have this order.
    pub const NAMES: &[&str] = &[
        Self::REDUNDANCY,
        Self::CONSISTENCY,
        Self::READ_ONLY,
        Self::COMPRESSION,
        Self::ENCRYPTION,
        Self::DEDUPE,
        Self::PATH_POLICIES,
        Self::TIER,
        Self::COLD_REDUNDANCY,
        Self::OWNER_QUOTAS,
    ];

    /// The options that a StorageClass can set.
    pub const PARAMETERS: &[&str] = &[
        Self::REDUNDANCY,
        Self::CONSISTENCY,
        Self::COMPRESSION,
        Self::ENCRYPTION,
        Self::DEDUPE,
        Self::TIER,
        Self::COLD_REDUNDANCY,
    ];

    /// The options that can be changed while the volume is in use.
    pub const MUTABLE: &[&str] =
        &[Self::REDUNDANCY, Self::COMPRESSION, Self::DEDUPE, Self::TIER, Self::COLD_REDUNDANCY];

    /// Options that set at most the number of copies.
    pub fn with_copies(copies: Option<u8>) -> VolumeOptions {
        VolumeOptions { redundancy: copies.map(Redundancy::copies), ..VolumeOptions::default() }
    }

    /// The number of copies, unless the redundancy is unset or an erasure code.
    pub fn copies(&self) -> Option<u8> {
        self.redundancy.filter(|redundancy| !redundancy.is_coded()).map(|copies| copies.width() as u8)
    }

    /// The redundancy of data whose path policy asks for `label`.
    pub fn redundancy_for(&self, label: Option<Redundancy>) -> Option<Redundancy> {
        self.paths.current(label).or(self.redundancy)
    }

    /// The redundancy of the volume, and those of its paths and of its cold data.
    pub fn redundancies(&self) -> impl Iterator<Item = Option<Redundancy>> {
        self.paths.schemes.iter().copied().chain(self.cold_redundancy).map(Some).chain([self.redundancy])
    }

    /// Whether file data is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.encryption != Encryption::None
    }

    /// Sets an option from its text form.
    ///
    /// # Errors
    /// The name is unknown, or the value is invalid. The options are then unchanged.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        let invalid = |expected: String| OptionError::Invalid {
            name: name.to_string(),
            value: value.to_string(),
            expected,
        };
        match name {
            Self::REDUNDANCY => {
                self.redundancy =
                    Some(value.parse().map_err(|_| invalid(RedundancyError::CHOICES.to_string()))?);
            }
            Self::CONSISTENCY => {
                let mode = value.parse().map_err(|_| invalid(Consistency::CHOICES.to_string()))?;
                self.consistency = unless_default(mode);
            }
            Self::READ_ONLY => {
                self.is_read_only = value.parse().map_err(|_| invalid("true or false".to_string()))?
            }
            Self::COMPRESSION => {
                self.compression =
                    Compression::parse(value).ok_or_else(|| invalid(Compression::CHOICES.to_string()))?;
            }
            Self::ENCRYPTION => {
                self.encryption =
                    Encryption::parse(value).ok_or_else(|| invalid(Encryption::CHOICES.to_string()))?;
            }
            Self::DEDUPE => {
                self.dedupe = spelling::boolean(value).ok_or_else(|| invalid("true or false".to_string()))?;
            }
            Self::PATH_POLICIES => {
                self.paths = PathSummary::parse(value)
                    .ok_or_else(|| invalid("`holdfast policy set --path`".to_string()))?;
            }
            Self::TIER => self.tier = Tier::parse(value).ok_or_else(|| invalid(Tier::CHOICES.to_string()))?,
            Self::COLD_REDUNDANCY if spelling::is_one_of(value, &["none"]) => self.cold_redundancy = None,
            Self::COLD_REDUNDANCY => {
                self.cold_redundancy = Some(
                    value
                        .parse()
                        .map_err(|_| invalid(alloc::format!("none, {}", RedundancyError::CHOICES)))?,
                );
            }
            Self::OWNER_QUOTAS => {
                self.accounting = Accounting::parse(value)
                    .ok_or_else(|| invalid("`holdfast quota set --user`".to_string()))?;
            }
            _ => return Err(OptionError::Unknown(name.to_string())),
        }
        Ok(())
    }

    /// The text form of an option, or `None` if it is not set or unknown.
    pub fn get(&self, name: &str) -> Option<String> {
        match name {
            Self::REDUNDANCY => self.redundancy.map(|redundancy| redundancy.to_string()),
            Self::CONSISTENCY => self.consistency.and_then(unless_default).map(|mode| mode.to_string()),
            Self::READ_ONLY => self.is_read_only.then(|| "true".to_string()),
            Self::COMPRESSION => {
                (self.compression != Compression::None).then(|| self.compression.to_string())
            }
            Self::ENCRYPTION => self.is_encrypted().then(|| self.encryption.to_string()),
            Self::DEDUPE => self.dedupe.then(|| "true".to_string()),
            Self::PATH_POLICIES => (self.paths.generation > 0).then(|| self.paths.to_string()),
            Self::TIER => (self.tier != Tier::Local).then(|| self.tier.to_string()),
            Self::COLD_REDUNDANCY => self.cold_redundancy.map(|redundancy| redundancy.to_string()),
            Self::OWNER_QUOTAS => (self.accounting != Accounting::Off).then(|| self.accounting.to_string()),
            _ => None,
        }
    }

    /// The names and values of the options that are set, except a number of copies, which every format stores as a number.
    pub fn extensions(&self) -> Vec<(&'static str, String)> {
        let names = Self::NAMES.iter().filter(|name| **name != Self::REDUNDANCY || self.copies().is_none());
        names.filter_map(|name| Some((*name, self.get(name)?))).collect()
    }

    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        self.redundancy.is_none() && self.extensions().is_empty()
    }
}

/// Treats `strict` as unset, so that a volume that asks for it stays readable by release 0.1.
fn unless_default(mode: Consistency) -> Option<Consistency> {
    (mode != Consistency::default()).then_some(mode)
}

/// Why an option cannot be set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OptionError {
    /// This release has no option of this name.
    Unknown(String),
    /// The option does not accept this value.
    Invalid {
        /// The option's name.
        name: String,
        /// The rejected value.
        value: String,
        /// The values that the option accepts.
        expected: String,
    },
}

impl fmt::Display for OptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OptionError::Unknown(name) => {
                write!(
                    f,
                    "unknown volume option {name:?}; supported options: {}",
                    VolumeOptions::PARAMETERS.join(", ")
                )
            }
            OptionError::Invalid { name, value, expected } => {
                write!(f, "invalid {name} {value:?}; use {expected}")
            }
        }
    }
}

impl core::error::Error for OptionError {}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::{Consistency, OptionError, VolumeOptions};

    /// A valid value for each option, in the order of `NAMES`.
    const EXAMPLES: &[(&str, &str)] = &[
        ("redundancy", "replica:3"),
        ("consistency", "cached"),
        ("readOnly", "true"),
        ("compression", "zstd"),
        ("encryption", "aes-256-gcm"),
        ("dedupe", "true"),
        ("pathPolicies", "7 replica:1 ec:4+2"),
        ("tier", "s3-only"),
        ("coldRedundancy", "ec:8+3"),
        ("ownerQuotas", "counting 7"),
    ];

    #[test]
    fn every_option_returns_the_value_that_was_set() {
        assert!(
            EXAMPLES.iter().map(|(name, _)| name).eq(VolumeOptions::NAMES),
            "every option needs an example"
        );
        let mut options = VolumeOptions::default();
        for (name, value) in EXAMPLES {
            assert_eq!(options.get(name), None);
            options.set(name, value).expect("a valid value");
            assert_eq!(options.get(name).as_deref(), Some(*value));
        }
        assert_eq!(options.copies(), Some(3));
        assert_eq!(options.extensions().len(), EXAMPLES.len() - 1);
        options.set("redundancy", "ec:4+2").expect("a code");
        assert_eq!(
            (options.copies(), &options.extensions()[0]),
            (None, &("redundancy", "ec:4+2".to_string()))
        );
    }

    #[test]
    fn a_rejected_option_changes_nothing() {
        let mut options = VolumeOptions::with_copies(Some(2));
        assert_eq!(options.set("color", "red"), Err(OptionError::Unknown("color".to_string())));
        let invalid = options.set("redundancy", "replica:9").expect_err("too many copies");
        assert!(
            invalid
                .to_string()
                .starts_with(r#"invalid redundancy "replica:9"; use replica:1 to replica:8, or ec:"#)
        );
        assert_eq!(options, VolumeOptions::with_copies(Some(2)));
    }

    #[test]
    fn strict_is_the_same_as_no_consistency() {
        let mut options =
            VolumeOptions { consistency: Some(Consistency::Strict), ..VolumeOptions::default() };
        assert!(options.is_default() && options.extensions().is_empty());
        options.set("consistency", "Strict").expect("a mode");
        assert_eq!(options, VolumeOptions::default());
        let invalid = options.set("consistency", "fast").expect_err("not a mode").to_string();
        assert_eq!(invalid, r#"invalid consistency "fast"; use strict, cached, close-to-open or uncached"#);
    }
}
