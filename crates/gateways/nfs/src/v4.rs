//! The NFSv4.1 server (RFC 8881), and pNFS with flexible file layouts (RFC 8435).
//!
//! Each operation decodes its arguments, consults the state machine of `nfs4-state`, calls a volume of the gateway and encodes its
//! result. The server grants no delegations and never calls a client back.
//!
//! | module | has |
//! |---|---|
//! | `server` | the RPC program; the task that expires clients and releases their locks |
//! | `compound` | the COMPOUND procedure: SEQUENCE, the order of operations, the limits of the reply |
//! | `request` | what the operations of one COMPOUND share: caller, file handles and stateid |
//! | `waiting` | memory and slots while an operation waits for a lease holder |
//! | `ops` | the table of operations, and the operations by subject |
//! | `attrs` | attribute bitmaps; the encoding and decoding of attributes |
//! | `wire` | the XDR of IDs and names |
//! | `failure` | the conversion of errors to status codes |
//! | `pnfs` | data servers, their signed handles and their heartbeats |

mod attrs;
mod compound;
mod failure;
mod ops;
mod pnfs;
mod request;
mod server;
#[cfg(test)]
mod tests;
mod waiting;
mod wire;

pub use pnfs::DataServer;
pub use server::{Options, Server};
