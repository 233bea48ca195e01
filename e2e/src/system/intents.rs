//! Small syncs at full rate: the metadata, the memory and the pause of a failover stay bounded.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use random::{Random, content};

use super::lives::WITHIN;
use super::memory::{STREAM_MIB, of_tree};
use super::space::beside_the_disk;
use super::{Run, Tally};
use crate::harness::served::{Served, Up, number};

const PAGE: usize = 4096;
const PAGES: u64 = 16 << 10;
const WRITERS: u64 = 2;

/// The engine is killed at the end of each period.
const PERIODS: u32 = 5;

/// The most that the metadata may grow beside its preallocated log.
const METADATA_MIB: u64 = 128;

const FAILOVER_MAX: Duration = Duration::from_secs(2);

/// Syncs for a minute, or for five in a long run.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let up = Up::in_folder(&run.scratch("intents")?, "4GiB");
    let (served, period) = (up.start()?, Duration::from_secs(run.size(12, 12, 60)));
    let ended = AtomicBool::new(false);
    let versions = std::thread::scope(|scope| {
        let (mount, ended) = (&up.mount, &ended);
        let writers: Vec<_> =
            (0..WRITERS).map(|n| scope.spawn(move || write(mount, run.seed, n, ended))).collect();
        let watched = watch(&served, period);
        ended.store(true, Ordering::Release);
        let versions: anyhow::Result<Vec<_>> =
            writers.into_iter().map(|writer| writer.join().expect("a writer returns its errors")).collect();
        watched.and(versions)
    })?;
    served.kill()?;
    up.fsck()?;
    let served = up.start()?;
    for (writer, versions) in (0..).zip(versions) {
        let bytes = std::fs::read(up.mount.join(writer.to_string()))?;
        ensure!(bytes.len() == PAGES as usize * PAGE, "file {writer} has {} bytes", bytes.len());
        for (number, (page, version)) in bytes.chunks(PAGE).zip(versions).enumerate() {
            let expected = if version == 0 { vec![0; PAGE] } else { content(version, PAGE) };
            ensure!(page == expected, "page {number} of file {writer} is not its last synced version");
        }
    }
    served.stop()?;
    tally.passed += 1;
    Ok(())
}

/// Overwrites and syncs random pages until `ended`. Returns the version of each page.
fn write(mount: &Path, seed: u64, writer: u64, ended: &AtomicBool) -> anyhow::Result<Vec<u64>> {
    let file = File::create_new(mount.join(writer.to_string()))?;
    file.set_len(PAGES * PAGE as u64)?;
    let (mut random, mut versions) = (Random::new(seed ^ writer << 32), vec![0; PAGES as usize]);
    while !ended.load(Ordering::Acquire) {
        let (page, version) = (random.below(PAGES), random.draw() | 1);
        file.write_all_at(&content(version, PAGE), page * PAGE as u64)?;
        file.sync_data()?;
        versions[page as usize] = version;
    }
    Ok(versions)
}

fn watch(served: &Served, period: Duration) -> anyhow::Result<()> {
    let empty = beside_the_disk(served.data())?;
    for count in 1..=PERIODS {
        let (began, mut memory, mut metadata) = (Instant::now(), 0, 0);
        while began.elapsed() < period {
            std::thread::sleep(Duration::from_millis(500));
            memory = memory.max(of_tree(served.pid())? >> 20);
            // A table of the row store may be deleted while the directory is read.
            metadata = metadata.max(beside_the_disk(served.data()).unwrap_or(0).saturating_sub(empty) >> 20);
        }
        let rate = number(&served.status()?, "/mounts/0/intents")? / period.as_secs();
        let (engine, probe) = (served.engine()?, served.mount().join(format!("probe-{count}")));
        let killed = Instant::now();
        engine.kill(WITHIN)?;
        File::create_new(probe)?;
        let pause = killed.elapsed();
        println!(
            "intents: period {count}: {rate} intents/s, {metadata} MiB of metadata, {memory} MiB of memory, failover in {} ms",
            pause.as_millis()
        );
        ensure!(rate > 100, "void: the intent log served only {rate} syncs per second");
        ensure!(
            metadata <= METADATA_MIB && memory <= STREAM_MIB && pause <= FAILOVER_MAX,
            "a bound was exceeded"
        );
    }
    Ok(())
}
