//! A cluster grows from one node to three. Volumes whose redundancy nobody chose follow it, and survive the loss of the first node.

use anyhow::ensure;
use tooling::tree;

use super::cluster::{Cluster, METADATA, MIB, Marked};
use crate::harness::cluster::Shape;
use crate::system::shared::nodes::target;
use crate::system::snapshots::has;
use crate::system::{Run, Tally};

/// Made by `volume create` in each partition, by a mount, and as clones of one of those and of a strict volume.
const GROWING: [&str; 5] = ["first", "second", "mounted", "clone", "unpinned"];

const CHOSEN: [&str; 4] = ["named", "kept", "of-named", "local"];

fn file(volume: &'static str) -> Marked {
    Marked { volume, path: "file", len: MIB }
}

/// The case, on a cluster of its own.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start_on(1, &run.scratch("copies")?, &tree::holdfast(), &[], Shape::for_tests())?;
    let name = "redundancy that nobody chose grows with the cluster";
    if tally.test("placement", name, || grows(&mut cluster)) { cluster.lab.down() } else { Ok(()) }
}

fn grows(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.create("first", "--partition 0")?;
    cluster.ask("metadata partitions --count=2")?;
    cluster.eventually(|| cluster.create("second", "--partition 1"))?;
    cluster.create("named", "--redundancy replica:1")?;
    cluster.create("kept", "--partition 1")?;
    cluster.ask("policy set kept --redundancy replica:1")?;
    cluster.create("local", "--locality strict --node node-1")?;
    cluster.lab.create_by_mount(4, "mounted")?;
    let written = ["first", "second", "mounted", "local"];
    cluster.mount(1, &written)?;
    written.into_iter().try_for_each(|volume| cluster.write(1, file(volume)))?;
    for clone in ["second clone", "named of-named", "local unpinned --locality none"] {
        cluster.ask(&format!("volume clone {clone}"))?;
    }
    cluster.unmount(1)?;
    have(cluster, &GROWING, "replica:1")?;

    cluster.lab.kill(&target(METADATA)?)?;
    (2..=3).try_for_each(|number| cluster.add_agent(number))?;
    cluster.lab.create_by_mount(4, "late")?;
    have(cluster, &["late"], "replica:3")?;
    cluster.eventually(|| have(cluster, &GROWING, "replica:3"))?;
    cluster.await_jobs()?;
    have(cluster, &CHOSEN, "replica:1")?;

    cluster.lab.shut_down(&target("agent-1")?)?;
    cluster.mount(2, &GROWING)?;
    let sources = ["first", "second", "mounted", "second", "local"];
    GROWING.into_iter().zip(sources).try_for_each(|(volume, source)| {
        has(&cluster.lab.mount(2).join(volume).join("file"), &file(source).bytes())
    })?;
    cluster.unmount(2)
}

fn have(cluster: &Cluster, volumes: &[&str], redundancy: &str) -> anyhow::Result<()> {
    volumes.iter().try_for_each(|volume| {
        let has = cluster.policy(volume)?.redundancy;
        ensure!(has == redundancy, "{volume} has {has}, not {redundancy}");
        Ok(())
    })
}
