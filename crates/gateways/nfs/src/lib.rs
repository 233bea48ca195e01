//! The NFS servers. [`v3`] and [`v4`] contain the protocols, and the other modules what they share.
//!
//! | module | has |
//! |---|---|
//! | `v3` | NFS 3 and MOUNT |
//! | `v4` | NFS 4.1 and pNFS |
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
pub mod v3;
pub mod v4;

pub use device::Device;
pub use exports::{Exports, Policy};
pub use handle::{HANDLE_LEN, handle};
pub use squash::{NOBODY, Squash};
pub use status::Status;

/// The RPC program number of NFS.
pub const PROGRAM: u32 = 100_003;

/// The standard TCP port.
pub const PORT: u16 = 2049;
