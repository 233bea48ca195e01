//! The cost of a real metadata leader with 50 and with 500 simulated nodes: CPU time, traffic and sockets.
//!
//! The leader and the nodes share the loopback device of one simulated machine, and nothing else uses it.

mod replica;
mod simulated;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use identity::Authority;
use status::ReplicaState;
use tooling::tree;

use crate::harness::machines::{Machine, Machines, TEST_DIR};
use crate::harness::wait;
use crate::system::{Run, Tally};
use replica::{ADDRESSES, Cost, Replica, sockets, status};
use simulated::Nodes;

/// The most by which any cost may grow from 50 to 500 nodes.
const GROWTH_MAX: f64 = 12.0;

/// The most traffic of the idle leader of 500 nodes. Its CPU time follows the traffic, but depends on the machine.
const IDLE_BYTES_PER_SECOND_MAX: f64 = 1.1e6;

/// The deadline of each phase. The longest one is the sweep over all groups.
const PHASE_MAX: Duration = Duration::from_secs(300);

/// Sockets that a leader has without any node.
const OWN_SOCKETS_MAX: usize = 16;

struct Costs {
    idle: Cost,
    /// While the free space of every disk changes each second.
    changing: Cost,
}

pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    process::raise_open_files_limit();
    let (small, large) = (measure(run, 50)?, measure(run, 500)?);
    tally.test("nodes", "an idle leader's cost is linear in the nodes", || compare(small.idle, large.idle));
    tally.test("nodes", "it is linear while all disks change", || compare(small.changing, large.changing));
    tally.test("nodes", "an idle leader of 500 nodes exchanges about 2 kB/s with each at most", || {
        ensure!(large.idle.bytes_per_second <= IDLE_BYTES_PER_SECOND_MAX, "it uses {}", large.idle);
        Ok(())
    });
    Ok(())
}

fn compare(small: Cost, large: Cost) -> anyhow::Result<()> {
    let growth = [
        large.cores / small.cores,
        large.bytes_per_second / small.bytes_per_second,
        large.sockets as f64 / small.sockets as f64,
    ];
    println!("CPU time, traffic and sockets grow by {growth:.1?}");
    ensure!(growth.iter().all(|growth| *growth <= GROWTH_MAX), "from {small} to {large}");
    Ok(())
}

fn measure(run: &Run, count: usize) -> anyhow::Result<Costs> {
    let dir = run.scratch(&format!("scale-{count}"))?;
    let machines = Machines::start(&dir, 1, &tree::holdfast())?;
    let machine = &machines.all[0];
    machine.run(&format!(
        "holdfast cert create-ca {TEST_DIR}/ca
         for n in 0 1 2; do holdfast cert create /etc/metadata-$n --ca {TEST_DIR}/ca --role metadata --node meta-$n; done"
    ))?;
    machine.in_network(|| with_nodes(machine, &dir, count))
}

fn with_nodes(machine: &Machine, dir: &Path, count: usize) -> anyhow::Result<Costs> {
    let leader = Replica::start(machine, 0)?;
    let (authority, began) = (Authority::load(&dir.join("ca"))?, Instant::now());
    let mut nodes = Nodes::new(authority, dir.join("certs"), ADDRESSES[0].parse()?)?;
    (0..count).try_for_each(|number| nodes.add_agent(number))?;
    poll("all disks joined", || Ok(status(machine, 0)?.disks.len() == count))?;
    machine.run("holdfast volume create v --size 1GiB --redundancy replica:3 --data /var/lib/metadata-0")?;
    (0..count).try_for_each(|number| nodes.add_client(number))?;
    let mut groups = 0;
    poll("all clients knew all groups", || {
        groups = status(machine, 0)?.data.groups as usize;
        Ok(groups >= count && nodes.know(groups))
    })?;
    println!("{count} nodes: {groups} groups after {:.0?}", began.elapsed());

    // An agent and a client each have one connection to the leader. Its own connections close after each sweep.
    let (incoming, mut idle) = (2 * count, None);
    poll("idle", || {
        if leader.sockets()? <= incoming + OWN_SOCKETS_MAX {
            idle = Some(leader.cost(|| ())?).filter(|cost| cost.sockets <= incoming + OWN_SOCKETS_MAX);
        }
        Ok(idle.is_some())
    })?;
    let idle = idle.context("no measurement")?;
    println!("{count} nodes, idle: {idle}");
    ensure!(idle.sockets >= incoming, "not all nodes are connected");
    let own = sockets(Path::new("/proc/self"))?;
    ensure!(
        own <= incoming + count + OWN_SOCKETS_MAX,
        "the idle nodes have {own} sockets, so they talk to each other"
    );

    poll("measuring all disks", || {
        nodes.change_free_space();
        Ok(leader.sockets()? >= incoming + count)
    })?;
    let changing = leader.cost(|| nodes.change_free_space())?;
    println!("{count} nodes, all disks changing: {changing}");
    poll("all clients knew the free space", || Ok(nodes.know_free_space()))?;

    let before = leader.cpu_time()?;
    let report = status(machine, 0)?;
    println!("{count} nodes: a status takes {:.0?} of CPU time", leader.cpu_time()? - before);
    ensure!(report.data.slots_absent == 0 && !report.data.at_risk, "nodes were lost: {:?}", report.why);
    fail_over(machine, leader, &nodes, count)?;
    Ok(Costs { idle, changing })
}

/// Adds two replicas and kills the leader. Its successor must hear all nodes before it gives up any disk.
fn fail_over(machine: &Machine, leader: Replica, nodes: &Nodes, count: usize) -> anyhow::Result<()> {
    let others = [Replica::start(machine, 1)?, Replica::start(machine, 2)?];
    nodes.set_replicas(ADDRESSES.iter().map(|address| address.parse()).collect::<Result<_, _>>()?);
    poll("three voters", || {
        let replicas = status(machine, 0)?.metadata.context("no metadata")?.replicas;
        Ok(replicas.iter().filter(|one| one.state == ReplicaState::Follows && one.behind == Some(0)).count()
            == 2)
    })?;
    let cpu_time = || others.iter().map(Replica::cpu_time).sum::<anyhow::Result<Duration>>();
    let (began, cpu, bytes) = (Instant::now(), cpu_time()?, leader.traffic()?);
    machine.kill(leader.job)?;
    nodes.change_free_space();
    let log = || others.iter().map(|one| one.job.printed()).collect::<String>();
    wait::pausing(Duration::from_millis(200)).until(PHASE_MAX, "all agents had reported", || {
        Ok(log().matches("a storage node has joined").count() >= count)
    })?;
    let reported = began.elapsed();
    poll("all clients knew the new leader's map", || Ok(nodes.know_free_space()))?;
    let (time, cpu, megabytes) =
        (began.elapsed(), cpu_time()? - cpu, (others[0].traffic()? - bytes) as f64 / 1e6);
    println!(
        "{count} nodes, a new leader: all agents after {reported:.1?}, all maps after {time:.0?}, {cpu:.1?} of CPU \
         time, {megabytes:.1} MB"
    );
    let given_up = log().matches("the disk is absent").count();
    ensure!(given_up == 0, "the new leader has given up {given_up} healthy disks or slots");
    others.into_iter().try_for_each(|one| machine.stop(one.job))
}

/// Checks a condition once a second, because checks cost the leader time.
fn poll(what: &str, is: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    wait::pausing(Duration::from_secs(1)).until(PHASE_MAX, what, is)
}
