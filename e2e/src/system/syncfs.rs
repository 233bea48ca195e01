//! syncfs(2) with each method of waiting for it, and the ends of a `fuseblk` mount. It does not call sync(2), which would wait
//! for the frozen mounts of other suites.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::fs::{major, minor, syncfs};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use tooling::tree;

use super::lives::put_script;
use super::{Run, Tally};
use crate::harness::served::{Served, Up};
use crate::harness::wait::until;

const STAGE: &str = "syncfs";

/// Something that is waited for happens within this.
const WITHIN: Duration = Duration::from_secs(60);

/// A call that has not returned after this long counts as waiting.
const WAITS: Duration = Duration::from_millis(500);

/// The best method of this kernel, and the two others, with their tuning.
const METHODS: [(&str, &str); 3] = [("best", ""), ("device", "sync_method=1"), ("close", "sync_method=2")];

/// A test of the methods that have a loop device.
type Test = (&'static str, fn(Up) -> anyhow::Result<()>);

const WITH_DEVICE: [Test; 3] = [
    ("waits through failovers", failovers),
    ("unmount without an engine", unmount_without_engine),
    ("killed in a container", killed_in_a_container),
];

/// Runs every test.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    for (method, tuning) in METHODS {
        let new =
            || anyhow::Ok(Up { tuning: tuning.to_owned(), ..Up::in_folder(&run.scratch(STAGE)?, "256MiB") });
        for (mode, args) in [("exclusive", &[][..]), ("cached", &["--shared", "--consistency=cached"])] {
            let mut up = new()?;
            up.args.extend(args.iter().map(|arg| (*arg).to_owned()));
            tally.test(STAGE, &format!("{method} {mode} survives a crash"), || crash(&up, method));
        }
        for (title, test) in WITH_DEVICE.iter().filter(|_| method != "close") {
            let up = new()?;
            tally.test(STAGE, &format!("{method} {title}"), || test(up));
        }
    }
    Ok(())
}

fn content(number: usize) -> Vec<u8> {
    vec![number as u8 + 1; 20_000 + number]
}

/// Closed files, renames, a removal and an open file are there after a sync and the death of all processes.
fn crash(up: &Up, method: &str) -> anyhow::Result<()> {
    let served = up.start()?;
    let used = served.status()?["mounts"][0]["sync_method"].clone();
    ensure!(used == method || method == "best" && used != "close", "the mount uses the method {used}");
    let (root, path) = (File::open(&up.mount)?, |name: &str| up.mount.join(name));
    // The earlier rounds show that a sync does not use up what the next one needs.
    for round in 0..3 {
        fs::write(path("removed"), [round])?;
        syncfs(&root)?;
    }
    let mut open = File::create(path("open"))?;
    for number in 0..20 {
        fs::write(path("new"), content(number))?;
        fs::rename(path("new"), path(&format!("renamed-{number}")))?;
        fs::write(path(&format!("closed-{number}")), content(number))?;
    }
    fs::remove_file(path("removed"))?;
    open.write_all(&content(0))?;
    // The method `close` covers a file only from its close on.
    let open = (method != "close").then_some(open);
    let (device, engine) = (LoopDevice::of(&up.mount)?, served.engine()?);
    syncfs(&root)?;
    engine.signal(Signal::STOP);
    served.kill()?;
    drop((root, open));

    let served = up.start()?;
    for number in 0..20 {
        for name in [format!("renamed-{number}"), format!("closed-{number}")] {
            ensure!(fs::read(path(&name)).context(name.clone())? == content(number), "{name} is incomplete");
        }
    }
    ensure!(fs::read(path("open"))? == content(0), "the open file is incomplete");
    ensure!(!path("removed").exists(), "the removed file is back");
    let next = LoopDevice::of(&up.mount)?;
    served.stop()?;
    [device, next].into_iter().flatten().try_for_each(LoopDevice::goes)
}

/// A sync waits while no engine answers, and succeeds whenever engines or the holder die.
fn failovers(up: Up) -> anyhow::Result<()> {
    let served = up.start()?;
    let (mut file, engine) = (File::create(up.mount.join("file"))?, served.engine()?);
    file.write_all(&content(0))?;
    let copy = file.try_clone()?;
    engine.freeze(WITHIN)?;
    let synced = beside(move || syncfs(copy));
    ensure!(synced.recv_timeout(WAITS).is_err(), "the sync has returned without an engine");
    engine.kill(WITHIN)?;
    synced.recv_timeout(WITHIN).context("the sync hangs")??;

    served.kill_holder()?;
    let served = up.start()?;
    for _ in 0..3 {
        let (mut copy, engine) = (file.try_clone()?, served.engine()?);
        let (stop, stopped) = channel::<()>();
        let synced = beside(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                copy.write_all(b"more")?;
                syncfs(&copy)?;
            }
            anyhow::Ok(())
        });
        let len = file.metadata()?.len();
        until(WITHIN, "the syncs have begun", || Ok(file.metadata()?.len() > len + 8))?;
        engine.kill(WITHIN)?;
        drop(stop);
        synced.recv_timeout(WITHIN).context("a sync hangs")??;
        // The next engine must serve before it is killed.
        file.sync_all()?;
    }
    file.write_all(&content(1))?;
    let (len, engine) = (file.metadata()?.len(), served.engine()?);
    syncfs(&file)?;
    engine.signal(Signal::STOP);
    served.kill()?;
    drop(file);
    let served = up.start()?;
    ensure!(fs::metadata(up.mount.join("file"))?.len() == len, "the last sync has not waited");
    served.stop().map(drop)
}

/// An unmount ends although no engine can start, and the next engine stores the writes.
fn unmount_without_engine(up: Up) -> anyhow::Result<()> {
    let (program, real) = (up.data.with_file_name("holdfast"), tree::holdfast());
    fs::copy(&real, &program)?;
    let up = Up { program: program.clone(), ..up };
    let mut served = up.start()?;
    let device = LoopDevice::of(&up.mount)?;
    fs::write(up.mount.join("file"), content(0))?;
    put_script(&program, "exit 3")?;
    served.engine()?.kill(WITHIN)?;
    let mount = up.mount.clone();
    let unmounted = beside(move || unmount(&mount, UnmountFlags::DETACH)).recv_timeout(WITHIN);
    put_script(&program, &format!("exec {} \"$@\"", real.display()))?;
    unmounted.context("the unmount hangs")??;
    served.wait_end(WITHIN)?;
    device.into_iter().try_for_each(LoopDevice::goes)?;
    let served = Up { program: real, ..up.clone() }.start()?;
    ensure!(fs::read(up.mount.join("file"))? == content(0), "the file is incomplete");
    served.stop().map(drop)
}

/// Whichever of the holder and the engine is the last process of the only mount namespace that has the mount, it exits.
fn killed_in_a_container(up: Up) -> anyhow::Result<()> {
    let program = up.data.with_file_name("container");
    put_script(&program, &format!("exec unshare --mount {} \"$@\"", tree::holdfast().display()))?;
    for is_holder_last in [true, false] {
        let mut served = Up { program: program.clone(), ..up.clone() }.start()?;
        let inside = Path::new("/proc").join(format!("{}/root{}", served.pid(), up.mount.display()));
        fs::write(inside.join("file"), content(0))?;
        let (device, engine) = (LoopDevice::of(&inside)?, served.engine()?);
        engine.freeze(WITHIN)?;
        if is_holder_last {
            served.signal(Signal::STOP)?;
            engine.signal(Signal::KILL);
            let has_left = || Ok(fs::read_link(format!("/proc/{}/ns/mnt", engine.pid)).is_err());
            until(WITHIN, "the engine has left its namespace", has_left)?;
        }
        kill_holder(&mut served)?;
        engine.kill(WITHIN).context("the engine survives kill -9")?;
        device.into_iter().try_for_each(LoopDevice::goes)?;
    }
    Ok(())
}

fn kill_holder(served: &mut Served) -> anyhow::Result<()> {
    served.signal(Signal::KILL)?;
    served.wait_end(WITHIN).context("the holder survives kill -9").map(drop)
}

/// Runs a call that may hang on a thread of its own.
fn beside<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
    let (tell, told) = channel();
    std::thread::spawn(move || drop(tell.send(call())));
    told
}

/// One use of a loop device.
struct LoopDevice {
    /// The directory that sysfs has while the device is attached.
    dir: PathBuf,
    /// Its inode number, which differs for the next use.
    inode: u64,
}

impl LoopDevice {
    /// The device of a mount, if it has one.
    fn of(mount: &Path) -> anyhow::Result<Option<LoopDevice>> {
        let dev = fs::metadata(mount)?.dev();
        let dir = PathBuf::from(format!("/sys/dev/block/{}:{}/loop", major(dev), minor(dev)));
        (major(dev) != 0).then(|| Ok(LoopDevice { inode: fs::metadata(&dir)?.ino(), dir })).transpose()
    }

    fn goes(self) -> anyhow::Result<()> {
        let is_gone = || Ok(!fs::metadata(&self.dir).is_ok_and(|found| found.ino() == self.inode));
        until(WITHIN, &format!("{} is gone", self.dir.display()), is_gone)
    }
}
