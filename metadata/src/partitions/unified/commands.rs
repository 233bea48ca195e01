//! The bucket sync's changes, in the partitions that they are about.
//!
//! An object that dies remembers the last cut of its partition, and is deleted once all roots are later. That is right only if a
//! recovery point has everything that happened before its cut. So each partition follows a cut, and the cut waits until the local
//! replica has applied that. If it cannot, the recovery point takes the rows that the replica has, and a record says so: the dead
//! objects of that partition then stay until such points are replaced.

use std::time::Duration;

use futures_util::future::join_all;
use meta_client::{CallError, MetaService};
use namespace::{
    BucketChange, BucketCounters, Command, Envelope, Lookup, ObjectState, PlacementChange, Reply,
    bucket_counters, lookup_objects,
};
use types::{Backoff, Errno, ObjectId};

use super::{StaleCuts, Unified, is_behind, no_replica, stale_cuts_key, unreadable};
use crate::partitions::contact::run;
use crate::partitions::{look_up, unexpected};

/// How long a command waits for the local replica, and a cut for a partition.
const PATIENCE: Duration = Duration::from_secs(5);

/// The longest pause between two looks at the local replica.
const POLL_MAX: Duration = Duration::from_millis(50);

impl Unified {
    pub(super) async fn change(&self, change: BucketChange) -> Result<Reply, CallError> {
        match &change {
            BucketChange::Begin { object, volume } => match self.partition_of(*volume) {
                0 => self.send(0, change).await,
                partition => self.begin(partition, *object, change).await,
            },
            BucketChange::Attach { object, extents, .. } | BucketChange::Reattach { object, extents, .. } => {
                let (object, partition) =
                    (*object, extents.first().map_or(0, |(id, _)| self.partition_of(id.volume)));
                let reply = self.send(partition, change).await?;
                if partition > 0 && reply == Reply::Done {
                    self.await_replica(partition, lookup_objects(&[object]), |found| {
                        found.iter().any(|(_, row)| row.state != ObjectState::Open)
                    })
                    .await?;
                }
                Ok(reply)
            }
            BucketChange::Abandon { objects } | BucketChange::Forget { objects } if !objects.is_empty() => {
                let reply = self.send(0, change.clone()).await?;
                join_all(self.others().map(|partition| self.send_if_it_has(partition, objects, &change)))
                    .await;
                Ok(reply)
            }
            BucketChange::Bury { generation, objects } => {
                let objects = self.without_rows_elsewhere(objects.clone()).await?;
                self.send(0, BucketChange::Bury { generation: *generation, objects }).await
            }
            BucketChange::Cut => self.cut().await,
            _ => self.send(0, change).await,
        }
    }

    async fn send(&self, partition: u8, change: BucketChange) -> Result<Reply, CallError> {
        let envelope = Envelope { slot: None, command: Command::Placement(PlacementChange::Bucket(change)) };
        match partition {
            0 => self.main.call(envelope).await,
            _ => self.link(partition).service(false).call(envelope).await,
        }
    }

    async fn follow(&self, partition: u8, counters: BucketCounters) -> Result<(), CallError> {
        let reply = self.send(partition, BucketChange::Follow { counters }).await?;
        reply.ensure_done("a change of the bucket's counters").map_err(unexpected)
    }

    /// Waits until the local replica of a partition shows the effect of a command.
    async fn await_replica<T>(
        &self,
        partition: u8,
        (query, parse): Lookup<T>,
        is_applied: impl Fn(T) -> bool,
    ) -> Result<(), CallError> {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        let mut backoff = Backoff::new(Duration::from_millis(1), POLL_MAX);
        while !is_applied(self.look_up(partition, (query.clone(), parse)).await?) {
            if tokio::time::Instant::now() >= deadline {
                return Err(CallError::Lost(is_behind(partition)));
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
        Ok(())
    }

    /// Partition 0 counts the object first, so that a new leader never uses its number again.
    async fn begin(&self, partition: u8, object: ObjectId, begin: BucketChange) -> Result<Reply, CallError> {
        let _counting = self.counting[usize::from(partition)].lock().await;
        let generation = self.look_up(0, bucket_counters()).await?.generation;
        let Some(next) = object.number().checked_add(1).filter(|_| object.generation() == generation) else {
            return Ok(Reply::Failed(Errno::ESTALE));
        };
        self.follow(0, BucketCounters { generation, next, cuts: 0 }).await?;
        if self.look_up(partition, bucket_counters()).await?.generation < generation {
            self.follow(partition, BucketCounters { generation, next: 0, cuts: 0 }).await?;
        }
        let reply = self.send(partition, begin).await?;
        if reply == Reply::Done {
            // The upload reads the places of its extents from the local replica next.
            self.await_replica(partition, lookup_objects(&[object]), |found| !found.is_empty()).await?;
        }
        Ok(reply)
    }

    /// A partition that fails must not hold up the garbage of the others. Its rows stay, so the next collection tries again.
    async fn send_if_it_has(&self, partition: u8, objects: &[ObjectId], change: &BucketChange) {
        if self.look_up(partition, lookup_objects(objects)).await.is_ok_and(|found| !found.is_empty())
            && let Err(error) = self.send(partition, change.clone()).await
        {
            tracing::debug!(partition, %error, "cannot record garbage of the bucket");
        }
    }

    /// A second row would have a blob deleted that is in use, so this asks the leaders.
    async fn without_rows_elsewhere(&self, mut objects: Vec<ObjectId>) -> Result<Vec<ObjectId>, CallError> {
        for partition in self.others() {
            let leader = self.link(partition).service(false);
            let found = look_up(lookup_objects(&objects), |query| leader.read(query)).await?;
            objects.retain(|object| found.iter().all(|(known, _)| known != object));
        }
        Ok(objects)
    }

    async fn cut(&self) -> Result<Reply, CallError> {
        if let Some(partition) = self.others().find(|partition| !self.replicas.has(*partition)) {
            return Err(CallError::Lost(no_replica(partition)));
        }
        if let Some(partition) = self.others().find(|partition| self.replicas.is_cut_off(*partition)) {
            return Err(CallError::Lost(unreadable(partition)));
        }
        let reply = self.send(0, BucketChange::Cut).await?;
        if reply != Reply::Done {
            return Ok(reply);
        }
        let counters = self.look_up(0, bucket_counters()).await?;
        self.follow(0, counters).await?;
        let passed_on = join_all(self.others().map(|partition| async move {
            match tokio::time::timeout(PATIENCE, self.pass_on(partition, counters)).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_)) | Err(_) => self.go_on_without(partition, counters.cut()).await,
            }
        }));
        passed_on.await.into_iter().collect::<Result<(), CallError>>().map(|()| reply)
    }

    async fn pass_on(&self, partition: u8, counters: BucketCounters) -> Result<(), CallError> {
        {
            let _counting = self.counting[usize::from(partition)].lock().await;
            self.follow(partition, counters).await?;
        }
        self.await_replica(partition, bucket_counters(), |own| own.cut() >= counters.cut()).await
    }

    /// Records that a partition has missed a cut. Fails if the local replica is older than the recovery points that it would replace.
    async fn go_on_without(&self, partition: u8, cut: u64) -> Result<(), CallError> {
        let earlier = self.stale_cuts(partition).await?.filter(|stale| stale.missed == cut - 1);
        let stale = StaleCuts { followed: earlier.map_or(cut - 1, |stale| stale.followed), missed: cut };
        let (key, value) =
            (stale_cuts_key(partition).into_bytes(), serde_json::to_vec(&stale).expect("two numbers"));
        run(self.main.as_ref(), Command::Placement(PlacementChange::PutRecord { key, value: Some(value) }))
            .await?;
        if self.look_up(partition, bucket_counters()).await?.cut() < stale.followed {
            return Err(CallError::Lost(is_behind(partition)));
        }
        Ok(())
    }
}
