//! The server of NFS version 3 and its MOUNT protocol (RFC 1813).
//!
//! The server needs no recovery after a restart. File handles stay valid, and clients resend their uncommitted writes
//! when they see a new write verifier.
//!
//! | module | has |
//! |---|---|
//! | `server` | the NFS program: from a call to its reply |
//! | `procedure`, `request` | the procedures; their arguments |
//! | `operation` | the execution of a request, and its results |
//! | `listing` | READDIR and READDIRPLUS |
//! | `attributes` | the encoding of attributes and times |
//! | `reply_cache` | the recognition of retransmitted calls |
//! | `mount` | the MOUNT program, which turns a path into a file handle |
//! | `lock_manager` | the NLM program, which refuses every lock |

mod attributes;
mod listing;
mod lock_manager;
mod mount;
mod operation;
mod procedure;
mod reply_cache;
mod request;
mod server;

use std::sync::Arc;

use onc_rpc::Program;

use crate::Exports;

pub use self::lock_manager::LOCK_MANAGER;

/// The version of NFS and of MOUNT.
const VERSION: u32 = 3;

/// The value of the label `protocol` in metrics.
const PROTOCOL: &str = "nfs3";

/// The RPC programs that a version 3 client needs: NFS, MOUNT and the lock manager.
pub fn programs(exports: &Arc<Exports>) -> Vec<Arc<dyn Program>> {
    vec![
        Arc::new(server::Nfs::new(exports.clone())),
        Arc::new(mount::Mount(exports.clone())),
        Arc::new(lock_manager::LockManager),
    ]
}

#[cfg(test)]
mod tests;
