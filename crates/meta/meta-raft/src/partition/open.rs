//! Recovery of a partition: checks that the log and the rows fit each other, then Raft replays the log.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::Clock;
use openraft::{Config, Raft, SnapshotPolicy, StepDownPolicy};
use openraft_rt::{AsyncRuntime, Select2};
use tokio::sync::{Notify, RwLock, Semaphore, mpsc, watch};

use super::answers::{ASKS, Answers, votes_from};
use super::batcher::{Batcher, IN_FLIGHT};
use super::beat::Beater;
use super::lead::{LEASE, Leadership};
use super::space::OwnSpace;
use super::{Beat, CALLS, Counts, Partition, bootstrap, lead, membership};
use crate::log::{Contents, GroupLog, LogBackend, LogError, LogShared, QUEUE, Recovered, write_log};
use crate::machine::{Machine, Progress, StateMachine};
use crate::members::Members;
use crate::network::{ClientFactory, Moved, PeerClient, Peers};
use crate::raft_types::{Types, members_set_by, payload_of};
use crate::record::{HEAD, Payload, Position};
use crate::rows::RowStore;
use crate::runtime::{Rt, now};
use crate::snapshot::Receiving;
use crate::stop::{OnFailure, Stop, Stopped};

/// The id of a replica that never had others.
pub const ONLY: u64 = 1;

/// The group that a replica belongs to, or is to join.
#[derive(Clone)]
pub struct Group {
    /// The network to the others.
    pub peers: Arc<dyn Peers>,
    /// The address at which they reach this one; empty if it does not know that.
    pub address: String,
    /// The addresses of the others, as far as they are known at the start. Without any a blank replica begins a group
    /// alone.
    pub others: Vec<String>,
    /// It may begin a group, if there is none.
    pub may_begin: bool,
}

/// What a partition is made of.
pub struct Setup<R, M, B> {
    /// Its number; stands in every record of its log.
    pub group: u32,
    /// The id of this replica, which no other one ever had: one that has lost its log needs a new id, since it has
    /// forgotten its votes.
    pub id: u64,
    /// The group that it shares with others; `None` if there never are any.
    pub others: Option<Group>,
    /// Its rows, as they are on the disk.
    pub rows: Arc<R>,
    /// What its entries mean.
    pub machine: Arc<M>,
    /// Where its log goes on.
    pub log: B,
    /// What its log holds, in order.
    pub records: Vec<Recovered>,
    /// Where entries get their time from.
    pub clock: Arc<dyn Clock>,
    /// When rows become durable.
    pub beat: Beat,
    /// Called when its log cannot be written, before any waiting call gets an error.
    pub on_failure: OnFailure,
}

/// Why a partition cannot be opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log cannot be understood.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Entries between the rows and the log are missing.
    #[error(
        "log entries are missing: the metadata store ends at entry {rows}, but the log starts at entry {log}"
    )]
    Gap {
        /// The last entry that is in the rows, -1 if there is none.
        rows: i128,
        /// The first that is in the log.
        log: u64,
    },
    /// The rows have entries that the log does not, though they were durable in it first.
    #[error("the log is truncated: it ends at entry {log}, but the metadata store contains entry {rows}")]
    RowsAhead {
        /// The last entry that is in the rows.
        rows: u64,
        /// The last that is in the log, -1 if there is none.
        log: i128,
    },
    /// It belongs to a group with others.
    #[error("this is one of {voters} replicas and cannot run standalone")]
    NotAlone {
        /// How many have a vote.
        voters: usize,
    },
    /// Its group does not know it by its id.
    #[error("replica {id:016x} is not in the member list of its own log")]
    Stranger {
        /// Its number.
        id: u64,
    },
    /// It stopped while it replayed its log.
    #[error("cannot replay the log: {0}")]
    Replay(Stopped),
    /// Raft refused its configuration or its state.
    #[error("cannot start Raft: {0}")]
    Raft(String),
}

fn index(position: Option<Position>) -> i128 {
    position.map_or(-1, |position| i128::from(position.index))
}

/// Whether rows and log fit each other. `installed`: the last entry that the rows got with a snapshot, up to which the log may
/// lack its end.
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

/// Entries that stay in the log for replicas that were away, in beats; the log is purged all the same when it fills.
const KEPT_BEATS: u64 = 5;

fn config(has_others: bool) -> Config {
    let lease = LEASE.as_millis() as u64;
    Config {
        cluster_name: "holdfast".into(),
        heartbeat_interval: lease / 8,
        election_timeout_min: lease / 2,
        election_timeout_max: lease,
        // Restored as leader in its old term, it would write other entries at indexes that others have already, if
        // they were not durable here yet.
        enable_leader_restore: Some(!has_others),
        // A leader transfers leadership before it is removed, see `answers.rs`.
        removed_leader_step_down: StepDownPolicy::Never,
        // See `stand_later`.
        enable_elect: !has_others,
        enable_pre_vote: Some(true),
        // Our beat says when; the log then is purged exactly to what is synced, or by the beat itself.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: if has_others { u64::MAX } else { 0 },
        purge_batch_size: 1,
        replication_lag_threshold: 1_000_000,
        install_snapshot_timeout: 60_000,
        ..Config::default()
    }
}

/// Opens a partition on the executor that calls this, and replays its log: every command that was answered before is
/// in its rows on return.
pub async fn open<R: RowStore, M: StateMachine, B: LogBackend>(
    setup: Setup<R, M, B>,
) -> Result<Partition<R>, OpenError> {
    let Setup { group, id, others, rows, machine, mut log, records, clock, beat, on_failure } = setup;
    let end = records.last().map_or(0, |last| last.lsn);
    let contents = Contents::read(group, records)?;
    let applied = rows.applied();
    let fresh = applied.position.is_none();
    check_fit(applied.position, rows.installed(), &contents)?;
    let members = members_now(&applied.members, &contents);
    check_members(id, others.is_some(), &members)?;

    // What was freed before is not marked on the disk: it is still there, and found again.
    log.free_before(contents.needed_from().min(end)).await?;
    let stop = Stop::new(on_failure);
    // An entry has a time and a count before its commands.
    let entry_max = log.record_max() - HEAD - 64;
    let log_shared = LogShared::new(group, contents, log.used(), log.capacity());
    let (jobs, job_queue) = mpsc::channel(QUEUE);
    Rt::spawn(write_log(log, log_shared.clone(), job_queue, stop.clone()));

    // What is on the disk is synced: its report licenses the purge of the log up to it.
    let progress = Arc::new(Progress {
        applied: watch::Sender::new(applied.position),
        synced: Mutex::new(Some(applied)),
        commands: 0.into(),
    });
    let adapter = Machine {
        rows: rows.clone(),
        machine: machine.clone(),
        progress: progress.clone(),
        log: log_shared.clone(),
        has_others: others.is_some(),
        stop: stop.clone(),
    };
    let config = config(others.is_some()).validate().map_err(|error| OpenError::Raft(error.to_string()))?;
    let storage = GroupLog { shared: log_shared.clone(), queue: jobs };
    let votes_from = votes_from(&log_shared);
    let peers = others.as_ref().map(|others| Arc::clone(&others.peers));
    let client = PeerClient { peers, group, from: id, moved: Moved::default() };
    let clients = ClientFactory { client: client.clone(), log: log_shared.clone(), of: PhantomData };
    let raft: Raft<Types, Machine<R, M>> = Raft::new(id, Arc::new(config), clients, storage.clone(), adapter)
        .await
        .map_err(|error| OpenError::Raft(error.to_string()))?;
    let leads = match &others {
        Some(_) => Leadership::new(id),
        None => {
            lead_alone(&raft, id, &stop).await?;
            Leadership::alone(id)
        }
    };

    let (calls, call_queue) = mpsc::channel(CALLS);
    let (orders, order_queue) = mpsc::channel(16);
    let (counts, pressed) = (Arc::new(Counts::default()), Arc::new(Notify::new()));
    let slots = Arc::new(Semaphore::new(IN_FLIGHT));
    let batcher = Batcher {
        raft: raft.clone(),
        machine,
        clock,
        calls: call_queue,
        entry_max,
        space: log_shared.space.subscribe(),
        pressed: pressed.clone(),
        counts: counts.clone(),
        slots: slots.clone(),
        stop: stop.clone(),
    };
    let beater = Beater {
        raft: raft.clone(),
        rows: rows.clone(),
        storage: storage.clone(),
        progress: progress.clone(),
        counts: counts.clone(),
        orders: order_queue,
        pressed,
        slots,
        beat,
        kept: if others.is_some() { beat.commands.saturating_mul(KEPT_BEATS) } else { 0 },
        stop: stop.clone(),
    };
    Rt::spawn(batcher.run());
    Rt::spawn(beater.run());
    Rt::spawn(watch_raft(raft.clone(), stop.clone()));
    let (asks, ask_queue) = mpsc::channel(ASKS);
    let space = OwnSpace::default();
    let answers = Answers {
        space: space.clone(),
        raft: raft.clone(),
        id,
        client: client.clone(),
        leads: leads.clone(),
        log: log_shared.clone(),
        rows: rows.clone(),
        receiving: Receiving::new(rows.clone()),
        appending: RwLock::default(),
        votes_from,
        was_member: !members.configs.is_empty(),
    };
    Rt::spawn(answers.run(ask_queue));
    let is_alone = others.is_none();
    if let Some(others) = others {
        Rt::spawn(stand_later(raft.clone(), votes_from));
        Rt::spawn(lead::follow(raft.metrics(), leads.clone(), stop.clone()));
        Rt::spawn(membership::run(raft.clone(), leads.clone()));
        Rt::spawn(bootstrap::run(raft.clone(), rows.clone(), log_shared.clone(), client, others));
    }
    let partition = Partition {
        rows,
        log: log_shared,
        progress,
        counts,
        calls,
        orders,
        command_max: entry_max,
        id,
        raft: raft.metrics(),
        leads,
        asks,
        space,
        stop,
    };
    if fresh && is_alone {
        // From now on the rows know that there was a log: one that has lost all it held never passes for a new one.
        partition.sync().await.map_err(OpenError::Replay)?;
    }
    Ok(partition)
}

/// Lets this replica stand for election as soon as it may vote: a candidate votes for itself, and the lease of a
/// leader that it acknowledged just before it was started relies on its vote.
async fn stand_later<R: RowStore, M: StateMachine>(raft: Raft<Types, Machine<R, M>>, votes_from: Duration) {
    Rt::sleep(votes_from.saturating_sub(now())).await;
    raft.runtime_config().elect(true);
}

/// Returns once the only voter leads and has replayed its log.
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

/// The members by the newest log entry that sets them, committed or not.
fn members_now(applied: &Members, contents: &Contents) -> Members {
    let logged = contents.entries.iter().rev().find_map(|logged| members_set_by(&logged.entry));
    logged.unwrap_or_else(|| applied.clone())
}

fn check_members(id: u64, has_others: bool, members: &Members) -> Result<(), OpenError> {
    let voters = members.configs.iter().flatten().count();
    if !has_others && voters > 1 {
        return Err(OpenError::NotAlone { voters });
    }
    // A replica that was just added may not have the entry yet that says so.
    if !has_others && voters == 1 && !members.votes(id) {
        return Err(OpenError::Stranger { id });
    }
    Ok(())
}

/// Stops the partition when Raft stops, for whatever reason.
async fn watch_raft<R: RowStore, M: StateMachine>(raft: Raft<Types, Machine<R, M>>, stop: Stop) {
    let mut all = raft.metrics();
    loop {
        use openraft_rt::WatchReceiver;
        let running = all.borrow_watched().running_state.clone();
        if let Err(error) = running {
            return stop.fail(format!("Raft stopped: {error}"));
        }
        if all.changed().await.is_err() {
            return stop.fail("Raft stopped");
        }
    }
}

/// The entries that a log holds beyond rows that were applied up to `applied`, in order: what opening would replay.
/// Where there are other replicas, the last ones may not be committed. `installed` is [`RowStore::installed`].
///
/// # Errors
/// As [`open`]: the log cannot be understood, or it and the rows do not fit each other.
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
