//! The open disks of this node, each with its fragment store.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clock::Clock;
use device::{FileDisk, IoError};
use extents::Group;
use namespace::GroupRow;
use serde::Serialize;
use store::{ClusterId, DiskId, FragmentStore, RecoveryReport, Store};

use crate::devices::overwritten_by;
use crate::driving::Driving;
use crate::hang::{Health, Watchdog, Watched};
use crate::opening::{OnHang, open_device};

/// How the disks of a node are opened.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The cluster that the disks must belong to. Other disks are rejected.
    pub cluster: ClusterId,
    /// Whether to open the disks read-only, for `fsck`.
    pub read_only: bool,
    /// How operations reach the kernel.
    pub device: device::OpenOptions,
}

/// Why a disk was not formatted. Its previous content may already be lost.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The file or block device cannot be used.
    #[error(transparent)]
    Device(#[from] OpenError),
    /// The store could not be formatted on the disk.
    #[error("{}: cannot format the disk", .path.display())]
    Format {
        /// The disk's path.
        path: PathBuf,
        /// The store's error.
        source: store::FormatError,
    },
}

/// Why the disks could not be opened. After this error, none of them is open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file or block device cannot be used.
    #[error(transparent)]
    Device(#[from] device::OpenError),
    /// The store on the disk could not be opened.
    #[error("{}: cannot open the disk", .path.display())]
    Store {
        /// The disk's path.
        path: PathBuf,
        /// The store's error.
        source: store::OpenError,
    },
    /// Other software has written to the disk, and using it would destroy that data.
    #[error(
        "{} was a disk of Holdfast, but now contains {what}; choose another disk. If that is damage, it may still have a last copy; see \
         docs/operate/devices.md#overwritten-disks",
        .path.display()
    )]
    Overwritten {
        /// The disk's path.
        path: PathBuf,
        /// What it contains.
        what: &'static str,
    },
    /// The disk has not answered for 30 seconds.
    #[error("{} hangs; find the cause in the kernel log", .0.display())]
    Hung(PathBuf),
    /// A thread for the disk could not be started.
    #[error("{}: cannot start the disk's I/O thread", .path.display())]
    Thread {
        /// The disk's path.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl OpenError {
    /// Returns whether the disk is broken or missing, so that copies on other disks may stand in for it. A
    /// disk that is in use, or has an unexpected identity, does not count as broken.
    pub fn is_broken(&self) -> bool {
        use store::OpenError::{Blank, Damaged, Io, NotHoldfast, Truncated};
        match self {
            OpenError::Device(error) => !matches!(error, device::OpenError::Held { .. }),
            OpenError::Overwritten { .. } | OpenError::Hung(_) => true,
            OpenError::Thread { .. } => false,
            OpenError::Store { source, .. } => {
                matches!(source, Damaged(_) | Io(_) | Truncated { .. } | NotHoldfast | Blank)
            }
        }
    }
}

/// Why a disk was not closed cleanly. Acknowledged data is durable regardless.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}: the disk was not closed cleanly", .path.display())]
pub struct CloseError {
    /// The path of the first disk that failed to close.
    pub path: PathBuf,
    /// The store's error.
    pub source: store::CloseError,
}

/// The open disks of this node. Dropping it stops them as a crash would, which loses no acknowledged data;
/// [`NodeAgent::close`] makes the next open faster. In both cases, a disk can be reopened only after every
/// store reference from [`NodeAgent::stores`] and [`NodeAgent::groups`] has been dropped.
#[derive(Debug, Default)]
pub struct NodeAgent {
    disks: Vec<Disk>,
    /// The watch on the default disk file, if that is the only disk.
    pub(crate) file_size: Option<crate::file_size::Watch>,
}

/// One open disk.
pub struct Disk {
    path: PathBuf,
    store: Store,
    report: RecoveryReport,
    driver: Driving,
    watchdog: Watchdog,
}

/// A disk as `status` shows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DiskStatus {
    /// The path of the file or block device.
    pub path: PathBuf,
    /// The disk's ID.
    pub disk: String,
    /// Capacity for fragments, in bytes.
    pub bytes: u64,
    /// Used bytes.
    pub used: u64,
    /// Free bytes.
    pub free: u64,
    /// Bytes of bad blocks, which are out of use: they did not return what was written.
    pub withheld: u64,
    /// How many fragments there are.
    pub fragments: u64,
    /// The number of index checkpoints since the disk was opened.
    pub checkpoints: u64,
    /// How often the disk was opened.
    pub incarnation: u64,
    /// Whether the disk is out of use, because it hangs, or because a write or flush failed and it must be
    /// reopened.
    pub failed: bool,
}

/// Formats the file or block device at `path`, destroying its content. The result is durable on return.
pub async fn format(
    path: &Path,
    options: &store::FormatOptions,
    device: device::OpenOptions,
) -> Result<(), FormatError> {
    let disk = open_device(path, device, OnHang::Fail).await?;
    let format = store::format(&disk, options).await;
    format.map_err(|source| FormatError::Format { path: path.to_path_buf(), source })
}

impl NodeAgent {
    /// Adds an open disk.
    pub(crate) fn push(&mut self, disk: Disk) {
        self.disks.push(disk);
    }

    /// Opens the disks at `paths`, runs crash recovery, and starts serving them. Call it within a tokio
    /// runtime. All previously acknowledged data is present.
    pub async fn open(
        paths: &[PathBuf],
        clock: &Arc<dyn Clock>,
        options: Options,
    ) -> Result<NodeAgent, OpenError> {
        let mut agent = NodeAgent::default();
        for path in paths {
            if let Err(error) = agent.open_one(path.clone(), clock, options, paths.len()).await {
                if let Err(also) = agent.close().await {
                    tracing::warn!(error = %also, "another disk was not closed cleanly");
                }
                return Err(error);
            }
        }
        Ok(agent)
    }

    /// Opens one more disk, like [`NodeAgent::open`]. If that fails, the other disks stay open.
    pub async fn add(
        &mut self,
        path: PathBuf,
        clock: &Arc<dyn Clock>,
        options: Options,
    ) -> Result<(), OpenError> {
        self.open_one(path, clock, options, self.disks.len() + 1).await
    }

    #[border::boxed]
    async fn open_one(
        &mut self,
        path: PathBuf,
        clock: &Arc<dyn Clock>,
        options: Options,
        disks: usize,
    ) -> Result<(), OpenError> {
        self.disks.push(Disk::open(path, clock, options, disks, 0, OnHang::Fail).await?);
        Ok(())
    }

    /// Closes the disks with these IDs, and keeps the others open.
    #[border::boxed]
    pub async fn close_some(&mut self, ids: &[DiskId]) -> Result<(), CloseError> {
        let (gone, kept) =
            std::mem::take(&mut self.disks).into_iter().partition(|disk| ids.contains(&disk.store.disk()));
        self.disks = kept;
        self.file_size.take_if(|_| self.disks.is_empty());
        NodeAgent { disks: gone, ..NodeAgent::default() }.close().await
    }

    /// The disks, in the order in which they were opened.
    pub fn disks(&self) -> &[Disk] {
        &self.disks
    }

    /// Returns each disk's ID and fragment store.
    pub fn stores(&self) -> Vec<(DiskId, Arc<dyn FragmentStore>)> {
        self.disks.iter().map(|disk| (disk.store.disk(), disk.watched(&disk.watchdog.health))).collect()
    }

    /// Builds the cluster's placement groups from `rows`, the result of `Query::Groups`, attaching this
    /// node's disks.
    pub fn groups(&self, rows: Vec<GroupRow>) -> Vec<Group> {
        extents::join(rows, &self.stores().into_iter().collect())
    }

    /// Closes the disks cleanly, with a checkpoint, so that the next open has nothing to replay. Waits for
    /// operations in flight.
    #[border::boxed]
    pub async fn close(self) -> Result<(), CloseError> {
        drop(self.file_size);
        let mut first = Ok(());
        for disk in self.disks {
            first = first.and(disk.close().await);
        }
        first
    }
}

impl Disk {
    /// `disks` is the expected number of disks, which share the memory for puts in flight. A disk file leaves
    /// `keep_free_percent` of its filesystem free.
    pub(crate) async fn open(
        path: PathBuf,
        clock: &Arc<dyn Clock>,
        options: Options,
        disks: usize,
        keep_free_percent: u8,
        on_hang: OnHang,
    ) -> Result<Disk, OpenError> {
        let device = Arc::new(open_device(&path, options.device, on_hang).await?);
        let defaults = store::OpenOptions::default();
        let store_options = store::OpenOptions {
            cluster: Some(options.cluster),
            read_only: options.read_only,
            in_flight_bytes: budget::sizing().plan.puts_of_disk(disks as u64),
            keep_free_percent,
            header_cache_bytes: budget::sizing().plan.scale(defaults.header_cache_bytes, 1 << 30),
            ..defaults
        };
        let no_thread = |source| OpenError::Thread { path: path.clone(), source };
        let watchdog = Watchdog::start(&device, path.clone()).map_err(no_thread)?;
        crate::small_reads::reap_on_runtime(&device);
        let open = async {
            if !options.read_only {
                check_not_overwritten(&device, &path).await?;
            }
            let opened = store::open(device, Arc::clone(clock), store_options).await;
            opened.map_err(|source| OpenError::Store { path: path.clone(), source })
        };
        let opened = match on_hang {
            OnHang::Fail => watchdog.health.unless_hung(open).await,
            OnHang::Wait => Some(open.await),
        };
        let (store, driver, report) = opened.ok_or_else(|| OpenError::Hung(path.clone()))??;
        let driver = Driving::start(driver).map_err(no_thread)?;
        Ok(Disk { path, store, report, driver, watchdog })
    }

    /// The store for callers on other nodes, which continue without a stalled disk after a few seconds.
    pub(crate) fn store_in_cluster(&self) -> Arc<dyn FragmentStore> {
        self.watched(&self.watchdog.health_in_cluster)
    }

    fn watched(&self, health: &Health) -> Arc<dyn FragmentStore> {
        Arc::new(Watched { store: Arc::new(self.store.clone()), health: health.clone() })
    }

    /// Returns the path of the file or block device.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk's fragment store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns whether the disk should be avoided, because a write or flush failed, or it is hung or was
    /// recently.
    pub fn has_failed(&self) -> bool {
        self.store.is_poisoned() || self.watchdog.health.has_hung()
    }

    /// The report of the recovery when it was opened.
    pub fn recovery(&self) -> &RecoveryReport {
        &self.report
    }

    /// Returns the disk's state for the `status` command.
    pub fn status(&self) -> DiskStatus {
        DiskStatus {
            path: self.path.clone(),
            disk: self.store.disk().to_string(),
            bytes: self.store.capacity(),
            used: self.store.used(),
            free: self.store.free(),
            withheld: self.store.withheld(),
            fragments: self.store.fragments(),
            checkpoints: self.store.checkpoints(),
            incarnation: self.store.incarnation(),
            failed: self.has_failed(),
        }
    }

    #[border::boxed]
    async fn close(self) -> Result<(), CloseError> {
        let Disk { path, store, mut driver, watchdog, .. } = self;
        let closing = async {
            let closed = store.close().await;
            match driver.ended().await {
                Some(ended) => closed.and(ended),
                None => {
                    tracing::error!(path = %path.display(), "the I/O thread of a disk panicked");
                    closed
                }
            }
        };
        let closed = watchdog.health.unless_hung(closing).await;
        closed.unwrap_or(Err(IoError::Gone.into())).map_err(|source| CloseError { path, source })
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Disk").field(&self.status()).finish()
    }
}

/// Must pass before anything is written to a disk that was formatted earlier.
pub(crate) async fn check_not_overwritten(disk: &FileDisk, path: &Path) -> Result<(), OpenError> {
    overwritten_by(disk)
        .await
        .map_or(Ok(()), |what| Err(OpenError::Overwritten { path: path.to_owned(), what }))
}
