//! The part of a link that one disk, or another resource that can be slow, may use.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::message::SMALL_MAX;

/// Limits the calls in flight to one resource of a peer, so that a slow resource leaves room for the others. A call counts
/// until the peer answers it or its connection ends, even if its caller has gone: the peer is still working on it.
pub struct Share {
    calls: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

/// A call's part of a [`Share`], returned when it is dropped.
pub(crate) struct Admitted {
    _call: OwnedSemaphorePermit,
    _bytes: Option<OwnedSemaphorePermit>,
}

impl Share {
    /// The most calls in flight.
    pub const CALLS: usize = 128;

    /// The most bytes of large calls and of their expected answers. Small calls do not count, so that a random read does not
    /// wait behind read-ahead.
    pub const BYTES: usize = 32 << 20;

    /// Waits in turn until a call that moves `bytes` fits.
    pub(crate) async fn admit(&self, bytes: usize) -> Admitted {
        const OPEN: &str = "a share is never closed";
        let bytes = match bytes > SMALL_MAX {
            true => {
                let permits = bytes.min(Share::BYTES) as u32;
                Some(Arc::clone(&self.bytes).acquire_many_owned(permits).await.expect(OPEN))
            }
            false => None,
        };
        Admitted { _call: Arc::clone(&self.calls).acquire_owned().await.expect(OPEN), _bytes: bytes }
    }

    /// Admits a small call, unless it would have to wait.
    pub(crate) fn try_admit_small(&self) -> Option<Admitted> {
        Some(Admitted { _call: Arc::clone(&self.calls).try_acquire_owned().ok()?, _bytes: None })
    }
}

impl Default for Share {
    fn default() -> Share {
        Share { calls: Arc::new(Semaphore::new(Share::CALLS)), bytes: Arc::new(Semaphore::new(Share::BYTES)) }
    }
}
