//! RPC between the processes of a cluster, over TCP with mutual TLS.
//!
//! A client keeps a [`Link`] to a peer and [`call`](Link::call)s it; the peer [`serve`]s. A request and its response are
//! each a [`Message`]. Many calls can be in flight, and they complete in any order. docs/FORMATS/rpc.md describes the format.
//!
//! A link has two connections, one for small calls and one for large calls, so that a small call never queues behind large
//! calls that are waiting for server memory. On each connection, small responses are sent first.
//!
//! | module | has |
//! |---|---|
//! | `link`, `lane` | the client: a link to a peer; its connections, which reconnect with backoff |
//! | `seek` | leader discovery |
//! | `calls`, `message` | calls in flight, and retries after a lost connection; messages, errors, retry policies |
//! | `server`, `connection` | the server: admission by certificate (mutual TLS); a connection of a peer |
//! | `listen` | listening sockets for IPv4, IPv6 and both |
//! | `limits`, `room` | limits of connections and calls; backpressure while the memory for messages is used up |
//! | `call_log` | the log lines of calls, with their request IDs |
//! | `liveness` | keepalive |
//! | `rejected` | why a connection or a call was refused |
//! | `frame`, `wire` | frame encoding; reading and writing frames with deadlines |

mod call_log;
mod calls;
mod connection;
mod frame;
mod lane;
mod limits;
mod link;
mod listen;
mod liveness;
mod message;
mod rejected;
mod room;
mod seek;
mod server;
mod wire;

pub use limits::Limits;
pub use link::Link;
pub use listen::{all_addresses, listen};
pub use message::{
    BULK_MAX, CallError, HEAD_MAX, Later, Message, Refused, RefusedCode, Repeat, Serve, TooLarge,
};
pub use rejected::Rejection;
pub use server::{ENROLLMENT_PREFACE, serve, serve_with_enrollment};

#[cfg(test)]
mod tests;
