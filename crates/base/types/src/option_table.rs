//! The table of the volume options that users set.
//!
//! The command's flags, the parameters of StorageClasses and VolumeAttributesClasses, the fields of the `Volume` resource, the
//! console's form and the references are all derived from this table. A new option therefore needs only a row here, and the code
//! that reads it from [`VolumeOptions::others`].

use alloc::string::{String, ToString};

use crate::Feature;
use crate::bucket::Tier;
use crate::limits::LimitKind;
use crate::option_kind::OptionKind;
use crate::retention::{Period, Schedule};
use crate::size::ByteSize;
use crate::spelling::is_one_of;
use crate::volume_options::{OptionError, VolumeOptions};

/// All options, in the order in which they are shown.
pub const VOLUME_OPTIONS: &[VolumeOption] = &[
    VolumeOption {
        name: VolumeOptions::REDUNDANCY,
        flag: "redundancy",
        value_name: "SCHEME",
        kind: OptionKind::Redundancy,
        default: "",
        help: "Number of copies of file data, from `replica:1` to `replica:8`, or an erasure code such as `ec:4+2`.\n\n\
               Each copy or shard is on a different node. A change converts the existing data while the volume is in use. By \
               default there is one copy per storage node, up to 3, unless the Cluster resource or `holdfast up` on one machine \
               sets another redundancy.",
        fixed: None,
        per_path: true,
        level: Feature::Policies.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::COLD_REDUNDANCY,
        flag: "cold-redundancy",
        value_name: "SCHEME",
        kind: OptionKind::OptionalRedundancy,
        default: "none",
        help: "Redundancy of cold data that stays on the disks, such as `ec:4+2`, or `none` for that of all data.",
        fixed: None,
        per_path: false,
        level: Feature::Bucket.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::COMPRESSION,
        flag: "compression",
        value_name: "METHOD",
        kind: OptionKind::Choice(&["none", "lz4", "zstd"]),
        default: "none",
        help: "Compression of new data: `none`, `lz4` or `zstd`.",
        fixed: None,
        per_path: true,
        level: Feature::Policies.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::DEDUPE,
        flag: "dedupe",
        value_name: "BOOL",
        kind: OptionKind::Boolean,
        default: "false",
        help: "Deduplicate new data, so that equal data is stored only once.",
        fixed: None,
        per_path: true,
        level: Feature::Policies.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::ENCRYPTION,
        flag: "encryption",
        value_name: "CIPHER",
        kind: OptionKind::Choice(&["none", "aes-256-gcm"]),
        default: "none",
        help: "Encryption of file data: `none` or `aes-256-gcm`.\n\n\
               Mounts need the key, from `holdfast up --key-file`, from the Secret that the PersistentVolume names, or from a KMS. \
               A clone has the encryption of its source. The contents of files are encrypted. So are symlink targets and the \
               values of extended attributes, with SMB streams and S3 metadata, in volumes that were created at feature level 4. \
               The names of files and attributes, the directory tree, ACLs, owners, modes, times and sizes are not.",
        fixed: Some("copy the files to a new volume instead"),
        per_path: false,
        level: Feature::Policies.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::KMS_KEY,
        flag: "kms-key",
        value_name: "KEY",
        kind: OptionKind::Name,
        default: "none",
        help: "The key in the KMS that protects an encrypted volume, or `none` for a Secret or key file.\n\n\
               It is the name of a Transit key in Vault, or of an alias in AWS KMS without `alias/`. It needs Kubernetes, because only the \
               operator calls the KMS. A change rewrites no data.",
        fixed: None,
        per_path: false,
        level: Feature::KmsKeys.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::TIER,
        flag: "tier",
        value_name: "TIER",
        kind: OptionKind::Choice(&["local", "tier", "mirror", "s3-only"]),
        default: "",
        help: "Which data goes to the bucket: `local` (none), `tier` (cold data), `mirror` (a copy of all) or `s3-only` (all).\n\n\
               By default, a new volume is mirrored if the cluster has a bucket. \
               Existing data follows in the background, as `holdfast heat` shows. With `tier` and `s3-only`, the size `max` is 1PiB. \
               Except in a Volume resource, `tiered` is another spelling of `tier`.",
        fixed: None,
        per_path: false,
        level: Feature::Bucket.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::LOCALITY,
        flag: "locality",
        value_name: "MODE",
        kind: OptionKind::Choice(&["none", "preferred", "strict"]),
        default: "none",
        help: "Whether the data stays on the node that mounts the volume: `none`, `preferred` or `strict`.\n\n\
               `preferred` keeps one copy there, and follows a pod that moves. `strict` keeps a `replica:1` volume on one node for \
               good, and can be chosen only when the volume is created.",
        fixed: None,
        per_path: false,
        level: Feature::Locality.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::NODE,
        flag: "node",
        value_name: "NODE",
        kind: OptionKind::Name,
        default: "none",
        help: "The node that holds the data of a volume with locality, or of a narrow volume with one copy.\n\n\
               A strict volume needs it at creation, and keeps it. For the others, the cluster chooses it.",
        fixed: None,
        per_path: false,
        level: Feature::Locality.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::SPREAD,
        flag: "spread",
        value_name: "SPREAD",
        kind: OptionKind::Choice(&["narrow", "wide"]),
        default: "",
        help: "`narrow` keeps the data on few disks, or on one node if it has one copy; `wide` uses all disks.\n\n\
               Lost disks damage fewer volumes if these are narrow. By default, new volumes of a cluster are narrow.",
        fixed: None,
        per_path: false,
        level: Feature::Locality.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::DEVICE_CLASS,
        flag: "device-class",
        value_name: "CLASS",
        kind: OptionKind::Choice(&["any", "nvme", "ssd", "hdd"]),
        default: "",
        help: "Class of the disks that store the data: `nvme`, `ssd`, `hdd` or `any`.\n\n\
               A change moves the existing data while the volume is in use. The default is `any`, unless the Cluster resource sets \
               a class.",
        fixed: None,
        per_path: true,
        level: Feature::DeviceClasses.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::COLD_DEVICE_CLASS,
        flag: "cold-device-class",
        value_name: "CLASS",
        kind: OptionKind::Choice(&["none", "nvme", "ssd", "hdd"]),
        default: "none",
        help: "Class of the disks that store cold data: `nvme`, `ssd` or `hdd`, or `none` for that of all data.\n\n\
               Data returns when it is hot. New data also goes to this class while the volume's own class is full.",
        fixed: None,
        per_path: false,
        level: Feature::DeviceClasses.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::CONSISTENCY,
        flag: "consistency",
        value_name: "MODE",
        kind: OptionKind::Choice(&["strict", "cached", "close-to-open", "uncached"]),
        default: "strict",
        help: "Consistency mode of the volume's shared mounts: `strict`, `cached`, `close-to-open` or `uncached`.\n\n\
               `holdfast up --consistency` overrides it, and its help describes the modes.",
        fixed: Some("it is chosen when the volume is created"),
        per_path: false,
        level: Feature::Leases.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::BLOCK,
        flag: "block",
        value_name: "BOOL",
        kind: OptionKind::Boolean,
        default: "false",
        help: "Make a block volume: one sparse file, `disk.img`, to be used as a device.\n\n\
               It needs a size, and its shared mounts are always `cached`. A claim asks for one with `volumeMode: Block`; \
               this option is not a parameter of a StorageClass.",
        fixed: Some("create a volume of the other mode, and copy the data"),
        per_path: false,
        level: Feature::BlockVolumes.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::READ_CACHE,
        flag: "read-cache",
        value_name: "BOOL",
        kind: OptionKind::Boolean,
        default: "true",
        help: "Whether nodes that have a read cache may keep the volume's data in it.",
        fixed: None,
        per_path: false,
        level: Feature::ReadCache.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::MAX_BYTES_PER_SECOND,
        flag: "max-bytes-per-second",
        value_name: "RATE",
        kind: OptionKind::Rate,
        default: "none",
        help: "Limit on the bytes that are read and written per second, such as `100Mi`; or `none`.\n\n\
               It covers all mounts and gateways of the volume together, and is at least `1M`. Calls wait; they do not fail.",
        fixed: None,
        per_path: false,
        level: Feature::Limits.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::MAX_IOPS,
        flag: "max-iops",
        value_name: "COUNT",
        kind: OptionKind::Count,
        default: "none",
        help: "Limit on the reads, writes and syncs per second, such as `500`; or `none`.\n\n\
               It covers all mounts and gateways of the volume together, and is at least 10. Hits in the page cache are free.",
        fixed: None,
        per_path: false,
        level: Feature::Limits.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::MAX_METADATA_OPS,
        flag: "max-metadata-ops",
        value_name: "COUNT",
        kind: OptionKind::Count,
        default: "none",
        help: "Limit on the operations on names and attributes per second, such as `200`; or `none`.\n\n\
               It covers all mounts and gateways of the volume together, and is at least 10. Closing a file is free.",
        fixed: None,
        per_path: false,
        level: Feature::Limits.level(),
        storage: OptionStorage::Volume,
    },
    VolumeOption {
        name: VolumeOptions::SNAPSHOT_SCHEDULE,
        flag: "snapshot-schedule",
        value_name: "SCHEDULE",
        kind: OptionKind::Schedule,
        default: "none",
        help: "Take snapshots at these intervals and keep this many of each, for example `1h:24,1d:7`; or `none`.",
        fixed: None,
        per_path: false,
        level: Feature::Snapshots.level(),
        storage: OptionStorage::Retention,
    },
    VolumeOption {
        name: VolumeOptions::SNAPSHOT_LIMIT,
        flag: "snapshot-limit",
        value_name: "SIZE",
        kind: OptionKind::Size,
        default: "none",
        help: "Take no snapshot while the existing ones hold more than this, for example `100Gi`; or `none`.",
        fixed: None,
        per_path: false,
        level: Feature::Snapshots.level(),
        storage: OptionStorage::Retention,
    },
    VolumeOption {
        name: VolumeOptions::TRASH_RETENTION,
        flag: "trash-retention",
        value_name: "DURATION",
        kind: OptionKind::Duration,
        default: "1d",
        help: "Keep the volume in the trash for this long after its deletion, for example `7d`; `0` for not at all, or `default`.",
        fixed: None,
        per_path: false,
        level: Feature::Snapshots.level(),
        storage: OptionStorage::Retention,
    },
    #[cfg(test)]
    tests::TEST_RATE,
];

/// The description of one option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeOption {
    /// Its name in requests, StorageClasses, the `Volume` resource and the metadata.
    pub name: &'static str,
    /// Its flag, which is the name in kebab case, without the leading dashes.
    pub flag: &'static str,
    /// The placeholder for its value in the command's help.
    pub value_name: &'static str,
    /// The values that it accepts.
    pub kind: OptionKind,
    /// Its value if it is not set, in canonical form; empty if the cluster decides. Defaults are not stored, so they must never
    /// change.
    pub default: &'static str,
    /// A sentence that explains it, optionally followed by more paragraphs. Code is in backticks.
    pub help: &'static str,
    /// `None` if it can be changed while the volume is in use. Otherwise the advice for a user who tries.
    pub fixed: Option<&'static str>,
    /// Whether a directory or a file can override it. This needs a field in [`PathPolicy`](crate::PathPolicy).
    pub per_path: bool,
    /// The feature level that introduced it. Older releases cannot read a volume that has it.
    pub level: u32,
    /// Where its value is stored.
    pub storage: OptionStorage,
}

/// Where the value of an option is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OptionStorage {
    /// In the [`VolumeOptions`] of the volume's row, which mounts and the placement driver follow. New options belong here.
    Volume,
    /// In the retention row of the volume's snapshot catalog, which has three fixed fields.
    Retention,
}

impl VolumeOption {
    /// The option with exactly this name.
    pub fn named(name: &str) -> Option<&'static VolumeOption> {
        VOLUME_OPTIONS.iter().find(|option| option.name == name)
    }

    /// The options that are stored in this place.
    pub fn stored_in(storage: OptionStorage) -> impl Iterator<Item = &'static VolumeOption> {
        VOLUME_OPTIONS.iter().filter(move |option| option.storage == storage)
    }

    /// The value in force for a volume that does not have the option. If the cluster decides the default, it does so when it
    /// creates a volume, and older volumes have none.
    pub fn when_unset(&self) -> &'static str {
        match self.name {
            VolumeOptions::TIER => "local",
            VolumeOptions::SPREAD => "wide",
            VolumeOptions::DEVICE_CLASS => "any",
            _ => self.default,
        }
    }

    /// Its name in a sentence, such as `cold redundancy`.
    pub fn label(&self) -> String {
        self.flag.replace('-', " ")
    }

    /// The whole help as one paragraph.
    pub fn description(&self) -> String {
        self.help.replace("\n\n", " ")
    }

    /// Checks a new value, and returns its canonical form.
    ///
    /// # Errors
    /// The option does not accept the value, or it is ambiguous.
    pub fn parse(&self, value: &str) -> Result<String, OptionError> {
        let canonical = self.read(value)?;
        let checked = match self.kind {
            OptionKind::Size => ByteSize::parse_limit(value),
            OptionKind::Rate => ByteSize::parse_rate(value),
            _ => return Ok(canonical),
        };
        checked.map(|_| canonical).map_err(|error| OptionError::Size { name: self.name, error })
    }

    /// The canonical form of a value that is in effect. A size or rate may have a spelling that is refused as input.
    ///
    /// # Errors
    /// The option does not accept the value.
    pub fn read(&self, value: &str) -> Result<String, OptionError> {
        if self.name == VolumeOptions::TIER && is_one_of(value, &["tiered"]) {
            return Ok(Tier::Tier.to_string());
        }
        let limit = LimitKind::of_option(self.name);
        let is_high_enough = |canonical: &String| limit.is_none_or(|limit| limit.accepts(canonical));
        self.kind.canonical(value).filter(is_high_enough).ok_or_else(|| {
            // These two parsers can say more precisely what is wrong.
            let detail = match self.kind {
                OptionKind::Schedule => value.parse::<Schedule>().err(),
                OptionKind::Duration => value.parse::<Period>().err(),
                _ => None,
            };
            let (name, value) = (self.name.to_string(), value.to_string());
            let expected = limit.map_or_else(|| self.kind.expected(), LimitKind::expected);
            detail.map_or(OptionError::Invalid { name, value, expected }, OptionError::Retention)
        })
    }

    /// Checks that the option of an existing volume can be changed.
    ///
    /// # Errors
    /// It is fixed at creation.
    pub fn check_changeable(&self) -> Result<(), OptionError> {
        self.fixed.map_or(Ok(()), |advice| Err(OptionError::Fixed { name: self.name, advice }))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::{OptionKind, OptionStorage, VOLUME_OPTIONS, VolumeOption, VolumeOptions};

    /// An option without a field of its own in `VolumeOptions`.
    pub(super) const TEST_RATE: VolumeOption = VolumeOption {
        name: "testRate",
        flag: "test-rate",
        value_name: "RATE",
        kind: OptionKind::Rate,
        default: "none",
        help: "Exists only in tests.",
        fixed: None,
        per_path: false,
        level: 7,
        storage: OptionStorage::Volume,
    };

    #[test]
    fn every_row_is_consistent() {
        for option in VOLUME_OPTIONS {
            let name = option.name;
            let dashed = |c: char| c.is_uppercase().then_some('-').into_iter().chain(c.to_lowercase());
            assert_eq!(name.chars().flat_map(dashed).collect::<String>(), option.flag);
            assert_eq!(VolumeOption::named(name), Some(option), "{name} has two rows");
            assert!(option.help.ends_with('.'), "{name}");
            if name != VolumeOptions::REDUNDANCY {
                assert_eq!(option.parse(option.when_unset()).as_deref(), Ok(option.when_unset()), "{name}");
            }
        }
    }

    #[test]
    fn an_option_that_release_0_2_lacks_needs_a_later_level() {
        let is_new = |option: &&VolumeOption| !VolumeOptions::NAMES.contains(&option.name);
        for option in VolumeOption::stored_in(OptionStorage::Volume).filter(is_new) {
            assert!(option.level >= 2, "{}", option.name);
            let has_field = option.name == VolumeOptions::DEVICE_CLASS;
            assert!(has_field || !option.per_path, "{} needs a field in PathPolicy", option.name);
        }
        assert_eq!(VolumeOption::stored_in(OptionStorage::Retention).count(), 3);
    }

    #[test]
    fn every_choice_is_stored() {
        for option in VolumeOption::stored_in(OptionStorage::Volume) {
            let OptionKind::Choice(choices) = option.kind else { continue };
            for choice in choices {
                let mut options = VolumeOptions::default();
                options.set(option.name, &choice.to_uppercase()).expect("a choice");
                assert_eq!(options.value(option), *choice);
                assert_eq!(options.is_default(), *choice == option.default);
            }
        }
    }

    #[test]
    fn an_ambiguous_value_is_refused_with_the_right_spelling() {
        use alloc::string::ToString;

        for (name, value, advice) in [
            (VolumeOptions::TRASH_RETENTION, "1m", "1mo"),
            (VolumeOptions::SNAPSHOT_SCHEDULE, "15m:4", "15min"),
            (VolumeOptions::SNAPSHOT_LIMIT, "0", "none"),
            (VolumeOptions::SNAPSHOT_LIMIT, "50", "50GiB"),
            (VolumeOptions::MAX_BYTES_PER_SECOND, "100Mb/s", "12MB/s"),
        ] {
            let option = VolumeOption::named(name).expect(name);
            assert!(option.parse(value).expect_err(value).to_string().contains(advice), "{value}");
            if let Ok(shown) = option.read(value) {
                assert_eq!(option.parse(&shown).as_ref(), Ok(&shown));
            }
        }
    }
}
