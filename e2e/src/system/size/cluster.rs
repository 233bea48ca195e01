//! A cluster on the loopback interface, which is filled with synthetic data while it is stopped.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;
use serde_json::Value;
use tooling::tally::Missing;

use super::PATIENCE;
use super::client::Client;
use super::rows::{self, FILE_BYTES, Synthetic};
use crate::harness::http;
use crate::harness::launch::{Launched, Launcher, Output};
use crate::harness::loop_device::LoopDevice;
use crate::harness::loopback::{Daemon, serve};
use crate::harness::net::free_addresses;
use crate::harness::wait::{Schedule, every};
use crate::system::nodes::replicas::has_voters;

/// The volume with the synthetic data, and one for real writes.
pub const LARGE: &str = "large";
pub const SMALL: &str = "small";

pub const POLL: Schedule = every(Duration::from_millis(200));

/// The cores that the servers believe they have, and the threads that a replica then starts.
const CORES: u32 = 32;
const REPLICA_THREADS: u64 = 8;

/// Up to this many synthetic items are few enough to have `fsck` confirm their rows.
const CHECKED_MAX: u64 = 10_000;

/// What to start.
#[derive(Clone, Copy)]
pub struct Shape<'a> {
    /// 1 or 3.
    pub replicas: usize,
    /// Each has one disk, with a copy of all data.
    pub agents: usize,
    pub data: Synthetic,
    /// The value of `HOLDFAST_TEST_TUNING`.
    pub tuning: &'a str,
    /// Whether threads and memory follow the pretended cores, instead of being those of a small node.
    pub is_full_size: bool,
    /// The deadline of each command and wait.
    pub patience: Duration,
}

impl Shape<'_> {
    /// One replica and one agent.
    pub fn with(data: Synthetic) -> Shape<'static> {
        Shape { replicas: 1, agents: 1, data, tuning: "", is_full_size: false, patience: PATIENCE }
    }
}

/// Dropping it kills the servers.
pub struct Cluster {
    pub replicas: Vec<Daemon>,
    pub agents: Vec<Daemon>,
    pub dir: PathBuf,
    pub launcher: Launcher,
    pub patience: Duration,
    disks: Vec<LoopDevice>,
    addresses: Vec<SocketAddr>,
    is_full_size: bool,
}

impl Cluster {
    /// Returns a running cluster with both volumes, all its data, and a paused scrub.
    pub fn start(dir: PathBuf, shape: Shape<'_>) -> anyhow::Result<Cluster> {
        let launcher = Launcher::built().tuned(shape.tuning).with_cores(CORES, &dir)?;
        launcher.create_ca(&dir.join("ca"))?;
        let mut cluster = Cluster {
            replicas: Vec::new(),
            agents: Vec::new(),
            dir,
            launcher,
            patience: shape.patience,
            disks: Vec::new(),
            addresses: free_addresses::<3>()?[..shape.replicas].to_vec(),
            is_full_size: shape.is_full_size,
        };
        if shape.replicas > 1 {
            cluster.begin_with_purged_log()?;
        }
        cluster.add_replica()?;
        if cluster.status()?["sizing"]["threads"] != REPLICA_THREADS {
            return Err(Missing("needs a machine without a CPU limit, to pretend more cores".into()).into());
        }
        // Sparse, with room for the headers, the index and the free space of a healthy disk.
        let disk_bytes = (4 << 30) + 2 * shape.data.files * u64::from(FILE_BYTES);
        (0..shape.agents).try_for_each(|_| cluster.add_agent(disk_bytes))?;
        cluster.wait_until_whole()?;
        cluster.ask("scrub pause")?;
        for volume in [LARGE, SMALL] {
            cluster.ask(&format!(
                "volume create {volume} --size 100TiB --redundancy replica:{}",
                shape.agents
            ))?;
        }
        cluster.fill(shape.data)?;
        (1..shape.replicas).try_for_each(|_| cluster.add_replica())?;
        cluster.wait_until_current()?;
        Ok(cluster)
    }

    /// Synthetic rows are in no log entry, so replicas that join must receive all rows. After a restore, they do.
    fn begin_with_purged_log(&self) -> anyhow::Result<()> {
        let args = ["metadata", "serve"].map(String::from);
        let mut alone = serve(&self.launcher, &self.dir, &replica_name(0), &replica_name(0), &args)?;
        POLL.until(self.patience, "raised the feature level", || {
            let metadata = &self.status_of(0)?["metadata"];
            Ok(metadata["feature_level"] == metadata["supported_level"])
        })?;
        let backup = self.dir.join("empty.backup");
        self.ask_at(0, &format!("metadata backup {} --protect-days 0", backup.display()))?;
        alone.stop()?;
        self.restore(&backup)
    }

    /// Replaces the data directory of the first replica, which must be stopped.
    pub fn restore(&self, backup: &Path) -> anyhow::Result<()> {
        fs::remove_dir_all(self.data(0))?;
        self.ask_at(0, &format!("metadata restore {}", backup.display())).map(drop)
    }

    fn add_replica(&mut self) -> anyhow::Result<()> {
        let index = self.replicas.len();
        let mut args = vec!["metadata".into(), "serve".into(), format!("--listen={}", self.addresses[index])];
        args.extend((self.addresses.len() > 1).then(|| format!("--replicas={}", self.address_list())));
        args.extend((!self.is_full_size).then(|| "--memory=520MiB".to_owned()));
        let name = replica_name(index);
        self.replicas.push(serve(&self.launcher, &self.dir, &name, &name, &args)?);
        Ok(())
    }

    fn add_agent(&mut self, disk_bytes: u64) -> anyhow::Result<()> {
        let name = format!("agent-{}", self.agents.len());
        // An agent would allocate the holes of a file, but cannot see those behind a device.
        let image = self.dir.join(format!("{name}.img"));
        File::create(&image)?.set_len(disk_bytes)?;
        let disk = LoopDevice::attach(&image)?;
        let args = [vec!["agent".into(), format!("--disk={}", disk.path().display())], self.flags()].concat();
        self.disks.push(disk);
        self.agents.push(serve(&self.launcher, &self.dir, &name, &name, &args)?);
        Ok(())
    }

    /// Writes a real file to the large volume, and adds the synthetic ones.
    fn fill(&mut self, data: Synthetic) -> anyhow::Result<()> {
        let client = Client::mount(self, LARGE, &[])?;
        client.write("model", FILE_BYTES as usize)?;
        client.unmount()?;
        // The replica first, so that it sees no disk leave.
        self.replicas.iter_mut().chain(&mut self.agents).try_for_each(Daemon::stop)?;
        let fragments = rows::add(&self.data(0), LARGE, data).context("add synthetic rows")?;
        for disk in &self.disks {
            fragments.add_to(disk.path()).context("add synthetic fragments")?;
        }
        if data.files + data.empty_files + data.map_rows + data.old_map_rows <= CHECKED_MAX {
            self.ask_at(0, "fsck")?;
        }
        self.replicas.iter_mut().chain(&mut self.agents).try_for_each(Daemon::restart)?;
        self.wait_until_whole()?;
        let listed = self.fragments()?;
        ensure!(listed > data.files * self.agents.len() as u64, "the disks have only {listed} fragments");
        Ok(())
    }

    /// The flags of agents and clients.
    pub fn flags(&self) -> Vec<String> {
        let threads = (!self.is_full_size).then(|| "--threads=2".to_owned());
        threads.into_iter().chain([format!("--metadata={}", self.address_list())]).collect()
    }

    fn address_list(&self) -> String {
        Vec::from_iter(self.addresses.iter().map(SocketAddr::to_string)).join(",")
    }

    /// The data directory of a replica.
    pub fn data(&self, replica: usize) -> PathBuf {
        self.dir.join(replica_name(replica))
    }

    /// Waits for a leader, and returns its index.
    pub fn leader(&self) -> anyhow::Result<usize> {
        let leads = |replica: &Daemon| replica.metric("holdfast_raft_leader").is_ok_and(|sum| sum > 0.0);
        POLL.until_some(self.patience, "had a leader", || Ok(self.replicas.iter().position(leads)))
    }

    /// The status document of the leader.
    pub fn status(&self) -> anyhow::Result<Value> {
        POLL.until_ok(self.patience, || self.status_of(self.leader()?))
    }

    fn status_of(&self, replica: usize) -> anyhow::Result<Value> {
        http::admin(&self.data(replica), "GET /status", "")?.json()
    }

    /// Runs a command on the leader, and returns what it prints. The arguments are separated by spaces.
    pub fn ask(&self, line: &str) -> anyhow::Result<String> {
        self.ask_at(self.leader()?, line)
    }

    fn ask_at(&self, replica: usize, line: &str) -> anyhow::Result<String> {
        let (status, process) = self.run(replica, line)?;
        // `doctor` has such codes for its findings.
        let has_findings = line == "doctor" && matches!(status.code(), Some(1 | 2));
        let (printed, errors) = (process.stdout.text(), process.stderr.text());
        ensure!(status.success() || has_findings, "`holdfast {line}` ended with {status}: {printed}{errors}");
        Ok(printed)
    }

    fn run(&self, replica: usize, line: &str) -> anyhow::Result<(ExitStatus, Launched)> {
        let mut command = self.launcher.command(None);
        command.args(line.split(' ')).arg("--data").arg(self.data(replica));
        let mut process = Launched::spawn(&mut command, Output::in_memory()?, Output::in_memory()?)?;
        match process.wait(self.patience) {
            Ok(status) => Ok((status, process)),
            Err(error) => process.signal(Signal::KILL).and(Err(error.context(format!("`holdfast {line}`")))),
        }
    }

    /// Waits until the leader's status meets a condition.
    fn wait_until(&self, what: &str, is: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        POLL.until(self.patience, what, || Ok(is(&self.status()?)))
    }

    /// Waits until the leader has given up a disk, which then misses writes.
    pub fn wait_until_degraded(&self) -> anyhow::Result<()> {
        self.wait_until("gave a disk up", |status| status["data"]["slots_absent"].as_u64() > Some(0))
    }

    /// Waits until all disks work and have all their data.
    pub fn wait_until_whole(&self) -> anyhow::Result<()> {
        self.wait_until("whole", |status| {
            let disks = status["disks"].as_array().into_iter().flatten();
            let (data, metadata) = (&status["data"], &status["metadata"]);
            disks.filter(|disk| disk["state"] == "ok").count() == self.agents.len()
                && data["slots_absent"] == 0
                && data["slots_filling"] == 0
                && metadata["feature_level"] == metadata["supported_level"]
        })
    }

    /// Waits until all replicas vote, and none lags far behind.
    pub fn wait_until_current(&self) -> anyhow::Result<()> {
        let count = self.replicas.len();
        self.wait_until("had current replicas", |status| count == 1 || has_voters(status, count))
    }

    /// Deletes the large volume for good, and waits until its rows and fragments are freed.
    pub fn purge(&self) -> anyhow::Result<()> {
        self.ask(&format!("volume delete {LARGE} --yes"))?;
        self.ask(&format!("volume purge {LARGE} --yes"))?;
        self.wait_until("freed the volume", |status| {
            status["metadata"]["volumes"] == 1 && status["metadata"]["volumes_deleted"] == 0
        })
    }

    /// The fragments on all disks.
    pub fn fragments(&self) -> anyhow::Result<u64> {
        self.agents.iter().map(|agent| agent.counter("holdfast_disk_fragments")).sum()
    }

    /// The rows that the first replica has read since its start.
    pub fn rows_read(&self) -> anyhow::Result<u64> {
        self.replicas[0].counter("holdfast_metadata_rows_read_total")
    }

    /// A field of /proc/PID/io of the first replica.
    pub fn io(&self, field: &str) -> anyhow::Result<u64> {
        process_figure(self.replicas[0].pid(), "io", field)
    }
}

fn replica_name(index: usize) -> String {
    format!("replica-{index}")
}

/// The number in a line `FIELD: NUMBER` of a file in /proc/PID.
pub fn process_figure(pid: u32, file: &str, field: &str) -> anyhow::Result<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let rest = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("/proc/{pid}/{file} has no {field}"))
}
