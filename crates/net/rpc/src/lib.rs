//! RPC between the processes of a cluster, over TCP or RDMA with mutual TLS.
//!
//! A client keeps a [`Link`] to a peer and [`call`](Link::call)s it; the peer [`serve`]s. A request and its response are
//! each a [`Message`]. Many calls can be in flight, and they complete in any order. docs/FORMATS/rpc.md describes the format.
//!
//! A link has two connections, one for small calls and one for large calls, so that a small call never queues behind large
//! calls that are waiting for server memory. The second is open only while it is in use, and under a backlog more are
//! opened beside it. On each connection, small responses are sent first.
//!
//! Each connection uses TCP, and adds an RDMA connection if both ends can. The TCP connection stays open, and takes the
//! calls back when RDMA fails.
//!
//! | module | has |
//! |---|---|
//! | `link`, `lane` | the client: a link to a peer; its connections, which reconnect with backoff |
//! | `lanes`, `share` | the choice of a connection, and extra ones under load; the part of a link that one disk may use |
//! | `patience` | the timeouts of calls |
//! | `peer` | the peer of a link: its timeouts, and the handshake with it |
//! | `upgrade` | RDMA beside a TCP connection: the offer, the fallback and the retries |
//! | `fabric` | the source of RDMA connections, which tests replace; the process's setting |
//! | `transports` | which transport each link uses and why; counters |
//! | `seek` | leader discovery |
//! | `calls`, `message` | calls in flight, and retries after a lost connection; messages, errors, retry policies |
//! | `server`, `connection` | the server: admission by certificate (mutual TLS); a connection of a peer |
//! | `listen` | listening sockets for IPv4, IPv6 and both |
//! | `limits`, `room` | limits of connections and calls; backpressure while the memory for messages is used up |
//! | `answer_room` | memory that is reserved for an answer before it is produced |
//! | `call_log` | the log lines of calls, with their request IDs |
//! | `liveness` | keepalive |
//! | `rejected` | why a connection or a call was refused |
//! | `frame`, `wire`, `socket` | frame encoding; reading frames with deadlines, and writing them in batches; the read buffer under TLS |

mod answer_room;
mod call_log;
mod calls;
mod connection;
mod fabric;
mod frame;
mod lane;
mod lanes;
mod limits;
mod link;
mod listen;
mod liveness;
mod message;
mod patience;
mod peer;
mod rejected;
mod room;
mod seek;
mod server;
mod share;
mod socket;
mod transports;
mod upgrade;
mod wire;

pub use answer_room::with_answer_room;
pub use fabric::disable_rdma;
pub use lanes::ExtraLanes;
pub use limits::Limits;
pub use link::Link;
pub use listen::{all_addresses, listen};
pub use message::{
    BULK_MAX, BoxFuture, CallError, HEAD_MAX, Message, Refused, RefusedCode, RetryPolicy, Serve, TooLarge,
};
pub use rdma::local_addresses;
pub use rejected::Rejection;
pub use server::{serve, serve_with_enrollment};
pub use share::Share;
pub use transports::{Fallback, LinkState, Reason, Traffic, Transport, Transports, transports};

#[cfg(test)]
mod tests;
