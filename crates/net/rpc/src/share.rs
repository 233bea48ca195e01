//! The part of a link that one disk, or another resource that can be slow, may use.

use budget::{FairSemaphore, Permit};
use types::VolumeId;

use crate::message::SMALL_MAX;

/// Limits the calls in flight to one resource of a peer, so that a slow resource leaves room for the others. A call counts
/// until the peer answers it or its connection ends, even if its caller has gone: the peer is still working on it.
///
/// Volumes take turns, and while several are active, each may hold four fifths of the calls and of the bytes.
pub struct Share {
    calls: FairSemaphore,
    bytes: FairSemaphore,
}

/// A call's part of a [`Share`], returned when it is dropped.
pub(crate) struct Admitted {
    _call: Permit,
    _bytes: Option<Permit>,
}

impl Share {
    /// The most calls in flight.
    pub const CALLS: usize = 128;

    /// The most bytes of large calls and of their expected answers. Small calls do not count, so that a random read does not
    /// wait behind read-ahead.
    pub const BYTES: usize = 32 << 20;

    /// Waits in turn until a call that moves `bytes` fits.
    pub(crate) async fn admit(&self, volume: VolumeId, bytes: usize) -> Admitted {
        const OPEN: &str = "a share is never closed";
        let bytes = match bytes > SMALL_MAX {
            true => Some(self.bytes.acquire(volume, bytes as u64).await.expect(OPEN)),
            false => None,
        };
        Admitted { _call: self.calls.acquire(volume, 1).await.expect(OPEN), _bytes: bytes }
    }

    /// Admits a small call, unless it would have to wait.
    pub(crate) fn try_admit_small(&self, volume: VolumeId) -> Option<Admitted> {
        Some(Admitted { _call: self.calls.try_acquire(volume, 1)?, _bytes: None })
    }
}

impl Default for Share {
    fn default() -> Share {
        Share { calls: fair_limit(Share::CALLS), bytes: fair_limit(Share::BYTES) }
    }
}

/// A limit of a link on which volumes take turns.
pub(crate) fn fair_limit(capacity: usize) -> FairSemaphore {
    FairSemaphore::new(capacity as u64, clock::stopwatch())
}
