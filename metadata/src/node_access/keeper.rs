//! Stores the grants, puts them into effect, and ends those that have been withdrawn. It runs on the main leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use budget::NO_VOLUME;
use futures_util::future::join_all;
use identity::{Name, Role};
use meta_client::{CallError, MetaService};
use namespace::{Answer, Flushed, LeaseAction, LeaseRequest, LeaseResponse, Query, VolumeInfo};
use parking_lot::Mutex;
use placement::DriverError;
use remote::{Nodes, node_number};
use status::node_access::{
    AccessMode, Attempt, GrantedVolume, Grants, NodeAccessReport, NodeGrants, UngrantedRequest,
};
use tokio::time::timeout;
use types::{Errno, SessionId, VolumeId};

use super::ledger::{Audit, Due, GRACE, GRACE_MAX, Ledger, NODE, NodeRecord, SETTINGS, Settings};
use super::{Gate, Ungranted, Volumes};
use crate::{Fencing, SILENT};

const TICK: Duration = Duration::from_secs(1);

/// The operator counts as running for this long after it has sent grants.
const CONFIRMED: Duration = Duration::from_secs(45);

/// How long the ID of a gateway's volume is used before its name is looked up again.
const NAME_VALID: Duration = Duration::from_secs(60);

/// The timeout of a call to a partition that new grants wait for.
const CALL_WITHIN: Duration = Duration::from_secs(2);

/// The timeout for the mounts of a volume to flush. It is longer than the lease server waits.
const FLUSH_WITHIN: Duration = Duration::from_secs(15);

/// The most records that are written, and grants that are ended, at once.
const AT_ONCE: usize = 64;

/// The most refusals in the status.
const REPORTED_MAX: usize = 20;

/// Why a join token does not admit a node under its name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LimitError {
    /// The earlier holder of the name still has a certificate, which would get the new volumes too.
    #[error("node {0} has joined before with a token for other volumes; choose another name with --node")]
    NameIsLimited(String),
    /// The limit may not be stored.
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// The grants, for one leadership.
pub(crate) struct Keeper {
    nodes: Arc<Nodes>,
    /// Any name of this cluster.
    own: Name,
    gate: Arc<Gate>,
    ledger: Mutex<Ledger>,
    /// Held while records are changed. It protects the IDs of the volumes that gateways name, and when each was looked up.
    writing: tokio::sync::Mutex<BTreeMap<String, (Instant, u32)>>,
    began: Instant,
    /// When the operator's grants were last stored.
    confirmed: Mutex<Option<Instant>>,
    /// Whether those have left the mode to the cluster.
    is_default_mode: AtomicBool,
    /// When the settings last changed, or this leadership began.
    audited_since: Mutex<Instant>,
}

impl Keeper {
    /// Reads the records and puts them into effect. `is_empty` says that the cluster has no volumes.
    pub(crate) fn load(nodes: Arc<Nodes>, own: Name, is_empty: bool) -> Arc<Keeper> {
        let mut ledger = Ledger::default();
        let stored: Option<Settings> = nodes.driver().record(SETTINGS);
        ledger.settings = stored.unwrap_or(Settings { enforces_by_default: is_empty, ..Settings::default() });
        for (node, record) in nodes.driver().records_under(NODE) {
            ledger.enter(node, record);
        }
        let (gate, writing, confirmed, is_default_mode) = Default::default();
        let (ledger, began) = (Mutex::new(ledger), Instant::now());
        let audited_since = Mutex::new(began);
        let keeper =
            Keeper { nodes, own, gate, ledger, writing, began, confirmed, is_default_mode, audited_since };
        keeper.publish();
        Arc::new(keeper)
    }

    /// The gate of partition 0, which also has the refusals of the others.
    pub(crate) fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate)
    }

    fn number_of(&self, node: &str) -> u64 {
        node_number(&Name { cluster: self.own.cluster, role: Role::Client, node: node.to_owned() })
    }

    fn publish(&self) {
        let ledger = self.ledger.lock();
        self.gate.set(ledger.table(|node| self.number_of(node)));
    }

    /// Publishes a change that may take away what agents remember.
    fn publish_to_agents(&self) {
        self.publish();
        self.nodes.access_changes().note(None);
    }

    async fn store(&self, node: &str, record: &NodeRecord) -> Result<(), DriverError> {
        let (driver, key) = (self.nodes.driver(), format!("{NODE}{node}"));
        match *record == NodeRecord::default() {
            true => driver.delete_record(&key).await?,
            false => driver.put_record(&key, record).await?,
        }
        self.ledger.lock().enter(node.to_owned(), record.clone());
        Ok(())
    }

    /// The ID of the volume with this name, if there is one.
    pub(crate) async fn find(&self, name: &str) -> Result<Option<u32>, CallError> {
        let read = self.nodes.driver().shared_service().read(Query::VolumeByName { name: name.into() });
        let timed_out = |_| CallError::Lost("a metadata partition does not answer".into());
        Ok(match timeout(CALL_WITHIN, read).await.map_err(timed_out)?? {
            Answer::Volume(volume) => Some(volume.id.0),
            _ => None,
        })
    }

    /// Replaces the grants of Kubernetes, durably. A node whose record cannot be stored does not hold up the others.
    pub(crate) async fn set(&self, grants: Grants) -> Result<(), DriverError> {
        let mut ids = self.writing.lock().await;
        self.look_up(&grants, &mut ids).await;
        let id_of = |volume: &GrantedVolume| match volume {
            GrantedVolume::Id(id) => Some(*id),
            GrantedVolume::Name(name) => ids.get(name).map(|(_, id)| *id),
        };
        let volumes = |own: &NodeGrants| -> Volumes {
            let read = own.read.iter().filter_map(id_of).map(|id| (id, false));
            read.chain(own.write.iter().filter_map(id_of).map(|id| (id, true))).collect()
        };
        let wanted = grants.nodes.iter().map(|(node, own)| (node.clone(), volumes(own))).collect();
        let (changes, mut outcome) = (self.ledger.lock().changes(wanted), Ok::<(), DriverError>(()));
        for part in changes.chunks(AT_ONCE) {
            let stores: Vec<_> = part.iter().map(|(node, record)| self.store(node, record)).collect();
            for ((node, _), stored) in part.iter().zip(join_all(stores).await) {
                match stored {
                    // No retry helps, and one tenant must not keep the grants of all others from ending.
                    Err(DriverError::Refused(Errno::EINVAL)) => {
                        request_id::warn_limited!(
                            node,
                            "the pods of a node name too many claims; it gets no new grants"
                        );
                    }
                    stored => outcome = outcome.and(stored),
                }
            }
            self.publish();
        }
        // Last, so that no node is refused for a grant that is yet to be stored.
        outcome?;
        let before = self.ledger.lock().settings.clone();
        let settings = before.with(grants.mode, grants.exempt, self.audit());
        if settings != before {
            self.nodes.driver().put_record(SETTINGS, &settings).await?;
            tracing::info!(mode = ?settings.mode, exempt = ?settings.exempt, "changed the limits of nodes to their volumes");
            self.ledger.lock().settings = settings;
            *self.audited_since.lock() = Instant::now();
            self.publish_to_agents();
        }
        self.is_default_mode.store(grants.mode.is_none(), Ordering::Relaxed);
        *self.confirmed.lock() = Some(Instant::now());
        Ok(())
    }

    fn audit(&self) -> Audit {
        let lasted = self.audited_since.lock().elapsed();
        Audit { level: self.nodes.driver().level(), has_refusals: !self.gate.refusals().is_empty(), lasted }
    }

    /// Brings the IDs of the volumes that gateways name up to date. One that cannot be looked up now keeps its ID.
    async fn look_up(&self, grants: &Grants, ids: &mut BTreeMap<String, (Instant, u32)>) {
        let mut names = BTreeSet::new();
        for own in grants.nodes.values() {
            for volume in own.read.iter().chain(&own.write) {
                if let GrantedVolume::Name(name) = volume {
                    names.insert(name.clone());
                }
            }
        }
        ids.retain(|name, _| names.contains(name));
        names.retain(|name| ids.get(name).is_none_or(|(at, _)| at.elapsed() >= NAME_VALID));
        let finds: Vec<_> = names.iter().map(|name| self.find(name)).collect();
        let all = join_all(finds).await;
        for (name, found) in names.into_iter().zip(all) {
            if let Some(id) = found.ok().flatten().or(ids.get(&name).map(|(_, id)| *id)) {
                ids.insert(name, (Instant::now(), id));
            }
        }
    }

    /// Limits a node that joins to the `volumes` of its token, durably, or lifts its limit if there are none. `owner` identifies its
    /// data directory. Only that directory can change the limit later.
    pub(crate) async fn limit(&self, node: &str, owner: String, volumes: Volumes) -> Result<(), LimitError> {
        let _writing = self.writing.lock().await;
        let before = self.ledger.lock().record(node);
        if before.owner.as_ref().is_some_and(|known| *known != owner) && before.granted != volumes {
            return Err(LimitError::NameIsLimited(node.to_owned()));
        }
        let record = match volumes.is_empty() {
            true => NodeRecord::default(),
            // The first owner stays, because its certificate does.
            false => NodeRecord { owner: before.owner.clone().or(Some(owner)), ..before.with(volumes) },
        };
        if record != before {
            self.store(node, &record).await?;
            self.publish_to_agents();
        }
        Ok(())
    }

    /// Limits a node to no more than the volumes in its certificate, durably. A restore may have lost its limit, or brought back
    /// a wider one.
    pub(crate) async fn narrow(
        &self,
        node: &str,
        owner: String,
        mut volumes: BTreeSet<u32>,
    ) -> Result<(), DriverError> {
        let _writing = self.writing.lock().await;
        let before = self.ledger.lock().record(node);
        volumes.retain(|id| before.owner.is_none() || before.granted.contains_key(id));
        let granted = volumes.into_iter().map(|id| (id, true)).collect();
        let record = NodeRecord { owner: before.owner.clone().or(Some(owner)), ..before.with(granted) };
        if record != before {
            self.store(node, &record).await?;
            self.publish_to_agents();
        }
        Ok(())
    }

    /// The volumes for a client's next certificate; empty if no token has limited it.
    pub(crate) fn limit_of(&self, node: &str) -> BTreeSet<u32> {
        let NodeRecord { granted, owner, .. } = self.ledger.lock().record(node);
        match owner {
            None => BTreeSet::new(),
            Some(_) if granted.is_empty() => BTreeSet::from([NO_VOLUME.0]),
            Some(_) => granted.into_keys().collect(),
        }
    }

    /// Ends withdrawn grants and logs refusals, until it is dropped. `service` and `fencing` reach all partitions.
    pub(crate) async fn run(&self, service: &dyn MetaService, fencing: &Fencing) {
        let (mut logged, mut last) = (BTreeSet::new(), Instant::now());
        loop {
            clock::sleep_aligned(TICK).await;
            let refusals = self.gate.refusals();
            logged = self.log_refusals(&refusals, &logged);
            for part in refusals.chunks(AT_ONCE) {
                let spares: Vec<_> = part.iter().map(|refusal| self.spare(refusal, service)).collect();
                for error in join_all(spares).await.into_iter().filter_map(Result::err) {
                    tracing::debug!(%error, "cannot give a mount its grace period; will retry");
                }
            }
            // A pause of this process does not count.
            let time = std::mem::replace(&mut last, Instant::now()).elapsed().min(FLUSH_WITHIN);
            let due = self.advance(time);
            for part in due.chunks(AT_ONCE) {
                let ends: Vec<_> = part.iter().map(|due| self.end(due, service, fencing)).collect();
                for error in join_all(ends).await.into_iter().filter_map(Result::err) {
                    tracing::debug!(%error, "cannot end a node's access to a volume; will retry");
                }
                self.publish();
            }
        }
    }

    /// Treats a mount that was open before its node was limited like one whose last pod is gone. It would otherwise wait for good,
    /// and keep its volume from other nodes.
    async fn spare(&self, refusal: &Ungranted, service: &dyn MetaService) -> anyhow::Result<()> {
        let (number, volume) = (refusal.node, VolumeId(refusal.volume));
        let is_waiting = refusal.attempt == Attempt::Use && self.gate.table().is_enforced(number);
        let Some(node) = self.nodes.name_of(number).filter(|_| is_waiting) else { return Ok(()) };
        let record = || {
            let mut record = self.ledger.lock().record(&node);
            record.spare(volume.0).then_some(record)
        };
        if record().is_none() {
            return Ok(());
        }
        let sessions = timeout(CALL_WITHIN, service.read(Query::Sessions { volume })).await??;
        if !matches!(sessions, Answer::Sessions(open) if open.iter().any(|open| open.node == number)) {
            return Ok(());
        }
        let _writing = self.writing.lock().await;
        if let Some(record) = record() {
            tracing::warn!(node, %volume, "a node has a volume open without a grant; its mount ends after the grace period");
            self.store(&node, &record).await?;
            self.publish();
        }
        Ok(())
    }

    fn advance(&self, time: Duration) -> Vec<Due> {
        let is_confirmed = self.confirmed.lock().is_some_and(|at| at.elapsed() < CONFIRMED);
        let is_heard = |node: &str| self.nodes.silent(self.number_of(node)) < SILENT;
        let mut ledger = self.ledger.lock();
        let silent = ledger.silent.clone();
        let due = ledger.advance(time, is_confirmed, is_heard);
        let has_changed = ledger.silent != silent;
        drop(ledger);
        if has_changed {
            self.publish_to_agents();
        }
        due
    }

    /// Ends a withdrawn grant, unless the node may still need it. A session is closed only if it has just stored its writes.
    async fn end(&self, due: &Due, service: &dyn MetaService, fencing: &Fencing) -> anyhow::Result<()> {
        let (node, number, volume) = (&due.node, self.number_of(&due.node), VolumeId(due.volume));
        let mut sessions = match timeout(CALL_WITHIN, service.read(Query::Sessions { volume })).await?? {
            Answer::Sessions(open) => open,
            _ => Vec::new(),
        };
        sessions.retain(|open| open.node == number && self.gate.table().is_enforced(number));
        let mut is_flushed = sessions.is_empty();
        if !is_flushed && due.counted >= GRACE {
            let action = LeaseAction::FlushMounts;
            let flush = service.lease(LeaseRequest { volume, session: SessionId(0), generation: 0, action });
            is_flushed = matches!(timeout(FLUSH_WITHIN, flush).await??, LeaseResponse::Flushed(Flushed::All));
        }
        if !is_flushed && due.counted < GRACE_MAX {
            return Ok(());
        }
        let _writing = self.writing.lock().await;
        let (is_still, mut record) = {
            let ledger = self.ledger.lock();
            (ledger.is_still(due), ledger.record(node))
        };
        if !is_still {
            return Ok(());
        }
        if !is_flushed {
            tracing::warn!(node, %volume, "a node has lost its grant before it stored its writes; its mount waits from now on");
        } else if !record.granted.contains_key(&due.volume) {
            for open in sessions {
                tracing::warn!(node, %volume, session = %open.session, "closing the session of a node that has lost its grant");
                timeout(CALL_WITHIN, fencing.evict(volume, open.session)).await??;
            }
        }
        record.withdrawn.remove(&due.volume);
        if !is_flushed && !record.granted.contains_key(&due.volume) {
            record.ended.insert(due.volume);
        }
        self.store(node, &record).await?;
        // Agents hear of closed sessions anyway.
        if !is_flushed {
            self.publish_to_agents();
        }
        Ok(())
    }

    fn name_of(&self, node: u64) -> String {
        self.nodes.name_of(node).unwrap_or_else(|| format!("{node:016x}"))
    }

    /// Logs the refusals that are not in `logged`, and returns all.
    fn log_refusals(&self, all: &[Ungranted], logged: &BTreeSet<(u64, u32)>) -> BTreeSet<(u64, u32)> {
        let table = self.gate.table();
        for &Ungranted { node, volume, attempt, .. } in all {
            if !logged.contains(&(node, volume)) {
                let outcome = if table.is_enforced(node) { "refused" } else { "would refuse" };
                let node = self.name_of(node);
                tracing::warn!(node, volume, %attempt, "{outcome} a node that has no grant for a volume");
            }
        }
        all.iter().map(|refusal| (refusal.node, refusal.volume)).collect()
    }

    /// The status, if any node is limited. `volumes` lists all volumes, for their names.
    pub(crate) fn report(&self, volumes: impl FnOnce() -> Vec<VolumeInfo>) -> Option<NodeAccessReport> {
        let (settings, limited) = {
            let ledger = self.ledger.lock();
            (ledger.settings.clone(), ledger.limited())
        };
        let all = self.gate.refusals();
        let volumes = if all.is_empty() { Vec::new() } else { volumes() };
        let describe = |&Ungranted { node, volume, attempt, age_seconds }: &Ungranted| {
            let found = volumes.iter().find(|one| one.id.0 == volume && !one.is_deleted());
            let volume = found.map_or(volume.to_string(), |one| String::from_utf8_lossy(&one.name).into());
            UngrantedRequest { node: self.name_of(node), volume, attempt, age_seconds }
        };
        let age = self.confirmed.lock().unwrap_or(self.began).elapsed();
        let is_waiting =
            settings.mode == Some(AccessMode::Audit) && self.is_default_mode.load(Ordering::Relaxed);
        (settings.mode.is_some() || !limited.is_empty()).then(|| NodeAccessReport {
            mode: settings.mode,
            enforcement_waits_for: if is_waiting { self.audit().waits_for() } else { None },
            exempt: settings.exempt.into_iter().collect(),
            limited,
            grants_age_seconds: settings.mode.map(|_| age.as_secs()),
            refused: all.len() as u64,
            refusals: all.iter().take(REPORTED_MAX).map(describe).collect(),
        })
    }
}
