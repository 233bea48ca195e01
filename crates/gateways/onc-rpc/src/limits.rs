//! Limits on connections, calls and memory.

pub(crate) mod pool;

use std::time::Duration;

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
    /// The unanswered calls that each connection may always have.
    pub calls_per_connection: usize,
    /// The further calls of all connections together; one connection may have a quarter. Calls beyond that stay in the socket.
    pub shared_calls: usize,
    /// The bytes for all large calls. Large replies get the same amount. At least twice [`RECORD_MAX`].
    pub memory: usize,
    /// How long one message may take to arrive or to be sent.
    pub transfer_timeout: Duration,
    /// While memory is short, a connection is closed after a whole period of this length in which its message has not advanced.
    pub stall_timeout: Duration,
    /// How long a connection may stay without a call.
    pub idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 2048,
            calls_per_connection: 32,
            shared_calls: 8192,
            memory: 128 << 20,
            transfer_timeout: Duration::from_secs(60),
            stall_timeout: Duration::from_secs(3),
            // Linux clients close their idle connections after five minutes.
            idle_timeout: Duration::from_secs(6 * 60),
        }
    }
}
