//! The random events of one seed.
//!
//! | module | has |
//! |---|---|
//! | `writers` | rebuilds, copies, takeovers and restores |
//! | `damage` | lost objects, denied deletions and a full bucket |
//! | `checks` | what must hold during a history, and at its end |

mod checks;
mod damage;
#[cfg(test)]
mod tests;
mod writers;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bucket::Writer;
use clock::Clock;
use extents::memory::MemoryStore;
use heat::Temperature;
use namespace::{Answer, Command, MemoryRows, Query, Reply, SnapshotChange, SnapshotId, SnapshotQuery};
use placement::Ownership;
use random::Random;
use status::admin::{AdminAnswer, AdminCall, AdminRequest};
use store::DiskId;
use tokio::time::{Instant, sleep};
use types::{ExtentId, Feature, Ino};

use crate::Counts;
use crate::cluster::{Leader, Mount, VOLUMES, create_volumes};
use crate::metadata::{PausedClock, Service};
use crate::objects::Objects;
use crate::verdict::{self, Files};

/// The steps of a history without a theme.
const STEPS: u32 = 240;
const CHECK_EVERY: u32 = 16;

/// A history with a theme has so many episodes, with so many steps before, between and after them.
const EPISODES: u32 = 2;
const STEPS_BETWEEN: u32 = 30;

/// The variants of an episode take turns, so that a few seeds have them all.
const VARIANTS: u64 = 4;

/// The size of every extent, so that a write replaces all of a file.
const EXTENT: u32 = 8 << 10;

/// Far more simulated time than a history needs.
const DURATION_MAX: Duration = Duration::from_secs(2 * 3_600);

/// What happens in a history beside the usual events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Theme {
    /// Nothing, but the history is longer.
    Usual,
    /// A copy of the installation is started.
    Copy,
    /// A rebuild takes the prefix from the running installation, which may take it back.
    Takeover,
    /// Backups of the metadata are restored.
    Restore,
    /// The store loses objects.
    Loss,
    /// The store denies deletions.
    Hold,
    /// The bucket is full.
    Quota,
    /// Any of these, in turn.
    Mixed,
}

impl Theme {
    const ALL: [Theme; 8] = [
        Theme::Usual,
        Theme::Copy,
        Theme::Takeover,
        Theme::Restore,
        Theme::Loss,
        Theme::Hold,
        Theme::Quota,
        Theme::Mixed,
    ];

    /// The theme of a seed.
    pub fn of(seed: u64) -> Theme {
        Theme::ALL[(seed % Theme::ALL.len() as u64) as usize]
    }
}

/// Runs the history of a seed, and adds its events to `counts`.
pub fn run(seed: u64, counts: &mut Counts) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    let theme = Theme::of(seed);
    let history = async {
        let mut world = World::new(seed).await?;
        world.steps(if theme == Theme::Usual { STEPS } else { STEPS_BETWEEN }).await?;
        for number in (0..EPISODES).filter(|_| theme != Theme::Usual) {
            let theme = if theme == Theme::Mixed { world.random.pick(&Theme::ALL[1..7]) } else { theme };
            let variant =
                (seed / Theme::ALL.len() as u64 * u64::from(EPISODES) + u64::from(number)) % VARIANTS;
            world.episode(theme, variant).await.with_context(|| format!("episode {number}, {theme:?}"))?;
            world.steps(STEPS_BETWEEN).await.with_context(|| format!("after episode {number}, {theme:?}"))?;
        }
        world.finish().await.context("at the end")?;
        world.objects.count("compactions", world.service.state.lock().compactions);
        let events = world.objects.0.lock().counts.clone();
        events.into_iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
        anyhow::Ok(())
    };
    let bounded = async { tokio::time::timeout(DURATION_MAX, history).await.context("it does not end")? };
    runtime.block_on(bounded).with_context(|| format!("seed {seed} ({theme:?})"))
}

/// Each state of an installation's files, with the second in which it began.
type Timeline = Vec<(u64, Files)>;

type Disk = (DiskId, Arc<MemoryStore>);

/// A running installation. Several may use the same objects.
struct World {
    random: Random,
    objects: Objects,
    service: Service,
    disk: Disk,
    /// See [`Writer::place`].
    place: u64,
    leader: Leader,
    /// The last deposed leader, which has not noticed yet.
    deposed: Option<Leader>,
    mounts: Vec<Mount>,
    files: Vec<Ino>,
    snapshots: VecDeque<SnapshotId>,
    states: Timeline,
    /// Extents that were lost with the disks, or that a restored backup names in vain.
    lost: BTreeSet<ExtentId>,
    /// The `states` and the `lost` extents of installations that have ended, whose roots may still be there.
    ended: Vec<(Timeline, BTreeSet<ExtentId>)>,
    /// An installation that has lost the prefix to this one, and was left running. It must stay refused.
    loser: Option<Box<World>>,
}

/// What an installation starts with.
struct Start {
    service: Service,
    disk: Disk,
    place: u64,
    lost: BTreeSet<ExtentId>,
}

fn new_disk(number: u64) -> Disk {
    (DiskId(u128::from(number).to_le_bytes()), Arc::new(MemoryStore::new(1 << 30)))
}

impl World {
    async fn new(seed: u64) -> anyhow::Result<World> {
        let mut random = Random::new(seed);
        let objects = Objects::new(random.draw(), Some(random.pick(&[0, 2, 5, 10])));
        let service = Service::new(MemoryRows::default(), PausedClock(Instant::now()));
        let files = create_volumes(&service, random.pick(&[1, 2]))?;
        let start = Start { service, disk: new_disk(1), place: 1, lost: BTreeSet::new() };
        World::start(start, random, objects, files).await
    }

    async fn start(
        start: Start,
        mut random: Random,
        objects: Objects,
        files: Vec<Ino>,
    ) -> anyhow::Result<World> {
        let Start { service, disk, place, lost } = start;
        // Each start is later than the one before it.
        let mounts = Mount::open_all(&service, 2 + service.clock.elapsed().as_millis() as u64)?;
        let states =
            vec![(service.clock.now().0 as u64 / 1_000_000_000, verdict::files(&service.state.lock().rows)?)];
        let writer = Writer::seeded(place, random.draw());
        let leader = Leader::start(&service, &disk, &objects, writer).await?;
        let (deposed, snapshots, ended, loser) = Default::default();
        let mut world = World {
            random,
            objects,
            service,
            disk,
            place,
            leader,
            deposed,
            mounts,
            files,
            snapshots,
            states,
            lost,
            ended,
            loser,
        };
        world.list_snapshots().map(|()| world)
    }

    fn rows(&self) -> MemoryRows {
        self.service.state.lock().rows.clone()
    }

    fn note_state(&mut self) -> anyhow::Result<()> {
        let files = verdict::files(&self.service.state.lock().rows)?;
        self.states.push(((self.service.clock.now().0 / 1_000_000_000) as u64, files));
        Ok(())
    }

    /// Takes random steps, and checks the roots now and then.
    async fn steps(&mut self, count: u32) -> anyhow::Result<()> {
        for step in 0..count {
            let stepped = match self.random.below(200) {
                0 => self.lose_everything().await,
                1 | 2 => {
                    let outage = Duration::from_secs(self.random.pick(&[3, 10, 45]));
                    self.objects.0.lock().away_until = Instant::now() + outage;
                    self.objects.count("outages", 1);
                    Ok(())
                }
                _ => self.work(1).await,
            };
            stepped.and(self.tempt_loser().await).with_context(|| format!("step {step}"))?;
            if step % CHECK_EVERY == 0 {
                self.check().await.with_context(|| format!("after step {step}"))?;
            }
        }
        Ok(())
    }

    /// Does what users do, and changes the leader. Each step takes less than a second.
    async fn work(&mut self, steps: u64) -> anyhow::Result<()> {
        for _ in 0..steps {
            let (volume, ino) =
                (self.random.below(VOLUMES.len() as u64) as usize, self.random.pick(&self.files));
            let event = match self.random.below(197) {
                0..=159 => self.overwrite(volume, ino).await.map(|()| "overwrites")?,
                160..=174 => self.mounts[volume].truncate(&self.service, ino).map(|()| "truncates")?,
                175..=180 => self.take_snapshot(volume).map(|()| "snapshots")?,
                181..=186 => {
                    let tier = self.random.pick(&["local", "tier", "mirror", "s3-only"]);
                    self.set_tier(volume, tier, None).await.map(|()| "changes of the tier")?
                }
                187..=192 => {
                    let temperature =
                        self.random.pick(&[Temperature::Cold, Temperature::Cold, Temperature::Hot]);
                    self.disk.1.set_temperature(temperature);
                    "changes of the temperature"
                }
                _ => self.change_leader().await.map(|()| "changes of the leader")?,
            };
            self.objects.count(event, 1);
            self.note_state()?;
            let pause = Duration::from_millis(self.random.below(1_000));
            self.pass(pause).await?;
        }
        Ok(())
    }

    /// After each episode the faults pause, and recovery points must resume.
    async fn episode(&mut self, theme: Theme, variant: u64) -> anyhow::Result<()> {
        let faults = self.objects.0.lock().fault_percent;
        self.loser = None;
        let played = match theme {
            Theme::Copy => self.start_copy(variant).await,
            Theme::Takeover => self.rebuild_beside(variant).await,
            Theme::Restore => self.restore_backups(variant).await,
            Theme::Loss => self.lose_objects(variant).await,
            Theme::Hold => self.hold_objects().await,
            Theme::Quota => self.fill_bucket(variant).await,
            Theme::Usual | Theme::Mixed => Ok(()),
        };
        self.check_names().and(played)?;
        self.await_winner().await?;
        self.objects.0.lock().fault_percent = faults;
        self.check().await
    }

    /// Ends the random faults and an outage. Returns the share of requests that met a fault.
    fn calm(&self) -> Option<u64> {
        let mut store = self.objects.0.lock();
        store.away_until = Instant::now();
        store.fault_percent.replace(0)
    }

    /// Overwrites all files of a volume.
    async fn fill(&mut self, volume: usize) -> anyhow::Result<()> {
        for ino in self.files.clone() {
            self.overwrite(volume, ino).await?;
            self.note_state()?;
        }
        Ok(())
    }

    /// Truncates all files of a volume.
    fn empty(&mut self, volume: usize) -> anyhow::Result<()> {
        self.files.iter().try_for_each(|ino| self.mounts[volume].truncate(&self.service, *ino))?;
        self.note_state()
    }

    async fn overwrite(&mut self, volume: usize, ino: Ino) -> anyhow::Result<()> {
        let row = self.mounts[volume].seal(&self.leader, EXTENT).await?;
        self.mounts[volume].commit(&self.service, ino, row)
    }

    async fn set_tier(&self, volume: usize, tier: &str, cold: Option<&str>) -> anyhow::Result<()> {
        let (tier, cold_redundancy) = (Some(tier.to_owned()), cold.map(str::to_owned));
        let request = AdminRequest::SetTier { volume: self.name_of(volume)?, tier, cold_redundancy };
        let ask = || self.leader.driver.admin(AdminCall { by: "model".into(), request: request.clone() });
        let mut answer = ask().await;
        // A local volume enters the bucket only once that encrypts it.
        if answer != AdminAnswer::Done && !self.leader.driver.has(Feature::EncryptedBlobs) {
            self.leader.driver.raise_level(Feature::EncryptedBlobs.level()).await?;
            answer = ask().await;
        }
        ensure!(answer == AdminAnswer::Done, "a change of the tier gives {answer:?}");
        Ok(())
    }

    async fn change_leader(&mut self) -> anyhow::Result<()> {
        self.service = self.service.elect();
        // Another replica takes over, or the same one restarts.
        let is_successor =
            self.random.percent(50) && self.leader.driver.offload().ownership == Ownership::Owned;
        if is_successor {
            self.place = self.random.draw();
        }
        let writer = Writer { is_successor, ..Writer::seeded(self.place, self.random.draw()) };
        let leader = Leader::start(&self.service, &self.disk, &self.objects, writer).await?;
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
        let name = format!("s{}", self.random.draw()).into();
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
}
