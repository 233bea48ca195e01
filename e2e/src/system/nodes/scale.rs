//! The cost of a real metadata leader with 50 and with 500 simulated nodes: CPU time, traffic and sockets.
//!
//! The leader and the nodes share the loopback device of one simulated machine, and nothing else uses it.

mod simulated;

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use identity::Authority;
use status::Report;
use tooling::tree;

use crate::harness::machines::{Job, Machine, Machines, TEST_DIR};
use crate::harness::wait::until;
use crate::system::{Run, Tally};
use simulated::Nodes;

const LEADER: &str = "127.0.0.1:7400";

/// The most by which any cost may grow from 50 to 500 nodes.
const GROWTH_MAX: f64 = 12.0;

/// The most of a core that the idle leader of 500 nodes may use.
const IDLE_CORES_MAX: f64 = 0.2;

/// The length of a measurement.
const WINDOW: Duration = Duration::from_secs(15);

/// The deadline of each phase. The longest one is the sweep over all groups.
const PHASE_MAX: Duration = Duration::from_secs(300);

/// Sockets that a leader has without any node.
const OWN_SOCKETS_MAX: usize = 16;

/// What the leader uses.
#[derive(Clone, Copy)]
struct Cost {
    cores: f64,
    /// In both directions, with TCP/IP headers.
    bytes_per_second: f64,
    /// The most at any time.
    sockets: usize,
}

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
    tally.test("nodes", "an idle leader of 500 nodes uses a fifth of a core at most", || {
        ensure!(large.idle.cores <= IDLE_CORES_MAX, "it uses {}", large.idle);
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
         holdfast cert create /etc/metadata --ca {TEST_DIR}/ca --role metadata --node leader"
    ))?;
    machine.in_network(|| with_nodes(machine, &dir, count))
}

fn with_nodes(machine: &Machine, dir: &Path, count: usize) -> anyhow::Result<Costs> {
    let leader = Leader::start(machine)?;
    let (authority, began) = (Authority::load(&dir.join("ca"))?, Instant::now());
    let mut nodes = Nodes::new(authority, dir.join("certs"), LEADER.parse()?)?;
    (0..count).try_for_each(|number| nodes.add_agent(number))?;
    poll("all disks joined", || Ok(status(machine)?.disks.len() == count))?;
    machine.run("holdfast volume create v --size 1GiB --redundancy replica:3 --data /var/lib/metadata")?;
    (0..count).try_for_each(|number| nodes.add_client(number))?;
    let mut groups = 0;
    poll("all clients knew all groups", || {
        groups = status(machine)?.data.groups as usize;
        Ok(groups >= count && nodes.know(groups))
    })?;
    println!("{count} nodes: {groups} groups after {:.0?}", began.elapsed());

    // An agent and a client each have two connections to the leader. Its own connections close after each sweep.
    let (incoming, mut idle) = (4 * count, None);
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
        Ok(leader.sockets()? >= incoming + 2 * count)
    })?;
    let changing = leader.cost(|| nodes.change_free_space())?;
    println!("{count} nodes, all disks changing: {changing}");
    poll("all clients knew the free space", || Ok(nodes.know_free_space()))?;

    let before = leader.cpu_time()?;
    let report = status(machine)?;
    println!("{count} nodes: a status takes {:.0?} of CPU time", leader.cpu_time()? - before);
    ensure!(report.data.slots_absent == 0 && !report.data.at_risk, "nodes were lost: {:?}", report.why);
    restart(machine, leader, &nodes, count)?;
    Ok(Costs { idle, changing })
}

/// Prints what a new leader spends until every client has its map.
fn restart(machine: &Machine, leader: Leader, nodes: &Nodes, count: usize) -> anyhow::Result<()> {
    let bytes = leader.traffic()?;
    machine.stop(leader.job)?;
    nodes.change_free_space();
    let (began, leader) = (Instant::now(), Leader::start(machine)?);
    poll("all clients knew the new leader's map", || Ok(nodes.know_free_space()))?;
    let (time, cpu, megabytes) =
        (began.elapsed(), leader.cpu_time()?, (leader.traffic()? - bytes) as f64 / 1e6);
    println!("{count} nodes, a new leader: {time:.0?}, {cpu:.1?} of CPU time, {megabytes:.1} MB");
    machine.stop(leader.job)?;
    Ok(())
}

/// Checks a condition once a second, because checks cost the leader time.
fn poll(what: &str, mut is: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    until(PHASE_MAX, what, || {
        std::thread::sleep(Duration::from_secs(1));
        is()
    })
}

fn status(machine: &Machine) -> anyhow::Result<Report> {
    let text = machine.run("holdfast status --json --data /var/lib/metadata || true")?;
    serde_json::from_str(&text).context("read the status")
}

struct Leader {
    job: Job,
    /// Its directory in /proc.
    proc: PathBuf,
}

impl Leader {
    /// Starts it with the usual soft limit of open files, which is too low for 500 nodes.
    fn start(machine: &Machine) -> anyhow::Result<Leader> {
        let mut job = machine.spawn(&format!(
            "echo $$ > /run/leader.pid; ulimit -Sn 1024
             exec holdfast metadata serve --data /var/lib/metadata --certs /etc/metadata --listen {LEADER}"
        ))?;
        job.wait_ready()?;
        let pid = fs::read_to_string(machine.path("/run/leader.pid"))?;
        Ok(Leader { job, proc: machine.path(&format!("/proc/{}", pid.trim())) })
    }

    /// Measures for one [`WINDOW`], and calls `each_second` meanwhile.
    fn cost(&self, each_second: impl Fn()) -> anyhow::Result<Cost> {
        let (began, cpu, bytes, mut sockets) = (Instant::now(), self.cpu_time()?, self.traffic()?, 0);
        while began.elapsed() < WINDOW {
            each_second();
            std::thread::sleep(Duration::from_secs(1));
            sockets = sockets.max(self.sockets()?);
        }
        let seconds = began.elapsed().as_secs_f64();
        let cores = (self.cpu_time()? - cpu).as_secs_f64() / seconds;
        Ok(Cost { cores, bytes_per_second: (self.traffic()? - bytes) as f64 / seconds, sockets })
    }

    /// User and system time of all its threads.
    fn cpu_time(&self) -> anyhow::Result<Duration> {
        let stat = fs::read_to_string(self.proc.join("stat")).context("read the leader's CPU time")?;
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let ticks = fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        // Linux reports hundredths of a second, whatever its own tick.
        Ok(Duration::from_millis(10 * ticks))
    }

    /// Bytes that have crossed the loopback device.
    fn traffic(&self) -> anyhow::Result<u64> {
        let devices = fs::read_to_string(self.proc.join("net/dev"))?;
        let counters = devices.lines().find_map(|line| line.trim().strip_prefix("lo:"));
        Ok(counters.and_then(|line| line.split_whitespace().next()).context("no loopback device")?.parse()?)
    }

    fn sockets(&self) -> anyhow::Result<usize> {
        sockets(&self.proc)
    }
}

/// The open sockets of the process with this directory in /proc.
fn sockets(proc: &Path) -> anyhow::Result<usize> {
    let files = fs::read_dir(proc.join("fd"))?.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    Ok(files.filter(|file| file.to_string_lossy().starts_with("socket:")).count())
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (percent, kilobytes) = (self.cores * 100.0, self.bytes_per_second / 1e3);
        write!(f, "{percent:.1}% of a core, {kilobytes:.0} kB/s, {} sockets", self.sockets)
    }
}
