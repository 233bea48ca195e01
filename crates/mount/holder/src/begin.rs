//! The start of a holder: its socket, and the descriptors that it has at first.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use fuse_mount::{Begun, MountError};
use rustix::event::Timespec;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::fd_store::{FdStore, Item, Name, StoredMount};

/// Connections at a time.
pub(crate) const PEERS_MAX: usize = 16;

/// How long a lock may be held by a holder that is dead: the kernel closes a dead process's sockets and files in no
/// order, so the hang-up may be seen before the lock is free.
const LOCK_PATIENCE: Duration = Duration::from_secs(1);
const LOCK_RETRY: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };

/// A mount that is to be made.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The mount point: a directory with nothing mounted on it, or a mount of ours whose process is gone.
    pub dir: PathBuf,
    /// The volume to be served there; the mount table shows `holdfast:` and it.
    pub volume: String,
    /// What is negotiated with the kernel.
    pub features: fuse_mount::Features,
}

/// How a holder begins.
#[derive(Debug)]
pub enum Start {
    /// With mounts that it makes. They are numbered from 1 on.
    Mount(Vec<Plan>),
    /// With what an engine gives it whose holder is dead, and which has this long to come.
    Adopt(Duration),
    /// With what was taken from a holder that is dead, or was [succeeded](crate::HolderClient::succeed). An engine that still
    /// serves it is waited for, and comes to the socket; once it is dead another one is started.
    Resume(FdStore),
}

/// What a holder does.
#[derive(Debug)]
pub struct Options {
    /// The engine's program. It finds the holder at its descriptor 0: [`HolderClient::inherited`](crate::HolderClient::inherited).
    pub program: PathBuf,
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Where standbys and engines without a holder connect. Beside it lies a file that ends in `.lock`, by which
    /// there is one holder at a time.
    pub socket: PathBuf,
    /// What it begins with.
    pub start: Start,
    /// Descriptors to keep that belong to no mount, the lock of a directory for example.
    pub items: Vec<(Name, OwnedFd)>,
    /// Called when an engine without a holder was adopted.
    pub adopted: fn(),
    /// Whether its mounts belong to another process (a driver): told to stop while there are any, it
    /// [hands](crate::Ended::HandedOver) them over.
    pub hands_over: bool,
    /// Whether it [ends](crate::Ended::Renews) once a newer engine serves, so that its caller becomes that program too.
    pub renews: bool,
    /// Set before a byte comes by `stop`: that one asks for an engine of the program that lies where the first one's did.
    pub upgrade: Arc<AtomicBool>,
}

/// Why nothing is held.
#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    /// A volume could not be mounted. Those before it are unmounted.
    #[error(transparent)]
    Mount(#[from] MountError),
    /// Another holder is at the same socket. Nothing was done: what is kept, it keeps, and a standby may connect to it.
    #[error("another holder is already listening on the socket")]
    AnotherHolds,
    /// No engine came to a holder that wanted to adopt one.
    #[error("no running engine connected to be adopted")]
    NoPeer,
    /// What it is to begin with contradicts itself.
    #[error("the holder's initial state is inconsistent: {0}")]
    Start(String),
    /// A system call failed.
    #[error("{call} failed in the holder")]
    System {
        /// What failed.
        call: &'static str,
        /// How.
        #[source]
        source: io::Error,
    },
}

pub(crate) fn system<E: Into<io::Error>>(call: &'static str) -> impl Fn(E) -> HoldError {
    move |error| HoldError::System { call, source: error.into() }
}

/// A socket, and the right to be its holder, which ends with the second one. Two at a time would start two engines.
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
    // Before a peer can connect, which takes the right to write to it: only this user and root have it.
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).map_err(system("chmod(2)"))?;
    rustix::net::listen(&listener, PEERS_MAX as i32).map_err(system("listen(2)"))?;
    Ok((listener, right))
}

/// The file stays: taken away it could be locked by one and made anew by another.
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

/// Mounts all, or nothing.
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
    let Begun { device, place, agreed } =
        fuse_mount::begin_as(&plan.dir, &format!("holdfast:{}", plan.volume), plan.features)?;
    let device = Item { mount: number, name: Name::device(), descriptor: Arc::new(device) };
    kept.add_mount(StoredMount { number, volume: plan.volume.clone(), place: place.clone(), agreed })
        .and_then(|()| kept.put(device))
        .map_err(|error| {
            place.give_up();
            HoldError::Start(error.to_string())
        })
}
