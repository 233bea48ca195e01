//! A mount whose device the holder keeps open, and which a new engine resumes after the previous one died.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use fuse_mount::{ConnectionState, MountPoint, NegotiatedInit, SyncMethod};

/// A mount whose device another process keeps open.
#[derive(Debug)]
pub struct HeldMount {
    /// A duplicate of the FUSE device, or of one of its clones.
    pub device: OwnedFd,
    /// The mount point.
    pub place: MountPoint,
    /// The parameters that were negotiated with the kernel in FUSE_INIT.
    pub agreed: NegotiatedInit,
    /// Whether an earlier engine may have served the mount, and so may have left requests unanswered.
    pub was_served: bool,
    /// Shared memory from [`request_memory`] into which requests are read, so that they outlive this process. The
    /// holder keeps it with the device. It is needed only if the kernel cannot resend requests safely.
    pub requests: Option<OwnedFd>,
    /// How sync(2) waits for the mount.
    pub sync: SyncPath,
}

/// A [`SyncMethod`], with the descriptors that it needs.
#[derive(Debug, Default)]
pub enum SyncPath {
    /// See [`SyncMethod::Request`].
    #[default]
    Request,
    /// See [`SyncMethod::Device`].
    Device {
        /// A duplicate of the FUSE device of the sync file.
        device: OwnedFd,
        /// As [`HeldMount::requests`], for that device.
        requests: OwnedFd,
    },
    /// See [`SyncMethod::AtClose`].
    AtClose,
}

impl From<fuse_mount::NewMount> for HeldMount {
    /// Wraps a new mount that relies on the kernel to resend requests, and to pass on sync(2).
    fn from(begun: fuse_mount::NewMount) -> HeldMount {
        let fuse_mount::NewMount { device, place, agreed } = begun;
        HeldMount { device, place, agreed, was_served: false, requests: None, sync: SyncPath::Request }
    }
}

/// Creates an empty memory file for [`HeldMount::requests`].
pub fn request_memory() -> io::Result<OwnedFd> {
    Ok(rustix::fs::memfd_create("holdfast-requests", rustix::fs::MemfdFlags::CLOEXEC)?)
}

impl HeldMount {
    pub(crate) fn sync_method(&self) -> SyncMethod {
        match self.sync {
            SyncPath::Request => SyncMethod::Request,
            SyncPath::Device { .. } => SyncMethod::Device,
            SyncPath::AtClose => SyncMethod::AtClose,
        }
    }

    /// Fails if resuming would leave callers blocked forever, because the kernel cannot resend their requests.
    pub(crate) fn check(&self) -> Result<(), ResumeError> {
        match (self.agreed.resends(), self.was_served) {
            (true, _) => Ok(()),
            (false, true) => Err(ResumeError::NoResend),
            (false, false) => {
                tracing::warn!(
                    "{}; if this mount's engine dies, applications will hang until it is unmounted",
                    ResumeError::NoResend
                );
                Ok(())
            }
        }
    }

    /// Asks the kernel to resend the requests that an earlier engine left unanswered. Call this before reading any
    /// request.
    pub(crate) fn ask_for_resend(&self) -> Result<(), ResumeError> {
        if !self.was_served {
            return Ok(());
        }
        match fuse_mount::ask_for_resend(self.device.as_fd()) {
            // Newer kernels refuse the resend if the mount is gone. The first read then reports the unmount.
            Err(_) if self.is_gone() => Ok(()),
            asked => asked
                .map_err(|error| ResumeError::System { call: "FUSE_NOTIFY_RESEND", source: error.into() }),
        }
    }

    /// Whether the FUSE connection has ended.
    fn is_gone(&self) -> bool {
        matches!(ConnectionState::of(self.device.as_fd()), Ok(ConnectionState::Ended))
    }
}

/// The reason why a held mount cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ResumeError {
    /// The kernel cannot resend requests, so those that a dead engine had read would never be answered.
    #[error("the kernel cannot resend FUSE requests after an engine failure (this needs Linux 6.9 or later)")]
    NoResend,
    /// The requests that the previous engine saved cannot be read.
    #[error("cannot open the requests saved by the previous engine")]
    Requests(#[source] io::Error),
    /// The table of open files cannot be read or created.
    #[error("cannot open the table of open files")]
    OpenFiles(#[source] io::Error),
    /// The loop device or the file behind it cannot be used.
    #[error("cannot use the loop device of the mount")]
    SyncFile(#[source] io::Error),
    /// A newer release created the mount, with FUSE features that this release does not support.
    #[error(
        "the mount uses FUSE features that this release does not support; use the release that mounted it, or a newer one"
    )]
    Disagrees,
    /// A system call on the device failed.
    #[error("{call} failed on the FUSE device")]
    System {
        /// The name of the call that failed.
        call: &'static str,
        /// The error that it returned.
        #[source]
        source: io::Error,
    },
}
