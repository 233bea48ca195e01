//! The metadata service: a partition of the namespace, alone or replicated, over a folder of a filesystem.
//!
//! [`Service`] runs the partition on a thread of its own and answers [`meta_client::MetaService`]; of several
//! [`Replica`]s the one that leads does. [`Served`] answers clients, agents and operators in other processes, each
//! what its role may do, and [`Fencing`] closes the sessions of nodes that are gone. [`Offline`] reads the folder of
//! a stopped service, without changing it. [`Backup`] writes the rows of either, and [`Reader`] reads them.
//!
//! | module | has |
//! |---|---|
//! | `server` | the metadata process: startup, its RPC and HTTP handlers, and what runs only on the leader |
//! | `backend` | the service together with the placement driver, repair and scrub; their part of the status document |
//! | `service`, `running` | commands, linearizable reads; the thread of the partition with its background tasks |
//! | `replica` | one of several replicas: when it leads, and leadership transfer |
//! | `served` | the server for other processes: authorization by role, deduplication of commands that come twice |
//! | `fencing` | fencing: other nodes get the volumes, space and locks of a node that is gone |
//! | `reclaim` | garbage collection: deleted files and volumes, spent sessions |
//! | `space` | read-only mode while the filesystem below is nearly full |
//! | `backup`, `restore`, `recover` | backups, restores, and recovery from the loss of a quorum |
//! | `last_backup` | the record of the last backup |
//! | `tuning` | options that tests override |
//! | `folder` | the folder `meta/`: creation, the header of the log |
//! | `offline`, `map` | a stopped service, read for fsck and dump; which bytes of its files are used |
//! | `figures` | metrics: latency of commands, log, rows |

pub mod backend;
mod backup;
mod fencing;
mod figures;
mod folder;
pub mod last_backup;
mod map;
mod offline;
mod reclaim;
mod recover;
mod replica;
mod restore;
mod running;
mod served;
pub mod server;
mod service;
mod space;
mod tuning;

pub use backup::{Backup, BackupError, Head, ReadError, Reader, Row, Totals};
pub use fencing::{FenceError, Fencing, SILENT};
pub use figures::{Figures, Latency};
pub use folder::{CreateError, OpenError, Options};
pub use map::{Used, UsedKind};
pub use meta_raft::{
    Beat, Deposed, Group, Member, Members, OnFailure, Payload, PeerFuture, Peers, Position, Record, Standing,
    Unreachable,
};
pub use offline::{LogRecord, LogReport, Offline, OfflineError};
pub use recover::{RecoverError, recover};
pub use replica::Replica;
pub use restore::{RestoreError, Restored};
pub use served::{Caller, Role, Served};
pub use service::Service;
pub use space::{Filesystem, FreeSpace};
