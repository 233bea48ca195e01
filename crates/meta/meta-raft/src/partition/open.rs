//! Opens a partition: checks that the log and the rows are consistent, starts Raft to replay the log, and has `tasks`
//! spawn the background tasks.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use clock::Clock;
use openraft::{Config, Raft, SnapshotPolicy, StepDownPolicy};
use openraft_rt::{AsyncRuntime, Select2};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::answers::votes_from;
use super::lead::{LEASE, Leadership};
use super::tasks::{Settings, Tasks};
use super::{CheckpointPolicy, Partition};
use crate::log::{Contents, GroupLog, LogBackend, LogError, LogShared, QUEUE, Recovered, write_log};
use crate::machine::{Machine, Progress, StateMachine};
use crate::members::Members;
use crate::network::{ClientFactory, Moved, PeerClient, Peers};
use crate::raft_types::{Types, members_set_by, payload_of};
use crate::record::{HEAD, Payload, Position};
use crate::rows::RowStore;
use crate::runtime::Rt;
use crate::stop::{OnFailure, Stop, Stopped};

/// The replica ID of a standalone partition.
pub const ONLY: u64 = 1;

/// The group that a replica belongs to, or is to join.
#[derive(Clone)]
pub struct Group {
    /// The transport to the other replicas.
    pub peers: Arc<dyn Peers>,
    /// This replica's network address, or empty if it is unknown.
    pub address: String,
    /// The addresses of the other replicas that are known at startup. If there are none, a new replica creates a
    /// group alone.
    pub others: Vec<String>,
    /// Whether this replica may create the group if none exists.
    pub may_begin: bool,
}

/// The components and settings needed to open a partition.
pub struct Setup<R, M, B> {
    /// The number of the Raft group, which is stored in every log record.
    pub group: u32,
    /// The ID of this replica, which must never be reused. A replica that has lost its log needs a new ID, because it
    /// has forgotten its votes.
    pub id: u64,
    /// The group to join, or `None` for a standalone replica.
    pub others: Option<Group>,
    /// The row store, as recovered from disk.
    pub rows: Arc<R>,
    /// The state machine that applies the log entries.
    pub machine: Arc<M>,
    /// The log to append to.
    pub log: B,
    /// The records recovered from the log, in order.
    pub records: Vec<Recovered>,
    /// The clock that timestamps new log entries.
    pub clock: Arc<dyn Clock>,
    /// The limits that trigger a checkpoint of the rows.
    pub checkpoint_policy: CheckpointPolicy,
    /// Called if the log cannot be written, before any waiting caller gets an error.
    pub on_failure: OnFailure,
}

/// Why a partition cannot be opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log is unreadable or corrupt.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Entries between the rows and the log are missing.
    #[error(
        "log entries are missing: the metadata store ends at entry {rows}, but the log starts at entry {log}"
    )]
    Gap {
        /// The index of the last entry applied to the rows, or -1 if there is none.
        rows: i128,
        /// The index of the first entry in the log.
        log: u64,
    },
    /// The rows are ahead of the log. The log must have lost its tail, because entries are applied only after they
    /// are durable.
    #[error("the log is truncated: it ends at entry {log}, but the metadata store contains entry {rows}")]
    RowsAhead {
        /// The index of the last entry applied to the rows.
        rows: u64,
        /// The index of the last entry in the log, or -1 if there is none.
        log: i128,
    },
    /// The replica was opened as standalone, but its group has other voters.
    #[error("this is one of {voters} replicas and cannot run standalone")]
    NotAlone {
        /// The number of voters.
        voters: usize,
    },
    /// The replica's ID is not in its group's member list.
    #[error("replica {id:016x} is not in the member list of its own log")]
    Stranger {
        /// The replica's ID.
        id: u64,
    },
    /// The partition stopped while replaying its log.
    #[error("cannot replay the log: {0}")]
    Replay(Stopped),
    /// Raft refused its configuration or its state.
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

fn index(position: Option<Position>) -> i128 {
    position.map_or(-1, |position| i128::from(position.index))
}

/// Checks that the log continues where the rows end, and that the rows are not ahead of the log. The rows may be
/// ahead only if they are exactly at `installed`, the last entry of the snapshot that they came from.
pub(crate) fn check_fit(
    rows: Option<Position>,
    installed: Option<Position>,
    contents: &Contents,
) -> Result<(), OpenError> {
    if index(rows) + 1 < i128::from(contents.first()) {
        return Err(OpenError::Gap { rows: index(rows), log: contents.first() });
    }
    if let Some(rows) = rows
        && Some(rows) != installed
        && index(contents.last()) < i128::from(rows.index)
    {
        return Err(OpenError::RowsAhead { rows: rows.index, log: index(contents.last()) });
    }
    Ok(())
}

fn config(has_others: bool) -> Config {
    let lease = LEASE.as_millis() as u64;
    Config {
        cluster_name: "holdfast".into(),
        // The timeout of a heartbeat. `ticks.rs` sends them.
        heartbeat_interval: lease / 8,
        election_timeout_min: lease / 2,
        election_timeout_max: lease,
        // A restarted leader must not resume its old term. It may have lost entries that followers already have, and
        // would write different entries at the same indexes.
        enable_leader_restore: Some(!has_others),
        // A leader transfers leadership before it is removed, see `transfer.rs`.
        removed_leader_step_down: StepDownPolicy::Never,
        // Elections are enabled later, by `enable_elections_later`.
        enable_elect: !has_others,
        enable_pre_vote: Some(true),
        // The checkpoint task triggers snapshots. A standalone log is then purged up to the synced entry
        // automatically. In a replicated group the checkpoint task requests each purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: if has_others { u64::MAX } else { 0 },
        purge_batch_size: 1,
        replication_lag_threshold: 1_000_000,
        install_snapshot_timeout: 60_000,
        ..Config::default()
    }
}

/// Opens a partition on the current executor and starts to replay its log. For a standalone replica, the rows contain
/// every acknowledged command on return. A replica in a group applies entries once it learns that they are committed.
pub async fn open<R: RowStore, M: StateMachine, B: LogBackend>(
    setup: Setup<R, M, B>,
) -> Result<Partition<R>, OpenError> {
    let Setup { group, id, others, rows, machine, log, records, clock, checkpoint_policy, on_failure } =
        setup;
    let end = records.last().map_or(0, |last| last.lsn);
    let contents = Contents::read(group, records)?;
    let applied = rows.applied();
    let (fresh, is_alone) = (applied.position.is_none(), others.is_none());
    check_fit(applied.position, rows.installed(), &contents)?;
    let members = members_now(&applied.members, &contents);
    check_members(id, !is_alone, &members)?;

    // Leave room for the timestamp and the command count that precede an entry's commands.
    let command_max = log.record_max() - HEAD - 64;
    let stop = Stop::new(on_failure);
    let storage = start_log(group, log, contents, end, &stop).await?;
    // The recovered rows are durable, so the log may be purged up to their position.
    let progress = Arc::new(Progress {
        applied: watch::Sender::new(applied.position),
        synced: Mutex::new(Some(applied)),
        commands: 0.into(),
        command_bytes: 0.into(),
    });
    let adapter = Machine {
        rows: rows.clone(),
        machine: machine.clone(),
        progress: progress.clone(),
        log: storage.shared.clone(),
        has_others: !is_alone,
        stop: stop.clone(),
    };
    let votes_from = votes_from(&storage.shared);
    let peers = others.as_ref().map(|others| Arc::clone(&others.peers));
    let client = PeerClient { peers, group, from: id, moved: Moved::default() };
    let (raft, leads) = start_raft(id, &client, &storage, adapter).await?;

    let tasks = Tasks { id, raft, leads, rows, machine, storage, progress, client, stop, votes_from };
    let was_member = !members.configs.is_empty();
    let partition = tasks.spawn(Settings { others, clock, checkpoint_policy, command_max, was_member });
    if fresh && is_alone {
        // Record in the rows that the log has entries, so that a log that loses all its content is never mistaken for
        // a new one.
        partition.sync().await.map_err(OpenError::Replay)?;
    }
    Ok(partition)
}

/// Starts the task that writes the log. `end` is the position of the last recovered record.
async fn start_log<B: LogBackend>(
    group: u32,
    mut log: B,
    contents: Contents,
    end: u64,
    stop: &Stop,
) -> Result<GroupLog, OpenError> {
    // Freeing log space is not recorded on disk, so recovery finds freed records again. Free them once more.
    log.free_before(contents.needed_from().min(end)).await?;
    let shared = LogShared::new(group, contents, log.used(), log.capacity());
    let (queue, jobs) = mpsc::channel(QUEUE);
    Rt::spawn(write_log(log, shared.clone(), jobs, stop.clone()));
    Ok(GroupLog { shared, queue })
}

/// Starts Raft. A standalone replica leads and has replayed its log on return.
async fn start_raft<R: RowStore, M: StateMachine>(
    id: u64,
    client: &PeerClient,
    storage: &GroupLog,
    adapter: Machine<R, M>,
) -> Result<(Raft<Types, Machine<R, M>>, Arc<Leadership>), OpenError> {
    let (has_others, stop) = (adapter.has_others, adapter.stop.clone());
    let config = config(has_others).validate().map_err(|error| OpenError::Raft(error.to_string()))?;
    let clients = ClientFactory { client: client.clone(), log: storage.shared.clone(), of: PhantomData };
    let raft: Raft<Types, Machine<R, M>> = Raft::new(id, Arc::new(config), clients, storage.clone(), adapter)
        .await
        .map_err(|error| OpenError::Raft(error.to_string()))?;
    if has_others {
        return Ok((raft, Leadership::new(id)));
    }
    lead_alone(&raft, id, &stop).await?;
    Ok((raft, Leadership::alone(id)))
}

/// Waits until a standalone replica has become the leader and replayed its log.
async fn lead_alone<R: RowStore, M: StateMachine>(
    raft: &Raft<Types, Machine<R, M>>,
    id: u64,
    stop: &Stop,
) -> Result<(), OpenError> {
    let ready = async {
        let initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
        if !initialized {
            let members = BTreeMap::from([(id, String::new())]);
            raft.initialize(members).await.map_err(|error| error.to_string())?;
        }
        // The only voter leads as soon as it has voted for itself.
        let led = raft.wait(None).current_leader(id, "the only voter leads").await;
        led.map_err(|error| error.to_string())?;
        raft.wait_for_recovery(None).await.map_err(|error| error.to_string())?;
        Ok::<(), String>(())
    };
    match Rt::select2(ready, stop.wait()).await {
        Select2::First(Ok(())) => Ok(()),
        Select2::First(Err(error)) => Err(stop.stopped().map_or(OpenError::Raft(error), OpenError::Replay)),
        Select2::Second(stopped) => Err(OpenError::Replay(stopped)),
    }
}

/// Returns the membership of the newest log entry that sets one, committed or not. Falls back to the membership in
/// the rows.
pub(super) fn members_now(applied: &Members, contents: &Contents) -> Members {
    let logged = contents.entries.iter().rev().find_map(|logged| members_set_by(&logged.entry));
    logged.unwrap_or_else(|| applied.clone())
}

fn check_members(id: u64, has_others: bool, members: &Members) -> Result<(), OpenError> {
    let voters = members.configs.iter().flatten().count();
    if !has_others && voters > 1 {
        return Err(OpenError::NotAlone { voters });
    }
    // Only a standalone replica must be listed. A replica that has just joined a group may not have the entry that
    // added it yet.
    if !has_others && voters == 1 && !members.votes(id) {
        return Err(OpenError::Stranger { id });
    }
    Ok(())
}

/// Returns the log entries after position `applied`, in order. These are the entries that opening the partition would
/// replay. In a replicated group the last ones may be uncommitted. `installed` is [`RowStore::installed`].
///
/// # Errors
/// Like [`open`], fails if the log is corrupt or inconsistent with the rows.
pub fn entries(
    applied: Option<Position>,
    installed: Option<Position>,
    group: u32,
    records: impl IntoIterator<Item = Recovered>,
) -> Result<Vec<(Position, Payload)>, OpenError> {
    let contents = Contents::read(group, records)?;
    check_fit(applied, installed, &contents)?;
    let entries =
        contents.entries.iter().map(|logged| (logged.entry.log_id.into(), payload_of(&logged.entry)));
    Ok(entries
        .filter(|(position, _): &(Position, Payload)| Some(position.index) > applied.map(|at| at.index))
        .collect())
}
