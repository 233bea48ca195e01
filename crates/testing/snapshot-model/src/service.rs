//! The metadata service in memory, with the fragments on the disks and the leader's background work.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use namespace::{
    Answer, Command, Entry, Envelope, MemoryRows, PlacementChange, PlacementQuery, Query, Reply, SlotRef,
    SnapshotChange, SnapshotQuery, Write,
};
use types::{Ino, Nanos, VolumeId};

use crate::disks::Disks;

pub(crate) const NODE: u64 = 7;

#[derive(Clone, Default)]
pub(crate) struct Service {
    pub(crate) rows: MemoryRows,
    time: i64,
    pub(crate) disks: Disks,
    /// The volumes that the leader would send `Reclaim` to.
    pub(crate) woken: BTreeSet<VolumeId>,
    pub(crate) incarnation: u64,
}

impl Service {
    pub(crate) fn start() -> anyhow::Result<Service> {
        let mut service = Service::default();
        service.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }))?;
        service.run(Command::AddDisk { disk: [1; 16], bytes: 1 << 40 })?;
        service.run(Command::AddGroup { disks: vec![[1; 16]] })?;
        service.restart_node()?;
        Ok(service)
    }

    pub(crate) fn send(&mut self, slot: Option<SlotRef>, command: Command) -> anyhow::Result<Reply> {
        self.woken.extend(match &command {
            Command::Snapshot(change) => change.reclaims().first().copied(),
            Command::DeleteVolume { volume } | Command::CloseSession { volume, .. } => Some(*volume),
            _ => slot.map(|slot| slot.volume),
        });
        let is_clone = matches!(command, Command::Snapshot(SnapshotChange::Clone { .. }));
        self.time += 1_000;
        let entry = Entry { time: Nanos(self.time), commands: vec![Envelope { slot, command }] };
        let (batch, mut replies) =
            namespace::apply(&self.rows, &entry).with_context(|| format!("apply {entry:?}"))?;
        self.rows.commit(&batch);
        if let (true, Reply::Volume(clone)) = (is_clone, &replies[0]) {
            self.woken.insert(*clone);
        }
        Ok(replies.remove(0))
    }

    /// Runs a command that must succeed.
    pub(crate) fn run(&mut self, command: Command) -> anyhow::Result<Reply> {
        match self.send(None, command.clone())? {
            Reply::Failed(errno) => bail!("{command:?}: {errno}"),
            reply => Ok(reply),
        }
    }

    /// Sends a command twice, as after a lost reply. The second one must change nothing.
    pub(crate) fn change(&mut self, change: SnapshotChange) -> anyhow::Result<Reply> {
        let reply = self.send(None, Command::Snapshot(change.clone()))?;
        let rows = self.rows.0.len();
        let again = self.send(None, Command::Snapshot(change.clone()))?;
        ensure!(
            (&again, self.rows.0.len()) == (&reply, rows),
            "{change:?} gave {reply:?}, and then {again:?}"
        );
        Ok(reply)
    }

    pub(crate) fn ask(&self, query: Query) -> anyhow::Result<Answer> {
        namespace::query(&self.rows, &query).with_context(|| format!("answer {query:?}"))
    }

    pub(crate) fn volumes(&self) -> anyhow::Result<Vec<VolumeId>> {
        let Answer::Volumes(volumes) = self.ask(Query::Volumes)? else { bail!("no list of volumes") };
        Ok(volumes.iter().map(|volume| volume.id).collect())
    }

    /// Ends all sessions, as after a crash of the node.
    pub(crate) fn restart_node(&mut self) -> anyhow::Result<()> {
        self.incarnation += 1;
        self.run(Command::RegisterNode { node: NODE, incarnation: self.incarnation })?;
        self.woken.extend(self.volumes()?);
        Ok(())
    }

    pub(crate) fn reclaim(&mut self, volume: VolumeId, steps: u32) -> anyhow::Result<()> {
        match self.send(None, Command::Reclaim { volume, steps })? {
            Reply::Left(1..) => {}
            Reply::Volume(other) => _ = self.woken.insert(other),
            _ => _ = self.woken.remove(&volume),
        }
        Ok(())
    }

    /// Deletes the fragments of dead extents, and then their rows.
    pub(crate) fn free_extents(&mut self) -> anyhow::Result<()> {
        for volume in self.volumes()? {
            let Answer::Extents(dead) = self.ask(Query::DeadExtents { volume, max: u32::MAX })? else {
                continue;
            };
            dead.iter().for_each(|extent| self.disks.delete(extent.id));
            self.run(Command::DropExtents { ids: dead.iter().map(|extent| extent.id).collect() })?;
        }
        Ok(())
    }

    /// Deletes the fragments that the service calls garbage.
    pub(crate) fn sweep(&mut self) -> anyhow::Result<()> {
        for ids in self.disks.ids().chunks(100) {
            let Answer::Garbage(garbage) = self.ask(Query::Garbage { ids: ids.to_vec() })? else {
                bail!("no list of garbage")
            };
            garbage.into_iter().for_each(|id| self.disks.delete(id));
        }
        Ok(())
    }

    /// Finishes all background work.
    pub(crate) fn settle(&mut self) -> anyhow::Result<()> {
        for _ in 0..100_000 {
            let Some(volume) = self.woken.first().copied() else { return self.free_extents() };
            self.reclaim(volume, 200)?;
        }
        bail!("the background work of {:?} does not end", self.woken)
    }

    /// Runs fsck, and the queries that the leader sends about every volume, even a deleted one.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        for volume in self.volumes()? {
            self.ask(Query::Volume { volume })?;
            self.ask(Query::Snapshots(SnapshotQuery::Catalog(volume)))?;
            self.ask(Query::Placement(PlacementQuery::Parts { volume, from: (Ino(0), 0), look: 100 }))?;
            self.check_needs_reclaim(volume)?;
        }
        for volume in self.volumes()?.into_iter().chain([VolumeId(0)]) {
            if let Some(problem) = namespace::check(&self.rows, volume, &mut |_| {})?.first() {
                bail!("fsck: {problem}");
            }
        }
        Ok(())
    }

    /// A new leader skips the volumes that need no reclaim, so that command must change nothing in them.
    fn check_needs_reclaim(&self, volume: VolumeId) -> anyhow::Result<()> {
        if namespace::needs_reclaim(&self.rows, volume)? {
            return Ok(());
        }
        let commands = vec![Envelope { slot: None, command: Command::Reclaim { volume, steps: 200 } }];
        let entry = Entry { time: Nanos(self.time), commands };
        let (mut batch, replies) = namespace::apply(&self.rows, &entry)?;
        batch.retain(|(key, write)| match write {
            Write::Put(value) => self.rows.0.get(key) != Some(value),
            Write::Delete => self.rows.0.contains_key(key),
        });
        // Every entry advances the cluster's clock.
        let is_unchanged = namespace::ChangeLog::volumes_in(&batch).is_empty();
        ensure!(is_unchanged && replies == [Reply::Left(0)], "volume {volume} needs reclaim: {replies:?}");
        Ok(())
    }
}
