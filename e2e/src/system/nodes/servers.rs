//! Sets of metadata servers: partitions move to further servers, which then do the work for their volumes.

pub mod disks;
pub mod moves;
pub mod paused;
pub mod work;

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use status::partitions::{PartitionState, PartitionsReport};
use tooling::tree;

use super::{Pauses, Run, Tally, target};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::ledger::Ledger;
use crate::harness::wait;

const DEADLINE: Duration = Duration::from_secs(90);

/// The pause between two looks at a condition, each of which starts a process.
const LOOK: Duration = Duration::from_millis(200);

/// No write with its sync waits longer, in milliseconds.
const PAUSE_MAX_MS: u64 = 10_000;

/// The short form, for the gate.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("nodes", "three metadata servers become six and three again under a writer", || {
        let mut lab = start(&run.scratch("servers")?, shape(), 2)?;
        let mount = lab.add_client_as("client", 1, &volume(1), "replica:2")?;
        let mut ledger = Ledger::new(run.seed);
        ledger.start(mount.clone());
        without_pauses(std::slice::from_ref(&mount), || {
            [1, 0]
                .into_iter()
                .try_for_each(|set| move_to(&mut lab, set).and_then(|()| ledger.advances(DEADLINE)))
        })?;
        ledger.stop()?;
        lab.restart(&target("client-1")?)?;
        ledger.check(&mount)?;
        lab.down()
    });
    Ok(())
}

/// Set 0 and three agents. The logs are small, because every replica of every partition allocates one.
fn shape() -> Shape {
    let tuning = "raft_log_bytes=16777216".to_owned();
    Shape { metadata: 3, clients: 0, plain_disks: true, capacity: 1 << 30, tuning, ..Shape::for_tests() }
}

/// Starts a cluster with so many partitions on set 0, and a volume in each.
fn start(dir: &Path, shape: Shape, partitions: u8) -> anyhow::Result<Lab> {
    let lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    lab.add_partitions(partitions)?;
    (0..partitions).try_for_each(|partition| create(&lab, &volume(partition), partition, "replica:2"))?;
    Ok(lab)
}

fn create(lab: &Lab, name: &str, partition: u8, redundancy: &str) -> anyhow::Result<()> {
    let partition = format!("--partition={partition}");
    lab.ask_leader(&["volume", "create", name, "--size=1GiB", "--redundancy", redundancy, &partition])
        .map(drop)
}

/// The name of the first volume in a partition.
fn volume(partition: u8) -> String {
    format!("in-{partition}")
}

fn eventually<T>(look: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    wait::every(LOOK).until_ok(DEADLINE, look)
}

fn report(lab: &Lab) -> anyhow::Result<PartitionsReport> {
    serde_json::from_value(lab.partitions()?).context("read the partitions")
}

/// Moves partition 1 of two to set 0 or 1, by shrinking the cluster to three servers or growing it to six.
fn move_to(lab: &mut Lab, set: u8) -> anyhow::Result<()> {
    lab.set_servers(3 + 3 * set)?;
    await_home(lab, 1, set)
}

/// Waits until a partition serves with exactly the servers of `set`, which is 0 or 1, and the others have deleted their replicas.
fn await_home(lab: &Lab, partition: u8, set: u8) -> anyhow::Result<()> {
    let address = |name: &String| lab.address(name).map(|address| address.to_string());
    let wanted = lab.servers_of(set).iter().map(address).collect::<anyhow::Result<Vec<_>>>()?;
    eventually(|| {
        let one = report(lab)?.partitions.swap_remove(partition.into());
        let mut members: Vec<&String> = one.replicas.iter().map(|replica| &replica.address).collect();
        members.sort();
        let is_well = one.state == PartitionState::Serving && one.problem.is_none();
        ensure!(
            is_well && (one.set, one.target) == (set, None) && members.into_iter().eq(&wanted),
            "the partition is not at rest on set {set}: {one:?}"
        );
        for (other, name) in [0, 1].into_iter().flat_map(|of| std::iter::repeat(of).zip(lab.servers_of(of))) {
            let stored = lab.stored_partitions(&name)?;
            ensure!(stored.contains(&partition) == (other == set), "{name} stores the partitions {stored:?}");
        }
        Ok(())
    })
}

/// Does `what` while a thread syncs on each mount, and checks how long those had to wait.
fn without_pauses<T>(mounts: &[PathBuf], what: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let pauses = &Pauses::default();
    let done = std::thread::scope(|scope| {
        let probes: Vec<_> =
            mounts.iter().map(|mount| scope.spawn(move || pauses.probe(&mount.join("probe")))).collect();
        let done = what();
        pauses.ended.store(true, Ordering::Release);
        for probe in probes {
            probe.join().map_err(|_| anyhow!("a probe panicked"))?.context("a probe failed")?;
        }
        done
    })?;
    let longest = pauses.longest.load(Ordering::Acquire);
    println!("nodes: the longest write and fsync took {longest} ms");
    ensure!(longest <= PAUSE_MAX_MS, "a write and its fsync took {longest} ms");
    Ok(done)
}
