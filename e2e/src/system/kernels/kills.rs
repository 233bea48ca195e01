//! fsx and a writer of files run while the engine is killed. Neither may fail or read a wrong byte.
//!
//! Each kill waits for progress instead of a time, so that an engine may take seconds to start.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::shell;

use super::STAGE;
use crate::harness::served::Served;
use crate::harness::wait;
use crate::system::{Run, fsx};

const KILLS: u64 = 3;

/// The files that are written between two kills.
const FILES_BETWEEN: u64 = 10;

/// The operations of one run of fsx. It runs again with the next seed until the kills end.
const OPERATIONS: u64 = 500;

/// The operations of fsx that map the file with `MAP_SHARED`.
const MAPPING: [&str; 3] = ["invalidate", "mapread", "mapwrite"];

const DEADLINE: Duration = Duration::from_secs(120);

/// Writes through the mount of `served`, and reads the files back through `other`, which may be the same mount.
pub fn run(run: &Run, scratch: &Path, served: &Served, other: &Path, can_map: bool) -> anyhow::Result<()> {
    let weigh = |line: &str| match MAPPING.iter().find(|name| !can_map && line.starts_with(**name)) {
        Some(name) => format!("{name} = 0"),
        None => line.to_owned(),
    };
    fs::write(scratch.join("fsx.toml"), fsx::CONFIG.lines().map(weigh).collect::<Vec<_>>().join("\n"))?;

    let (mount, ends, files) = (served.mount(), AtomicBool::new(false), AtomicU64::new(0));
    let (killed, runs, written) = std::thread::scope(|scope| {
        let exerciser = scope.spawn(|| -> anyhow::Result<u64> {
            let mut runs = 0;
            while !ends.load(Ordering::Relaxed) {
                shell::read(&mut fsx::command(scratch, &mount.join("fsx"), run.seed + runs, OPERATIONS))?;
                runs += 1;
            }
            Ok(runs)
        });
        let writer = scope.spawn(|| -> anyhow::Result<()> {
            while !ends.load(Ordering::Relaxed) {
                let number = files.load(Ordering::Relaxed);
                replace_file(mount, other, number).with_context(|| format!("file {number}"))?;
                files.store(number + 1, Ordering::Relaxed);
            }
            Ok(())
        });
        let progress = || {
            let goal = files.load(Ordering::Relaxed) + FILES_BETWEEN;
            wait::until(DEADLINE, "saw new files", || {
                Ok(files.load(Ordering::Relaxed) >= goal || writer.is_finished())
            })
        };
        let killed = (0..KILLS).try_for_each(|_| progress().and_then(|()| served.engine()?.kill(DEADLINE)));
        let killed = killed.and_then(|()| progress());
        ends.store(true, Ordering::Relaxed);
        (killed, exerciser.join().expect("it does not panic"), writer.join().expect("it does not panic"))
    });
    let operations = runs? * OPERATIONS;
    written.and(killed)?;
    ensure!(fs::read(mount.join("fsx"))? == fs::read(other.join("fsx"))?, "the mounts show different bytes");
    println!("{STAGE}: {KILLS} kills, {operations} operations of fsx, {} files", files.into_inner());
    Ok(())
}

/// Writes a file, and then verifies and removes the previous one. A request that runs twice or not at all makes a call fail.
fn replace_file(mount: &Path, other: &Path, number: u64) -> anyhow::Result<()> {
    let content = |number: u64| format!("{number:08}").repeat(5_000).into_bytes();
    let mut file = File::options().append(true).create_new(true).open(mount.join("new"))?;
    content(number).chunks(15_000).try_for_each(|piece| file.write_all(piece))?;
    if number.is_multiple_of(2) {
        file.sync_all()?;
    }
    fs::rename(mount.join("new"), mount.join(number.to_string()))?;
    if let Some(previous) = number.checked_sub(1) {
        let path = other.join(previous.to_string());
        ensure!(fs::read(&path)? == content(previous), "{} has wrong bytes", path.display());
        fs::remove_file(path)?;
    }
    Ok(())
}
