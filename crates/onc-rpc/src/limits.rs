//! Limits on connections, calls and memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most file data in one message, in bytes. Linux uses no more than this.
pub const PAYLOAD_MAX: usize = 1 << 20;

/// The largest message in bytes. A client that announces a larger one is disconnected.
pub const RECORD_MAX: usize = PAYLOAD_MAX + (16 << 10);

/// Messages of up to this many bytes never wait for memory, so clients that stall large transfers cannot block them.
/// The limits on connections and calls bound their total.
pub const SMALL: usize = 1 << 10;

/// What a server spends on its clients.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most connections. Further ones are closed.
    pub connections: usize,
    /// The most unanswered calls of one connection. Further ones stay in the socket.
    pub calls_per_connection: usize,
    /// The bytes for all large calls. Large replies get the same amount. At least [`RECORD_MAX`].
    pub memory: usize,
    /// How long one message may take to arrive or to be sent.
    pub transfer_timeout: Duration,
    /// How long a connection may stay without a call.
    pub idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 2048,
            calls_per_connection: 32,
            memory: 128 << 20,
            transfer_timeout: Duration::from_secs(60),
            // Linux clients close their idle connections after five minutes.
            idle_timeout: Duration::from_secs(6 * 60),
        }
    }
}

/// Memory that is reserved until this value is dropped.
pub(crate) type Reservation = Option<OwnedSemaphorePermit>;

/// The memory for the messages of one direction.
pub(crate) struct Budget(Arc<Semaphore>);

impl Budget {
    pub fn new(bytes: usize) -> Budget {
        Budget(Arc::new(Semaphore::new(bytes.max(RECORD_MAX))))
    }

    /// Waits for the memory of one message.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        if bytes <= SMALL {
            return None;
        }
        self.0.clone().acquire_many_owned(bytes.min(RECORD_MAX) as u32).await.ok()
    }
}
