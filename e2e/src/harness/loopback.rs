//! Servers on the loopback interface, alone or as a small cluster.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::Signal;

use super::http;
use super::launch::{Launched, Launcher, Output};
use super::net::{Link, Proxy, free_addresses};

/// A start or a stop that takes longer than this has failed.
const PATIENCE: Duration = Duration::from_secs(120);

/// One metadata replica and its agents. Dropping it kills them.
pub struct Loopback {
    /// The oldest is the first.
    pub agents: Vec<Agent>,
    pub metadata: Daemon,
    pub dir: PathBuf,
    /// Starts the agents.
    pub launcher: Launcher,
    link: Option<Arc<Link>>,
    metadata_proxy: Option<Proxy>,
}

/// A running agent.
pub struct Agent {
    pub node: String,
    pub daemon: Daemon,
    _proxy: Option<Proxy>,
}

impl Loopback {
    /// Starts the metadata replica on `node`. All connections to agents, and those from clients to the replica, will pass `link`.
    pub fn start(
        dir: &Path,
        launcher: Launcher,
        node: &str,
        flags: &[String],
        link: Option<Arc<Link>>,
    ) -> anyhow::Result<Loopback> {
        launcher.create_ca(&dir.join("ca"))?;
        let args = [&["metadata".into(), "serve".into()], flags].concat();
        let metadata = serve(&launcher, dir, "metadata", node, &args)?;
        let metadata_proxy = link.as_ref().map(|link| Proxy::start(link, metadata.address)).transpose()?;
        Ok(Loopback { agents: Vec::new(), metadata, dir: dir.into(), launcher, link, metadata_proxy })
    }

    /// Starts an agent with its data in the subdirectory `data`.
    pub fn add_agent(&mut self, data: &str, node: &str, flags: &[String]) -> anyhow::Result<()> {
        let mut args = [&["agent".into(), format!("--metadata={}", self.metadata.address)], flags].concat();
        let [listen] = free_addresses()?;
        let proxy = self.link.as_ref().map(|link| Proxy::start(link, listen)).transpose()?;
        if let Some(proxy) = &proxy {
            args.extend([format!("--listen={listen}"), format!("--advertise={}", proxy.address)]);
        }
        let daemon = serve(&self.launcher, &self.dir, data, node, &args)?;
        self.agents.push(Agent { node: node.into(), daemon, _proxy: proxy });
        Ok(())
    }

    /// The flags with which a client reaches the cluster.
    pub fn client_flags(&self, role: &str, node: &str) -> anyhow::Result<[String; 2]> {
        let address = self.metadata_proxy.as_ref().map_or(self.metadata.address, |proxy| proxy.address);
        Ok([format!("--metadata={address}"), certs(&self.launcher, &self.dir, role, node)?])
    }

    /// Runs a `holdfast` command against the metadata replica.
    pub fn ask(&self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> anyhow::Result<String> {
        self.launcher.ask(&self.dir.join("metadata"), args)
    }
}

/// Issues a certificate from the CA in `dir/ca` unless there is one, and returns its flag.
pub fn certs(launcher: &Launcher, dir: &Path, role: &str, node: &str) -> anyhow::Result<String> {
    let certs = dir.join(format!("{role}-{node}"));
    if !certs.exists() {
        launcher.certify(&dir.join("ca"), &certs, role, node)?;
    }
    Ok(format!("--certs={}", certs.display()))
}

/// Starts a server whose role is its first argument, with a certificate and the data directory `dir/data`.
pub fn serve(
    launcher: &Launcher,
    dir: &Path,
    data: &str,
    node: &str,
    args: &[String],
) -> anyhow::Result<Daemon> {
    let own = [certs(launcher, dir, &args[0], node)?, format!("--data={}", dir.join(data).display())];
    Daemon::start_from(
        launcher.command(None),
        dir,
        &Vec::from_iter(args.iter().chain(&own).map(String::as_str)),
    )
}

/// A `holdfast` server that prints its address when it is ready. Dropping it kills it.
pub struct Daemon {
    command: Command,
    process: Launched,
    address: SocketAddr,
    metrics: SocketAddr,
}

impl Daemon {
    /// Starts `holdfast` with `--metrics` and, unless `args` have it, `--listen`. Returns when it is ready. Its log goes to `dir`.
    pub fn start(dir: &Path, args: &[&str]) -> anyhow::Result<Daemon> {
        Daemon::start_from(Launcher::built().command(None), dir, args)
    }

    /// The same with the program and the environment of `command`.
    pub fn start_from(mut command: Command, dir: &Path, args: &[&str]) -> anyhow::Result<Daemon> {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let log = dir.join(format!("{}-{}.log", args[0], STARTED.fetch_add(1, Ordering::Relaxed)));
        // Chosen here, so that they stay the same at each restart.
        let [address, metrics] = free_addresses()?;
        command.args(args).arg(format!("--metrics={metrics}"));
        if args[0] != "up" && !args.iter().any(|arg| arg.starts_with("--listen")) {
            command.arg(format!("--listen={address}"));
        }
        let process = Launched::spawn(&mut command, Output::to(&log)?, Output::to(&log)?)?;
        let mut daemon = Daemon { command, process, address, metrics };
        daemon.wait_for_start(1)?;
        Ok(daemon)
    }

    /// How often it has become ready.
    pub fn starts(&self) -> usize {
        self.process.ready_lines().len()
    }

    /// Waits until it has become ready `count` times. If it exits instead, the error has its log.
    pub fn wait_for_start(&mut self, count: usize) -> anyhow::Result<()> {
        let line = self.process.wait_ready(count, PATIENCE).with_context(|| self.log())?;
        self.address = line.split(' ').find_map(|word| word.parse().ok()).unwrap_or(self.address);
        Ok(())
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its process ID.
    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// All that it has printed.
    pub fn log(&self) -> String {
        self.process.stdout.text()
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.process.signal(signal)
    }

    /// Waits until it has exited.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        self.process.wait(PATIENCE)
    }

    /// Ends it with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.process.child.kill()?;
        self.wait().map(drop)
    }

    /// Ends it with SIGTERM, after which it must report success.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        ensure!(self.process.child.try_wait()?.is_none(), "it had exited before: {}", self.log());
        self.signal(Signal::TERM)?;
        ensure!(self.wait()?.success(), "it did not stop cleanly: {}", self.log());
        Ok(())
    }

    /// Kills it if it is running, and starts it again.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        let starts = self.starts();
        self.process.child = self.command.spawn()?;
        self.wait_for_start(starts + 1)
    }

    /// The sum of the samples whose name and labels begin with `prefix`.
    pub fn metric(&self, prefix: &str) -> anyhow::Result<f64> {
        http::metric(self.metrics, prefix)
    }

    /// The sum of the samples of the metric with exactly this name, which must exist.
    pub fn counter(&self, name: &str) -> anyhow::Result<u64> {
        let page = http::scrape(self.metrics)?;
        let samples = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        let sum = values.reduce(|sum, value| sum + value);
        Ok(sum.with_context(|| format!("the metric {name} is missing"))? as u64)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
