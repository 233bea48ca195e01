//! The memory limit of messages: a semaphore of bytes, where calls wait while it is used up.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::message::SMALL_MAX;

/// A memory budget for messages. A quarter is reserved for small messages, so that they never wait for large ones.
pub(crate) struct Room {
    small: Part,
    large: Part,
}

struct Part {
    bytes: usize,
    free: Arc<Semaphore>,
}

/// A message's memory reservation, released on drop.
pub(crate) struct Held {
    _permit: OwnedSemaphorePermit,
}

impl Room {
    pub(crate) fn new(bytes: usize) -> Room {
        let part = |bytes: usize| {
            let bytes = bytes.clamp(1, Semaphore::MAX_PERMITS);
            Part { bytes, free: Arc::new(Semaphore::new(bytes)) }
        };
        Room { small: part(bytes / 4), large: part(bytes - bytes / 4) }
    }

    /// Reserves memory for a message, waiting in FIFO order. A message larger than the budget reserves all of it.
    pub(crate) async fn take(&self, bytes: usize) -> Held {
        let part = if bytes <= SMALL_MAX { &self.small } else { &self.large };
        let permits = u32::try_from(bytes.min(part.bytes)).unwrap_or(u32::MAX);
        let permit = part.free.clone().acquire_many_owned(permits).await;
        Held { _permit: permit.expect("a room is never closed") }
    }
}
