//! A Raft group of the metadata service (a partition): openraft over a write-ahead log and an LSM tree of rows.
//!
//! Only this crate uses openraft and lsm-tree. [`open`] runs a [`Partition`] on a thread's [`Executor`], with a
//! [`RowStore`] for the rows, a [`LogBackend`] for the log and a [`StateMachine`] that applies the commands. A partition
//! runs standalone, or as a replica in a [`Group`] whose other members it reaches through [`Peers`].
//!
//! | module | has |
//! |---|---|
//! | `partition` | a running replica: elections, leader lease, group commit, backpressure, membership changes, moves, checkpoints; `partition.rs` lists its modules |
//! | `log`, `record` | the write-ahead log: group commit, recovery, truncation, purge, the backlog for lagging replicas; record encoding |
//! | `machine` | the replicated state machine: log entries are applied as batches of rows |
//! | `rows`, `lsm_rows` | the row store: its interface; the LSM tree on disk |
//! | `snapshot`, `seed` | snapshots for lagging replicas; logs that start from a snapshot, for a new replica, a restore or quorum recovery |
//! | `network`, `message` | RPC between replicas: pipelined replication, timeouts and retries, replay of the backlog; encoding of votes, entries and snapshots |
//! | `members` | voters and learners, with their addresses |
//! | `stop` | partition shutdown and its reason |
//! | `runtime` | the async runtime under openraft: one thread, deterministic in simulations |
//! | `raft_types`, `reader` | conversion to and from the types of openraft; decoding of binary formats |
//! | `sim_rows` | a row store that loses what was not synced, for crash simulations |

mod log;
mod lsm_rows;
mod machine;
mod members;
mod message;
mod network;
mod partition;
mod raft_types;
mod reader;
mod record;
mod rows;
mod runtime;
mod seed;
mod sim_rows;
mod snapshot;
mod stop;

pub use log::{JournalLog, LogBackend, LogError, MemoryLog, Recovered};
pub use lsm_rows::{
    FrozenRows, LevelGuard, LsmRows, LsmView, MakeRoom, Observer, Recorder, Room, RowsOpenError, StagedRows,
    rows_folder,
};
pub use machine::{Namespace, StateMachine};
pub use members::Members;
pub use message::{refuse_join, transfer_of};
pub use network::{PeerFuture, Peers, Unreachable};
pub use partition::{
    CheckpointPolicy, Deposed, Group, LeaderInfo, LeaveError, Member, ONLY, OpenError, Partition,
    PartitionStats, Roster, Setup, Space, Tenure, Unanswered, entries, open,
};
pub use record::{Ballot, Payload, Position, Record};
pub use rows::{Applied, FormatError, Row, RowStore, Scratch, ScratchRoom, Stage, SyncError};
pub use runtime::{Executor, Host, draw, sleep, sleep_aligned, spawn};
pub use seed::{begin_log, make_only, seed_log, seeded};
pub use sim_rows::{SimFrozen, SimRows, SimStaged, SimView};
pub use stop::{OnFailure, Stopped};
