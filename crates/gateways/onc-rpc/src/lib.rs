//! ONC RPC version 2 (RFC 5531) over TCP, the transport of NFS.
//!
//! A [`Server`] offers several [`Program`]s on one port. The calls of a connection run concurrently and complete in any
//! order. Only the portmapper uses UDP, and there is no authentication but `AUTH_SYS`.
//!
//! | module | has |
//! |---|---|
//! | `xdr` | the encoding of all messages |
//! | `message` | the headers of calls and replies; credentials |
//! | `record` | record marking, which delimits messages in a stream |
//! | `program` | the interface of a service, and the choice of one for a call |
//! | `server`, `connection` | admission by network and port; the calls of one client |
//! | `limits` | limits on connections, calls and memory |
//! | `portmap` | the portmapper, which tells clients the port of a program |
//! | `client` | a blocking client for heartbeats and tests |

mod client;
mod connection;
mod limits;
mod message;
pub mod portmap;
mod program;
mod record;
mod server;
pub mod xdr;

pub use client::{Client, ClientError};
pub use limits::{Limits, PAYLOAD_MAX, RECORD_MAX, SMALL};
pub use message::{AUTH_NONE, AUTH_SYS, AuthSys, Call, Header, Peer, Rejection};
pub use program::{Program, ReplyFuture};
pub use server::{Admission, Refusal, Server};

#[cfg(test)]
mod tests;
