//! The partitions, as one bucket sync has seen them.
//!
//! With one set of servers it observes this process's replicas. With several it follows all partitions from afar, also those that
//! have a replica here, so that a move changes only which server answers. The bucket sync is replaced when the first
//! partition leaves set 0, and when the last further set is removed.
//!
//! An observer misses the rows of a snapshot that a replica installs, and those of a replica that is opened later. A follower misses
//! those that no ring has any more. The bucket sync is then replaced, as by a new leader. Until that happens all its calls fail, so
//! no recovery point can have a gap.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use meta_client::{CallError, MetaFuture};
use meta_raft::{Observer, Position};
use namespace::{Answer, Batch, Query};
use parking_lot::Mutex;
use status::{ReplicaReport, ReplicaState};
use tokio::task::JoinSet;
use types::{Feature, Nanos};

use super::distant::Distant;
use super::follower::Follower;
use super::{Lags, Replicas, Unified, is_behind, no_replica, unreadable};
use crate::Replica;
use crate::backup::Backup;
use crate::changed_keys::ChangedRows;
use crate::partitions::Coordinator;
use crate::partitions::link::Link;
use crate::partitions::source::Frozen;

/// A leader that has lacked a partition's replica for this long lets a complete replica lead.
const INCOMPLETE_MAX: Duration = Duration::from_secs(20);

/// A look at a replica fails now and then because syncs overtake it.
const LOOKS: usize = 3;

/// Passes on the changed rows of a partition, as [`ChangedRows::visit`] does.
pub(crate) type Visit = Box<dyn FnOnce(&mut dyn FnMut(Batch) -> bool) -> bool + Send>;

/// Where the batches of a partition come from.
enum Origin {
    /// This process has no replica with its rows.
    Missing,
    /// A replica, with the last snapshot that it has installed.
    Local(Weak<Replica>, Option<Position>),
    Distant(Distant),
}

/// See the module.
pub(crate) struct Observed {
    coordinator: Arc<Coordinator>,
    lags: Arc<Lags>,
    /// For the partitions from 1 on.
    origins: Vec<Origin>,
    is_outdated: AtomicBool,
    /// The replicas refer to it weakly, so that they stop copying batches for a bucket sync that is gone.
    observer: OnceLock<Arc<Observer>>,
    /// The tasks of the followers.
    following: Mutex<JoinSet<()>>,
}

/// Below the feature level, a replica of release 0.2 may lead again, and the bucket sync covers only partition 0.
fn covered(coordinator: &Coordinator) -> Result<u8, CallError> {
    let (main, service) = (&coordinator.around.replica, &coordinator.around.service);
    let count = service.partitions()?.count;
    Ok(if count > 1 && Feature::BucketEverywhere.is_in(main.stats().partition.feature_level) {
        count
    } else {
        1
    })
}

impl Origin {
    fn new(coordinator: &Coordinator, link: &Arc<Link>) -> Origin {
        let main = &coordinator.around.replica;
        match main.siblings().filled(link.number) {
            _ if main.sources().is_spread() => Origin::Distant(Distant::new(main, link)),
            Some(replica) => Origin::Local(Arc::downgrade(&replica), replica.installed()),
            None => Origin::Missing,
        }
    }

    /// Whether it still shows every batch of the partition. `main` is the replica of partition 0.
    fn is_intact(&self, main: &Replica, partition: u8) -> bool {
        match self {
            Origin::Distant(distant) => main.sources().is_spread() && !distant.follower.has_gap(),
            _ if main.sources().is_spread() => false,
            Origin::Local(replica, installed) => main
                .siblings()
                .filled(partition)
                .is_some_and(|now| Arc::as_ptr(&now) == replica.as_ptr() && now.installed() == *installed),
            Origin::Missing => main.siblings().filled(partition).is_none(),
        }
    }
}

impl Observed {
    /// The partitions as they are now.
    pub(crate) fn new(coordinator: &Arc<Coordinator>, lags: &Arc<Lags>) -> Arc<Observed> {
        let count = covered(coordinator).ok();
        let links = coordinator.routes.links().iter().take(usize::from(count.unwrap_or(1)) - 1);
        Arc::new(Observed {
            coordinator: Arc::clone(coordinator),
            lags: Arc::clone(lags),
            origins: links.map(|link| Origin::new(coordinator, link)).collect(),
            is_outdated: AtomicBool::new(count.is_none()),
            observer: OnceLock::new(),
            following: Mutex::default(),
        })
    }

    /// The metadata service for the bucket sync.
    pub(crate) fn service(self: &Arc<Observed>) -> Unified {
        Unified::new(self.coordinator.around.service.clone(), &self.coordinator.routes, self.clone())
    }

    /// Whether the bucket sync has to be replaced.
    pub(crate) fn is_outdated(&self) -> bool {
        self.check().is_err() && self.coordinator.around.service.is_ready()
    }

    /// Shows `observer` the batches of all partitions. Call it once.
    pub(crate) fn observe(&self, observer: Observer) {
        let observer = Arc::downgrade(self.observer.get_or_init(|| Arc::new(observer)));
        for partition in 1..self.count() {
            let observer = observer.clone();
            if let Some(distant) = self.distant(partition) {
                self.following.lock().spawn(Arc::clone(&distant.follower).run(move |batch| {
                    if let Some(observer) = observer.upgrade() {
                        observer(&Observed::in_point(partition, batch));
                    }
                }));
            } else if let Some(replica) = self.replica(partition) {
                replica.unconfirmed().observe(Box::new(move |batch| {
                    if let Some(observer) = observer.upgrade() {
                        observer(&Observed::in_point(partition, batch.clone()));
                    }
                }));
            }
        }
        let main = move |batch: &Batch| observer.upgrade().iter().for_each(|observer| observer(batch));
        self.coordinator.around.service.observe(Box::new(main));
    }

    /// The rows of all partitions, as a recovery point has them.
    pub(crate) async fn backup(&self, cluster: [u8; 16], made: Nanos) -> Result<Backup, CallError> {
        let mut others = Vec::<Frozen>::new();
        for partition in 1..self.count() {
            others.push(match (self.distant(partition), self.replica(partition)) {
                (Some(distant), _) => distant.freeze().await?,
                (None, Some(replica)) => Box::new(replica.unconfirmed().freeze(cluster, made)?.1),
                (None, None) => return Err(CallError::Lost(no_replica(partition))),
            });
        }
        let (head, main) = self.coordinator.around.service.freeze(cluster, made)?;
        self.check()?;
        others.insert(0, Box::new(main));
        Ok(Backup::of_point(head, others))
    }

    /// The rows that each partition has changed since a cut, by partition; `None` unless all are known. They are complete only
    /// after [`Observed::await_feeds`].
    pub(crate) async fn changed_since(self: &Arc<Observed>, cut: u64) -> Option<Vec<Visit>> {
        if !self.service().can_continue(cut).await {
            return None;
        }
        let mut all = vec![Observed::visit_of(self.coordinator.around.service.changed_since(cut)?)];
        for partition in 1..self.count() {
            all.push(match self.distant(partition) {
                Some(distant) => distant.changed_since(cut).await?,
                None => Observed::visit_of(self.replica(partition)?.unconfirmed().changed_since(cut)?),
            });
        }
        Some(all)
    }

    /// The changed rows of a replica in this process.
    pub(crate) fn visit_of(rows: ChangedRows) -> Visit {
        Box::new(move |each| rows.visit(each))
    }

    /// Waits until the bucket sync has seen the batches of all changed rows that were visited. Returns whether it has.
    pub(crate) async fn await_feeds(&self) -> bool {
        for follower in self.followers() {
            if follower.pass_known().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Gives a partition's batch the keys that it has in a recovery point.
    pub(crate) fn in_point(partition: u8, mut batch: Batch) -> Batch {
        for (key, _) in &mut batch {
            if let Some(renamed) = namespace::key_in_point(partition, key) {
                *key = renamed;
            }
        }
        batch.sort_by(|one, other| one.0.cmp(&other.0));
        batch
    }

    /// Compares the replicas with the last reports of their leaders.
    pub(crate) fn measure_lag(&self) {
        for (partition, link) in (1..self.count()).zip(self.coordinator.routes.links()) {
            let reported =
                link.contact.borrow().standing.as_ref().map(|(asked, last)| (*asked, last.applied));
            let applied = match self.distant(partition) {
                Some(distant) => distant.follower.passed(),
                None => self.replica(partition).map(|replica| replica.applied()),
            };
            self.lags.note(partition, Instant::now(), reported, applied, || match applied {
                _ if self.is_cut_off(partition) => unreadable(partition),
                None if !self.has(partition) => no_replica(partition),
                _ if link.is_up() => is_behind(partition),
                _ => format!("metadata partition {partition} has no leader"),
            });
        }
    }

    /// With one set of servers, recovery points need a leader that has every partition. Returns whether it has asked another replica to lead.
    pub(crate) async fn yield_if_incomplete(&self) -> bool {
        let is_lacking = |partition: &u8| {
            !self.has(*partition) && self.lags.of(*partition, Instant::now()) >= Some(INCOMPLETE_MAX)
        };
        let Some(partition) = (1..self.count()).find(is_lacking) else { return false };
        let groups = self.coordinator.groups().into_iter().take(self.count().into());
        let groups: Vec<_> = groups.map(|group| group.replicas).collect();
        let Some(address) = complete_follower(&groups) else { return false };
        tracing::warn!(
            partition,
            to = address,
            "this replica lacks a partition, so it transfers the leadership"
        );
        self.coordinator.around.replica.hand_over_to(address).await;
        true
    }

    fn origin(&self, partition: u8) -> Option<&Origin> {
        self.origins.get(usize::from(partition).checked_sub(1)?)
    }

    fn replica(&self, partition: u8) -> Option<Arc<Replica>> {
        let Origin::Local(replica, _) = self.origin(partition)? else { return None };
        replica.upgrade()
    }

    fn distant(&self, partition: u8) -> Option<&Distant> {
        let Origin::Distant(distant) = self.origin(partition)? else { return None };
        Some(distant)
    }

    fn followers(&self) -> Vec<Arc<Follower>> {
        (1..self.count())
            .filter_map(|partition| Some(Arc::clone(&self.distant(partition)?.follower)))
            .collect()
    }
}

/// The address of a follower in partition 0 that works in all partitions.
fn complete_follower(groups: &[Vec<ReplicaReport>]) -> Option<&str> {
    let works = |group: &Vec<ReplicaReport>, address: &str| {
        let is_up = |one: &ReplicaReport| matches!(one.state, ReplicaState::Leads | ReplicaState::Follows);
        group.iter().any(|one| one.address == address && is_up(one))
    };
    let followers =
        groups.first()?.iter().filter(|one| one.state == ReplicaState::Follows && one.is_fit_to_lead());
    followers.map(|one| one.address.as_str()).find(|address| groups.iter().all(|group| works(group, address)))
}

impl Replicas for Observed {
    fn count(&self) -> u8 {
        1 + self.origins.len() as u8
    }

    fn check(&self) -> Result<(), CallError> {
        let main = &self.coordinator.around.replica;
        let has_changed = covered(&self.coordinator)? != self.count()
            || (1..).zip(&self.origins).any(|(partition, origin)| !origin.is_intact(main, partition));
        match self.is_outdated.fetch_or(has_changed, Ordering::AcqRel) || has_changed {
            true => Err(CallError::Lost("the metadata partitions have changed".into())),
            false => Ok(()),
        }
    }

    fn has(&self, partition: u8) -> bool {
        self.distant(partition).is_some() || self.replica(partition).is_some()
    }

    fn lags(&self, partition: u8) -> bool {
        self.lags.of(partition, Instant::now()).is_some()
    }

    fn is_cut_off(&self, partition: u8) -> bool {
        self.distant(partition).is_some_and(|distant| distant.follower.is_cut_off())
    }

    fn peek(&self, partition: u8, query: Query) -> MetaFuture<Answer> {
        if let Some(distant) = self.distant(partition) {
            return Box::pin(distant.clone().peek(query));
        }
        let answer =
            self.replica(partition).and_then(|replica| (0..LOOKS).find_map(|_| replica.peek(&query)));
        Box::pin(std::future::ready(answer.ok_or_else(|| CallError::Lost(no_replica(partition)))))
    }

    fn settle(&self) {
        (1..self.count())
            .filter_map(|partition| self.replica(partition))
            .for_each(|replica| replica.settle());
    }

    fn catch_up(&self) -> MetaFuture<()> {
        let (coordinator, followers) = (Arc::clone(&self.coordinator), self.followers());
        Box::pin(async move {
            match followers.is_empty() {
                true => coordinator.catch_up().await.map(drop).map_err(CallError::Lost),
                false => try_join_all(followers.iter().map(|follower| follower.catch_up())).await.map(drop),
            }
        })
    }

    fn restored(&self) -> Result<u32, CallError> {
        let generation = self.coordinator.around.replica.generation();
        generation.map(|generation| generation.0).map_err(|error| CallError::Stopped(error.to_string()))
    }
}
