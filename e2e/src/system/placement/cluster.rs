//! The cluster of these suites, and two ways to see where data lies that do not depend on the cluster's own reports.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;
use serde_json::Value;
use status::admin::{JobReport, Policy};
use status::location::DataLocation;
use status::{DiskState, Report};
use tooling::shell;

use crate::harness::cluster::{Lab, Shape};
use crate::harness::launch::Launcher;
use crate::harness::wait;
use crate::system::shared::nodes::target;
use crate::system::snapshots::has;

pub const MIB: usize = 1 << 20;

/// Background work takes no longer, even on a busy machine.
pub const BACKGROUND_MAX: Duration = Duration::from_secs(180);

/// The pause between two looks at a condition, each of which starts a process.
pub const LOOK: Duration = Duration::from_millis(300);

pub const METADATA: &str = "metadata-1";

/// A file whose bytes can be recognized on a disk: the name of its volume recurs in it.
#[derive(Clone, Copy)]
pub struct Marked {
    pub volume: &'static str,
    pub path: &'static str,
    pub len: usize,
}

fn mark(volume: &str) -> String {
    format!("[the data of volume {volume}]")
}

impl Marked {
    pub fn bytes(&self) -> Vec<u8> {
        let (mut bytes, mark) =
            (content(self.path.bytes().map(u64::from).sum(), self.len), mark(self.volume));
        for page in bytes.chunks_exact_mut(4_096) {
            page[..mark.len()].copy_from_slice(mark.as_bytes());
        }
        bytes
    }
}

/// One metadata replica or a set of them, and agents on which clients come and go. Client N runs on the node of agent N.
pub struct Cluster {
    pub lab: Lab,
    /// The numbers of the running agents.
    pub agents: Vec<u8>,
    /// The classes of each agent's disks.
    classes: &'static [&'static str],
    /// Whether there are several metadata replicas, so that commands must find the leader.
    has_replicas: bool,
}

impl Cluster {
    /// Starts three storage nodes, each with one disk of each class, or with one disk if there are no classes.
    pub fn start(
        dir: &Path,
        program: &Path,
        classes: &'static [&'static str],
        shape: Shape,
    ) -> anyhow::Result<Cluster> {
        Cluster::start_on(3, dir, program, classes, shape)
    }

    /// As [`Cluster::start`], with so many storage nodes.
    pub fn start_on(
        nodes: u8,
        dir: &Path,
        program: &Path,
        classes: &'static [&'static str],
        shape: Shape,
    ) -> anyhow::Result<Cluster> {
        let disks = classes.len().max(1) as u8;
        let shape = Shape { agents: 0, clients: 0, disks, plain_disks: true, ..shape };
        let lab = Lab::start(&dir.join("lab"), program, &shape)?;
        let mut cluster = Cluster { lab, agents: Vec::new(), classes, has_replicas: shape.metadata > 1 };
        (1..=nodes).try_for_each(|number| cluster.add_agent(number))?;
        Ok(cluster)
    }

    pub fn add_agent(&mut self, number: u8) -> anyhow::Result<()> {
        let flag = |class: &&str| format!("--disk-class={}={class}", self.disk_file(number, class).display());
        let flags: Vec<String> = self.classes.iter().map(flag).collect();
        self.lab.add_agent_with(number, &flags)?;
        self.agents.push(number);
        self.await_disks()
    }

    /// Waits until the disks of exactly the running agents work.
    pub fn await_disks(&self) -> anyhow::Result<()> {
        self.eventually(|| {
            let Report { disks, metadata, .. } = self.json("status")?;
            ensure!(metadata.is_some_and(|metadata| metadata.feature_level > 0), "the feature level is 0");
            let working = disks.iter().filter(|disk| disk.state != DiskState::Away).count();
            ensure!(working == self.agents.len() * self.classes.len().max(1), "{working} disks work");
            Ok(())
        })
    }

    /// Runs a command, whose words are separated by spaces.
    pub fn ask(&self, line: &str) -> anyhow::Result<String> {
        let leader = if self.has_replicas { self.eventually(|| self.lab.leader())? } else { METADATA.into() };
        self.lab.command(&leader, &line.split(' ').collect::<Vec<_>>())
    }

    pub fn json<T: serde::de::DeserializeOwned>(&self, line: &str) -> anyhow::Result<T> {
        serde_json::from_str(&self.ask(&format!("{line} --json"))?).with_context(|| format!("parse `{line}`"))
    }

    pub fn eventually<T>(&self, look: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        wait::every(LOOK).until_ok(BACKGROUND_MAX, look)
    }

    /// Creates a volume. The first attempts may come before the cluster has reached its feature level.
    pub fn create(&self, volume: &str, flags: &str) -> anyhow::Result<()> {
        self.create_sized(volume, 4 << 30, flags)
    }

    pub fn create_sized(&self, volume: &str, bytes: u64, flags: &str) -> anyhow::Result<()> {
        self.eventually(|| {
            let metadata = &self.json::<Value>("status")?["metadata"];
            ensure!(metadata["feature_level"] == metadata["supported_level"], "the feature level is too low");
            Ok(())
        })?;
        self.ask(&format!("volume create {volume} --size {bytes} {flags}")).map(drop)
    }

    pub fn policy(&self, volume: &str) -> anyhow::Result<Policy> {
        self.json(&format!("policy get {volume}"))
    }

    /// The value of an option in `policy get`; empty if it is not set.
    pub fn option(&self, volume: &str, name: &str) -> anyhow::Result<String> {
        Ok(self.policy(volume)?.options.and_then(|mut options| options.remove(name)).unwrap_or_default())
    }

    /// Checks what `policy get` says about the location of a volume's data.
    pub fn reports(&self, volume: &str, is_right: impl Fn(&DataLocation) -> bool) -> anyhow::Result<()> {
        let location = self.policy(volume)?.stored.and_then(|stored| stored.location);
        ensure!(location.as_ref().is_some_and(is_right), "the data of {volume} is reported as {location:?}");
        Ok(())
    }

    pub fn jobs(&self) -> anyhow::Result<Vec<JobReport>> {
        self.json("job list")
    }

    pub fn await_jobs(&self) -> anyhow::Result<()> {
        self.eventually(|| {
            let active = self.jobs()?.into_iter().find(|job| job.state.is_active());
            ensure!(active.is_none(), "a job has not ended: {active:?}");
            Ok(())
        })
    }

    /// The ID of a node's first disk of this class.
    pub fn disk(&self, number: u8, class: &str) -> anyhow::Result<String> {
        let (disks, node) = (self.json::<Report>("status")?.disks, Some(format!("node-{number}")));
        let disk = disks.iter().find(|disk| disk.node == node && disk.class.as_deref() == Some(class));
        disk.map(|disk| disk.uuid.to_string()).with_context(|| format!("node {number} has no {class}"))
    }

    fn disk_file(&self, number: u8, class: &str) -> PathBuf {
        let at = self.classes.iter().position(|known| *known == class).unwrap_or(0);
        self.lab.home(&format!("agent-{number}")).join(format!("data-disk-{}", at + 1))
    }

    /// Whether any marked file of a volume was ever written to this disk. Deleting a fragment leaves its bytes in the disk's file.
    pub fn has_touched(&self, volume: &str, number: u8, class: &str) -> anyhow::Result<bool> {
        let mut search = Command::new("grep");
        search.env("LC_ALL", "C").args(["-qF", &mark(volume)]).arg(self.disk_file(number, class));
        let output = shell::output(&mut search)?;
        ensure!(
            matches!(output.status.code(), Some(0 | 1)),
            "cannot search a disk: {}",
            shell::printed(&output)
        );
        Ok(output.status.success())
    }

    /// The nodes whose disk of this class [was touched](Cluster::has_touched) by a volume.
    pub fn touched(&self, volume: &str, class: &str) -> anyhow::Result<Vec<u8>> {
        let mut touched = Vec::new();
        for number in &self.agents {
            touched.extend(self.has_touched(volume, *number, class)?.then_some(*number));
        }
        Ok(touched)
    }

    /// Mounts volumes on a node, in a new client that has cached nothing.
    pub fn mount(&mut self, client: u8, volumes: &[&str]) -> anyhow::Result<()> {
        self.lab.start_client(client, &volumes.iter().map(ToString::to_string).collect::<Vec<_>>(), &[])
    }

    pub fn unmount(&mut self, client: u8) -> anyhow::Result<()> {
        self.lab.shut_down(&target(&format!("client-{client}"))?)
    }

    fn path(&self, client: u8, file: Marked) -> PathBuf {
        self.lab.mount(client).join(file.volume).join(file.path)
    }

    /// Writes a file through a client's mount, and syncs it.
    pub fn write(&self, client: u8, file: Marked) -> std::io::Result<()> {
        let path = self.path(client, file);
        fs::write(&path, file.bytes()).and_then(|()| File::open(path)?.sync_all())
    }

    /// Compares files in a client's mounts with what was written.
    pub fn read(&self, client: u8, files: &[Marked]) -> anyhow::Result<()> {
        files.iter().try_for_each(|file| has(&self.path(client, *file), &file.bytes()))
    }

    /// Reads files through new mounts on a node.
    pub fn read_anew(&mut self, client: u8, files: &[Marked]) -> anyhow::Result<()> {
        let mut volumes: Vec<&str> = files.iter().map(|file| file.volume).collect();
        volumes.dedup();
        self.mount(client, &volumes)?;
        self.read(client, files)?;
        self.unmount(client)
    }

    /// The fragments on an agent's disks, as their indexes list them, each with its file and its length. The agent restarts for that.
    pub fn fragments(&mut self, number: u8) -> anyhow::Result<Vec<Fragment>> {
        let name = format!("agent-{number}");
        self.lab.shut_down(&target(&name)?)?;
        // The command of release 0.2 refuses an agent's directory.
        let map = Launcher::built().ask(self.lab.data(&name)?, ["dump", "--map", "--json"]);
        self.lab.resume(&target(&name)?)?;
        self.await_disks()?;
        let mut fragments: Vec<Fragment> = serde_json::from_str(&map?)?;
        fragments.retain(|range| range.kind == "fragment data");
        fragments.sort();
        Ok(fragments)
    }

    /// The bytes of a volume that a node's disk of this class holds now.
    pub fn stored(&mut self, volume: &str, number: u8, class: &str) -> anyhow::Result<usize> {
        let id = self
            .json::<Value>("volume list")?
            .as_array()
            .into_iter()
            .flatten()
            .find(|it| it["name"] == volume)
            .map(|it| it["id"].clone());
        let (prefix, file) =
            (format!("{}.", id.context("the volume is not listed")?), self.disk_file(number, class));
        let fragments = self.fragments(number)?.into_iter();
        Ok(fragments.filter(|it| it.file == file && it.extent.starts_with(&prefix)).map(|it| it.len).sum())
    }
}

/// A line of `dump --map`.
#[derive(serde::Deserialize, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Fragment {
    file: PathBuf,
    len: usize,
    kind: String,
    #[serde(default)]
    fragment: String,
    #[serde(default)]
    extent: String,
}
