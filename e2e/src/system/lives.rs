//! Process failures below a mount in use: a holder or an engine dies, is starved or does not start.

mod hidden;
mod memory;
mod taken;
mod workload;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::Signal;
use tooling::{shell, tree};

use super::{Run, Tally};
use crate::harness::served::{Served, Up, is_mounted};
use crate::harness::wait::until;
pub use workload::Workload;

/// A test, in an empty folder.
type Life = (&'static str, fn(&Path) -> anyhow::Result<()>);

const LIVES: &[Life] = &[
    ("the holder is killed, and the next up goes on with the engine", holder_killed),
    ("holder and engine are killed, and the next up cleans up", both_killed),
    ("an engine fails five times at its start", engine_fails_at_start),
    ("programs that do not work do not take over", bad_programs),
    ("SIGHUP takes the program that lies in the old one's place", hang_up),
    ("a caller that is killed while its request waits is gone at once", killed_callers),
    ("two volumes have a mount each, and one of them goes", two_volumes),
    ("a volume that is taken from its node leaves its mount there", taken::taken),
    ("up warns once about a mount directory that is not empty", hidden::warns_once),
    ("nothing is written under the mount point while up is stopped", hidden::protects),
    ("the pipe that up prints to is closed", unheard),
    ("the engine is ended for want of memory", memory::short),
];

/// Something that is waited for happens within this.
pub const WITHIN: Duration = Duration::from_secs(20);

/// A killed process is gone within this.
pub const GONE_WITHIN: Duration = Duration::from_secs(1);

/// Runs every test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (name, life) in LIVES {
        let scratch = run.scratch("lives")?;
        tally.test("lives", name, || life(&scratch));
    }
    Ok(())
}

fn said(up: &Up) -> anyhow::Result<String> {
    fs::read_to_string(&up.log).context("read what it said")
}

/// Ends as a user ends it: everything is stored, and nothing of it is wrong.
fn stop(up: &Up, served: Served) -> anyhow::Result<()> {
    served.stop()?;
    up.fsck()
}

fn holder_killed(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let served = up.start()?;
    let engine = served.engine()?.pid;
    let workload = Workload::start(&up.mount)?;
    served.kill_holder()?;
    workload.makes_progress()?;
    let told = up.ask("status")?;
    ensure!(told.contains("the holder process is not running"), "status does not say so: {told}");
    let served = up.start().context("start another one")?;
    ensure!(served.engine()?.pid == engine, "the engine did not live on");
    workload.makes_progress()?;
    // It is a holder as any other.
    served.engine()?.kill(WITHIN)?;
    workload.makes_progress()?;
    workload.end()?;
    stop(&up, served)
}

fn both_killed(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let served = up.start()?;
    let file = fs::File::create(served.mount().join("synced")).context("make a file")?;
    std::io::Write::write_all(&mut &file, b"kept").context("write")?;
    file.sync_all().context("sync")?;
    drop(file);
    served.kill()?;
    ensure!(is_mounted(&up.mount), "void: the mount went with its processes");
    let served = up.start()?;
    let log = said(&up)?;
    ensure!(log.contains("detached a stale mount"), "it does not say that it cleaned up: {log}");
    ensure!(
        fs::read(served.mount().join("synced")).context("read")? == b"kept",
        "what was synced is not there"
    );
    stop(&up, served)
}

/// A copy of the program, for others to be put in its place.
fn copy_of_program(scratch: &Path) -> anyhow::Result<PathBuf> {
    let copy = scratch.join("holdfast");
    fs::copy(tree::holdfast(), &copy).context("copy the program")?;
    Ok(copy)
}

/// Puts a script where a program lies that may be running.
pub(super) fn put_script(path: &Path, script: &str) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, format!("#!/bin/sh\n{script}\n")).context("write a script")?;
    fs::set_permissions(&new, PermissionsExt::from_mode(0o755)).context("make it a program")?;
    fs::rename(&new, path).context("put it in place")
}

fn engine_fails_at_start(scratch: &Path) -> anyhow::Result<()> {
    let program = copy_of_program(scratch)?;
    let up = Up { program: program.clone(), ..Up::in_folder(scratch, "1GiB") };
    let served = up.start()?;
    let workload = Workload::start(&up.mount)?;
    let tries = scratch.join("tries");
    let (tries, real) = (tries.display(), tree::holdfast());
    put_script(
        &program,
        &format!("echo x >> {tries}\n[ $(wc -l < {tries}) -gt 5 ] || exit 3\nexec {} \"$@\"", real.display()),
    )?;
    served.engine()?.kill(WITHIN)?;
    workload.makes_progress().context("after five failures")?;
    let log = said(&up)?;
    for pause in ["100ms", "200ms", "400ms", "800ms", "1.6s"] {
        ensure!(log.contains(&format!("\"pause\":\"{pause}\"")), "no pause of {pause}: {log}");
    }
    workload.end()?;
    stop(&up, served)
}

fn bad_programs(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let served = up.start()?;
    let workload = Workload::start(&up.mount)?;
    let engine = served.engine()?.pid;
    let silent = scratch.join("silent");
    put_script(&silent, "exit 0")?;
    for program in [Path::new("/bin/false"), Path::new("/nothing/there"), &silent] {
        let refused = shell::read(&mut served.upgrade(program));
        ensure!(refused.is_err(), "{} was taken for a holdfast", program.display());
        workload.makes_progress()?;
        ensure!(served.engine()?.pid == engine, "the old engine does not serve on");
    }
    shell::read(&mut served.upgrade(&copy_of_program(scratch)?)).context("a good one")?;
    workload.makes_progress()?;
    workload.end()?;
    stop(&up, served)
}

fn hang_up(scratch: &Path) -> anyhow::Result<()> {
    let program = copy_of_program(scratch)?;
    let up = Up { program: program.clone(), ..Up::in_folder(scratch, "1GiB") };
    let served = up.start()?;
    let workload = Workload::start(&up.mount)?;
    let (holder, engine) = (served.pid(), served.engine()?.pid);
    let old = fs::read_link(format!("/proc/{holder}/exe")).context("see which program runs")?;
    ensure!(old == program, "void: another program runs");
    let new = scratch.join("new");
    fs::copy(tree::holdfast(), &new).context("copy the program")?;
    fs::rename(&new, &program).context("put a newer one in its place")?;
    served.signal(Signal::HUP)?;
    until(WITHIN, "a newer engine", || Ok(served.engine().is_ok_and(|now| now.pid != engine)))?;
    until(WITHIN, "a newer holder", || {
        // The old file is gone, so the kernel calls it deleted until the process is the new one.
        Ok(fs::read_link(format!("/proc/{holder}/exe")).is_ok_and(|now| now == program))
    })?;
    workload.makes_progress()?;
    workload.end()?;
    stop(&up, served)
}

fn killed_callers(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let served = up.start()?;
    let engine = served.engine()?;
    engine.freeze(WITHIN)?;
    // Also one whose process ids mean nothing here.
    for words in [&["stat"][..], &["unshare", "--pid", "--fork", "--kill-child", "stat"]] {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).arg(up.mount.join("nothing")).stdout(Stdio::null()).stderr(Stdio::null());
        let mut caller = command.spawn().context("start a caller")?;
        until(WITHIN, "waiting in the mount", || waits_in_fuse(caller.id()))?;
        let callers = with_children(caller.id());
        caller.kill().context("kill it")?;
        let began = Instant::now();
        caller.wait().context("wait for its end")?;
        ensure!(began.elapsed() < GONE_WITHIN, "{words:?} was there for {:?}", began.elapsed());
        until(WITHIN, "gone", || Ok(!callers.iter().copied().any(sleeps_in_fuse)))?;
    }
    engine.signal(Signal::CONT);
    stop(&up, served)
}

fn two_volumes(scratch: &Path) -> anyhow::Result<()> {
    let other = scratch.join("mnt2");
    fs::create_dir(&other).context("make a mount point")?;
    let mut up = Up::in_folder(scratch, "1GiB");
    up.args.extend(["--mount".to_string(), format!("other={}", other.display())]);
    let served = up.start()?;
    let workload = Workload::start(&up.mount)?;
    // The kernel numbers the requests of each mount from the same one on.
    for round in 0..6 {
        for (mount, text) in [(&up.mount, "one"), (&other, "other")] {
            fs::write(mount.join(format!("file-{round}")), text).context("write")?;
        }
        served.engine()?.kill(WITHIN)?;
        for (mount, text) in [(&up.mount, "one"), (&other, "other")] {
            let read = fs::read_to_string(mount.join(format!("file-{round}"))).context("read")?;
            ensure!(read == text, "{read} is not what was written to {}", mount.display());
        }
    }
    workload.makes_progress()?;
    let quota = ["quota", "set", "--bytes", "1MiB", "--data"].map(String::from);
    fs::create_dir(other.join("small")).context("make a folder")?;
    let mut command = Command::new(tree::holdfast());
    shell::read(command.args(quota).arg(&up.data).arg(other.join("small")))?;
    ensure!(
        fs::write(other.join("small/large"), vec![1; 2 << 20]).is_err(),
        "the quota of the other volume is not kept"
    );
    // Taken away, it ends for itself, also for later engines.
    shell::read(Command::new("umount").arg(&other))?;
    until(WITHIN, "one mount is left", || {
        Ok(served.status()?["mounts"].as_array().is_some_and(|mounts| mounts.len() == 1))
    })?;
    served.engine()?.kill(WITHIN)?;
    workload.makes_progress()?;
    workload.end()?;
    stop(&up, served)?;
    let served = up.start().context("start with both again")?;
    ensure!(fs::read_to_string(other.join("file-0")).context("read")? == "other", "another volume is there");
    stop(&up, served)?;
    ensure!(!is_mounted(&other), "it stopped and left a mount");
    Ok(())
}

fn unheard(scratch: &Path) -> anyhow::Result<()> {
    let (program, pipe, real) = (scratch.join("unheard"), scratch.join("pipe"), tree::holdfast());
    put_script(
        &program,
        &format!(
            "rm -f {0}; mkfifo {0}; exec 3<>{0} 4>{0}; exec 3>&-; trap '' PIPE\n\
             echo void >&4 && exit 9\nexec {1} \"$@\" >&4",
            pipe.display(),
            real.display()
        ),
    )?;
    let up = Up { program: program.clone(), ..Up::in_folder(scratch, "1GiB") };
    let served = up.spawn()?;
    until(WITHIN, "serving", || Ok(is_mounted(&up.mount) && served.status().is_ok()))?;
    fs::write(up.mount.join("file"), "text").context("write")?;
    shell::read(Command::new(&program).args(["status", "--data"]).arg(&up.data)).context("ask it")?;
    stop(&up, served)
}

/// Whether a process or one of its children waits for the reply to a FUSE request.
pub fn waits_in_fuse(pid: u32) -> anyhow::Result<bool> {
    Ok(with_children(pid).into_iter().any(sleeps_in_fuse))
}

fn with_children(pid: u32) -> Vec<u32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    children.split_whitespace().filter_map(|word| word.parse().ok()).chain([pid]).collect()
}

fn sleeps_in_fuse(pid: u32) -> bool {
    // Kernels differ in which part of the function for direct I/O has a symbol of its own.
    fs::read_to_string(format!("/proc/{pid}/wchan"))
        .is_ok_and(|place| ["request_wait_answer", "fuse_direct_IO"].contains(&place.trim_start_matches('_')))
}
