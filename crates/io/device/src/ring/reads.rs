//! A second ring for small reads, which the event loop of their callers reaps.
//!
//! The kernel posts a completion from the thread that submitted it. If that thread also reaps it, a read wakes one thread.
//! Through the completion thread it wakes four, which takes as long as a fast disk.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use super::Core;
use crate::IoClass;
use crate::file_disk::Shared;
use crate::request::{Request, Waiter};

/// The longest read that goes to this ring, in bytes.
const SMALL: u64 = 32 << 10;

/// The ring of a disk's small reads. They complete only in [`ReadRing::reap`], which is due whenever the descriptor becomes
/// readable. Once this is dropped, the disk's own thread takes over.
pub struct ReadRing(Arc<Core>);

impl Request {
    /// Whether it belongs in a [`ReadRing`].
    pub(crate) fn is_small_read(&self) -> bool {
        matches!(self.waiter, Waiter::Read(_)) && self.class == IoClass::Read && self.len <= SMALL
    }
}

impl ReadRing {
    /// `None` if the disk has had one before.
    pub(crate) fn start(shared: &Arc<Shared>) -> std::io::Result<Option<ReadRing>> {
        let core = Core::new(Arc::clone(shared))?;
        Ok(shared.read_ring.set(Arc::downgrade(&core)).ok().map(|()| ReadRing(core)))
    }

    /// Completes the reads that have finished, without waiting. Returns `false` once the disk is closed.
    pub fn reap(&mut self) -> bool {
        self.0.take_completions()
    }
}

impl AsRawFd for ReadRing {
    fn as_raw_fd(&self) -> RawFd {
        self.0.ring.as_raw_fd()
    }
}

impl Drop for ReadRing {
    fn drop(&mut self) {
        self.0.close();
        if self.0.in_flight().count() > 0
            && let Err(error) = self.0.start_reaper()
        {
            self.0.give_up(self.0.in_flight(), &error);
        }
    }
}
