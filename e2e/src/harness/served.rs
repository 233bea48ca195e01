//! A running `holdfast up` under test: started, queried, stopped, killed.

mod kills;
mod processes;
mod watch;

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tooling::tree;

use super::launch::{Launched, Launcher, Output};

pub use kills::Kills;
pub use processes::{Process, below, engines};
pub use watch::number;

/// A start that takes longer than this has failed.
const READY_MAX: Duration = Duration::from_secs(120);

/// A stop that takes longer than this has failed.
const STOP_MAX: Duration = Duration::from_secs(90);

/// A mount that neither answers nor is dead for this long after its processes were killed hangs.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// What to start.
#[derive(Clone, Debug)]
pub struct Up {
    /// The data directory.
    pub data: PathBuf,
    /// The mount point; it is made if it is not there.
    pub mount: PathBuf,
    /// Where what it prints is kept.
    pub log: PathBuf,
    /// Further arguments.
    pub args: Vec<String>,
    /// The program: the one that is built, or a copy of it.
    pub program: PathBuf,
    /// Sizes to shrink, as `HOLDFAST_TEST_TUNING` takes them; empty for none.
    pub tuning: String,
}

impl Up {
    /// An `up` that keeps everything in `scratch`, with a disk file of `capacity`.
    pub fn in_folder(scratch: &Path, capacity: &str) -> Up {
        Up {
            data: scratch.join("data"),
            mount: scratch.join("mnt"),
            log: scratch.join("up.log"),
            args: vec!["--capacity".into(), capacity.into()],
            program: tree::holdfast(),
            tuning: String::new(),
        }
    }

    /// The command line, not started.
    pub fn command(&self) -> Command {
        let mut command = Launcher::new(&self.program).tuned(&self.tuning).command(None);
        command.arg("up").arg("--data").arg(&self.data).arg("--mount").arg(&self.mount).args(&self.args);
        command
    }

    /// Runs another `holdfast` command on the data directory, and returns what it prints. The arguments are separated by spaces.
    pub fn ask(&self, line: &str) -> anyhow::Result<String> {
        Launcher::new(&self.program).ask(&self.data, line.split(' '))
    }

    /// From the next start on, also mounts a volume in a directory of its name beside the first mount. Returns that directory.
    pub fn also_mount(&mut self, volume: &str) -> anyhow::Result<PathBuf> {
        let dir = self.mount.with_file_name(volume);
        std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        self.args.push(format!("--mount={volume}={}", dir.display()));
        Ok(dir)
    }

    /// Starts without waiting for anything.
    pub fn spawn(&self) -> anyhow::Result<Served> {
        make_mount_point(&self.mount)?;
        let holder =
            Launched::spawn(self.command().process_group(0), Output::in_memory()?, Output::to(&self.log)?)?;
        Ok(Served { holder, up: self.clone(), started: Instant::now(), took: None, leaves_mount: false })
    }

    /// Starts and waits until the mount can be used.
    pub fn start(&self) -> anyhow::Result<Served> {
        let mut served = self.spawn()?;
        served.wait_ready()?;
        Ok(served)
    }

    /// Checks the stopped data directory.
    pub fn fsck(&self) -> anyhow::Result<()> {
        Launcher::built().ask(&self.data, ["fsck"]).map(drop).context("fsck")
    }
}

/// A dead mount on it is left as it is: `up` has to cope.
fn make_mount_point(mount: &Path) -> anyhow::Result<()> {
    match fs::create_dir_all(mount) {
        Ok(()) => Ok(()),
        Err(_) if is_mounted(mount) => Ok(()),
        Err(error) => Err(error).context("make the mount point"),
    }
}

/// Whether something is mounted exactly there.
pub fn is_mounted(mount: &Path) -> bool {
    let wanted = mount.display().to_string().replace(' ', "\\040");
    fs::read_to_string("/proc/self/mounts")
        .is_ok_and(|mounts| mounts.lines().any(|line| line.split(' ').nth(1) == Some(&wanted)))
}

/// Takes whatever is mounted there away, busy or not.
pub fn detach(mount: &Path) {
    while is_mounted(mount) {
        if rustix::mount::unmount(mount, rustix::mount::UnmountFlags::DETACH).is_err() {
            break;
        }
    }
}

/// Whether a call on the mount gets neither a reply nor an error. Its thread waits on then, until the mount is aborted.
fn hangs(mount: &Path) -> bool {
    let (mount, (tell, told)) = (mount.to_owned(), mpsc::channel());
    std::thread::spawn(move || tell.send(rustix::fs::statfs(&mount).is_ok()));
    told.recv_timeout(HUNG_AFTER).is_err()
}

/// umount -f: the kernel ends all calls that wait for the mount. One that is in use stays, dead.
fn abort(mount: &Path) {
    let _ = rustix::mount::unmount(mount, rustix::mount::UnmountFlags::FORCE);
}

/// A started `up`. Dropped, it is killed and its mount detached.
pub struct Served {
    holder: Launched,
    up: Up,
    started: Instant,
    /// How long it took from start to ready.
    took: Option<Duration>,
    /// It was killed on purpose, and the dead mount is part of what the next start has to cope with.
    leaves_mount: bool,
}

impl Served {
    /// Waits for the line that says `ready`; returns how long the start took.
    pub fn wait_ready(&mut self) -> anyhow::Result<Duration> {
        match self.holder.wait_ready(1, READY_MAX.saturating_sub(self.started.elapsed())) {
            // Damaged data may end it just after a start that succeeded.
            Err(error) if !self.was_ready() => {
                bail!("holdfast up did not start: {error}; {}", self.last_words())
            }
            _ => Ok(*self.took.insert(self.started.elapsed())),
        }
    }

    /// How long the start took; it has to be ready.
    pub fn start_took(&self) -> Duration {
        self.took.expect("it was waited for")
    }

    /// Whether it has said that it is ready, without waiting for it.
    pub fn was_ready(&self) -> bool {
        !self.holder.ready_lines().is_empty()
    }

    /// The mount point.
    pub fn mount(&self) -> &Path {
        &self.up.mount
    }

    /// The data directory.
    pub fn data(&self) -> &Path {
        &self.up.data
    }

    /// Where what it prints is kept.
    pub fn log(&self) -> &Path {
        &self.up.log
    }

    /// Its process id: that of the holder.
    pub fn pid(&self) -> u32 {
        self.holder.child.id()
    }

    /// The process that serves, or begins to.
    pub fn engine(&self) -> anyhow::Result<Process> {
        let engines = processes::engines(&self.up.data);
        engines.into_iter().next_back().context("no engine runs")
    }

    /// How many descriptors the engine has open.
    pub fn open_descriptors(&self) -> anyhow::Result<usize> {
        let pid = self.engine()?.pid;
        Ok(fs::read_dir(format!("/proc/{pid}/fd")).context("list its descriptors")?.count())
    }

    /// What `holdfast status --json` tells.
    pub fn status(&self) -> anyhow::Result<Value> {
        let text = Launcher::built().ask(&self.up.data, ["status", "--json"])?;
        serde_json::from_str(&text).context("read the status")
    }

    /// The command that has another program take over, not started.
    pub fn upgrade(&self, program: &Path) -> Command {
        let mut command = Command::new(tree::holdfast());
        command.args(["client", "upgrade", "--data"]).arg(&self.up.data).arg("--binary").arg(program);
        command
    }

    /// Whether the socket of its holder exists.
    pub fn has_holder_socket(&self) -> bool {
        self.up.data.join("holder.sock").exists()
    }

    /// Stops it as a user does: it has to exit 0 and leave no mount.
    pub fn stop(mut self) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.signal(Signal::INT)?;
        let status = self
            .wait_end(STOP_MAX)
            .with_context(|| format!("holdfast up did not stop; {}", self.last_words()))?;
        ensure!(status.success(), "holdfast up stopped with {status}; {}", self.last_words());
        ensure!(!is_mounted(&self.up.mount), "holdfast up stopped and left its mount");
        Ok(began.elapsed())
    }

    /// `kill -9` of the holder alone: the engine serves on.
    pub fn kill_holder(mut self) -> anyhow::Result<()> {
        self.signal(Signal::KILL)?;
        self.wait_end(STOP_MAX).context("the holder survives kill -9")?;
        self.leaves_mount = true;
        Ok(())
    }

    /// `kill -9` of all its processes; its mount stays behind, dead.
    pub fn kill(mut self) -> anyhow::Result<()> {
        self.kill_all()?;
        self.wait_end(STOP_MAX).context("holdfast up survives kill -9")?;
        self.leaves_mount = true;
        Ok(())
    }

    /// Sends the holder a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.holder.signal(signal)
    }

    /// Waits until it has ended by itself.
    pub fn wait_end(&mut self, at_most: Duration) -> anyhow::Result<ExitStatus> {
        self.holder.wait(at_most)
    }

    /// The end of what it printed.
    pub fn last_words(&self) -> String {
        let words = tail(&self.up.log, 4096).unwrap_or_default();
        format!("its log {} ends with:\n{words}", self.up.log.display())
    }

    /// Returns when the last thread of each is gone: until then files and locks are held.
    fn kill_all(&mut self) -> anyhow::Result<()> {
        let (group, is_running) =
            (Pid::from_child(&self.holder.child), self.holder.child.try_wait()?.is_none());
        if is_running {
            // Stopped first, or it starts another engine. An error means that it is gone already.
            let _ = rustix::process::kill_process_group(group, Signal::STOP);
        }
        let engines = processes::engines(&self.up.data);
        if is_running {
            let _ = rustix::process::kill_process_group(group, Signal::KILL);
        }
        engines.iter().for_each(|engine| engine.signal(Signal::KILL));
        // The one case that docs/design/takeover.md leaves to the administrator.
        if hangs(&self.up.mount) {
            println!("a dead engine waits for its own mount: umount -f {}", self.up.mount.display());
            abort(&self.up.mount);
        }
        engines.iter().try_for_each(|engine| engine.kill(STOP_MAX))
    }
}

/// Ends what a failed test has left running below a folder.
pub fn clear(folder: &Path) -> anyhow::Result<()> {
    processes::engines(folder).iter().try_for_each(|engine| engine.kill(STOP_MAX))
}

/// Ends every process, and takes every mount away, that a run left below a folder when it was killed itself. Dead mounts
/// answer `ENOTCONN`, so that the folder could not be removed.
pub fn clear_all(folder: &Path) -> anyhow::Result<()> {
    let table = || fs::read_to_string("/proc/self/mounts").context("read the mount table");
    // First, since a process that waits for one of them may not be killable.
    mounts_below(&table()?, folder).iter().for_each(|mount| abort(mount));
    loop {
        let left = processes::below(folder);
        if left.is_empty() {
            break;
        }
        // A holder that is killed after its engine has started the next one: another look finds that.
        left.iter().try_for_each(|process| process.kill(STOP_MAX))?;
    }
    mounts_below(&table()?, folder).iter().for_each(|mount| detach(mount));
    Ok(())
}

/// The mount points in a folder, those within others first.
fn mounts_below(table: &str, folder: &Path) -> Vec<PathBuf> {
    let points = table.lines().filter_map(|line| line.split(' ').nth(1));
    let points = points.map(|point| PathBuf::from(point.replace("\\040", " ")));
    let mut below: Vec<PathBuf> = points.filter(|point| point.starts_with(folder)).collect();
    below.sort_unstable_by(|a, b| b.cmp(a));
    below
}

impl Drop for Served {
    fn drop(&mut self) {
        if self.leaves_mount {
            return;
        }
        if let Err(error) = self.kill_all() {
            println!("{error:#}");
        }
        // It may have been waited for already.
        let _ = self.holder.child.wait();
        detach(&self.up.mount);
    }
}

fn tail(path: &Path, bytes: u64) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(bytes)))?;
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::mounts_below;

    #[test]
    fn mounts_in_mounts_are_taken_away_first() {
        let table = "proc /proc proc rw 0 0\n\
                     /dev/loop0 /t/scratch/crash/disk ext4 rw 0 0\n\
                     x /t/scratch/crash/disk/a\\040b fuse.holdfast rw 0 0\n\
                     y /t/scratch-2/mnt fuse.holdfast rw 0 0\n";
        let below = mounts_below(table, Path::new("/t/scratch"));
        assert_eq!(below, ["/t/scratch/crash/disk/a b", "/t/scratch/crash/disk"].map(Path::new));
    }
}
