//! The bucket sync follows partitions on a second set of servers: through moves, an election and an outage of that set.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use random::{Random, content};

use super::{
    BACKGROUND_MAX, Case, MIB, REPLICAS, SIZE, World, has, json, large_files, mount, new_point, rebuild,
    settle, target, tiers, until, write_synced,
};
use crate::harness::cluster::Lab;
use crate::harness::s3::S3;

const FURTHER: [&str; 3] = ["metadata-4", "metadata-5", "metadata-6"];

/// Above the size of files whose bytes are in the metadata.
const SMALL: usize = 6_000;

/// The synced writes whose traffic is counted.
const WRITES: u64 = 400;

pub(super) const CASES: [Case; 7] = [
    ("volumes of new partitions are uploaded before there are further servers", tiers),
    ("partitions move to and from a second set under writers, and the bucket sync misses nothing", moves),
    ("the bucket sync continues while each server of the second set is killed", elections),
    ("recovery points stop while the second set is paused, and uploads of the first go on", pause),
    ("the first set receives less than the set that is written to", traffic),
    ("two sets are rebuilt from the bucket", rebuild),
    ("the files that were written during moves and elections are back", written_files),
];

/// Runs `events` while each volume gets small files in the new directory `name`. Its file `count` then has their number.
fn under_writers(
    lab: &mut Lab,
    name: &str,
    events: impl FnOnce(&mut Lab) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (dirs, is_over) = ([1, 2, 3, 4].map(|client| lab.mount(client).join(name)), AtomicBool::new(false));
    let write = || -> anyhow::Result<()> {
        dirs.iter().try_for_each(fs::create_dir)?;
        let mut count: u64 = 0;
        while !is_over.load(Ordering::Relaxed) {
            dirs.iter()
                .try_for_each(|dir| write_synced(&dir.join(count.to_string()), &content(count, SMALL)))?;
            count += 1;
            std::thread::sleep(Duration::from_millis(200));
        }
        dirs.iter().try_for_each(|dir| write_synced(&dir.join("count"), count.to_string().as_bytes()))
    };
    std::thread::scope(|scope| {
        let (writer, outcome) = (scope.spawn(write), events(lab));
        is_over.store(true, Ordering::Relaxed);
        outcome.and(writer.join().map_err(|_| anyhow!("the writer panicked"))?)
    })
}

/// How often the servers of the first set have logged `text`.
fn logged(lab: &Lab, text: &str) -> anyhow::Result<usize> {
    REPLICAS
        .iter()
        .map(|name| Ok(fs::read_to_string(lab.home(name).join("log"))?.matches(text).count()))
        .sum()
}

/// Runs `events` under writers, and checks that the bucket sync has started again at most `allowed` times.
fn without_gaps(
    lab: &mut Lab,
    name: &str,
    allowed: usize,
    events: impl FnOnce(&mut Lab) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    const RESTART: &str = "the bucket sync starts again";
    let before = logged(lab, RESTART)?;
    under_writers(lab, name, events)?;
    new_point(lab)?;
    let (restarts, gaps) =
        (logged(lab, RESTART)? - before, logged(lab, "has missed changes of a partition")?);
    ensure!(restarts <= allowed && gaps == 0, "the bucket sync had {restarts} restarts and {gaps} gaps");
    Ok(())
}

/// A partition that lives on a set.
fn partition_on(lab: &Lab, set: usize) -> anyhow::Result<u8> {
    let report = lab.partitions()?;
    let number = report["servers"]["sets"][set]["partitions"][0].as_u64();
    Ok(number.with_context(|| format!("set {set} has no partition: {report}"))? as u8)
}

fn moves(World { lab, further, .. }: &mut World) -> anyhow::Result<()> {
    *further = &FURTHER;
    write_synced(&lab.mount(4).join("second"), &content(6, SIZE))?;
    // Each change of the sets switches between local replicas and feeds. The second move of each must cause no restart.
    without_gaps(lab, "moves", 3, |lab| {
        [6, 3, 6]
            .into_iter()
            .try_for_each(|total| lab.set_servers(total).and_then(|()| new_point(lab).map(drop)))
    })?;
    let moved = partition_on(lab, 1)?;
    until(BACKGROUND_MAX, "no replica of a moved partition on the leader", || {
        Ok(!lab.stored_partitions(&lab.leader()?)?.contains(&moved))
    })
}

fn elections(World { lab, .. }: &mut World) -> anyhow::Result<()> {
    without_gaps(lab, "elections", 0, |lab| {
        FURTHER.iter().try_for_each(|name| {
            lab.kill(&target(name)?)?;
            settle(lab)?;
            new_point(lab).map(drop)
        })
    })
}

fn pause(World { lab, s3, .. }: &mut World) -> anyhow::Result<()> {
    FURTHER.iter().try_for_each(|name| lab.freeze(&target(name)?))?;
    let outcome = while_paused(lab, s3);
    FURTHER.iter().try_for_each(|name| lab.thaw(&target(name)?))?;
    outcome?;
    settle(lab)?;
    new_point(lab).map(drop)
}

fn while_paused(lab: &Lab, s3: &S3) -> anyhow::Result<()> {
    let is_reported = || -> anyhow::Result<bool> {
        let bucket = &json(lab, "status")?["bucket"];
        let says_so =
            bucket["error"].as_str().is_some_and(|why| why.contains("no recovery point can be made"));
        Ok(bucket["state"] == "behind" && says_so)
    };
    until(BACKGROUND_MAX, "a status that names the partition", is_reported)?;
    let before = large_files(&s3.prefix());
    write_synced(&lab.mount(1).join("meanwhile"), &content(5, SIZE))?;
    until(BACKGROUND_MAX, "a new blob", || {
        Ok(large_files(&s3.prefix()).iter().any(|blob| !before.contains(blob)))
    })?;
    ensure!(is_reported()?, "recovery points have gone on without the second set");
    Ok(())
}

/// The bytes that these servers have received, with all headers.
fn received(lab: &Lab, names: &[&str]) -> anyhow::Result<u64> {
    let of = |name: &&str| -> anyhow::Result<u64> {
        let devices = fs::read_to_string(format!("/proc/{}/net/dev", lab.pid(name)?))?;
        let bytes = devices.split_once("eth0:").and_then(|(_, counters)| counters.split_whitespace().next());
        Ok(bytes.context("find the counters of eth0")?.parse()?)
    };
    names.iter().map(of).sum()
}

fn traffic(World { lab, s3, .. }: &mut World) -> anyhow::Result<()> {
    let path = lab.mount(partition_on(lab, 1)? + 1).join("random");
    let both = |lab: &Lab| anyhow::Ok([received(lab, &REPLICAS)?, received(lab, &FURTHER)?]);
    let (file, mut random) = (File::create(&path)?, Random::new(1));
    // Otherwise the tiny metadata would be outgrown by each recovery point, and its backups would double the bytes.
    let uploads = s3.hold("PUT", "");
    let (before, began) = (both(lab)?, Instant::now());
    for number in 0..WRITES {
        file.write_all_at(&content(number, 4_096), random.below(MIB as u64 / 4_096) * 4_096)?;
        file.sync_data()?;
    }
    std::thread::sleep(Duration::from_secs(1));
    let (busy, took) = (both(lab)?, began.elapsed());
    drop((uploads, file));
    fs::remove_file(path)?;
    new_point(lab)?;
    let quiet = both(lab)?;
    std::thread::sleep(took);
    let idle = both(lab)?;
    let [first, second] =
        [0, 1].map(|set| (busy[set] - before[set]).saturating_sub(idle[set] - quiet[set]) / WRITES);
    println!("bucket: for a synced 4 KiB write, set 0 receives {first} bytes and set 1 {second}");
    ensure!(
        first > 0 && first < second / 2,
        "set 0 has received {first} bytes for each write, and set 1 {second}"
    );
    Ok(())
}

fn written_files(World { lab, .. }: &mut World) -> anyhow::Result<()> {
    for partition in 0..4 {
        let root = mount(lab, 7 + partition, &format!("in-{partition}"), false)?;
        for dir in ["moves", "elections"].map(|name| root.join(name)) {
            let count: u64 = fs::read_to_string(dir.join("count"))?.parse()?;
            ensure!(count > 0, "nothing was written to {}", dir.display());
            (0..count).try_for_each(|number| has(&dir.join(number.to_string()), &content(number, SMALL)))?;
        }
    }
    Ok(())
}
