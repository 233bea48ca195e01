//! Limits of connections: calls in flight, memory for messages, and the keepalive timeout.

use std::time::Duration;

use crate::lanes::ExtraLanes;
use crate::share::Share;

/// Resource limits of a server or a link. A server at its limits stops reading until it has responded, so its peers
/// wait (backpressure).
#[derive(Clone, Debug)]
pub struct Limits {
    /// The most connections that a server has; each link needs one, and more while it makes large calls.
    pub connections: usize,
    /// The most calls in flight on one connection. Those that wait for something long count too.
    pub calls: usize,
    /// The most bytes of calls and answers that a server holds for one connection. A quarter of them is for small messages
    /// alone. An answer counts once there is room for it, unless its handler uses [`with_answer_room`](crate::with_answer_room).
    pub bytes: usize,
    /// The most bytes of calls and responses that a server holds for all connections together.
    pub bytes_of_all: usize,
    /// The keepalive timeout: a connection is closed after this much silence, or after 1.5 s if the peer is one of
    /// several candidate servers. Idle peers ping twice a second, or four times per timeout if that is more often.
    pub silence: Duration,
    /// The time that a server gives a peer to authenticate.
    pub handshake: Duration,
    /// A link closes its connection for large calls after one whole period of this length without any. With `None` it is
    /// always open, so that it outlasts a certificate that the peer no longer accepts.
    pub idle: Option<Duration>,
    /// The further connections that a link may open for large calls. They close after `idle` too, so they need it.
    pub extra_lanes: ExtraLanes,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 4096,
            calls: 256,
            bytes: 16 << 20,
            bytes_of_all: budget::sizing().plan.scale(256 << 20, 4 << 30) as usize,
            silence: Duration::from_secs(5),
            handshake: Duration::from_secs(5),
            idle: Some(Duration::from_secs(30)),
            extra_lanes: ExtraLanes::default(),
        }
    }
}

impl Limits {
    /// These limits for both ends of a link to an agent: a connection has room for the calls of eight [`Share`]s, and for more
    /// than the bytes of one, so that a slow disk does not hold up the calls behind its own.
    pub fn for_disks(self) -> Limits {
        Limits { calls: 8 * Share::CALLS, bytes: 2 * Share::BYTES, ..self }
    }

    /// The interval of this side's pings.
    pub(crate) fn ping_every(&self) -> Duration {
        (self.silence / 4).clamp(Duration::from_millis(1), Duration::from_millis(500))
    }
}
