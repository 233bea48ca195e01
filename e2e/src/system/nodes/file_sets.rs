//! Named sets of synced files with known contents.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};

/// The number of files in each set.
pub(super) const FILES: u8 = 8;

/// Different in each set, so that a reused extent ID shows.
fn contents(set: &str, number: u8) -> Vec<u8> {
    format!("{set} {number}\n").repeat(1_000 << number).into_bytes()
}

pub(super) fn write_set(mount: &Path, set: &str) -> anyhow::Result<()> {
    let dir = mount.join(set);
    fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
    for number in 0..FILES {
        let mut file = File::create(dir.join(number.to_string())).context("create a file")?;
        file.write_all(&contents(set, number)).and_then(|()| file.sync_all()).context("write a file")?;
    }
    Ok(())
}

pub(super) fn check_set(mount: &Path, set: &str) -> anyhow::Result<()> {
    for number in 0..FILES {
        let path = mount.join(set).join(number.to_string());
        let found = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        ensure!(found == contents(set, number), "{} has other contents", path.display());
    }
    Ok(())
}
