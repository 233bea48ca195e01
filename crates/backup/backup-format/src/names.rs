//! The IDs of series, backups and packs, and the names of their objects.

use std::fmt;

use crate::bytes::{Input, random_u64, sha256};

/// The prefix of the manifests of all series.
pub(crate) const MANIFESTS: &str = "backups/";

/// Implements `FromStr` and serde for a type that has `Display` and `parse`. Only the spelling that `Display` produces is accepted.
macro_rules! as_text {
    ($name:ident, $expected:literal) => {
        impl std::str::FromStr for $name {
            type Err = $crate::Error;

            fn from_str(text: &str) -> Result<$name, $crate::Error> {
                let parsed = $name::parse(text).filter(|parsed| parsed.to_string() == text);
                parsed.ok_or_else(|| $crate::Error::Invalid(format!("{text:?} is not {}", $expected)))
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(crate) use as_text;

/// Identifies a series: the backups of one plan, which share packs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SeriesId(pub u64);
as_text!(SeriesId, "the ID of a series, such as 3f9a1c07b2d4e6f8");

impl SeriesId {
    /// The ID of a new series.
    pub fn random() -> SeriesId {
        SeriesId(random_u64())
    }

    /// The prefix of its manifests.
    pub fn manifests_prefix(self) -> String {
        format!("{MANIFESTS}{self}/")
    }

    /// The prefix of its packs.
    pub fn packs_prefix(self) -> String {
        format!("packs/{self}/")
    }

    fn parse(text: &str) -> Option<SeriesId> {
        u64::from_str_radix(text, 16).ok().map(SeriesId)
    }
}

impl fmt::Display for SeriesId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The ID of a backup, as users see it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BackupId {
    /// Its series.
    pub series: SeriesId,
    /// Its number in the series.
    pub number: u64,
}
as_text!(BackupId, "the ID of a backup, such as 3f9a1c07b2d4e6f8-12");

impl BackupId {
    /// What the names of its manifest's objects begin with.
    pub(crate) fn prefix(self) -> String {
        format!("{}{:010}-", self.series.manifests_prefix(), self.number)
    }

    fn parse(text: &str) -> Option<BackupId> {
        let (series, number) = text.split_once('-')?;
        Some(BackupId { series: SeriesId::parse(series)?, number: number.parse().ok()? })
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.series, self.number)
    }
}

/// The name of a manifest, which determines all bytes of its backup. Two manifests have the same ID only if a second writer or a
/// forger has made one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ManifestName {
    /// The backup.
    pub id: BackupId,
    /// The time of its snapshots, in seconds since 1970.
    pub time: u64,
    /// The SHA-256 of the object.
    pub hash: [u8; 32],
}
as_text!(ManifestName, "the name of a manifest");

impl ManifestName {
    /// The names of its first and second copy.
    pub fn objects(&self) -> [String; 2] {
        let first = format!("{}{}-{}", self.id.prefix(), self.time, hex::encode(self.hash));
        let second = format!("{first}.copy");
        [first, second]
    }

    /// The manifest of which this object is a copy.
    pub fn of_object(object: &str) -> Option<ManifestName> {
        let text = object.strip_prefix(MANIFESTS)?.trim_end_matches(".copy").replacen('/', "-", 1);
        ManifestName::parse(&text).filter(|name| name.objects().iter().any(|copy| copy == object))
    }

    /// Whether these are the bytes of the manifest.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        sha256(bytes) == self.hash
    }

    fn parse(text: &str) -> Option<ManifestName> {
        let (rest, hash) = text.rsplit_once('-')?;
        let (id, time) = rest.rsplit_once('-')?;
        let hash = hex::decode(hash).ok()?.try_into().ok()?;
        Some(ManifestName { id: BackupId::parse(id)?, time: time.parse().ok()?, hash })
    }
}

impl fmt::Display for ManifestName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.id, self.time, hex::encode(self.hash))
    }
}

/// What a pack contains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PackKind {
    /// File data.
    Data = 1,
    /// Index nodes, or a segment of a pack list.
    Index = 2,
    /// The same bytes as the index pack with the same number and random part. Without it, one lost object could make all intact
    /// data of a backup unreachable.
    Copy = 3,
}

const PACK_KINDS: [PackKind; 3] = [PackKind::Data, PackKind::Index, PackKind::Copy];

impl PackKind {
    fn suffix(self) -> &'static str {
        match self {
            PackKind::Data => "data",
            PackKind::Index => "index",
            PackKind::Copy => "copy",
        }
    }
}

/// Identifies a pack within its series.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PackId {
    /// The number of the backup that wrote it.
    pub number: u64,
    /// What keeps the packs of different attempts and writers apart.
    pub random: u64,
    /// What it contains.
    pub kind: PackKind,
}
as_text!(PackId, "the name of a pack");

impl PackId {
    /// The name of its object.
    pub fn object(self, series: SeriesId) -> String {
        format!("{}{self}", series.packs_prefix())
    }

    /// The pack that this object is, with its series.
    pub fn of_object(object: &str) -> Option<(SeriesId, PackId)> {
        let (series, pack) = object.strip_prefix("packs/")?.split_once('/')?;
        Some((series.parse().ok()?, pack.parse().ok()?))
    }

    /// The pack itself, and its copy if it has one.
    pub fn copies(self) -> Vec<PackId> {
        match self.kind {
            PackKind::Index => vec![self, PackId { kind: PackKind::Copy, ..self }],
            PackKind::Data | PackKind::Copy => vec![self],
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.random.to_le_bytes());
        out.push(self.kind as u8);
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Option<PackId> {
        let (number, random, kind) = (input.u64()?, input.u64()?, input.u8()?);
        Some(PackId { number, random, kind: *PACK_KINDS.get(usize::from(kind).checked_sub(1)?)? })
    }

    fn parse(text: &str) -> Option<PackId> {
        let (number, rest) = text.split_once('-')?;
        let (random, suffix) = rest.split_once('.')?;
        let kind = PACK_KINDS.into_iter().find(|kind| kind.suffix() == suffix)?;
        Some(PackId { number: number.parse().ok()?, random: u64::from_str_radix(random, 16).ok()?, kind })
    }
}

impl fmt::Display for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:016x}.{}", self.number, self.random, self.kind.suffix())
    }
}
