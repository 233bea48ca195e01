//! How the same work is divided among 3, 6 and 12 servers. This counts work, and says nothing about speed.

use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use random::Random;
use status::partitions::ReplicaCounters;

use super::{Lab, Run, Shape, Tally, eventually, report, shape, start, volume};
use crate::harness::s3::{self, S3};
use crate::harness::served::number;

const PARTITIONS: u8 = 4;

/// Each volume gets this many files, and as many random writes. Each is synced.
const SYNCS: u64 = 400;

const PAGE: usize = 4_096;

/// The pages of the file that gets the random writes.
const PAGES: u64 = 1_024;

/// What is counted on each server.
const COUNTS: [&str; 3] = [COMMANDS, "command bytes", "stored rows"];

/// A mount's batch is one command, and a slower machine cuts the same work into more batches. This count is therefore
/// compared only among the servers of one cluster.
const COMMANDS: &str = "applied commands";

/// For each number of servers, the most that the busiest has of what the busiest of 3 has, in percent.
const SHARES: [(u8, u64); 2] = [(6, 60), (12, 30)];

/// The sums of bytes and rows over all servers differ by at most this many percent.
const SUMS_WITHIN: u64 = 15;

/// Without a bucket, set 0 receives less than this many percent of the bytes that the other sets do for their volumes.
const FIRST_SET_MAX: f64 = 5.0;

/// The traffic of an idle cluster is measured for this long.
const IDLE: Duration = Duration::from_secs(10);

const BUCKET_SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

/// Runs each test on clusters of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("nodes", "the busiest of 6 and of 12 servers has a part of the work of 3", || is_divided(run));
    tally.test("nodes", "set 0 receives little for the volumes of other sets", || {
        let alone = first_set_share(run, false)?;
        ensure!(alone < FIRST_SET_MAX, "without a bucket, set 0 receives {alone:.1} % of what the others do");
        let with_bucket = first_set_share(run, true)?;
        ensure!(with_bucket > alone, "void: the bucket's sync has received nothing");
        Ok(())
    });
    Ok(())
}

fn is_divided(run: &Run) -> anyhow::Result<()> {
    let three = measure(run, 3)?;
    for (total, share) in SHARES {
        for ((what, (busiest, sum)), (before, sum_before)) in
            COUNTS.iter().zip(measure(run, total)?).zip(three)
        {
            let (ratio, growth) = (busiest as f64 / before as f64, sum as f64 / sum_before as f64);
            println!(
                "nodes: {total} servers: the busiest has {ratio:.2} of the {what} of 3, and all {growth:.2}"
            );
            ensure!(before >= SYNCS, "void: a server of 3 has only {before} {what}");
            // Each of 3 servers would apply everything, which is a third of the sum over all replicas.
            let whole = if *what == COMMANDS { sum / 3 } else { before };
            ensure!(100 * busiest <= share * whole, "the busiest of {total} servers has too many {what}");
            ensure!(
                *what == COMMANDS || 100 * sum.abs_diff(sum_before) <= SUMS_WITHIN * sum_before,
                "the sums of the {what} differ"
            );
        }
    }
    Ok(())
}

/// The highest value and the sum of each of [`COUNTS`], after the work on a new cluster.
fn measure(run: &Run, total: u8) -> anyhow::Result<[(u64, u64); 3]> {
    let mut lab = start(&run.scratch(&format!("work-{total}"))?, shape(), PARTITIONS)?;
    lab.set_servers(total)?;
    let volumes: Vec<String> = (0..PARTITIONS).map(volume).collect();
    lab.start_client(1, &volumes, &[])?;
    let before = counts(&lab, total)?;
    on_each(&lab, &volumes, run.seed, create_files)?;
    // The rows of random writes come and go with background work, whose timing differs between the sets.
    let with_files = counts(&lab, total)?;
    on_each(&lab, &volumes, run.seed, overwrite_table)?;
    lab.remove_client(1)?;
    let after = counts(&lab, total)?;
    let done: Vec<[u64; 3]> = (0..usize::from(total))
        .map(|at| [after[at][0] - before[at][0], after[at][1] - before[at][1], with_files[at][2]])
        .collect();
    println!("nodes: {total} servers: the {COUNTS:?} of each are {done:?}");
    lab.down()?;
    let of = |count: usize| done.iter().map(move |server| server[count]);
    Ok([0, 1, 2].map(|count| (of(count).max().unwrap_or(0), of(count).sum())))
}

/// The [`COUNTS`] of each server, once its replicas are exactly those of its set and have caught up.
fn counts(lab: &Lab, total: u8) -> anyhow::Result<Vec<[u64; 3]>> {
    eventually(|| {
        let (partitions, mut all) = (report(lab)?.partitions, Vec::new());
        let lags = partitions.iter().flat_map(|one| &one.replicas).any(|replica| replica.behind != Some(0));
        ensure!(!lags, "a replica lags: {partitions:?}");
        for server in 0..total {
            let status = lab.status(&format!("metadata-{}", server + 1))?;
            let replicas: Vec<ReplicaCounters> =
                serde_json::from_value(status["metadata"]["counters"].clone())?;
            let of_set = partitions.iter().filter(|one| one.set == server / 3).map(|one| one.number);
            ensure!(replicas.iter().map(|one| one.partition).eq(of_set), "server {server} has {replicas:?}");
            let sum = |count: fn(&ReplicaCounters) -> u64| replicas.iter().map(count).sum::<u64>();
            all.push([
                sum(|one| one.applied_commands),
                sum(|one| one.command_bytes),
                sum(|one| one.stored_rows),
            ]);
        }
        Ok(all)
    })
}

/// Does `work` on these volumes of the first client, all at once.
fn on_each(
    lab: &Lab,
    volumes: &[String],
    seed: u64,
    work: fn(&Path, u64) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let mounts = volumes.iter().map(|volume| lab.mount(1).join(volume));
        let workers: Vec<_> = mounts.map(|mount| scope.spawn(move || work(&mount, seed))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

fn create_files(mount: &Path, seed: u64) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    fs::create_dir(mount.join("files"))?;
    for number in 0..SYNCS {
        let content = random::content(random.draw(), PAGE / 2);
        let mut file = File::create(mount.join(format!("files/{number}")))?;
        file.write_all(&content).and_then(|()| file.sync_all()).context("create a file")?;
    }
    Ok(())
}

fn overwrite_table(mount: &Path, seed: u64) -> anyhow::Result<()> {
    let (mut random, table) = (Random::new(seed), File::create(mount.join("table"))?);
    table.write_all_at(&random::content(seed, PAGES as usize * PAGE), 0)?;
    table.sync_all()?;
    for _ in 0..SYNCS {
        let page = random::content(random.draw(), PAGE);
        table.write_all_at(&page, random.below(PAGES) * PAGE as u64)?;
        table.sync_data().context("sync a random write")?;
    }
    Ok(())
}

/// The bytes a second that set 0 and the three other sets receive during `what`.
fn received_during(lab: &Lab, what: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<[f64; 2]> {
    let received = || -> anyhow::Result<Vec<(Instant, u64)>> {
        let of = |server: u8| {
            let status = lab.status(&format!("metadata-{server}"))?;
            anyhow::Ok((Instant::now(), number(&status, "/network/tcp/received_bytes")?))
        };
        (1..=12).map(of).collect()
    };
    let before = received()?;
    what()?;
    let mut rates = [0.0; 2];
    for (server, (before, after)) in before.into_iter().zip(received()?).enumerate() {
        rates[usize::from(server >= 3)] += (after.1 - before.1) as f64 / (after.0 - before.0).as_secs_f64();
    }
    Ok(rates)
}

/// The bytes that set 0 receives for work on the other sets, in percent of what those receive for it. Heartbeats and polls
/// are subtracted, because they grow with the time and not with the work.
fn first_set_share(run: &Run, has_bucket: bool) -> anyhow::Result<f64> {
    let (dir, mut shape) = (run.scratch(&format!("share-{has_bucket}"))?, shape());
    let address = SocketAddr::from((BUCKET_SERVER, 9_000));
    if has_bucket {
        let (store, key) = s3::flags(&dir.join("s3"), address)?;
        shape = Shape { flags: [[store.clone(), vec![key]].concat(), store], ..shape };
    }
    let mut lab = start(&dir, shape, PARTITIONS)?;
    let _store = S3::start_in(&dir.join("s3"), &lab.add_outsider(BUCKET_SERVER)?, address, false)?;
    lab.set_servers(12)?;
    if has_bucket {
        eventually(|| lab.ask_leader(&["bucket", "status"]))?;
    }
    let volumes: Vec<String> = (1..PARTITIONS).map(volume).collect();
    for volume in &volumes {
        eventually(|| lab.ask_leader(&["policy", "set", volume, "--tier=local"]))?;
    }
    lab.start_client(1, &volumes, &[])?;
    let idle = received_during(&lab, || {
        std::thread::sleep(IDLE);
        Ok(())
    })?;
    let busy = received_during(&lab, || {
        on_each(&lab, &volumes, run.seed, create_files)?;
        on_each(&lab, &volumes, run.seed, overwrite_table)
    })?;
    let share = 100.0 * (busy[0] - idle[0]) / (busy[1] - idle[1]);
    let with = if has_bucket { "with" } else { "without" };
    println!(
        "nodes: {with} a bucket, set 0 and the others receive {idle:.0?} bytes a second when idle, and {busy:.0?} at work; \
         set 0 gets {share:.1} % as much for the work"
    );
    ensure!(busy[1] > 2.0 * idle[1], "void: the work has sent too little");
    lab.down().map(|()| share)
}
