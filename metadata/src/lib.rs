//! The metadata service: a partition of the namespace, standalone or replicated, stored in a directory.
//!
//! [`Service`] runs the partition on its own thread and implements [`meta_client::MetaService`]. With several [`Replica`]s,
//! only the leader serves. [`MetaRpcService`] handles requests from clients, agents and operators in other processes and authorizes
//! them by role. [`Fencing`] closes the sessions of failed nodes. [`Offline`] reads the directory of a stopped service
//! without changing it. [`Backup`] writes the rows of a running or stopped service, and [`Reader`] reads them back.
//!
//! | module | has |
//! |---|---|
//! | `server` | the metadata process: startup, its RPC and HTTP handlers, and what runs only on the leader, such as raising the feature level |
//! | `backend` | the service together with the placement driver, repair, scrub and the bucket sync; their part of the status document |
//! | `service`, `running` | commands, linearizable reads; the thread of the partition with its background tasks |
//! | `changed` | which volumes have changed, and the list of all volumes in memory |
//! | `changed_keys` | the journal of changed keys, with which a new leader continues the recovery points |
//! | `replica` | one of several replicas: leadership and its transfer |
//! | `lag` | which replicas stay behind the leader, and whether they gain on it |
//! | `load` | how busy the thread of a partition is |
//! | `stretch` | two data centers with a witness: which replica should lead |
//! | `partitions` | the partitions other than 0: their replicas, their leaders, and routing among them |
//! | `rpc_service` | the server for other processes: authorization by role, deduplication of retried commands |
//! | `node_access` | the volumes that each node may use: its grants, and their end |
//! | `fencing` | fencing: releases the volumes, space and locks of a failed node |
//! | `session_ends` | reports closed sessions, so that agents stop serving their nodes |
//! | `reclaim` | garbage collection: deleted files and volumes, spent sessions |
//! | `space` | a nearly full filesystem: the reserve, read-only mode, and the transfer of leadership to a replica with room |
//! | `disk` | a slow or hung disk: its latency, and the end of a leadership because of it |
//! | `backup`, `restore`, `recover` | backups; restores, with the division into partitions; recovery from the loss of a quorum |
//! | `disk_copies` | the copies of a single replica on the data disks |
//! | `last_backup` | the record of the last backup |
//! | `scheduled` | scheduled backups: when they are due or needless, and which are kept |
//! | `protection` | which backups are protected from compaction and deduplication, and the limit on the space that they hold |
//! | `owner` | which kind of process a data directory belongs to |
//! | `leftovers` | erases the directory and the backups that a replica has left on its former node |
//! | `tuning` | options that tests override |
//! | `folder` | the `meta/` directory: its creation, and the log header with the feature level |
//! | `offline`, `map` | reading a stopped service for fsck and dump, and finding its partitions; which bytes of its files are in use |
//! | `stats` | metrics: latency of commands, log, rows |

pub mod backend;
mod backup;
mod changed;
mod changed_keys;
mod disk;
pub mod disk_copies;
mod fencing;
mod folder;
mod lag;
pub mod last_backup;
pub mod leftovers;
mod load;
mod map;
mod node_access;
mod offline;
pub mod owner;
mod partitions;
mod protection;
mod reclaim;
mod recover;
mod replica;
mod restore;
mod rpc_service;
mod running;
mod scheduled;
pub mod server;
mod service;
mod session_ends;
mod space;
mod stats;
mod stretch;
mod tuning;

pub use backup::{Backup, BackupError, Head, Headroom, ReadError, Reader, Row, Totals};
pub use fencing::{FenceError, Fencing, SILENT};
pub use folder::{CreateError, OpenError, Options};
pub use map::{Used, UsedKind};
pub use meta_raft::{
    CheckpointPolicy, Deposed, Group, LeaderInfo, Member, Members, OnFailure, Payload, PeerFuture, Peers,
    Position, Record, Unreachable,
};
pub use offline::copies::{MissingPartition, PartitionCopy};
pub use offline::{LogRecord, LogReport, Offline, OfflineError};
pub use protection::deferred;
pub use recover::{RecoverError, Recovery};
pub use replica::Replica;
pub use restore::{Amend, RestoreError, Restored};
pub use rpc_service::{Caller, MetaRpcService, Role};
pub use scheduled::BackupSchedule;
pub use service::Service;
pub use space::{Filesystem, FreeSpace};
pub use stats::{Latency, ServiceStats};
