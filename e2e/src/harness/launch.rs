//! Starts Holdfast's processes and waits for them. All cluster harnesses build on this.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use tooling::{shell, tree};

use super::net::Netns;
use super::wait;

/// A `holdfast` binary, and the environment of the servers that it starts.
pub struct Launcher {
    program: PathBuf,
    variables: Vec<(&'static str, String)>,
}

impl Launcher {
    pub fn new(program: impl Into<PathBuf>) -> Launcher {
        Launcher { program: program.into(), variables: Vec::new() }
    }

    /// The binary under test.
    pub fn built() -> Launcher {
        Launcher::new(tree::holdfast())
    }

    /// Sets `HOLDFAST_TEST_TUNING`, unless `tuning` is empty.
    pub fn tuned(mut self, tuning: &str) -> Launcher {
        self.variables.extend((!tuning.is_empty()).then(|| ("HOLDFAST_TEST_TUNING", tuning.to_owned())));
        self
    }

    /// Shifts the time of day by the offset in a file, such as `+60s`. Servers read it every second.
    pub fn with_clock(mut self, file: &Path) -> anyhow::Result<Launcher> {
        let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
        anyhow::ensure!(Path::new(&library).exists(), "the package faketime is not installed");
        self.variables.extend([
            ("LD_PRELOAD", library),
            ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ("FAKETIME_CACHE_DURATION", "1".into()),
        ]);
        Ok(self)
    }

    /// Makes servers and their libraries see so many cores. This compiles a library into `dir`, and excludes a shifted clock.
    pub fn with_cores(mut self, cores: u32, dir: &Path) -> anyhow::Result<Launcher> {
        let (source, library) = (dir.join("cores.c"), dir.join("cores.so"));
        std::fs::write(&source, include_str!("cores.c")).context("write the library's source")?;
        let flags = ["-shared", "-fPIC", &format!("-DCORES={cores}"), "-o"];
        shell::read(Command::new("cc").args(flags).args([&library, &source]))?;
        self.variables.push(("LD_PRELOAD", library.display().to_string()));
        Ok(self)
    }

    /// The command of a server, without arguments. It runs in the caller's network unless `network` is given.
    pub fn command(&self, network: Option<&Netns>) -> Command {
        let mut command =
            network.map_or_else(|| Command::new(&self.program), |net| net.command(&self.program));
        command.envs(self.variables.iter().cloned());
        command
    }

    /// The same as a line of shell script, for a simulated machine.
    pub fn script(&self, args: &str) -> String {
        let variables =
            Vec::from_iter(self.variables.iter().map(|(name, value)| format!("{name}='{value}'")));
        format!("{} exec {} {args}", variables.join(" "), self.program.display())
    }

    /// Runs an administrative command on a data directory, and returns its output.
    pub fn ask(&self, data: &Path, args: impl IntoIterator<Item: AsRef<OsStr>>) -> anyhow::Result<String> {
        shell::read(Command::new(&self.program).args(args).arg("--data").arg(data))
    }

    /// Creates the CA of a new cluster in the directory `ca`.
    pub fn create_ca(&self, ca: &Path) -> anyhow::Result<()> {
        shell::read(Command::new(&self.program).args(["cert", "create-ca"]).arg(ca)).map(drop)
    }

    /// Issues a certificate into the directory `certs`.
    pub fn certify(&self, ca: &Path, certs: &Path, role: &str, node: &str) -> anyhow::Result<()> {
        let args = ["cert", "create", "--role", role, "--node", node, "--ca"];
        shell::read(Command::new(&self.program).args(args).args([ca, certs])).map(drop)
    }
}

/// Where a process prints. It is a file, because a background process would keep a pipe open.
pub struct Output {
    file: File,
    /// The length of what earlier processes have printed.
    start: u64,
}

impl Output {
    /// Appends to a file.
    pub fn to(path: &Path) -> anyhow::Result<Output> {
        let file = File::options().create(true).read(true).append(true).open(path);
        let file = file.with_context(|| format!("open {}", path.display()))?;
        Ok(Output { start: file.metadata()?.len(), file })
    }

    /// Needs no disk, so it works while the test's disk is full.
    pub fn in_memory() -> anyhow::Result<Output> {
        Ok(Output { file: memfd_create("output", MemfdFlags::CLOEXEC)?.into(), start: 0 })
    }

    /// What was printed since this was opened.
    pub fn text(&self) -> String {
        let len = self.file.metadata().map_or(0, |file| file.len().saturating_sub(self.start));
        let mut bytes = vec![0; len as usize];
        let len = self.file.read_at(&mut bytes, self.start).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..len]).into_owned()
    }
}

/// A started process. Dropping this leaves it running: each harness ends its processes in its own way.
pub struct Launched {
    pub child: Child,
    pub stdout: Output,
    pub stderr: Output,
}

impl Launched {
    /// Starts a command without input.
    pub fn spawn(command: &mut Command, stdout: Output, stderr: Output) -> anyhow::Result<Launched> {
        command.stdin(Stdio::null()).stdout(stdout.file.try_clone()?).stderr(stderr.file.try_clone()?);
        let child = command.spawn().with_context(|| format!("start `{}`", shell::shown(command)))?;
        Ok(Launched { child, stdout, stderr })
    }

    /// The lines with which it has said that it is ready.
    pub fn ready_lines(&self) -> Vec<String> {
        self.stdout.text().lines().filter(|line| line.starts_with("ready")).map(String::from).collect()
    }

    /// Waits until it has become ready `count` times, and returns that line. Fails at once if it has ended.
    pub fn wait_ready(&mut self, count: usize, within: Duration) -> anyhow::Result<String> {
        wait::until_some(within, "ready", || match self.child.try_wait()? {
            Some(status) => bail!("it ended with {status}"),
            None => Ok(self.ready_lines().into_iter().nth(count - 1)),
        })
    }

    /// Waits until it has ended.
    pub fn wait(&mut self, within: Duration) -> anyhow::Result<ExitStatus> {
        wait::until_some(within, "ended", || Ok(self.child.try_wait()?))
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.child), signal).with_context(|| format!("send {signal:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_line_makes_a_process_ready() -> anyhow::Result<()> {
        let (log, within) = (tempfile::NamedTempFile::new()?, Duration::from_secs(60));
        std::fs::write(&log, "ready: earlier\n")?;
        let mut command = Launcher::new("sh").tuned("a=1").command(None);
        command.args(["-c", "echo already; echo ready: $HOLDFAST_TEST_TUNING; exec sleep 60"]);
        let mut process = Launched::spawn(&mut command, Output::to(log.path())?, Output::in_memory()?)?;
        assert_eq!(process.wait_ready(1, within)?, "ready: a=1");
        process.signal(Signal::KILL)?;
        let error = process.wait_ready(2, within).expect_err("it was killed");
        assert_eq!(error.to_string(), "it ended with signal: 9 (SIGKILL)");
        Ok(())
    }
}
