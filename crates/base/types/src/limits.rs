//! The options that protect a volume's neighbors: its limits, and its use of the read cache.

use alloc::format;
use alloc::string::String;

use crate::option_table::VolumeOption;
use crate::size::ByteSize;
use crate::volume_options::VolumeOptions;

/// What a limit counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LimitKind {
    /// Bytes that are read or written.
    Bytes,
    /// Reads, writes and syncs.
    Iops,
    /// Operations on names and attributes.
    Metadata,
}

impl LimitKind {
    /// All kinds, in the order of every array that has a value for each.
    pub const ALL: [LimitKind; 3] = [LimitKind::Bytes, LimitKind::Iops, LimitKind::Metadata];

    /// The name of the option that sets this limit.
    pub fn option(self) -> &'static str {
        match self {
            LimitKind::Bytes => VolumeOptions::MAX_BYTES_PER_SECOND,
            LimitKind::Iops => VolumeOptions::MAX_IOPS,
            LimitKind::Metadata => VolumeOptions::MAX_METADATA_OPS,
        }
    }

    /// Its name in reports and in the labels of metrics.
    pub fn name(self) -> &'static str {
        match self {
            LimitKind::Bytes => "bytes",
            LimitKind::Iops => "iops",
            LimitKind::Metadata => "metadata",
        }
    }

    /// The lowest limit, per second. Below it, a single system call could wait so long that the mount would look dead.
    ///
    /// Stored volumes are checked against it, so it must never rise.
    pub fn minimum(self) -> u64 {
        match self {
            LimitKind::Bytes => 1_000_000,
            LimitKind::Iops | LimitKind::Metadata => 10,
        }
    }

    /// The limit that an option sets, if it sets one.
    pub fn of_option(name: &str) -> Option<LimitKind> {
        LimitKind::ALL.into_iter().find(|kind| kind.option() == name)
    }

    /// Whether a value in canonical form is `none` or at least the minimum.
    pub(crate) fn accepts(self, canonical: &str) -> bool {
        canonical.parse().ok().is_none_or(|ByteSize(rate)| rate >= self.minimum())
    }

    /// The valid values, for error messages.
    pub(crate) fn expected(self) -> String {
        match self {
            LimitKind::Bytes => "a rate of at least 1MB/s such as 100MiB/s, or none for no limit".into(),
            _ => format!("a whole number of at least {}, or none for no limit", self.minimum()),
        }
    }
}

/// Rates per second, for a volume or for one mount's share of it. `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// Bytes that are read and written, together.
    pub bytes_per_second: Option<u64>,
    /// Reads, writes and syncs.
    pub iops: Option<u64>,
    /// Operations on names and attributes.
    pub metadata_ops: Option<u64>,
}

impl Limits {
    /// The limits that `rate` returns for each kind.
    pub fn from_fn(rate: impl FnMut(LimitKind) -> Option<u64>) -> Limits {
        let [bytes_per_second, iops, metadata_ops] = LimitKind::ALL.map(rate);
        Limits { bytes_per_second, iops, metadata_ops }
    }

    /// The limit of one kind.
    pub fn get(&self, kind: LimitKind) -> Option<u64> {
        match kind {
            LimitKind::Bytes => self.bytes_per_second,
            LimitKind::Iops => self.iops,
            LimitKind::Metadata => self.metadata_ops,
        }
    }

    /// Whether nothing is limited.
    pub fn is_unlimited(&self) -> bool {
        *self == Limits::default()
    }
}

impl VolumeOptions {
    /// The name of the option that [`VolumeOptions::uses_read_cache`] reads.
    pub const READ_CACHE: &str = "readCache";

    /// The name of the option that sets [`Limits::bytes_per_second`].
    pub const MAX_BYTES_PER_SECOND: &str = "maxBytesPerSecond";

    /// The name of the option that sets [`Limits::iops`].
    pub const MAX_IOPS: &str = "maxIops";

    /// The name of the option that sets [`Limits::metadata_ops`].
    pub const MAX_METADATA_OPS: &str = "maxMetadataOps";

    /// Whether a node's read cache may keep the volume's data.
    pub fn uses_read_cache(&self) -> bool {
        self.others.stored(Self::READ_CACHE) != Some("false")
    }

    /// The limits of all of the volume's mounts together.
    pub fn limits(&self) -> Limits {
        Limits::from_fn(|kind| self.others.number(VolumeOption::named(kind.option())?))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::{Limits, VolumeOptions};

    #[test]
    fn limits_are_set_as_users_write_them_and_removed_with_none() {
        let mut options = VolumeOptions::default();
        assert!(options.limits().is_unlimited() && options.uses_read_cache());
        for (name, value) in [
            ("maxBytesPerSecond", "20 MiB/s"),
            ("maxIops", "500"),
            ("maxMetadataOps", "10"),
            ("readCache", "No"),
        ] {
            options.set(name, value).expect(name);
        }
        let limits = Limits { bytes_per_second: Some(20 << 20), iops: Some(500), metadata_ops: Some(10) };
        assert_eq!((options.limits(), options.uses_read_cache(), options.level()), (limits, false, 2));
        for (name, value) in [
            ("maxBytesPerSecond", "none"),
            ("maxIops", "unlimited"),
            ("maxMetadataOps", "None"),
            ("readCache", "true"),
        ] {
            options.set(name, value).expect(name);
        }
        assert!(options.is_default());
    }

    #[test]
    fn a_limit_that_would_stop_the_volume_is_refused() {
        let mut options = VolumeOptions::default();
        for (name, value) in [
            ("maxBytesPerSecond", "0"),
            ("maxBytesPerSecond", "100"),
            ("maxBytesPerSecond", "999K"),
            ("maxIops", "0"),
            ("maxIops", "-1"),
            ("maxMetadataOps", "9"),
        ] {
            let error = options.set(name, value).expect_err(value).to_string();
            assert!(error.contains("at least") && error.ends_with("or none for no limit"), "{error}");
        }
        assert_eq!(options.set("maxBytesPerSecond", "1M"), Ok(()));
    }
}
