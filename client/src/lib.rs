//! The engine of this node's mounts: connects session, arena, extents, filesystem semantics and the kernel.
//!
//! [`open`] opens a volume for a mount whose device is held elsewhere, [`resume`] goes on when an engine died that
//! served it (failover), and [`Opened::serve`] serves it. What was negotiated with the mount's kernel says whether the volume
//! has other mounts too: then `through` serves it, else `vfs`. The [`Mount`] runs until it is unmounted, by
//! [`Mount::unmount`] or umount(8), and [`Mount::stop`] then writes what is left and closes the session.
//!
//! A process that serves needs a tokio runtime with its timer and at least two worker threads: requests that wait,
//! the flusher and the heartbeat run there.
//!
//! | module | has |
//! |---|---|
//! | `start`, `mount`, `shared` | one mount: opening and resuming, flushing and stopping, a mount of a shared volume |
//! | `heartbeat`, `figures` | a mount's periodic work, and its counters |
//! | `mounts`, `mounted` | all mounts of an engine; one of them with its volume |
//! | `holder_link` | the connection to the holder, which keeps the mounts' descriptors |
//! | `volume_server` | the server of the volume API: attach and detach for a CSI driver |
//! | `quotas`, `report` | quota requests; a mount in the status document |
//! | `unmount` | unmounting at shutdown |

mod figures;
mod heartbeat;
pub mod holder_link;
mod mount;
mod mounted;
pub mod mounts;
pub mod quotas;
mod report;
mod shared;
mod start;
pub mod unmount;
pub mod volume_server;

pub use extents::Placement;
pub use figures::Figures;
pub use fuse::{
    BUCKETS, Ended, Failures, HeldMount, LATENCY_BOUNDS_US, MountError, OpFigures, OpKind, UnmountError,
    User, check_mount_point, request_memory, sync,
};
pub use mount::{FlushError, Mount, StopError};
pub use mounted::Mounted;
pub use report::mount_report;
pub use start::{Left, MountOptions, Opened, StartError, open, recover, resume};
pub use vfs::{DiskReservations, Memory};
