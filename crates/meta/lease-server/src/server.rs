//! The wrapper around a metadata service, and its clock.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use leases::Table;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Envelope, LeaseAction, LeaseRequest, LeaseResponse, OpenSession, Query, Reply, open_sessions,
    sessions_of,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use types::VolumeId;

use crate::changes::SendBy;
use crate::late::LateHolder;
use crate::stats::{Counters, LeaseStats, VolumeLeases};
use crate::traffic::{Traffic, intent_rate};
use crate::volume::Volume;

/// How often the clock is read and silent sessions are looked for.
const TICK: Duration = Duration::from_millis(250);

/// After so many ticks, blocked files and the feature level are checked again.
const TICKS_PER_RECHECK: u64 = 4;

/// The most that the clock advances between two readings.
const STEP_MAX: Duration = Duration::from_secs(1);

/// A metadata service that grants leases. See the crate.
pub struct LeaseServer(Arc<Server>);

pub(crate) struct Server {
    pub(crate) common: Arc<Common>,
    volumes: Mutex<BTreeMap<VolumeId, Arc<Volume>>>,
}

/// Returns the name of a node, if it is known.
type NodeNames = Box<dyn Fn(u64) -> Option<String> + Send + Sync>;

/// Returns whether no volume should use the intent log.
type IntentsPaused = Box<dyn Fn() -> bool + Send + Sync>;

/// What all volumes share.
pub(crate) struct Common {
    pub(crate) service: Arc<dyn MetaService>,
    /// A random number that tells this leadership from others.
    pub(crate) leader: u64,
    pub(crate) counters: Counters,
    pub(crate) traffic: Mutex<Traffic>,
    /// The feature level is known to allow scopes.
    pub(crate) has_scopes: AtomicBool,
    node_names: OnceLock<NodeNames>,
    pub(crate) intents_paused: OnceLock<IntentsPaused>,
    /// The last reading of the real clock, and the lease time that it corresponded to.
    clock: Mutex<(Instant, Duration)>,
}

impl Common {
    /// The time since this leadership began, excluding periods in which the process was suspended. No poll could arrive
    /// during those, so they must not count as a session's silence.
    pub(crate) fn now(&self) -> Duration {
        let mut clock = self.clock.lock();
        let now = Instant::now();
        *clock = (now, clock.1 + STEP_MAX.min(now - clock.0));
        clock.1
    }

    /// The name of a node, or else its number.
    pub(crate) fn node_name(&self, node: u64) -> String {
        self.node_names.get().and_then(|name_of| name_of(node)).unwrap_or_else(|| format!("{node:016x}"))
    }

    pub(crate) async fn sessions(&self, volume: VolumeId) -> Result<Vec<OpenSession>, CallError> {
        let rows = self.rows(sessions_of(volume)).await?;
        open_sessions(volume, &rows).map_err(|error| CallError::Stopped(error.to_string()))
    }

    pub(crate) async fn rows(&self, query: Query) -> Result<Vec<(Vec<u8>, Vec<u8>)>, CallError> {
        self.service.read(query).await?.into_rows().map_err(CallError::of_answer)
    }
}

impl LeaseServer {
    /// Wraps a service that has just become the leader. Needs a tokio runtime with a timer.
    pub fn start(service: Arc<dyn MetaService>) -> Arc<LeaseServer> {
        let (leader, clock) = (RandomState::new().hash_one(0), Mutex::new((Instant::now(), Duration::ZERO)));
        let (counters, has_scopes, node_names, intents_paused) = Default::default();
        let traffic = Mutex::new(Traffic::new(intent_rate()));
        let common = Arc::new(Common {
            service,
            leader,
            counters,
            traffic,
            has_scopes,
            node_names,
            intents_paused,
            clock,
        });
        let server = Arc::new(Server { common, volumes: Mutex::default() });
        tokio::spawn(tick(Arc::downgrade(&server)));
        Arc::new(LeaseServer(server))
    }

    /// Advises all mounts against the intent log while `is_paused` returns true. Only the first call has an effect.
    pub fn pause_intents_while(&self, is_paused: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.0.common.intents_paused.set(Box::new(is_paused));
    }

    /// The counters, and the totals of all volumes' leases.
    pub fn stats(&self) -> LeaseStats {
        self.stats_and_leases().0
    }

    /// The same, and the leases of each volume that has been used under this leader.
    pub fn stats_and_leases(&self) -> (LeaseStats, Vec<(VolumeId, VolumeLeases)>) {
        let volumes: Vec<_> = self.0.all().iter().map(|volume| (volume.id, volume.report())).collect();
        (self.0.common.counters.with_held(&volumes), volumes)
    }

    /// Lets the log show the names of nodes instead of their numbers.
    pub fn name_nodes(&self, name_of: impl Fn(u64) -> Option<String> + Send + Sync + 'static) {
        let _ = self.0.common.node_names.set(Box::new(name_of));
    }

    /// The name of a node, or else its number in hexadecimal digits.
    pub fn node_name(&self, node: u64) -> String {
        self.0.common.node_name(node)
    }

    /// The sessions of all volumes that keep others waiting, or did so in the last ten minutes.
    pub fn late_holders(&self) -> Vec<LateHolder> {
        self.0.all().iter().flat_map(|volume| volume.late_holders()).collect()
    }
}

async fn tick(server: Weak<Server>) {
    for ticks in 1_u64.. {
        tokio::time::sleep(TICK).await;
        let Some(server) = server.upgrade() else { return };
        let now = server.common.now();
        server.common.traffic.lock().tick(now);
        for volume in server.all() {
            volume.with(Table::tick);
            volume.watch_late();
            volume.delete_evicted_scopes();
            volume.refresh_scopes(ticks.is_multiple_of(TICKS_PER_RECHECK));
        }
        if ticks.is_multiple_of(TICKS_PER_RECHECK) {
            server.all().iter().for_each(Volume::recheck_blocked);
        }
    }
}

impl Server {
    pub(crate) fn volumes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Arc<Volume>>> {
        self.volumes.lock()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Volume>> {
        self.volumes().values().cloned().collect()
    }

    pub(crate) fn loaded(&self, id: VolumeId) -> Option<Arc<Volume>> {
        self.volumes().get(&id).cloned()
    }

    /// The leases of a volume. At the first call they are those that the rows say its sessions may hold.
    pub(crate) async fn volume(&self, id: VolumeId) -> Result<Arc<Volume>, CallError> {
        if let Some(volume) = self.loaded(id) {
            return Ok(volume);
        }
        let open = self.common.sessions(id).await?;
        let blocked = self.common.blocked_files(id, &open).await?;
        let scopes = namespace::lease_scopes(&self.common.rows(namespace::rows_of_lease_scopes(id)).await?);
        let mut scopes = BTreeMap::from_iter(scopes.map_err(|error| CallError::Stopped(error.to_string()))?);
        let create = || {
            let recorded =
                open.iter().map(|open| (open.info.session, open.leases, scopes.remove(&open.info.session)));
            let mut table = Table::new(recorded, Duration::ZERO);
            scopes.iter().for_each(|(evicted, scope)| table.inherit_evicted(*evicted, scope));
            let volume = Volume::new(id, table, Arc::clone(&self.common));
            open.iter().for_each(|open| volume.late().note_node(open.info.session, open.info.node));
            volume.set_blocked(blocked);
            volume
        };
        Ok(Arc::clone(self.volumes().entry(id).or_insert_with(create)))
    }
}

impl MetaService for LeaseServer {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let send: SendBy = |service, envelope| service.call(envelope);
        self.0.call(envelope, send)
    }

    fn call_promised(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let send: SendBy = |service, envelope| service.call_promised(envelope);
        self.0.call(envelope, send)
    }

    fn read_only(&self) -> Option<String> {
        self.0.common.service.read_only()
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let is_of_inode = |key: &Vec<u8>| matches!(namespace::home(key), namespace::RowOwner::Inode(_));
        let is_of_files = match &query {
            Query::Rows { from, .. } => is_of_inode(from),
            Query::RowsAt { keys } => keys.first().is_some_and(is_of_inode),
            query => query.target().is_some(),
        };
        self.0.common.counters.reads.add(is_of_files.into());
        self.0.read(None, query)
    }

    fn lease(&self, request: LeaseRequest) -> MetaFuture<LeaseResponse> {
        let is_read = matches!(
            request.action,
            LeaseAction::Acquire { .. } | LeaseAction::AcquireOnly { .. } | LeaseAction::Read { .. }
        );
        self.0.common.counters.reads.add(is_read.into());
        let server = Arc::clone(&self.0);
        Box::pin(async move { server.answer(request).await })
    }
}
