//! `up` warns when its mount hides the contents of the mount directory.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

use super::{WITHIN, said};
use crate::harness::served::{Up, is_mounted};

const WARNING: &str = "the mount directory is not empty";

/// Only a start on a non-empty directory warns: a failover does not, nor does a restart over a live or dead mount.
pub fn warns_once(scratch: &Path) -> anyhow::Result<()> {
    let up = Up::in_folder(scratch, "1GiB");
    let (stored, hidden) = (up.mount.join("stored"), up.mount.join("hidden"));

    let served = up.start()?;
    fs::write(&stored, "in the volume").context("write to the volume")?;
    served.stop()?;
    expect_warnings(&up, 0, "a start on an empty directory")?;

    fs::write(&hidden, "under the mount").context("write to the mount directory")?;
    let served = up.start()?;
    ensure!(stored.exists() && !hidden.exists(), "the volume is not mounted over the directory");
    expect_warnings(&up, 1, "a start on a non-empty directory")?;

    served.engine()?.kill(WITHIN)?;
    // A sync needs an engine, so this waits for the failover.
    fs::File::create(up.mount.join("later")).and_then(|file| file.sync_all()).context("sync a new file")?;
    expect_warnings(&up, 1, "an engine failover")?;

    served.kill_holder()?;
    let served = up.start()?;
    expect_warnings(&up, 1, "a restart over a live mount")?;

    served.kill()?;
    ensure!(is_mounted(&up.mount), "void: no dead mount is left");
    up.start()?.stop()?;
    expect_warnings(&up, 1, "a restart over a dead mount")?;

    let contents = fs::read(&hidden).context("read the hidden file after the stop")?;
    ensure!(contents == b"under the mount", "the hidden file has changed");
    Ok(())
}

/// Checks the total number of warnings in the log, to which every start appends.
fn expect_warnings(up: &Up, expected: usize, after: &str) -> anyhow::Result<()> {
    let log = said(up)?;
    let dir = up.mount.canonicalize().context("resolve the mount directory")?.display().to_string();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains(WARNING)).collect();
    ensure!(warnings.len() == expected, "expected {expected} warnings after {after}: {log}");
    ensure!(
        warnings.iter().all(|line| line.contains("\"WARN\"") && line.contains(&dir)),
        "the warning has the wrong level or does not name {dir}: {log}"
    );
    Ok(())
}
