//! Erasure coding in a cluster: conversions, degraded reads and writes, and rebuilds.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use tooling::tree;

use super::{BACKGROUND_MAX, MIB, has, used, write_synced};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::wait::until;
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::{ask, mount};
use crate::system::{Run, Tally};

/// Of each large file.
const SIZE: usize = 12 * MIB;

type Test = (&'static str, fn(&mut Lab) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("a volume in use with a snapshot goes from replica:3 to ec:2+1", to_code),
    ("a lost disk is rebuilt from the other shards", rebuild),
    ("writes without a whole group are encoded later", degraded),
    ("the volume goes back to replica:3", back),
];

/// Runs the tests on one cluster.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let shape = Shape {
        metadata: 1,
        agents: 4,
        clients: 0,
        plain_disks: true,
        capacity: 512 << 20,
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&run.scratch("policies")?.join("lab"), &tree::holdfast(), &shape)?;
    if TESTS.iter().all(|(name, test)| tally.test("policies", name, || test(&mut lab))) {
        lab.down()
    } else {
        Ok(())
    }
}

fn status(lab: &Lab) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&ask(lab, "status --json")?)?)
}

/// Waits until so many large files take `percent` of their size, within 5 %.
fn takes(lab: &Lab, files: usize, percent: usize) -> anyhow::Result<()> {
    let (expected, mut found) = (files * SIZE * percent / 100, 0);
    // Fragments that an outage leaves behind may stay for a minute after it.
    let waited = until(2 * BACKGROUND_MAX, "the space of the policy", || {
        found = used(&status(lab)?)?;
        Ok(found.abs_diff(expected) <= expected / 20)
    });
    waited.with_context(|| format!("{found} bytes are used instead of {expected}"))
}

fn write(mount: &Path, seed: u64) -> anyhow::Result<()> {
    write_synced(&mount.join(format!("small-{seed}")), &content(seed, 10_000))?;
    write_synced(&mount.join(format!("large-{seed}")), &content(seed, SIZE))
}

/// Reads the files through a new mount, which has cached nothing.
fn check(lab: &mut Lab, seeds: &[u64]) -> anyhow::Result<()> {
    lab.remove_client(1)?;
    let mount = mount(lab, 1, "data", false)?;
    seeds.iter().try_for_each(|seed| {
        has(&mount.join(format!("small-{seed}")), &content(*seed, 10_000))?;
        has(&mount.join(format!("large-{seed}")), &content(*seed, SIZE))
    })
}

fn to_code(lab: &mut Lab) -> anyhow::Result<()> {
    ask(lab, "volume create data --redundancy replica:3")?;
    let mount = mount(lab, 1, "data", false)?;
    (1..=2).try_for_each(|seed| write(&mount, seed))?;
    ask(lab, "snapshot create first data")?;
    fs::remove_file(mount.join("large-1"))?;
    takes(lab, 2, 300)?;
    ask(lab, "policy set data --redundancy ec:2+1")?;
    write(&mount, 3)?;
    ask(lab, "policy set data --redundancy ec:2+1 --wait")?;
    takes(lab, 3, 150)?;
    check(lab, &[2, 3])
}

fn rebuild(lab: &mut Lab) -> anyhow::Result<()> {
    let report = status(lab)?;
    let mut disks = report["disks"].as_array().into_iter().flatten();
    let disk = disks
        .find(|disk| disk["node"] == "node-1")
        .and_then(|disk| disk["uuid"].as_str())
        .context("node 1 has no disk")?;
    lab.stop(&target("agent-1")?)?;
    check(lab, &[2, 3])?;
    ask(lab, &format!("disk fail {disk}"))?;
    until(BACKGROUND_MAX, "the shards rebuilt", || {
        let data = &status(lab)?["data"];
        Ok(data["at_risk"] == false && data["filled_bytes"].as_u64() > Some(0))
    })?;
    ask(lab, "fsck").map(drop)
}

fn degraded(lab: &mut Lab) -> anyhow::Result<()> {
    lab.stop(&target("agent-2")?)?;
    // Puts that fail would leave shards behind, which take space until the next sweep.
    until(BACKGROUND_MAX, "the absence noticed", || Ok(status(lab)?["data"]["at_risk"] == true))?;
    // These reads need the shards that were rebuilt.
    check(lab, &[2, 3])?;
    write(&lab.mount(1), 4)?;
    lab.resume(&target("agent-2")?)?;
    takes(lab, 4, 150)?;
    check(lab, &[2, 3, 4])
}

fn back(lab: &mut Lab) -> anyhow::Result<()> {
    ask(lab, "policy set data --redundancy replica:3 --wait")?;
    takes(lab, 4, 300)?;
    let history = ask(lab, "policy history data")?;
    ensure!(history.contains("replica:3 to ec:2+1") && history.contains("ec:2+1 to replica:3"), "{history}");
    ask(lab, "volume clone data@first old --read-only")?;
    has(&mount(lab, 2, "old", false)?.join("large-1"), &content(1, SIZE))?;
    ask(lab, "fsck").map(drop)
}
