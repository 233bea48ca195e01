//! The NFS gateway with real clients.
//!
//! | module | has |
//! |---|---|
//! | `protocol` | libnfs and hand-made calls: the same files as a mount, restarts, and what must be refused |
//! | `linux` | the kernel's client in a guest: pjdfstest, and coherence with a mount |
//! | `kills` | fsx and other writers in the guest while the gateway is killed |
//! | `locks`, `lockers` | locks of the guest against a pod, across restarts and a lost node |
//! | `pnfs` | the guest with data servers: their share of the bytes, kills and revoked layouts |
//! | `portmapper` | clients that are given no ports, with and without the machine's `rpcbind` |
//! | `pynfs` | the conformance tests for version 4.1 |

mod kills;
pub mod linux;
mod lockers;
pub mod locks;
pub mod pnfs;
pub mod portmapper;
pub mod protocol;
pub mod pynfs;

use std::net::SocketAddr;

/// How libnfs names a path on a server that has no portmapper.
pub fn url(server: SocketAddr, path: &str) -> String {
    format!("nfs://{}{path}?nfsport={port}&mountport={port}", server.ip(), port = server.port())
}
