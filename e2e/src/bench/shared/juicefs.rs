//! Two mounts of one JuiceFS volume, with default cache settings. Its data is in local files, and its metadata in a Redis that syncs
//! every commit. JuiceFS does not sync those files at fsync(2), which favors it in rows that write.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tooling::shell;

use crate::harness::launch::{Launched, Output};
use crate::harness::net;
use crate::harness::s3::{ACCESS_KEY, SECRET_KEY};
use crate::harness::served::{detach, is_mounted};
use crate::harness::wait::until;

/// The time limit for a process to start or to stop.
const WITHIN: Duration = Duration::from_secs(30);

/// The running processes. They are stopped and their files removed when this is dropped.
pub struct JuiceFs {
    /// Where Redis listens.
    pub redis: SocketAddr,
    dir: PathBuf,
    program: PathBuf,
    /// Redis, then the mounts. Each leads its own process group.
    processes: Vec<Child>,
}

impl JuiceFs {
    /// Starts everything in a new directory. `bucket` is the URL of an S3 bucket that has the data instead of local files.
    pub fn start(dir: &Path, program: &Path, bucket: Option<&str>) -> anyhow::Result<JuiceFs> {
        let mut juicefs = JuiceFs::format(dir, program, bucket)?;
        (0..2).try_for_each(|index| juicefs.mount(index, juicefs.redis, &[]).map(drop))?;
        Ok(juicefs)
    }

    /// The same without mounts.
    pub fn format(dir: &Path, program: &Path, bucket: Option<&str>) -> anyhow::Result<JuiceFs> {
        fs::create_dir(dir).with_context(|| format!("create {}", dir.display()))?;
        let dir = &dir.canonicalize().context("find the directory")?;
        let [address] = net::free_addresses()?;
        let mut juicefs =
            JuiceFs { redis: address, dir: dir.clone(), program: program.to_owned(), processes: Vec::new() };
        let mut redis = Command::new("redis-server");
        redis.args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--dir"]).arg(dir);
        redis.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        juicefs.spawn("redis", &mut redis, || TcpStream::connect(address).is_ok())?;

        let url = format!("redis://{address}/1");
        let mut format = Command::new(program);
        // With a trash, unlink(2) would only rename.
        format.args(["--no-agent", "format", "--trash-days", "0"]).env("AWS_EC2_METADATA_DISABLED", "true");
        match bucket {
            Some(url) => format.args([
                "--storage",
                "minio",
                "--access-key",
                ACCESS_KEY,
                "--secret-key",
                SECRET_KEY,
                "--bucket",
                url,
            ]),
            None => format.args(["--storage", "file", "--bucket"]).arg(dir.join("objects/")),
        };
        shell::read(format.args([&url, "volume"]))?;
        Ok(juicefs)
    }

    /// Starts one of the two mounts, which reaches Redis at this address. Returns its mount point.
    pub fn mount(&mut self, index: usize, redis: SocketAddr, flags: &[&str]) -> anyhow::Result<PathBuf> {
        let (mount, number) = (self.mounts()[index].clone(), index + 1);
        fs::create_dir_all(&mount).context("create a mount point")?;
        let mut command = Command::new(&self.program);
        command.args(["--no-agent", "mount", "--no-usage-report", "--no-syslog", "--enable-xattr"]);
        command.args(["--metrics", "127.0.0.1:0"]);
        if !flags.iter().any(|flag| flag.starts_with("--cache-dir")) {
            command.arg("--cache-dir").arg(self.dir.join(format!("cache-{number}")));
        }
        command.args(flags).arg(format!("redis://{redis}/1")).arg(&mount);
        self.spawn(&format!("mount-{number}"), &mut command, || is_mounted(&mount))?;
        Ok(mount)
    }

    /// Stops the mounts.
    pub fn unmount(&mut self) {
        self.mounts().iter().for_each(|mount| detach(mount));
        self.stop_from(1);
    }

    /// The process that was started last.
    pub fn last_pid(&self) -> anyhow::Result<u32> {
        self.processes.last().map(Child::id).context("JuiceFS does not run")
    }

    /// Stops the processes from this index on, the last one first.
    fn stop_from(&mut self, first: usize) {
        for mut child in self.processes.drain(first.min(self.processes.len())..).rev() {
            for signal in [Signal::TERM, Signal::KILL] {
                if let Ok(None) = child.try_wait() {
                    // It may end by itself meanwhile.
                    let _ = kill_process_group(Pid::from_child(&child), signal);
                    let _ = until(WITHIN, "its end", || Ok(child.try_wait()?.is_some()));
                }
            }
        }
    }

    /// The mount points.
    pub fn mounts(&self) -> [PathBuf; 2] {
        ["mnt-1", "mnt-2"].map(|name| self.dir.join(name))
    }

    fn spawn(
        &mut self,
        name: &str,
        command: &mut Command,
        is_ready: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let path = self.dir.join(format!("{name}.log"));
        command.env("AWS_EC2_METADATA_DISABLED", "true").process_group(0);
        let Launched { mut child, stdout, .. } =
            Launched::spawn(command, Output::to(&path)?, Output::to(&path)?)?;
        let ready = until(WITHIN, &format!("{name} ready"), || {
            ensure!(child.try_wait()?.is_none(), "{name} ended");
            Ok(is_ready())
        });
        self.processes.push(child);
        ready.with_context(|| format!("its log is:\n{}", stdout.text()))
    }
}

impl Drop for JuiceFs {
    fn drop(&mut self) {
        self.unmount();
        self.stop_from(0);
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}
