//! Implements openraft's state machine interface: applies log entries as batches of row changes, and installs
//! snapshots.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, StreamExt};
use namespace::{Batch, Entry, Reply, Rows, RowsError};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use openraft_rt::AsyncRuntime;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::log::LogShared;
use crate::raft_types::{LogIdT, StoredMembershipT, Types, members_set_by, stored_membership};
use crate::record::Position;
use crate::rows::{Applied, RowStore};
use crate::runtime::Rt;
use crate::snapshot::members_in;
use crate::stop::Stop;

/// Interprets a group's log entries. It must be deterministic: the same entry and rows always give the same changes
/// and replies.
pub trait StateMachine: Send + Sync + 'static {
    /// Encodes an entry for the log.
    fn encode(&self, entry: &Entry) -> Vec<u8>;

    /// Computes the row changes of an encoded entry, and one reply for each of its commands.
    fn apply(&self, rows: &dyn Rows, entry: &[u8]) -> Result<(Batch, Vec<Reply>), RowsError>;
}

/// The state machine of files and directories.
#[derive(Clone, Copy, Debug, Default)]
pub struct Namespace;

impl StateMachine for Namespace {
    fn encode(&self, entry: &Entry) -> Vec<u8> {
        namespace::encode_entry(entry)
    }

    fn apply(&self, rows: &dyn Rows, entry: &[u8]) -> Result<(Batch, Vec<Reply>), RowsError> {
        let entry = namespace::decode_entry(entry)
            .map_err(|error| RowsError(format!("invalid log entry: {error}")))?;
        namespace::apply(rows, &entry)
    }
}

/// The apply and sync progress of a replica, shared by the state machine, the checkpoint task and the statistics.
pub(crate) struct Progress {
    /// The last applied log entry.
    pub(crate) applied: watch::Sender<Option<Position>>,
    /// The position up to which the rows are durable. The log may be purged up to there.
    pub(crate) synced: Mutex<Option<Applied>>,
    /// Commands that were applied since the partition was opened.
    pub(crate) commands: AtomicU64,
    /// The encoded size of the entries that had those commands.
    pub(crate) command_bytes: AtomicU64,
}

impl Progress {
    pub(crate) fn synced(&self) -> Option<Applied> {
        self.synced.lock().clone()
    }

    /// Records that the rows are durable up to `applied`. An older position is ignored; it comes from a sync that ran
    /// while a snapshot replaced the rows.
    pub(crate) fn note_synced(&self, applied: Applied) {
        let mut synced = self.synced.lock();
        if synced.as_ref().is_none_or(|synced| synced.position <= applied.position) {
            *synced = Some(applied);
        }
    }
}

/// Applies entries to rows.
pub(crate) struct Machine<R, M> {
    pub(crate) rows: Arc<R>,
    pub(crate) machine: Arc<M>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) log: Arc<LogShared>,
    /// Whether the group can have other replicas, which may need a snapshot of these rows.
    pub(crate) has_others: bool,
    pub(crate) stop: Stop,
}

impl<R: RowStore, M: StateMachine> Machine<R, M> {
    fn apply_one(&self, entry: &crate::raft_types::EntryT) -> Result<Vec<Reply>, RowsError> {
        let before = self.rows.applied();
        let position = Position::from(entry.log_id);
        let members = members_set_by(entry).unwrap_or(before.members);
        let (batch, replies) = match &entry.payload {
            EntryPayload::Normal(proposal) => self.machine.apply(&self.rows.view(), &proposal.0)?,
            EntryPayload::Blank | EntryPayload::Membership(_) => (Batch::new(), Vec::new()),
        };
        self.rows.commit(batch, Applied { position: Some(position), members })?;
        self.progress.commands.fetch_add(replies.len() as u64, Ordering::Relaxed);
        if let EntryPayload::Normal(proposal) = &entry.payload {
            self.progress.command_bytes.fetch_add(proposal.0.len() as u64, Ordering::Relaxed);
        }
        self.progress.applied.send_replace(Some(position));
        Ok(replies)
    }
}

/// The content of an openraft snapshot.
pub(crate) enum Snapshot<R: RowStore> {
    /// No rows. Such a snapshot only tells openraft how far it may purge the log.
    Report,
    /// All rows, to be sent to another replica. The receiver must support feature level `level`.
    Frozen { rows: R::Frozen, level: u32 },
    /// All rows, received from another replica.
    Staged(R::Staged),
}

/// Builds a snapshot without rows, which reports the synced position to openraft.
pub(crate) struct SyncedReport<R>(Applied, PhantomData<fn() -> R>);

impl<R: RowStore> RaftSnapshotBuilder<Types> for SyncedReport<R> {
    type SnapshotData = Snapshot<R>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Snapshot<R>>, io::Error> {
        Ok(snapshot(&self.0, Snapshot::Report))
    }
}

fn snapshot<R: RowStore>(applied: &Applied, data: Snapshot<R>) -> SnapshotOf<Types, Snapshot<R>> {
    SnapshotOf::<Types, Snapshot<R>> {
        meta: SnapshotMetaOf::<Types> {
            last_log_id: applied.position.map(Into::into),
            last_membership: stored_membership(&applied.members),
        },
        snapshot: data,
    }
}

impl<R: RowStore, M: StateMachine> RaftStateMachine<Types> for Machine<R, M> {
    type SnapshotData = Snapshot<R>;
    type SnapshotBuilder = SyncedReport<R>;

    async fn applied_state(&mut self) -> Result<(Option<LogIdT>, StoredMembershipT), io::Error> {
        let applied = self.rows.applied();
        Ok((applied.position.map(Into::into), stored_membership(&applied.members)))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            // A quorum of other replicas may commit an entry before it is durable here. Wait, so that the rows never
            // get ahead of the local log. Otherwise recovery could not tell a log that lost its tail from one that
            // never had it.
            self.log.is_durable(entry.log_id.into()).await;
            // Each entry gets its own batch, because the next entry must see its changes. Committing a batch needs no
            // I/O.
            match self.apply_one(&entry) {
                Ok(replies) => {
                    if let Some(responder) = responder {
                        responder.send(replies);
                    }
                }
                Err(error) => {
                    self.stop.fail(format!("cannot apply entry {}: {error}", entry.log_id));
                    return Err(io::Error::other(error));
                }
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SyncedReport<R>> {
        if planted_bugs::is(planted_bugs::Bug::PurgePastSynced) {
            return Some(SyncedReport(self.rows.applied(), PhantomData));
        }
        self.progress.synced().map(|applied| SyncedReport(applied, PhantomData))
    }

    async fn get_snapshot_builder(&mut self) -> SyncedReport<R> {
        SyncedReport(self.progress.synced().unwrap_or_default(), PhantomData)
    }

    /// The new rows are durable on return. openraft purges the log afterwards.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        data: Snapshot<R>,
    ) -> Result<(), io::Error> {
        let Snapshot::Staged(staged) = data else {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "this snapshot has no rows"));
        };
        let applied = Applied { position: meta.last_log_id.map(Into::into), members: members_in(meta) };
        let (rows, installed) = (Arc::clone(&self.rows), applied.clone());
        let done = Rt::spawn_blocking(move || rows.install(staged, installed)).await;
        if let Err(error) =
            done.map_err(|error| error.to_string()).and_then(|done| done.map_err(|error| error.to_string()))
        {
            self.stop.fail(format!("cannot install a snapshot from another replica: {error}"));
            return Err(io::Error::other(error));
        }
        let position = applied.position;
        self.progress.note_synced(applied);
        self.progress.applied.send_replace(position);
        self.log.installed.send_replace(position);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, Snapshot<R>>>, io::Error> {
        if self.has_others {
            let (applied, rows) = self.rows.freeze().map_err(io::Error::other)?;
            // Read the level after freezing the rows. The level never falls, so this is at least the level of the
            // frozen rows.
            let level = self.rows.feature_level().map_err(io::Error::other)?;
            let data = Snapshot::Frozen { rows, level };
            return Ok(applied.position.is_some().then(|| snapshot(&applied, data)));
        }
        let synced = self.progress.synced();
        Ok(synced
            .filter(|applied| applied.position.is_some())
            .map(|applied| snapshot(&applied, Snapshot::Report)))
    }
}
