//! The cluster under test together with its model, and the means that all actions share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::Random;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use status::admin::{JobReport, PathRule};
use status::{DiskState, Report, SessionReport};
use tooling::{shell, tree};

use super::model::{Model, State};
use super::reports::{Key, Reports};
use crate::harness::cache_disk::CacheDisk;
use crate::harness::cluster::{Lab, Shape, Target};
use crate::harness::s3::{self, S3};
use crate::harness::served;
use crate::harness::wait;
use crate::system::shared::nodes::target;

/// The deadline of any command or condition. It is generous because other tests run at the same time.
const DEADLINE: Duration = Duration::from_secs(120);

/// The pause between two looks at a condition, each of which starts a process.
const LOOK: Duration = Duration::from_millis(150);

/// The classes of the disks. Each has at least two nodes between two actions, so that the widest erasure code has four.
pub const CLASSES: [&str; 2] = ["ssd", "hdd"];

const TUNING: &str = "cold_ms=8000,follow_ms=2000,repack_all=1,raft_log_bytes=16777216,journal_bytes=8388608,segment_bytes=1048576";

/// The metadata replica. Where there are several, commands for it go to the leader.
pub const METADATA: &str = "metadata-1";

/// The number of the only client. An agent has it only if an action asks for that.
pub const CLIENT: u8 = 250;

const BUCKET_SERVER: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);

/// What `policy get` promises for a volume.
#[derive(Deserialize)]
pub struct Policy {
    pub redundancy: String,
    pub paths: Vec<PathRule>,
    /// The options that are set, by name.
    pub options: BTreeMap<String, String>,
    /// What the check of its data has found.
    #[serde(default)]
    pub stored: serde_json::Value,
}

pub struct World {
    pub lab: Lab,
    /// Dropped after the lab, whose client uses it.
    cache_disk: CacheDisk,
    pub dir: PathBuf,
    pub model: Model,
    /// The model at the time of the metadata backup, if there is one.
    pub backup: Option<Model>,
    /// For each family of clones, the fewest lost nodes that any of its policies has ever tolerated.
    pub weakest: BTreeMap<String, usize>,
    /// The most disks that were destroyed at once.
    pub worst_loss: usize,
    /// The numbers of the running agents, oldest first. Each is a node with one disk.
    pub agents: Vec<u8>,
    /// The class of each agent that has ever run.
    pub classes: BTreeMap<u8, &'static str>,
    /// The store of tiers and volume backups.
    pub s3: S3,
    /// Whether the cluster has a bucket for tiers.
    pub has_bucket: bool,
    /// The choices of the current step.
    pub random: Random,
    /// The seed and the number of the current step, for the output.
    pub step: String,
    /// The command lines that the current step has run.
    pub commands: Vec<String>,
    /// How often each action was done, and what audits and faults have seen.
    pub seen: BTreeMap<&'static str, u64>,
    /// What the tools said at the last audit, and what could not be read.
    pub last_audit: Option<(Reports, BTreeSet<Key>)>,
    /// The number of metadata replicas.
    pub replicas: u8,
    /// Whether the cluster has a second set of metadata servers.
    pub has_sets: bool,
    mounted: BTreeSet<String>,
    last_agent: u8,
    last_number: u32,
}

impl World {
    /// Starts a cluster with one storage node, and so many metadata replicas.
    pub fn start(dir: &Path, has_bucket: bool, replicas: u8) -> anyhow::Result<World> {
        let address = SocketAddr::from((BUCKET_SERVER, 9_000));
        let mut shape = Shape {
            metadata: replicas,
            agents: 0,
            clients: 0,
            plain_disks: true,
            capacity: 256 << 20,
            tuning: TUNING.into(),
            ..Shape::for_tests()
        };
        if has_bucket {
            let (store, key) = s3::flags(&dir.join("s3"), address)?;
            shape.flags = [[store.clone(), vec![key, "--rpo-seconds=4".into()]].concat(), store];
        }
        fs::write(dir.join("keys"), format!("1:{}", "k".repeat(32))).context("write the key file")?;
        let cache_disk = CacheDisk::create(dir, "cache", 512 << 20)?;
        let lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
        let mut world = World {
            s3: S3::start_in(&dir.join("s3"), &lab.add_outsider(BUCKET_SERVER)?, address, false)?,
            has_bucket,
            lab,
            cache_disk,
            dir: dir.to_owned(),
            model: Model::default(),
            backup: None,
            weakest: BTreeMap::new(),
            worst_loss: 0,
            agents: Vec::new(),
            classes: BTreeMap::new(),
            random: Random::new(0),
            step: "start".into(),
            commands: Vec::new(),
            seen: BTreeMap::new(),
            last_audit: None,
            replicas,
            has_sets: false,
            mounted: BTreeSet::new(),
            last_agent: 1,
            last_number: 0,
        };
        world.add_agent(1, CLASSES[0])?;
        world.await_agents().map(|()| world)
    }

    /// Prints what the current step does.
    pub fn note(&self, what: impl Display) {
        println!("mixed: {}: {what}", self.step);
    }

    pub fn count(&mut self, what: &'static str, times: usize) {
        *self.seen.entry(what).or_default() += times as u64;
    }

    /// A number for a new file or name.
    pub fn number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    pub fn choose<T>(&mut self, from: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all: Vec<T> = from.into_iter().collect();
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len())))
    }

    pub fn choose_volume(&mut self, state: State) -> Option<String> {
        self.choose(self.model.names(|volume| volume.state == state))
    }

    /// Runs a command on a data directory, whatever its exit code. The words are separated by spaces.
    pub fn output_on(&self, part: &str, line: &str) -> anyhow::Result<Output> {
        let mut command = Command::new("timeout");
        command.arg(DEADLINE.as_secs().to_string()).arg(tree::holdfast()).args(line.split(' '));
        let part = match part == METADATA && self.replicas > 1 {
            true => self.eventually(|| self.lab.leader())?,
            false => part.to_owned(),
        };
        let output = shell::output(command.arg("--data").arg(self.lab.data(&part)?))?;
        let is_orderly = matches!(output.status.code(), Some(0..=2));
        ensure!(is_orderly, "`{line}` hangs or crashes: {}\n{}", output.status, shell::printed(&output));
        Ok(output)
    }

    /// Runs a command that must succeed, without printing it.
    pub fn ask(&self, line: &str) -> anyhow::Result<String> {
        let output = self.output_on(METADATA, line)?;
        ensure!(output.status.success(), "`{line}` failed: {}", shell::printed(&output));
        Ok(String::from_utf8(output.stdout)?)
    }

    pub fn json<T: DeserializeOwned>(&self, line: &str) -> anyhow::Result<T> {
        serde_json::from_str(&self.ask(&format!("{line} --json"))?).with_context(|| format!("parse `{line}`"))
    }

    /// Runs a command of the history, which must succeed.
    pub fn run(&mut self, line: &str) -> anyhow::Result<String> {
        self.note(line);
        self.commands.push(line.to_owned());
        self.ask(line)
    }

    /// As [`World::run`], on the data directory of the first metadata replica while all are stopped.
    pub fn run_offline(&mut self, line: &str) -> anyhow::Result<()> {
        self.note(line);
        self.commands.push(line.to_owned());
        self.lab.command(METADATA, &line.split(' ').collect::<Vec<_>>()).map(drop)
    }

    /// Runs a command of the history that the cluster may refuse. Returns its output if it succeeds.
    pub fn attempt(&mut self, line: &str) -> anyhow::Result<Option<String>> {
        self.note(line);
        self.commands.push(line.to_owned());
        let output = self.output_on(METADATA, line)?;
        let printed = shell::printed(&output);
        ensure!(output.status.code() != Some(2), "`{line}` is not a valid command: {printed}");
        if !output.status.success() {
            self.note(format_args!("refused: {}", printed.lines().last().unwrap_or_default()));
        }
        Ok(output.status.success().then_some(printed))
    }

    /// Repeats `look` until it succeeds. Its last error says what is missing at the deadline.
    pub fn eventually<T>(&self, look: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        wait::every(LOOK).until_ok(DEADLINE, look)
    }

    pub fn status(&self) -> anyhow::Result<Report> {
        self.json("status")
    }

    /// The ID of an agent's disk.
    pub fn disk(&self, agent: u8) -> anyhow::Result<String> {
        let disk = self.status()?.disks.into_iter().find(|disk| disk.node == Some(node(agent)));
        disk.map(|disk| disk.uuid.to_string()).with_context(|| format!("{} has no disk", node(agent)))
    }

    /// Starts a storage node with a disk of this class.
    pub fn add_agent(&mut self, number: u8, class: &'static str) -> anyhow::Result<()> {
        self.note(format_args!("add {} with class {class}", node(number)));
        self.classes.insert(number, class);
        self.agents.push(number);
        self.lab.add_agent_with(number, &[format!("--disk-class={class}")])
    }

    /// Starts a storage node with a new number, and returns that.
    pub fn add_next_agent(&mut self, class: &'static str) -> anyhow::Result<u8> {
        self.last_agent += 1;
        self.add_agent(self.last_agent, class).map(|()| self.last_agent)
    }

    /// Stops a storage node, and starts a new one with its disk. Returns the new number.
    pub fn rename_agent(&mut self, number: u8) -> anyhow::Result<u8> {
        self.note(format_args!("move the disk of {}", node(number)));
        self.agents.retain(|other| *other != number);
        self.lab.stop(&agent(number)?)?;
        self.await_agents()?;
        self.lab.pass_disks(&format!("agent-{number}"), self.last_agent + 1)?;
        let new = self.add_next_agent(self.classes[&number])?;
        self.await_agents().map(|()| new)
    }

    /// Grows the cluster from one storage node to two of each class.
    pub fn add_first_nodes(&mut self) -> anyhow::Result<()> {
        [1, 0, 1].into_iter().try_for_each(|class| self.add_next_agent(CLASSES[class]).map(drop))?;
        self.await_agents()
    }

    /// Starts a storage node that can take the place of another one, whatever the classes that volumes ask for.
    pub fn add_peer_of(&mut self, number: u8) -> anyhow::Result<()> {
        self.add_next_agent(self.classes[&number])?;
        self.await_agents()
    }

    /// Kills an agent and erases its disk.
    pub fn erase(&mut self, number: u8) -> anyhow::Result<()> {
        self.note(format_args!("erase {}", node(number)));
        self.agents.retain(|other| *other != number);
        self.lab.stop(&agent(number)?)?;
        self.lab.wipe(&agent(number)?)
    }

    /// Waits until the leader serves, and uses the disks of exactly the running agents.
    pub fn await_agents(&self) -> anyhow::Result<()> {
        let running: BTreeSet<String> = self.agents.iter().copied().map(node).collect();
        self.eventually(|| {
            let Report { disks, metadata, .. } = self.status()?;
            ensure!(metadata.is_some_and(|metadata| metadata.feature_level > 0), "the feature level is 0");
            let working =
                disks.into_iter().filter(|disk| matches!(disk.state, DiskState::Ok | DiskState::Filling));
            let working: BTreeSet<String> = working.filter_map(|disk| disk.node).collect();
            ensure!(working == running, "the disks of {working:?} work, but {running:?} are running");
            Ok(())
        })
    }

    /// Waits for the end of all rebuilds.
    pub fn await_copies(&self) -> anyhow::Result<()> {
        self.await_agents()?;
        self.eventually(|| {
            let data = self.status()?.data;
            ensure!(data.slots_absent + data.slots_filling == 0, "the rebuild has not ended: {data:?}");
            Ok(())
        })
    }

    /// The output of `policy get`.
    pub fn policy(&self, volume: &str) -> anyhow::Result<Policy> {
        self.json(&format!("policy get {volume}"))
    }

    pub fn active_jobs(&self) -> anyhow::Result<Vec<JobReport>> {
        let jobs: Vec<JobReport> = self.json("job list")?;
        Ok(jobs.into_iter().filter(|job| job.state.is_active()).collect())
    }

    pub fn await_jobs(&self) -> anyhow::Result<()> {
        self.eventually(|| {
            let jobs = self.active_jobs()?;
            ensure!(jobs.is_empty(), "these jobs have not ended: {jobs:?}");
            Ok(())
        })
    }

    pub fn mount_point(&self, volume: &str) -> PathBuf {
        self.lab.mount(CLIENT).join(volume)
    }

    /// Mounts exactly these volumes in a new client. Its caches are empty, except for the read cache on its disk.
    pub fn mount(&mut self, volumes: Vec<String>) -> anyhow::Result<()> {
        self.unmount()?;
        if !volumes.is_empty() {
            let key = format!("--key-file={}", self.dir.join("keys").display());
            let cache = format!("--read-cache-dir={}", self.cache_disk.mount.display());
            self.lab.start_client(CLIENT, &volumes, &[key, cache, "--read-cache=256MiB".into()])?;
        }
        self.mounted = volumes.into_iter().collect();
        Ok(())
    }

    /// Empties the read cache, and mounts the same volumes in a new client. All reads then need the disks.
    pub fn empty_caches(&mut self) -> anyhow::Result<()> {
        if self.mounted.is_empty() {
            return Ok(());
        }
        let output = self.output_on(&format!("client-{CLIENT}"), "cache drop")?;
        ensure!(output.status.success(), "`cache drop` failed: {}", shell::printed(&output));
        self.mount(self.mounted.iter().cloned().collect())
    }

    /// The volumes whose files may be changed now.
    pub fn usable(&self) -> Vec<String> {
        self.model.names(|volume| volume.state == State::Live && !volume.has_logged_writes)
    }

    /// Returns the mount point of a usable volume, and mounts it if necessary.
    pub fn mounted(&mut self, volume: &str) -> anyhow::Result<PathBuf> {
        if !self.mounted.contains(volume) {
            self.mount(self.usable())?;
        }
        Ok(self.mount_point(volume))
    }

    /// Stops the client if it has this volume mounted.
    pub fn release(&mut self, volume: &str) -> anyhow::Result<()> {
        if self.mounted.contains(volume) { self.unmount() } else { Ok(()) }
    }

    pub fn unmount(&mut self) -> anyhow::Result<()> {
        if std::mem::take(&mut self.mounted).is_empty() { Ok(()) } else { self.lab.shut_down(&client()?) }
    }

    /// Makes all writes durable, so that the model is exact after a crash.
    pub fn sync(&self) -> anyhow::Result<()> {
        self.mounted.iter().try_for_each(|volume| {
            shell::read(Command::new(tree::holdfast()).arg("sync").arg(self.mount_point(volume))).map(drop)
        })
    }

    pub fn kill_client(&mut self) -> anyhow::Result<()> {
        self.lab.stop(&client()?)?;
        std::mem::take(&mut self.mounted).iter().for_each(|volume| served::detach(&self.mount_point(volume)));
        Ok(())
    }

    /// Ends the sessions of a client that is gone, instead of waiting for their timeout.
    pub fn evict_sessions(&mut self) -> anyhow::Result<()> {
        let sessions: Vec<SessionReport> = self.json("session list")?;
        sessions
            .iter()
            .try_for_each(|session| self.attempt(&format!("session evict {} --yes", session.id)).map(drop))
    }
}

pub fn node(number: u8) -> String {
    format!("node-{number}")
}

pub fn agent(number: u8) -> anyhow::Result<Target> {
    target(&format!("agent-{number}"))
}

fn client() -> anyhow::Result<Target> {
    target(&format!("client-{CLIENT}"))
}
