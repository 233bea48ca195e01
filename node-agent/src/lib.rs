//! The node agent: formats, opens, serves and closes the disks of this node.
//!
//! [`server::run`] is the agent process of a cluster. `holdfast up` uses a [`NodeAgent`] in its own process.
//! The `placement` crate decides which placement groups use a disk, and which fragments are copied or freed.
//!
//! | module | has |
//! |---|---|
//! | `server` | the agent process: startup, the RPC and HTTP servers, shutdown |
//! | `plan`, `devices` | which disks to use, from `--disk` and `--capacity`; which of `--device` and of the device sets |
//! | `sysfs` | the class of a device, and what it is part of |
//! | `storage_network` | the agent's second address |
//! | `disks`, `opening` | creates, formats, grows and opens the planned disks; the threads that open them |
//! | `agent`, `driving`, `small_reads`, `hang`, `slow` | the open disks, their I/O threads and tasks, and detection of hung and slow I/O |
//! | `keep_free` | shrinks disk files whose filesystems run short |
//! | `file_size` | warns when the default disk file should be enlarged |
//! | `report` | the disks in the status document |
//! | `offline` | read-only access to the disks of a stopped data directory |

mod agent;
pub mod devices;
pub mod disks;
mod driving;
mod file_size;
mod hang;
mod keep_free;
pub mod offline;
mod opening;
pub mod plan;
mod report;
pub mod server;
mod slow;
mod small_reads;
mod storage_network;
mod sysfs;
#[cfg(test)]
mod tests;

pub use agent::{CloseError, Disk, DiskStatus, FormatError, NodeAgent, OpenError, Options, format};
pub use opening::cluster_of;
pub use sysfs::detect_class;
