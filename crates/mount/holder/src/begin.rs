//! Holder startup: its options, its listening socket and its initial mounts.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use fuse_mount::{MountError, NewMount};
use rustix::event::Timespec;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::fd_store::{FdStore, Item, Name, StoredMount};

/// The maximum number of simultaneous connections.
pub(crate) const PEERS_MAX: usize = 16;

/// How long to wait for the lock of a holder that has just died. The kernel closes a dead process's descriptors in no
/// particular order, so its socket may hang up before its lock is released.
const LOCK_PATIENCE: Duration = Duration::from_secs(1);
const LOCK_RETRY: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };

/// A mount that the holder creates at startup.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The mount point: a directory that has no mount, or only a stale Holdfast mount.
    pub dir: PathBuf,
    /// The name of the volume. The mount table shows the source as `holdfast:VOLUME`.
    pub volume: String,
    /// The features to negotiate with the kernel.
    pub features: fuse_mount::Features,
    /// Whether the directory is [protected](fuse_mount::protected) against writes while the volume is not mounted.
    pub is_protected: bool,
    /// The best method for sync(2) that the mount may use.
    pub sync: fuse_mount::SyncMethod,
}

/// Where a holder gets its initial mounts and descriptors.
#[derive(Debug)]
pub enum Start {
    /// Create these mounts, numbered from 1.
    Mount(Vec<Plan>),
    /// Wait this long for a running engine whose holder has died, and take over the descriptors that it sends.
    Adopt(Duration),
    /// Continue with the descriptors of a holder that has died or was [succeeded](crate::HolderClient::succeed). If
    /// their engine is still running, it reconnects to the socket, and a new engine is started only after it dies.
    Resume(FdStore),
}

/// The configuration of a holder.
#[derive(Debug)]
pub struct Options {
    /// The engine's executable. The engine inherits its connection to the holder as descriptor 0; see
    /// [`HolderClient::inherited`](crate::HolderClient::inherited).
    pub program: PathBuf,
    /// The engine's command-line arguments.
    pub arguments: Vec<OsString>,
    /// The path of the socket for standbys and for engines that have lost their holder. A `.lock` file next to it
    /// ensures that only one holder runs at a time.
    pub socket: PathBuf,
    /// The source of the initial mounts and descriptors.
    pub start: Start,
    /// Descriptors to keep open that belong to no mount, such as a directory lock.
    pub items: Vec<(Name, OwnedFd)>,
    /// Called after the holder has adopted an engine that had lost its holder.
    pub adopted: fn(),
    /// Whether the mounts belong to another process, such as the CSI driver. If so, a holder that is asked to stop
    /// [hands](crate::Ended::HandedOver) its mounts to a standby.
    pub hands_over: bool,
    /// Whether the holder [returns](crate::Ended::Renews) after an engine upgrade, so that the caller can exec the
    /// new binary too.
    pub renews: bool,
    /// If this flag is set, the next byte on the `stop` descriptor requests an engine upgrade instead of a shutdown.
    /// The new engine runs the binary that is now at the engine's path.
    pub upgrade: Arc<AtomicBool>,
}

/// The reason why a holder could not start or continue.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// A volume could not be mounted. The volumes mounted before it have been unmounted.
    #[error(transparent)]
    Mount(#[from] MountError),
    /// Another holder owns the socket. Nothing was changed, and the caller may connect to that holder as a standby.
    #[error("another holder is already listening on the socket")]
    AnotherHolds,
    /// The holder waited to adopt an engine, but none connected in time.
    #[error("no running engine connected to be adopted")]
    NoPeer,
    /// The initial mounts and descriptors are inconsistent.
    #[error("the holder's initial state is inconsistent: {0}")]
    Start(String),
    /// A system call failed.
    #[error("{call} failed in the holder")]
    System {
        /// The name of the system call.
        call: &'static str,
        /// The error that it returned.
        #[source]
        source: io::Error,
    },
}

pub(crate) fn system<E: Into<io::Error>>(call: &'static str) -> impl Fn(E) -> HoldError {
    move |error| HoldError::System { call, source: error.into() }
}

/// Takes the holder lock and listens on `path`. Returns the listener and the lock file, whose closing releases the
/// lock. The lock prevents two holders, which would start two engines.
pub(crate) fn listen(path: &Path) -> Result<(OwnedFd, OwnedFd), HoldError> {
    let right = lock(path)?;
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(system("unlink(2)")(error)),
        _ => {}
    }
    let address = SocketAddrUnix::new(path).map_err(system("bind(2)"))?;
    let kind = SocketType::SEQPACKET;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let listener = rustix::net::socket_with(AddressFamily::UNIX, kind, flags, None);
    let listener = listener.map_err(system("socket(2)"))?;
    rustix::net::bind(&listener, &address).map_err(system("bind(2)"))?;
    // Restrict the socket before listening. Connecting needs write permission, so only this user and root can
    // connect.
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).map_err(system("chmod(2)"))?;
    rustix::net::listen(&listener, PEERS_MAX as i32).map_err(system("listen(2)"))?;
    Ok((listener, right))
}

/// Locks the `.lock` file next to `socket`. The file is never deleted, because one process could then lock the
/// deleted file while another locks a new one.
fn lock(socket: &Path) -> Result<OwnedFd, HoldError> {
    use rustix::fs::{FlockOperation, Mode, OFlags, flock, open};
    let mut path = socket.as_os_str().to_os_string();
    path.push(".lock");
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
    let file = open(&path, flags, Mode::RUSR | Mode::WUSR).map_err(system("open(2)"))?;
    let end = Instant::now() + LOCK_PATIENCE;
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(Errno::WOULDBLOCK) if Instant::now() < end => {}
            Err(Errno::WOULDBLOCK) => return Err(HoldError::AnotherHolds),
            Err(error) => return Err(system("flock(2)")(error)),
        }
        match rustix::event::poll(&mut [], Some(&LOCK_RETRY)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(system("poll(2)")(error)),
        }
    }
}

/// Creates all mounts. If one fails, the others are unmounted again.
pub(crate) fn mount(plans: &[Plan], kept: &mut FdStore) -> Result<(), HoldError> {
    let done = plans.iter().zip(1..).try_for_each(|(plan, number)| mount_one(plan, number, kept));
    if done.is_err() {
        for mount in kept.mounts() {
            mount.place.give_up();
        }
    }
    done
}

fn mount_one(plan: &Plan, number: u32, kept: &mut FdStore) -> Result<(), HoldError> {
    let source = format!("holdfast:{}", plan.volume);
    let begin = || fuse_mount::begin_with_sync(&plan.dir, &source, plan.features, plan.sync);
    let (NewMount { device, place, agreed }, sync_device) =
        if plan.is_protected { fuse_mount::protected(&plan.dir, begin) } else { begin() }?;
    let item = |name, descriptor| Item { mount: number, name, descriptor: Arc::new(descriptor) };
    kept.add_mount(StoredMount { number, volume: plan.volume.clone(), place: place.clone(), agreed })
        .and_then(|()| kept.put(item(Name::device(), device)))
        .and_then(|()| sync_device.map_or(Ok(()), |device| kept.put(item(Name::sync_device(), device))))
        .map_err(|error| {
            place.give_up();
            HoldError::Start(error.to_string())
        })
}
