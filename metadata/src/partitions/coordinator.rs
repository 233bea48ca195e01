//! The main leader's part in running the other partitions: it adds them, and spreads their leaders over the replicas.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clock::SystemClock;
use identity::Credentials;
use meta_client::{CallError, MetaService, Remote, Wire, WireFuture};
use namespace::{Command, PARTITIONS_MAX, PartitionChange, PlacementChange};
use parking_lot::Mutex;
use placement::Driver;
use remote::{Channel, Nodes, PartitionCall};
use status::admin::AdminAnswer;
use status::{ReplicaReport, ReplicaState};
use tokio::task::JoinSet;
use types::Feature;

use super::contact::{self, INTERVAL};
use super::link::{Link, Phase};
use super::look_up;
use super::router::{Access, Router, Routes};
use super::servers::Servers;
use super::table::Table;
use super::wires::Wires;
use crate::node_access::Gate;
use crate::stretch::Layout;
use crate::{Replica, Service};

/// The least time between two transfers of leadership.
const BALANCE_INTERVAL: Duration = Duration::from_secs(3);

/// A replica that lacks more entries than this does not take over a partition.
const LAG_MAX: u64 = 1_000;

/// How long a backup waits for this process's replicas to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// The parts of the main leader that the coordinator uses.
pub(crate) struct Surroundings {
    pub(crate) replica: Arc<Replica>,
    pub(crate) service: Arc<Service>,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) gate: Arc<Gate>,
}

/// The other partitions, for one leadership of partition 0.
pub(crate) struct Coordinator {
    pub(super) around: Surroundings,
    pub(super) routes: Arc<Routes>,
    pub(super) wire: Arc<Wires>,
    pub(super) term: u64,
    /// A partition, and the address of the replica that should lead it.
    transfer: Mutex<Option<(u8, String)>>,
    tasks: Mutex<JoinSet<()>>,
    /// The table of sets as it was last read. It is empty in a cluster that has none.
    pub(super) table: Mutex<Table>,
    pub(super) servers: Servers,
    /// What the running or the next move waits for.
    pub(super) waiting: Mutex<Option<String>>,
    /// Held from a change of the partitions until the routes have it, and during a change of the table.
    pub(super) changing: tokio::sync::Mutex<()>,
}

/// The routes before the coordinator runs. The placement driver needs them to start.
pub(crate) struct Prepared {
    routes: Arc<Routes>,
    wire: Arc<Wires>,
    table: Table,
    term: u64,
}

/// The main leader's way to one partition.
struct LeaderWire {
    wire: Arc<Wires>,
    partition: u8,
    channel: Channel,
}

impl Wire for LeaderWire {
    fn ask(&self, body: Vec<u8>) -> WireFuture {
        self.wire.ask(PartitionCall { partition: self.partition, channel: self.channel, body })
    }
}

impl Prepared {
    /// Partition 0 and the others, as the placement driver uses them.
    pub(crate) fn for_driver(&self, main: Arc<Service>) -> Arc<dyn MetaService> {
        Router::new(main, &self.routes, Access::Driver, None)
    }

    /// Starts the coordinator's tasks.
    pub(crate) fn start(self, around: Surroundings) -> Arc<Coordinator> {
        let Prepared { routes, wire, table, term } = self;
        let coordinator = Arc::new(Coordinator {
            around,
            routes,
            wire,
            term,
            transfer: Mutex::default(),
            tasks: Mutex::default(),
            table: Mutex::new(table),
            servers: Servers::default(),
            waiting: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        });
        let weak = Arc::downgrade(&coordinator);
        coordinator.driver().set_copiers(move |volume| weak.upgrade()?.copier(volume));
        let (running, moving) = (Arc::clone(&coordinator), Arc::clone(&coordinator));
        coordinator.tasks.lock().spawn(running.run());
        coordinator.tasks.lock().spawn(async move { moving.keep_moving().await });
        coordinator
    }
}

impl Coordinator {
    /// Reads the partitions. `own` is an address at which this process reaches itself.
    pub(crate) async fn prepare(
        replica: &Arc<Replica>,
        service: &Service,
        who: &Arc<Credentials>,
        own: SocketAddr,
    ) -> Result<Prepared, CallError> {
        let division = look_up(namespace::lookup_partitions(), |query| service.read(query)).await?;
        let table = Table::read(&replica.view()).map_err(|error| CallError::Stopped(error.to_string()))?;
        let (term, table) = (service.term().unwrap_or(0), table.unwrap_or_default());
        let wire = Arc::new(Wires::new(Arc::clone(who), own));
        wire.update(replica, &table);
        let link = |partition| {
            Link::new(partition, |fences| {
                let wire = LeaderWire {
                    wire: Arc::clone(&wire),
                    partition,
                    channel: Channel::Leader { term, fences },
                };
                Arc::new(Remote::new(Arc::new(wire), Arc::new(SystemClock::new())))
            })
        };
        let (replica, main) = (Arc::clone(replica), Arc::clone(replica));
        let level = move || main.stats().partition.feature_level;
        let peek =
            move |partition: u8, query: namespace::Query| -> rpc::BoxFuture<Option<namespace::Answer>> {
                let source = replica.source(partition);
                Box::pin(async move { source.peek_stale(&query).await })
            };
        let routes = Routes::new(division, (1..PARTITIONS_MAX).map(link).collect(), peek, level);
        Ok(Prepared { routes, wire, table, term })
    }

    /// All partitions as one service. `main` answers for partition 0.
    pub(crate) fn route(&self, main: Arc<dyn MetaService>, access: Access) -> Arc<dyn MetaService> {
        Router::new(main, &self.routes, access, Some(self.driver()))
    }

    /// The partitions from 1 on that can have volumes, each as a service of its own.
    pub(crate) fn services(&self) -> Vec<Arc<dyn MetaService>> {
        self.routes.in_use().iter().map(|link| link.service(false)).collect()
    }

    /// The partitions, if this volume is not in partition 0.
    pub(crate) fn elsewhere(&self, volume: types::VolumeId) -> Option<namespace::Partitions> {
        Some(self.routes.division()).filter(|division| division.of(volume) != 0)
    }

    /// Whether the cluster has servers outside set 0.
    pub(crate) fn has_sets(&self) -> bool {
        !self.table.lock().sets.is_empty()
    }

    /// Ends the tasks, and fails the calls that are under way.
    pub(crate) async fn stop(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.routes.links().iter().for_each(|link| link.set_phase(Phase::Down));
    }

    /// Answers `holdfast metadata partitions`.
    pub(crate) async fn handle(&self, by: &str, count: Option<u8>) -> AdminAnswer {
        let namespace::Partitions { count: in_use, wanted, .. } = self.routes.division();
        match count {
            Some(count) if !(1..=PARTITIONS_MAX).contains(&count) => AdminAnswer::refused(format!(
                "the number of metadata partitions must be 1 to {PARTITIONS_MAX}"
            )),
            Some(count) if count < in_use => AdminAnswer::refused(format!(
                "the cluster has {in_use} metadata partitions, and their number cannot be reduced"
            )),
            Some(count) if count < wanted => match self.change(PartitionChange::Withdraw(count)).await {
                Ok(()) => {
                    tracing::info!(by, count, "withdrew the request for more metadata partitions");
                    AdminAnswer::Partitions(self.report())
                }
                Err(why) => AdminAnswer::later(format!("cannot withdraw the request for partitions: {why}")),
            },
            Some(count) if count > wanted => match self.request(count).await {
                Ok(()) => {
                    tracing::info!(by, count, "adding metadata partitions");
                    AdminAnswer::Partitions(self.report())
                }
                Err(why) => AdminAnswer::later(format!("cannot add metadata partitions yet: {why}")),
            },
            _ => AdminAnswer::Partitions(self.report()),
        }
    }

    async fn request(&self, count: u8) -> anyhow::Result<()> {
        self.driver().require(Feature::Partitions).await?;
        let old = self.driver().old_clients().await;
        ensure!(old.is_empty(), "the clients on {} run an older release", old.join(", "));
        if let Some(why) = self.around.service.read_only() {
            bail!(why);
        }
        Ok(self.change(PartitionChange::Request(count)).await?)
    }

    async fn change(&self, change: PartitionChange) -> Result<(), CallError> {
        let (_changing, service) = (self.changing.lock().await, self.around.service.as_ref());
        if let PartitionChange::Use(count) = change {
            // First, so that no backup has a volume in a partition that its table does not count.
            self.edit_table(|table| table.count = table.count.max(count)).await?;
        }
        contact::run(service, Command::Placement(PlacementChange::Partitions(change))).await?;
        self.routes.learn(look_up(namespace::lookup_partitions(), |query| service.read(query)).await?);
        // A withdrawn partition misses registrations, so it is prepared again if it is requested again.
        for link in &self.routes.links()[self.routes.wanted().len()..] {
            link.lacks_nodes.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// For each partition from 1 on, an index that covers all that was acknowledged before the call. Waits until the replicas of
    /// those that are not remote have it.
    pub(crate) async fn catch_up(&self) -> Result<Vec<u64>, String> {
        let (began, mut indexes) = (Instant::now(), Vec::new());
        for link in self.routes.in_use() {
            let caught_up = async {
                let mut contact = link.contact.subscribe();
                let is_new =
                    |now: &super::link::Contact| now.standing.as_ref().is_some_and(|(at, _)| *at > began);
                let applied = contact.wait_for(is_new).await.ok()?.standing.as_ref()?.1.applied;
                let is_behind = || {
                    let source = self.around.replica.source(link.number);
                    !source.is_remote() && source.local().is_none_or(|replica| replica.applied() < applied)
                };
                while is_behind() {
                    tokio::time::sleep(INTERVAL / 10).await;
                }
                Some(applied)
            };
            let index = tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await.ok().flatten();
            indexes.push(index.ok_or_else(|| {
                let number = link.number;
                let why = match self.around.replica.source(number).is_remote() {
                    true => link.leaderless(),
                    false => format!("the leader's replica of metadata partition {number} is not up to date"),
                };
                format!("{why}; see `holdfast metadata partitions`")
            })?);
        }
        Ok(indexes)
    }

    pub(super) fn take_successor(&self, partition: u8) -> Option<String> {
        self.transfer.lock().take_if(|(which, _)| *which == partition).map(|(_, address)| address)
    }

    pub(super) fn driver(&self) -> &Arc<Driver> {
        self.around.nodes.driver()
    }

    async fn run(self: Arc<Self>) {
        // One set for each partition: dropping it ends its task.
        let (mut contacts, mut balanced) = (Vec::<JoinSet<()>>::new(), Instant::now());
        loop {
            let table = self.table.lock().clone();
            self.wire.update(&self.around.replica, &table);
            let (division, links) = (self.routes.division(), self.routes.wanted());
            links.iter().for_each(|link| link.set.store(table.home(link.number).set, Ordering::Relaxed));
            while contacts.len() > links.len()
                && let Some(mut withdrawn) = contacts.pop()
            {
                withdrawn.shutdown().await;
                self.routes.links()[contacts.len()].set_phase(Phase::Down);
            }
            for link in links.iter().skip(contacts.len()) {
                let (coordinator, link) = (Arc::clone(&self), Arc::clone(link));
                link.set_phase(Phase::Unknown);
                contacts.push(JoinSet::from_iter([async move { contact::keep(&coordinator, &link).await }]));
            }
            let count = 1 + links.iter().take_while(|link| link.is_up()).count() as u8;
            if count > division.count {
                match self.change(PartitionChange::Use(count)).await {
                    Ok(()) => tracing::info!(count, "new metadata partitions are in use"),
                    Err(error) => tracing::debug!(%error, "cannot use the new metadata partitions yet"),
                }
            }
            if balanced.elapsed() >= BALANCE_INTERVAL && !links.is_empty() {
                let resting = self.groups().into_iter().filter(|one| one.target.is_none());
                let mut groups: Vec<_> = resting.map(|one| (one.number, one.replicas)).collect();
                if let Some(layout) = Layout::read(&self.around.replica) {
                    keep_leading_zone(&mut groups, |address| layout.zone_of(address));
                }
                *self.transfer.lock() = next_transfer(&groups);
                balanced = Instant::now();
            }
            clock::sleep_aligned(INTERVAL).await;
        }
    }
}

/// Leaves only the replicas in the zone of the main leader, because stretch mode needs all leaders there.
fn keep_leading_zone<'a>(groups: &mut [(u8, Vec<ReplicaReport>)], zone_of: impl Fn(&str) -> &'a str) {
    let mut main = groups.iter().filter(|(number, _)| *number == 0).flat_map(|(_, replicas)| replicas);
    let zone = main.find(|one| one.state == ReplicaState::Leads).map(|one| zone_of(&one.address));
    for (_, replicas) in groups {
        replicas.retain(|one| Some(zone_of(&one.address)) == zone);
    }
}

/// The partition whose leadership should move, and where to, if that evens out the load. Partition 0 never moves for this.
fn next_transfer(groups: &[(u8, Vec<ReplicaReport>)]) -> Option<(u8, String)> {
    fn leader(replicas: &[ReplicaReport]) -> Option<&str> {
        replicas.iter().find(|one| one.state == ReplicaState::Leads).map(|one| one.address.as_str())
    }

    let mut loads = BTreeMap::<&str, usize>::new();
    groups
        .iter()
        .filter_map(|(_, replicas)| leader(replicas))
        .for_each(|at| *loads.entry(at).or_default() += 1);
    let load = |at: &str| loads.get(at).copied().unwrap_or(0);
    let can_lead = |one: &&ReplicaReport| {
        one.state == ReplicaState::Follows
            && one.is_fit_to_lead()
            && one.behind.is_some_and(|lag| lag <= LAG_MAX)
    };
    let moves = groups.iter().filter(|(number, _)| *number != 0).filter_map(|(number, replicas)| {
        let to = replicas.iter().filter(can_lead).min_by_key(|one| load(&one.address))?;
        Some((load(leader(replicas)?).saturating_sub(load(&to.address)), *number, &to.address))
    });
    moves.max().filter(|(gain, ..)| *gain >= 2).map(|(_, number, address)| (number, address.clone()))
}

#[cfg(test)]
mod tests {
    use status::metadata_disk::MetadataDisk;
    use status::{ReplicaReport, ReplicaState};

    use super::next_transfer;

    /// The leaders of the partitions after all transfers, on the replicas `a`, `b` and `c`. If `away` is a capital,
    /// that replica follows, but its disk is on probation.
    fn balanced(leaders: &str, away: char) -> String {
        let mut leaders: Vec<char> = leaders.chars().collect();
        for _ in 0..=leaders.len() {
            let replica = |at: char, leader: char| ReplicaReport {
                id: String::new(),
                address: at.into(),
                node: None,
                state: match at {
                    _ if at == leader => ReplicaState::Leads,
                    _ if at == away => ReplicaState::Away,
                    _ => ReplicaState::Follows,
                },
                behind: Some(0),
                lag: None,
                short_of_space: false,
                disk: Some(MetadataDisk {
                    on_probation: at.to_ascii_uppercase() == away,
                    ..Default::default()
                }),
            };
            let group = |leader: &char| "abc".chars().map(|at| replica(at, *leader)).collect();
            match next_transfer(&(0..).zip(leaders.iter().map(group)).collect::<Vec<_>>()) {
                Some((number, to)) => leaders[usize::from(number)] = to.parse().expect("one letter"),
                None => return leaders.into_iter().collect(),
            }
        }
        panic!("the transfers do not end");
    }

    #[test]
    fn leaders_spread_over_the_working_replicas_and_then_stay() {
        assert_eq!(balanced("aaaa", '-'), "aacb");
        assert_eq!(balanced("aaaa", 'b'), "aacc");
        assert_eq!(balanced("aaaa", 'B'), "aacc");
        assert_eq!(balanced("abcc", '-'), "abcc");
        assert_eq!(balanced("a", '-'), "a");
        let many = balanced(&"b".repeat(16), '-');
        assert_eq!(['a', 'b', 'c'].map(|at| many.matches(at).count()), [5, 6, 5]);
    }
}
