//! The random events of one seed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clock::Clock;
use extents::memory::MemoryStore;
use heat::Temperature;
use namespace::{Answer, Command, MemoryRows, Query, Reply, SnapshotChange, SnapshotId, SnapshotQuery};
use random::Random;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use store::DiskId;
use tokio::time::{Instant, sleep};
use types::{Epoch, ExtentId, Ino, Nanos};

use crate::cluster::{Leader, Mount, SETTINGS, VOLUMES, content, create_volumes};
use crate::metadata::{PausedClock, Service};
use crate::objects::Objects;
use crate::verdict::{self, Files};
use crate::{Counts, locked};

const STEPS: u32 = 240;
const CHECK_EVERY: u32 = 16;

/// The size of every extent, so that a write replaces all of a file.
const EXTENT: u32 = 8 << 10;

/// Runs the history of a seed, and adds its events to `counts`.
pub fn run(seed: u64, counts: &mut Counts) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    let history = async {
        let mut world = World::new(seed).await?;
        for step in 0..STEPS {
            world.step().await.with_context(|| format!("step {step}"))?;
            if step % CHECK_EVERY == 0 {
                world.check().await.with_context(|| format!("after step {step}"))?;
            }
        }
        world.finish().await.context("at the end")?;
        world.counts.insert("compactions", locked(&world.service.state).compactions);
        let of_store = locked(&world.objects.0).counts.clone();
        world
            .counts
            .into_iter()
            .chain(of_store)
            .for_each(|(event, count)| *counts.entry(event).or_default() += count);
        anyhow::Ok(())
    };
    runtime.block_on(history).with_context(|| format!("seed {seed}"))
}

struct World {
    random: Random,
    objects: Objects,
    service: Service,
    disk: (DiskId, Arc<MemoryStore>),
    leader: Leader,
    /// The last deposed leader, which has not noticed yet.
    deposed: Option<Leader>,
    mounts: Vec<Mount>,
    files: Vec<Ino>,
    snapshots: VecDeque<SnapshotId>,
    incarnation: u64,
    /// Each state of the files, with the second in which it began.
    states: Vec<(u64, Files)>,
    /// Extents that were lost with the disks, because their volume was not covered.
    lost: BTreeSet<ExtentId>,
    counts: Counts,
}

fn new_disk(number: u64) -> (DiskId, Arc<MemoryStore>) {
    (DiskId(u128::from(number).to_le_bytes()), Arc::new(MemoryStore::new(1 << 30)))
}

impl World {
    async fn new(seed: u64) -> anyhow::Result<World> {
        let mut random = Random::new(seed);
        let objects = Objects::new(random.draw(), Some(random.pick(&[0, 2, 5, 10])));
        let (service, disk) = (Service::new(MemoryRows::default(), PausedClock(Instant::now())), new_disk(1));
        let files = create_volumes(&service)?;
        let (leader, mounts) =
            (Leader::start(&service, &disk, &objects).await?, Mount::open_all(&service, 2)?);
        let (snapshots, states, lost, counts) = Default::default();
        let mut world = World {
            random,
            objects,
            service,
            disk,
            leader,
            deposed: None,
            mounts,
            files,
            snapshots,
            incarnation: 2,
            states,
            lost,
            counts,
        };
        world.note_state()?;
        Ok(world)
    }

    fn rows(&self) -> MemoryRows {
        locked(&self.service.state).rows.clone()
    }

    fn note_state(&mut self) -> anyhow::Result<()> {
        let files = verdict::files(&locked(&self.service.state).rows)?;
        self.states.push(((self.service.clock.now().0 / 1_000_000_000) as u64, files));
        Ok(())
    }

    async fn step(&mut self) -> anyhow::Result<()> {
        let (volume, ino) = (self.random.below(VOLUMES.len() as u64) as usize, self.random.pick(&self.files));
        let event = match self.random.below(200) {
            0..=159 => self.overwrite(volume, ino).await.map(|()| "overwrites")?,
            160..=174 => self.mounts[volume].truncate(&self.service, ino).map(|()| "truncates")?,
            175..=180 => self.take_snapshot(volume).map(|()| "snapshots")?,
            181..=186 => {
                let tier = self.random.pick(&["local", "tier", "mirror", "s3-only"]);
                self.set_tier(volume, tier, None).await.map(|()| "changes of the tier")?
            }
            187..=192 => {
                self.disk.1.set_temperature(self.random.pick(&[
                    Temperature::Cold,
                    Temperature::Cold,
                    Temperature::Hot,
                ]));
                "changes of the temperature"
            }
            193..=196 => self.change_leader().await.map(|()| "changes of the leader")?,
            197 | 198 => {
                locked(&self.objects.0).away_until =
                    Instant::now() + Duration::from_secs(self.random.pick(&[3, 10, 45]));
                "outages"
            }
            _ => self.lose_everything().await?,
        };
        *self.counts.entry(event).or_default() += 1;
        self.note_state()?;
        self.pass(Duration::from_millis(self.random.clone().below(1_000))).await
    }

    async fn overwrite(&mut self, volume: usize, ino: Ino) -> anyhow::Result<()> {
        let row = self.mounts[volume].seal(&self.leader, EXTENT).await?;
        self.mounts[volume].commit(&self.service, ino, row)
    }

    async fn set_tier(&self, volume: usize, tier: &str, cold: Option<&str>) -> anyhow::Result<()> {
        let (tier, cold_redundancy) = (Some(tier.to_owned()), cold.map(str::to_owned));
        let request = AdminRequest::SetTier { volume: self.name_of(volume)?, tier, cold_redundancy };
        let answer = self.leader.driver.admin(AdminCall { by: "model".into(), request }).await;
        ensure!(answer == AdminAnswer::Done, "a change of the tier gives {answer:?}");
        Ok(())
    }

    async fn change_leader(&mut self) -> anyhow::Result<()> {
        self.service = self.service.elect();
        let leader = Leader::start(&self.service, &self.disk, &self.objects).await?;
        self.deposed = Some(std::mem::replace(&mut self.leader, leader));
        Ok(())
    }

    fn name_of(&self, volume: usize) -> anyhow::Result<String> {
        let Answer::Volume(info) = self.service.ask(&Query::Volume { volume: VOLUMES[volume] })? else {
            bail!("no volume")
        };
        Ok(String::from_utf8(info.name)?)
    }

    /// Takes a snapshot, and deletes the oldest of three.
    fn take_snapshot(&mut self, volume: usize) -> anyhow::Result<()> {
        let name = format!("s{}", self.states.len()).into();
        self.service.run(
            None,
            Command::Snapshot(SnapshotChange::Create { name, volumes: vec![(VOLUMES[volume], true)] }),
        )?;
        self.list_snapshots()?;
        self.delete_snapshots(2)
    }

    fn list_snapshots(&mut self) -> anyhow::Result<()> {
        self.snapshots.clear();
        for volume in VOLUMES {
            let Answer::Snapshots(namespace::SnapshotAnswer::Catalog(catalog)) =
                self.service.ask(&Query::Snapshots(SnapshotQuery::Catalog(volume)))?
            else {
                bail!("no catalog")
            };
            let live = catalog.snapshots.iter().filter(|snapshot| !snapshot.is_deleted);
            self.snapshots.extend(live.map(|snapshot| SnapshotId { volume, number: snapshot.number }));
        }
        Ok(())
    }

    fn delete_snapshots(&mut self, kept: usize) -> anyhow::Result<()> {
        let deleted = self.snapshots.drain(..self.snapshots.len().saturating_sub(kept));
        deleted.into_iter().try_for_each(|id| {
            self.service.run(None, Command::Snapshot(SnapshotChange::Delete(id))).map(drop)
        })
    }

    /// Does the leader's work on the rows, and lets time pass.
    async fn pass(&self, time: Duration) -> anyhow::Result<()> {
        for volume in VOLUMES {
            while let Reply::Left(1..) = self.service.run(None, Command::Reclaim { volume, steps: 100 })? {}
        }
        sleep(time).await;
        Ok(())
    }

    /// Rebuilds from the newest root, on a new disk. Requests of the old cluster may still arrive.
    async fn lose_everything(&mut self) -> anyhow::Result<&'static str> {
        let Some(point) = verdict::points(&self.objects.frozen()).await?.into_iter().next() else {
            return Ok("rebuilds that came too early");
        };
        let (mut rows, now) = (verdict::rebuild(&point).await?, self.service.clock.now());
        let skipped = namespace::skip_used_numbers(&rows, now)?.context("the clock is wrong")?;
        rows.commit(&skipped);
        self.lost
            .extend(verdict::live_extents(&rows)?.iter().filter(|row| row.blob.is_none()).map(|row| row.id));
        let compactions = locked(&self.service.elect().state).compactions;
        self.service = Service::new(rows, self.service.clock);
        locked(&self.service.state).compactions = compactions;
        let epoch = Epoch(point.latest_generation().await?);
        self.service.run(None, Command::Restored { epoch, sessions: Vec::new(), keep_until: Nanos(0) })?;
        self.incarnation += 1;
        (self.disk, self.mounts) =
            (new_disk(self.incarnation), Mount::open_all(&self.service, self.incarnation)?);
        self.note_state()?;
        (self.leader, self.deposed) = (Leader::start(&self.service, &self.disk, &self.objects).await?, None);
        self.list_snapshots().map(|()| "rebuilds")
    }

    /// Checks the live rows and every root against the objects of this moment.
    async fn check(&mut self) -> anyhow::Result<()> {
        let (objects, clock) = (self.objects.frozen(), self.service.clock);
        verdict::check_rows(&self.rows(), &objects, clock).await.context("the live rows")?;
        for point in verdict::points(&objects).await? {
            self.check_point(&point, &objects)
                .await
                .with_context(|| format!("the root {:?}", point.root()))?;
            *self.counts.entry("roots rebuilt").or_default() += 1;
        }
        Ok(())
    }

    async fn check_point(&self, point: &bucket::Recovery, objects: &Objects) -> anyhow::Result<()> {
        let (root, rows) = (point.root(), verdict::rebuild(point).await?);
        verdict::check_rows(&rows, objects, self.service.clock).await?;
        for row in verdict::live_extents(&rows)?.iter().filter(|row| root.covered.contains(&row.id.volume.0))
        {
            ensure!(
                row.blob.is_some() || self.lost.contains(&row.id),
                "extent {} of a covered volume is not in the bucket",
                row.id
            );
        }
        let first = self.states.iter().rposition(|(began, _)| *began < root.time).unwrap_or(0);
        let (mut then, files) = (
            self.states[first..].iter().take_while(|(began, _)| *began <= root.time),
            verdict::files(&rows)?,
        );
        ensure!(then.any(|(_, state)| *state == files), "its files are not those of its time");
        Ok(())
    }

    /// Ends the faults, reads all data, and deletes it.
    async fn finish(&mut self) -> anyhow::Result<()> {
        self.deposed = None;
        {
            let mut store = locked(&self.objects.0);
            (store.fault_percent, store.away_until) = (Some(0), Instant::now());
        }
        self.pass(4 * SETTINGS.rpo).await?;
        self.check().await?;
        let newest =
            verdict::points(&self.objects.frozen()).await?.into_iter().next().context("there is no root")?;
        ensure!(
            verdict::files(&verdict::rebuild(&newest).await?)? == verdict::files(&self.rows())?,
            "the newest root lacks changes"
        );
        for id in
            verdict::live_extents(&self.rows())?.iter().map(|row| row.id).filter(|id| !self.lost.contains(id))
        {
            let Answer::Extents(rows) = self.service.ask(&Query::ExtentRows { ids: vec![id] })? else {
                bail!("no row")
            };
            let read =
                self.mounts[id.volume.0 as usize - 1].extents(&self.leader).read(&rows[0], 0..EXTENT).await;
            ensure!(
                read.with_context(|| format!("read {:?}", rows[0]))? == content(id, EXTENT),
                "extent {id} differs"
            );
            *self
                .counts
                .entry(if rows[0].is_offloaded() { "reads from the bucket" } else { "reads from the disk" })
                .or_default() += 1;
        }
        for mount in &mut self.mounts {
            self.files.iter().try_for_each(|ino| mount.truncate(&self.service, *ino))?;
        }
        self.delete_snapshots(0)?;
        self.note_state()?;
        let mut left = Ok(());
        for _ in 0..12 {
            self.pass(SETTINGS.grace / 2).await?;
            left = verdict::check_nothing_leaks(&self.rows(), &self.objects.frozen()).await;
            if left.is_ok() {
                break;
            }
        }
        left.and(self.check().await)
    }
}
