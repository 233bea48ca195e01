//! An upgrade from a release without placement options: its data stays where it is.

use std::time::{Duration, Instant};

use anyhow::ensure;
use tooling::tree;

use super::cluster::{Cluster, METADATA, MIB, Marked};
use crate::harness::cluster::Shape;
use crate::system::nodes::upgrade::old_binary;
use crate::system::shared::nodes::target;
use crate::system::volumes::refused;
use crate::system::{Run, Tally};

/// Within this time, a new leader has swept the disks and has twice considered a rebalance.
const WATCHED_FOR: Duration = Duration::from_secs(35);

/// Their sizes leave the disks too even for a rebalance.
const FILES: [Marked; 2] = [
    Marked { volume: "one", path: "file", len: 24 * MIB },
    Marked { volume: "two", path: "file", len: 24 * MIB },
];

/// Runs the test, if there is a binary of the earlier release.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let Some(old) = old_binary(run, "placement")? else { return Ok(()) };
    tally.test("placement", "an upgrade moves no data, and only new volumes are narrow", || {
        let mut cluster = Cluster::start(&run.scratch("upgrade")?, &old, &[], Shape::for_tests())?;
        upgrade(&mut cluster).and_then(|()| cluster.lab.down())
    });
    Ok(())
}

fn upgrade(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.create("one", "--redundancy replica:1")?;
    cluster.create("two", "--redundancy replica:2")?;
    cluster.mount(1, &["one", "two"])?;
    FILES.into_iter().try_for_each(|file| cluster.write(1, file))?;
    let fragments = |cluster: &mut Cluster| {
        (1..=3).map(|number| cluster.fragments(number)).collect::<anyhow::Result<Vec<_>>>()
    };
    let before = fragments(cluster)?;
    ensure!(cluster.touched("one", "")?.len() > 1, "the old release has not spread the volume of one copy");

    cluster.lab.set_program(&tree::holdfast())?;
    cluster.lab.restart(&target(METADATA)?)?;
    for (number, class) in (1..).zip(["ssd", "ssd", "hdd"]) {
        let agent = format!("agent-{number}");
        cluster.lab.add_argument(&agent, format!("--disk-class={class}"))?;
        cluster.lab.restart(&target(&agent)?)?;
    }
    cluster.await_disks()?;

    // The client is still old, and could not mount a volume with any of the new options.
    cluster.create("early", "--redundancy replica:2")?;
    ensure!(cluster.option("early", "spread")? != "narrow", "a volume is narrow beside an old client");
    refused(cluster.ask("policy set two --device-class ssd"), "older release")?;
    cluster.unmount(1)?;
    cluster.mount(1, &["one", "two"])?;
    cluster.eventually(|| cluster.ask("policy set early --device-class ssd"))?;
    cluster.create("late", "--redundancy replica:2")?;
    ensure!(cluster.option("late", "spread")? == "narrow", "a new volume is not narrow");

    let began = Instant::now();
    cluster.eventually(|| {
        ensure!(began.elapsed() > WATCHED_FOR, "the leader may still start a job");
        cluster.await_jobs()
    })?;
    ensure!(fragments(cluster)? == before, "fragments have moved; the jobs were {:?}", cluster.jobs()?);
    ensure!(cluster.option("one", "spread")? != "narrow", "an old volume has become narrow");

    cluster.ask("policy set one --spread narrow --wait")?;
    cluster.eventually(|| cluster.reports("one", |at| at.node_count == 1))?;
    cluster.unmount(1)?;
    cluster.read_anew(2, &FILES)
}
