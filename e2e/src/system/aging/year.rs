//! All workloads beside each other, with daily snapshots and metadata backups. Clones, volume backups and drains come in turn.

use anyhow::{Context, ensure};
use tooling::tree;

use super::backups::VolumeBackups;
use super::workload::Workload;
use super::world::{CODED, Case, ENCRYPTED, PLAIN, Storage, WRITER, World};
use super::{MIB, STAGE};
use crate::system::placement::cluster::METADATA;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

/// Runs the test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "space, rows, memory and bucket objects level off, and every byte stays", || {
        let world = World::start(run.scratch(STAGE)?, &tree::holdfast(), run.size(1, 2, 2) << 30)?;
        age(run, world, run.size((40, 20), (120, 20), (365, 30)))
    });
    Ok(())
}

/// The same with the volumes on a second set of metadata servers. Their partition moves away and back with each drain.
pub fn on_six_servers(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "everything levels off on six metadata servers", || {
        let world = World::on_six_servers(run.scratch(STAGE)?, &tree::holdfast(), run.size(1, 2, 2) << 30)?;
        age(run, world, run.size((40, 20), (60, 20), (365, 30)))
    });
    Ok(())
}

/// Beyond the gate, each property of a database occurs together with each other one.
fn cases(run: &Run) -> Vec<Case> {
    let storages: [(&str, Storage); 3] = [("plain", PLAIN), ("encrypted", ENCRYPTED), ("coded", CODED)];
    let bytes = run.size(8, 12, 12) * MIB;
    let case = |number: usize| {
        let (is_skewed, is_block, keeps) = (number & 1 == 1, number & 2 == 2, [1, 30][number >> 2 & 1]);
        let (stored, storage) = storages[number >> 3];
        let (kind, spread) =
            (["table", "disk"][usize::from(is_block)], ["uniform", "skewed"][usize::from(is_skewed)]);
        let workload = if is_block { Workload::Disk { is_skewed } } else { Workload::Database { is_skewed } };
        Case { name: format!("{kind}-{spread}-{keeps}-{stored}"), workload, storage, bytes, keeps }
    };
    let numbers = if run.full || run.long { vec![0, 7, 9, 14, 18, 21] } else { vec![0, 11, 16] };
    let others = [("log", Workload::Log), ("tree", Workload::Tree)];
    let others = others.map(|(name, workload)| Case {
        name: name.into(),
        workload,
        storage: PLAIN,
        bytes: bytes / 4,
        keeps: 1,
    });
    numbers.into_iter().map(case).chain(others).collect()
}

/// What must not grow with age, each with the amount below which it is noise.
type Levels = Vec<(String, u64, u64)>;

struct Year {
    world: World,
    backups: VolumeBackups,
    /// The size of the last metadata backup.
    rows: u64,
}

/// Plays so many days, with a drain in each period.
fn age(run: &Run, mut world: World, (days, period): (u32, u32)) -> anyhow::Result<()> {
    world.fill(cases(run), run.seed)?;
    let mut year = Year { backups: VolumeBackups::plan(&mut world)?, world, rows: 0 };
    let mut halfway = Levels::new();
    while year.world.day < days {
        year.play_day(period)?;
        if year.world.day == days / 2 {
            year.world.rest()?;
            halfway = year.levels()?;
        }
    }
    for ((what, then, floor), (_, now, _)) in halfway.into_iter().zip(year.levels()?) {
        println!("{STAGE}: {what}: {then} halfway, and {now} at the end");
        ensure!(now <= then + then / 2 + floor, "{what} keep growing");
    }
    // The last waste must go without a mount.
    year.world.cluster.unmount(WRITER)?;
    year.world.rest()?;
    let repacked = year.world.status()?.data.repacked_bytes;
    ensure!(repacked > 0, "void: nothing was repacked");
    year.backups.restore_last(&mut year.world, "restored")?;
    year.world.compare_all()?;
    year.world.cluster.lab.down()
}

impl Year {
    fn ask(&self, line: &str) -> anyhow::Result<String> {
        self.world.cluster.ask(line)
    }

    fn play_day(&mut self, period: u32) -> anyhow::Result<()> {
        let day = self.world.day + 1;
        let drained = (day % period == period / 2).then_some(day / period % 3 + 1);
        if let Some(node) = drained {
            self.ask(&format!("node drain node-{node} --wait"))?;
            self.world.cluster.lab.shut_down(&target(&format!("agent-{node}"))?)?;
        }
        let moves = self.world.has_sets && drained.is_some();
        if moves {
            self.world.cluster.lab.request_servers(3)?;
        }
        self.world.play_day()?;
        if moves {
            self.world.cluster.lab.wait_for_servers(3)?;
            self.world.cluster.lab.set_servers(6)?;
        }
        if let Some(node) = drained {
            self.world.cluster.lab.resume(&target(&format!("agent-{node}"))?)?;
            self.ask(&format!("node undrain node-{node}"))?;
            self.world.cluster.await_disks()?;
            self.replace_clones()?;
        }
        self.rows = self.world.back_up_metadata()?;
        if day.is_multiple_of(5) {
            self.backups.take(&self.world)?;
        }
        Ok(())
    }

    /// Compares and deletes the clone of each volume, and makes one of its newest snapshot.
    fn replace_clones(&mut self) -> anyhow::Result<()> {
        let old = Vec::from_iter(self.world.volumes.iter_mut().filter_map(|volume| volume.clone.take()));
        if !old.is_empty() {
            self.world.compare(&old)?;
        }
        for (name, _) in old {
            self.ask(&format!("volume delete {name} --yes"))?;
            self.ask(&format!("volume purge {name} --yes"))?;
        }
        for volume in &mut self.world.volumes {
            let (snapshot, files) = volume.snapshots.back().context("there is no snapshot")?;
            let name = snapshot.replace('@', "-of-");
            self.world.cluster.ask(&format!("volume clone {snapshot} {name}"))?;
            volume.clone = Some((name, files.clone()));
        }
        Ok(())
    }

    fn levels(&self) -> anyhow::Result<Levels> {
        let objects = self.backups.most_objects;
        ensure!(objects > 0, "void: the bucket is empty");
        let mut levels = vec![
            ("the bytes of the compressed rows".to_owned(), self.rows, 64 << 10),
            ("the most objects in the bucket".to_owned(), objects, 30),
        ];
        // An agent that has just been restarted uses less, which the floor allows for.
        for name in
            [METADATA, "agent-1", "client-1"].into_iter().chain(self.world.has_sets.then_some("metadata-4"))
        {
            let resident = self.world.cluster.lab.status(name)?["sizing"]["resident_bytes"].as_u64();
            levels.push((
                format!("the resident bytes of {name}"),
                resident.context("no memory is reported")?,
                64 * MIB,
            ));
        }
        Ok(levels)
    }
}
