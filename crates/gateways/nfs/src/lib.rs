//! What all NFS versions share. The crates `nfs3` and `nfs4` contain the protocols.
//!
//! | module | has |
//! |---|---|
//! | `exports` | the exported volumes, and the clients that may use them |
//! | `handle` | file handles, which survive restarts |
//! | `squash` | the user for whom a call runs |
//! | `status` | the status codes that the versions have in common |
//! | `device` | major and minor device numbers |

mod device;
mod exports;
mod handle;
mod squash;
mod status;

pub use device::Device;
pub use exports::{Exports, Policy};
pub use handle::{HANDLE_LEN, handle};
pub use squash::{NOBODY, Squash};
pub use status::Status;

/// The RPC program number of NFS.
pub const PROGRAM: u32 = 100_003;

/// The standard TCP port.
pub const PORT: u16 = 2049;
