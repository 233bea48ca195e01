//! ext4 and XFS side by side on a cluster, through faults. Nothing that was synced may be lost, and all checkers must find no fault.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::Random;
use tooling::{setup, tree};

use super::filesystem::{EXT4, Filesystem, Kind, XFS};
use super::workload::{Running, Workload};
use super::{DEADLINE, MIB, POLL, STAGE, attach, kill_under_io, sectors};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::served::{self, Process};
use crate::system::policies::used;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::ask;
use crate::system::{Run, Tally};

/// Each has a block volume of its name.
const KINDS: [Kind; 2] = [EXT4, XFS];

/// A filesystem volume that takes the free space.
const FILLER: &str = "filler";

const DISK_BYTES: u64 = 384 * MIB;
const CLIENT: &str = "client-1";

struct World {
    dir: PathBuf,
    lab: Lab,
    /// In the order of [`KINDS`].
    workloads: Vec<Workload>,
    random: Random,
}

/// The filesystems with their writers, in the order of [`KINDS`].
struct Load {
    writers: Vec<Running>,
    filesystems: Vec<Filesystem>,
}

/// Runs the tests on exclusive or on shared mounts.
pub fn run(run: &Run, tally: &mut Tally, is_shared: bool) -> anyhow::Result<()> {
    setup::packages(setup::XFS)?;
    let mut world = World::start(run, is_shared)?;
    let passed = tally.test(STAGE, "engine kills", || world.kill_engines(run.count(20, 200)))
        && tally.test(STAGE, "an upgrade", || world.upgrade())
        && tally.test(STAGE, "power cuts", || world.cut_power(run.count(10, 100)))
        && tally.test(STAGE, "full disks", || world.fill_disks());
    if passed { world.end() } else { Ok(()) }
}

impl World {
    fn start(run: &Run, is_shared: bool) -> anyhow::Result<World> {
        let dir = run.scratch(STAGE)?;
        let shape = Shape { agents: 2, clients: 0, capacity: DISK_BYTES, ..Shape::for_tests() };
        let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
        for kind in KINDS {
            ask(&lab, &format!("volume create {} --block --size 1GiB --redundancy replica:2", kind.name))?;
        }
        ask(&lab, &format!("volume create {FILLER} --redundancy replica:2"))?;
        let flags = Vec::from_iter(is_shared.then(|| "--shared".to_owned()));
        lab.start_client(1, &[EXT4.name, XFS.name, FILLER].map(str::to_owned), &flags)?;
        let mut workloads = Vec::new();
        for kind in KINDS {
            let filesystem = Filesystem::format(kind, attach(&lab.mount(1).join(kind.name))?)?;
            workloads.push(Workload::create(&filesystem.dir(), run.seed)?);
            filesystem.unmount()?.detach()?;
        }
        Ok(World { dir, lab, workloads, random: Random::new(run.seed) })
    }

    fn mount(&self, kind: Kind) -> anyhow::Result<Filesystem> {
        Filesystem::mount(kind, attach(&self.lab.mount(1).join(kind.name))?)
    }

    fn start_load(&mut self) -> anyhow::Result<Load> {
        let filesystems = KINDS.iter().map(|kind| self.mount(*kind)).collect::<anyhow::Result<Vec<_>>>()?;
        let pairs = self.workloads.iter_mut().zip(&filesystems);
        let writers = pairs.map(|(workload, filesystem)| workload.start(&filesystem.dir()));
        Ok(Load { writers: writers.collect::<anyhow::Result<_>>()?, filesystems })
    }

    /// Compares the files with the record on new devices, which have cached nothing, and runs the filesystems' checkers.
    fn verify(&self) -> anyhow::Result<()> {
        for (kind, workload) in KINDS.iter().zip(&self.workloads) {
            let filesystem = self.mount(*kind)?;
            workload.record().verify(&filesystem.dir()).context(kind.name)?;
            filesystem.check_and_detach()?;
        }
        Ok(())
    }

    fn engine(&self) -> anyhow::Result<Process> {
        served::engines(&self.lab.home(CLIENT)).pop().context("the client has no engine")
    }

    fn await_random_moment(&mut self) {
        std::thread::sleep(Duration::from_millis(self.random.below(300)));
    }

    fn kill_engines(&mut self, kills: u32) -> anyhow::Result<()> {
        let mut load = self.start_load()?;
        for kill in 1..=kills {
            self.await_random_moment();
            let devices = Vec::from_iter(load.filesystems.iter().map(|filesystem| &filesystem.device));
            kill_under_io(&self.engine()?, &devices)?;
            load.await_progress().with_context(|| format!("after kill {kill}"))?;
        }
        load.stop()?;
        self.verify()
    }

    /// The last release has no block volumes, so the new binary is a copy.
    fn upgrade(&mut self) -> anyhow::Result<()> {
        let program = self.dir.canonicalize()?.join("holdfast-next");
        fs::copy(tree::holdfast(), &program).context("copy the binary")?;
        let mut load = self.start_load()?;
        self.lab.set_program(&program)?;
        for server in ["metadata-1", "agent-1", "agent-2"] {
            self.lab.restart(&target(server)?)?;
            load.await_progress().with_context(|| format!("after the upgrade of {server}"))?;
        }
        self.lab.command(CLIENT, &["client", "upgrade", "--binary", &program.to_string_lossy()])?;
        POLL.until_ok(DEADLINE, || {
            for pid in [self.engine()?.pid, self.lab.pid(CLIENT)?] {
                ensure!(fs::read_link(format!("/proc/{pid}/exe"))? == program, "{pid} runs the old binary");
            }
            Ok(())
        })?;
        load.await_progress()?;
        load.stop()?;
        self.verify()
    }

    /// All machines lose power at once, and with it the client's buffers and the devices.
    fn cut_power(&mut self, cuts: u32) -> anyhow::Result<()> {
        let mut lost = 0;
        for cut in 1..=cuts {
            let mut load = self.start_load()?;
            self.await_random_moment();
            load.await_progress()?;
            lost += self.lab.power(&target("all")?)?;
            load.writers.drain(..).try_for_each(Running::await_failure)?;
            load.stop()?;
            self.verify().with_context(|| format!("after power cut {cut}"))?;
        }
        println!("{STAGE}: the disks lost {lost} unflushed blocks in {cuts} power cuts");
        ensure!(lost > 0, "void: no disk had anything to lose");
        Ok(())
    }

    /// A filesystem may shut down when its device fails writes. It must be whole once there is space again.
    fn fill_disks(&mut self) -> anyhow::Result<()> {
        let (load, filler) = (self.start_load()?, self.lab.mount(1).join(FILLER).join("file"));
        let error = write_until_error(&filler)?;
        ensure!(error.kind() == ErrorKind::StorageFull, "filling the disks ends with: {error}");
        for filesystem in &load.filesystems {
            let error = write_until_error(&filesystem.dir().join("excess"))?;
            println!("{STAGE}: {} on full disks: {error}", filesystem.kind.name);
        }
        drop(load.writers);
        load.filesystems.into_iter().try_for_each(|filesystem| filesystem.unmount()?.detach())?;

        let used_now = || used(&serde_json::from_str(&ask(&self.lab, "status --json")?)?);
        let full = used_now()?;
        fs::remove_file(&filler)?;
        POLL.until(DEADLINE, "freed the filler's space", || Ok(used_now()? < full / 2))?;
        // The client learns of the space a moment later, and replaying a journal needs some.
        for kind in KINDS {
            POLL.until_ok(DEADLINE, || self.mount(kind))?.unmount()?.detach()?;
        }
        self.verify()?;
        self.start_load()?.stop()?;
        self.verify()
    }

    fn end(mut self) -> anyhow::Result<()> {
        self.lab.shut_down(&target(CLIENT)?)?;
        ask(&self.lab, "fsck")?;
        self.lab.shut_down(&target("metadata-1")?)?;
        self.lab.command("metadata-1", &["fsck"])?;
        self.lab.down()
    }
}

impl Load {
    fn await_progress(&mut self) -> anyhow::Result<()> {
        self.writers.iter_mut().try_for_each(Running::await_progress)
    }

    fn stop(self) -> anyhow::Result<()> {
        self.writers.into_iter().try_for_each(Running::stop)?;
        self.filesystems.into_iter().try_for_each(|filesystem| filesystem.unmount()?.detach())
    }
}

/// Writes and syncs a new file until that fails, which must happen before it is as large as the disks.
fn write_until_error(path: &Path) -> anyhow::Result<io::Error> {
    const STEP: u64 = 4 * MIB;
    let written = File::create(path).and_then(|file| {
        let append =
            |step| sectors::write(&file, step * STEP..(step + 1) * STEP, 1).and_then(|()| file.sync_data());
        (0..DISK_BYTES / STEP).try_for_each(append)
    });
    written.err().context("void: the disks are not full")
}
