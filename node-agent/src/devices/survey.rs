//! Decides what to do with each device that an agent's sets match, and changes nothing.
//!
//! A device is recognized by its content, not by its name: names change with cables and reboots, and a new drive may get the
//! name of the one that it replaces. Whatever is neither blank nor clearly a disk of this cluster is skipped.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use status::devices::DeviceSet;
use store::{ClusterId, DiskId};
use types::{ByteSize, DeviceClass};
use uuid::Uuid;

use super::content::{self, Content};
use super::glob;
use crate::plan::{CAPACITY_MIN, is_same};
use crate::sysfs::BlockDevice;

/// What an agent does with a device.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// It is a disk of this agent already.
    Keep,
    /// It is a disk of this cluster that is new to this agent, or has another name now. Its data is kept.
    Adopt,
    /// It is blank, and becomes a disk.
    Format,
    /// It is left alone.
    Skip(Skip),
}

/// Why a device is left alone.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // The messages describe the variants.
pub enum Skip {
    #[error("it contains {0}; {advice}", advice = super::NOT_BLANK)]
    Data(&'static str),
    #[error("it is a disk of cluster {0}; {advice}", advice = super::OF_OTHER_CLUSTER)]
    OtherCluster(Uuid),
    #[error("it has partitions")]
    HasPartitions,
    #[error("it is part of {0}")]
    PartOf(String),
    #[error("it is mounted, or in use by another process")]
    InUse,
    #[error("it is read-only")]
    ReadOnly,
    #[error("it is a partition, which only a pattern with -part matches")]
    Partition,
    #[error("it is attached over a network, so other nodes may use it; give its path in place of a pattern")]
    Remote,
    #[error("sysfs does not describe it; give its path in place of a pattern")]
    NoSysfs,
    #[error("it is too small; a disk must be at least {CAPACITY_MIN}")]
    TooSmall,
    #[error("it is smaller than the minimum of {0}")]
    BelowMinimum(ByteSize),
    #[error("it is larger than the maximum of {0}")]
    AboveMaximum(ByteSize),
    #[error("it is the same disk as {}", .0.display())]
    Duplicate(PathBuf),
    #[error("it no longer holds this agent's disk, and no path or pattern matches it")]
    Unlisted,
    #[error("it is neither a file nor a block device")]
    NotADisk,
    #[error("{0}")]
    Unusable(String),
}

/// A device, under one of its names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Device {
    /// The name under which the agent uses it.
    pub path: PathBuf,
    /// Its size, if it can be read.
    pub bytes: Option<u64>,
    /// What the agent does with it.
    pub action: Action,
    /// The class that its set states.
    pub(super) set_class: Option<DeviceClass>,
    /// Whether a set gives its path, so that the user expects it to be used.
    pub(super) is_named: bool,
    /// The disk of this cluster that it holds.
    pub(super) disk: Option<Uuid>,
}

/// What an agent has already.
#[derive(Default)]
pub(super) struct Owned<'a> {
    pub(super) cluster: Option<Uuid>,
    /// The disks in its data directory's records.
    pub(super) records: Vec<(Uuid, PathBuf)>,
    /// The disks of `--disk`, which are left out.
    pub(super) named: &'a [PathBuf],
}

/// One reason to consider a device: the entry of a set that matches it.
struct Match<'a> {
    path: PathBuf,
    entry: &'a Path,
    set: &'a DeviceSet,
}

/// All devices that the sets match or the agent has used, each once.
pub(super) fn survey(sets: &[DeviceSet], owned: &Owned<'_>) -> Vec<Device> {
    let recorded = owned.records.iter().map(|(_, path)| path).filter(|path| path.exists());
    let mut candidates: Vec<(PathBuf, Vec<Match<'_>>)> = Vec::new();
    let matches = sets.iter().flat_map(|set| set.paths.iter().map(move |entry| (set, entry)));
    let matches = matches.flat_map(|(set, entry)| {
        glob::expand(entry).into_iter().map(move |path| (path.clone(), Some(Match { path, entry, set })))
    });
    for (path, found) in recorded.map(|path| (path.clone(), None)).chain(matches) {
        match candidates.iter_mut().find(|(known, _)| is_same(known, &path)) {
            Some((_, matches)) => matches.extend(found),
            None => candidates.push((path, found.into_iter().collect())),
        }
    }
    candidates.retain(|(path, _)| !owned.named.iter().any(|named| is_same(named, path)));
    let mut devices: Vec<Device> =
        candidates.iter().map(|(path, matches)| examine(path, matches, owned)).collect();
    // Two paths to one drive, or a drive and its copy, have different device numbers.
    devices.sort_by_key(|device| device.action != Action::Keep);
    for index in 0..devices.len() {
        let (earlier, rest) = devices.split_at_mut(index);
        let device = &mut rest[0];
        let twin = earlier.iter().find(|other| other.is_used() && other.disk == device.disk);
        if let Some(twin) = twin.filter(|_| device.action == Action::Adopt) {
            device.action = Action::Skip(Skip::Duplicate(twin.path.clone()));
        }
    }
    devices.sort_by(|one, other| one.path.cmp(&other.path));
    devices
}

impl Device {
    /// Whether the agent opens it.
    pub fn is_used(&self) -> bool {
        !matches!(self.action, Action::Skip(_))
    }
}

fn examine(path: &Path, matches: &[Match<'_>], owned: &Owned<'_>) -> Device {
    let found = std::fs::metadata(path).ok();
    let number = found.as_ref().filter(|found| found.file_type().is_block_device()).map(MetadataExt::rdev);
    let block = number.and_then(BlockDevice::of);
    let record = owned.records.iter().find(|(_, recorded)| is_same(recorded, path));
    let is_named = matches.iter().any(|one| !glob::is_pattern(one.entry));
    let mut device = Device {
        path: path.to_owned(),
        bytes: None,
        action: Action::Keep,
        set_class: None,
        is_named,
        disk: None,
    };
    let skip = |device: Device, why| Device { action: Action::Skip(why), ..device };
    if number.is_none() && !found.is_some_and(|found| found.is_file()) {
        return skip(device, Skip::NotADisk);
    }
    let obstacle = |one: &Match<'_>| number.and_then(|_| pattern_obstacle(one.entry, block.as_ref()));
    // Before any read, which can hang on a remote device.
    if record.is_none()
        && let Some(why) =
            matches.iter().map(obstacle).collect::<Option<Vec<_>>>().and_then(|mut all| all.pop())
    {
        return skip(device, why);
    }
    let (bytes, content) = match content::read(path) {
        Ok(read) => read,
        // The attempt to open the disk reports the error.
        Err(_) if record.is_some() => return device,
        Err(error) => return skip(device, Skip::Unusable(format!("cannot read it: {error}"))),
    };
    let verdicts =
        matches.iter().map(|one| obstacle(one).or(size_obstacle(one.set, bytes)).map_or(Ok(one), Err));
    let accepted = verdicts.reduce(|first, next| if first.is_err() && next.is_ok() { next } else { first });
    let accepted = accepted.unwrap_or(Err(Skip::Unlisted));
    device.bytes = Some(bytes);
    device.set_class = accepted.as_ref().ok().and_then(|one| DeviceClass::parse(one.set.class.as_deref()?));
    if let Content::Disk { cluster: ClusterId(cluster), disk: DiskId(disk), .. } = content {
        device.disk = (owned.cluster == Some(Uuid::from_bytes(cluster))).then_some(Uuid::from_bytes(disk));
    }
    if record.is_some_and(|(uuid, _)| device.disk == Some(*uuid) || content == Content::Unknown) {
        return device;
    }
    let has_moved = owned.records.iter().any(|(uuid, _)| device.disk == Some(*uuid));
    match accepted {
        Ok(one) => device.path.clone_from(&one.path),
        Err(Skip::Unlisted | Skip::BelowMinimum(_) | Skip::AboveMaximum(_)) if has_moved => {}
        Err(why) => return skip(device, why),
    }
    let action = match content {
        Content::Blank if ByteSize(bytes) < CAPACITY_MIN => return skip(device, Skip::TooSmall),
        Content::Blank => Action::Format,
        Content::Disk { cluster, .. } if device.disk.is_none() => {
            return skip(device, Skip::OtherCluster(Uuid::from_bytes(cluster.0)));
        }
        Content::Disk { is_intact: true, .. } => Action::Adopt,
        Content::Foreign(what) => return skip(device, Skip::Data(what)),
        Content::Disk { .. } | Content::Unknown => return skip(device, Skip::Data("other data")),
    };
    let in_use = || (number.is_some() && content::is_claimed(path)).then_some(Skip::InUse);
    Device { action: block.as_ref().and_then(user_of).or_else(in_use).map_or(action, Action::Skip), ..device }
}

/// Why a pattern does not take a block device that a path would.
fn pattern_obstacle(entry: &Path, block: Option<&BlockDevice>) -> Option<Skip> {
    match block {
        _ if !glob::is_pattern(entry) => None,
        None => Some(Skip::NoSysfs),
        // The directories by-partlabel and by-partuuid count too.
        Some(block) if block.is_partition() && !entry.to_string_lossy().contains("-part") => {
            Some(Skip::Partition)
        }
        Some(block) => block.is_remote().then_some(Skip::Remote),
    }
}

fn size_obstacle(set: &DeviceSet, bytes: u64) -> Option<Skip> {
    let below = set.min_bytes.filter(|min| bytes < *min).map(|min| Skip::BelowMinimum(ByteSize(min)));
    below.or(set.max_bytes.filter(|max| bytes > *max).map(|max| Skip::AboveMaximum(ByteSize(max))))
}

/// Why a block device is not free, whatever it contains.
fn user_of(block: &BlockDevice) -> Option<Skip> {
    if block.has_partitions() {
        Some(Skip::HasPartitions)
    } else if block.is_read_only() {
        Some(Skip::ReadOnly)
    } else {
        block.holder().map(|holder| Skip::PartOf(holder.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::{Path, Skip, pattern_obstacle, user_of};

    #[test]
    fn a_device_with_another_owner_is_skipped() {
        let root = tempfile::tempdir().expect("a directory");
        let device = crate::sysfs::tests::machine(root.path());
        assert_eq!(
            ["nvme0n1", "sda", "sdc", "sde"].map(|name| user_of(&device(name))),
            [Some(Skip::HasPartitions), Some(Skip::PartOf("md0".into())), Some(Skip::ReadOnly), None]
        );
        for (entry, name, expected) in [
            ("by-id/a*", "sde", None),
            ("by-id/a*", "nvme0n1/nvme0n1p1", Some(Skip::Partition)),
            ("by-id/a*-part1", "nvme0n1/nvme0n1p1", None),
            ("by-partlabel/a*", "nvme0n1/nvme0n1p1", None),
            ("by-id/a*", "dm-1", Some(Skip::Remote)),
            ("by-id/a", "dm-1", None),
        ] {
            assert_eq!(
                pattern_obstacle(&root.path().join(entry), Some(&device(name))),
                expected,
                "{entry}: {name}"
            );
        }
        assert_eq!(pattern_obstacle(Path::new("a*"), None), Some(Skip::NoSysfs));
    }
}
