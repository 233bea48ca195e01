//! The options in a volume's row, and their text form.
//!
//! An option has one name and one text value, in a StorageClass, a `Volume` resource, the volume API and the metadata. The
//! codecs of those formats call [`VolumeOptions::set`] and [`VolumeOptions::extensions`], so a new option changes none of them.
//! [`VOLUME_OPTIONS`] describes the options that users set.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use crate::accounting::Accounting;
use crate::bucket::Tier;
use crate::consistency::Consistency;
use crate::feature::Feature;
use crate::option_table::{OptionStorage, VOLUME_OPTIONS, VolumeOption};
use crate::path_policy::PathSummary;
use crate::reduction::{Compression, Encryption};
use crate::redundancy::Redundancy;
use crate::retention::RetentionError;
use crate::size::ByteSize;
use crate::size::SizeError;

/// The options of a volume. They are stored in the volume's row, and every mount reads them from there.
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
    /// Whether the option `tier` is set to `local`. A volume without the option also keeps its data out of the bucket, but nobody has
    /// decided that.
    pub is_local_chosen: bool,
    /// The redundancy of cold data that stays on the disks (option `coldRedundancy`).
    pub cold_redundancy: Option<Redundancy>,
    /// Whether usage is counted by user and group (option `ownerQuotas`). Only the metadata service sets it.
    pub accounting: Accounting,
    /// Whether link targets and attribute values are encrypted too (option `encryptedAttributes`). The metadata service sets it
    /// when it creates the volume, and it never changes.
    pub encrypts_attributes: bool,
    /// All options of the table that have no field above.
    pub others: OtherOptions,
}

/// The values of options that exist only as a row of [`VOLUME_OPTIONS`], in canonical form. Defaults are left out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OtherOptions(BTreeMap<&'static str, String>);

impl OtherOptions {
    /// The value of an option, or its default.
    pub fn text(&self, option: &VolumeOption) -> &str {
        debug_assert!(!VolumeOptions::NAMES.contains(&option.name), "{} has a field", option.name);
        self.0.get(option.name).map_or(option.default, String::as_str)
    }

    /// The value of an option, if it is set.
    pub(crate) fn stored(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// `value` must be canonical, and not the option's default.
    pub(crate) fn set_if_unset(&mut self, name: &'static str, value: &str) {
        self.0.entry(name).or_insert_with(|| value.to_string());
    }

    pub(crate) fn unset(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The value of a boolean option.
    pub fn is_on(&self, option: &VolumeOption) -> bool {
        self.text(option) == "true"
    }

    /// The value of a size, a rate or a count; `None` for `none`.
    pub fn number(&self, option: &VolumeOption) -> Option<u64> {
        match self.text(option) {
            "none" => None,
            text => text.parse().ok().map(|ByteSize(number)| number),
        }
    }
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

    /// The name of the option that sets [`VolumeOptions::encrypts_attributes`].
    pub const ENCRYPTED_ATTRIBUTES: &str = "encryptedAttributes";

    /// The name of the option that sets a volume's [`Schedule`](crate::Schedule). It is not stored here.
    pub const SNAPSHOT_SCHEDULE: &str = "snapshotSchedule";

    /// The name of the option that sets a volume's [`SnapshotLimit`](crate::SnapshotLimit). It is not stored here.
    pub const SNAPSHOT_LIMIT: &str = "snapshotLimit";

    /// The name of the option that sets a volume's time in the trash. It is not stored here.
    pub const TRASH_RETENTION: &str = "trashRetention";

    /// The options that have a field. Stored lists have them in this order, and then the others by name.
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
        Self::ENCRYPTED_ATTRIBUTES,
    ];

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

    /// Whether the option `tier` is set.
    pub fn has_tier(&self) -> bool {
        self.tier != Tier::Local || self.is_local_chosen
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
        let invalid = |expected: &str| OptionError::Invalid {
            name: name.to_string(),
            value: value.to_string(),
            expected: expected.to_string(),
        };
        // Users do not set the first four by name, so they are not in the table.
        match name {
            Self::READ_ONLY => self.is_read_only = value.parse().map_err(|_| invalid("true or false"))?,
            Self::ENCRYPTED_ATTRIBUTES => {
                self.encrypts_attributes = value.parse().map_err(|_| invalid("true or false"))?;
            }
            Self::PATH_POLICIES => {
                self.paths =
                    PathSummary::parse(value).ok_or_else(|| invalid("`holdfast policy set --path`"))?;
            }
            Self::OWNER_QUOTAS => {
                self.accounting =
                    Accounting::parse(value).ok_or_else(|| invalid("`holdfast quota set --user`"))?;
            }
            _ => {
                let option =
                    VolumeOption::named(name).filter(|option| option.storage == OptionStorage::Volume);
                let option = option.ok_or_else(|| OptionError::Unknown(name.to_string()))?;
                self.set_canonical(option, option.parse(value)?);
            }
        }
        Ok(())
    }

    /// Sets an option to a value that [`VolumeOption::parse`] has returned.
    pub(crate) fn set_canonical(&mut self, option: &VolumeOption, value: String) {
        match option.name {
            Self::REDUNDANCY => self.redundancy = value.parse().ok(),
            Self::CONSISTENCY => self.consistency = value.parse().ok().and_then(unless_default),
            Self::COMPRESSION => self.compression = Compression::parse(&value).unwrap_or_default(),
            Self::ENCRYPTION => self.encryption = Encryption::parse(&value).unwrap_or_default(),
            Self::DEDUPE => self.dedupe = value == "true",
            Self::TIER => {
                self.tier = Tier::parse(&value).unwrap_or_default();
                self.is_local_chosen = self.tier == Tier::Local;
            }
            Self::COLD_REDUNDANCY => self.cold_redundancy = value.parse().ok(),
            name if value == option.default
                || option.kind == crate::OptionKind::Duration && value == "default" =>
            {
                self.others.0.remove(name);
            }
            name => {
                self.others.0.insert(name, value);
            }
        }
    }

    /// The text form of an option, or its default.
    pub fn value(&self, option: &VolumeOption) -> String {
        self.get(option.name).unwrap_or_else(|| option.when_unset().to_string())
    }

    /// The options of the table that are set, by name.
    pub fn values(&self) -> BTreeMap<String, String> {
        VOLUME_OPTIONS
            .iter()
            .filter_map(|option| Some((option.name.to_string(), self.get(option.name)?)))
            .collect()
    }

    /// The lowest feature level at which a volume can have these options.
    pub fn level(&self) -> u32 {
        let of_paths = (!self.paths.classes.is_empty()).then_some(&Self::DEVICE_CLASS);
        let others = self.others.0.keys().chain(of_paths).filter_map(|name| VolumeOption::named(name));
        let of_attributes = self.encrypts_attributes.then_some(Feature::EncryptedAttributes.level());
        let of_tier = self.is_local_chosen.then_some(Feature::ChosenLocalTier.level());
        let levels = others.map(|option| option.level).chain(of_tier).chain(of_attributes);
        levels.max().unwrap_or_else(|| u32::from(!self.extensions().is_empty()))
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
            Self::TIER => self.has_tier().then(|| self.tier.to_string()),
            Self::COLD_REDUNDANCY => self.cold_redundancy.map(|redundancy| redundancy.to_string()),
            Self::OWNER_QUOTAS => (self.accounting != Accounting::Off).then(|| self.accounting.to_string()),
            Self::ENCRYPTED_ATTRIBUTES => self.encrypts_attributes.then(|| "true".to_string()),
            _ => self.others.0.get(name).cloned(),
        }
    }

    /// The names and values of the options that are set, except a number of copies, which every format stores as a number.
    pub fn extensions(&self) -> Vec<(&'static str, String)> {
        let names = Self::NAMES.iter().filter(|name| **name != Self::REDUNDANCY || self.copies().is_none());
        names.chain(self.others.0.keys()).filter_map(|name| Some((*name, self.get(name)?))).collect()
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
    /// A duration or a schedule is invalid.
    Retention(RetentionError),
    /// A size or a rate is ambiguous.
    Size {
        /// The option.
        name: &'static str,
        /// What to write instead.
        error: SizeError,
    },
    /// The option cannot be changed after the volume is created.
    Fixed {
        /// The option's name.
        name: &'static str,
        /// What to do instead.
        advice: &'static str,
    },
    /// A directory or a file cannot override the option of this name.
    NotPerPath(String),
    /// Options contradict each other, for this reason.
    Conflict(&'static str),
}

impl fmt::Display for OptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OptionError::Unknown(name) => {
                let names: Vec<_> = VOLUME_OPTIONS.iter().map(|option| option.name).collect();
                write!(f, "unknown volume option {name:?}; supported options: {}", names.join(", "))
            }
            OptionError::Retention(error) => write!(f, "{error}"),
            OptionError::Size { name, error } => write!(f, "invalid {name}: {error}"),
            OptionError::Conflict(reason) => f.write_str(reason),
            OptionError::Fixed { name, advice } => write!(f, "{name} cannot be changed: {advice}"),
            OptionError::NotPerPath(name) => {
                write!(f, "{name} applies to a whole volume; leave out the path")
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
        ("encryptedAttributes", "true"),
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
    fn an_option_without_a_field_is_stored_by_name_unless_it_has_its_default() {
        let (rate, mut options) =
            (super::VolumeOption::named("testRate").expect("a row"), VolumeOptions::default());
        assert_eq!((options.others.number(rate), options.level()), (None, 0));
        options.set("testRate", "2 MiB/s").expect("a rate");
        options.set("tier", "mirror").expect("a tier");
        assert_eq!(options.extensions(), [("tier", "mirror".to_string()), ("testRate", "2Mi".to_string())]);
        assert_eq!((options.others.number(rate), options.level()), (Some(2 << 20), 7));
        options.set("testRate", "unlimited").expect("the default");
        assert_eq!((options.extensions().len(), options.level()), (1, 1));
    }

    #[test]
    fn the_tier_local_differs_from_no_tier() {
        let mut options = VolumeOptions::default();
        assert!(!options.has_tier());
        for (tier, level) in [("local", 4), ("mirror", 1)] {
            options.set("tier", tier).expect("a tier");
            assert_eq!((options.get("tier").as_deref(), options.level()), (Some(tier), level));
        }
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
