//! Notifications that invalidate the kernel's caches: after a failover, and when a lease is recalled.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use types::Ino;
use vfs::{Notice, Op, StaleKernelState};

use super::connection::Connection;
use crate::answer::NoReply;
use crate::server::internal;

/// `enum fuse_notify_code` of linux/fuse.h.
const INVAL_INODE: i32 = 2;
const INVAL_ENTRY: i32 = 3;
const STORE: i32 = 4;
const PRUNE: i32 = 9;

/// The maximum number of inodes in one `PRUNE` notification.
const PRUNED_MAX: usize = 4_096;

/// `FUSE_EXPIRE_ONLY`: the kernel looks the name up again, but keeps any mounts below it.
const EXPIRE_ONLY: u32 = 1;

/// Invalidates the kernel cache entries that may be stale after a failover. This waits for directory changes in
/// progress, so no request may wait for it.
///
/// `expires` says whether the kernel supports `FUSE_EXPIRE_ONLY`. Without it, invalidating a name would unmount
/// whatever is below it, so names are not invalidated. An entry whose caller was killed may then stay stale until its
/// cache timeout.
pub(super) fn invalidate_all(connection: &Connection, expires: bool) {
    let StaleKernelState { mut inodes, names } = connection.server.stale_kernel_state();
    let told = notify_apart(connection.device(), |device| {
        inodes.retain(|ino| !is_known(device, *ino));
        for (parent, name) in &names {
            if expires {
                expire(device, *parent, name);
            }
            forget_listing(device, *parent);
        }
        inodes
    });
    match told {
        // The kernel no longer has these inodes, so it sent their FORGET to the dead engine.
        Ok(forgotten) => forgotten.into_iter().for_each(|ino| {
            connection.server.run(internal(), Op::Forget { ino, count: u64::MAX }, NoReply);
        }),
        Err(error) => {
            tracing::warn!(%error, "cannot invalidate the kernel's name cache after a failover; names may be stale for up to an hour")
        }
    }
}

/// Sends cache notifications in order, and returns the inodes of [`Notice::Attributes`] that the kernel no longer has.
/// Blocks, possibly until requests of the mount are answered. [`Notice::Name`] needs
/// [`fuse_mount::NegotiatedInit::expires`].
///
/// # Errors
/// No thread could be started.
pub fn send_notices(device: BorrowedFd<'_>, notices: &[Notice]) -> io::Result<Vec<Ino>> {
    notify_apart(device, |device| {
        let mut unknown = Vec::new();
        for notice in notices {
            match notice {
                Notice::Attributes(ino) => unknown.extend((!is_known(device, *ino)).then_some(*ino)),
                Notice::Pages(ino, range) => drop_pages(device, *ino, range.start, range.end - range.start),
                Notice::Name(parent, name) => expire(device, *parent, name),
                Notice::Size(ino, size) => extend(device, *ino, *size),
            }
        }
        unknown
    })
}

/// Raises the kernel's cached size of a file.
///
/// No notification does only that. A store raises the size before it copies its data (`fuse_notify_store` in fs/fuse), so the last
/// byte is stored from an address that cannot be read: the copy fails, and no page changes.
fn extend(device: BorrowedFd<'_>, ino: Ino, size: u64) {
    let Some(last) = size.checked_sub(1) else { return };
    let body = [&ino.0.to_ne_bytes()[..], &last.to_ne_bytes(), &1_u32.to_ne_bytes(), &[0; 4]].concat();
    let mut message = [&header(STORE, body.len() + 1)[..], &body].concat();
    let parts = [
        libc::iovec { iov_base: message.as_mut_ptr().cast(), iov_len: message.len() },
        libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 1 },
    ];
    // SAFETY: the kernel only reads from the iovecs. The null pointer in the second one causes the intended `EFAULT`.
    #[allow(unsafe_code)]
    unsafe {
        libc::writev(device.as_raw_fd(), parts.as_ptr(), parts.len() as i32);
    }
}

/// Runs notifications that may wait for replies of this process, and waits for them.
fn notify_apart<T: Send>(
    device: BorrowedFd<'_>,
    notify: impl FnOnce(BorrowedFd<'_>) -> T + Send,
) -> io::Result<T> {
    let notifier = fuse_mount::notifier(device)?;
    fuse_mount::apart(Some(notifier.as_fd()), || notify(notifier.as_fd()))
}

fn expire(device: BorrowedFd<'_>, parent: Ino, name: &[u8]) {
    invalidate_entry(device, parent, name, EXPIRE_ONLY);
}

/// Drops the kernel's unused dentries of these inodes, see [`fuse_mount::NegotiatedInit::prunes`]. It would keep them, and the inodes with them,
/// until it needs memory. Takes no lock that a request may hold. Blocks.
///
/// # Errors
/// No thread could be started.
pub fn prune(device: BorrowedFd<'_>, inos: &[Ino]) -> io::Result<()> {
    notify_apart(device, |device| {
        for some in inos.chunks(PRUNED_MAX) {
            let mut body = [(some.len() as u64).to_ne_bytes(), [0; 8]].concat();
            body.extend(some.iter().flat_map(|ino| ino.0.to_ne_bytes()));
            // An error means that the mount has ended.
            let _ = notify(device, PRUNE, &body);
        }
    })
}

/// As [`prune`], for older kernels: drops the dentries with these names, used or not. Waits for requests that have their directories
/// locked, so no request may wait for this.
///
/// # Errors
/// No thread could be started.
pub fn drop_names(device: BorrowedFd<'_>, names: &[(Ino, Vec<u8>)]) -> io::Result<()> {
    notify_apart(device, |device| {
        names.iter().for_each(|(dir, name)| invalidate_entry(device, *dir, name, 0));
    })
}

fn invalidate_entry(device: BorrowedFd<'_>, parent: Ino, name: &[u8], flags: u32) {
    let mut body = [parent.0.to_ne_bytes(), [0; 8]].concat();
    body[8..12].copy_from_slice(&(name.len() as u32).to_ne_bytes());
    body[12..16].copy_from_slice(&flags.to_ne_bytes());
    body.extend_from_slice(name);
    body.push(0);
    // An error means that the kernel has not cached the name.
    let _ = notify(device, INVAL_ENTRY, &body);
}

/// Drops the kernel's cached listing of a directory.
fn forget_listing(device: BorrowedFd<'_>, dir: Ino) {
    let whole_length = [0; 16];
    // An error means that the kernel has not cached the directory.
    let _ = notify(device, INVAL_INODE, &[&dir.0.to_ne_bytes()[..], &whole_length].concat());
}

/// Drops the kernel's cached pages of a file range, after waiting for reads that are filling them. This can block, so
/// call it on a thread from [`fuse_mount::apart`].
pub(crate) fn drop_pages(device: BorrowedFd<'_>, ino: Ino, offset: u64, len: u64) {
    let body = [ino.0.to_ne_bytes(), offset.to_ne_bytes(), len.to_ne_bytes()].concat();
    // An error means that the kernel has not cached the inode.
    let _ = notify(device, INVAL_INODE, &body);
}

/// Invalidates the kernel's cached attributes of an inode. Does not block as long as the kernel holds the inode.
pub(crate) fn forget_attributes(device: BorrowedFd<'_>, ino: Ino) {
    is_known(device, ino);
}

/// Returns the inodes in `inos` that the kernel still references. Blocks.
///
/// # Errors
/// No thread could be started.
pub fn still_known(device: BorrowedFd<'_>, inos: Vec<Ino>) -> io::Result<Vec<Ino>> {
    notify_apart(device, |device| inos.into_iter().filter(|ino| is_known(device, *ino)).collect())
}

/// Whether the kernel has cached an inode. As a side effect, this invalidates the inode's cached attributes.
fn is_known(device: BorrowedFd<'_>, ino: Ino) -> bool {
    // A negative offset invalidates only the attributes, and drops no pages.
    let body = [ino.0.to_ne_bytes(), (-1_i64).to_ne_bytes(), 0_i64.to_ne_bytes()].concat();
    !matches!(notify(device, INVAL_INODE, &body), Err(error) if error.raw_os_error() == Some(libc::ENOENT))
}

fn notify(device: BorrowedFd<'_>, code: i32, body: &[u8]) -> io::Result<()> {
    Ok(rustix::io::writev(device, &[IoSlice::new(&header(code, body.len())), IoSlice::new(body)])
        .map(drop)?)
}

/// Encodes the `fuse_out_header` of a notification whose body has `len` bytes.
fn header(code: i32, len: usize) -> [u8; 16] {
    let mut header = [0; 16];
    header[..4].copy_from_slice(&(16 + len as u32).to_ne_bytes());
    header[4..8].copy_from_slice(&code.to_ne_bytes());
    header
}
