//! Selects the devices of this node by paths and patterns that all nodes can share, and tells the class of each disk.
//!
//! [`list`] only looks. [`prepare`] formats the blank devices, and never fails because of one device.

mod content;
mod glob;
mod survey;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use daemon::data_dir::{DataDir, Found, Identity, SetupState, inspect};
use daemon::tuning::Tuning;
use status::devices::{DeviceSet, DeviceSets, check_pattern};
use store::ClusterId;
use types::DeviceClass;

pub(crate) use self::content::overwritten_by;
use self::survey::Owned;
pub use self::survey::{Action, Device, Skip};
use crate::plan::is_same;
use crate::{detect_class, disks};

/// What to do about a disk with unknown contents. Those may be somebody's only copy, so no message advises erasing it.
pub(crate) const NOT_BLANK: &str = "choose another disk, or see docs/operate/devices.md#disks-with-data";

/// What to do about a disk of another cluster, which is also how a disk looks whose data directory is lost or not mounted.
pub(crate) const OF_OTHER_CLUSTER: &str = "it may have the last copy of that cluster's files; to use them, bring back its data \
     directory or restore its metadata; otherwise choose another disk; see docs/operate/devices.md#disks-with-data";

/// The devices that an agent may take, and the classes that its flags state.
#[derive(Clone, Debug, Default)]
pub struct DeviceOptions {
    /// `--device`, with its limits.
    pub own_set: DeviceSet,
    /// `--device-sets`: this node's name, and a file with [`DeviceSets`].
    pub file: Option<(String, PathBuf)>,
    /// `--disk-class`: the class of the disks that a path or pattern matches, or of all disks.
    pub classes: Vec<(Option<PathBuf>, DeviceClass)>,
}

impl DeviceOptions {
    /// Whether the agent looks for devices. It then creates no disk file of its own accord.
    pub fn has_sets(&self) -> bool {
        !self.own_set.paths.is_empty() || self.file.is_some()
    }

    /// The sets of this node, as the file has them now.
    pub(crate) fn sets(&self) -> anyhow::Result<Vec<DeviceSet>> {
        let mut sets = match &self.file {
            Some((node, file)) => read_sets(node, file)
                .with_context(|| format!("cannot read the device sets in {}", file.display()))?,
            None => Vec::new(),
        };
        sets.push(self.own_set.clone());
        Ok(sets)
    }

    /// The class of the disk at `path`, and whether it is stated and not detected. `devices` may include it.
    pub fn class_of(&self, path: &Path, devices: &[Device]) -> Option<(DeviceClass, bool)> {
        let matches = |pattern: &PathBuf| glob::expand(pattern).iter().any(|found| is_same(found, path));
        let of_path = self.classes.iter().find(|(pattern, _)| pattern.as_ref().is_some_and(matches));
        let of_set =
            devices.iter().find(|device| is_same(&device.path, path)).and_then(|device| device.set_class);
        let of_all = self.classes.iter().rfind(|(pattern, _)| pattern.is_none());
        match of_path.map(|(_, class)| *class).or(of_set).or(of_all.map(|(_, class)| *class)) {
            Some(class) => Some((class, true)),
            None => detect_class(path).map(|class| (class, false)),
        }
    }
}

fn read_sets(node: &str, file: &Path) -> anyhow::Result<Vec<DeviceSet>> {
    let DeviceSets { sets, nodes } = serde_json::from_str(&user_file::read(file)?)?;
    let set = |index: &usize| {
        let set = sets.get(*index).with_context(|| format!("there is no set {index}"))?;
        for path in &set.paths {
            check_pattern(path).with_context(|| path.display().to_string())?;
        }
        let class = set.class.as_deref();
        ensure!(
            class.is_none_or(|class| DeviceClass::parse(class).is_some()),
            "set {index} has an unknown class"
        );
        Ok(set.clone())
    };
    nodes.get(node).into_iter().flatten().map(set).collect()
}

/// What an agent with this data directory and these `--disk` flags would do with each device. It writes nothing, and works
/// beside a running agent.
pub fn list(options: &DeviceOptions, named: &[PathBuf], data: Option<&Path>) -> anyhow::Result<Vec<Device>> {
    let sets = options.sets()?;
    Ok(match data.zip(data.map(inspect).transpose()?) {
        Some((data, Found::Ours(identity))) => survey::survey(&sets, &owned(data, &identity, named)),
        _ => survey::survey(&sets, &Owned { named, ..Owned::default() }),
    })
}

/// As [`list`], for the agent that holds `dir`.
pub(crate) fn choose(sets: &[DeviceSet], named: &[PathBuf], dir: &DataDir) -> Vec<Device> {
    survey::survey(sets, &owned(dir.path(), dir.identity(), named))
}

fn owned<'a>(data: &Path, identity: &Identity, named: &'a [PathBuf]) -> Owned<'a> {
    // The records of an interrupted first start are written again.
    let records = identity.disks.iter().filter(|_| identity.state == SetupState::Ready);
    let records = records.map(|record| (record.uuid, data.join(&record.path))).collect();
    Owned { cluster: Some(identity.cluster), records, named }
}

/// Formats the blank devices, and drops the records that new and renamed disks supersede. A device that fails is skipped.
pub(crate) async fn prepare(
    devices: &mut [Device],
    dir: &mut DataDir,
    tuning: &Tuning,
) -> anyhow::Result<()> {
    let is_new = |device: &Device| matches!(device.action, Action::Adopt | Action::Format);
    let mut records = dir.identity().disks.clone();
    records.retain(|record| {
        let mut new = devices.iter().filter(|device| is_new(device));
        !new.any(|device| device.disk == Some(record.uuid) || is_same(&device.path, &dir.disk_path(record)))
    });
    if records != dir.identity().disks {
        dir.update(|identity| identity.disks = records)?;
    }
    let (cluster, mut taken) = (ClusterId(*dir.identity().cluster.as_bytes()), Vec::new());
    for device in devices.iter_mut().filter(|device| is_new(device)) {
        // This checks the content again, with exclusive access. A second path to a drive now shows the disk of the first.
        match disks::take_new(dir, &device.path, cluster, None, tuning).await {
            Ok(uuid) => match taken.iter().find(|(other, _)| *other == uuid) {
                Some((_, first)) => device.action = Action::Skip(Skip::Duplicate(PathBuf::clone(first))),
                None => taken.push((uuid, device.path.clone())),
            },
            Err(error) => {
                (device.action, device.is_named) = (Action::Skip(Skip::Unusable(format!("{error:#}"))), true);
            }
        }
    }
    for device in &*devices {
        let path = device.path.display();
        match &device.action {
            Action::Keep => {}
            Action::Adopt => tracing::info!(device = %path, "found a disk of this cluster"),
            Action::Format => tracing::info!(device = %path, "formatted a blank device"),
            Action::Skip(why) => tracing::info!(device = %path, %why, "skipping a device"),
        }
    }
    Ok(())
}

/// The disks to open: the devices in use, the disks of `--disk`, and recorded disks that are missing.
pub(crate) fn paths(devices: &[Device], named: &[PathBuf], dir: &DataDir) -> Vec<PathBuf> {
    let recorded = owned(dir.path(), dir.identity(), named).records.into_iter().map(|(_, path)| path);
    let missing = recorded.filter(|path| !path.exists() && !named.iter().any(|named| is_same(named, path)));
    let used = devices.iter().filter(|device| device.is_used()).map(|device| device.path.clone());
    used.chain(named.iter().cloned()).chain(missing).collect()
}

/// The warnings for the status. That a pattern matches other devices too is normal, unless the agent is left without a disk.
pub(crate) fn warnings(devices: &[Device], has_disks: bool) -> Vec<String> {
    if devices.is_empty() && !has_disks {
        return vec!["no device of this node matches the configured paths and patterns".to_owned()];
    }
    let warning = |device: &Device| {
        let Action::Skip(why) = &device.action else { return None };
        let is_intended = matches!(why, Skip::BelowMinimum(_) | Skip::AboveMaximum(_) | Skip::Duplicate(_));
        (!has_disks || device.is_named && !is_intended).then(|| format!("{}: {why}", device.path.display()))
    };
    devices.iter().filter_map(warning).collect()
}
