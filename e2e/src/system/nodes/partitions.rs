//! Metadata partitions: a cluster grows from one to four under load, and then meets the faults and procedures of its second year.

mod damage;
mod features;
mod outage;
mod procedures;
pub mod remote;
mod work;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::tree;

use super::file_sets::{FILES, check_set, write_set};
use super::replicas::{REPLACED_WITHIN, is_whole};
use super::{Run, Tally, goes_on, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::{until, until_some};
use crate::system::crash::Load;

const REPLICAS: [&str; 3] = ["metadata-1", "metadata-2", "metadata-3"];

const COUNT: u8 = 4;

const DEADLINE: Duration = Duration::from_secs(90);

/// The partition with an erasure code, and the one that is stopped.
const CODED: u8 = 2;

type Case = fn(&Run, &mut Lab) -> anyhow::Result<()>;

/// The cases, on a cluster of their own. Each builds on the previous ones.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let cases: [(&str, Case); 12] = [
        ("one partition grows to four under load, and new volumes commit on all", grows),
        ("each replica counts its work, and a partition's leader copies for repacking", work::is_divided),
        ("writers in another partition go on whichever replica is killed", fails_over),
        (
            "snapshots, clones, policies and eviction work in another partition",
            features::snapshots_and_policies,
        ),
        ("encryption, quotas and the trash work in another partition", features::encryption_quotas_and_trash),
        ("a partition is stopped during a sweep and a rebuild, and loses nothing", outage::run),
        ("an empty replica joins every partition", procedures::replace),
        ("a replica copies a damaged partition again", damage::on_one_replica),
        ("partitions that survive on different replicas are recovered", damage::on_a_majority),
        ("the last replica is recovered with every partition", procedures::recover),
        ("a scheduled backup restores the volumes of every partition", procedures::restore),
        ("two replicas that lead partitions are removed", procedures::remove),
    ];
    run_cases(run, tally, "partitions", "cold_ms=1000", &cases)
}

fn run_cases(
    run: &Run,
    tally: &mut Tally,
    scratch: &str,
    tuning: &str,
    cases: &[(&str, Case)],
) -> anyhow::Result<()> {
    let (dir, tuning) = (run.scratch(scratch)?.join("lab"), tuning.to_owned());
    let shape = Shape { metadata: 3, clients: 1, plain_disks: true, tuning, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir, &tree::holdfast(), &shape)?;
    let logs = || format!("with seed {}; logs are in {}", run.seed, dir.display());
    for &(name, case) in cases {
        if !tally.prerequisite("nodes", name, || case(run, &mut lab).with_context(logs)) {
            return Ok(());
        }
    }
    lab.down()
}

/// The name of the new volume in a partition.
fn volume(partition: u8) -> String {
    format!("in-{partition}")
}

/// The number of the client that mounts it.
fn client(partition: u8) -> u8 {
    2 + partition
}

fn ask(lab: &Lab, args: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&lab.ask_leader(&[args, &["--json"]].concat())?)?)
}

fn partitions(lab: &Lab) -> anyhow::Result<Vec<Value>> {
    ask(lab, &["metadata", "partitions"])?["partitions"].as_array().cloned().context("a list of partitions")
}

/// Waits until all partitions serve with three replicas, and each replica leads at least one.
fn settle(lab: &Lab) -> anyhow::Result<Vec<Value>> {
    until(REPLACED_WITHIN, "three replicas that have everything", || is_whole(lab, 3))?;
    until_some(DEADLINE, "four partitions with leaders on three replicas", || {
        let all = partitions(lab).unwrap_or_default();
        let leaders: std::collections::BTreeSet<&str> =
            all.iter().filter_map(|one| one["leader"].as_str()).collect();
        let is_well = |one: &Value| one["state"] == "serving" && one["problem"].is_null();
        Ok((leaders.len() == 3 && all.len() == usize::from(COUNT) && all.iter().all(is_well))
            .then(|| all.clone()))
    })
}

fn grows(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let mount = lab.mount(1);
    let mut load = Load::new(&mount, run.seed)?;
    let ((), syncs) = load.run(&mount, |running| {
        goes_on(running)?;
        let began = Instant::now();
        let grown = ask(lab, &["metadata", "partitions", "--count", &COUNT.to_string()])?;
        ensure!(grown["count"] == COUNT, "the command has ended early: {grown}");
        println!("nodes: four partitions were in use after {:.1} s", began.elapsed().as_secs_f64());
        for partition in 0..COUNT {
            let (name, number) = (volume(partition), partition.to_string());
            let redundancy = if partition == CODED { "ec:2+1" } else { "replica:2" };
            let options = ["--size=256MiB", "--redundancy", redundancy, "--partition", &number];
            let created = ask(lab, &[&["volume", "create", &name], &options[..]].concat())?;
            ensure!(created["partition"] == partition, "a volume is in another partition: {created}");
            lab.add_client_as("client", client(partition), &name, "replica:2")?;
        }
        let before = settle(lab)?;
        (0..COUNT).try_for_each(|partition| write_set(&lab.mount(client(partition)), "first"))?;
        until(DEADLINE, "commits in every partition", || {
            let has_grown = |(before, now): (&Value, Value)| {
                now["applied"].as_u64() >= before["applied"].as_u64().map(|index| index + u64::from(FILES))
            };
            Ok(before.iter().zip(partitions(lab)?).all(has_grown))
        })?;
        goes_on(running).map(|()| running.begin())
    })?;
    println!("nodes: {syncs} syncs without an error while the partitions were added");
    print!("{}", lab.ask_leader(&["metadata", "partitions"])?);
    let fewer =
        lab.ask_leader(&["metadata", "partitions", "--count=2"]).err().context("partitions were removed")?;
    ensure!(format!("{fewer:#}").contains("cannot be reduced"), "{fewer:#}");
    load.check().map(drop)
}

/// Two clients share a volume in partition 1, so its leader also grants leases.
fn fails_over(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    ask(lab, &["volume", "create", "shared", "--size=1GiB", "--redundancy=replica:2", "--partition=1"])?;
    lab.set_shared(true);
    let (mount, other) = (
        lab.add_client_as("client", 8, "shared", "replica:2")?,
        lab.add_client_as("client", 9, "shared", "replica:2")?,
    );
    lab.set_shared(false);
    let mut load = Load::new(&mount, run.seed)?;
    load.run(&mount, |running| {
        for name in REPLICAS {
            goes_on(running)?;
            lab.stop(&target(name)?)?;
            goes_on(running).with_context(|| format!("without {name}"))?;
            fs::write(mount.join("note"), name)?;
            ensure!(
                fs::read_to_string(other.join("note"))? == name,
                "the other mount is stale without {name}"
            );
            lab.resume(&target(name)?)?;
            settle(lab)?;
        }
        running.begin();
        Ok(())
    })?;
    load.check()?;
    [8, 9].into_iter().try_for_each(|number| lab.remove_client(number))
}

/// Restarts the client of every partition, so that it has nothing cached, and checks these sets.
fn check_all(lab: &mut Lab, sets: &[&str]) -> anyhow::Result<()> {
    for partition in 0..COUNT {
        lab.restart(&target(&format!("client-{}", client(partition)))?)?;
        sets.iter().try_for_each(|set| check_set(&lab.mount(client(partition)), set))?;
    }
    Ok(())
}

/// Waits until `fsck` finds nothing. It also reports copies that are still being rebuilt.
fn is_clean(lab: &Lab) -> anyhow::Result<()> {
    until(DEADLINE, "a clean fsck", || Ok(lab.ask_leader(&["fsck"]).is_ok()))
        .or_else(|_| lab.ask_leader(&["fsck"]).map(drop))
}
