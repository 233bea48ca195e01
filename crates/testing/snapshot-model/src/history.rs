//! One random history, and the comparisons with the copies.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use namespace::{
    Answer, Catalog, Command, HeldTally, NewKind, PlacementChange, Query, Reply, SnapshotAnswer,
    SnapshotChange, SnapshotId, SnapshotQuery,
};
use random::Random;
use types::{Errno, Feature, Ino, VolumeId, VolumeOptions};

use crate::files::{CRED, Mount};
use crate::inventory;
use crate::repack::{self, Backups, Repacker};
use crate::service::Service;
use crate::tree::{Holders, Tree};

const LIMIT: u64 = 1 << 40;

/// The most volumes and snapshots that exist at once.
const VOLUMES_MAX: usize = 6;
const SNAPSHOTS_MAX: usize = 10;

/// How often each kind of event has happened.
pub type Counts = BTreeMap<&'static str, u64>;

struct Volume {
    tree: Tree,
    mount: Option<Mount>,
    is_trashed: bool,
    is_read_only: bool,
}

struct History<'a> {
    random: Random,
    service: Service,
    volumes: BTreeMap<VolumeId, Volume>,
    snapshots: BTreeMap<SnapshotId, Tree>,
    /// `None` until the feature level is raised.
    repacker: Option<Repacker>,
    backups: Backups,
    names: u64,
    counts: &'a mut Counts,
}

/// Runs the history of a seed, with this many steps before everything is deleted.
///
/// # Errors
/// The first difference from the copies.
pub fn run(seed: u64, steps: u32, counts: &mut Counts) -> anyhow::Result<()> {
    let (volumes, snapshots) = Default::default();
    let mut history = History {
        random: Random::new(seed),
        service: Service::start()?,
        volumes,
        snapshots,
        repacker: None,
        backups: Backups::default(),
        names: 0,
        counts,
    };
    // Some histories follow the newest volume, which builds long chains of clones.
    let is_chain = seed.is_multiple_of(4);
    // A third begin with repacking, a third have older data to count, and a third stay at the first feature level.
    let raised_at = [0, steps / 3, steps][(seed % 3) as usize];
    for step in 0..steps {
        if step == raised_at {
            let level = Feature::Repacking.level();
            history.service.run(Command::Placement(PlacementChange::RaiseLevel { level }))?;
            history.repacker = Some(Repacker::default());
        }
        history.repack().with_context(|| format!("seed {seed}, before step {step}"))?;
        history.step(is_chain).with_context(|| format!("seed {seed}, step {step}"))?;
    }
    history.delete_all().with_context(|| format!("seed {seed}, at the end"))
}

impl History<'_> {
    fn note(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    fn name(&mut self) -> Vec<u8> {
        self.names += 1;
        format!("n{}", self.names).into_bytes()
    }

    fn choose<T: Copy>(&mut self, from: Vec<T>, prefers_last: bool) -> Option<T> {
        let last = from.last().copied()?;
        Some(if prefers_last && self.random.percent(85) { last } else { self.random.pick(&from) })
    }

    fn catalog(&self, volume: VolumeId) -> anyhow::Result<Catalog> {
        match self.service.ask(Query::Snapshots(SnapshotQuery::Catalog(volume)))? {
            Answer::Snapshots(SnapshotAnswer::Catalog(catalog)) => Ok(catalog),
            other => bail!("the catalog of volume {volume}: {other:?}"),
        }
    }

    fn step(&mut self, is_chain: bool) -> anyhow::Result<()> {
        let Some(id) = self.choose(self.volumes.keys().copied().collect(), is_chain) else {
            return self.create();
        };
        let snapshot = self.choose(self.snapshots.keys().copied().collect(), is_chain);
        let is_idle = self.volumes[&id].is_trashed || self.catalog(id)?.is_rolling_back;
        match (self.random.below(100), snapshot) {
            (0..45, _) if !is_idle => self.call(id),
            (45..53, _) if !is_idle && self.snapshots.len() < SNAPSHOTS_MAX => self.take(id),
            (53..59, Some(source)) if self.volumes.len() < VOLUMES_MAX => self.clone(source),
            (59..64, Some(_)) => self.delete_snapshot(),
            (64..68, _) => self.delete_volume(),
            (68, _) if !is_chain => self.service.change(SnapshotChange::Flatten(id)).map(drop),
            (69..72, Some(to)) => self.roll_back(to),
            (72, _) => {
                self.volumes.values_mut().for_each(|volume| volume.mount = None);
                self.note("crashes");
                if self.random.percent(20) {
                    self.service.run(Command::Restored {
                        epoch: types::Epoch(1),
                        sessions: Vec::new(),
                        keep_until: types::Nanos(0),
                    })?;
                }
                self.service.restart_node()
            }
            (73..76, _) => self.compare(),
            _ => self.background(),
        }
    }

    fn create(&mut self) -> anyhow::Result<()> {
        let create = Command::CreateVolume {
            name: self.name(),
            limit: LIMIT,
            hash_key: [3; 16],
            mode: 0o755,
            cred: CRED,
        };
        let Reply::Volume(id) = self.service.run(create)? else { bail!("no volume") };
        self.volumes
            .insert(id, Volume { tree: Tree::empty(), mount: None, is_trashed: false, is_read_only: false });
        Ok(())
    }

    fn call(&mut self, id: VolumeId) -> anyhow::Result<()> {
        let Volume { tree, mount, is_read_only, .. } =
            self.volumes.get_mut(&id).expect("it was chosen from these");
        let mount = match mount {
            Some(mount) => mount,
            None => mount.insert(Mount::open(&mut self.service, id)?),
        };
        if *is_read_only {
            let create = Command::Create {
                parent: Ino::ROOT,
                name: b"new".into(),
                kind: NewKind::File,
                mode: 0,
                umask: 0,
                cred: CRED,
            };
            let reply = mount.send(&mut self.service, create)?;
            ensure!(reply == Reply::Failed(Errno::EROFS), "a read-only clone replies {reply:?}");
            return Ok(());
        }
        (0..=self.random.below(4)).try_for_each(|_| mount.call(&mut self.service, tree, &mut self.random))
    }

    fn unmount(&mut self, volume: VolumeId) -> anyhow::Result<()> {
        let Some(mount) = self.volumes.get_mut(&volume).and_then(|volume| volume.mount.take()) else {
            return Ok(());
        };
        self.service.run(Command::CloseSession { volume, session: mount.slot.session }).map(drop)
    }

    /// Copies a volume for its newest snapshot.
    fn note_snapshot(&mut self, volume: VolumeId) -> anyhow::Result<()> {
        let number = self.catalog(volume)?.snapshots.last().context("no snapshot")?.number;
        ensure!(
            self.snapshots
                .insert(SnapshotId { volume, number }, self.volumes[&volume].tree.clone())
                .is_none(),
            "a number is in use"
        );
        self.note("snapshots");
        Ok(())
    }

    fn take(&mut self, id: VolumeId) -> anyhow::Result<()> {
        let mut group = BTreeSet::from([id]);
        if let Some(other) =
            self.choose(self.volumes.keys().copied().collect(), false).filter(|_| self.random.percent(20))
        {
            group.extend(
                (!self.volumes[&other].is_trashed && !self.catalog(other)?.is_rolling_back).then_some(other),
            );
        }
        let create = SnapshotChange::Create {
            name: self.name(),
            volumes: group.iter().map(|id| (*id, true)).collect(),
        };
        ensure!(self.service.change(create)? == Reply::Done, "the snapshot was refused");
        group.into_iter().try_for_each(|id| self.note_snapshot(id))
    }

    fn clone(&mut self, source: SnapshotId) -> anyhow::Result<()> {
        let is_read_only = self.random.percent(10);
        let options = VolumeOptions { is_read_only, ..VolumeOptions::default() };
        let clone = SnapshotChange::Clone { source, name: self.name(), limit: LIMIT, options };
        match self.service.change(clone)? {
            Reply::Volume(id) => {
                self.volumes.insert(
                    id,
                    Volume {
                        tree: self.snapshots[&source].clone(),
                        mount: None,
                        is_trashed: false,
                        is_read_only,
                    },
                );
                let catalog = self.catalog(id)?;
                self.note(if catalog.is_flattening { "clones beyond depth 4" } else { "clones" });
            }
            Reply::Failed(Errno::EAGAIN) => {}
            other => bail!("a clone of {source:?}: {other:?}"),
        }
        Ok(())
    }

    fn delete_snapshot(&mut self) -> anyhow::Result<()> {
        let Some(id) = self.choose(self.snapshots.keys().copied().collect(), false) else { return Ok(()) };
        let is_rolling_back = self.catalog(id.volume)?.is_rolling_back;
        match self.service.change(SnapshotChange::Delete(id))? {
            Reply::Done => _ = self.snapshots.remove(&id),
            Reply::Failed(Errno::EBUSY) if is_rolling_back => return Ok(()),
            other => bail!("the deletion of {id:?}: {other:?}"),
        }
        let is_held = self.catalog(id.volume)?.snapshots.iter().any(|snapshot| snapshot.number == id.number);
        self.note(if is_held { "snapshots deleted under a clone" } else { "snapshots deleted" });
        Ok(())
    }

    /// Takes a volume one step further: into the trash, out of it, or away.
    fn delete_volume(&mut self) -> anyhow::Result<()> {
        let Some(volume) = self.choose(self.volumes.keys().copied().collect(), false) else { return Ok(()) };
        self.unmount(volume)?;
        if self.catalog(volume)?.is_rolling_back {
            ensure!(
                self.service.send(None, Command::DeleteVolume { volume })? == Reply::Failed(Errno::EBUSY),
                "deleted in a rollback"
            );
            return Ok(());
        }
        let (is_trashed, stays) = (self.volumes[&volume].is_trashed, self.random.percent(35));
        let command = match (is_trashed, stays) {
            (false, true) => Command::Snapshot(SnapshotChange::Trash { volume, seconds: 60 }),
            (true, true) => Command::Snapshot(SnapshotChange::Untrash { volume, name: self.name() }),
            (true, false) => Command::Snapshot(SnapshotChange::Purge(volume)),
            (false, false) => Command::DeleteVolume { volume },
        };
        self.service.run(command)?;
        self.volumes.entry(volume).and_modify(|volume| volume.is_trashed = !is_trashed);
        if !stays {
            self.volumes.remove(&volume);
            let has_snapshots = self.snapshots.keys().any(|id| id.volume == volume);
            self.note(if has_snapshots {
                "volumes deleted before their snapshots"
            } else {
                "volumes deleted"
            });
        }
        Ok(())
    }

    fn roll_back(&mut self, to: SnapshotId) -> anyhow::Result<()> {
        let can =
            self.volumes.get(&to.volume).is_some_and(|volume| !volume.is_trashed && !volume.is_read_only);
        if !can || self.catalog(to.volume)?.is_rolling_back {
            return Ok(());
        }
        let rollback = SnapshotChange::Rollback { to, saved_as: self.name() };
        if self.volumes[&to.volume].mount.is_some() {
            ensure!(
                self.service.change(rollback.clone())? == Reply::Failed(Errno::EBUSY),
                "a mounted volume is rolled back"
            );
            self.unmount(to.volume)?;
        }
        while self.service.change(rollback.clone())? == Reply::Failed(Errno::EAGAIN) {
            self.service.reclaim(to.volume, 50)?;
        }
        self.note_snapshot(to.volume)?;
        self.volumes.entry(to.volume).and_modify(|volume| volume.tree = self.snapshots[&to].clone());
        self.note("rollbacks");
        Ok(())
    }

    fn background(&mut self) -> anyhow::Result<()> {
        let steps = self.random.pick(&[1, 3, 20, 300]);
        match self
            .choose(self.service.woken.iter().copied().collect(), false)
            .filter(|_| self.random.percent(85))
        {
            Some(volume) => self.service.reclaim(volume, steps),
            None => self.service.free_extents(),
        }
    }

    /// Sometimes takes a stage of repacking, or does something that repacking must survive.
    fn repack(&mut self) -> anyhow::Result<()> {
        let Some(repacker) = &mut self.repacker else { return Ok(()) };
        let volumes = self.service.volumes()?;
        match self.random.below(100) {
            0..30 if !volumes.is_empty() => {
                let volume = self.random.pick(&volumes);
                let stage = repacker.step(&mut self.service, volume, &mut self.random)?;
                self.note(stage);
            }
            30..40 if !repacker.dropped.is_empty() => {
                let page = self.random.pick(&repacker.dropped);
                let Some(Volume { tree, mount: Some(mount), .. }) = self.volumes.get_mut(&page.0.volume)
                else {
                    return Ok(());
                };
                if let Some((ino, file)) = tree.inodes.iter_mut().find(|(_, inode)| !inode.is_directory) {
                    let is_revived = mount.revive(&mut self.service, *ino, file, page)?;
                    self.note(if is_revived { "pages revived" } else { "revivals refused" });
                }
            }
            40..43 => self.service.sweep()?,
            43 => {
                let (holders, limit) = (self.read_volumes()?, self.random.pick(&[1 << 16, LIMIT]));
                self.backups.take(&mut self.service, holders, limit)?;
            }
            44 => self.release_backup()?,
            _ => {}
        }
        Ok(())
    }

    fn release_backup(&mut self) -> anyhow::Result<()> {
        let number = self.choose(self.backups.numbers(), false);
        number.map_or(Ok(()), |number| self.backups.release(&mut self.service, number))
    }

    /// Compares each volume with its copy, and returns where their data is.
    fn read_volumes(&self) -> anyhow::Result<Holders> {
        let mut holders = Holders::new();
        for (id, volume) in &self.volumes {
            if !self.catalog(*id)?.is_rolling_back {
                let found = Tree::read(&self.service, *id, &mut holders)?;
                ensure!(found == volume.tree, "volume {id} differs from its copy");
            }
        }
        Ok(holders)
    }

    fn compare(&mut self) -> anyhow::Result<()> {
        self.service.check()?;
        if self.backups.check(&self.service, &self.read_volumes()?)? {
            self.note("backups of repacked data");
        }
        let copies = self.volumes.iter().map(|(id, volume)| (*id, volume.is_trashed, &volume.tree));
        inventory::compare(&self.service.rows, &copies.collect::<Vec<_>>())?;
        // A snapshot is read through a clone, which is made in a copy of the rows.
        let mut scratch = self.service.clone();
        for (index, (source, tree)) in self.snapshots.iter().enumerate() {
            let (name, options) = (format!("view{index}").into_bytes(), VolumeOptions::default());
            let clone = SnapshotChange::Clone { source: *source, name, limit: LIMIT, options };
            if let Reply::Volume(view) = scratch.send(None, Command::Snapshot(clone))? {
                let found = Tree::read(&scratch, view, &mut Holders::new())?;
                ensure!(found == *tree, "{source:?} differs from its copy");
            }
        }
        let Some(from) = self.choose(self.snapshots.keys().copied().collect(), false) else { return Ok(()) };
        let later =
            self.snapshots.range(from..).map(|(id, _)| *id).filter(|id| id.volume == from.volume).collect();
        let to = self.choose(later, false).filter(|_| self.random.percent(60));
        self.compare_diff(from, to)?;
        if self.random.percent(20) {
            self.compare_held(from)?;
        }
        Ok(())
    }

    /// The diff has each inode once, and has every one that differs.
    fn compare_diff(&mut self, from: SnapshotId, to: Option<SnapshotId>) -> anyhow::Result<()> {
        let present = self.volumes.get(&from.volume).map(|volume| &volume.tree);
        let Some(new) = to.map(|to| &self.snapshots[&to]).or(present) else { return Ok(()) };
        let (old, mut found, mut next) = (&self.snapshots[&from], BTreeMap::new(), Some(Vec::new()));
        while let Some(cursor) = next {
            let query = SnapshotQuery::Changes { from, to: to.map(|to| to.number), cursor, look: 2 };
            let (changes, following) = match self.service.ask(Query::Snapshots(query))? {
                Answer::Snapshots(SnapshotAnswer::Changes { changes, next }) => (changes, next),
                Answer::Failed(Errno::EBUSY) => return Ok(()),
                other => bail!("the diff from {from:?}: {other:?}"),
            };
            for change in changes {
                let sides = (change.old_path.is_some(), change.new_path.is_some());
                ensure!(found.insert(change.ino, sides).is_none(), "the diff has inode {} twice", change.ino);
            }
            next = following;
        }
        for ino in old.inodes.keys().chain(new.inodes.keys()).chain(found.keys()) {
            let (before, after) = (old.inodes.get(ino), new.inodes.get(ino));
            let is_right =
                found.get(ino).map_or(before == after, |sides| *sides == (before.is_some(), after.is_some()));
            ensure!(is_right, "the diff from {from:?} to {to:?} has {:?} for inode {ino}", found.get(ino));
        }
        self.note("diffs");
        Ok(())
    }

    /// Deleting a snapshot frees what was said to be its own, in a copy of the service.
    fn compare_held(&mut self, id: SnapshotId) -> anyhow::Result<()> {
        self.service.settle()?;
        for volume in self.service.volumes()? {
            let Catalog { is_flattening, is_rolling_back, is_pruning, .. } = self.catalog(volume)?;
            ensure!(
                !(is_flattening || is_rolling_back || is_pruning),
                "the background work of volume {volume} was not woken"
            );
        }
        let catalog = self.catalog(id.volume)?;
        let mut tally = HeldTally::new(catalog.snapshots.iter().map(|snapshot| snapshot.number).collect());
        let query = SnapshotQuery::Held { volume: id.volume, cursor: Vec::new(), look: u32::MAX };
        let Answer::Snapshots(SnapshotAnswer::Held { references, .. }) =
            self.service.ask(Query::Snapshots(query))?
        else {
            bail!("no answer")
        };
        references.into_iter().for_each(|reference| tally.add(reference));
        let said = tally.finish().exclusive.get(&id.number).copied().unwrap_or(0);
        let mut scratch = self.service.clone();
        scratch.change(SnapshotChange::Delete(id))?;
        scratch.settle()?;
        // A clone keeps it. The last snapshot of a deleted clone frees its source too.
        if catalog.snapshots.iter().any(|snapshot| snapshot.clones > 0)
            || !self.volumes.contains_key(&id.volume)
        {
            return Ok(());
        }
        if self.repacker.is_some() {
            return self.compare_needed(&scratch, said);
        }
        let ids = self.service.disks.ids().into_iter().filter(|id| !scratch.disks.has(*id)).collect();
        let Answer::Extents(freed) = self.service.ask(Query::ExtentRows { ids })? else {
            bail!("no extents")
        };
        let freed: u64 = freed.iter().map(|extent| u64::from(extent.stored_len)).sum();
        ensure!(freed == said, "deleting {id:?} frees {freed} bytes, not {said}");
        self.note(if freed > 0 { "predictions of freed space" } else { "predictions of no freed space" });
        Ok(())
    }

    /// With repacking, pages are freed. One that a snapshot has in two files is left out of the prediction.
    fn compare_needed(&mut self, after: &Service, said: u64) -> anyhow::Result<()> {
        let mut freed = 0;
        for volume in self.service.volumes()? {
            let [before, after] = [repack::waste(&self.service, volume)?, repack::waste(after, volume)?];
            if !before.is_counted {
                return Ok(());
            }
            freed += (before.space.stored - before.space.dead) - (after.space.stored - after.space.dead);
        }
        ensure!(freed >= said, "deleting a snapshot frees {freed} bytes of pages, not {said}");
        if freed == said && freed > 0 {
            self.note("predictions of freed pages");
        }
        Ok(())
    }

    fn delete_all(&mut self) -> anyhow::Result<()> {
        while !self.volumes.is_empty() || !self.snapshots.is_empty() {
            match self.random.below(10) {
                0..=2 => self.delete_snapshot()?,
                3..=4 => self.delete_volume()?,
                5 => self.compare()?,
                _ => self.background()?,
            }
            self.repack()?;
        }
        while !self.backups.numbers().is_empty() {
            self.release_backup()?;
        }
        // The last extents of a volume may die with another one, and its own rows go with them.
        self.service.settle()?;
        self.service.check()?;
        let mut left =
            self.service.rows.0.iter().filter(|(key, _)| namespace::volume_of_range(key, key).is_some());
        if let Some((key, value)) = left.next() {
            bail!("a row is left: {}", namespace::describe(key, value));
        }
        ensure!(self.service.volumes()?.is_empty(), "the name of a volume is left");
        // Only the sweep finds carriers that were never committed.
        if self.repacker.is_some() {
            self.service.sweep()?;
        }
        let left = self.service.disks.ids();
        ensure!(left.is_empty(), "fragments are left: {left:?}");
        Ok(())
    }
}
