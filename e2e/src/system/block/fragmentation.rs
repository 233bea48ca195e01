//! Random 4 KiB writes, which without compaction leave 256 map rows in each MiB.

use std::fs::File;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use random::Random;
use tooling::shell;

use super::{MIB, STAGE, await_used_at_most, sectors, used_bytes, with_block_volume};
use crate::harness::loop_device::LoopDevice;
use crate::harness::served::{Served, Up};
use crate::system::{Run, Tally};

const ROWS_PER_MIB_MAX: u64 = 160;
const PAGE: u64 = 4096;

/// The number of writers, each with one request in flight. Writer N has the pages N, N + DEPTH, and so on.
const DEPTH: u64 = 16;

/// The duration of the writes with `--long`.
const LONG: Duration = Duration::from_secs(300);

/// Runs the suite.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test(STAGE, "random writes leave few rows, and a discard frees their space", || fragment(run));
    Ok(())
}

fn fragment(run: &Run) -> anyhow::Result<()> {
    let size = run.count(64, 1024) * MIB;
    let mut up = Up::in_folder(&run.scratch(STAGE)?, run.count("512MiB", "4GiB"));
    let image = with_block_volume(&mut up, "disk", &format!("--size {size}"))?;
    let start = || {
        let served = up.start()?;
        anyhow::Ok(Mount { device: LoopDevice::attach(&image)?, served })
    };
    let stream = |device: &LoopDevice, _: &Served| {
        let began = Instant::now();
        sectors::read(&device.open_direct()?, 0..size, |_, _| Ok(()))?;
        Ok(size as f64 / 1e6 / began.elapsed().as_secs_f64())
    };

    // An empty disk's reserve counts as used.
    let reserve = start()?.use_once(|_, served| used_bytes(served))?;
    start()?.use_once(|device, _| Ok(sectors::write(&device.open_direct()?, 0..size, 1)?))?;
    let before = start()?.use_once(stream)?;
    let versions = start()?.use_once(|device, _| scatter(run, &device.open_direct()?, size))?;
    let rows = map_rows(&up)? / (size / MIB);
    let after = start()?.use_once(stream)?;
    println!("{STAGE}: {rows} rows in each of {} MiB", size / MIB);
    println!(
        "{STAGE}: a stream read {before:.0} MB/s before and {after:.0} MB/s after: {:.2}",
        after / before
    );
    ensure!(rows > 0, "void: the dump shows no map rows");
    ensure!(rows <= ROWS_PER_MIB_MAX, "{rows} rows in each MiB are more than {ROWS_PER_MIB_MAX}");

    start()?.use_once(|device, served| {
        sectors::expect_within(&device.open_direct()?, 0..size, |at| {
            let version = versions[(at / PAGE % DEPTH) as usize][(at / PAGE / DEPTH) as usize];
            version..=version
        })?;
        let (used, began) = (used_bytes(served)?, Instant::now());
        ensure!(used >= size, "void: only {used} bytes are in use");
        device.discard()?;
        let discarded = began.elapsed();
        await_used_at_most(served, reserve + size / 20)?;
        println!(
            "{STAGE}: a discard took {discarded:.1?}, and freed {} MiB in {:.1?}",
            used / MIB,
            began.elapsed()
        );
        Ok(())
    })?;
    ensure!(map_rows(&up)? == 0, "the discard has left map rows");
    up.fsck()
}

/// Each step has a new mount, so that nothing is cached, and so that compaction has no time to catch up.
struct Mount {
    device: LoopDevice,
    served: Served,
}

impl Mount {
    fn use_once<T>(self, work: impl FnOnce(&LoopDevice, &Served) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let result = work(&self.device, &self.served)?;
        self.device.detach()?;
        self.served.stop().map(|_| result)
    }
}

/// Overwrites random pages. Returns the versions of each writer's pages.
///
/// The short form writes twice the device's size, which would leave about 250 rows in each MiB.
fn scatter(run: &Run, file: &File, size: u64) -> anyhow::Result<Vec<Vec<u64>>> {
    let (pages, began, mut seeds) = (size / PAGE / DEPTH, Instant::now(), Random::new(run.seed));
    let write = |writer: u64, mut random: Random| {
        let (mut versions, mut writes) = (vec![1; pages as usize], 0);
        while run.count(writes < 2 * pages, began.elapsed() < LONG) {
            let page = random.below(pages);
            let (at, version) = ((page * DEPTH + writer) * PAGE, &mut versions[page as usize]);
            (*version, writes) = (*version + 1, writes + 1);
            sectors::write(file, at..at + PAGE, *version)?;
        }
        io::Result::Ok(versions)
    };
    let versions = std::thread::scope(|scope| {
        let writers = Vec::from_iter((0..DEPTH).map(|writer| {
            let random = Random::new(seeds.draw());
            scope.spawn(move || write(writer, random))
        }));
        let results = writers
            .into_iter()
            .map(|writer| Ok(writer.join().map_err(|_| anyhow!("a writer panicked"))??));
        results.collect::<anyhow::Result<Vec<_>>>()
    })?;
    let writes: u64 = versions.iter().flatten().map(|version| version - 1).sum();
    println!("{STAGE}: {writes} random writes in {:.0?}", began.elapsed());
    Ok(versions)
}

/// The map rows of a stopped machine.
fn map_rows(up: &Up) -> anyhow::Result<u64> {
    let rows = shell::read(Command::new(&up.program).args(["dump", "--data"]).arg(&up.data).arg("rows"))?;
    Ok(rows.matches(" map ino ").count() as u64)
}
