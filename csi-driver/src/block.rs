//! Block volumes on a node: a FUSE mount in the driver's own directory, and loop devices on its one file.
//!
//! The kernel has all the state, and the record tells which of its devices are this volume's. A device is recorded before
//! it is created and forgotten after it is removed, so any call can be interrupted and repeated. See docs/design/block.md.
//!
//! Callers hold the volume's turn, unless a method says otherwise.

mod growth;
mod published;
mod record;
mod staged;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use fuse_mount::Row;
use loop_device::LoopError;
use status::problem::{self, Problem};
use tonic::Status;

pub use self::published::is_target;
use self::record::{Entry, Record};
use crate::handle::Handle;
use crate::place::{KubeletDir, KubeletPath};
use crate::{NAME, table};

/// The directory of a block volume on this node, which exists only while the volume is staged.
pub struct BlockVolume<'a> {
    kubelet: &'a KubeletDir,
    handle: Handle,
    dir: KubeletPath<'a>,
    /// Not the staging path: kubelet skips the unstage if stat(2) fails there, and deletes it recursively afterwards.
    mount: KubeletPath<'a>,
}

/// The parent of the volumes' directories, relative to kubelet's.
fn base() -> PathBuf {
    ["plugins", NAME, "block"].iter().collect()
}

/// The volumes that have a directory.
pub fn list(kubelet: &KubeletDir) -> Vec<Handle> {
    let entries = std::fs::read_dir(kubelet.join(base()).path).into_iter().flatten().flatten();
    entries.filter_map(|entry| Handle::parse(entry.file_name().to_str()?).ok()).collect()
}

impl<'a> BlockVolume<'a> {
    /// Names the directory, without accessing it.
    pub fn new(kubelet: &'a KubeletDir, handle: Handle) -> BlockVolume<'a> {
        let dir = base().join(handle.to_string());
        BlockVolume { kubelet, handle, mount: kubelet.join(dir.join("mount")), dir: kubelet.join(dir) }
    }

    /// Whether the volume is staged, at least in part. Needs no turn.
    pub fn exists(&self) -> bool {
        self.dir.path.exists()
    }

    fn file(&self) -> PathBuf {
        self.mount.path.join(types::block::FILE_NAME)
    }

    fn record(&self) -> Result<Option<Record>, Status> {
        match Record::read(&self.dir.path) {
            Ok(record) => Ok(record),
            // Its devices did not survive the reboot that damaged it.
            Err(error) if error.kind() == io::ErrorKind::InvalidData && self.live_mount()?.is_none() => {
                Ok(None)
            }
            Err(error) => Err(Status::internal(format!(
                "cannot read {}: {error}; drain and reboot this node to release the volume",
                Record::path(&self.dir.path).display()
            ))),
        }
    }

    fn save(&self, record: &Record) -> Result<(), Status> {
        record.write(&self.dir.path).map_err(|error| failed("write", &Record::path(&self.dir.path), &error))
    }

    /// The device number of the volume's FUSE mount.
    fn live_mount(&self) -> Result<Option<(u32, u32)>, Status> {
        Ok(table::ours(&self.mount.path)?.map(|row| row.dev))
    }

    /// The recorded devices that are still attached, to any mount.
    fn attached(&self) -> Result<Vec<Entry>, Status> {
        let mut attached = Vec::new();
        for entry in self.record()?.into_iter().flat_map(|record| record.devices) {
            if entry.device().is_attached().map_err(|error| self.status(&error))? {
                attached.push(entry);
            }
        }
        Ok(attached)
    }

    /// The devices that are attached to the present mount.
    fn current(&self) -> Result<Vec<Entry>, Status> {
        let mount = self.live_mount()?;
        Ok(self.attached()?.into_iter().filter(|entry| Some(entry.mount) == mount).collect())
    }

    /// The bind mounts of these devices in kubelet's directory: the pods' targets, and kubelet's copies of them.
    fn users(&self, devices: &[Entry]) -> Result<Vec<Row>, Status> {
        let is_user = |row: &Row| {
            self.kubelet.contains(&row.dir) && devices.iter().any(|entry| entry.is_source_of(row))
        };
        Ok(table::all()?.into_iter().filter(is_user).collect())
    }

    fn status(&self, error: &LoopError) -> Status {
        let tagged = |code, message: String| Problem::new(code, message).tagged();
        let message = format!("block volume {}: {error}", self.handle);
        match error {
            LoopError::NoDriver(_) => Status::failed_precondition(tagged(problem::Code::NoLoop, message)),
            LoopError::OldKernel | LoopError::NoDirectIo(_) => Status::failed_precondition(message),
            LoopError::Held { .. } => Status::unavailable(tagged(
                problem::Code::DeviceHeld,
                format!(
                    "{message}; release it on this node. If LVM has activated a volume group on it, run `vgchange -an` \
                     for that group, and exclude loop devices with global_filter in lvm.conf"
                ),
            )),
            LoopError::Taken(_) | LoopError::Gone(_) | LoopError::NoDiscard(_) => {
                Status::unavailable(message)
            }
            LoopError::NoNumber => Status::resource_exhausted(message),
            LoopError::System { .. } | LoopError::BackingFile(_) => Status::internal(message),
        }
    }
}

/// The name of the loop device whose node is bind-mounted by `row`.
fn mounted_node(row: &Row) -> Option<&str> {
    let root = row.root.to_str()?;
    // The kernel adds this suffix once the node is unlinked.
    let (_, name) = root.strip_suffix("//deleted").unwrap_or(root).rsplit_once('/')?;
    (loop_device::is_node_name(name) && !row.is_ours()).then_some(name)
}

/// Runs a call that may wait for the engine, so that the standby's descriptors close even if the driver dies meanwhile.
/// `call` must not log.
fn apart<T: Send>(call: impl FnOnce() -> T + Send) -> Result<T, Status> {
    let guarded = || {
        // The thread has no descriptors. A disk must not become its stderr, where a panic would be printed.
        let _standard = [File::open("/")?, File::open("/")?, File::open("/")?];
        Ok(call())
    };
    let result: io::Result<T> = fuse_mount::apart(None, guarded).and_then(|result| result);
    result.map_err(|error| Status::internal(format!("cannot run a system call on its own thread: {error}")))
}

fn failed(action: &str, path: &Path, error: &io::Error) -> Status {
    Status::internal(format!("cannot {action} {}: {error}", path.display()))
}
