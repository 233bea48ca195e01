//! The parts of a volume's storage policy that a directory or a file can override.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use crate::placement::DeviceClass;
use crate::reduction::Compression;
use crate::redundancy::Redundancy;

/// The parts of a path's policy that decide where its data lies. Each extent records them.
pub type Labels = (Option<Redundancy>, Option<DeviceClass>);

/// In the stored form of [`Labels`], the class has the bits from here on, which no redundancy uses.
const CLASS_SHIFT: u32 = 14;

/// The stored form of labels. Without a class, it is [`Redundancy::to_bits`].
pub fn label_bits((redundancy, class): Labels) -> u16 {
    Redundancy::to_bits(redundancy) | u16::from(DeviceClass::to_bits(class)) << CLASS_SHIFT
}

/// The inverse of [`label_bits`].
pub fn labels_from_bits(bits: u16) -> Labels {
    (Redundancy::from_bits(bits % (1 << CLASS_SHIFT)), DeviceClass::from_bits((bits >> CLASS_SHIFT) as u8))
}

/// The policy of a file, or of everything below a directory. What is `None` comes from the enclosing directories, and finally from
/// the volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PathPolicy {
    /// How the data is protected.
    pub redundancy: Option<Redundancy>,
    /// How new data is compressed.
    pub compression: Option<Compression>,
    /// Whether new data is deduplicated.
    pub dedupe: Option<bool>,
    /// The class of the disks that store the data.
    pub device_class: Option<DeviceClass>,
}

impl PathPolicy {
    /// Overrides nothing.
    pub const INHERIT: PathPolicy =
        PathPolicy { redundancy: None, compression: None, dedupe: None, device_class: None };

    /// The labels of the extents that are written with this policy.
    pub fn labels(self) -> Labels {
        (self.redundancy, self.device_class)
    }

    /// This policy, with its gaps filled from `outer`.
    pub fn or(self, outer: PathPolicy) -> PathPolicy {
        PathPolicy {
            redundancy: self.redundancy.or(outer.redundancy),
            compression: self.compression.or(outer.compression),
            dedupe: self.dedupe.or(outer.dedupe),
            device_class: self.device_class.or(outer.device_class),
        }
    }
}

impl fmt::Display for PathPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.redundancy.map(|redundancy| redundancy.to_string()),
            self.compression.map(|method| alloc::format!("compression {method}")),
            self.dedupe.map(|dedupe| alloc::format!("dedupe {dedupe}")),
            self.device_class.map(|class| alloc::format!("device class {class}")),
        ];
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        f.write_str(&if parts.is_empty() { "inherited".to_string() } else { parts.join(", ") })
    }
}

/// What a volume's options say about its path policies, which have a row of their own.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PathSummary {
    /// Rises with each change of a path policy. 0: the volume never had one.
    pub generation: u32,
    /// The redundancies that paths ask for, in order.
    pub schemes: Vec<Redundancy>,
    /// The device classes that paths ask for, in order.
    pub classes: Vec<DeviceClass>,
}

impl PathSummary {
    /// The redundancy that an extent or a write asks for, as long as some path still has it.
    pub fn current(&self, asked: Option<Redundancy>) -> Option<Redundancy> {
        asked.filter(|asked| self.schemes.contains(asked))
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<PathSummary> {
        let mut words = text.split(' ');
        let mut summary = PathSummary { generation: words.next()?.parse().ok()?, ..PathSummary::default() };
        for word in words {
            match DeviceClass::parse(word) {
                Some(class) => summary.classes.push(class),
                None => summary.schemes.push(word.parse().ok()?),
            }
        }
        Some(summary)
    }
}

impl fmt::Display for PathSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.generation)?;
        self.schemes.iter().try_for_each(|scheme| write!(f, " {scheme}"))?;
        self.classes.iter().try_for_each(|class| write!(f, " {class}"))
    }
}
