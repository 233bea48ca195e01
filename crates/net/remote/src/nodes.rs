//! Membership: the live nodes, as the metadata service knows them by heartbeats. It is in memory only.

mod caches;
mod departures;
mod devices;
mod foreign;
pub(crate) mod liveness;
mod outage;
mod own_disks;
mod publishing;
mod replaced;
mod restarts;
mod storage_network;
mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use extents::{BadCopy, Placement};
use identity::{Credentials, Name};
use parking_lot::Mutex;
use placement::{Driver, FragmentsStamp};
use rpc::Limits;
use status::access::AccessRequest;
use status::admin::AdminAnswer;
use store::DiskId;
use types::{DeviceClass, Feature};

use crate::access::changes::AccessChanges;
use crate::access::removed::RemovedNodes;
use crate::agent_link::AgentLink;
use crate::agent_status::DiskCounters;
use crate::members::Members;
use crate::messages::{HereCall, Malformed, address, disk_id};
use crate::nodes::devices::Devices;
use crate::nodes::foreign::ForeignDisks;
use crate::nodes::own_disks::OwnDisks;
use crate::nodes::publishing::Published;
use crate::nodes::restarts::Process;
use crate::nodes::twins::Twins;
use crate::remote_store::{RemoteStore, Said};
use crate::storage_link;
use crate::wire::node_number;

/// A node without a heartbeat for this long is reported to the placement driver as absent; that has timeouts of its own.
const SILENT: Duration = Duration::from_secs(3);

/// The heartbeat timeout once a client has reported one of the node's disks. The client's own timeout expires no
/// earlier than this after a heartbeat.
const SILENT_IF_REPORTED: Duration = Duration::from_secs(2);

/// A client that was heard within this time is live, and may write.
const WRITES: Duration = Duration::from_secs(15);

/// How often silent nodes are looked for, and the map is published.
const BEAT: Duration = Duration::from_millis(500);

/// After a start, the first map waits this long unless all disks report sooner. Clients keep their last map meanwhile;
/// an early map would make disks without a heartbeat look lost.
const FIRST_MAP_WITHIN: Duration = Duration::from_millis(800);

/// The most refused disks that are kept for each node.
const REFUSED_MAX: usize = 16;

/// A node with mounts.
struct Client {
    name: String,
    heard: Instant,
    /// When the first client returned from an outage that this client shared. This client's silence counts from then.
    excused: Option<Instant>,
    /// The highest feature level that it supports; `None` until it has asked for the map, which the operator never does.
    level: Option<u32>,
    /// It has not written recently. A client of release 0.1 never says so.
    is_idle: bool,
}

impl Client {
    fn silent_since(&self) -> Instant {
        self.excused.unwrap_or(self.heard)
    }
}

/// A node with disks.
struct Agent {
    heard: Instant,
    is_here: bool,
    /// As of its last heartbeat.
    process: Process,
    link: Arc<AgentLink>,
    disks: BTreeMap<DiskId, Arc<RemoteStore>>,
    /// Why it does not use other disks, in a sentence each.
    refused: Vec<String>,
    counters: Vec<DiskCounters>,
    /// The storage network in which it has no address; empty if there is none.
    missing_network: String,
    twins: Twins,
}

/// What a heartbeat has changed.
struct Changes {
    /// It is the node's first heartbeat to this leader.
    is_first: bool,
    /// Disks that are new on the node, or can be reached again.
    arrived: Vec<(DiskId, Arc<RemoteStore>)>,
    /// Disks that the node no longer has.
    gone: Vec<DiskId>,
    /// Disks whose agent process has changed.
    restarted: BTreeSet<DiskId>,
    /// Its disks have served clients since the last heartbeat.
    has_served: bool,
    /// A sentence for each of its disks that another node serves.
    duplicates: Vec<String>,
}

/// A node with disks, for `status`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeStatus {
    /// Its name.
    pub name: String,
    /// The address of its agent.
    pub at: Option<SocketAddr>,
    /// The time since its last heartbeat.
    pub silent: Duration,
    /// The highest feature level that its agent supports.
    pub level: u32,
    /// Its disks.
    pub disks: Vec<DiskId>,
    /// Free bytes of each disk that works, while the node is alive.
    pub free: BTreeMap<DiskId, u64>,
    /// Why it does not use other configured disks, in a sentence each.
    pub refused: Vec<String>,
    /// The counters of its disks, as of its last heartbeat.
    pub counters: Vec<DiskCounters>,
}

/// The membership of a cluster, and the publisher of its map.
pub struct Nodes {
    driver: Arc<Driver>,
    who: Arc<Credentials>,
    limits: Limits,
    began: Instant,
    agents: Mutex<BTreeMap<String, Agent>>,
    /// When each client was last heard, by the number of its node.
    clients: Mutex<BTreeMap<u64, Client>>,
    /// When any node was last heard.
    contact: Mutex<Instant>,
    map: Published,
    access_changes: Arc<AccessChanges>,
    removed: RemovedNodes,
    members: Members,
    devices: Devices,
    foreign: ForeignDisks,
    own_disks: OnceLock<OwnDisks>,
}

impl Nodes {
    /// Starts without any node. Runs in the current tokio runtime until it is dropped.
    pub fn start(
        driver: Arc<Driver>,
        who: Arc<Credentials>,
        limits: Limits,
    ) -> Result<Arc<Nodes>, getrandom::Error> {
        let mut life = [0; 8];
        getrandom::fill(&mut life)?;
        let life = u64::from_le_bytes(life) | 1;
        let access_changes = Arc::new(AccessChanges::new(life));
        let nodes = Arc::new(Nodes {
            removed: RemovedNodes::load(Arc::clone(&driver), Arc::clone(&access_changes)),
            access_changes,
            devices: Devices::load(&driver),
            driver,
            who,
            limits,
            began: Instant::now(),
            members: Members::default(),
            foreign: ForeignDisks::default(),
            own_disks: OnceLock::new(),
            agents: Mutex::default(),
            clients: Mutex::default(),
            contact: Mutex::new(Instant::now()),
            map: Published::new(life),
        });
        nodes.publish();
        tokio::spawn(monitor_nodes(Arc::downgrade(&nodes)));
        tokio::spawn(replaced::keep_forgetting(Arc::downgrade(&nodes)));
        tokio::spawn(departures::keep_forgetting(Arc::downgrade(&nodes)));
        tokio::spawn(caches::keep_records(Arc::downgrade(&nodes)));
        tokio::spawn(devices::keep_records(Arc::downgrade(&nodes)));
        Ok(nodes)
    }

    /// Handles the heartbeat of an agent. Returns the reasons why disks of it are not used.
    pub(crate) async fn heartbeat(&self, peer: &Name, call: HereCall) -> Result<Vec<String>, Malformed> {
        self.note_contact();
        let at = address(&call.at)?;
        let mut said = Vec::new();
        for disk in &call.disks {
            said.push((disk_id(&disk.disk)?, Said::in_heartbeat(disk, call.level)));
        }
        let process = Process { at, life: call.life, level: call.level, served: call.served };
        if let Some(agent) = self.agents.lock().get_mut(&peer.node)
            && agent.twins.ignores(process, agent.process, agent.heard.elapsed() < SILENT)
        {
            return Ok(agent.twins.warning(&peer.node).into_iter().collect());
        }
        let mut unused = self.remove_foreign(&mut said, &call.counters);
        let Changes { is_first, arrived, mut gone, restarted, has_served, duplicates } =
            self.note(&peer.node, process, &said);
        unused.extend(duplicates);
        if is_first {
            gone.extend(
                self.driver.replaced_on(&peer.node, &Vec::from_iter(said.iter().map(|(disk, _)| *disk))),
            );
        }
        restarted.into_iter().for_each(|disk| self.driver.restarted(disk));
        for disk in gone {
            tracing::warn!(%disk, node = peer.node, "a disk was removed from its node");
            self.driver.gone(disk);
        }
        if let Some(agent) = self.agents.lock().get_mut(&peer.node) {
            for why in unused.iter().take(REFUSED_MAX).filter(|why| !agent.refused.contains(why)) {
                tracing::warn!(node = peer.node, why, "a disk is not used");
            }
            for counters in &call.counters {
                if let Some(disk) = disk_id(&counters.disk).ok().filter(|disk| agent.disks.contains_key(disk))
                {
                    self.devices.note(disk, &peer.node, &counters.path);
                }
            }
            agent.link.set_storage(storage_link::from_wire(&call.storage));
            (agent.counters, agent.missing_network) = (call.counters, call.missing_network);
            agent.refused = unused.iter().cloned().chain(call.refused).collect();
            agent.refused.truncate(REFUSED_MAX);
        }
        if has_served {
            self.driver.serves_elsewhere();
        }
        for (disk, store) in &arrived {
            if let Some(head) = call.classes.iter().find(|head| head.disk == disk.0)
                && let Some(class) = DeviceClass::parse(&head.class)
            {
                self.driver.note_class(*disk, class, head.is_stated);
            }
            let stamp = |writes| FragmentsStamp { life: call.life, writes, free: store.said().space.free };
            self.driver.note_fragments(*disk, call.writes.map(stamp));
        }
        let arrived = arrived.into_iter().map(|(disk, store)| (disk, store as Arc<dyn store::FragmentStore>));
        // The driver retries at its next reconcile.
        if let Err(error) = self.driver.arrived_all(&peer.node, arrived.collect()).await {
            tracing::warn!(node = peer.node, %error, "cannot use a newly added disk yet");
        }
        Ok(unused)
    }

    /// The disks of a node whose quarantine the driver has asked to end since the last call.
    pub(crate) fn take_needed_disks(&self, node: &str) -> Vec<Vec<u8>> {
        let agents = self.agents.lock();
        let disks = agents.get(node).into_iter().flat_map(|agent| &agent.disks);
        disks.filter(|(_, store)| store.take_needed()).map(|(disk, _)| disk.0.to_vec()).collect()
    }

    /// Updates an agent from its heartbeat.
    fn note(&self, node: &str, process: Process, said: &[(DiskId, Said)]) -> Changes {
        let at = process.at;
        let mut agents = self.agents.lock();
        let is_new = !agents.contains_key(node);
        if is_new {
            let link = AgentLink::new(at, Arc::clone(&self.who), self.limits.clone());
            tracing::info!(node, %at, disks = said.len(), "a storage node has joined");
            let (heard, disks) = (Instant::now(), BTreeMap::new());
            let agent = Agent {
                heard,
                is_here: false,
                process,
                link,
                disks,
                refused: Vec::new(),
                counters: Vec::new(),
                missing_network: String::new(),
                twins: Twins::default(),
            };
            agents.insert(node.to_string(), agent);
        }
        // A disk that moved to another node is accepted there only once its old node is silent or no longer reports it.
        // A disk is never taken from a node that still serves it.
        let (mut taken, mut restarted) = (BTreeMap::new(), BTreeSet::new());
        // Only one node has a disk, so a usual heartbeat need not look at the others.
        let new: Vec<_> = said.iter().filter(|(disk, _)| !agents[node].disks.contains_key(disk)).collect();
        for (disk, _) in new {
            for (other, agent) in agents.iter_mut() {
                if !agent.disks.contains_key(disk) {
                    continue;
                }
                if agent.heard.elapsed() < SILENT {
                    let why = format!(
                        "disk {disk} is a copy of a disk that {other} serves; stop the agent on {node}, and restart it with \
                         a new data directory and other disks; keep this one, which may be the newer copy"
                    );
                    taken.insert(*disk, why);
                } else {
                    agent.disks.remove(disk);
                    restarted.insert(*disk);
                    tracing::info!(%disk, from = other, to = node, "a disk has moved to another node");
                }
            }
        }
        let said: Vec<(DiskId, Said)> =
            said.iter().filter(|(disk, _)| !taken.contains_key(disk)).copied().collect();
        let agent = agents.get_mut(node).expect("it was put there");
        agent.heard = Instant::now();
        agent.link.set_address(at);
        let was_here = std::mem::replace(&mut agent.is_here, true);
        let before = std::mem::replace(&mut agent.process, process);
        if !is_new && process.may_have_replaced(&before, !was_here) {
            tracing::info!(node, "the agent of a storage node has restarted");
            agent.link.forget_silence();
            restarted.extend(said.iter().map(|(disk, _)| *disk));
        }
        // A restarted agent counts from 0.
        let has_served = process.served > 0 && (is_new || process.served != before.served);
        let missing: Vec<DiskId> = agent
            .disks
            .keys()
            .filter(|disk| !said.iter().any(|(there, _)| there == *disk))
            .copied()
            .collect();
        for disk in &missing {
            agent.disks.remove(disk);
        }
        // Every heartbeat announces all disks again: a timeout that raced with an earlier one may have removed them.
        let mut arrived = Vec::new();
        for (disk, said) in &said {
            let store = agent
                .disks
                .entry(*disk)
                .or_insert_with(|| RemoteStore::new(*disk, Arc::clone(&agent.link), *said));
            store.says(*said);
            arrived.push((*disk, Arc::clone(store)));
        }
        let duplicates = taken.into_values().collect();
        Changes { is_first: is_new, arrived, gone: missing, restarted, has_served, duplicates }
    }

    /// Notes any call of a client as its heartbeat.
    pub(crate) fn hears(&self, client: &Name) {
        self.note_contact();
        let now = Instant::now();
        let mut clients = self.clients.lock();
        let known = clients.entry(node_number(client)).or_insert_with(|| Client {
            name: client.node.clone(),
            heard: now,
            excused: None,
            level: None,
            is_idle: true,
        });
        known.excused = None;
        let last = std::mem::replace(&mut known.heard, now);
        if known.level.is_some() {
            outage::note_return(clients.values_mut(), last, now);
        }
    }

    /// Notes the feature level that a client supports, after [`Nodes::hears`].
    pub(crate) fn note_level(&self, client: &Name, level: u32) {
        let before =
            self.clients.lock().get_mut(&node_number(client)).map(|known| known.level.replace(level));
        if before == Some(None) {
            self.driver.note_new_client();
        }
        if before != Some(Some(level)) {
            self.report_old_clients();
        }
    }

    /// Notes whether a client is idle, after [`Nodes::hears`].
    pub(crate) fn note_idle(&self, client: &Name, is_idle: bool) {
        if let Some(known) = self.clients.lock().get_mut(&node_number(client)) {
            known.is_idle = is_idle;
        }
        if !is_idle {
            self.driver.note_writer(&client.node);
        }
    }

    /// The nodes of live clients of release 0.1, sorted.
    pub fn old_clients(&self) -> Vec<String> {
        self.clients_below(1)
    }

    /// The nodes of live clients that do not support this feature level, sorted.
    pub fn clients_below(&self, level: u32) -> Vec<String> {
        clients_below(&self.clients.lock(), level)
    }

    fn report_old_clients(&self) {
        // Under the lock, so that an older list cannot overwrite a newer one.
        let clients = self.clients.lock();
        for level in [1, 2, 4] {
            self.driver.set_clients_below(level, clients_below(&clients, level));
        }
        let old = clients.values().filter(|client| client.lacks(Feature::Repacking));
        let names: BTreeSet<&String> = old.map(|client| &client.name).collect();
        self.driver.set_clients_without_carriers(names.into_iter().cloned().collect());
    }

    /// Whether a client is known not to support a feature.
    pub(crate) fn lacks(&self, client: &Name, feature: Feature) -> bool {
        self.clients.lock().get(&node_number(client)).is_some_and(|client| client.lacks(feature))
    }

    /// Records contact with a node. If no node was heard for a while, this process was probably suspended or cut off,
    /// so that time does not count as any client's silence, and no client is fenced for it.
    fn note_contact(&self) {
        let now = Instant::now();
        let last = std::mem::replace(&mut *self.contact.lock(), now);
        if now.duration_since(last) >= SILENT {
            self.clients.lock().values_mut().for_each(|client| (client.heard, client.excused) = (now, None));
        }
    }

    /// The time since a client's node was last heard. The count restarts when this service starts, and at the end of an
    /// outage that the node shared with others.
    pub fn silent(&self, node: u64) -> Duration {
        let last = self.clients.lock().get(&node).map(Client::silent_since);
        last.unwrap_or(self.began).elapsed()
    }

    /// The name of a client's node, if it was heard in the last hour.
    pub fn name_of(&self, node: u64) -> Option<String> {
        self.clients.lock().get(&node).map(|client| client.name.clone())
    }

    /// Forgets clients that were not heard for an hour.
    fn forget(&self) {
        const FOR_LONG: Duration = Duration::from_secs(3600);
        self.clients.lock().retain(|_, client| client.heard.elapsed() < FOR_LONG);
    }

    /// The storage nodes.
    pub fn agents(&self) -> Vec<NodeStatus> {
        let status = |(name, agent): (&String, &Agent)| {
            let said =
                agent.disks.iter().filter(|_| agent.is_here).map(|(disk, store)| (*disk, store.said()));
            NodeStatus {
                name: name.clone(),
                at: agent.link.address(),
                silent: agent.heard.elapsed(),
                level: agent.process.level,
                disks: agent.disks.keys().copied().collect(),
                refused: agent.refused.iter().cloned().chain(agent.twins.warning(name)).collect(),
                counters: agent.counters.clone(),
                free: said
                    .filter(|(_, said)| !said.failed)
                    .map(|(disk, said)| (disk, said.grown.free))
                    .collect(),
            }
        };
        self.agents.lock().iter().map(status).collect()
    }

    #[cfg(test)]
    pub(crate) fn link_to(&self, node: &str) -> Arc<AgentLink> {
        Arc::clone(&self.agents.lock()[node].link)
    }

    /// What each process reports about itself.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The placement driver.
    pub fn driver(&self) -> &Arc<Driver> {
        &self.driver
    }

    /// The log of events after which agents check the rights of their callers again.
    pub fn access_changes(&self) -> &Arc<AccessChanges> {
        &self.access_changes
    }

    /// Why the cluster refuses a process although its certificate is valid, if it does.
    pub fn refusal(&self, name: &Name) -> Option<String> {
        self.removed.refusal(name)
    }

    pub(crate) fn removed(&self) -> &RemovedNodes {
        &self.removed
    }

    /// Lists, revokes or admits nodes on behalf of `by`.
    pub async fn handle_access(&self, by: &str, request: AccessRequest) -> AdminAnswer {
        let is_seen = |node: &str| {
            let number = node_number(&Name { node: node.to_owned(), ..self.who.name().clone() });
            self.name_of(number).is_some() || self.agents.lock().contains_key(node)
        };
        self.removed.handle(by, request, is_seen).await
    }

    /// A client reports disks that failed a put.
    pub(crate) async fn lost(&self, disks: Vec<DiskId>) {
        // The driver probes them. Over a new link, that would take a whole timeout more.
        self.expire(|agent| {
            agent.heard.elapsed() > SILENT_IF_REPORTED
                && !agent.link.was_heard()
                && disks.iter().any(|disk| agent.disks.contains_key(disk))
        });
        self.driver.lost(disks).await;
    }

    /// A client reports a bad copy.
    pub(crate) fn bad_copy(&self, copy: BadCopy) {
        self.driver.bad_copy(copy);
    }

    /// Reports the disks of the live agents that are silent to the placement driver as absent.
    fn expire(&self, is_silent: impl Fn(&Agent) -> bool) {
        let mut left = Vec::new();
        for (node, agent) in self.agents.lock().iter_mut() {
            if agent.is_here && is_silent(agent) {
                tracing::warn!(
                    node,
                    disks = agent.disks.len(),
                    "a storage node has stopped sending heartbeats"
                );
                agent.is_here = false;
                left.extend(agent.disks.keys().copied());
            }
        }
        self.driver.left_all(&left);
    }
}

impl Client {
    fn lacks(&self, feature: Feature) -> bool {
        self.level.is_some_and(|level| !feature.is_in(level))
    }
}

fn clients_below(clients: &BTreeMap<u64, Client>, wanted: u32) -> Vec<String> {
    let is_old = |client: &&Client| {
        client.level.is_some_and(|level| level < wanted) && client.heard.elapsed() < WRITES
    };
    let names: BTreeSet<&String> = clients.values().filter(is_old).map(|client| &client.name).collect();
    names.into_iter().cloned().collect()
}

async fn monitor_nodes(nodes: Weak<Nodes>) {
    loop {
        let Some(nodes) = nodes.upgrade() else { return };
        nodes.expire(|agent| agent.heard.elapsed() > SILENT);
        nodes.forget();
        nodes.removed.note_ended_drains();
        nodes.report_old_clients();
        let seen = nodes.driver.for_writers();
        nodes.publish();
        let beat = if nodes.map.has_first() { BEAT } else { FIRST_MAP_WITHIN / 8 };
        // Both waits are cancel safe: the next iteration reads the state anew.
        tokio::select! {
            () = clock::sleep_aligned(beat) => {}
            // The driver of a standalone process answers `false` at once.
            true = nodes.driver.changed(&seen) => tokio::time::sleep(nodes.gathering_time().min(BEAT)).await,
        }
    }
}
