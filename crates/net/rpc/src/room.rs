//! The memory limit of messages: a semaphore of bytes, where calls wait while it is used up.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::message::SMALL_MAX;

/// A number of bytes that messages share. A quarter is for small ones alone, so that they never wait for large ones.
pub(crate) struct Room {
    small: Part,
    large: Part,
}

struct Part {
    bytes: usize,
    free: Arc<Semaphore>,
}

/// A message's part of a room, given back when dropped.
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

    /// Waits until there is room for a message, in turn. One that is larger than the room gets all of it.
    pub(crate) async fn take(&self, bytes: usize) -> Held {
        let part = if bytes <= SMALL_MAX { &self.small } else { &self.large };
        let permits = u32::try_from(bytes.min(part.bytes)).unwrap_or(u32::MAX);
        let permit = part.free.clone().acquire_many_owned(permits).await;
        Held { _permit: permit.expect("a room is never closed") }
    }
}
