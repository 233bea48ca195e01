//! The limit on the bandwidth of uploads.
//!
//! Each piece of a body waits for its time, so the link sees an even flow instead of whole objects at full speed. Large uploads also
//! take turns: if too many shared a low limit, each connection would be silent for so long that the server closed it.

use std::num::NonZeroU64;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// One more large upload may run for each of these bytes per second.
const RATE_PER_UPLOAD: u64 = 4 << 20;
const UPLOADS_MAX: u64 = 64;

/// An object up to this size needs no turn.
const SMALL_MAX: usize = 64 << 10;

/// The unused time that is saved up. Timers are coarser than the time of one piece at a high limit.
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct Bandwidth {
    rate: NonZeroU64,
    /// When the bytes that were granted so far have used up their time.
    used_until: Mutex<Instant>,
    turns: Semaphore,
}

impl Bandwidth {
    pub(crate) fn new(rate: NonZeroU64) -> Bandwidth {
        let turns = rate.get().div_ceil(RATE_PER_UPLOAD).min(UPLOADS_MAX);
        Bandwidth { rate, used_until: Mutex::new(Instant::now()), turns: Semaphore::new(turns as usize) }
    }

    /// Waits until an upload of this size may begin.
    pub(crate) async fn turn(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        if len <= SMALL_MAX { None } else { self.turns.acquire().await.ok() }
    }

    /// Grants bytes, and returns when they may be sent.
    pub(crate) fn reserve(&self, len: usize) -> Instant {
        let (now, mut used_until) = (Instant::now(), self.used_until.lock());
        let start = now.checked_sub(BURST).unwrap_or(now).max(*used_until);
        *used_until = start + Duration::from_secs_f64(len as f64 / self.rate.get() as f64);
        start
    }
}
