//! Clients that are gone, and those that are only slow: what the others can do meanwhile, and what becomes of open files.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::io::Errno;
use tooling::shell;

use super::nodes::target;
use crate::harness::cluster::{Lab, SHARED_VOLUME, Target};
use crate::harness::wait::{until, until_some};
use crate::system::Run;

/// No call of another client takes longer, whatever has happened to one.
const GOES_ON_WITHIN: Duration = Duration::from_secs(15);

/// Longer than a node may be silent when another one needs its volume alone.
const SILENT_S: u64 = 12;

/// An evicted client notices it within this.
const TOLD_WITHIN: Duration = Duration::from_secs(20);

/// More than what lies beside an inode.
static BEFORE: [u8; 20_000] = [1; 20_000];

/// What a [`Program`] runs to replace those bytes.
const OVERWRITE: &str = "dd if=/dev/zero bs=20000 count=1 >&3";

/// Both directions. The error names the node that has the volume, and says what to do.
pub fn refused(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    lab.set_shared(false);
    let says = refusal(lab, 8, SHARED_VOLUME)?;
    ensure!(says.contains("is mounted on node-") && says.contains("--shared"), "it says: {says}");
    lab.add_client(8, "alone")?;
    lab.set_shared(true);
    let says = refusal(lab, 9, "alone")?;
    ensure!(says.contains("is mounted on node-8, which does not share it"), "it says: {says}");
    lab.remove_client(8)
}

/// What a client logs that is refused a volume.
fn refusal(lab: &mut Lab, number: u8, volume: &str) -> anyhow::Result<String> {
    ensure!(lab.add_client(number, volume).is_err(), "a client got {volume}, which another one has");
    let log = fs::read_to_string(lab.home(&format!("client-{number}")).join("log")).context("read a log")?;
    lab.remove_client(number)?;
    Ok(log)
}

/// Calls of every kind on some mounts. Returns how long the longest took.
fn use_all(mounts: &[PathBuf], open_elsewhere: &str) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    let mut time = |what: &str, call: &mut dyn FnMut() -> std::io::Result<()>| {
        let began = Instant::now();
        call().with_context(|| what.to_string())?;
        longest = longest.max(began.elapsed());
        anyhow::Ok(())
    };
    for (at, mount) in mounts.iter().enumerate() {
        let (new, file) = (mount.join(format!("new-{at}")), mount.join(open_elsewhere));
        time("write a new file", &mut || fs::write(&new, BEFORE))?;
        time("read it", &mut || fs::read(&new).map(drop))?;
        time("replace a file that a client has open", &mut || fs::rename(&new, &file))?;
        time("list", &mut || fs::read_dir(mount).map(|names| _ = names.count()))?;
    }
    let file = mounts[0].join(open_elsewhere);
    time("remove it", &mut || fs::remove_file(&file))?;
    ensure!(longest < GOES_ON_WITHIN, "a call took {longest:?}");
    Ok(longest)
}

/// A client is killed, then another one is frozen for longer than it may be silent: neither keeps the others from anything, and the
/// frozen one goes on with what it had open.
pub fn gone(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let others: Vec<PathBuf> = (1..=3).map(|client| lab.mount(client)).collect();
    let killed = lab.mount(4);
    fs::write(killed.join("open"), BEFORE).context("write")?;
    let held = File::open(killed.join("open")).context("open")?;
    lab.stop(&target("client-4")?)?;
    let after_kill = use_all(&others, "open")?;
    drop(held);
    lab.resume(&target("client-4")?)?;
    ensure!(!killed.join("open").exists(), "a client that is back shows a removed file");

    let slow = lab.mount(3);
    fs::write(slow.join("slow"), BEFORE).context("write")?;
    let reader = Program::open(&slow.join("slow"), "cat <&3")?;
    lab.freeze(&target("client-3")?)?;
    let is_silent = || {
        let sessions = lab.sessions()?;
        let silent = sessions.iter().find(|session| session["node"] == "node-3");
        Ok(silent.context("node-3 has no session")?["silent_seconds"].as_u64() >= Some(SILENT_S))
    };
    let frozen = until(Duration::from_secs(60), "node-3 silent", is_silent)
        .and_then(|()| use_all(&[lab.mount(1), lab.mount(2), lab.mount(4)], "slow"));
    lab.thaw(&target("client-3")?)?;
    let frozen = frozen?;
    let read = reader.go_on()?;
    ensure!(read.stdout == BEFORE, "a file that was open on a slow client: {}", shell::printed(&read));
    fs::write(slow.join("slow"), BEFORE).context("write on a client that was slow")?;
    println!(
        "shared: the longest call took {after_kill:?} after a kill, and {frozen:?} beside a frozen client"
    );
    Ok(())
}

/// A client is cut off, and evicted by `holdfast session evict`, with a write under way.
pub fn evicted(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let (mount, other) = (lab.mount(4), lab.mount(1));
    fs::write(mount.join("written"), BEFORE).context("write")?;
    let writer = Program::open(&mount.join("written"), OVERWRITE)?;
    lab.cut(&target("client-4")?)?;
    let evicted = std::thread::scope(|scope| {
        let late = scope.spawn(|| writer.go_on());
        let evicted = evict(lab, "node-4").and_then(|()| is_unchanged(&other));
        lab.heal(&target("client-4")?)?;
        let Ok(late) = late.join() else { bail!("a thread panicked") };
        let told = shell::printed(&late?);
        ensure!(told.contains("Input/output error"), "a write of an evicted client came to: {told}");
        evicted
    });
    evicted?;
    let reads_fail = || Ok(is_eio(&fs::read(mount.join("written")).map(drop)));
    until(TOLD_WITHIN, "EIO for a read of an evicted client", reads_fail)?;
    ensure!(is_eio(&fs::write(mount.join("new"), "late")), "an evicted client may write");
    is_unchanged(&other)?;
    // Started again it has the volume.
    lab.kill(&target("client-4")?)?;
    fs::write(mount.join("again"), "here").context("write after a new start")?;
    ensure!(fs::read(other.join("again")).context("read")? == b"here", "other bytes");
    is_unchanged(&mount)
}

/// A client with a lock is cut off, frozen or killed, while a program on another one waits for that lock. It keeps a second lock,
/// which nobody has taken.
pub fn locked(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    type Does = fn(&mut Lab, &Target) -> anyhow::Result<()>;
    let faults: [(&str, Does, Does); 3] = [
        ("cut off", |lab, client| lab.cut(client), |lab, client| lab.heal(client)),
        ("frozen", |lab, client| lab.freeze(client), |lab, client| lab.thaw(client)),
        ("killed", Lab::stop, Lab::resume),
    ];
    let (client, mount, other) = (target("client-4")?, lab.mount(4), lab.mount(1));
    let is_locked_within = |name: &str, within: Duration| {
        let mut flock = Command::new("flock");
        flock.arg(format!("--timeout={}", within.as_secs())).arg(other.join(name)).arg("true");
        shell::output(&mut flock).map(|output| output.status.success())
    };
    for (what, begin, end) in faults.into_iter().take(run.count(1, faults.len())) {
        fs::write(mount.join("written"), BEFORE).context("write")?;
        let holder = Program::start(&mount.join("written"), "flock 3", OVERWRITE)?;
        let keeper = Program::start(&mount.join("kept"), "flock 3", &format!("{OVERWRITE} conv=fsync"))?;
        ensure!(!is_locked_within("written", Duration::ZERO)?, "void: the client has no lock");
        begin(lab, &client)?;
        let began = Instant::now();
        let is_locked = is_locked_within("written", GOES_ON_WITHIN);
        let took = began.elapsed();
        end(lab, &client)?;
        ensure!(is_locked?, "a client that is {what} has its lock after {took:.1?}");
        println!("shared: the lock of a client that is {what} was another one's after {took:.1?}");
        ensure!(!holder.go_on()?.status.success(), "a client that was {what} may write without its lock");
        // The holder's write has waited for the mount to resume.
        let is_kept = !is_locked_within("kept", Duration::ZERO)?;
        let written = keeper.go_on()?;
        ensure!(
            what == "killed" || is_kept && written.status.success(),
            "a client that was {what} has lost a lock that nobody took: {}",
            shell::printed(&written)
        );
        lab.kill(&client)?;
        is_unchanged(&other)?;
        is_unchanged(&mount)?;
    }
    Ok(())
}

/// A shell that has a file open as descriptor 3. This process must not: each program that it starts would close the file first, which may
/// wait for the client.
struct Program(Child);

impl Program {
    /// Opens the file. The command runs later.
    fn open(file: &Path, command: &str) -> anyhow::Result<Program> {
        Program::start(file, "true", command)
    }

    /// As [`Program::open`]; `first` has run when it returns.
    fn start(file: &Path, first: &str, command: &str) -> anyhow::Result<Program> {
        let script = format!("exec 3<>\"$0\"; {first}; echo open >&2; read -r line; {command}");
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(script).arg(file);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = shell.spawn().context("start a shell")?;
        let mut said = [0; 5];
        let errors = child.stderr.as_mut().context("it has an output")?;
        errors.read_exact(&mut said).context("open a file in a shell")?;
        ensure!(said == *b"open\n", "a shell says {:?}", String::from_utf8_lossy(&said));
        Ok(Program(child))
    }

    /// Runs the command to its end.
    fn go_on(mut self) -> anyhow::Result<Output> {
        let mut input = self.0.stdin.take().context("it has an input")?;
        input.write_all(b"\n").context("tell a shell to go on")?;
        drop(input);
        self.0.wait_with_output().context("wait for a shell")
    }
}

/// Ends the session of a node with `holdfast session evict`.
pub fn evict(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let find = || {
        let sessions = lab.sessions()?;
        let found = sessions.iter().find(|session| session["node"] == node);
        Ok(found.and_then(|session| session["id"].as_str().map(str::to_string)))
    };
    let id = until_some(GOES_ON_WITHIN, "a session to evict", find)?;
    lab.ask_leader(&["session", "evict", &id, "--yes"]).map(drop)
}

fn is_unchanged(mount: &Path) -> anyhow::Result<()> {
    ensure!(
        fs::read(mount.join("written")).context("read")? == BEFORE,
        "a late write of an evicted client shows"
    );
    Ok(())
}

fn is_eio(done: &std::io::Result<()>) -> bool {
    done.as_ref().is_err_and(|error| Errno::from_io_error(error) == Some(Errno::IO))
}
