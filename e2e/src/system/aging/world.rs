//! The cluster of this stage, and its volumes with a model of each snapshot.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use status::Report;
use status::space::SpaceParts;
use types::{BLOCK, ByteSize};

use super::workload::{Application, Files, Workload};
use super::{MIB, STAGE};
use crate::harness::cluster::Shape;
use crate::system::placement::cluster::Cluster;

/// The node of the applications, and that of mounts which only read.
pub const WRITER: u8 = 1;
const READER: u8 = 2;

/// How a volume stores its data: its flags, and the bytes on the disks for each of its own.
pub type Storage = (&'static str, f64);

pub const PLAIN: Storage = ("--redundancy replica:2", 2.0);
pub const ENCRYPTED: Storage = ("--redundancy replica:2 --encryption aes-256-gcm", 2.0);
pub const CODED: Storage = ("--redundancy ec:2+1", 1.5);
pub const THREE_COPIES: Storage = ("--redundancy replica:3", 3.0);

/// What is to age.
#[derive(Clone)]
pub struct Case {
    pub name: String,
    pub workload: Workload,
    pub storage: Storage,
    pub bytes: u64,
    /// How many daily snapshots it keeps.
    pub keeps: usize,
}

pub struct Volume {
    pub case: Case,
    pub application: Application,
    /// Oldest first.
    pub snapshots: VecDeque<(String, Files)>,
    pub clone: Option<(String, Files)>,
}

impl Volume {
    /// The bytes of the different pages that the volume, its snapshots and its clone have.
    pub fn live(&self) -> u64 {
        let kept = self.snapshots.iter().chain(&self.clone).map(|(_, files)| files);
        let stamps: HashSet<u64> = kept.chain([&self.application.files]).flat_map(Files::stamps).collect();
        stamps.len() as u64 * BLOCK
    }
}

pub struct World {
    pub dir: PathBuf,
    pub cluster: Cluster,
    pub volumes: Vec<Volume>,
    pub day: u32,
    /// The flag with the master key.
    pub key: String,
    /// Whether the cluster has a second set of metadata servers.
    pub has_sets: bool,
}

impl World {
    /// Starts three nodes with one disk file of this size each.
    pub fn start(dir: PathBuf, program: &Path, capacity: u64) -> anyhow::Result<World> {
        World::start_with(dir, program, Shape { capacity, ..Shape::for_tests() })
    }

    /// As [`World::start`], with six metadata servers. The volumes will be in the partition of the second set.
    pub fn on_six_servers(dir: PathBuf, program: &Path, capacity: u64) -> anyhow::Result<World> {
        let mut world =
            World::start_with(dir, program, Shape { metadata: 3, capacity, ..Shape::for_tests() })?;
        world.cluster.lab.add_partitions(2)?;
        world.cluster.lab.set_servers(6)?;
        Ok(World { has_sets: true, ..world })
    }

    fn start_with(dir: PathBuf, program: &Path, shape: Shape) -> anyhow::Result<World> {
        let cluster = Cluster::start(&dir, program, &[], shape)?;
        fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32)))?;
        let key = format!("--key-file={}", dir.join("keys").display());
        Ok(World { dir, cluster, volumes: Vec::new(), day: 0, key, has_sets: false })
    }

    /// Creates, mounts and fills the volumes.
    pub fn fill(&mut self, cases: Vec<Case>, seed: u64) -> anyhow::Result<()> {
        for Case { name, workload, storage: (flags, _), bytes, .. } in &cases {
            // A snapshot of several volumes needs them in one partition.
            let flags = &if self.has_sets { format!("{flags} --partition 1") } else { flags.to_string() };
            match workload {
                Workload::Disk { .. } => {
                    self.cluster.create_sized(name, *bytes, &format!("--block {flags}"))?
                }
                _ => self.cluster.create(name, flags)?,
            }
        }
        self.mount(WRITER, Vec::from_iter(cases.iter().map(|case| case.name.clone())))?;
        for (case, seed) in cases.into_iter().zip(seed << 8..) {
            let application =
                Application::start(case.workload, self.path(WRITER, &case.name), case.bytes, seed)?;
            self.volumes.push(Volume { case, application, snapshots: VecDeque::new(), clone: None });
        }
        Ok(())
    }

    pub fn mount(&mut self, client: u8, volumes: Vec<String>) -> anyhow::Result<()> {
        self.cluster.lab.start_client(client, &volumes, std::slice::from_ref(&self.key))
    }

    pub fn path(&self, client: u8, volume: &str) -> PathBuf {
        self.cluster.lab.mount(client).join(volume)
    }

    pub fn names(&self) -> Vec<String> {
        self.volumes.iter().map(|volume| volume.case.name.clone()).collect()
    }

    /// Lets each application work for a day, and rotates the snapshots.
    pub fn play_day(&mut self) -> anyhow::Result<()> {
        self.day += 1;
        let day = self.day;
        for Volume { case, application, .. } in &mut self.volumes {
            application.play_day().with_context(|| format!("write {} on day {day}", case.name))?;
        }
        self.cluster.ask(&format!("snapshot create day-{day} {}", self.names().join(" ")))?;
        for Volume { case, application, snapshots, .. } in &mut self.volumes {
            snapshots.push_back((format!("{}@day-{day}", case.name), application.files.clone()));
            for (name, _) in snapshots.drain(..snapshots.len().saturating_sub(case.keeps)) {
                self.cluster.ask(&format!("snapshot delete {name} --yes"))?;
            }
        }
        Ok(())
    }

    /// Takes the day's metadata backup. It replaces that of the day before, which ends that one's protection.
    pub fn back_up_metadata(&self) -> anyhow::Result<u64> {
        let file = self.dir.join("metadata.backup");
        let printed = self.cluster.ask(&format!("metadata backup {}", file.display()))?;
        ensure!(printed.contains("protected from"), "the backup is not protected: {printed}");
        Ok(fs::metadata(file)?.len())
    }

    /// Compares volumes that are not mounted, on a node that has cached nothing.
    pub fn compare(&mut self, expected: &[(String, Files)]) -> anyhow::Result<()> {
        self.mount(READER, Vec::from_iter(expected.iter().map(|(name, _)| name.clone())))?;
        expected.iter().try_for_each(|(name, files)| files.are_in(&self.path(READER, name)))?;
        self.cluster.unmount(READER)
    }

    /// Compares the volumes, which must not be mounted, and all their snapshots. Then runs `fsck`.
    pub fn compare_all(&mut self) -> anyhow::Result<()> {
        for at in 0..self.volumes.len() {
            let Volume { case, application, snapshots, clone } = &self.volumes[at];
            let mut expected = Vec::from_iter(clone.clone());
            expected.push((case.name.clone(), application.files.clone()));
            for (snapshot, files) in snapshots {
                let view = snapshot.replace('@', "-view-");
                self.cluster.ask(&format!("volume clone {snapshot} {view}"))?;
                expected.push((view, files.clone()));
            }
            self.compare(&expected)?;
        }
        self.cluster.ask("fsck").map(drop)
    }

    pub fn status(&self) -> anyhow::Result<Report> {
        self.cluster.json("status")
    }

    /// The used bytes and all bytes of the disks, as their agents report them.
    pub fn disk_space(&self) -> anyhow::Result<(u64, u64)> {
        let disks = self.status()?.disks;
        let all: u64 = disks.iter().map(|disk| disk.data_bytes).sum();
        Ok((all - disks.iter().map(|disk| disk.free_bytes).sum::<u64>(), all))
    }

    /// Waits until each volume is within its bound, and the reported parts add up to what the disks hold.
    pub fn rest(&self) -> anyhow::Result<SpaceParts> {
        let (ratios, used, all) = self.cluster.eventually(|| {
            let size = self.status()?.metadata.and_then(|metadata| metadata.data_size);
            let (all, (used, _)) = (size.context("nothing is measured")?.parts, self.disk_space()?);
            // That part is only the remainder.
            let all = SpaceParts { pending_bytes: 0, ..all };
            ensure!(used.abs_diff(all.total()) <= used / 50, "the disks hold {}, not {all}", ByteSize(used));
            let ratios: Vec<String> =
                self.volumes.iter().map(|one| self.ratio(one)).collect::<Result<_, _>>()?;
            Ok((ratios, used, all))
        })?;
        let (day, error) = (self.day, used.abs_diff(all.total()) as f64 * 100.0 / used as f64);
        println!("{STAGE}: day {day}: {} are used, {error:.2} % more or less than {all}", ByteSize(used));
        println!("{STAGE}: day {day}: stored for each live byte and copy: {}", ratios.join(", "));
        Ok(all)
    }

    /// Checks a volume's space against its bound. What metadata backups hold is extra.
    fn ratio(&self, volume: &Volume) -> anyhow::Result<String> {
        let (Case { name, storage: (_, factor), .. }, live) = (&volume.case, volume.live() as f64);
        let parts = self.cluster.policy(name)?.data_size.context("it is not measured")?.parts;
        let stored = (parts.total() - parts.holds_bytes) as f64 / factor;
        let bound = (1.3 + volume.application.header_share()) * live + (4 * MIB) as f64;
        ensure!(
            (live * 0.99..=bound).contains(&stored),
            "{name} has {} live, and takes {parts}",
            ByteSize(live as u64)
        );
        Ok(format!("{name} {:.2}", stored / live))
    }
}
