//! ENOSPC below the data directory: the filesystem is full before the start, or fills up while it runs.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::Signal;

use super::{Bench, Case, Refusal, refused};
use crate::harness::served::{self, Served, Up};
use crate::harness::wait::until;
use crate::system::filesystem;
use crate::system::lives::WITHIN;

/// The cases.
pub const CASES: &[Case] = &[
    Case { name: "the data directory's filesystem is full at the first start", run: full_at_start },
    Case { name: "the data directory's filesystem becomes full, and it is killed", run: full_and_killed },
    Case { name: "the same, but it is stopped", run: full_and_stopped },
    Case { name: "the same, but its engine dies before", run: full_and_engine_dies },
];

/// How long writers go on before the running program has to have noticed.
const NOTICED_WITHIN: Duration = Duration::from_secs(90);

fn up(bench: &Bench) -> Up {
    let mut up = bench.up();
    up.data = bench.scratch.join("disk/data");
    up
}

fn full_at_start(bench: &Bench) -> anyhow::Result<()> {
    filesystem::mount(&bench.scratch, 256 << 20)?;
    let up = up(bench);
    fs::create_dir(&up.mount).context("make the mount point")?;
    let disk = bench.scratch.join("disk");
    let verdict = refused(
        up.command(),
        &Refusal { says: &[&["space", "free", "room", "full"]], usage: false, keeps: &[&disk] },
    );
    served::detach(&disk);
    verdict
}

fn full_and_killed(bench: &Bench) -> anyhow::Result<()> {
    full_while_running(bench, |served, _| served.kill(), |last, accepted| accepted.starts_with(last))
}

/// What was accepted and not synced fits all the same.
fn full_and_stopped(bench: &Bench) -> anyhow::Result<()> {
    full_while_running(bench, |served, _| served.stop().map(drop), |last, accepted| last == accepted)
}

fn full_and_engine_dies(bench: &Bench) -> anyhow::Result<()> {
    let end = |served: Served, accepted: &str| {
        let engine = served.engine()?;
        engine.signal(Signal::KILL);
        let is_another = || served.engine().is_ok_and(|now| now.pid != engine.pid);
        until(WITHIN, "served again", || Ok(is_another() && served.status().is_ok()))?;
        let read = fs::read_to_string(served.mount().join(LOOSE)).context("read after the death")?;
        ensure!(read == accepted, "a file that was written reads {read:?} after a death");
        served.stop().map(drop)
    };
    full_while_running(bench, end, |last, accepted| last == accepted)
}

/// `end` is given what was accepted for [`LOOSE`], `is_right` what that file has at last too.
fn full_while_running(
    bench: &Bench,
    end: impl FnOnce(Served, &str) -> anyhow::Result<()>,
    is_right: impl FnOnce(&str, &str) -> bool,
) -> anyhow::Result<()> {
    filesystem::mount(&bench.scratch, 5 << 30)?;
    let disk = bench.scratch.join("disk");
    let verdict = stays_readable(bench, &disk, end, is_right);
    served::detach(&disk);
    verdict
}

fn stays_readable(
    bench: &Bench,
    disk: &Path,
    end: impl FnOnce(Served, &str) -> anyhow::Result<()>,
    is_right: impl FnOnce(&str, &str) -> bool,
) -> anyhow::Result<()> {
    let mut up = up(bench);
    // Rows are synced often, so that they need space soon.
    up.tuning = "beat_commands=200,beat_ms=200".into();
    let served = up.start()?;
    let loose = served.mount().join(LOOSE);
    let engine = served.engine()?;
    // Its name must survive a kill, even if no later sync succeeds.
    fs::File::create(&loose).and_then(|file| file.sync_all()).context("create it while there is space")?;
    // A running engine would release its reserve meanwhile, and the filler would take that too.
    engine.freeze(WITHIN)?;
    let filled = filesystem::fill(disk, 0);
    engine.signal(Signal::CONT);
    filled?;
    let Written { synced, accepted } = write_until_refused(&served)?;
    let status = served.status().context("ask for the status")?;
    ensure!(status["state"] == "read-only", "its state is {}, not read-only", status["state"]);
    ensure!(status["why"].as_str().is_some_and(|why| !why.is_empty()), "it does not say why it is read-only");
    let read = fs::read_to_string(&loose).context("read while it is read-only")?;
    ensure!(read == accepted, "a file that was written reads {read:?}, not {accepted:?}");
    end(served, &accepted)?;
    fs::remove_file(disk.join(filesystem::FILLER)).context("make space")?;
    let served = up.start().context("start again with space")?;
    for number in 0..synced {
        let text =
            fs::read_to_string(served.mount().join(format!("n{number}"))).context("read what was synced")?;
        ensure!(text == number.to_string(), "file {number} reads {text:?}");
    }
    let last = fs::read_to_string(&loose).context("read it once more")?;
    ensure!(is_right(&last, &accepted), "a file that was written reads {last:?} at last, not {accepted:?}");
    fs::write(served.mount().join("late"), "late").context("write again")?;
    served.stop()?;
    up.fsck()
}

/// A file that is written and never synced.
const LOOSE: &str = "loose";

struct Written {
    /// Files with names and contents by number that were synced.
    synced: u64,
    /// What was accepted for [`LOOSE`], the last of it just before the refusal.
    accepted: String,
}

/// Writes to [`LOOSE`], and writes and syncs a small file, until that is refused.
fn write_until_refused(served: &Served) -> anyhow::Result<Written> {
    let began = Instant::now();
    let mut loose = File::options().append(true).open(served.mount().join(LOOSE)).context("open a file")?;
    let mut accepted = String::new();
    for synced in 0.. {
        let text = format!("{synced} ");
        if loose.write_all(text.as_bytes()).is_err() {
            return Ok(Written { synced, accepted });
        }
        accepted.push_str(&text);
        let path = served.mount().join(format!("n{synced}"));
        let written = File::create(path).and_then(|mut file| {
            file.write_all(synced.to_string().as_bytes()).and_then(|()| file.sync_all())
        });
        if written.is_err() {
            return Ok(Written { synced, accepted });
        }
        ensure!(began.elapsed() < NOTICED_WITHIN, "{synced} files were synced and it noticed nothing");
    }
    unreachable!("the range has no end")
}
