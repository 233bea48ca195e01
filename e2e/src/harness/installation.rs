//! Holdfast installed on simulated machines: alone on one, or as a cluster on three.

use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use crate::harness::launch::Launcher;
use crate::harness::machines::{Job, Machine, Machines};

/// The addresses of the metadata replicas of a cluster.
pub const REPLICAS: &str = "10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400";

/// The mount point on every machine.
pub const MOUNT: &str = "/mnt/holdfast";

/// The kind of an installation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    /// `holdfast up` with its defaults.
    OneMachine,
    /// A metadata replica, an agent and a client on each of three machines. The first client mounts the volume `exclusive`, and
    /// the other two mount `shared`.
    Cluster,
}

/// The kind of a Holdfast process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// `holdfast up` without a cluster.
    Up,
    /// `holdfast metadata serve`.
    Metadata,
    /// `holdfast agent`.
    Agent,
    /// `holdfast up` as a client of a cluster.
    Client,
}

impl Role {
    /// The role in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Role::Up => "up",
            Role::Metadata => "metadata",
            Role::Agent => "agent",
            Role::Client => "client",
        }
    }

    /// The data directory.
    pub fn data(self) -> String {
        format!("/var/lib/holdfast/{}", self.name())
    }

    /// The loopback address of `--metrics`.
    pub fn metrics(self) -> String {
        format!("127.0.0.1:{}", 7490 + self as u16)
    }

    fn args(self, machine: &Machine) -> String {
        let (address, certs) = (&machine.address, format!("--certs /etc/holdfast/{}", self.name()));
        let member = format!("{certs} --metadata {REPLICAS}");
        let words = match self {
            Role::Up => format!("up --mount {MOUNT}"),
            Role::Metadata => format!("metadata serve {certs} --listen {address}:7400 --replicas {REPLICAS}"),
            Role::Agent => format!("agent {member} --listen {address}:7401 --capacity 256MiB"),
            Role::Client if machine.name == "node-1" => {
                format!("up {member} --mount exclusive={MOUNT} --redundancy replica:2")
            }
            Role::Client => format!("up {member} --mount shared={MOUNT} --redundancy replica:3 --shared"),
        };
        format!("{words} --data {} --metrics {}", self.data(), self.metrics())
    }
}

/// Machines with Holdfast on them. Dropping the installation kills all its processes.
pub struct Installation {
    /// The machines.
    pub machines: Machines,
    /// The value of `HOLDFAST_TEST_TUNING` for processes that start from now on.
    pub tuning: &'static str,
    /// Further flags, each after a space, for processes that start from now on.
    pub flags: &'static str,
    layout: Layout,
    /// The running processes in the order of their start, each with the index of its machine.
    jobs: Vec<(usize, Job)>,
}

impl Installation {
    /// Prepares the machines and starts no Holdfast process. If `dir` contains a cluster's data, the new certificates are for that
    /// cluster.
    pub fn prepare(dir: &Path, layout: Layout, binary: &Path) -> anyhow::Result<Installation> {
        let machines = Machines::start(dir, if layout == Layout::Cluster { 3 } else { 1 }, binary)?;
        for machine in &machines.all {
            machine.run(&format!("mkdir -p /var/lib/holdfast {MOUNT}"))?;
        }
        if layout == Layout::Cluster {
            issue_certificates(&machines)?;
        }
        Ok(Installation { machines, tuning: "", flags: "", layout, jobs: Vec::new() })
    }

    /// The processes on each machine, in the order of their start.
    pub fn roles(&self) -> &'static [Role] {
        match self.layout {
            Layout::OneMachine => &[Role::Up],
            Layout::Cluster => &[Role::Metadata, Role::Agent, Role::Client],
        }
    }

    /// Starts all processes and waits until the mounts are ready.
    pub fn start(&mut self) -> anyhow::Result<()> {
        for &role in self.roles() {
            let mut starting = Vec::new();
            for (index, machine) in self.machines.all.iter().enumerate() {
                let script =
                    Launcher::new("holdfast").tuned(self.tuning).script(&(role.args(machine) + self.flags));
                starting.push((index, machine.spawn(&script)?));
            }
            starting.iter_mut().try_for_each(|(_, job)| job.wait_ready())?;
            self.jobs.extend(starting);
        }
        Ok(())
    }

    /// Stops all processes cleanly, clients first.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.jobs.drain(..).rev().try_for_each(|(index, job)| self.machines.all[index].stop(job))
    }

    /// Powers off one machine.
    pub fn power_off(&mut self, index: usize) -> anyhow::Result<()> {
        self.machines.all[index].power_off()?;
        self.jobs.extract_if(.., |(on, _)| *on == index).try_for_each(|(_, mut job)| job.wait().map(drop))
    }
}

/// Runs `holdfast` with these arguments and parses its output.
pub fn json(machine: &Machine, args: &str) -> anyhow::Result<Value> {
    let text = machine.run(&format!("holdfast {args}"))?;
    serde_json::from_str(&text).with_context(|| format!("parse the output of `holdfast {args}`"))
}

/// Issues the certificates of all roles. If the first machine has metadata, they are for its cluster.
pub fn issue_certificates(machines: &Machines) -> anyhow::Result<()> {
    let (first, data) = (&machines.all[0], Role::Metadata.data());
    let mut cluster = String::new();
    if first.path(&data).exists() {
        let identity = json(first, &format!("dump --data {data} cluster"))?;
        cluster = format!("--cluster {}", identity["cluster"].as_str().context("find the cluster ID")?);
    }
    machines.issue_certificates("/etc/holdfast", &cluster)
}
