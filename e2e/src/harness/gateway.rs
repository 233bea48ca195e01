//! A small cluster on the loopback interface with a shared mount of each volume, and gateways to it.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tooling::{shell, tree};

use super::served::{Served, Up};
use super::wait;

/// A start or a stop that takes longer than this has failed.
const PATIENCE: Duration = Duration::from_secs(120);

const ANY_PORT: &str = "127.0.0.1:0";

/// One metadata replica, one agent and one client. Dropping it kills them.
pub struct GatewaySite {
    dir: PathBuf,
    _mounts: Served,
    _agent: Daemon,
    /// The metadata replica.
    pub metadata: Daemon,
}

/// A running gateway.
pub type Gateway = Daemon;

impl GatewaySite {
    /// Starts the cluster in an empty directory, and creates and mounts the volumes.
    pub fn start(dir: &Path, volumes: &[&str]) -> anyhow::Result<GatewaySite> {
        GatewaySite::start_after(dir, volumes, &[])
    }

    /// The same, but runs these `holdfast` commands before it mounts. Each is repeated until the cluster is ready for it.
    pub fn start_after(dir: &Path, volumes: &[&str], commands: &[&str]) -> anyhow::Result<GatewaySite> {
        let data = |name: &str| format!("--data={}", dir.join(name).display());
        shell::read(holdfast().args(["cert", "create-ca"]).arg(dir.join("ca")))?;
        let metadata =
            Daemon::start(dir, &["metadata", "serve", &data("metadata"), &certs(dir, "metadata", "node")?])?;
        let cluster = format!("--metadata={}", metadata.address());
        let agent = Daemon::start(dir, &["agent", &data("agent"), &cluster, &certs(dir, "agent", "node")?])?;
        for line in commands {
            wait::until(Duration::from_secs(60), line, || Ok(ask(dir, line).is_ok()))?;
        }
        let args =
            vec![cluster, certs(dir, "operator", "node")?, "--shared".into(), "--consistency=cached".into()];
        let mut up = Up { args, mount: dir.join("mounts/default"), ..Up::in_folder(dir, "") };
        for volume in volumes.iter().filter(|volume| **volume != "default") {
            up.also_mount(volume)?;
        }
        Ok(GatewaySite { dir: dir.to_owned(), _mounts: up.start()?, _agent: agent, metadata })
    }

    /// The mount point of a volume.
    pub fn mount(&self, volume: &str) -> PathBuf {
        self.dir.join("mounts").join(volume)
    }

    /// Runs a `holdfast` command against the metadata leader. The arguments are separated by spaces.
    pub fn ask(&self, line: &str) -> anyhow::Result<String> {
        ask(&self.dir, line)
    }

    /// The flags with which a client of this name reaches the cluster.
    pub fn client_flags(&self, node: &str) -> anyhow::Result<[String; 2]> {
        Ok([format!("--metadata={}", self.metadata.address()), certs(&self.dir, "client", node)?])
    }

    /// Starts a gateway, as [`Daemon::start`] does.
    pub fn gateway(&self, protocol: &str, name: &str, flags: &[&str]) -> anyhow::Result<Gateway> {
        let [cluster, certs] = self.client_flags(&format!("{name}.gateway"))?;
        Daemon::start(&self.dir, &[&["gateway", protocol, &cluster, &certs], flags].concat())
    }
}

fn holdfast() -> Command {
    Command::new(tree::holdfast())
}

fn ask(dir: &Path, line: &str) -> anyhow::Result<String> {
    shell::read(holdfast().args(line.split(' ')).arg("--data").arg(dir.join("metadata")))
}

/// Issues a certificate unless there is one, and returns its flag.
fn certs(dir: &Path, role: &str, node: &str) -> anyhow::Result<String> {
    let certs = dir.join(format!("{role}-{node}"));
    if !certs.exists() {
        shell::read(
            holdfast()
                .args(["cert", "create", "--role", role, "--node", node, "--ca"])
                .arg(dir.join("ca"))
                .arg(&certs),
        )?;
    }
    Ok(format!("--certs={}", certs.display()))
}

/// A `holdfast` server that prints its address when it is ready. Dropping it kills it.
pub struct Daemon {
    command: Command,
    child: Child,
    log: PathBuf,
    address: SocketAddr,
    metrics: SocketAddr,
}

impl Daemon {
    /// Starts `holdfast` with `--metrics` and, unless `args` have it, `--listen`. Returns when it is ready. Its log goes to `dir`.
    pub fn start(dir: &Path, args: &[&str]) -> anyhow::Result<Daemon> {
        Daemon::start_from(holdfast(), dir, args)
    }

    /// The same with the program and the environment of `command`.
    pub fn start_from(mut command: Command, dir: &Path, args: &[&str]) -> anyhow::Result<Daemon> {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let log = dir.join(format!("{}-{}.log", args[0], STARTED.fetch_add(1, Ordering::Relaxed)));
        let file = File::options().create(true).append(true).open(&log)?;
        // Chosen here, so that they stay the same at each restart.
        let free = [TcpListener::bind(ANY_PORT)?, TcpListener::bind(ANY_PORT)?];
        let (address, metrics) = (free[0].local_addr()?, free[1].local_addr()?);
        drop(free);
        command
            .args(args)
            .arg(format!("--metrics={metrics}"))
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        if args[0] != "up" && !args.iter().any(|arg| arg.starts_with("--listen")) {
            command.arg(format!("--listen={address}"));
        }
        let mut daemon = Daemon { child: command.spawn()?, command, log, address, metrics };
        daemon.wait_for_start(1)?;
        Ok(daemon)
    }

    /// How often it has become ready.
    pub fn starts(&self) -> usize {
        self.announced().len()
    }

    fn announced(&self) -> Vec<SocketAddr> {
        let log = self.log();
        let ready = log.lines().filter(|line| line.starts_with("ready:"));
        ready.map(|line| line.split(' ').find_map(|word| word.parse().ok()).unwrap_or(self.address)).collect()
    }

    /// Waits until it has become ready `count` times. If it exits instead, the error has its log.
    pub fn wait_for_start(&mut self, count: usize) -> anyhow::Result<()> {
        let address = wait::until_some(PATIENCE, "ready", || {
            ensure!(self.child.try_wait()?.is_none(), "it has exited");
            Ok(self.announced().get(count - 1).copied())
        });
        self.address = address.with_context(|| self.log())?;
        Ok(())
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// All that it has printed.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Waits until it has exited.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        wait::until_some(PATIENCE, "exited", || Ok(self.child.try_wait()?))
    }

    /// Ends it with SIGKILL.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.child.kill()?;
        self.wait().map(drop)
    }

    /// Ends it with SIGTERM, after which it must report success.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        ensure!(self.child.try_wait()?.is_none(), "it had exited before: {}", self.log());
        self.signal(Signal::TERM)?;
        ensure!(self.wait()?.success(), "it did not stop cleanly: {}", self.log());
        Ok(())
    }

    /// Kills it if it is running, and starts it again.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.kill()?;
        let starts = self.starts();
        self.child = self.command.spawn()?;
        self.wait_for_start(starts + 1)
    }

    /// The sum of the samples whose name and labels begin with `prefix`.
    pub fn metric(&self, prefix: &str) -> anyhow::Result<f64> {
        metric(self.metrics, prefix)
    }
}

/// The sum of the samples at an address whose name and labels begin with `prefix`.
pub fn metric(address: SocketAddr, prefix: &str) -> anyhow::Result<f64> {
    let (mut server, mut scrape) = (TcpStream::connect(address)?, String::new());
    server.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    server.read_to_string(&mut scrape)?;
    ensure!(scrape.contains("# EOF"), "no metrics: {scrape}");
    let samples = scrape.lines().filter(|line| line.starts_with(prefix));
    Ok(samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
