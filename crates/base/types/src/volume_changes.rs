//! The validated changes of a request to modify a volume.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use crate::option_table::{OptionStorage, VolumeOption};
use crate::path_policy::PathPolicy;
use crate::placement::DeviceClass;
use crate::size::ByteSize;
use crate::spelling::is_one_of;
use crate::volume_options::{OptionError, VolumeOptions};

/// New values for changeable options of a volume, and for its size.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeChanges {
    /// The new size, if it changes.
    pub size: Option<NewSize>,
    values: BTreeMap<&'static str, String>,
}

/// The size that a volume is to get, in bytes, or `None` for the capacity of the disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewSize(pub Option<u64>);

impl NewSize {
    /// The text form in a request.
    pub fn text(self) -> String {
        self.0.map_or("max".to_string(), |bytes| bytes.to_string())
    }

    fn parse(text: &str) -> Result<NewSize, OptionError> {
        if is_one_of(text, &["max"]) {
            return Ok(NewSize(None));
        }
        text.parse().map(|ByteSize(bytes)| NewSize(Some(bytes))).map_err(|_| OptionError::Invalid {
            name: VolumeChanges::SIZE.into(),
            value: text.into(),
            expected: "a size such as 100GiB, or max".into(),
        })
    }
}

impl VolumeChanges {
    /// The name under which a request changes the size.
    pub const SIZE: &str = "size";

    /// Validates the changes of a volume.
    ///
    /// # Errors
    /// An option is unknown or cannot be changed, or a value is invalid.
    pub fn parse(texts: &BTreeMap<String, String>) -> Result<VolumeChanges, OptionError> {
        let mut changes = VolumeChanges::default();
        for (name, text) in texts {
            if name == Self::SIZE {
                changes.size = Some(NewSize::parse(text)?);
                continue;
            }
            let option = VolumeOption::named(name).ok_or_else(|| OptionError::Unknown(name.clone()))?;
            option.check_changeable()?;
            let canonical = option.parse(text)?;
            // A `Volume` resource repeats these as the user wrote them, so `7d` must not become `1w`.
            let value = if option.storage == OptionStorage::Retention { text.clone() } else { canonical };
            changes.values.insert(option.name, value);
        }
        Ok(changes)
    }

    /// Validates the changes of a directory or a file.
    ///
    /// # Errors
    /// As [`VolumeChanges::parse`], or an option applies only to whole volumes.
    pub fn parse_for_path(texts: &BTreeMap<String, String>) -> Result<VolumeChanges, OptionError> {
        let changes = VolumeChanges::parse(texts)?;
        // A path can only name a class or inherit one, so `any` is refused.
        changes.get(VolumeOptions::DEVICE_CLASS).map(str::parse::<DeviceClass>).transpose()?;
        match texts.keys().find(|name| VolumeOption::named(name).is_none_or(|option| !option.per_path)) {
            Some(name) => Err(OptionError::NotPerPath(name.clone())),
            None => Ok(changes),
        }
    }

    /// The new value of an option, if it is given.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The new values of the options that are stored in this place.
    pub fn stored_in(&self, storage: OptionStorage) -> BTreeMap<String, String> {
        let given = |option: &VolumeOption| Some((option.name.into(), self.get(option.name)?.into()));
        VolumeOption::stored_in(storage).filter_map(given).collect()
    }

    /// The policy that these changes give a directory or a file.
    pub fn path_policy(&self) -> PathPolicy {
        let new = self.applied_to(&VolumeOptions::default());
        PathPolicy {
            redundancy: new.redundancy,
            compression: self.get(VolumeOptions::COMPRESSION).map(|_| new.compression),
            dedupe: self.get(VolumeOptions::DEDUPE).map(|_| new.dedupe),
            device_class: new.device_class(),
        }
    }

    /// The options of a volume's row after these changes.
    pub fn applied_to(&self, options: &VolumeOptions) -> VolumeOptions {
        let mut options = options.clone();
        for option in VolumeOption::stored_in(OptionStorage::Volume) {
            if let Some(value) = self.get(option.name) {
                options.set_canonical(option, value.into());
            }
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::{String, ToString};

    use super::{NewSize, OptionError, OptionStorage, VolumeChanges, VolumeOptions};

    fn texts(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn changes_are_sorted_by_where_they_are_stored() {
        let given = texts(&[("size", "1Ki"), ("dedupe", "Yes"), ("tier", "local"), ("trashRetention", "7d")]);
        let changes = VolumeChanges::parse(&given).expect("valid");
        assert_eq!(changes.size, Some(NewSize(Some(1024))));
        assert_eq!(changes.stored_in(OptionStorage::Volume), texts(&[("dedupe", "true"), ("tier", "local")]));
        assert_eq!(changes.stored_in(OptionStorage::Retention), texts(&[("trashRetention", "7d")]));
        assert_eq!(
            VolumeChanges::parse(&texts(&[("tier", "Tiered")])).expect("valid").get("tier"),
            Some("tier")
        );
        let old = VolumeOptions { tier: crate::Tier::Mirror, ..VolumeOptions::with_copies(Some(2)) };
        assert_eq!(
            changes.applied_to(&old),
            VolumeOptions { dedupe: true, is_local_chosen: true, ..VolumeOptions::with_copies(Some(2)) }
        );
    }

    #[test]
    fn one_bad_change_rejects_all() {
        let error =
            |name, value| VolumeChanges::parse(&texts(&[("dedupe", "true"), (name, value)])).expect_err(name);
        for internal in ["readOnly", "pathPolicies", "ownerQuotas", "color"] {
            assert_eq!(error(internal, "true"), OptionError::Unknown(internal.into()));
        }
        assert!(matches!(error("encryption", "none"), OptionError::Fixed { .. }));
        assert!(matches!(error("size", "big"), OptionError::Invalid { .. }));
        assert!(matches!(error("snapshotSchedule", "1h"), OptionError::Retention(_)));
        for (name, value) in [("tier", "mirror"), ("size", "max")] {
            let for_path = VolumeChanges::parse_for_path(&texts(&[(name, value)]));
            assert_eq!(for_path, Err(OptionError::NotPerPath(name.into())));
        }
        let class = |value| VolumeChanges::parse_for_path(&texts(&[("deviceClass", value)]));
        assert!(matches!(class("any"), Err(OptionError::Invalid { .. })));
        assert_eq!(class("SSD").expect("valid").path_policy().device_class, Some(crate::DeviceClass::Ssd));
    }
}
