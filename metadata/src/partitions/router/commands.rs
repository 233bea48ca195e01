//! Commands for several partitions, and the choice of a partition for a new volume.

use std::future::ready;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use meta_client::{Affinity, CallError, MetaFuture};
use namespace::replication::{Action, ReplicationQuery};
use namespace::{BucketChange, Command, Envelope, PlacementChange, Query, Reply, SnapshotChange};
use types::{Errno, Feature, Tier};

use super::{Access, Router, SendBy};
use crate::partitions::to_its_end;

/// The query for the name that a command takes, if it takes one.
fn name_taken_by(command: &Command) -> Option<Query> {
    match command {
        Command::CreateVolume { name, .. }
        | Command::CreateWithOptions { name, .. }
        | Command::Snapshot(SnapshotChange::Clone { name, .. } | SnapshotChange::Untrash { name, .. }) => {
            Some(Query::VolumeByName { name: name.clone() })
        }
        Command::Snapshot(SnapshotChange::Replication(change)) => match &change.action {
            Action::Create(_) => Some(ReplicationQuery::State(change.name.clone()).into()),
            Action::Rename(name) => Some(Query::VolumeByName { name: name.clone() }),
            _ => None,
        },
        _ => None,
    }
}

/// Whether a command gives a volume a tier.
fn needs_bucket(command: &Command) -> bool {
    match command {
        Command::CreateWithOptions { options, .. }
        | Command::Snapshot(SnapshotChange::Clone { options, .. }) => options.tier != Tier::Local,
        Command::Placement(PlacementChange::Bucket(BucketChange::SetTier { tier, .. })) => {
            *tier != Tier::Local
        }
        _ => false,
    }
}

fn slotless(command: Command) -> Envelope {
    Envelope { slot: None, command }
}

impl Router {
    pub(super) fn command(&self, envelope: Envelope, affinity: Affinity, send: SendBy) -> MetaFuture<Reply> {
        let (division, router) = (self.routes.division(), self.clone());
        let home = envelope.volume().map(|volume| division.of(volume));
        let is_misplaced = match (&envelope.command, &affinity) {
            (_, Affinity::Partition(partition)) if *partition >= division.count => true,
            (command, Affinity::Partition(1..)) => self.needs_partition_0(command),
            (command, _) if home > Some(0) && self.needs_partition_0(command) => true,
            (Command::Snapshot(change), _) => {
                change.volumes().iter().any(|id| Some(division.of(*id)) != home)
            }
            _ => false,
        };
        if is_misplaced {
            return Box::pin(ready(Ok(Reply::Failed(Errno::EXDEV))));
        }
        match &envelope.command {
            Command::Placement(PlacementChange::OpenLayout { layout }) => {
                let (layout, reply) = (*layout, send(self.of(0), envelope));
                return Box::pin(async move {
                    let reply = reply.await?;
                    if reply == Reply::Done {
                        router.routes.layout.fetch_max(layout.0, Ordering::AcqRel);
                    }
                    Ok(reply)
                });
            }
            Command::RegisterNode { .. } => {
                let reply = send(self.of(0), envelope.clone());
                return to_its_end(async move { router.register(reply.await?, envelope).await });
            }
            _ if division.wanted == 1 => return send(self.of(0), envelope),
            _ => {}
        }
        if let Some(name) = name_taken_by(&envelope.command) {
            return to_its_end(async move { router.take_name(&name, envelope, home, &affinity, send).await });
        }
        match envelope.command {
            Command::DropExtents { ref ids } => {
                send(self.of(ids.first().map_or(0, |id| division.of(id.volume))), envelope)
            }
            Command::Placement(
                change @ (PlacementChange::Relocate { .. }
                | PlacementChange::Relabel { .. }
                | PlacementChange::Bucket(BucketChange::Evict { .. } | BucketChange::Detach { .. })),
            ) => Box::pin(async move { router.change_extents(change, send).await }),
            _ => send(self.of(home.unwrap_or(0)), envelope),
        }
    }

    /// Release 0.2 keeps only partition 0 in the bucket, and one of its replicas may lead until the feature level has risen.
    fn needs_partition_0(&self, command: &Command) -> bool {
        needs_bucket(command) && !Feature::BucketEverywhere.is_in((self.routes.level)())
    }

    /// Registers a node in the other partitions. One that is down learns of it before it serves again.
    async fn register(&self, reply: Reply, envelope: Envelope) -> Result<Reply, CallError> {
        if reply == Reply::Done {
            let envelope = &envelope;
            join_all(self.routes.wanted().iter().map(|link| async move {
                if self.of(link.number).call_promised(envelope.clone()).await.is_err() {
                    link.lacks_nodes.store(true, Ordering::Release);
                }
            }))
            .await;
        }
        Ok(reply)
    }

    async fn take_name(
        &self,
        name: &Query,
        envelope: Envelope,
        home: Option<u8>,
        affinity: &Affinity,
        send: SendBy,
    ) -> Result<Reply, CallError> {
        let _turn = self.routes.naming.lock().await;
        let current = Router { access: Access::Background, ..self.clone() };
        let partition = match (current.find(name).await?.map(|(owner, _)| owner), home) {
            (Some(owner), Some(home)) if owner != home => return Ok(Reply::Failed(Errno::EEXIST)),
            // The owner answers a repeated creation as it answered the first.
            (Some(partition), _) | (None, Some(partition)) => partition,
            (None, None) if self.needs_partition_0(&envelope.command) => 0,
            (None, None) => self.choose(affinity),
        };
        send(self.of(partition), envelope).await
    }

    fn choose(&self, affinity: &Affinity) -> u8 {
        let division = self.routes.division();
        let count = usize::from(division.count);
        match affinity {
            Affinity::Any => {
                let next = || (self.routes.turn.fetch_add(1, Ordering::Relaxed) % count) as u8;
                std::iter::repeat_with(next)
                    .take(count)
                    .find(|partition| self.has_room(*partition))
                    .unwrap_or(0)
            }
            Affinity::Beside(volume) => division.of(*volume),
            Affinity::Key(key) => (xxhash_rust::xxh3::xxh3_64(key.as_bytes()) % count as u64) as u8,
            Affinity::Partition(partition) => *partition,
        }
    }

    fn has_room(&self, partition: u8) -> bool {
        match self.routes.link(partition) {
            Some(link) => link.contact.borrow().refusal(false).is_none(),
            None => self.of(0).read_only().is_none(),
        }
    }

    /// Sends each partition its share of a change of extents. A failure leaves the earlier shares applied, which is harmless:
    /// each extent changes by itself.
    async fn change_extents(&self, change: PlacementChange, send: SendBy) -> Result<Reply, CallError> {
        let (mut shares, mut layout_needed) = (Vec::new(), None);
        match change {
            PlacementChange::Relocate { layout, group, epoch, extents } => {
                let mut parts = self.routes.split(extents, |row| row.id.volume);
                // Only partition 0 can check the group, so it comes first even without extents.
                parts.entry(0).or_default();
                layout_needed = Some(layout);
                for (partition, extents) in parts {
                    shares.push((partition, PlacementChange::Relocate { layout, group, epoch, extents }));
                }
            }
            PlacementChange::Relabel { extents } => {
                for (partition, extents) in self.routes.split(extents, |one| one.extent.volume) {
                    shares.push((partition, PlacementChange::Relabel { extents }));
                }
            }
            PlacementChange::Bucket(BucketChange::Evict { extents }) => {
                for (partition, extents) in self.routes.split(extents, |row| row.id.volume) {
                    shares.push((partition, PlacementChange::Bucket(BucketChange::Evict { extents })));
                }
            }
            PlacementChange::Bucket(BucketChange::Detach { extents }) => {
                for (partition, extents) in self.routes.split(extents, |row| row.id.volume) {
                    shares.push((partition, PlacementChange::Bucket(BucketChange::Detach { extents })));
                }
            }
            other => shares.push((0, other)),
        }
        for (partition, share) in shares {
            if let Some((link, layout)) = self.routes.link(partition).zip(layout_needed) {
                link.open_layout(layout).await?;
            }
            match send(self.of(partition), slotless(Command::Placement(share))).await? {
                Reply::Done => {}
                refusal => return Ok(refusal),
            }
        }
        Ok(Reply::Done)
    }
}
