//! Callers that wait for a limit. They must not outlast a kill, and must not make another node wait.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::fs::{Advice, fadvise};

use super::{CHANGE_MAX, Mounts, STAGE, Test, VOLUME};
use crate::harness::child::OwnedChild;
use crate::harness::wait;
use crate::system::{Run, Tally};

/// The callers ask for 1 MiB each, so together they need half a minute, and most of them wait much longer than [`PROMPT`].
const LIMIT: &str = "--max-bytes-per-second 1MiB";
const CALLERS: u64 = 32;

/// The deadline of what must not wait for the limit.
const PROMPT: Duration = Duration::from_secs(3);

const TESTS: [Test; 4] = [
    ("throttled readers can be killed", |mounts| killed(mounts, Direction::Read)),
    ("throttled writers can be killed", |mounts| killed(mounts, Direction::Write)),
    ("a throttled mount returns a lease at once", recall),
    ("throttled write-back does not keep the lock of a closed file", closed_lock),
];

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

/// Runs the tests on one cluster.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    Mounts::run(run, tally, &TESTS)
}

/// Creates a file of 1 MiB for each caller, none of which is in the page cache.
fn create(path: &Path) -> anyhow::Result<()> {
    let file = File::create(path)?;
    file.write_all_at(&random::content(1, (CALLERS << 20) as usize), 0)?;
    file.sync_all()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}

/// Sets the limit, and starts callers on the first mount. Returns when most of them have waited for a while.
fn start_callers(mounts: &Mounts, path: &Path, direction: Direction) -> anyhow::Result<Vec<OwnedChild>> {
    mounts.set(LIMIT)?;
    std::thread::sleep(CHANGE_MAX);
    let before = mounts.throttled(1, "bytes_per_second")?;
    let start = |number: u64| {
        let operands = match direction {
            Direction::Read => [format!("if={}", path.display()), format!("skip={number}")],
            // The kernel passes on only one write to a file at a time.
            Direction::Write => ["if=/dev/zero".into(), format!("of={}-{number}", path.display())],
        };
        let mut dd = Command::new("dd");
        OwnedChild::spawn(dd.args(operands).args(["bs=1M", "count=1", "status=none"]).stdout(Stdio::null()))
    };
    let mut callers = (0..CALLERS).map(start).collect::<anyhow::Result<Vec<_>>>()?;
    let has_waited = || Ok(mounts.throttled(1, "bytes_per_second")? > before);
    wait::pausing(Duration::from_secs(1)).until(Duration::from_secs(30), "throttled", has_waited)?;
    let waiting = running(&mut callers)?;
    ensure!(waiting >= CALLERS / 2, "only {waiting} of {CALLERS} callers wait");
    Ok(callers)
}

fn running(callers: &mut [OwnedChild]) -> anyhow::Result<u64> {
    callers.iter_mut().map(|caller| Ok(u64::from(caller.try_wait()?.is_none()))).sum()
}

fn killed(mounts: &mut Mounts, direction: Direction) -> anyhow::Result<()> {
    let path = mounts.lab.mount(1).join(VOLUME).join("killed");
    create(&path)?;
    let mut callers = start_callers(mounts, &path, direction)?;
    callers.iter_mut().try_for_each(|caller| caller.kill())?;
    let began = Instant::now();
    let has_ended = wait::until(PROMPT, "the killed callers ended", || Ok(running(&mut callers)? == 0));
    println!("{STAGE}: {} killed callers remain after {:.2?}", running(&mut callers)?, began.elapsed());
    lift_limit(mounts)?;
    has_ended
}

fn lift_limit(mounts: &Mounts) -> anyhow::Result<()> {
    mounts.remove_limits().map(|()| std::thread::sleep(CHANGE_MAX))
}

/// The readers hold locked pages of the file while they wait, and the first mount cannot return its lease without them.
fn recall(mounts: &mut Mounts) -> anyhow::Result<()> {
    let [first, second] = [1, 2].map(|client| mounts.lab.mount(client).join(VOLUME).join("recalled"));
    create(&first)?;
    let mut callers = start_callers(mounts, &first, Direction::Read)?;
    let began = Instant::now();
    File::options().write(true).open(&second)?.write_all_at(b"changed", 0)?;
    let took = began.elapsed();
    println!("{STAGE}: a write on the other node took {took:.2?}");
    ensure!(took < PROMPT, "a write on the other node has waited for {took:.1?}");
    lift_limit(mounts)?;
    for caller in &mut callers {
        ensure!(caller.wait()?.success(), "a throttled read has failed");
    }
    let mut start = [0; 7];
    File::open(&first)?.read_exact_at(&mut start, 0)?;
    ensure!(&start == b"changed", "the first mount shows {start:?}");
    Ok(())
}

/// The kernel reports the last close of a file behind all the write-back that it has queued.
fn closed_lock(mounts: &mut Mounts) -> anyhow::Result<()> {
    let path = |client, name| mounts.lab.mount(client).join(VOLUME).join(name);
    create(&path(1, "mapped"))?;
    let mut python = Command::new("python3");
    python.args(["-c", include_str!("locked.py")]).args([
        path(1, "mapped"),
        path(1, "lock"),
        path(2, "lock"),
    ]);
    let mut program = OwnedChild::spawn(python.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
    let mut lines = BufReader::new(program.stdout.take().context("no output")?).lines();
    lines.next().context("the program has failed")??;
    mounts.set("--max-iops 10")?;
    std::thread::sleep(CHANGE_MAX);
    let before = mounts.throttled(1, "iops")?;
    program.stdin.take().context("no input")?.write_all(b"\n")?;
    let outcome = lines.next().context("the program has failed")??;
    lift_limit(mounts)?;
    ensure!(outcome == "locked", "the other node is {outcome}");
    ensure!(program.wait()?.success(), "the write-back has failed");
    let has_waited = || Ok(mounts.throttled(1, "iops")? > before);
    wait::until(Duration::from_secs(30), "the write-back was throttled", has_waited)
}
