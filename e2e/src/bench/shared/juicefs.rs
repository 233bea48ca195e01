//! Two mounts of one JuiceFS volume, with default cache settings. Its data is in local files, and its metadata in a Redis that syncs
//! every commit. JuiceFS does not sync those files at fsync(2), which favors it in rows that write.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tooling::shell;

use crate::harness::s3::{ACCESS_KEY, SECRET_KEY};
use crate::harness::served::{detach, is_mounted};
use crate::harness::wait::until;

/// The time limit for a process to start or to stop.
const WITHIN: Duration = Duration::from_secs(30);

/// The running processes. They are stopped and their files removed when this is dropped.
pub struct JuiceFs {
    dir: PathBuf,
    /// Redis, then the mounts. Each leads its own process group.
    processes: Vec<Child>,
}

impl JuiceFs {
    /// Starts everything in a new directory. `bucket` is the URL of an S3 bucket that has the data instead of local files.
    pub fn start(dir: &Path, program: &Path, bucket: Option<&str>) -> anyhow::Result<JuiceFs> {
        fs::create_dir(dir).with_context(|| format!("create {}", dir.display()))?;
        let dir = &dir.canonicalize().context("find the directory")?;
        let mut juicefs = JuiceFs { dir: dir.clone(), processes: Vec::new() };
        let address =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr().context("find a free port")?;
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
        for (mount, number) in juicefs.mounts().iter().zip(1..) {
            fs::create_dir(mount).context("create a mount point")?;
            let mut command = Command::new(program);
            command.args(["--no-agent", "mount", "--no-usage-report", "--no-syslog", "--enable-xattr"]);
            command
                .args(["--metrics", "127.0.0.1:0", "--cache-dir"])
                .arg(dir.join(format!("cache-{number}")));
            juicefs.spawn(&format!("mount-{number}"), command.arg(&url).arg(mount), || is_mounted(mount))?;
        }
        Ok(juicefs)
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
        let log = File::create(&path).context("create a log")?;
        command
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0);
        let mut child = command.spawn().with_context(|| format!("start `{}`", shell::shown(command)))?;
        let ready = until(WITHIN, &format!("{name} ready"), || {
            ensure!(child.try_wait()?.is_none(), "{name} ended");
            Ok(is_ready())
        });
        self.processes.push(child);
        ready.with_context(|| format!("its log is:\n{}", fs::read_to_string(&path).unwrap_or_default()))
    }
}

impl Drop for JuiceFs {
    fn drop(&mut self) {
        self.mounts().iter().for_each(|mount| detach(mount));
        for child in self.processes.iter_mut().rev() {
            for signal in [Signal::TERM, Signal::KILL] {
                if let Ok(None) = child.try_wait() {
                    // It may end by itself meanwhile.
                    let _ = kill_process_group(Pid::from_child(child), signal);
                    let _ = until(WITHIN, "its end", || Ok(child.try_wait()?.is_some()));
                }
            }
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}
