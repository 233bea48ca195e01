use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use tempfile::NamedTempFile;

use crate::ioctl::{self, Command};
use crate::{LoopDevice, LoopError, attach, check_support, nodes};

const MIB: u64 = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(10);

/// A device on a sparse file, which is detached even if the test fails.
struct Attached {
    device: LoopDevice,
    file: NamedTempFile,
}

impl Drop for Attached {
    fn drop(&mut self) {
        let _ = self.device.detach(Duration::ZERO);
    }
}

fn sparse_file() -> NamedTempFile {
    // /tmp may be a tmpfs, which has no direct I/O in older kernels.
    let file = NamedTempFile::new_in("/var/tmp").expect("a file");
    file.as_file().set_len(MIB).expect("resized");
    file
}

fn attached(is_read_only: bool) -> Option<Attached> {
    if test_support::skip::unless_root() {
        return None;
    }
    let file = sparse_file();
    Some(Attached { device: attach(file.path(), is_read_only).expect("attached"), file })
}

fn open(device: LoopDevice) -> std::io::Result<File> {
    File::options().read(true).write(true).open(device.node().expect("a node"))
}

fn attribute(device: LoopDevice, name: &str) -> String {
    crate::sysfs::attribute(device.name(), name).expect(name)
}

/// Runs `test` on a thread that has an empty /dev of its own, like a container.
fn with_empty_dev(test: impl FnOnce() + Send) {
    let run = || {
        // SAFETY: the thread keeps sharing the descriptor table and the memory of the process.
        #[allow(unsafe_code)]
        let result = unsafe { libc::unshare(libc::CLONE_NEWNS) };
        assert_eq!(result, 0);
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC).expect("isolated");
        mount("none", "/dev", "tmpfs", MountFlags::empty(), None).expect("mounted");
        test();
    };
    std::thread::scope(|scope| scope.spawn(run).join()).expect("the test passes");
}

#[test]
fn a_device_writes_to_its_file_grows_with_it_and_leaves_nothing() {
    let Some(Attached { device, file }) = &attached(false) else { return };
    for (name, value) in [
        ("loop/dio", "1"),
        ("loop/autoclear", "0"),
        ("queue/logical_block_size", "512"),
        ("bdi/max_ratio", "2"),
    ] {
        assert_eq!(attribute(*device, name), value, "{name}");
    }
    let opened = open(*device).expect("opened");
    opened.write_all_at(b"data", 512).expect("written");
    device.write_back().expect("written back");
    assert_eq!(&std::fs::read(file.path()).expect("read")[512..516], b"data");
    drop(opened);

    file.as_file().set_len(1 << 40).expect("resized");
    assert_eq!(device.size().expect("a size"), MIB);
    device.refresh_size().expect("refreshed");
    assert_eq!(device.size().expect("a size"), 1 << 40);
    for _ in 0..2 {
        device.detach(PATIENCE).expect("detached");
        assert!(!device.sysfs().exists());
    }
}

#[test]
fn a_read_only_device_rejects_writes() {
    let Some(Attached { device, .. }) = &attached(true) else { return };
    assert!(open(*device).and_then(|opened| opened.write_all_at(b"data", 0)).is_err());
}

#[test]
fn a_device_with_another_tag_is_left_alone() {
    let Some(Attached { device, file }) = &attached(false) else { return };
    let former = LoopDevice { tag: device.tag ^ 512, ..*device };
    assert!(!former.is_attached().expect("checked"));
    assert!(matches!(former.refresh_size(), Err(LoopError::Gone(_))));
    former.detach(PATIENCE).expect("there is nothing to detach");
    // The number is taken before the device is created, or between that and its configuration.
    assert!(matches!(former.attach(file.path(), false), Err(LoopError::Taken(_))));
    assert!(matches!(former.bind(file.as_file(), file.path(), false), Err(LoopError::Taken(_))));
    assert!(device.is_attached().expect("checked"));
    assert_eq!(attribute(*device, "loop/autoclear"), "0");
}

#[test]
fn the_detach_of_an_open_device_is_deferred_and_can_be_cancelled() {
    let Some(Attached { device, .. }) = &attached(false) else { return };
    let opened = open(*device).expect("opened");
    assert!(matches!(device.detach(Duration::ZERO), Err(LoopError::Held { .. })));
    device.prepare().expect("cancelled");
    drop(opened);
    assert!(device.is_attached().expect("checked"));

    let opened = open(*device).expect("opened");
    assert!(matches!(device.detach(Duration::ZERO), Err(LoopError::Held { .. })));
    drop(opened);
    assert!(!device.is_attached().expect("checked"));
    device.detach(PATIENCE).expect("removed");
    assert!(!device.sysfs().exists());
}

#[test]
fn a_device_that_was_never_bound_is_removed() {
    if test_support::skip::unless_root() {
        return;
    }
    let device = LoopDevice::choose().expect("a number");
    ioctl::send(&nodes::control().expect("opened"), Command::Add, device.number).expect("created");
    device.detach(PATIENCE).expect("removed");
    assert!(!device.sysfs().exists());
}

#[test]
fn missing_nodes_are_created_and_wrong_ones_rejected() {
    if test_support::skip::unless_root() {
        return;
    }
    with_empty_dev(|| {
        std::fs::write("/dev/loop-control", "").expect("a file");
        let error = check_support().expect_err("it is not the device");
        assert!(matches!(error, LoopError::NoDriver(_)) && error.to_string().contains("modprobe loop"));
        std::fs::remove_file("/dev/loop-control").expect("removed");

        let Attached { device, .. } = &attached(false).expect("root");
        let node = rustix::fs::stat(Path::new("/dev").join(device.name())).expect("a node");
        assert_eq!((node.st_mode & 0o777, node.st_uid, node.st_gid), (0o660, 0, 6));
        device.detach(PATIENCE).expect("detached");
    });
}
