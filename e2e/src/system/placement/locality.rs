//! Volumes that follow their mount, and volumes of one copy when a node is lost.

use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::Value;
use status::admin::JobKind;
use tooling::tree;

use super::cluster::{Cluster, LOOK, MIB, Marked};
use crate::harness::cluster::Shape;
use crate::harness::wait;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

/// A volume has followed its mount within this time, of which the leader waits five minutes in a long run.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(7 * 60);

/// The volumes of three instances of a database that replicates itself. Each is strict, on the node with its number.
const STRICT: [&str; 3] = ["db-1", "db-2", "db-3"];

/// Volumes with one copy and no other option.
const NARROW: [&str; 4] = ["plain-a", "plain-b", "plain-c", "plain-d"];

/// Runs each test on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let start = |name: &str| {
        let tuning = run.count("follow_ms=5000", "").into();
        let shape = Shape { capacity: 768 << 20, tuning, ..Shape::for_tests() };
        Cluster::start(&run.scratch(name)?, &tree::holdfast(), &["ssd"], shape)
    };
    tally.test("placement", "256 MiB follow their mount, and stay after a rebalance", || {
        let mut cluster = start("preferred")?;
        follows(&mut cluster).and_then(|()| cluster.lab.down())
    });
    tally.test("placement", "a lost node takes only its own volumes of one copy", || {
        let mut cluster = start("strict")?;
        loses_a_node(&mut cluster).and_then(|()| cluster.lab.down())
    });
    Ok(())
}

fn follows(cluster: &mut Cluster) -> anyhow::Result<()> {
    let file = Marked { volume: "near", path: "file", len: 256 * MIB };
    cluster.create("near", "--redundancy replica:2 --locality preferred")?;
    cluster.mount(1, &["near"])?;
    cluster.write(1, file)?;
    cluster.unmount(1)?;
    let has_all = |cluster: &mut Cluster, number: u8| {
        let stored = cluster.stored("near", number, "ssd")?;
        ensure!(stored >= file.len, "node {number} has only {stored} of {} bytes", file.len);
        Ok(())
    };
    has_all(cluster, 1)?;
    ensure!(cluster.stored("near", 2, "ssd")? < file.len, "the next node has all data already");

    let moved = Instant::now();
    cluster.mount(2, &["near"])?;
    wait::every(10 * LOOK).until_ok(FOLLOWS_WITHIN, || {
        cluster.reports("near", |at| {
            at.nodes.iter().any(|it| it.node == "node-2" && it.bytes >= file.len as u64)
        })
    })?;
    println!("placement: the data has followed its mount in {:.0?}", moved.elapsed());
    cluster.await_jobs()?;
    cluster.add_agent(4)?;
    cluster.ask("disk rebalance --wait")?;
    cluster.await_jobs()?;
    let has_moved = cluster.jobs()?.iter().any(|job| job.kind == JobKind::Rebalance && job.done_bytes > 0);
    ensure!(has_moved && cluster.has_touched("near", 4, "ssd")?, "the rebalance has moved nothing");
    cluster.unmount(2)?;

    // Only a node that has all data can serve it alone.
    [1, 3, 4].into_iter().try_for_each(|number| cluster.lab.stop(&target(&format!("agent-{number}"))?))?;
    cluster.agents = vec![2];
    has_all(cluster, 2)?;
    cluster.read_anew(2, &[file])
}

/// The cluster stays ready while the node of a strict volume is off, and the volume recovers with it.
fn outlives_a_reboot(cluster: &mut Cluster) -> anyhow::Result<()> {
    let is = |cluster: &Cluster, condition: &str| {
        cluster.eventually(|| {
            let (status, policy): (Value, Value) =
                (cluster.json("status")?, cluster.json("policy get db-3")?);
            let is_named =
                status["why"].as_str().is_some_and(|why| why.contains("strict locality on node-3"));
            ensure!(status["state"] == "ready" && is_named == (condition != "healthy"), "{}", status["why"]);
            ensure!(policy["stored"]["condition"] == condition, "db-3 is not {condition}: {policy}");
            Ok(())
        })
    };
    cluster.lab.stop(&target("agent-3")?)?;
    is(cluster, "unavailable")?;
    cluster.lab.resume(&target("agent-3")?)?;
    is(cluster, "healthy")
}

fn loses_a_node(cluster: &mut Cluster) -> anyhow::Result<()> {
    let file = |volume| Marked { volume, path: "file", len: 8 * MIB };
    let mut homes = Vec::new();
    for (volume, number) in STRICT.into_iter().zip(1..) {
        cluster.create(volume, &format!("--redundancy replica:1 --locality strict --node node-{number}"))?;
        cluster.mount(number, &[volume])?;
        cluster.write(number, file(volume))?;
        cluster.unmount(number)?;
        homes.push((volume, number));
    }
    // A drain neither waits for a strict volume nor moves it.
    cluster.ask("node drain node-1 --wait")?;
    cluster.ask("node undrain node-1")?;
    outlives_a_reboot(cluster)?;
    NARROW.iter().try_for_each(|volume| cluster.create(volume, "--redundancy replica:1"))?;
    cluster.mount(1, &NARROW)?;
    NARROW.into_iter().try_for_each(|volume| cluster.write(1, file(volume)))?;
    cluster.unmount(1)?;
    for volume in NARROW {
        homes.extend(cluster.touched(volume, "ssd")?.first().map(|number| (volume, *number)));
    }
    cluster.add_agent(4)?;
    cluster.ask("disk rebalance --wait")?;
    for (volume, number) in &homes {
        let touched = cluster.touched(volume, "ssd")?;
        ensure!(touched == [*number], "{volume} of node {number} was written to the nodes {touched:?}");
    }
    ensure!(homes.len() == STRICT.len() + NARROW.len(), "some volume is on no disk: {homes:?}");

    let disk = cluster.disk(3, "ssd")?;
    cluster.lab.stop(&target("agent-3")?)?;
    cluster.lab.wipe(&target("agent-3")?)?;
    cluster.agents.retain(|number| *number != 3);
    let says = |cluster: &Cluster, condition: &str| {
        cluster.eventually(|| {
            homes.iter().try_for_each(|(volume, number)| {
                let stored = &cluster.json::<Value>(&format!("policy get {volume}"))?["stored"];
                let expected = if *number == 3 { condition } else { "healthy" };
                ensure!(stored["condition"] == expected, "{volume} is not {expected}: {stored}");
                Ok(())
            })
        })
    };
    says(cluster, "unavailable")?;
    let (lost, whole): (Vec<_>, Vec<_>) = homes.iter().copied().partition(|(_, number)| *number == 3);
    cluster.read_anew(2, &whole.iter().map(|(volume, _)| file(volume)).collect::<Vec<_>>())?;
    cluster.mount(1, &[STRICT[0]])?;
    cluster.write(1, Marked { path: "later", ..file(STRICT[0]) })?;
    cluster.unmount(1)?;

    cluster.eventually(|| cluster.ask("node remove node-3"))?;
    says(cluster, "lost")?;
    cluster.eventually(|| cluster.ask(&format!("disk fail {disk} --accept-data-loss")))?;
    says(cluster, "lost")?;
    cluster.ask("node drain node-2 --wait")?;
    cluster.ask("node undrain node-2")?;
    for (volume, _) in lost {
        cluster.ask(&format!("volume delete {volume} --yes"))?;
        cluster.ask(&format!("volume purge {volume} --yes"))?;
    }
    cluster.eventually(|| {
        let data = &cluster.json::<Value>("status")?["data"];
        ensure!(data["at_risk"] == false && data["slots_absent"] == 0, "the lost groups remain: {data}");
        cluster.ask("fsck").map(drop)
    })
}
