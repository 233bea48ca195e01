//! Three partitions in memory. The local replica of each is a copy that can fall behind.

mod feeds;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::FutureExt;
use meta_client::memory::MemoryService;
use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, BucketChange, Command, Envelope, Lookup, MemoryRows, NAMESPACE_TABLE, ObjectState,
    PARTITIONS_MAX, PartitionChange, PlacementChange, Query, Reply, Write, bucket_counters, objects_from,
};
use parking_lot::Mutex;
use types::{ExtentId, ObjectId, SessionId, VolumeId};

use super::{Replicas, Unified};
use crate::partitions::link::{Link, Phase};
use crate::partitions::look_up;
use crate::partitions::router::Routes;

#[derive(Default)]
struct Copies {
    leaders: [Arc<MemoryService>; PARTITIONS_MAX as usize],
    /// The rows at which the replica of partition 2 has stopped.
    stopped: Mutex<Option<MemoryRows>>,
    missing: Mutex<BTreeSet<u8>>,
    cut_off: Mutex<BTreeSet<u8>>,
    restored: AtomicU32,
}

impl Copies {
    fn rows(&self, partition: u8) -> MemoryRows {
        let all = Query::Rows { from: vec![NAMESPACE_TABLE], to: vec![NAMESPACE_TABLE + 1], max: u32::MAX };
        let Some(Ok(Answer::Rows(found))) = self.leaders[usize::from(partition)].read(all).now_or_never()
        else {
            panic!("no rows");
        };
        let mut rows = MemoryRows::default();
        rows.commit(&found.into_iter().map(|(key, value)| (key, Write::Put(value))).collect());
        rows
    }

    fn stop(&self) {
        *self.stopped.lock() = Some(self.rows(2));
    }
}

impl Replicas for Copies {
    fn count(&self) -> u8 {
        3
    }

    fn check(&self) -> Result<(), CallError> {
        Ok(())
    }

    fn has(&self, partition: u8) -> bool {
        !self.missing.lock().contains(&partition)
    }

    fn lags(&self, _: u8) -> bool {
        false
    }

    fn is_cut_off(&self, partition: u8) -> bool {
        self.cut_off.lock().contains(&partition)
    }

    fn peek(&self, partition: u8, query: Query) -> MetaFuture<Answer> {
        let stopped = self.stopped.lock().clone().filter(|_| partition == 2);
        let answer = namespace::query(&stopped.unwrap_or_else(|| self.rows(partition)), &query);
        Box::pin(ready(Ok(answer.expect("readable rows"))))
    }

    fn settle(&self) {}

    fn catch_up(&self) -> MetaFuture<()> {
        Box::pin(ready(Ok(())))
    }

    fn restored(&self) -> Result<u32, CallError> {
        Ok(self.restored.load(Ordering::Relaxed))
    }
}

struct Cluster {
    copies: Arc<Copies>,
    unified: Unified,
    /// By partition.
    volumes: [VolumeId; 3],
}

fn object(number: u32) -> ObjectId {
    ObjectId::new(0, number)
}

impl Cluster {
    async fn new() -> Cluster {
        let copies = Arc::new(Copies::default());
        let parts = &copies.leaders;
        let change = |at: usize, change| assert_eq!(parts[at].run(Command::Placement(change)), Reply::Done);
        (0..3).for_each(|at| change(at, PlacementChange::RaiseLevel { level: 2 }));
        change(0, PlacementChange::Partitions(PartitionChange::Request(3)));
        change(0, PlacementChange::Partitions(PartitionChange::Use(3)));
        let row = look_up(namespace::lookup_partitions(), |query| parts[0].read(query)).await.expect("a row");
        for own in 1..3 {
            change(own.into(), PlacementChange::Partitions(PartitionChange::Begin { own, first: row.first }));
        }
        let link = |number: u8| Link::new(number, |_| parts[usize::from(number)].clone());
        let links: Vec<Arc<Link>> = (1..PARTITIONS_MAX).map(link).collect();
        links.iter().for_each(|link| link.set_phase(Phase::Up));
        let unified = Unified::new(
            parts[0].clone(),
            &Routes::new(row, links, |_, _| Box::pin(std::future::ready(None)), || 2),
            copies.clone(),
        );
        let volumes = [0, 1, 2].map(|at| parts[at].create_volume(&format!("v{at}"), 1 << 30));
        Cluster { copies, unified, volumes }
    }

    async fn change(&self, change: BucketChange) -> Result<(), CallError> {
        let command = Command::Placement(PlacementChange::Bucket(change));
        self.unified.call(Envelope { slot: None, command }).await.map(|reply| assert_eq!(reply, Reply::Done))
    }

    async fn begin(&self, number: u32, partition: usize) -> Result<(), CallError> {
        self.change(BucketChange::Begin { object: object(number), volume: self.volumes[partition] }).await
    }

    async fn look_up<T>(&self, lookup: Lookup<T>) -> T {
        look_up(lookup, |query| self.unified.read(query)).await.expect("an answer")
    }

    /// The objects as the bucket sync sees them.
    async fn states(&self) -> Vec<(u32, ObjectState)> {
        let all = self.look_up(objects_from(object(0), 100)).await;
        all.into_iter().map(|(id, row)| (id.number(), row.state)).collect()
    }

    /// The objects whose rows a partition has.
    async fn numbers_in(&self, partition: usize) -> Vec<u32> {
        let all = look_up(objects_from(object(0), 100), |query| self.copies.leaders[partition].read(query));
        all.await.expect("an answer").into_iter().map(|(id, _)| id.number()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn objects_are_numbered_together_and_have_one_row_beside_their_volume() -> Result<(), CallError> {
    let cluster = Cluster::new().await;
    for (number, partition) in [(0, 2), (1, 0), (2, 1), (3, 2)] {
        cluster.begin(number, partition).await?;
    }
    assert_eq!(cluster.look_up(bucket_counters()).await.next, 4);
    let page = cluster.look_up(objects_from(object(1), 2)).await;
    assert_eq!(page.iter().map(|(id, _)| id.number()).collect::<Vec<_>>(), [1, 2]);

    cluster.change(BucketChange::Bury { generation: 0, objects: vec![object(2), object(9)] }).await?;
    assert_eq!((cluster.numbers_in(0).await, cluster.numbers_in(2).await), (vec![1, 9], vec![0, 3]));

    cluster.change(BucketChange::Cut).await?;
    let extents = vec![(ExtentId { volume: cluster.volumes[1], session: SessionId(1), counter: 0 }, 0)];
    cluster.change(BucketChange::Attach { object: object(2), bytes: 1, extents }).await?;
    cluster.change(BucketChange::Abandon { objects: vec![object(0), object(1)] }).await?;
    cluster.change(BucketChange::Forget { objects: vec![object(0), object(9)] }).await?;
    let dead = ObjectState::Dead(1);
    assert_eq!(cluster.states().await, [(1, dead), (2, dead), (3, ObjectState::Open)]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn garbage_stays_while_recovery_points_have_stale_rows_of_its_partition() -> Result<(), CallError> {
    for is_down in [true, false] {
        let cluster = Cluster::new().await;
        cluster.begin(0, 1).await?;
        cluster.begin(1, 2).await?;
        cluster.change(BucketChange::Cut).await?;
        cluster.copies.stop();
        cluster.change(BucketChange::Abandon { objects: vec![object(0), object(1)] }).await?;
        cluster.unified.link(2).set_phase(if is_down { Phase::Down } else { Phase::Up });
        assert!(cluster.begin(2, 2).await.is_err(), "an upload would read stale rows");
        cluster.change(BucketChange::Cut).await?;
        cluster.change(BucketChange::Cut).await?;
        assert!(!cluster.unified.can_continue(3).await);

        cluster.unified.link(2).set_phase(Phase::Up);
        *cluster.copies.stopped.lock() = None;
        cluster.change(BucketChange::Cut).await?;
        assert_eq!(cluster.states().await[..2], [(0, ObjectState::Dead(1)), (1, ObjectState::Dead(3))]);
        assert!(cluster.unified.can_continue(4).await);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_recovery_point_is_made_from_a_replica_that_is_missing_or_older_than_the_last()
-> Result<(), CallError> {
    let cluster = Cluster::new().await;
    let old = cluster.copies.rows(2);
    cluster.change(BucketChange::Cut).await?;
    *cluster.copies.stopped.lock() = Some(old);
    for _ in 0..2 {
        assert_eq!(cluster.change(BucketChange::Cut).await, Err(CallError::Lost(super::is_behind(2))));
    }
    cluster.copies.cut_off.lock().insert(1);
    assert_eq!(cluster.change(BucketChange::Cut).await, Err(CallError::Lost(super::unreadable(1))));
    cluster.copies.missing.lock().insert(2);
    assert_eq!(cluster.change(BucketChange::Cut).await, Err(CallError::Lost(super::no_replica(2))));
    cluster.begin(0, 2).await
}

#[tokio::test(start_paused = true)]
async fn reclaim_spares_an_extent_until_the_local_replica_has_seen_it_die() {
    let cluster = Cluster::new().await;
    cluster.copies.missing.lock().insert(1);
    for (volume, is_spared) in cluster.volumes.into_iter().zip([false, false, true]) {
        let id = ExtentId { volume, session: SessionId(1), counter: 0 };
        assert_eq!(cluster.unified.seen_dead(vec![id]).await.map(|seen| seen.is_empty()), Ok(is_spared));
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_recovery_objects_are_examined_from_the_last_cut_on() -> Result<(), CallError> {
    let cluster = Cluster::new().await;
    cluster.begin(0, 1).await?;
    cluster.change(BucketChange::Cut).await?;
    cluster.begin(1, 2).await?;
    cluster.begin(2, 0).await?;
    assert_eq!(cluster.look_up(bucket_counters()).await.next, 3);
    cluster.copies.restored.store(7, Ordering::Relaxed);
    assert_eq!(cluster.look_up(bucket_counters()).await.next, 1);

    cluster.change(BucketChange::Adopt { generation: 7 }).await?;
    cluster.change(BucketChange::Begin { object: ObjectId::new(7, 0), volume: cluster.volumes[2] }).await
}
