//! Device classes in a cluster whose nodes each have an SSD and a hard disk.

use std::io::ErrorKind;
use std::process::Command;

use anyhow::ensure;
use status::admin::JobKind;
use tooling::{shell, tree};

use super::cluster::{Cluster, METADATA, MIB, Marked};
use crate::harness::cluster::Shape;
use crate::system::shared::nodes::target;
use crate::system::{Run, Tally};

const CAPACITY: usize = 256 * MIB;

const FIRST: Marked = Marked { volume: "fast", path: "first", len: 64 * MIB };
const SECOND: Marked = Marked { volume: "fast", path: "second", len: 16 * MIB };
const CONTROL: Marked = Marked { volume: "control", path: "file", len: 24 * MIB };

type Test = (&'static str, fn(&mut Cluster) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("a volume on SSDs touches no hard disk through a drain and a rebalance", stays_on_ssds),
    ("impossible requests are refused with the reason and change nothing", refusals),
    ("a volume and a directory move to another class", conversion),
    ("a full class refuses writes, unless there is a cold class", full_class),
];

/// Runs the tests on one cluster. The gate runs only the first, unless others are named.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let tuning = "journal_bytes=8388608,segment_bytes=1048576".into();
    let shape = Shape { capacity: CAPACITY as u64, tuning, ..Shape::for_tests() };
    let mut cluster = Cluster::start(&run.scratch("classes")?, &tree::holdfast(), &["ssd", "hdd"], shape)?;
    cluster.create("fast", "--redundancy replica:2 --device-class ssd")?;
    let is_short = !run.full && TESTS.iter().all(|(name, _)| tally.selects(name));
    let tests = if is_short { &TESTS[..1] } else { TESTS };
    if tests.iter().all(|(name, test)| tally.test("placement", name, || test(&mut cluster))) {
        cluster.lab.down()
    } else {
        Ok(())
    }
}

fn stays_on_ssds(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.create("control", "--redundancy replica:2 --spread wide")?;
    cluster.mount(1, &["fast", "control"])?;
    [FIRST, CONTROL].into_iter().try_for_each(|file| cluster.write(1, file))?;
    ensure!(cluster.has_touched("fast", 1, "ssd")?, "the disk that is to be drained has none of the data");
    // The hard disks are far emptier, so they would attract any move that ignored the class.
    let disk = cluster.disk(1, "ssd")?;
    cluster.ask(&format!("disk drain {disk}"))?;
    cluster.write(1, SECOND)?;
    cluster.ask(&format!("disk drain {disk} --wait"))?;
    cluster.unmount(1)?;
    cluster.add_agent(4)?;
    cluster.ask(&format!("disk undrain {disk}"))?;
    cluster.ask("disk rebalance --wait")?;
    cluster.await_jobs()?;

    let has_moved =
        |kind| cluster.jobs().map(|jobs| jobs.iter().any(|job| job.kind == kind && job.done_bytes > 0));
    ensure!(has_moved(JobKind::Drain)?, "the drain has moved nothing");
    ensure!(cluster.has_touched("fast", 4, "ssd")?, "the rebalance has moved nothing to the new SSD");
    ensure!(!cluster.touched("control", "hdd")?.is_empty(), "the search finds no volume on the hard disks");
    let touched = cluster.touched("fast", "hdd")?;
    ensure!(touched.is_empty(), "data was written to the hard disks of the nodes {touched:?}");
    let size = 2 * (FIRST.len + SECOND.len) as u64;
    cluster.eventually(|| {
        cluster
            .reports("fast", |at| at.classes.keys().eq(["ssd"]) && at.stored_bytes.abs_diff(size) < size / 50)
    })?;
    cluster.read_anew(2, &[FIRST, SECOND, CONTROL])
}

fn refusals(cluster: &mut Cluster) -> anyhow::Result<()> {
    let state = |cluster: &Cluster| {
        let volumes: Vec<status::volume::VolumeReport> = cluster.json("volume list")?;
        let names: Vec<String> = volumes.into_iter().map(|volume| volume.name).collect();
        let paths = cluster.json::<serde_json::Value>("policy get fast")?["paths"].clone();
        anyhow::Ok((names, cluster.policy("fast")?.options, paths, cluster.ask("policy history fast")?))
    };
    cluster.mount(1, &["fast"])?;
    std::fs::create_dir(cluster.lab.mount(1).join("fast/archive"))?;
    cluster.unmount(1)?;
    let (before, disk) = (state(cluster)?, cluster.disk(1, "hdd")?);
    for (line, reason) in [
        ("volume create new --redundancy replica:2 --device-class nvme", "nvme"),
        ("volume create new --redundancy replica:2 --cold-device-class nvme", "nvme"),
        ("volume create new --redundancy replica:2 --device-class tape", "nvme, ssd or hdd"),
        ("volume create new --redundancy replica:2 --locality strict --node node-1", "replica:1"),
        ("volume create new --redundancy replica:1 --locality strict", "needs a node"),
        ("volume create new --redundancy replica:1 --locality strict --node node-9", "node-9"),
        ("volume create new --redundancy ec:2+1 --locality preferred", "erasure code"),
        ("volume clone fast new --device-class nvme", "nvme"),
        ("policy set fast --compression lz4 --device-class nvme", "nvme"),
        ("policy set fast --redundancy replica:3 --cold-device-class nvme", "nvme"),
        ("policy set fast --path /archive --compression lz4 --device-class nvme", "nvme"),
        ("policy set fast --redundancy replica:1 --locality strict --node node-1", "created"),
        ("policy set fast --redundancy ec:2+1 --locality preferred", "erasure code"),
        (&format!("disk class {disk} tape"), "nvme"),
    ] {
        let mut command = Command::new(tree::holdfast());
        let output =
            shell::output(command.args(line.split(' ')).arg("--data").arg(cluster.lab.data(METADATA)?))?;
        let printed = shell::printed(&output);
        println!("placement: `{line}`: {}", printed.trim());
        ensure!(
            !output.status.success() && printed.contains(reason),
            "`{line}` is not refused for {reason:?}"
        );
        let after = state(cluster)?;
        ensure!(after == before, "`{line}` has changed {before:?} to {after:?}");
    }
    cluster.disk(1, "hdd").map(drop)
}

fn conversion(cluster: &mut Cluster) -> anyhow::Result<()> {
    let archived = Marked { volume: "fast", path: "archive/file", len: 8 * MIB };
    let has = |cluster: &Cluster, class: &str, files: &[Marked]| {
        let size = files.iter().map(|file| 2 * file.len as u64).sum::<u64>();
        let is_right = |bytes: &u64| bytes.abs_diff(size) < MIB as u64;
        cluster.eventually(|| cluster.reports("fast", |at| at.classes.get(class).is_some_and(is_right)))
    };
    cluster.mount(1, &["fast"])?;
    cluster.write(1, archived)?;
    cluster.ask("policy set fast --path /archive --device-class hdd --wait")?;
    has(cluster, "hdd", &[archived])?;
    cluster.ask("policy set fast --device-class hdd")?;
    cluster.lab.kill(&target(METADATA)?)?;
    has(cluster, "hdd", &[FIRST, SECOND, archived])?;
    cluster.unmount(1)?;
    cluster.await_jobs()?;
    let mut stored = 0;
    for number in cluster.agents.clone() {
        stored += cluster.stored("fast", number, "hdd")?;
    }
    ensure!(stored >= 2 * (FIRST.len + SECOND.len + archived.len), "the hard disks hold only {stored} bytes");
    cluster.read_anew(2, &[FIRST, SECOND, archived])
}

fn full_class(cluster: &mut Cluster) -> anyhow::Result<()> {
    let large = Marked { volume: "small", path: "large", len: CAPACITY };
    let disk = cluster.disk(4, "ssd")?;
    cluster.ask(&format!("disk class {disk} nvme"))?;
    cluster.lab.kill(&target(METADATA)?)?;
    cluster.await_disks()?;
    cluster.eventually(|| cluster.create("small", "--redundancy replica:1 --device-class nvme"))?;
    cluster.mount(1, &["small"])?;
    let space = rustix::fs::statvfs(cluster.lab.mount(1).join("small"))?;
    let free = space.f_bavail * space.f_frsize;
    ensure!(free <= CAPACITY as u64, "df shows {free} free bytes, which is more than the class has");
    let written = cluster.write(1, large);
    ensure!(
        written.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull),
        "the write gave {written:?}"
    );
    let elsewhere = [cluster.touched("small", "ssd")?, cluster.touched("small", "hdd")?];
    ensure!(elsewhere == [vec![4], vec![]], "these nodes' SSDs and hard disks were written: {elsewhere:?}");

    cluster.ask("policy set small --cold-device-class hdd")?;
    let more = Marked { volume: "small", path: "more", len: 16 * MIB };
    cluster.eventually(|| Ok(cluster.write(1, more)?))?;
    ensure!(!cluster.touched("small", "hdd")?.is_empty(), "nothing has overflowed to the cold class");
    cluster.unmount(1)?;
    cluster.read_anew(2, &[more])
}
