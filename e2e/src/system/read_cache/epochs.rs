//! A dataset that is read again: after a restart of the client, and through a cache of half its size.

use anyhow::{Context, ensure};

use super::rig::{CLIENT, Rig, dataset, used_bytes};
use super::{MIB, STAGE};
use crate::harness::cache_disk::CacheDisk;
use crate::harness::files;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const EPOCHS: u64 = 5;
const HITS_PERCENT_MIN: f64 = 45.0;

type Restart = (&'static str, fn(&mut Rig) -> anyhow::Result<()>);

const RESTARTS: [Restart; 3] = [
    ("a warm cache outlives a kill of the client", |rig| {
        rig.lab.stop(&target(CLIENT)?)?;
        rig.resume()
    }),
    ("a warm cache outlives a clean restart", Rig::restart),
    ("a warm cache outlives a kill of the engine", |rig| rig.kill_engine()),
];

/// Warms 512 MiB into an empty cache, restarts at once, and reads without waiting for the cache to load.
pub fn restarts(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (dir, set) = (run.scratch("read-cache")?, dataset("set", 512));
    let disk = CacheDisk::create(&dir, "cache", 1024 * MIB)?;
    let mut rig = Rig::start(&dir, &Rig::shape(1, 1024 * MIB))?;
    rig.create("data", "--redundancy replica:1")?;
    rig.mount(&["data"], &disk.mount, 640 * MIB, &[])?;
    rig.write("data", &set)?;
    let has_passed = RESTARTS.iter().all(|(title, restart)| {
        tally.test(STAGE, title, || {
            rig.lab.command(CLIENT, &["cache", "drop"])?;
            let (pid, before) = (rig.lab.status(CLIENT)?["pid"].clone(), rig.lab.bytes_sent_by_agents()?);
            let report = rig.warm("data")?;
            let sent = rig.lab.bytes_sent_by_agents()? - before;
            restart(&mut rig)?;
            ensure!(report["files"] == set.len() && report["bytes"] == 512 * MIB, "it has warmed {report}");
            ensure!((512 * MIB..600 * MIB).contains(&sent), "the agents sent {sent} bytes for the warm-up");
            ensure!(rig.lab.status(CLIENT)?["pid"] != pid, "the engine has survived");
            rig.read("data", &set)?.expect_cache()
        })
    });
    rig.end(has_passed)
}

/// Reads 1 GiB five times in random order through a cache of 512 MiB.
pub fn shuffled(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (dir, mut set) = (run.scratch("read-cache")?, dataset("set", 1024));
    let disk = CacheDisk::create(&dir, "cache", 1024 * MIB)?;
    let empty = used_bytes(&disk.mount)?;
    let mut rig = Rig::start(&dir, &Rig::shape(1, 1536 * MIB))?;
    rig.create("data", "--redundancy replica:1")?;
    rig.mount(&["data"], &disk.mount, 512 * MIB, &[])?;
    rig.write("data", &set)?;
    rig.restart()?;
    let has_passed = tally.test(STAGE, "a cache of half the dataset serves 45 percent of each epoch", || {
        for epoch in 1..=EPOCHS {
            let seed = run.seed.wrapping_mul(EPOCHS).wrapping_add(epoch);
            files::shuffle(&mut set, seed);
            let read = rig.read("data", &set).with_context(|| format!("epoch {epoch}"))?;
            let (hits, spared) = (read.percent(read.cache), 100.0 - read.percent(read.agents));
            println!(
                "{STAGE}: epoch {epoch}, seed {seed}: {hits:.1} % hits, and agents were spared {spared:.1} %"
            );
            ensure!(epoch == 1 || hits.min(spared) >= HITS_PERCENT_MIN, "too few hits: {read:?}");
            let used = used_bytes(&disk.mount)?.saturating_sub(empty);
            ensure!(used <= 520 * MIB, "a cache of 512 MiB takes {used} bytes");
        }
        Ok(())
    });
    rig.end(has_passed)
}
