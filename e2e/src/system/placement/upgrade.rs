//! An upgrade from a release without placement options: its data stays where it is, and its clients keep working.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tooling::tree;

use super::cluster::{Cluster, METADATA, MIB, Marked};
use crate::harness::cluster::{Lab, Shape};
use crate::system::nodes::upgrade::binary_of_0_2;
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
    let old = binary_of_0_2(run)?;
    let mut cluster = Cluster::start(&run.scratch("upgrade")?, &old, &[], Shape::for_tests())?;
    let titles = [
        "an upgrade moves no data, and only new volumes are narrow",
        "an old client that starts later uses narrow volumes, and is told why it cannot use others",
    ];
    if tally.test("placement", titles[0], || upgrade(&mut cluster))
        && tally.test("placement", titles[1], || late_old_client(&mut cluster, &old))
    {
        cluster.lab.down()?;
    }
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

    // The client is still old, and would not follow the new options.
    cluster.create("early", "--redundancy replica:2")?;
    ensure!(cluster.option("early", "spread")? != "narrow", "a volume is narrow beside an old client");
    refused(cluster.ask("policy set two --device-class ssd"), "node-1 run an older release")?;
    // It ignores a limit, and keeps its volume.
    cluster.ask("policy set two --max-iops 5000")?;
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

fn late_old_client(cluster: &mut Cluster, old: &Path) -> anyhow::Result<()> {
    cluster.ask("metadata partitions --count 2")?;
    cluster
        .eventually(|| cluster.create("near", "--redundancy replica:2 --locality preferred --partition 1"))?;
    cluster.ask("snapshot create one@before")?;
    cluster.ask("volume clone one@before copy")?;
    cluster.create("local", "--locality strict --node node-1 --partition 1")?;
    cluster.create("device", "--block")?;
    let volumes = ["one", "late", "near", "copy"];
    let files = |path| volumes.map(|volume| Marked { volume, path, len: MIB });
    let options = |cluster: &Cluster| volumes.map(|volume| cluster.option(volume, "spread").ok());
    ensure!(options(cluster).iter().all(|spread| spread.as_deref() == Some("narrow")), "a volume is wide");

    cluster.lab.set_program(old)?;
    for (flags, path) in [(Vec::new(), "exclusive"), (vec!["--shared".to_owned()], "shared")] {
        cluster.lab.start_client(3, &volumes.map(String::from), &flags)?;
        for file in files(path) {
            cluster.write(3, file)?;
            let root = cluster.lab.mount(3).join(file.volume);
            rustix::fs::statvfs(&root)?;
            fs::create_dir(root.join("directory"))?;
            fs::remove_dir(root.join("directory"))?;
        }
        // The next engine reads the volumes again.
        cluster.lab.command("client-3", &["client", "upgrade", "--binary", &old.to_string_lossy()])?;
        cluster.read(3, &files("exclusive"))?;
        cluster.read(3, &FILES[..1])?;
        cluster.unmount(3)?;
    }
    for (client, volume, option) in
        [(4, "early", "deviceClass"), (5, "local", "locality"), (6, "device", "block")]
    {
        is_refused_mount(
            &mut cluster.lab,
            client,
            volume,
            &format!("volume {volume} has the option {option}"),
        )?;
    }

    cluster.lab.set_program(&tree::holdfast())?;
    ensure!(options(cluster).iter().all(|spread| spread.as_deref() == Some("narrow")), "an option is lost");
    cluster.read_anew(2, &files("exclusive"))?;
    cluster.read_anew(2, &files("shared"))?;
    cluster.ask("fsck").map(drop)
}

/// Starts a new client, which must fail with this reason and the advice to upgrade it.
pub(super) fn is_refused_mount(lab: &mut Lab, client: u8, volume: &str, reason: &str) -> anyhow::Result<()> {
    refused(lab.start_client(client, &[volume.to_owned()], &[]).map(|()| String::new()), "ended")?;
    let log = fs::read_to_string(lab.home(&format!("client-{client}")).join("log"))?;
    let last = log.lines().last().unwrap_or_default();
    ensure!(last.contains(reason) && last.contains("upgrade that client"), "expected {reason:?}: {log}");
    println!("placement: {last}");
    lab.remove_client(client)
}
