//! A cluster whose first client has a filesystem for its cache.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::{MIB, STAGE};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::files::{self, TestFile};
use crate::harness::{served, wait};
use crate::system::shared::nodes::target;
use crate::system::snapshots::cluster::ask;

pub const CLIENT: &str = "client-1";

/// The deadline of any condition, and of a warm-up.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The schedule of checks that start a process.
pub const POLL: wait::Schedule = wait::every(Duration::from_millis(100));

const READERS: usize = 4;

/// The bytes that applications have read, and where they came from.
#[derive(Clone, Copy, Debug)]
pub struct Sources {
    pub bytes: u64,
    /// Everything that the agents sent meanwhile, with headers and heartbeats.
    pub agents: u64,
    /// The hits that the client reports.
    pub cache: u64,
}

impl Sources {
    /// A share of the bytes that were read.
    pub fn percent(self, part: u64) -> f64 {
        part as f64 * 100.0 / self.bytes as f64
    }

    /// Requires that less than 1 % came from the agents, and that the cache has served the rest.
    pub fn expect_cache(self) -> anyhow::Result<()> {
        let (agents, cache) = (self.percent(self.agents), self.percent(self.cache));
        println!(
            "{STAGE}: of {} MiB, agents sent {agents:.2} % and the cache {cache:.1} %",
            self.bytes / MIB
        );
        ensure!(agents < 1.0 && cache >= 99.0, "the data did not come from the cache: {self:?}");
        Ok(())
    }

    /// Requires that the data came from the agents. A few reads may find what the previous one has just cached.
    pub fn expect_agents(self) -> anyhow::Result<()> {
        ensure!(self.percent(self.agents) >= 95.0, "the data did not come from agents: {self:?}");
        Ok(())
    }
}

pub struct Rig {
    pub lab: Lab,
    /// The value of `--read-cache-dir` for the running client.
    cache_dir: Option<PathBuf>,
}

impl Rig {
    /// One metadata replica, and agents with this much space.
    pub fn shape(agents: u8, capacity: u64) -> Shape {
        Shape { agents, clients: 0, plain_disks: true, capacity, ..Shape::for_tests() }
    }

    pub fn start(dir: &Path, shape: &Shape) -> anyhow::Result<Rig> {
        Ok(Rig { lab: Lab::start(&dir.join("lab"), &tree::holdfast(), shape)?, cache_dir: None })
    }

    /// Creates a volume without compression, so that its stored bytes are those of its files.
    pub fn create(&self, volume: &str, flags: &str) -> anyhow::Result<()> {
        ask(&self.lab, &format!("volume create {volume} --compression none {flags}")).map(drop)
    }

    /// Replaces the client with one that mounts these volumes, and has a cache of `bytes` in `dir`.
    pub fn mount(&mut self, volumes: &[&str], dir: &Path, bytes: u64, more: &[String]) -> anyhow::Result<()> {
        self.unmount()?;
        let flags = [format!("--read-cache={bytes}"), format!("--read-cache-dir={}", dir.display())];
        let volumes = Vec::from_iter(volumes.iter().map(ToString::to_string));
        self.lab.start_client(1, &volumes, &[&flags[..], more].concat())?;
        self.cache_dir = Some(dir.to_owned());
        Ok(())
    }

    pub fn unmount(&mut self) -> anyhow::Result<()> {
        self.cache_dir.take().map_or(Ok(()), |_| self.lab.shut_down(&target(CLIENT)?))
    }

    /// Stops the client cleanly, and starts it again.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.lab.shut_down(&target(CLIENT)?)?;
        self.resume()
    }

    /// Starts the stopped client, with none of the cache's files in the page cache.
    pub fn resume(&mut self) -> anyhow::Result<()> {
        files::evict(self.cache_dir.as_deref().context("nothing is mounted")?)?;
        self.lab.resume(&target(CLIENT)?)
    }

    /// Kills the engine, and waits until its successor answers. A thread of the old one may remain.
    pub fn kill_engine(&self) -> anyhow::Result<()> {
        let old = self.lab.status(CLIENT)?["pid"].clone();
        let engine = served::engines(&self.lab.home(CLIENT)).into_iter().find(|engine| old == engine.pid);
        engine.context("find the engine")?.signal(rustix::process::Signal::KILL);
        POLL.until(DEADLINE, "another engine", || {
            Ok(self.lab.status(CLIENT).is_ok_and(|status| status["pid"] != old && status["state"] == "ready"))
        })
    }

    pub fn path(&self, volume: &str) -> PathBuf {
        self.lab.mount(1).join(volume)
    }

    pub fn write(&self, volume: &str, set: &[TestFile]) -> anyhow::Result<()> {
        files::write(&self.path(volume), set, READERS).map(drop)
    }

    /// Drops the volume from the page cache, then reads and verifies the files.
    pub fn read(&self, volume: &str, set: &[TestFile]) -> anyhow::Result<Sources> {
        files::evict(&self.path(volume))?;
        let (hits, sent) = (self.counter(volume, "/cache_hit_bytes")?, self.lab.bytes_sent_by_agents()?);
        let bytes = files::read(&self.path(volume), set, READERS, Duration::MAX)?.bytes;
        let agents = self.lab.bytes_sent_by_agents()? - sent;
        Ok(Sources { bytes, agents, cache: self.counter(volume, "/cache_hit_bytes")? - hits })
    }

    /// Reads through a new client that has loaded its cache, and has nothing else in its memory.
    pub fn read_anew(&mut self, volume: &str, set: &[TestFile]) -> anyhow::Result<Sources> {
        self.restart()?;
        self.await_loaded()?;
        self.read(volume, set)
    }

    pub fn await_loaded(&self) -> anyhow::Result<()> {
        POLL.until(DEADLINE, "the cache loaded", || Ok(self.cache()?["state"] != "loading"))
    }

    /// Runs `holdfast cache warm` on a path below the mounts, whatever its exit code.
    pub fn try_warm(&self, path: &str) -> anyhow::Result<Output> {
        let mut warm = Command::new("timeout");
        warm.arg(DEADLINE.as_secs().to_string()).arg(tree::holdfast()).args(["cache", "warm", "--json"]);
        shell::output(warm.arg(self.path(path)))
    }

    /// Requires a successful warm-up, and returns its report.
    pub fn warm(&self, path: &str) -> anyhow::Result<Value> {
        let output = self.try_warm(path)?;
        ensure!(
            output.status.success(),
            "`cache warm` failed: {}: {}",
            output.status,
            shell::printed(&output)
        );
        serde_json::from_slice(&output.stdout).context("parse the report of `cache warm`")
    }

    /// Requires that a warm-up fails, and returns what it prints.
    pub fn refused_warm(&self, path: &str) -> anyhow::Result<String> {
        let output = self.try_warm(path)?;
        let printed = shell::printed(&output);
        ensure!(output.status.code() == Some(1), "`cache warm` ended with {}: {printed}", output.status);
        Ok(printed)
    }

    /// The state of the cache, from the client's status.
    pub fn cache(&self) -> anyhow::Result<Value> {
        self.lab.status(CLIENT)?.get("read_cache").cloned().context("the client has no read cache")
    }

    pub fn counter(&self, volume: &str, pointer: &str) -> anyhow::Result<u64> {
        self.lab.volume_counter(1, volume, pointer)
    }

    /// Stops the cluster, and removes it unless a test has failed.
    pub fn end(mut self, has_passed: bool) -> anyhow::Result<()> {
        if has_passed { self.unmount().and_then(|()| self.lab.down()) } else { Ok(()) }
    }
}

/// All files below a directory, with their sizes.
pub fn files_below(dir: &Path) -> anyhow::Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata()? {
            kind if kind.is_dir() => found.extend(files_below(&entry.path())?),
            file => found.push((entry.path(), file.len())),
        }
    }
    found.sort();
    Ok(found)
}

/// The bytes that are in use on a filesystem.
pub fn used_bytes(mount: &Path) -> anyhow::Result<u64> {
    rustix::fs::syncfs(File::open(mount)?)?;
    let stat = rustix::fs::statvfs(mount)?;
    Ok((stat.f_blocks - stat.f_bfree) * stat.f_frsize)
}

/// Files of `mib` MiB together, in a directory: an eighth of the bytes in files of 128 KiB, and the rest in files of 3.5 MiB.
pub fn dataset(dir: &str, mib: u64) -> Vec<TestFile> {
    let small = TestFile::set(&format!("{dir}/small"), mib, MIB / 8);
    [small, TestFile::set(&format!("{dir}/large"), mib / 4, 7 * MIB / 2)].concat()
}
