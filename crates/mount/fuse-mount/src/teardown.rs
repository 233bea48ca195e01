//! Keeps the end of a `fuseblk` mount from blocking forever.
//!
//! Whoever drops the last reference to such a mount waits for the reply to FUSE_DESTROY, and no signal ends that wait. Only an
//! abort of the connection does, which the kernel makes when the last descriptor of the device is closed.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, IntoRawFd};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;

use crate::place::MountPoint;

const NAMESPACE: &str = "/proc/thread-self/ns/mnt";

/// FUSE_NOTIFY_INVAL_INODE of linux/fuse.h.
const INVALIDATE_INODE: i32 = 2;

/// Makes this process release its mount namespace only after its descriptors when it dies. Every process that has the device of
/// a mount calls this first. Otherwise the last process of a container would end the mount while it still has the device.
///
/// The namespace waits in the queue of a socket. So it also outlasts the devices that wait in other sockets of the process.
pub fn outlast_namespace() {
    static KEPT: OnceLock<io::Result<UnixStream>> = OnceLock::new();
    KEPT.get_or_init(|| {
        let kept = UnixStream::pair().and_then(|(kept, sender)| {
            crate::passing::send(sender.as_fd(), File::open(NAMESPACE)?.as_fd())?;
            Ok(kept)
        });
        kept.inspect_err(|error| tracing::warn!(%error, "cannot open the mount namespace of this process"))
    });
}

/// As [`outlast_namespace`], for a thread with a private descriptor table, which is closed when the thread ends.
pub(crate) fn outlast_namespace_on_thread() {
    let _ = File::open(NAMESPACE).map(IntoRawFd::into_raw_fd);
}

/// The state of a connection, as its device shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionState {
    /// No request waits to be read.
    Idle,
    /// A request waits to be read.
    HasRequests,
    /// It was unmounted or aborted.
    Ended,
}

impl ConnectionState {
    /// Never blocks.
    pub fn of(device: BorrowedFd<'_>) -> io::Result<ConnectionState> {
        let mut watched = [PollFd::new(&device, PollFlags::IN)];
        rustix::io::retry_on_intr(|| {
            rustix::event::poll(&mut watched, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))
        })?;
        Ok(match watched[0].revents() {
            events if events.contains(PollFlags::ERR) => ConnectionState::Ended,
            events if events.contains(PollFlags::IN) => ConnectionState::HasRequests,
            _ => ConnectionState::Idle,
        })
    }
}

/// Whether the last reference to a mount has gone, so that its connection only waits for the reply to FUSE_DESTROY. The kernel
/// then no longer finds the root directory. May block behind other [notifications](crate::notifier).
pub fn is_unreferenced(notifier: BorrowedFd<'_>) -> bool {
    // After the header: the root's node ID, and an offset that spares the cached pages.
    let longs = [0_i64, 1, -1, 0].map(i64::to_ne_bytes).concat();
    let notification = [&40_u32.to_ne_bytes()[..], &INVALIDATE_INODE.to_ne_bytes(), &longs].concat();
    rustix::io::write(notifier, &notification) == Err(Errno::NOENT)
}

/// Aborts the connection of a mount and that of its sync file, unless they have ended. The mount need not be in any mount table.
pub fn abort_connections(
    place: &MountPoint,
    device: BorrowedFd<'_>,
    sync_device: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let is_open = |device| ConnectionState::of(device).map(|state| state != ConnectionState::Ended);
    if is_open(device)? {
        crate::control::abort(device, place.dev)?;
    }
    match sync_device {
        Some(device) if is_open(device)? => {
            crate::control::abort(device, crate::sync_file::connection_of(place.dev)?)
        }
        _ => Ok(()),
    }
}
