//! Metrics of volumes: their usage as the leader knows it, and the worst state of their mounts in this process.

use std::collections::BTreeMap;

use namespace::VolumeInfo;
use prometheus_client::registry::Unit;
use status::MountReport;

use super::Gauges;

/// The usage of a volume, mounted or not.
#[derive(Clone, Default, Debug)]
pub struct VolumeUsage {
    name: String,
    id: u32,
    is_block: bool,
    bytes: u64,
    limit_bytes: u64,
    inodes: u64,
    limit_inodes: u64,
    stored_bytes: Option<u64>,
    backup_plans: u64,
}

impl VolumeUsage {
    /// `stored_bytes` is the disk space of all copies and shards, if it has been measured.
    pub fn new(volume: &VolumeInfo, stored_bytes: Option<u64>, backup_plans: u64) -> VolumeUsage {
        VolumeUsage {
            name: String::from_utf8_lossy(&volume.name).into_owned(),
            id: volume.id.0,
            is_block: volume.options.is_block(),
            bytes: volume.reported_used(),
            limit_bytes: volume.limit,
            inodes: volume.inodes,
            limit_inodes: volume.inode_limit(),
            stored_bytes,
            backup_plans,
        }
    }

    #[cfg(test)]
    pub(super) fn example() -> VolumeUsage {
        VolumeUsage {
            name: "idle".into(),
            is_block: true,
            bytes: 4,
            stored_bytes: Some(8),
            ..VolumeUsage::default()
        }
    }
}

/// Registers the usage. Its names differ from those that mounts export, so that no sum counts a volume twice.
pub(super) fn register_usage(gauges: &mut Gauges<'_>, volumes: &[VolumeUsage]) {
    let mut gauge = |name: &str, help: &str, unit: Option<Unit>, value: fn(&VolumeUsage) -> Option<u64>| {
        let samples: Vec<_> =
            volumes.iter().filter_map(|one| Some((one.name.clone(), value(one)?))).collect();
        gauges.each(name, help, unit, "volume", &samples, Clone::clone);
    };
    let bytes = || Some(Unit::Bytes);
    gauge("usage", "File data of the volume", bytes(), |one| Some(one.bytes));
    gauge("usage_limit", "Size limit of the volume", bytes(), |one| Some(one.limit_bytes));
    gauge("usage_inodes", "Inodes in the volume", None, |one| Some(one.inodes));
    gauge("usage_inodes_limit", "Inode limit of the volume", None, |one| Some(one.limit_inodes));
    gauge("usage_stored", "Disk space of all copies and shards of the volume", bytes(), |one| {
        one.stored_bytes
    });
    gauge("volume_block", "1 for a block volume; absent for others", None, |one| one.is_block.then_some(1));
    gauge("volume_backup_plans", "Backup plans that cover the volume", None, |one| Some(one.backup_plans));
    let help = "Always 1; gives the name for the ID by which agents know the volume";
    gauges.each_labelled("volume_id_info", help, None, volumes, |one| {
        (vec![("volume".into(), one.name.clone()), ("volume_id".into(), one.id.to_string())], 1)
    });
}

/// Registers the gauges that show a stalled or lost mount. Each has the highest value of the volume's mounts.
pub(super) fn register_mounts(gauges: &mut Gauges<'_>, mounts: &[MountReport]) {
    let mut gauge = |name: &str, help: &str, unit: Option<Unit>, value: fn(&MountReport) -> u64| {
        let mut highest = BTreeMap::<String, u64>::new();
        for mount in mounts {
            let entry = highest.entry(mount.volume.clone()).or_default();
            *entry = value(mount).max(*entry);
        }
        gauges.each(name, help, unit, "volume", &Vec::from_iter(highest), Clone::clone);
    };
    let help = "Age of the oldest open request, without waits for file locks and limits";
    gauge("client_oldest_request", help, Some(Unit::Seconds), |mount| mount.oldest_request_seconds);
    let help = "1 if a mount has lost its session, or a block device its writes, and returns errors";
    gauge("client_session_lost", help, None, |mount| (mount.session_lost || mount.device_failed).into());
}
