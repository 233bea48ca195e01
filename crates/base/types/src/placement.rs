//! The options that say where a volume's data lies. Their text forms are stored in volume rows, so they must never change.

use alloc::string::ToString;
use core::fmt;
use core::str::FromStr;

use crate::redundancy::Redundancy;
use crate::spelling::is_one_of;
use crate::volume_options::{OptionError, VolumeOptions};

const ONE_COPY: Redundancy = Redundancy::copies(1);

/// The kind of a disk. The order is from fastest to slowest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DeviceClass {
    /// An NVMe drive.
    Nvme = 1,
    /// Any other solid-state drive.
    Ssd = 2,
    /// A hard disk.
    Hdd = 3,
}

/// How closely a volume's data stays with the node that mounts it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum VolumeLocality {
    /// Not at all.
    #[default]
    None,
    /// One copy is on that node, if it has room.
    Preferred,
    /// The only copy is on one fixed node.
    Strict,
}

/// Over how many disks a volume's data is spread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Spread {
    /// Over all placement groups.
    #[default]
    Wide,
    /// Over a few groups, or over one node if there is only one copy.
    Narrow,
}

impl DeviceClass {
    /// All classes, the fastest first.
    pub const ALL: [DeviceClass; 3] = [Self::Nvme, Self::Ssd, Self::Hdd];

    /// The text form.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Nvme => "nvme",
            Self::Ssd => "ssd",
            Self::Hdd => "hdd",
        }
    }

    /// Ignores case and surrounding blanks.
    pub fn parse(text: &str) -> Option<DeviceClass> {
        Self::ALL.into_iter().find(|class| is_one_of(text, &[class.as_str()]))
    }

    /// The stored form of an optional class, from 0 to 3.
    pub fn to_bits(class: Option<DeviceClass>) -> u8 {
        class.map_or(0, |class| class as u8)
    }

    /// The inverse of [`DeviceClass::to_bits`]. Any other number gives `None`.
    pub fn from_bits(bits: u8) -> Option<DeviceClass> {
        Self::ALL.into_iter().find(|class| *class as u8 == bits)
    }
}

impl fmt::Display for DeviceClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for DeviceClass {
    type Err = OptionError;

    fn from_str(text: &str) -> Result<DeviceClass, OptionError> {
        DeviceClass::parse(text).ok_or_else(|| OptionError::Invalid {
            name: "device class".to_string(),
            value: text.to_string(),
            expected: "nvme, ssd or hdd".to_string(),
        })
    }
}

impl VolumeOptions {
    /// The name of the option that sets [`VolumeOptions::locality`].
    pub const LOCALITY: &str = "locality";

    /// The name of the option that sets [`VolumeOptions::spread`].
    pub const SPREAD: &str = "spread";

    /// The name of the option that sets [`VolumeOptions::device_class`].
    pub const DEVICE_CLASS: &str = "deviceClass";

    /// The name of the option that sets [`VolumeOptions::cold_device_class`].
    pub const COLD_DEVICE_CLASS: &str = "coldDeviceClass";

    /// The name of the option that sets [`VolumeOptions::node`].
    pub const NODE: &str = "node";

    /// The options that say where the data lies. They are meaningful only within one cluster.
    pub const PLACEMENT: [&str; 5] =
        [Self::LOCALITY, Self::SPREAD, Self::DEVICE_CLASS, Self::COLD_DEVICE_CLASS, Self::NODE];

    /// How closely the data stays with the node that mounts the volume.
    pub fn locality(&self) -> VolumeLocality {
        match self.others.stored(Self::LOCALITY) {
            Some("preferred") => VolumeLocality::Preferred,
            Some("strict") => VolumeLocality::Strict,
            _ => VolumeLocality::None,
        }
    }

    /// Over how many disks the data is spread.
    pub fn spread(&self) -> Spread {
        if self.others.stored(Self::SPREAD) == Some("narrow") { Spread::Narrow } else { Spread::Wide }
    }

    /// The class of the disks that store the data; `None` for any.
    pub fn device_class(&self) -> Option<DeviceClass> {
        self.others.stored(Self::DEVICE_CLASS).and_then(DeviceClass::parse)
    }

    /// The class of the disks that store cold data, and new data that does not fit on the volume's own class.
    pub fn cold_device_class(&self) -> Option<DeviceClass> {
        self.others.stored(Self::COLD_DEVICE_CLASS).and_then(DeviceClass::parse)
    }

    /// The node that was chosen for the volume, by a user or by the cluster.
    pub fn node(&self) -> Option<&str> {
        self.others.stored(Self::NODE)
    }

    /// The [node](VolumeOptions::node) that should have a copy of all data. `None` if the other options ask for no such node.
    pub fn home(&self) -> Option<&str> {
        self.node().filter(|_| self.locality() != VolumeLocality::None || self.lies_on_one_node())
    }

    /// Whether the volume is narrow and has one copy.
    pub fn lies_on_one_node(&self) -> bool {
        self.spread() == Spread::Narrow && self.redundancy == Some(ONE_COPY)
    }

    /// The class of data whose path policy asks for `label`.
    pub fn class_for(&self, label: Option<DeviceClass>) -> Option<DeviceClass> {
        label.filter(|label| self.paths.classes.contains(label)).or_else(|| self.device_class())
    }

    /// The class of the volume, and those of its paths and of its cold data.
    pub fn classes(&self) -> impl Iterator<Item = Option<DeviceClass>> {
        let others = self.paths.classes.iter().copied().chain(self.cold_device_class());
        others.map(Some).chain([self.device_class()])
    }

    /// Makes a new volume narrow and gives it the cluster's class, unless it sets these options itself.
    pub fn set_cluster_defaults(&mut self, class: Option<DeviceClass>) {
        self.others.set_if_unset(Self::SPREAD, "narrow");
        if let Some(class) = class {
            self.others.set_if_unset(Self::DEVICE_CLASS, class.as_str());
        }
    }

    /// These options without those of [`VolumeOptions::PLACEMENT`].
    pub fn without_placement(&self) -> VolumeOptions {
        let mut options = self.clone();
        Self::PLACEMENT.into_iter().for_each(|name| options.others.unset(name));
        options
    }

    /// Checks that the locality agrees with the other options. An unset redundancy agrees with every locality.
    ///
    /// # Errors
    /// [`OptionError::Conflict`] with the reason.
    pub fn check_placement(&self) -> Result<(), OptionError> {
        let mut redundancies = self.redundancies().flatten();
        let conflict = match self.locality() {
            VolumeLocality::Strict if redundancies.any(|redundancy| redundancy != ONE_COPY) => {
                "strict locality keeps all data on one node, so it needs replica:1, also for paths and cold data; for more copies, \
                 use preferred locality"
            }
            VolumeLocality::Strict if self.node().is_none() => {
                "strict locality needs a node; give --node, or use a StorageClass with volumeBindingMode: WaitForFirstConsumer"
            }
            VolumeLocality::Preferred if redundancies.any(Redundancy::is_coded) => {
                "locality needs whole copies, and an erasure code has none; use a redundancy such as replica:3, or no locality"
            }
            _ => return Ok(()),
        };
        Err(OptionError::Conflict(conflict))
    }

    /// Checks that a volume with these options can get the `new` ones.
    ///
    /// # Errors
    /// As [`VolumeOptions::check_placement`]. Also, strict locality and its node are fixed at creation.
    pub fn check_placement_change(&self, new: &VolumeOptions) -> Result<(), OptionError> {
        let (was_strict, is_strict) =
            (self.locality() == VolumeLocality::Strict, new.locality() == VolumeLocality::Strict);
        if was_strict != is_strict {
            let advice =
                "`strict` is chosen when a volume is created; copy the files to a new volume instead";
            return Err(OptionError::Fixed { name: Self::LOCALITY, advice });
        }
        if is_strict && self.node() != new.node() {
            let advice = "a strict volume stays on its node; copy the files to a new volume instead";
            return Err(OptionError::Fixed { name: Self::NODE, advice });
        }
        new.check_placement()
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::{DeviceClass, OptionError, Redundancy, Spread, VolumeOptions};
    use crate::{Codec, label_bits, labels_from_bits};

    /// Options from words such as `spread=wide`.
    fn options(text: &str) -> VolumeOptions {
        let mut options = VolumeOptions::default();
        for (name, value) in text.split(' ').filter_map(|word| word.split_once('=')) {
            options.set(name, value).expect("a valid option");
        }
        options
    }

    #[test]
    fn an_explicit_choice_beats_the_defaults_of_the_cluster() {
        let (mut unset, mut explicit) = (options(""), options("spread=wide deviceClass=any"));
        assert_eq!((unset.spread(), unset.level()), (Spread::Wide, 0));
        unset.set_cluster_defaults(Some(DeviceClass::Ssd));
        explicit.set_cluster_defaults(Some(DeviceClass::Ssd));
        assert_eq!((unset.spread(), unset.device_class()), (Spread::Narrow, Some(DeviceClass::Ssd)));
        assert_eq!((explicit.spread(), explicit.device_class()), (Spread::Wide, None));
        assert_eq!((unset.level(), unset.without_placement()), (2, options("")));
    }

    #[test]
    fn a_node_counts_only_with_locality_or_for_one_narrow_copy() {
        for (text, home) in [
            ("node=a redundancy=replica:1", None),
            ("node=a redundancy=replica:2 spread=narrow", None),
            ("node=a redundancy=replica:1 spread=narrow", Some("a")),
            ("node=a redundancy=replica:3 locality=preferred", Some("a")),
        ] {
            assert_eq!(options(text).home(), home, "{text}");
        }
    }

    #[test]
    fn contradictions_are_refused() {
        for text in [
            "locality=strict redundancy=replica:1",
            "locality=strict node=a redundancy=replica:2",
            "locality=strict node=a redundancy=replica:1 coldRedundancy=replica:2",
            "locality=preferred redundancy=ec:4+2",
        ] {
            assert!(matches!(options(text).check_placement(), Err(OptionError::Conflict(_))), "{text}");
        }
        let strict = options("locality=strict node=a redundancy=replica:1");
        let preferred = options("locality=preferred node=a redundancy=replica:1");
        assert_eq!(strict.check_placement_change(&strict), Ok(()));
        assert_eq!(preferred.check_placement_change(&options("node=b")), Ok(()));
        for (old, new) in
            [(&strict, &preferred), (&preferred, &strict), (&strict, &options("locality=strict node=b"))]
        {
            assert!(matches!(old.check_placement_change(new), Err(OptionError::Fixed { .. })));
        }
    }

    #[test]
    fn the_class_of_a_path_counts_while_some_path_has_it() {
        let mut options = options("deviceClass=hdd");
        assert_eq!(options.class_for(Some(DeviceClass::Ssd)), Some(DeviceClass::Hdd));
        options.set("pathPolicies", "3 replica:1 ssd").expect("a summary");
        assert_eq!(options.class_for(Some(DeviceClass::Ssd)), Some(DeviceClass::Ssd));
        assert_eq!(options.paths.to_string(), "3 replica:1 ssd");
        assert_eq!(options.without_placement().level(), 2);
    }

    #[test]
    fn labels_leave_the_method_of_a_codec_alone() {
        let codec = Codec::numbered(Codec::FRAMED | Codec::SALTED | 2);
        for class in DeviceClass::ALL.map(Some).into_iter().chain([None]) {
            for redundancy in [None, Some(Redundancy::copies(8)), Redundancy::coded(15, 1)] {
                let labeled = codec.with_class(Some(DeviceClass::Hdd)).with_class(class).labeled(redundancy);
                assert_eq!((labeled.labels(), labeled.method()), ((redundancy, class), codec.id));
                assert_eq!(labels_from_bits(label_bits(labeled.labels())), labeled.labels());
            }
        }
    }
}
