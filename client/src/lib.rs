//! The engine that serves this node's mounts: it connects the session, arena, extents, filesystem semantics and kernel.
//!
//! [`open`] opens a volume for a mount whose device another process holds, [`resume`] takes over after the previous engine
//! died (failover), and [`Opened::serve`] serves the mount. The parameters negotiated with the kernel determine whether the
//! volume is shared: `vfs` serves both kinds, and `shared-mount` wraps it on a shared one. `file-cache` may wrap either
//! if the volume is read-only. A [`Mount`] runs until [`Mount::unmount`]
//! or umount(8) unmounts it. [`Mount::stop`] then flushes the remaining data and closes the session.
//!
//! A serving process needs a tokio runtime with a timer and at least two worker threads. Waiting requests, the flusher and
//! the heartbeat run on it.
//!
//! | module | has |
//! |---|---|
//! | `start`, `serve`, `mount`, `shared` | one mount: opening and resuming, serving, flushing and stopping, a mount of a shared volume |
//! | `options`, `error`, `open_volume` | what both kinds of mount need to start: their settings, their errors, and the session with its arena |
//! | `recovery` | a new session for a shared mount that was fenced |
//! | `running` | the background tasks and the stop of an open volume, which a gateway uses without a kernel |
//! | `heartbeat`, `stats` | a mount's periodic work, and its counters |
//! | `keys` | the key of an encrypted volume |
//! | `exclusive` | the poll of an exclusive mount: its lease on the volume, and the flush before a snapshot |
//! | `mounts`, `mounted` | all mounts of an engine, and its start; one of them with its volume |
//! | `awaited` | the mounts of a previous engine, until the metadata service answers |
//! | `holder_link` | the connection to the holder, which keeps the mounts' descriptors |
//! | `volume_server` | the server of the volume API: attach, flush and detach for a CSI driver |
//! | `quotas`, `report` | quota requests; a mount in the status document |
//! | `traffic`, `strict_writes` | the rates of all mounts, for the overview; what small writes cost in the mode `strict` |
//! | `unmount` | unmounting at shutdown |

pub mod awaited;
mod error;
mod exclusive;
mod heartbeat;
pub mod holder_link;
mod keys;
mod mount;
mod mounted;
pub mod mounts;
mod open_volume;
mod options;
pub mod quotas;
mod recovery;
mod report;
mod running;
mod serve;
mod shared;
mod start;
mod stats;
mod strict_writes;
mod traffic;
pub mod unmount;
pub mod volume_server;

pub use error::StartError;
pub use extents::Placement;
pub use file_cache::FileCache;
pub use fuse::{
    BUCKETS, Ended, Failures, HeldMount, LATENCY_BOUNDS_US, MountError, OpKind, OpStats, UnmountError, User,
    check_mount_point, request_memory, sync,
};
pub use keys::{Keys, UnlockError, read_key_file, require_encrypted};
pub use mount::{FlushError, Mount};
pub use mounted::Mounted;
pub use options::{MountOptions, SessionOptions};
pub use recovery::KeepArena;
pub use report::mount_report;
pub use running::{RunningVolume, StopError};
pub use shared::open_for_gateway;
pub use start::{Opened, RecoveredArena, open, recover, resume};
pub use stats::ClientStats;
pub use traffic::TrafficMeter;
pub use vfs::{DiskReservations, Memory};
