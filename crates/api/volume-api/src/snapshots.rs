//! What the CSI driver and the operator both need for snapshots: the settings by name, and the query for one snapshot.

use std::collections::BTreeMap;

use types::VolumeChanges;

use crate::{Request, Settings};

impl Settings {
    /// The names of the settings in a StorageClass, a VolumeAttributesClass and a `Volume` resource.
    pub const NAMES: [&str; 3] = ["snapshotSchedule", "snapshotLimit", "trashRetention"];

    /// The values that a new volume has, in the order of [`Settings::NAMES`].
    pub const DEFAULTS: [&str; 3] = ["none", "none", "default"];

    /// Settings with these values, in the order of [`Settings::NAMES`].
    pub fn from_values(values: [Option<String>; 3]) -> Settings {
        let [snapshot_schedule, snapshot_limit, trash_retention] = values;
        Settings { snapshot_schedule, snapshot_limit, trash_retention }
    }

    /// The settings among these changes.
    pub fn among(changes: &VolumeChanges) -> Settings {
        Settings::from_values(Settings::NAMES.map(|name| changes.get(name).map(str::to_owned)))
    }

    /// The same as the changes of a [`Request::ModifyVolume`].
    pub fn changes(&self) -> BTreeMap<String, String> {
        let values = Settings::NAMES.into_iter().zip(self.values());
        values.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect()
    }

    /// The values, in the order of [`Settings::NAMES`].
    pub fn values(&self) -> [Option<&str>; 3] {
        [&self.snapshot_schedule, &self.snapshot_limit, &self.trash_retention].map(Option::as_deref)
    }
}

impl Request {
    /// The listing that contains only this snapshot. If the snapshot does not exist, it contains a later one or none.
    pub fn snapshot(volume: u32, number: u64) -> Request {
        let after = number.checked_sub(1).map_or((volume.saturating_sub(1), u64::MAX), |last| (volume, last));
        Request::Snapshots { volume: Some(volume), name: None, after, most: 1 }
    }

    /// The volume and the number, if this is a [`Request::snapshot`].
    pub fn wanted_snapshot(&self) -> Option<(u32, u64)> {
        let Request::Snapshots { volume: Some(volume), after: (_, last), .. } = *self else { return None };
        let number = last.wrapping_add(1);
        (*self == Request::snapshot(volume, number)).then_some((volume, number))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Request, Settings};

    #[test]
    fn the_query_for_one_snapshot_differs_from_other_listings() {
        for number in [0, 1, u64::MAX] {
            assert_eq!(Request::snapshot(7, number).wanted_snapshot(), Some((7, number)));
        }
        let first = Request::Snapshots { volume: Some(7), name: None, after: (0, 0), most: 1 };
        assert_eq!(first.wanted_snapshot(), None);
    }

    #[test]
    fn each_setting_is_checked() {
        let defaults = Settings::DEFAULTS.map(|value| Some(value.to_owned()));
        let is_valid = |values| crate::validate_changes(&Settings::from_values(values).changes()).is_ok();
        assert!(is_valid(defaults.clone()));
        for at in 0..defaults.len() {
            let mut values = defaults.clone();
            values[at] = Some("often".to_owned());
            assert!(!is_valid(values), "{}", Settings::NAMES[at]);
        }
    }
}
