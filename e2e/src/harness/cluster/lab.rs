//! The processes of a test cluster. Their state is in a folder, so that later commands can control them.

mod members;
mod servers;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde::{Deserialize, Serialize};
use tooling::shell;

use super::disk;
use super::net::Net;
use crate::harness::launch::{Launched, Launcher, Output};
use crate::harness::{served, wait};

/// A start that takes longer than this has failed.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// An end that takes longer than this has failed.
const END_WITHIN: Duration = Duration::from_secs(60);

/// Where each serves.
const PORT: u16 = 7400;

/// What the disks of a process have room for, beside what its disk file takes.
const BESIDE: u64 = 1 << 30;

/// The volume that all clients mount, if they share one.
pub const SHARED_VOLUME: &str = "shared";

const STATE: &str = "cluster.json";

/// In the folder of a part whose time of day is not the machine's: how far it is ahead, for faketime(1).
const CLOCK: &str = "clock";

/// How large a cluster is.
#[derive(clap::Args, Clone, Debug, Serialize, Deserialize)]
pub struct Shape {
    /// The number of metadata replicas: 1, 3 or 5.
    #[arg(long, default_value = "1", value_parser = odd)]
    pub metadata: u8,
    /// The number of agents.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=99))]
    pub agents: u8,
    /// The number of disks of each agent.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=8))]
    pub disks: u8,
    /// The number of clients.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=99))]
    pub clients: u8,
    /// Size of each disk.
    #[arg(long, default_value = "2GiB", value_parser = size)]
    pub capacity: u64,
    /// All clients mount one volume.
    #[arg(long)]
    #[serde(default)]
    pub shared: bool,
    /// The consistency mode of shared mounts: strict, cached, close-to-open or uncached.
    #[arg(long, value_name = "MODE", value_parser = mode, requires = "shared")]
    #[serde(default)]
    pub consistency: Option<String>,
    /// The redundancy of the volumes, as replica:N.
    #[arg(long, default_value = "replica:1")]
    pub redundancy: String,
    /// Use the host's disk directly, which is faster but cannot simulate power cuts.
    #[arg(long)]
    pub plain_disks: bool,
    /// Give agents and clients this many metadata addresses, to leave room for more replicas.
    #[arg(skip)]
    #[serde(default)]
    pub places: u8,
    /// The value of HOLDFAST_TEST_TUNING for all processes.
    #[arg(long, default_value = "")]
    #[serde(default)]
    pub tuning: String,
    /// Further flags of the metadata replicas, and of the agents.
    #[arg(skip)]
    #[serde(default)]
    pub flags: [Vec<String>; 2],
}

fn odd(text: &str) -> Result<u8, String> {
    let number = text.parse().ok().filter(|number| [1, 3, 5].contains(number));
    number.ok_or_else(|| "write 1, 3 or 5".to_string())
}

fn mode(text: &str) -> Result<String, types::ConsistencyError> {
    text.parse().map(|mode: types::Consistency| mode.to_string())
}

fn size(text: &str) -> Result<u64, String> {
    text.parse().map(|types::ByteSize(bytes)| bytes).map_err(|error| format!("{error}"))
}

impl Shape {
    /// What fits beside other tests: three agents, two clients, two copies.
    pub fn for_tests() -> Shape {
        Shape {
            metadata: 1,
            agents: 3,
            disks: 1,
            clients: 2,
            capacity: 2 << 30,
            redundancy: "replica:2".to_string(),
            shared: false,
            consistency: None,
            plain_disks: false,
            places: 0,
            tuning: String::new(),
            flags: Default::default(),
        }
    }
}

/// The network of [`Lab::add_outsider`].
const OUTSIDER: &str = "outsider-1";

/// The replica of the metadata that leads, whichever that is.
const LEADER: &str = "leader";

/// The target of a fault: one process, or all of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target(String);

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        let known = ["all", LEADER].contains(&text)
            || text.split_once('-').is_some_and(|(role, number)| {
                ["metadata", "agent", "client", "node"].contains(&role) && number.parse::<u8>().is_ok()
            });
        known
            .then(|| Target(text.to_string()))
            .ok_or_else(|| "write metadata-N, agent-N, client-N, node-N, leader or all".into())
    }
}

/// A process of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Part {
    /// As `agent-2`.
    name: String,
    /// Its arguments.
    args: Vec<String>,
    /// 0 while it does not run.
    pid: u32,
}

#[derive(Serialize, Deserialize)]
struct State {
    program: PathBuf,
    shape: Shape,
    parts: Vec<Part>,
}

/// A cluster.
pub struct Lab {
    dir: PathBuf,
    net: Net,
    state: State,
}

impl Lab {
    /// Starts one in a new folder. If that fails nothing is left running; the folder with its logs stays.
    pub fn start(dir: &Path, program: &Path, shape: &Shape) -> anyhow::Result<Lab> {
        fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
        let dir = dir.canonicalize().context("find the folder")?;
        let state = State { program: program.to_path_buf(), shape: shape.clone(), parts: Vec::new() };
        let mut lab = Lab { net: Net::of(&dir), dir, state };
        let started = lab.begin();
        if started.is_err() {
            lab.end();
        }
        started.map(|()| lab)
    }

    /// The one in a folder.
    pub fn find(dir: &Path) -> anyhow::Result<Lab> {
        let dir = dir.canonicalize().with_context(|| format!("find {}", dir.display()))?;
        let text =
            fs::read(dir.join(STATE)).with_context(|| format!("there is no cluster in {}", dir.display()))?;
        let state = serde_json::from_slice(&text).context("read what the folder keeps")?;
        Ok(Lab { net: Net::of(&dir), dir, state })
    }

    /// The clients with their mounts.
    pub fn mounts(&self) -> Vec<(String, PathBuf)> {
        let clients = self.state.parts.iter().filter(|part| part.name.starts_with("client-"));
        clients.map(|part| (part.name.clone(), self.home(&part.name).join("mnt"))).collect()
    }

    /// The folder of a process.
    pub fn home(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn begin(&mut self) -> anyhow::Result<()> {
        let Shape { metadata, agents, clients, shared, .. } = self.state.shape;
        self.net.create()?;
        self.launcher().create_ca(&self.home("ca"))?;
        for number in 1..=metadata {
            self.add_metadata(number)?;
        }
        for number in 1..=agents {
            self.add_agent(number)?;
        }
        for number in 1..=clients {
            let volume = if shared { SHARED_VOLUME.to_string() } else { format!("volume-{number}") };
            self.add_client(number, &volume)?;
        }
        Ok(())
    }

    /// Starts one more client, on a node of its own, with this volume; answers where it is mounted.
    pub fn add_client(&mut self, number: u8, volume: &str) -> anyhow::Result<PathBuf> {
        let redundancy = self.state.shape.redundancy.clone();
        self.add_client_with(number, volume, &redundancy)
    }

    /// As [`Lab::add_client`]; the volume has other copies than most.
    pub fn add_client_with(&mut self, number: u8, volume: &str, redundancy: &str) -> anyhow::Result<PathBuf> {
        // To make a volume takes an operator's certificate, to serve it a client's: so the process is started twice.
        let has_it = |part: &Part| {
            part.value("--mount").is_some_and(|at| at.to_string_lossy().starts_with(&format!("{volume}=")))
        };
        if !self.state.parts.iter().any(has_it) {
            self.add_client_as("operator", number, volume, redundancy)?;
            self.remove_client(number)?;
        }
        self.add_client_as("client", number, volume, redundancy)
    }

    /// As [`Lab::add_client_with`], with a certificate of another role than most.
    pub fn add_client_as(
        &mut self,
        role: &str,
        number: u8,
        volume: &str,
        redundancy: &str,
    ) -> anyhow::Result<PathBuf> {
        let name = format!("client-{number}");
        self.prepare(&name, role, number, 0)?;
        let home = self.home(&name);
        let mount = home.join("mnt");
        fs::create_dir_all(&mount).context("make the mount point")?;
        let (data, at) = (home.join("data").display().to_string(), format!("{volume}={}", mount.display()));
        let service = self.service();
        let args =
            ["up", "--data", &data, "--mount", &at, "--metadata", &service, "--redundancy", redundancy];
        let shared = self.state.shape.shared.then(|| "--shared".to_string());
        let mode = self.state.shape.consistency.as_ref().map(|mode| format!("--consistency={mode}"));
        self.add(&name, &args, &shared.into_iter().chain(mode).collect::<Vec<_>>())?;
        Ok(mount)
    }

    /// Whether clients that are added from now on share their volume.
    pub fn set_shared(&mut self, shared: bool) {
        self.state.shape.shared = shared;
    }

    /// Stops a client in order if it runs, and forgets it.
    pub fn remove_client(&mut self, number: u8) -> anyhow::Result<()> {
        let name = format!("client-{number}");
        let part = self.state.parts.remove(self.position(&name)?);
        let pid = Pid::from_raw(part.pid as i32).context("it does not run")?;
        // It may have ended by itself.
        let _ = kill_process(pid, Signal::INT);
        gone(&part, pid)?;
        self.net.remove_one(&name);
        self.save()
    }

    /// Where replicas of the metadata are, or will be.
    fn service(&self) -> String {
        let Shape { metadata, places, .. } = self.state.shape;
        replicas(metadata.max(places))
    }

    /// Where a client's volume is mounted.
    pub fn mount(&self, client: u8) -> PathBuf {
        self.home(&format!("client-{client}")).join("mnt")
    }

    /// The process of a part.
    pub fn pid(&self, name: &str) -> anyhow::Result<u32> {
        Ok(self.state.parts[self.position(name)?].pid)
    }

    /// Where a part with a port serves.
    pub fn address(&self, name: &str) -> anyhow::Result<SocketAddr> {
        let (role, number) = name.split_once('-').context("a part has a number")?;
        Ok(SocketAddr::from((address(role, number.parse().context("a part has a number")?), PORT)))
    }

    /// What `holdfast status --json` tells of a part.
    pub fn status(&self, name: &str) -> anyhow::Result<serde_json::Value> {
        serde_json::from_str(&self.command(name, &["status", "--json"])?).context("read the status")
    }

    /// Runs a command of `holdfast` with the data directory of a part, and returns its output.
    pub fn command(&self, name: &str, args: &[&str]) -> anyhow::Result<String> {
        self.launcher().ask(self.data(name)?, args)
    }

    /// Does something on a thread that is in the network of a part.
    pub fn in_network<T: Send>(
        &self,
        name: &str,
        what: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        self.net.host(name).run(what)
    }

    fn text(&self, name: &str) -> String {
        self.home(name).display().to_string()
    }

    fn launcher(&self) -> Launcher {
        Launcher::new(&self.state.program).tuned(&self.state.shape.tuning)
    }

    fn position(&self, name: &str) -> anyhow::Result<usize> {
        self.state
            .parts
            .iter()
            .position(|part| part.name == name)
            .with_context(|| format!("there is no {name}"))
    }

    /// Makes a process's folder, network, certificate and disk. Answers where its data lie.
    fn prepare(&self, name: &str, role: &str, number: u8, disk_bytes: u64) -> anyhow::Result<String> {
        let home = self.home(name);
        fs::create_dir_all(&home).with_context(|| format!("make {}", home.display()))?;
        self.net.add(name, address(role, number))?;
        self.launcher().certify(&self.home("ca"), &home.join("certs"), role, &format!("node-{number}"))?;
        if disk_bytes == 0 || self.state.shape.plain_disks {
            return Ok(home.join("data").display().to_string());
        }
        let log = home.join("disk.log");
        let program = std::env::current_exe().context("find this program")?;
        let mut server = Command::new(program);
        server.args(["cluster", "disk"]).arg(&home).arg(disk_bytes.to_string());
        Launched::spawn(server.process_group(0), Output::to(&log)?, Output::to(&log)?)?;
        disk::wait(&home).with_context(|| format!("see {}", log.display()))?;
        Ok(disk::folder(&home).join("data").display().to_string())
    }

    fn add(&mut self, name: &str, args: &[&str], more: &[String]) -> anyhow::Result<()> {
        let certs = ["--certs".to_string(), self.text(&format!("{name}/certs"))];
        let args = args.iter().map(ToString::to_string).chain(certs).chain(more.iter().cloned()).collect();
        self.state.parts.push(Part { name: name.to_string(), args, pid: 0 });
        let at = self.state.parts.len() - 1;
        self.run(at)
    }

    /// Starts a process and waits until it says that it is ready.
    fn run(&mut self, at: usize) -> anyhow::Result<()> {
        let Part { name, args, .. } = self.state.parts[at].clone();
        let [clock, said, log] = [CLOCK, "said", "log"].map(|file| self.home(&name).join(file));
        let launcher = if clock.exists() { self.launcher().with_clock(&clock)? } else { self.launcher() };
        let mut command = launcher.command(Some(&self.net.host(&name)));
        let mut process =
            Launched::spawn(command.args(args).process_group(0), Output::to(&said)?, Output::to(&log)?)?;
        self.state.parts[at].pid = process.child.id();
        self.save()?;
        let ready = process.wait_ready(1, READY_WITHIN);
        ready.map(drop).with_context(|| format!("start {name}, whose log is {}", log.display()))
    }

    fn save(&self) -> anyhow::Result<()> {
        let text = serde_json::to_vec_pretty(&self.state).context("write what the folder keeps")?;
        fs::write(self.dir.join(STATE), text).context("write what the folder keeps")
    }

    /// The processes that are meant, by their places.
    fn find_parts(&self, target: &Target) -> anyhow::Result<Vec<usize>> {
        let target = &self.name(target)?;
        let number = target.0.strip_prefix("node-").map(|number| format!("-{number}"));
        let is_meant = |part: &Part| match &number {
            Some(number) => part.name.ends_with(number.as_str()),
            None => target.0 == "all" || part.name == target.0,
        };
        let parts: Vec<usize> =
            (0..self.state.parts.len()).filter(|at| is_meant(&self.state.parts[*at])).collect();
        ensure!(!parts.is_empty(), "there is no {} in this cluster", target.0);
        Ok(parts)
    }

    fn each(&self, target: &Target, mut what: impl FnMut(&Part) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.find_parts(target)?.into_iter().try_for_each(|at| what(&self.state.parts[at]))
    }

    /// Sends a signal to all processes of a part. Clients have more than one.
    fn signal(&self, part: &Part, signal: Signal) {
        if let Some(pid) = Pid::from_raw(part.pid as i32) {
            // It may be gone already.
            let _ = kill_process(pid, signal);
        }
        for engine in served::engines(&self.home(&part.name)) {
            engine.signal(signal);
        }
    }

    /// `kill -9`, and waits until all of it is gone.
    fn end_part(&self, part: &Part) -> anyhow::Result<()> {
        let Some(pid) = Pid::from_raw(part.pid as i32) else { return Ok(()) };
        // First, or it starts another engine.
        let _ = kill_process(pid, Signal::STOP);
        served::clear(&self.home(&part.name))?;
        let _ = kill_process(pid, Signal::KILL);
        gone(part, pid)
    }

    /// SIGKILL, and a new start.
    pub fn kill(&mut self, target: &Target) -> anyhow::Result<()> {
        let target = self.name(target)?;
        self.stop(&target)?;
        self.resume(&target)
    }

    /// SIGTERM, and a new start once it has ended.
    pub fn restart(&mut self, target: &Target) -> anyhow::Result<()> {
        for at in self.find_parts(target)? {
            let part = &self.state.parts[at];
            let pid = Pid::from_raw(part.pid as i32).context("it does not run")?;
            kill_process(pid, Signal::TERM).context("stop a process")?;
            gone(part, pid)?;
            self.run(at)?;
        }
        Ok(())
    }

    /// SIGSTOP.
    pub fn freeze(&self, target: &Target) -> anyhow::Result<()> {
        self.each(target, |part| {
            self.signal(part, Signal::STOP);
            Ok(())
        })
    }

    /// SIGCONT.
    pub fn thaw(&self, target: &Target) -> anyhow::Result<()> {
        self.each(target, |part| {
            self.signal(part, Signal::CONT);
            Ok(())
        })
    }

    /// Partitions processes from all others.
    pub fn cut(&self, target: &Target) -> anyhow::Result<()> {
        self.each(target, |part| self.net.switch.set_connected(&part.name, false))
    }

    /// Ends the partition.
    pub fn heal(&self, target: &Target) -> anyhow::Result<()> {
        self.each(target, |part| self.net.switch.set_connected(&part.name, true))
    }

    /// Ends all connections of a part, with what is on its way in them. Answers how many there were.
    pub fn break_connections(&self, name: &str) -> anyhow::Result<usize> {
        let args = ["--kill", "--tcp", "--numeric", "--no-header", "state", "established"];
        let ended = shell::read(self.net.host(name).command("ss").args(args))?;
        Ok(ended.lines().filter(|line| !line.trim().is_empty()).count())
    }

    /// The clock of a part is so many seconds ahead, or behind: from its next start on, and from now on if it has started so.
    pub fn set_clock(&self, name: &str, seconds: i64) -> anyhow::Result<()> {
        let (file, new) = (self.home(name).join(CLOCK), self.home(name).join("clock.new"));
        // It is read all the time.
        fs::write(&new, format!("{seconds:+}s\n"))
            .and_then(|()| fs::rename(&new, file))
            .context("set a clock")
    }

    /// A power cut, and a new start. Answers how many blocks were lost.
    pub fn power(&mut self, target: &Target) -> anyhow::Result<u64> {
        ensure!(
            !self.state.shape.plain_disks,
            "this cluster was started with --plain-disks, which keep their power"
        );
        let parts = self.find_parts(target)?;
        let has_disk = |home: &Path| disk::folder(home).exists();
        let mut lost = 0;
        // All at once: none may write what another one has lost.
        for at in &parts {
            self.signal(&self.state.parts[*at], Signal::STOP);
        }
        for at in &parts {
            let home = self.home(&self.state.parts[*at].name);
            if has_disk(&home) {
                lost += disk::cut(&home)?;
            }
        }
        for at in &parts {
            self.end_part(&self.state.parts[*at])?;
            let home = self.home(&self.state.parts[*at].name);
            if has_disk(&home) {
                disk::back(&home)?;
            }
        }
        parts.into_iter().try_for_each(|at| self.run(at))?;
        Ok(lost)
    }

    /// Ends all and removes the folder.
    pub fn down(mut self) -> anyhow::Result<()> {
        self.end();
        fs::remove_dir_all(&self.dir).with_context(|| format!("remove {}", self.dir.display()))
    }

    fn end(&mut self) {
        for part in self.state.parts.iter().rev() {
            if let Err(error) = self.end_part(part).and(served::clear_all(&self.home(&part.name).join("mnt")))
            {
                eprintln!("xtask: {error:#}");
            }
            disk::end(&self.home(&part.name));
        }
        let names: Vec<String> =
            self.state.parts.iter().map(|part| part.name.clone()).chain([OUTSIDER.into()]).collect();
        self.net.remove(&names);
    }
}

fn gone(part: &Part, pid: Pid) -> anyhow::Result<()> {
    wait::until(END_WITHIN, &format!("{} gone", part.name), || {
        // One that this process started has to be waited for.
        let _ = rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::NOHANG);
        Ok(test_kill_process(pid).is_err())
    })
}

/// The places of the first so many replicas of the metadata.
fn replicas(count: u8) -> String {
    let all = (1..=count).map(|number| format!("{}:{PORT}", address("metadata", number)));
    all.collect::<Vec<_>>().join(",")
}

fn address(role: &str, number: u8) -> Ipv4Addr {
    let part = match role {
        "metadata" => 1,
        "agent" => 2,
        _ => 3,
    };
    Ipv4Addr::new(10, 77, part, number)
}
