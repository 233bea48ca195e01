//! A mount whose device another process holds, served after the death of its last engine.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use fuse_mount::{MountPoint, NegotiatedInit};
use rustix::event::{PollFd, PollFlags, Timespec};

/// A mount whose device another process keeps open.
#[derive(Debug)]
pub struct HeldMount {
    /// A copy of the device, or of one of its clones.
    pub device: OwnedFd,
    /// Where the mount is.
    pub place: MountPoint,
    /// What its kernel was answered.
    pub agreed: NegotiatedInit,
    /// It may have been served before, and have requests that were read and not answered.
    pub was_served: bool,
    /// Where requests are read to, so that they outlive this process: [`request_memory`], which the holder keeps
    /// beside the device.
    /// For kernels that do not give them [again](Agreed::resends).
    pub requests: Option<OwnedFd>,
}

impl From<fuse_mount::NewMount> for HeldMount {
    /// A new mount, over a kernel that gives requests again.
    fn from(begun: fuse_mount::NewMount) -> HeldMount {
        let fuse_mount::NewMount { device, place, agreed } = begun;
        HeldMount { device, place, agreed, was_served: false, requests: None }
    }
}

/// Empty memory for [`HeldMount::requests`].
pub fn request_memory() -> io::Result<OwnedFd> {
    Ok(rustix::fs::memfd_create("holdfast-requests", rustix::fs::MemfdFlags::CLOEXEC)?)
}

impl HeldMount {
    /// Whether no caller is left waiting for ever.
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

    /// Has what an earlier server left unanswered come again. To be called before anything is read.
    pub(crate) fn ask_for_resend(&self) -> Result<(), ResumeError> {
        if !self.was_served {
            return Ok(());
        }
        match fuse_mount::ask_for_resend(self.device.as_fd()) {
            // Newer kernels refuse it of a mount that is gone. The first read tells that.
            Err(_) if self.is_gone() => Ok(()),
            asked => asked
                .map_err(|error| ResumeError::System { call: "FUSE_NOTIFY_RESEND", source: error.into() }),
        }
    }

    /// Whether the mount was taken away.
    fn is_gone(&self) -> bool {
        let mut watched = [PollFd::new(&self.device, PollFlags::IN)];
        let polled = rustix::event::poll(&mut watched, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        polled.is_ok() && watched[0].revents().contains(PollFlags::ERR)
    }
}

/// Why a kept mount cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ResumeError {
    /// What a dead process had read would never be answered.
    #[error("the kernel cannot resend FUSE requests after an engine failure (this needs Linux 6.9 or later)")]
    NoResend,
    /// What is kept of requests cannot be read.
    #[error("cannot open the requests saved by the previous engine")]
    Requests(#[source] io::Error),
    /// The mount was begun by a newer program.
    #[error(
        "the mount uses FUSE features that this release does not support; use the release that mounted it, or a newer one"
    )]
    Disagrees,
    /// A system call on the device failed.
    #[error("{call} failed on the FUSE device")]
    System {
        /// What failed.
        call: &'static str,
        /// How.
        #[source]
        source: io::Error,
    },
}
