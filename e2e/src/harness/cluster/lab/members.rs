//! Membership: processes that join a cluster, are stopped for a while, or lose all of their data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tooling::shell;

use super::{BESIDE, LEADER, Lab, PORT, Part, Shape, Target, address, disk, gone, replicas};
use crate::harness::net::{Wan, sent_bytes};
use crate::harness::served;
use crate::harness::wait::until_some;

/// On a busy machine, an election can happen without a fault.
const ELECTION_MAX: Duration = Duration::from_secs(30);

impl Lab {
    /// Starts one more replica of the metadata, on a node of its own.
    pub fn add_metadata(&mut self, number: u8) -> anyhow::Result<()> {
        let count = self.state.shape.metadata;
        self.add_metadata_among(number, (count > 1).then(|| replicas(count)))
    }

    /// As [`Lab::add_metadata`], with this value of `--replicas`.
    pub(super) fn add_metadata_among(&mut self, number: u8, all: Option<String>) -> anyhow::Result<()> {
        let name = format!("metadata-{number}");
        let data = self.prepare(&name, "metadata", number, 4 * BESIDE)?;
        let listen = format!("{}:{PORT}", address("metadata", number));
        let args = ["metadata", "serve", "--data", &data, "--listen", &listen];
        let all = all.map(|all| format!("--replicas={all}"));
        self.add(&name, &args, &all.into_iter().chain(self.state.shape.flags[0].clone()).collect::<Vec<_>>())
    }

    /// Starts more replicas of the metadata, until there are so many. They are blank, and join those that there are.
    pub fn grow_metadata(&mut self, count: u8) -> anyhow::Result<()> {
        let before = std::mem::replace(&mut self.state.shape.metadata, count);
        (before + 1..=count).try_for_each(|number| self.add_metadata(number))
    }

    /// From their next start on all replicas of the metadata are told of all others.
    pub fn name_replicas(&mut self) -> anyhow::Result<()> {
        let all = format!("--replicas={}", replicas(self.state.shape.metadata));
        for part in self.state.parts.iter_mut().filter(|part| part.is_in_first_set()) {
            part.args.retain(|word| !word.starts_with("--replicas="));
            part.args.push(all.clone());
        }
        self.save()
    }

    /// Takes replicas of the metadata out of their group, and ends them for good. `by`: a replica that stays.
    pub fn remove_metadata(&mut self, by: &str, names: &[String]) -> anyhow::Result<()> {
        let places = names.iter().map(|name| self.address(name).map(|at| at.to_string()));
        let places = places.collect::<anyhow::Result<Vec<_>>>()?;
        let mut remove = Command::new(&self.state.program);
        remove.args(["metadata", "remove", "--data"]).arg(self.data(by)?).args(places);
        shell::read(&mut remove)?;
        for name in names {
            let part = self.state.parts.remove(self.position(name)?);
            self.end_part(&part)?;
            disk::end(&self.home(name));
            self.net.remove_one(name);
        }
        self.save()
    }

    /// Sets the consistency mode of the clients that are added from now on.
    pub fn set_consistency(&mut self, mode: &str) {
        self.state.shape.consistency = Some(mode.to_owned());
    }

    /// Gives a part one more argument, from its next start on.
    pub fn add_argument(&mut self, name: &str, argument: String) -> anyhow::Result<()> {
        let at = self.position(name)?;
        self.state.parts[at].args.push(argument);
        self.save()
    }

    /// The data directory of a part.
    pub fn data(&self, name: &str) -> anyhow::Result<&Path> {
        self.state.parts[self.position(name)?].value("--data").context("a part has data")
    }

    /// The replica of the metadata that leads, by its own words.
    pub fn leader(&self) -> anyhow::Result<String> {
        let replicas = self.state.parts.iter().filter(|part| part.is_in_first_set() && part.pid != 0);
        for part in replicas {
            let data = part.value("--data").context("a part has data")?;
            // One that is frozen says nothing.
            let mut ask = Command::new("timeout");
            ask.arg("2").arg(&self.state.program).args(["status", "--json", "--data"]).arg(data);
            let Ok(text) = shell::read(&mut ask) else { continue };
            let status: serde_json::Value = serde_json::from_str(&text).context("read the status")?;
            let own = self.address(&part.name)?.to_string();
            let all = status["metadata"]["replicas"].as_array().into_iter().flatten();
            let leads = |one: &serde_json::Value| one["state"] == "leads" && one["address"] == own.as_str();
            if self.state.shape.metadata == 1 || all.into_iter().any(leads) {
                return Ok(part.name.clone());
            }
        }
        anyhow::bail!("no replica of the metadata leads")
    }

    /// Runs a `holdfast` command on the data directory of the leading replica, and returns what it prints.
    pub fn ask_leader(&self, args: &[&str]) -> anyhow::Result<String> {
        self.command(&self.leader()?, args)
    }

    /// The bytes that all running agents have sent, as counted by the network interfaces of their namespaces.
    pub fn bytes_sent_by_agents(&self) -> anyhow::Result<u64> {
        let agents = self.state.parts.iter().filter(|part| part.name.starts_with("agent-") && part.pid != 0);
        agents.map(|part| sent_bytes(format!("/proc/{}", part.pid).as_ref())).sum()
    }

    /// A counter of a mounted volume in a client's status, by its JSON pointer. It is 0 until the volume is listed.
    pub fn volume_counter(&self, client: u8, volume: &str, pointer: &str) -> anyhow::Result<u64> {
        let status = self.status(&format!("client-{client}"))?;
        let entry = status["volumes"].as_array().into_iter().flatten().find(|entry| entry["name"] == volume);
        entry.map_or(Ok(0), |entry| served::number(entry, pointer))
    }

    /// The open sessions, as `holdfast session list --json` has them.
    pub fn sessions(&self) -> anyhow::Result<Vec<serde_json::Value>> {
        serde_json::from_str(&self.ask_leader(&["session", "list", "--json"])?).context("read the sessions")
    }

    /// The same by its own name, if it is the leader that is meant: that one changes.
    pub fn name(&self, target: &Target) -> anyhow::Result<Target> {
        match target.0 == LEADER {
            true => until_some(ELECTION_MAX, "a leader", || Ok(self.leader().ok())).map(Target),
            false => Ok(target.clone()),
        }
    }
    /// Starts one more process with disks, on a node of its own.
    pub fn add_agent(&mut self, number: u8) -> anyhow::Result<()> {
        self.add_agent_with(number, &[])
    }

    /// Like [`Lab::add_agent`], with further flags for this agent alone.
    pub fn add_agent_with(&mut self, number: u8, flags: &[String]) -> anyhow::Result<()> {
        let Shape { disks, capacity, .. } = self.state.shape;
        let name = format!("agent-{number}");
        ensure!(self.state.parts.iter().all(|part| part.name != name), "there is an {name} already");
        let data = self.prepare(&name, "agent", number, BESIDE + capacity * u64::from(disks))?;
        let listen = format!("{}:{PORT}", address("agent", number));
        let (service, size) = (self.service(), capacity.to_string());
        let args =
            ["agent", "--data", &data, "--listen", &listen, "--metadata", &service, "--capacity", &size];
        let more: Vec<String> = (1..=disks)
            .map(|disk| format!("--disk={data}-disk-{disk}"))
            .chain(self.state.shape.flags[1].clone())
            .chain(flags.iter().cloned())
            .collect();
        self.add(&name, &args, &more)
    }

    /// Gives the disks of a stopped agent to the agent `number`, which must be added next. The lab must have plain disks.
    pub fn pass_disks(&self, from: &str, number: u8) -> anyhow::Result<()> {
        let home = self.home(&format!("agent-{number}"));
        fs::create_dir_all(&home).with_context(|| format!("make {}", home.display()))?;
        (1..=self.state.shape.disks).try_for_each(|disk| {
            let name = format!("data-disk-{disk}");
            fs::rename(self.home(from).join(&name), home.join(&name))
                .with_context(|| format!("move a disk of {from}"))
        })
    }

    /// Starts a client that mounts each volume in a directory of its name below [`Lab::mount`]. If the client has run before, it
    /// must be stopped, and keeps its node and its data directory.
    pub fn start_client(&mut self, number: u8, volumes: &[String], flags: &[String]) -> anyhow::Result<()> {
        let name = format!("client-{number}");
        match self.state.parts.iter().position(|part| part.name == name) {
            Some(at) => ensure!(self.state.parts.remove(at).pid == 0, "{name} is still running"),
            None => _ = self.prepare(&name, "client", number, 0)?,
        }
        let mut more = flags.to_vec();
        for volume in volumes {
            let mount = self.mount(number).join(volume);
            fs::create_dir_all(&mount).context("create a mount point")?;
            more.push(format!("--mount={volume}={}", mount.display()));
        }
        let (data, service) = (self.text(&format!("{name}/data")), self.service());
        self.add(&name, &["up", "--data", &data, "--metadata", &service], &more)
    }

    /// Has a client create a volume without any options by mounting it, and removes the client. That takes an operator's certificate.
    pub fn create_by_mount(&mut self, number: u8, volume: &str) -> anyhow::Result<()> {
        let name = format!("client-{number}");
        self.prepare(&name, "operator", number, 0)?;
        let mount = self.mount(number);
        fs::create_dir_all(&mount).context("create a mount point")?;
        let (data, service) = (self.text(&format!("{name}/data")), self.service());
        let at = format!("--mount={volume}={}", mount.display());
        self.add(&name, &["up", "--data", &data, "--metadata", &service], &[at])?;
        self.remove_client(number)
    }

    /// Starts `holdfast gateway` with these arguments. Faults address it as `client-NUMBER`.
    pub fn add_gateway(&mut self, number: u8, args: &[&str]) -> anyhow::Result<()> {
        let (name, node) = (format!("client-{number}"), format!("node-{number}.gateway"));
        fs::create_dir_all(self.home(&name)).context("create the gateway's directory")?;
        self.net.add(&name, address("client", number))?;
        self.launcher().certify(&self.home("ca"), &self.home(&name).join("certs"), "client", &node)?;
        self.add(&name, &[&["gateway"], args].concat(), &[format!("--metadata={}", self.service())])
    }

    /// Starts `holdfast replicator` with these flags. Faults address it as `client-NUMBER`. If it has run before, it must have been
    /// removed.
    pub fn add_replicator(&mut self, number: u8, flags: &[String]) -> anyhow::Result<()> {
        let name = format!("client-{number}");
        let data = self.prepare(&name, "replicator", number, 0)?;
        let (listen, service) = (format!("{}:{PORT}", address("client", number)), self.service());
        self.add(&name, &["replicator", "--data", &data, "--listen", &listen, "--metadata", &service], flags)
    }

    /// SIGTERM, and no new start.
    pub fn shut_down(&mut self, target: &Target) -> anyhow::Result<()> {
        for at in self.find_parts(target)? {
            let part = &mut self.state.parts[at];
            let pid = Pid::from_raw(part.pid as i32).context("it does not run")?;
            kill_process(pid, Signal::TERM).context("stop a process")?;
            gone(part, pid)?;
            part.pid = 0;
        }
        self.save()
    }

    /// Uses this binary for all later commands and starts. Running processes keep theirs.
    pub fn set_program(&mut self, program: &Path) -> anyhow::Result<()> {
        self.state.program = program.to_path_buf();
        self.save()
    }

    /// Adds the network of a server that is no part of the cluster. Returns the path of its namespace.
    pub fn add_outsider(&self, address: std::net::Ipv4Addr) -> anyhow::Result<PathBuf> {
        self.net.add(super::OUTSIDER, address).map(|()| self.net.host(super::OUTSIDER).0)
    }

    /// Puts these processes into two zones, and the rest into a third. See [`Wan::start`].
    pub fn divide_into_zones(
        &self,
        zones: [&[String]; 2],
        round_trips: [Duration; 2],
    ) -> anyhow::Result<Wan> {
        Wan::start(&self.net.switch, zones, round_trips)
    }

    /// SIGKILL, and no new start.
    pub fn stop(&mut self, target: &Target) -> anyhow::Result<()> {
        for at in self.find_parts(target)? {
            self.end_part(&self.state.parts[at])?;
            self.state.parts[at].pid = 0;
        }
        self.save()
    }

    /// Starts what was stopped.
    pub fn resume(&mut self, target: &Target) -> anyhow::Result<()> {
        let mut parts = self.find_parts(target)?;
        parts.retain(|at| self.state.parts[*at].pid == 0);
        parts.into_iter().try_for_each(|at| self.run(at))
    }

    /// Removes all that agents and replicas have that were stopped: their data directories and their disks.
    pub fn wipe(&self, target: &Target) -> anyhow::Result<()> {
        self.each(target, |part| {
            ensure!(
                part.pid == 0 && !part.name.starts_with("client-"),
                "{} is no agent or replica that was stopped",
                part.name
            );
            let data = part.value("--data").context("a part has data")?;
            fs::remove_dir_all(data).with_context(|| format!("remove {}", data.display()))?;
            let disks = part.args.iter().filter_map(|word| word.strip_prefix("--disk="));
            disks.map(PathBuf::from).try_for_each(|disk| {
                fs::remove_file(&disk).with_context(|| format!("remove {}", disk.display()))
            })
        })
    }
}

impl Part {
    /// What follows a flag among its arguments.
    pub(super) fn value(&self, flag: &str) -> Option<&Path> {
        self.args.iter().skip_while(|word| *word != flag).nth(1).map(Path::new)
    }
}
