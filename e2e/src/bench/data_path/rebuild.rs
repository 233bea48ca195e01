//! A rebuild with delay, beside one reader. Two agents have a copy each, and each round replaces the older agent.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use random::Random;
use rustix::fs::{Advice, fadvise};

use super::cluster::{Cluster, Setup};
use super::files::{self, BLOCK, Moved, TestFile};
use super::table::{Goal, Table, in_turns};
use super::{MIB, Run, usage};
use crate::harness::net::Link;
use crate::harness::wait;

const ROUND_TRIP: Duration = Duration::from_millis(5);

/// The measurement ends after this time. The rest of the rebuild runs without delay and without the reader.
const LIMIT: Duration = Duration::from_secs(4);

/// Measures each binary.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let link = Arc::<Link>::default();
    let setup = Setup {
        link: Some(Arc::clone(&link)),
        more_agents: 1,
        volume_flags: &["--redundancy=replica:2"],
        ..Setup::default()
    };
    let mut clusters = Cluster::of_each_binary(run, &setup)?;
    let files = TestFile::set("files", 1, run.scaled(256 * MIB));
    for (_, cluster) in &mut clusters {
        cluster.mounted(|_, mount| files::write(mount, &files, 1))?;
    }
    let rounds = in_turns("rebuild", run.args.rounds, &mut clusters, |cluster, round| {
        cluster.lose_agent()?;
        let (mount, has_ended) = (cluster.mount()?, AtomicBool::new(false));
        link.set_round_trip(ROUND_TRIP);
        let figures = std::thread::scope(|scope| {
            let reader = scope.spawn(|| read_until(&has_ended, &mount, &files[0], round));
            let rebuilt = rebuild(cluster, files[0].bytes);
            has_ended.store(true, Relaxed);
            anyhow::Ok([rebuilt?.rate(), reader.join().expect("the reader does not panic")?])
        })?;
        link.set_round_trip(Duration::ZERO);
        cluster.unmount()?;
        cluster.wait_for("rebuilt", &["status"], |status| {
            let data = &status["data"];
            data["at_risk"] == false && data["slots_absent"] == 0 && data["slots_filling"] == 0
        })?;
        Ok(figures)
    })?;
    let (mut table, figure) =
        (Table::of_comparisons(), |at: usize| rounds.iter().map(move |of| of.medians()[at]));
    table.compare_with_old("a rebuild, round trips of 5 ms", "MB/s", figure(0), Goal::RatioAtLeast(3.0));
    table.compare_with_old("4 KiB reads beside it, depth 1", "/s", figure(1), Goal::None);
    Ok(table.0)
}

/// Adds an agent, and measures its disk writes from the first MiB until it has nine tenths of the bytes.
fn rebuild(cluster: &mut Cluster, bytes: u64) -> anyhow::Result<Moved> {
    cluster.add_agent()?;
    let target = [cluster.servers.agents[1].daemon.pid()];
    let formatted = usage::disk_written_bytes(&target)?;
    let written = || usage::disk_written_bytes(&target).map(|written| written - formatted);
    let patience = Duration::from_secs(60);
    wait::until(patience, "a rebuild", || Ok(written()? >= MIB))?;
    let (first, began) = (written()?, Instant::now());
    wait::until(patience, "its end", || Ok(written()? >= bytes / 10 * 9 || began.elapsed() >= LIMIT))?;
    Ok(Moved { bytes: written()? - first, time: began.elapsed() })
}

/// Reads random blocks, and returns their number per second.
fn read_until(has_ended: &AtomicBool, mount: &Path, file: &TestFile, round: u64) -> anyhow::Result<f64> {
    let (opened, mut random) = (file.open_for_blocks(mount)?, Random::new(round));
    let (began, mut reads) = (Instant::now(), 0);
    while !has_ended.load(Relaxed) {
        file.read_at(&opened, random.below(file.bytes / BLOCK) * BLOCK, &mut [0; BLOCK as usize])?;
        fadvise(&opened, 0, None, Advice::DontNeed)?;
        reads += 1;
    }
    Ok(f64::from(reads) / began.elapsed().as_secs_f64())
}
