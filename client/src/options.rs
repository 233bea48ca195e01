//! The services and the limits with which a volume is opened.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use extents::{ExtentCache, Placement};
use file_cache::FileCache;
use fuse::HeldMount;
use meta_client::{MetaService, Session, WriteBackOptions};
use namespace::VolumeInfo;
use types::Consistency;
use vfs::{DiskReservations, Memory};

use crate::error::StartError;
use crate::keys::{Keys, UnlockError};

/// The device, the services and the limits of a mount.
pub struct MountOptions {
    /// The mount, whose device the holder keeps.
    pub kept: HeldMount,
    /// Memory for the table of open files, which the holder keeps, on a mount that caches pages.
    pub open_files: Option<OwnedFd>,
    /// How long an exclusive mount serves after its last contact with the metadata service. `None` if no other node can get the
    /// volume.
    pub lease_term: Option<Duration>,
    /// On a mount with passthrough: the file cache, and memory for the table of its files there, which the holder keeps.
    pub file_cache: Option<(Arc<FileCache>, OwnedFd)>,
    /// Threads that always read requests from the kernel; 2 is a good number. More are added under load.
    pub threads: usize,
    /// The options that do not concern the kernel.
    pub session: SessionOptions,
}

/// The services and the limits of an open volume.
pub struct SessionOptions {
    /// The keys, if the volume is encrypted.
    pub keys: Option<Keys>,
    /// The volume's name.
    pub volume: String,
    /// The most memory for this mount's accepted writes: whole pages, and at least 2 MiB. Other mounts can reduce the
    /// amount that is actually available.
    pub arena_bytes: u64,
    /// The memory of all mounts of this process.
    pub memory: Arc<Memory>,
    /// The metadata service of the volume's partition.
    pub service: Arc<dyn MetaService>,
    /// The placement groups that file data goes to, with their stores.
    pub placement: Arc<dyn Placement>,
    /// The read cache of this process, if it has one.
    pub read_cache: Option<ExtentCache>,
    /// Disk space that all mounts of this process have reserved.
    pub reservations: Arc<DiskReservations>,
    /// This node.
    pub node: u64,
    /// The incarnation number of this node's data directory, which increases with every start.
    pub incarnation: u64,
    /// The timeout while another node has the volume: until it closes the session, or is fenced.
    pub patience: Duration,
    /// The time that writes are stamped with.
    pub clock: Arc<dyn Clock>,
    /// The mode of a shared mount, or `None` for the volume's option. An exclusive mount ignores it.
    pub consistency: Option<Consistency>,
}

impl SessionOptions {
    /// Gets the key of an encrypted volume. This must happen before the arena is created, because a successor engine
    /// resumes from the arena and needs the key.
    pub(crate) async fn unlock(&self, volume: &VolumeInfo, session: &Session) -> Result<(), StartError> {
        let unlocked = match &self.keys {
            _ if !volume.options.is_encrypted() => Ok(()),
            Some(keys) => keys.unlock(session, &volume.options).await,
            None => Err(UnlockError::NoMasterKey),
        };
        unlocked.map_err(|source| StartError::Locked { volume: self.volume.clone(), source })
    }

    pub(crate) fn rows(&self) -> WriteBackOptions {
        WriteBackOptions { budget: Arc::clone(&self.memory.rows) }
    }
}
