//! What sysfs says about a block device: its class, and whether it is part of something else.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};
use types::DeviceClass;

/// The deepest stack of devices that is followed, such as LVM on LUKS on a RAID of partitions.
const DEPTH_MAX: usize = 16;

/// The names of drivers whose devices are served by other machines or processes.
const REMOTE_DRIVERS: [&str; 4] = ["nbd", "rbd", "drbd", "ublk"];

/// The class of a block device, or of the device under a file. `None` for a file on tmpfs, NFS or ZFS.
pub fn detect_class(path: &Path) -> Option<DeviceClass> {
    let found = fs::metadata(path).ok()?;
    let number = if found.file_type().is_block_device() { found.rdev() } else { found.dev() };
    BlockDevice::of(number).or_else(|| mounted_device(path))?.class()
}

/// The device that the filesystem of `path` was mounted from. Btrfs reports a device number of its own for each subvolume.
fn mounted_device(path: &Path) -> Option<BlockDevice> {
    let (path, mounts) = (path.canonicalize().ok()?, fs::read_to_string("/proc/self/mounts").ok()?);
    let source = Path::new(mount_source(&mounts, &path)?.strip_prefix("/dev/")?);
    match fs::metadata(Path::new("/dev").join(source)) {
        Ok(found) => BlockDevice::of(found.rdev()),
        // A container may lack the device's node.
        Err(_) => BlockDevice::at(&Path::new("/sys/class/block").join(source)),
    }
}

/// The source of the innermost and latest mount that contains `path`.
fn mount_source<'a>(mounts: &'a str, path: &Path) -> Option<&'a str> {
    let mount = |line: &'a str| {
        let mut fields = line.split(' ');
        Some((fields.next()?, fields.next()?.replace("\\040", " ")))
    };
    let around = mounts.lines().filter_map(mount).filter(|(_, point)| path.starts_with(point));
    around.max_by_key(|(_, point)| point.len()).map(|(source, _)| source)
}

/// The directory of a block device in sysfs.
#[derive(Clone, Debug)]
pub(crate) struct BlockDevice(PathBuf);

impl BlockDevice {
    /// The device with this number.
    pub(crate) fn of(number: u64) -> Option<BlockDevice> {
        BlockDevice::at(Path::new(&format!("/sys/dev/block/{}:{}", major(number), minor(number))))
    }

    pub(crate) fn at(link: &Path) -> Option<BlockDevice> {
        link.canonicalize().ok().map(BlockDevice)
    }

    pub(crate) fn name(&self) -> String {
        self.0.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(crate) fn is_partition(&self) -> bool {
        // kpartx maps partitions with the device mapper.
        self.0.join("partition").exists()
            || text(&self.0.join("dm/uuid")).is_some_and(|id| id.starts_with("part"))
    }

    pub(crate) fn has_partitions(&self) -> bool {
        entries(&self.0).any(|entry| !entry.is_symlink() && entry.join("partition").exists())
    }

    pub(crate) fn is_read_only(&self) -> bool {
        text(&self.0.join("ro")).as_deref() == Some("1")
    }

    /// A device that is built on this one, such as a RAID or a logical volume.
    pub(crate) fn holder(&self) -> Option<BlockDevice> {
        entries(&self.0.join("holders")).find_map(|link| BlockDevice::at(&link))
    }

    /// Whether it is attached over a network: by iSCSI, Fibre Channel, NVMe over Fabrics, or a driver of network storage.
    pub(crate) fn is_remote(&self) -> bool {
        self.stack(DEPTH_MAX).iter().any(|device| {
            let mut parts = device.0.iter().filter_map(|part| part.to_str());
            // With native multipath, `device` is the subsystem, which links to its controllers.
            let parent = device.0.join("device");
            let mut transports =
                entries(&parent).chain([parent.clone()]).filter_map(|dir| text(&dir.join("transport")));
            REMOTE_DRIVERS.iter().any(|driver| device.name().starts_with(driver))
                || parts.any(|part| part.starts_with("session") || part.starts_with("rport-"))
                || transports.any(|transport| transport != "pcie")
        })
    }

    /// The class of the slowest drive that it is built on.
    fn class(&self) -> Option<DeviceClass> {
        let of_drive = |drive: &BlockDevice| match text(&drive.0.join("queue/rotational"))?.as_str() {
            "1" => Some(DeviceClass::Hdd),
            _ if drive.name().starts_with("nvme") => Some(DeviceClass::Nvme),
            _ => Some(DeviceClass::Ssd),
        };
        let stack = self.stack(DEPTH_MAX);
        let drives = stack.iter().filter(|device| device.below().is_empty());
        drives.map(of_drive).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// The disk of a partition, or the members of a RAID or a mapped device.
    fn below(&self) -> Vec<BlockDevice> {
        match self.0.join("partition").exists() {
            true => self.0.parent().and_then(BlockDevice::at).into_iter().collect(),
            false => entries(&self.0.join("slaves")).filter_map(|link| BlockDevice::at(&link)).collect(),
        }
    }

    /// This device and all that it is built on.
    fn stack(&self, depth: usize) -> Vec<BlockDevice> {
        let below = if depth > 0 { self.below() } else { Vec::new() };
        below.iter().flat_map(|device| device.stack(depth - 1)).chain([self.clone()]).collect()
    }
}

fn text(file: &Path) -> Option<String> {
    fs::read_to_string(file).ok().map(|text| text.trim().to_owned())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;
    use std::path::Path;

    use types::DeviceClass::{Hdd, Nvme, Ssd};

    use super::{BlockDevice, mount_source};

    /// Builds a tree like that of sysfs below `root`, and returns a lookup of its devices.
    pub(crate) fn machine(root: &Path) -> impl Fn(&str) -> BlockDevice {
        let place = |path: &str| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            path
        };
        for (file, text) in [
            ("nvme0n1/queue/rotational", "0"),
            ("nvme0n1/device/transport", "pcie"),
            ("nvme0n1/nvme0n1p1/partition", "1"),
            ("nvme1n1/queue/rotational", "0"),
            ("nvme1n1/device/nvme1/transport", "tcp"),
            ("sda/queue/rotational", "0"),
            ("sdb/queue/rotational", "1"),
            ("sdc/ro", "1"),
            ("sde/ro", "0"),
            ("host2/session1/sdd/queue/rotational", "1"),
            // The kernel's flag for a stacked device is not reliable.
            ("md0/queue/rotational", "1"),
            ("dm-0/queue/rotational", "0"),
        ] {
            fs::write(place(file), format!("{text}\n")).expect("a file");
        }
        for (upper, lower) in [
            ("md0", "nvme0n1/nvme0n1p1"),
            ("md0", "sda"),
            ("dm-0", "md0"),
            ("dm-0", "sdb"),
            ("dm-1", "host2/session1/sdd"),
        ] {
            let name = lower.rsplit('/').next().expect("a name");
            for (link, target) in
                [(format!("{upper}/slaves/{name}"), lower), (format!("{lower}/holders/{upper}"), upper)]
            {
                std::os::unix::fs::symlink(root.join(target), place(&link)).expect("a link");
            }
        }
        move |name| BlockDevice::at(&root.join(name)).expect("a device")
    }

    #[test]
    fn a_device_has_the_class_of_its_slowest_drive() {
        let root = tempfile::tempdir().expect("a directory");
        let device = machine(root.path());
        let classes =
            ["nvme0n1", "nvme0n1/nvme0n1p1", "sda", "md0", "dm-0", "sdc"].map(|name| device(name).class());
        assert_eq!(classes, [Some(Nvme), Some(Nvme), Some(Ssd), Some(Ssd), Some(Hdd), None]);
        let remote = ["nvme0n1", "dm-0", "nvme1n1", "dm-1"].map(|name| device(name).is_remote());
        assert_eq!(remote, [false, false, true, true]);
    }

    #[test]
    fn a_file_is_on_the_innermost_and_latest_mount() {
        let mounts = "/dev/a / ext4\n/dev/b /my\\040data btrfs\n/dev/c /my\\040data btrfs\ntmpfs /my tmpfs\n";
        let source = |path: &str| mount_source(mounts, Path::new(path));
        assert_eq!(
            ["/my data/disk", "/my/disk", "/myself"].map(source),
            ["/dev/c", "tmpfs", "/dev/a"].map(Some)
        );
    }
}
