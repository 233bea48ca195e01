//! A cluster on loopback with one metadata replica, one volume and one client.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use super::{Binary, Run, usage};
use crate::harness::launch::Launcher;
use crate::harness::loopback::{Agent, Daemon, Loopback};
use crate::harness::net::{Link, free_addresses};
use crate::harness::served::{Served, Up};
use crate::harness::{http, wait};

/// How long a cluster may take to reach a state.
const PATIENCE: Duration = Duration::from_secs(180);

/// The pause between commands that ask for a state. They cost processor time.
const POLL: Duration = Duration::from_millis(100);

/// What differs between clusters.
#[derive(Clone, Default)]
pub struct Setup {
    /// Makes all connections to agents, and those from the client to the metadata replica, pass through proxies.
    pub link: Option<Arc<Link>>,
    /// The number of agents besides the first.
    pub more_agents: usize,
    pub metadata_flags: Vec<String>,
    pub agent_flags: Vec<String>,
    pub client_flags: Vec<String>,
    /// The flags of `volume create`.
    pub volume_flags: &'static [&'static str],
    /// The value of `HOLDFAST_TEST_TUNING`.
    pub tuning: String,
}

/// A client that is stopped when this is dropped. A kill would leave its engine and its mount.
pub struct SecondClient(Daemon);

impl Drop for SecondClient {
    fn drop(&mut self) {
        if let Err(error) = self.0.stop() {
            eprintln!("cannot stop the second client: {error:#}");
        }
    }
}

/// A running cluster. Dropping it kills its processes.
pub struct Cluster {
    client: Option<(Served, SocketAddr)>,
    pub servers: Loopback,
    agents_started: usize,
    program: PathBuf,
    setup: Setup,
}

impl Cluster {
    /// Starts the servers in a new directory, and creates the volume.
    pub fn start(dir: &Path, binary: &Binary, setup: Setup) -> anyhow::Result<Cluster> {
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let (program, link) = (binary.path.clone(), setup.link.clone());
        let mut servers =
            Loopback::start(dir, Launcher::new(&program), "metadata", &setup.metadata_flags, link)?;
        servers.launcher = servers.launcher.tuned(&setup.tuning);
        let mut cluster = Cluster { client: None, servers, agents_started: 0, program, setup };
        let agents = 1 + cluster.setup.more_agents;
        (0..agents).try_for_each(|_| cluster.add_agent())?;
        cluster.wait_for("all disks", &["disk", "list"], |disks| disks[agents - 1]["state"] == "ok")?;
        cluster.ask(&[&["volume", "create", "default"], cluster.setup.volume_flags].concat())?;
        Ok(cluster)
    }

    /// Starts one for each binary.
    pub fn of_each_binary(run: &Run<'_>, setup: &Setup) -> anyhow::Result<Vec<(&'static str, Cluster)>> {
        let start = |binary: &Binary| {
            Ok((binary.name, Cluster::start(&run.home(binary.name), binary, setup.clone())?))
        };
        run.binaries.iter().map(start).collect()
    }

    /// Starts one more agent, on a node of its own.
    pub fn add_agent(&mut self) -> anyhow::Result<()> {
        self.agents_started += 1;
        let node = format!("agent-{}", self.agents_started);
        let flags = [&["--capacity=2GiB".into()], &self.setup.agent_flags[..]].concat();
        self.servers.add_agent(&node, &node, &flags)
    }

    /// Kills the oldest agent, deletes its data, and retires its disk.
    pub fn lose_agent(&mut self) -> anyhow::Result<()> {
        let Agent { node, mut daemon, .. } = self.servers.agents.remove(0);
        let disks = self.ask_json(&["disk", "list"])?;
        let disk = disks.as_array().into_iter().flatten().find(|disk| disk["node"] == node.as_str());
        let disk = disk.and_then(|disk| disk["uuid"].as_str()).context("find the agent's disk")?;
        daemon.kill()?;
        fs::remove_dir_all(self.servers.dir.join(&node))?;
        self.ask(&["disk", "fail", disk]).map(drop)
    }

    /// Starts a new client, which has nothing cached, and returns its mount point.
    pub fn mount(&mut self) -> anyhow::Result<PathBuf> {
        self.mount_with(&[])
    }

    /// The same with further flags for this client.
    pub fn mount_with(&mut self, flags: &[String]) -> anyhow::Result<PathBuf> {
        self.unmount()?;
        let ([metadata, certs], [metrics]) =
            (self.servers.client_flags("operator", "client")?, free_addresses()?);
        let mut args = vec![metadata, certs, format!("--metrics={metrics}")];
        args.extend(self.setup.client_flags.iter().chain(flags).cloned());
        let (program, tuning) = (self.program.clone(), self.setup.tuning.clone());
        let up = Up { args, program, tuning, ..Up::in_folder(&self.servers.dir, "") };
        self.client = Some((up.start()?, metrics));
        Ok(up.mount)
    }

    /// Starts a client on a second node, which creates a volume and mounts it on a directory.
    pub fn mount_on_second_node(&self, volume: &str, dir: &Path) -> anyhow::Result<SecondClient> {
        let args = [
            "up",
            &self.servers.client_flags("operator", "second")?[1],
            &format!("--data={}", self.servers.dir.join("second").display()),
            &format!("--metadata={}", self.servers.metadata.address()),
            &format!("--mount={volume}={}", dir.display()),
        ];
        Daemon::start_from(Command::new(&self.program), &self.servers.dir, &args).map(SecondClient)
    }

    /// Stops the client if it runs.
    pub fn unmount(&mut self) -> anyhow::Result<()> {
        self.client.take().map_or(Ok(()), |(served, _)| served.stop().map(drop))
    }

    /// Works on a new mount, and stops the client afterward, so that it does nothing during the turns of others.
    pub fn mounted<T>(
        &mut self,
        work: impl FnOnce(&Cluster, &Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mount = self.mount()?;
        let result = work(self, &mount)?;
        self.unmount().map(|()| result)
    }

    /// The processes of the client.
    pub fn client_pids(&self) -> Vec<u32> {
        self.client.iter().flat_map(|(served, _)| usage::family(served.pid())).collect()
    }

    /// The processes of the client and the agents.
    pub fn data_pids(&self) -> Vec<u32> {
        self.client_pids()
            .into_iter()
            .chain(self.servers.agents.iter().map(|agent| agent.daemon.pid()))
            .collect()
    }

    /// The sum of the client's samples that begin with `prefix`.
    pub fn client_metric(&self, prefix: &str) -> anyhow::Result<f64> {
        http::metric(self.client.as_ref().context("the volume is not mounted")?.1, prefix)
    }

    /// Runs a `holdfast` command against the metadata replica.
    pub fn ask(&self, args: &[&str]) -> anyhow::Result<String> {
        self.servers.ask(args)
    }

    fn ask_json(&self, args: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.ask(&[args, &["--json"]].concat())?)?)
    }

    /// Repeats a command until its JSON output meets a condition.
    pub fn wait_for(&self, what: &str, args: &[&str], is_met: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        wait::pausing(POLL).until(PATIENCE, what, || Ok(is_met(&self.ask_json(args)?)))
    }
}
