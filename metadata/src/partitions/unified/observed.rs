//! This process's replicas, as one bucket sync has seen them.
//!
//! An observer misses the rows of a snapshot that a replica installs, and those of a replica that is opened later. The bucket sync is then
//! replaced, as by a new leader. Until that happens all its calls fail, so no recovery point can have a gap.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use meta_client::{CallError, MetaFuture};
use meta_raft::{Observer, Position};
use namespace::{Answer, Batch, Query};
use status::{ReplicaReport, ReplicaState};
use types::{Feature, Nanos};

use super::{Lags, Replicas, Unified, is_behind, no_replica};
use crate::Replica;
use crate::backup::Backup;
use crate::changed_keys::ChangedRows;
use crate::partitions::Coordinator;
use crate::partitions::source::Frozen;

/// A leader that has lacked a partition's replica for this long lets a complete replica lead.
const INCOMPLETE_MAX: Duration = Duration::from_secs(20);

/// A replica, with the last snapshot that it has installed.
type Seen = (Weak<Replica>, Option<Position>);

/// See the module.
pub(crate) struct Observed {
    coordinator: Arc<Coordinator>,
    lags: Arc<Lags>,
    /// For the partitions from 1 on.
    replicas: Vec<Option<Seen>>,
    is_outdated: AtomicBool,
    /// The replicas refer to it weakly, so that they stop copying batches for a bucket sync that is gone.
    observer: OnceLock<Arc<Observer>>,
}

/// Below the feature level, a replica of release 0.2 may lead again, and the bucket sync covers only partition 0.
fn present(coordinator: &Coordinator) -> Result<Vec<Option<Seen>>, CallError> {
    let (main, service) = (&coordinator.around.replica, &coordinator.around.service);
    let count = service.partitions()?.count;
    if count == 1 || !Feature::BucketEverywhere.is_in(main.stats().partition.feature_level) {
        return Ok(Vec::new());
    }
    let seen = |replica: Arc<Replica>| (Arc::downgrade(&replica), replica.installed());
    Ok((1..count).map(|partition| main.siblings().filled(partition).map(seen)).collect())
}

fn is_same(one: &Option<Seen>, other: &Option<Seen>) -> bool {
    let identity = |(replica, installed): &Seen| (replica.as_ptr(), *installed);
    one.as_ref().map(identity) == other.as_ref().map(identity)
}

impl Observed {
    /// The replicas as they are now.
    pub(crate) fn new(coordinator: &Arc<Coordinator>, lags: &Arc<Lags>) -> Arc<Observed> {
        let replicas = present(coordinator);
        Arc::new(Observed {
            coordinator: Arc::clone(coordinator),
            lags: Arc::clone(lags),
            is_outdated: AtomicBool::new(replicas.is_err()),
            replicas: replicas.unwrap_or_default(),
            observer: OnceLock::new(),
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

    /// Shows `observer` the batches of all partitions. Only the first call counts.
    pub(crate) fn observe(&self, observer: Observer) {
        let observer = Arc::downgrade(self.observer.get_or_init(|| Arc::new(observer)));
        for (partition, replica) in
            (1..self.count()).filter_map(|number| Some((number, self.replica(number)?)))
        {
            let observer = observer.clone();
            replica.unconfirmed().observe(Box::new(move |batch| {
                observer
                    .upgrade()
                    .iter()
                    .for_each(|observer| observer(&Observed::in_point(partition, batch.clone())));
            }));
        }
        let main = move |batch: &Batch| observer.upgrade().iter().for_each(|observer| observer(batch));
        self.coordinator.around.service.observe(Box::new(main));
    }

    /// The rows of all partitions, as a recovery point has them.
    pub(crate) fn backup(&self, cluster: [u8; 16], made: Nanos) -> Result<Backup, CallError> {
        let mut others = Vec::new();
        for partition in 1..self.count() {
            let replica = self.replica(partition).ok_or_else(|| CallError::Lost(no_replica(partition)))?;
            others.push(Box::new(replica.unconfirmed().freeze(cluster, made)?.1) as Frozen);
        }
        let (head, main) = self.coordinator.around.service.freeze(cluster, made)?;
        self.check()?;
        Ok(Backup::of_point(head, std::iter::once(Box::new(main) as Frozen).chain(others).collect()))
    }

    /// The rows that each partition has changed since a cut, by partition; `None` unless all are known.
    pub(crate) async fn changed_since(self: &Arc<Observed>, cut: u64) -> Option<Vec<ChangedRows>> {
        if !self.service().can_continue(cut).await {
            return None;
        }
        let others =
            (1..self.count()).map(|partition| self.replica(partition)?.unconfirmed().changed_since(cut));
        std::iter::once(self.coordinator.around.service.changed_since(cut)).chain(others).collect()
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
            let applied = self.replica(partition).map(|replica| replica.applied());
            self.lags.note(partition, Instant::now(), reported, applied, || match applied {
                None => no_replica(partition),
                Some(_) if link.is_up() => is_behind(partition),
                Some(_) => format!("metadata partition {partition} has no leader"),
            });
        }
    }

    /// Recovery points need a leader that has every partition. Returns whether it has asked another replica to lead.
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

    fn replica(&self, partition: u8) -> Option<Arc<Replica>> {
        self.replicas.get(usize::from(partition).checked_sub(1)?)?.as_ref()?.0.upgrade()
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
        1 + self.replicas.len() as u8
    }

    fn check(&self) -> Result<(), CallError> {
        let now = present(&self.coordinator)?;
        let has_changed = now.len() != self.replicas.len()
            || now.iter().zip(&self.replicas).any(|(now, before)| !is_same(now, before));
        match self.is_outdated.fetch_or(has_changed, Ordering::AcqRel) || has_changed {
            true => Err(CallError::Lost("the metadata partitions have changed".into())),
            false => Ok(()),
        }
    }

    fn has(&self, partition: u8) -> bool {
        self.replica(partition).is_some()
    }

    fn lags(&self, partition: u8) -> bool {
        self.lags.of(partition, Instant::now()).is_some()
    }

    fn peek(&self, partition: u8, query: &Query) -> Option<Answer> {
        self.replica(partition)?.peek(query)
    }

    fn settle(&self) {
        (1..self.count())
            .filter_map(|partition| self.replica(partition))
            .for_each(|replica| replica.settle());
    }

    fn catch_up(&self) -> MetaFuture<()> {
        let coordinator = Arc::clone(&self.coordinator);
        Box::pin(async move { coordinator.catch_up().await.map(drop).map_err(CallError::Lost) })
    }

    fn restored(&self) -> Result<u32, CallError> {
        let generation = self.coordinator.around.replica.generation();
        generation.map(|generation| generation.0).map_err(|error| CallError::Stopped(error.to_string()))
    }
}
