//! A byte stream over a reliable RDMA connection: InfiniBand, RoCE or iWARP.
//!
//! A server creates a [`Listener`] for one connection and passes its [`Offer`] to the client by other means. The client
//! calls [`connect`]. Both then have a [`Stream`]. It uses only SEND and RECV, so no peer gets a key to this process's
//! memory. docs/FORMATS/rdma.md describes the messages.
//!
//! libibverbs and librdmacm are loaded at first use. A program builds and runs without them.
//!
//! | module | has |
//! |---|---|
//! | `setup` | offers, listening and connecting |
//! | `stream` | the stream, and its waiting in tokio |
//! | `flow` | the credit protocol, without I/O |
//! | `queue_pair` | a queue pair with its completion queue |
//! | `memory` | the buffers, and the limit on locked memory |
//! | `cm` | the connection manager: IDs and their events |
//! | `addresses` | the IP addresses of this machine, and socket addresses in C |
//! | `sys` | the declarations of rdma-core, and loading it |

#[allow(unsafe_code)]
mod addresses;
#[allow(unsafe_code)]
mod cm;
mod flow;
#[allow(unsafe_code)]
mod memory;
#[allow(unsafe_code)]
mod queue_pair;
mod setup;
mod stream;
#[allow(unsafe_code)]
mod sys;

use std::io;

pub use addresses::of_this_machine as local_addresses;
pub use memory::{LOCKED_MAX, Window, locked_bytes};
pub use setup::{ADDRESSES_MAX, Listener, Offer, connect, probe};
pub use stream::Stream;

/// Why there is no RDMA connection.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// This process sees no usable device.
    #[error("{0}")]
    NoDevice(String),
    /// rdma-core is not installed.
    #[error("{0}; install libibverbs, its providers and librdmacm")]
    NoLibraries(String),
    /// This process cannot lock the buffers.
    #[error("{0}")]
    NoMemory(String),
    /// The peer cannot lock the buffers.
    #[error("the peer cannot lock memory; raise its limit (ulimit -l), or give it CAP_IPC_LOCK")]
    PeerHasNoMemory,
    /// The connection could not be established.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Error {
    fn from(why: io::Error) -> Error {
        Error::Failed(why.to_string())
    }
}
