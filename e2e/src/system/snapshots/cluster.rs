//! Snapshots in a cluster: of exclusive and shared mounts, across a change of leader, and read on nodes that never had the source.

use std::fs::{self, File};

use anyhow::ensure;
use random::content;
use tooling::tree;

use super::{BACKGROUND_MAX, MIB, has};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::probe::{Access, Call, Probe};
use crate::harness::wait::until;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

type Test = (&'static str, fn(&mut Lab) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("a group snapshot has the buffered writes of all nodes, and other nodes read it", group),
    ("a clone of a frozen mount has its synced writes, and outlives its source and a disk", frozen),
];

/// Runs the tests on one cluster.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let redundancy = "replica:2".to_owned();
    let shape = Shape {
        metadata: 3,
        clients: 0,
        plain_disks: true,
        capacity: 1 << 30,
        redundancy,
        ..Shape::for_tests()
    };
    let mut lab = Lab::start(&run.scratch("snapshots")?.join("lab"), &tree::holdfast(), &shape)?;
    if TESTS.iter().all(|(name, test)| tally.test("snapshots", name, || test(&mut lab))) {
        lab.down()
    } else {
        Ok(())
    }
}

/// Runs a command on the leader. It is repeated during an election, and until the cluster has reached its feature level.
pub fn ask(lab: &Lab, line: &str) -> anyhow::Result<String> {
    let mut last = lab.ask_leader(&line.split(' ').collect::<Vec<_>>());
    let waited = until(BACKGROUND_MAX, line, || {
        if last.is_err() {
            last = lab.ask_leader(&line.split(' ').collect::<Vec<_>>());
        }
        Ok(last.is_ok())
    });
    last.and_then(|printed| waited.map(|()| printed))
}

pub fn mount(lab: &mut Lab, client: u8, volume: &str, is_shared: bool) -> anyhow::Result<std::path::PathBuf> {
    lab.set_shared(is_shared);
    lab.add_client_as("client", client, volume, "replica:2")
}

fn group(lab: &mut Lab) -> anyhow::Result<()> {
    ask(lab, "volume create shared --redundancy replica:2 --consistency cached")?;
    ask(lab, "volume create alone --redundancy replica:2")?;
    let mounts =
        [mount(lab, 1, "alone", false)?, mount(lab, 2, "shared", true)?, mount(lab, 3, "shared", true)?];
    lab.kill(&target("leader")?)?;
    // Another process has the files, because starting a command would close copies of their descriptors.
    let (mut probe, mut open) = (Probe::start()?, Vec::new());
    for (mount, seed) in mounts.iter().zip(1..) {
        let path = mount.join(format!("file-{seed}"));
        File::create(&path)?;
        let file = probe.open(&path, Access::ReadWrite)?;
        probe.call(Call::Write(file, 0, &content(seed, MIB + 100)))?;
        open.push(file);
    }
    let taken = ask(lab, "snapshot create both alone shared")?;
    ensure!(!taken.contains("only synced"), "a mount did not flush:\n{taken}");
    open.into_iter().try_for_each(|file| probe.call(Call::Truncate(file, 0)).map(drop))?;
    drop(probe);
    ask(lab, "volume clone alone@both copy")?;
    ask(lab, "volume clone shared@both view --read-only")?;
    (1..=3).try_for_each(|client| lab.remove_client(client))?;
    has(&mount(lab, 4, "copy", false)?.join("file-1"), &content(1, MIB + 100))?;
    for (client, seed) in [(5, 2), (6, 3)] {
        let view = mount(lab, client, "view", true)?;
        has(&view.join(format!("file-{seed}")), &content(seed, MIB + 100))?;
        ensure!(fs::write(view.join("new"), "").is_err(), "a read-only clone was changed");
    }
    (5..=6).try_for_each(|client| lab.remove_client(client))
}

fn frozen(lab: &mut Lab) -> anyhow::Result<()> {
    let (mut probe, mut expected) = (Probe::start()?, content(1, MIB + 100));
    let file = probe.open(&lab.mount(4).join("file-1"), Access::ReadWrite)?;
    probe.call(Call::Write(file, 5, b"synced"))?;
    probe.call(Call::Fsync(file))?;
    expected[5..11].copy_from_slice(b"synced");
    let client = target("client-4")?;
    lab.freeze(&client)?;
    let taken = ask(lab, "snapshot create frozen copy");
    lab.thaw(&client)?;
    ensure!(taken?.contains("only synced"), "the snapshot does not say that its mount was unresponsive");
    drop(probe);
    lab.remove_client(4)?;
    ask(lab, "volume clone copy@frozen last --read-only")?;
    for volume in ["alone", "copy"] {
        ask(lab, &format!("volume delete {volume} --yes"))?;
        ask(lab, &format!("volume purge {volume} --yes"))?;
    }
    ask(lab, "snapshot delete alone~2@both")?;
    lab.stop(&target("agent-1")?)?;
    has(&mount(lab, 7, "last", true)?.join("file-1"), &expected)?;
    lab.resume(&target("agent-1")?)?;
    ask(lab, "fsck").map(drop)
}
