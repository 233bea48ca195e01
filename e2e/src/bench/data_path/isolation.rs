//! The latency of reads while other reads of the same mount wait for a slow disk or for a bucket that does not answer.

use std::fs::{self, File};
use std::path::Path;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::ensure;
use random::Random;

use super::cluster::{Cluster, Setup};
use super::files::{self, BLOCK, TestFile};
use super::slow_disk::SlowDisk;
use super::table::{Goal, Rounds, Table, in_turns};
use super::{Binary, MIB, Run, bucket};
use crate::bench::median;
use crate::harness::s3::Fault;

const WAITING_READERS: usize = 500;
const SLOW_READS_PER_SECOND: u32 = 20;

/// The number of other reads, and the pause after each.
const PROBES: usize = 100;
const PROBE_PAUSE: Duration = Duration::from_millis(10);

/// How long the waiting readers get to send their requests.
const HEAD_START: Duration = Duration::from_millis(500);

/// The fault ends after this time even if a probe still waits.
const FAULT_LIMIT: Duration = Duration::from_secs(3);

/// The distance between the blocks that are read.
const STRIDE: u64 = 64 << 10;

/// Files, and blocks in them as the index of a file and an offset.
struct Blocks {
    files: Vec<TestFile>,
    waiting: Vec<(usize, u64)>,
    probed: Vec<(usize, u64)>,
}

/// Measures each binary.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let mut table = Table::of_comparisons();
    for (beside, rounds) in
        [("a disk at 20 IOPS", beside_slow_disk(run)?), ("a dead bucket", beside_dead_bucket(run)?)]
    {
        let (medians, worst) =
            (rounds.iter().map(|of| of.medians()[0]), rounds.iter().map(|of| of.maxima()[1]));
        table.compare_with_old(&format!("a read beside {beside}, median"), "ms", medians, Goal::None);
        table.compare_with_old(
            &format!("a read beside {beside}, worst of all rounds"),
            "ms",
            worst,
            Goal::AtMost(100.0),
        );
    }
    Ok(table.0)
}

/// The blocks of some files in random order, so that they do not start read-ahead.
fn shuffled(files: &[TestFile], indexes: std::ops::Range<usize>) -> Vec<(usize, u64)> {
    let blocks =
        indexes.flat_map(|at| (0..files[at].bytes).step_by(STRIDE as usize).map(move |offset| (at, offset)));
    let (mut blocks, mut random) = (Vec::from_iter(blocks), Random::new(1));
    blocks.sort_by_cached_key(|_| random.draw());
    blocks
}

impl Blocks {
    fn open(&self, mount: &Path) -> anyhow::Result<Vec<File>> {
        self.files.iter().map(|file| file.open_for_blocks(mount)).collect()
    }

    /// Reads a block, and returns the time in ms.
    fn read(&self, opened: &[File], (at, offset): (usize, u64)) -> anyhow::Result<f64> {
        let began = Instant::now();
        self.files[at].read_at(&opened[at], offset, &mut [0; BLOCK as usize])?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    }

    /// Returns the median and the longest time of the probes. `set_fault` begins and ends the fault.
    fn probe(
        &self,
        mount: &Path,
        set_fault: impl Fn(bool) -> anyhow::Result<()>,
    ) -> anyhow::Result<[f64; 2]> {
        ensure!(
            self.waiting.len() >= WAITING_READERS && self.probed.len() >= PROBES,
            "too few blocks: {} to wait for and {} others",
            self.waiting.len(),
            self.probed.len()
        );
        let opened = &self.open(mount)?;
        set_fault(true)?;
        thread::scope(|scope| {
            let wait_for = |block: &(usize, u64)| {
                let block = *block;
                scope.spawn(move || self.read(opened, block))
            };
            let readers = Vec::from_iter(self.waiting[..WAITING_READERS].iter().map(wait_for));
            thread::sleep(HEAD_START);
            let began = Instant::now();
            let prober = scope.spawn(move || {
                let blocks = self.probed[..PROBES].iter().take_while(|_| began.elapsed() < FAULT_LIMIT);
                let times =
                    blocks.map(|block| self.read(opened, *block)).inspect(|_| thread::sleep(PROBE_PAUSE));
                times.collect::<anyhow::Result<Vec<_>>>()
            });
            while !prober.is_finished() && began.elapsed() < FAULT_LIMIT {
                thread::sleep(PROBE_PAUSE);
            }
            let waiting = readers.iter().filter(|reader| !reader.is_finished()).count();
            set_fault(false)?;
            readers.into_iter().try_for_each(|reader| joined(reader).map(drop))?;
            ensure!(waiting >= WAITING_READERS / 2, "only {waiting} readers waited until the fault ended");
            let times = joined(prober)?;
            Ok([median(times.clone()), times.into_iter().fold(0.0, f64::max)])
        })
    }
}

fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("a reader does not panic")
}

/// One agent with two disks, and a volume with one copy.
fn beside_slow_disk(run: &Run<'_>) -> anyhow::Result<Vec<Rounds<2>>> {
    let start = |binary: &Binary| {
        let dir = run.home(&format!("{} with two disks", binary.name));
        fs::create_dir(&dir)?;
        let disk = SlowDisk::create(&dir.join("slow"), 2 << 30)?;
        let agent_flags =
            vec![format!("--disk={}", dir.join("fast").display()), format!("--disk={}", disk.device)];
        let mut cluster = Cluster::start(&dir, binary, Setup { agent_flags, ..Setup::default() })?;
        disk.add_user(cluster.servers.agents[0].daemon.pid())?;
        let mut blocks =
            Blocks { files: TestFile::set("files", 32, 4 * MIB), waiting: Vec::new(), probed: Vec::new() };
        cluster.mounted(|_, mount| files::write(mount, &blocks.files, 1))?;
        // The counter of the loop device shows which disk has a block.
        cluster.mounted(|_, mount| {
            let opened = blocks.open(mount)?;
            for block in shuffled(&blocks.files, 0..blocks.files.len()) {
                let before = disk.reads()?;
                blocks.read(&opened, block)?;
                if disk.reads()? > before { blocks.waiting.push(block) } else { blocks.probed.push(block) }
            }
            Ok(())
        })?;
        Ok((binary.name, (cluster, disk, blocks)))
    };
    let mut subjects = run.binaries.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    in_turns("slow disk", run.args.rounds, &mut subjects, |(cluster, disk, blocks), _| {
        cluster.mounted(|_, mount| {
            blocks.probe(mount, |is_on| disk.throttle(is_on.then_some(SLOW_READS_PER_SECOND)))
        })
    })
}

/// A volume with one file in the bucket and one on the agent's disk, where it stays because its uploads fail.
fn beside_dead_bucket(run: &Run<'_>) -> anyhow::Result<Vec<Rounds<2>>> {
    let start = |binary: &Binary| {
        let files = [TestFile::set("remote", 1, 32 * MIB), TestFile::set("local", 1, 32 * MIB)].concat();
        let (mut cluster, s3) = bucket::offloaded(run, binary, &files[..1])?;
        s3.set_fault(Some(Fault::NoBlobs));
        cluster.mounted(|_, mount| files::write(mount, &files[1..], 1))?;
        let blocks = Blocks { waiting: shuffled(&files, 0..1), probed: shuffled(&files, 1..2), files };
        Ok((binary.name, (cluster, s3, blocks)))
    };
    let mut subjects = run.binaries.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;
    in_turns("dead bucket", run.args.rounds, &mut subjects, |(cluster, s3, blocks), _| {
        let set_fault = |is_on: bool| {
            s3.set_fault(Some(if is_on { Fault::Hang } else { Fault::NoBlobs }));
            Ok(())
        };
        cluster.mounted(|_, mount| blocks.probe(mount, set_fault))
    })
}
