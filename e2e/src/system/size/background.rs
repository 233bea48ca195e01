//! The work that the leader does by itself: while it is idle, when an agent returns, and when a volume is purged.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;

use super::client::Client;
use super::cluster::{Cluster, LARGE, SMALL, Shape};
use super::counts::{Comparison, Count, cost, least, wait_until_quiet};
use super::rows::Synthetic;
use crate::harness::loopback::Daemon;
use crate::system::{Run, Tally};

/// The rows of each file: its name, inode, map row and extent.
const ROWS_PER_FILE: u64 = 4;

/// What an idle cluster may read and list in a second, at any size.
const IDLE_ROWS: u64 = 200;
const IDLE_FRAGMENTS: u64 = 20;

/// An agent misses two files of this size: one before its disk is given up, and one after.
const MISSED_BYTES: usize = 2 << 20;

/// One page of a listing from each disk, which is less than one disk has at the larger size.
const RETURN_FLOOR: u64 = 3 * 4_096;

/// Without the polling of a slow run, a purge reads each row a few times.
const PURGE_FLOOR_PER_100: u64 = 500;

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    // The longer ones outlast the pauses of scans that repeat every minute, and every ten minutes.
    let idle = Duration::from_secs(run.size(4, 70, 660));
    let comparison = Comparison::of("background work", run.size(20_000, 300_000, 2_000_000), |files| {
        let mut shape = Shape { agents: 3, ..Shape::with(Synthetic { files, ..Synthetic::default() }) };
        shape.patience *= run.count(1, 10);
        let mut cluster = Cluster::start(run.scratch(&format!("files-{files}"))?, shape)?;
        let mut counts = Vec::from(while_idle(&cluster, idle)?);
        counts.push(Count::new(
            "fragments listed when an agent returns",
            agent_returns(&mut cluster)?,
            RETURN_FLOOR,
        ));
        counts.push(Count::new("rows read for 100 purged rows", purge(&cluster, files), PURGE_FLOOR_PER_100));
        Ok(counts)
    });
    comparison.judge(tally);
    Ok(())
}

fn fragments_listed(agents: &[Daemon]) -> anyhow::Result<u64> {
    agents.iter().map(|agent| agent.counter("holdfast_disk_fragments_listed_total")).sum()
}

fn while_idle(cluster: &Cluster, idle: Duration) -> anyhow::Result<[Count; 2]> {
    let client = Client::mount(cluster, LARGE, &[])?;
    let (rows, fragments) = (|| cluster.rows_read(), || fragments_listed(&cluster.agents));
    let [rows_floor, fragments_floor] = [IDLE_ROWS, IDLE_FRAGMENTS].map(|rate| rate * idle.as_secs());
    // Both are counted in the same time.
    let mut listed = Vec::new();
    let read = least(rows_floor, || {
        wait_until_quiet(&fragments, 2 * IDLE_FRAGMENTS);
        wait_until_quiet(&rows, 2 * IDLE_ROWS);
        cost(&rows, || {
            listed.push(cost(&fragments, || rest(idle)));
            Ok(())
        })
    });
    let mut listed = listed.into_iter();
    let listed = least(fragments_floor, || listed.next().unwrap_or_else(|| cost(&fragments, || rest(idle))));
    client.unmount()?;
    Ok([
        Count::new("rows read while idle", read, rows_floor),
        Count::new("fragments listed while idle", listed, fragments_floor),
    ])
}

fn rest(time: Duration) -> anyhow::Result<()> {
    sleep(time);
    Ok(())
}

/// The outer error leaves the cluster unfit for further tests. The inner one is that of the count.
fn agent_returns(cluster: &mut Cluster) -> anyhow::Result<anyhow::Result<u64>> {
    let client = Client::mount(cluster, SMALL, &[])?;
    cluster.agents[2].stop()?;
    client.write("first", MISSED_BYTES)?;
    cluster.wait_until_degraded()?;
    client.write("second", MISSED_BYTES)?;
    // The third agent will count from zero.
    let before = fragments_listed(&cluster.agents[..2]);
    cluster.agents[2].restart()?;
    cluster.wait_until_whole()?;
    let listed = || fragments_listed(&cluster.agents);
    // Comparisons and cleanups that follow are part of the cost.
    wait_until_quiet(&listed, 2 * IDLE_FRAGMENTS);
    let after = listed();
    client.unmount()?;
    Ok(before.and_then(|before| Ok(after? - before)))
}

fn purge(cluster: &Cluster, files: u64) -> anyhow::Result<u64> {
    let read = cost(&|| cluster.rows_read(), || {
        cluster.purge()?;
        let left = cluster.fragments()?;
        ensure!(left < files, "the disks still have {left} fragments");
        Ok(())
    })?;
    Ok(100 * read / (ROWS_PER_FILE * files))
}
