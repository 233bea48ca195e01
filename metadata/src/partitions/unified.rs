//! All partitions as one namespace, for the bucket sync. A cluster has one bucket sync, and each recovery point covers all
//! partitions. docs/design/partitions.md has the reasons.
//!
//! The bucket sync relies on seeing each batch before a query can return its rows. So it watches and reads the replicas in its own
//! process, which may lag behind their leaders. Its commands go to those leaders, and return when the local replica has applied them.
//! With several sets of servers, a *follower* stands in for each local replica.
//!
//! | module | has |
//! |---|---|
//! | `commands` | which partition gets a change; cuts, and what follows if a partition misses one |
//! | `reads` | queries |
//! | `observed` | the local replicas or the followers, as one bucket sync has seen them |
//! | `follower` | the batches of one partition from any of its replicas, and the order of reads against them |
//! | `distant` | the calls that a follower makes |
//! | `lag` | how far those are behind, for the status |

mod commands;
mod distant;
mod follower;
mod lag;
mod observed;
mod reads;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{Answer, Command, Envelope, Lookup, PARTITIONS_MAX, PlacementChange, Query, Reply};
use serde::{Deserialize, Serialize};
use types::{ExtentId, VolumeId};

pub(crate) use self::lag::Lags;
pub(crate) use self::observed::Observed;
use super::link::Link;
use super::look_up;
use super::router::{Access, Router, Routes};

/// This process's replicas of the partitions, or the followers that stand in for them.
trait Replicas: Send + Sync + 'static {
    /// The number of partitions that the bucket sync covers.
    fn count(&self) -> u8;

    /// Fails once the bucket sync may have missed a batch or a partition, and from then on.
    fn check(&self) -> Result<(), CallError>;

    /// Whether there is a replica of a partition other than 0.
    fn has(&self, partition: u8) -> bool;

    /// Whether that replica is more than a few seconds behind.
    fn lags(&self, partition: u8) -> bool;

    /// Whether it is a follower that none of the partition's servers answers.
    fn is_cut_off(&self, partition: u8) -> bool;

    /// Answers from its rows. On return, the bucket sync has seen their batches.
    fn peek(&self, partition: u8, query: Query) -> MetaFuture<Answer>;

    /// Waits until every batch that the bucket sync has seen, or has missed, is visible.
    fn settle(&self);

    /// Waits until all have what was acknowledged before the call.
    fn catch_up(&self) -> MetaFuture<()>;

    /// The generation that the last restore or recovery has begun.
    fn restored(&self) -> Result<u32, CallError>;
}

/// The record of the last time that recovery points were made with stale rows of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct StaleCuts {
    /// The last cut before them.
    followed: u64,
    /// The last of them.
    missed: u64,
}

fn stale_cuts_key(partition: u8) -> String {
    format!("bucket/stale-cut/{partition}")
}

fn no_replica(partition: u8) -> String {
    format!(
        "the metadata leader has no working replica of partition {partition}; see `holdfast metadata partitions`"
    )
}

fn unreadable(partition: u8) -> String {
    format!(
        "metadata partition {partition} cannot be read, so no recovery point can be made; see `holdfast metadata partitions`"
    )
}

fn is_behind(partition: u8) -> String {
    format!("the metadata leader lacks the latest changes of partition {partition}")
}

/// See the module.
#[derive(Clone)]
pub(crate) struct Unified {
    /// Takes what is not about the bucket, and what is for partition 0.
    main: Arc<dyn MetaService>,
    routes: Arc<Routes>,
    replicas: Arc<dyn Replicas>,
    /// By partition. Held from the moment that partition 0 counts an object until that object has its row.
    counting: Arc<[tokio::sync::Mutex<()>; PARTITIONS_MAX as usize]>,
}

impl Unified {
    fn new(main: Arc<dyn MetaService>, routes: &Arc<Routes>, replicas: Arc<dyn Replicas>) -> Unified {
        let main = Router::new(main, routes, Access::Driver, None);
        Unified { main, routes: Arc::clone(routes), replicas, counting: Arc::default() }
    }

    /// Takes extents that their partition calls dead, all of one volume, and returns those whose death the bucket sync has seen. A
    /// recovery point could still take the others for alive, so reclaim must spare them.
    pub(crate) async fn seen_dead(&self, ids: Vec<ExtentId>) -> Result<BTreeSet<ExtentId>, CallError> {
        let partition = ids.first().map_or(0, |id| self.partition_of(id.volume));
        // A bucket sync that lacks a replica makes no recovery point, and is replaced when it gets one.
        if partition == 0 || !self.replicas.has(partition) {
            return Ok(ids.into_iter().collect());
        }
        let lookup = namespace::stored_extents(ids.into_iter());
        let found = self.look_up(partition, lookup).await?;
        // The rows may have come with a snapshot, whose batches the bucket sync has missed.
        self.replicas.check()?;
        Ok(found.into_iter().filter(|(_, is_alive)| !is_alive).map(|(row, _)| row.id).collect())
    }

    /// Whether the rows that have changed since a cut can be told from the local replicas. Waits until they are up to date.
    pub(crate) async fn can_continue(&self, cut: u64) -> bool {
        for partition in self.others() {
            if !self
                .stale_cuts(partition)
                .await
                .is_ok_and(|stale| stale.is_none_or(|stale| stale.missed < cut))
            {
                return false;
            }
        }
        self.others().is_empty() || self.replicas.catch_up().await.is_ok()
    }

    /// The partitions other than 0 that the bucket sync covers.
    fn others(&self) -> std::ops::Range<u8> {
        1..self.replicas.count()
    }

    fn link(&self, partition: u8) -> &Arc<Link> {
        &self.routes.links()[usize::from(partition) - 1]
    }

    async fn look_up<T>(&self, partition: u8, lookup: Lookup<T>) -> Result<T, CallError> {
        look_up(lookup, |query| self.read_in(partition, query)).await
    }

    async fn stale_cuts(&self, partition: u8) -> Result<Option<StaleCuts>, CallError> {
        let record = self.look_up(0, namespace::lookup_record(&stale_cuts_key(partition))).await?;
        let parsed = record.map(|record| serde_json::from_slice(&record)).transpose();
        parsed.map_err(|error| CallError::Stopped(format!("a record of the bucket is damaged: {error}")))
    }
}

impl MetaService for Unified {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let unified = self.clone();
        Box::pin(async move {
            unified.replicas.check()?;
            let reply = match envelope.command {
                Command::Placement(PlacementChange::Bucket(change)) if !unified.others().is_empty() => {
                    unified.change(change).await?
                }
                _ => unified.main.call(envelope).await?,
            };
            // The bucket sync uses any command as a barrier.
            unified.replicas.settle();
            unified.replicas.check().map(|()| reply)
        })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        let unified = self.clone();
        Box::pin(async move {
            unified.replicas.check()?;
            if unified.others().is_empty() {
                unified.main.read(query).await
            } else {
                unified.query(query).await
            }
        })
    }

    fn read_only(&self) -> Option<String> {
        self.main.read_only()
    }

    fn partition_of(&self, volume: VolumeId) -> u8 {
        Some(self.routes.division().of(volume)).filter(|home| self.others().contains(home)).unwrap_or(0)
    }

    fn is_reachable(&self, volume: VolumeId) -> bool {
        let partition = self.partition_of(volume);
        partition == 0
            || self.link(partition).is_up()
                && !(self.replicas.has(partition) && self.replicas.lags(partition))
    }
}
