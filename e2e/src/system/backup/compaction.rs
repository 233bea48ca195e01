//! A file that has not changed since a backup survives its restore, although compaction has rewritten it.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::{RECLAIMED_WITHIN, backup, restore};
use crate::harness::served::{Served, Up, number};

const HELD: &str = "/metadata/backup_protection/held_bytes";

/// The part of an extent that a file uses. Compaction rewrites it once nothing else uses the rest.
const PART: usize = 256 << 10;

/// Once with a backup of the running server, and once with one of its stopped directory.
pub(super) fn run(scratch: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(scratch).context("create a directory")?;
    let (up, file) = (Up::in_folder(scratch, "1GiB"), scratch.join("backup"));
    let content: Vec<u8> = (0..1_u32 << 18).flat_map(u32::to_le_bytes).collect();
    for name in ["running", "stopped"] {
        let served = up.start()?;
        write_part(&served, name, &content)?;
        if name == "running" {
            backup(&up, &file)?;
        }
        served.stop()?;
        if name == "stopped" {
            backup(&up, &file)?;
        }
        let served = compact(&up)?;
        // Reclaim frees this later than anything that compaction has left.
        let (later, reclaimed) =
            (served.mount().join("later"), number(&served.status()?, "/data/reclaimed")?);
        fs::write(&later, &content).and_then(|()| File::open(&later)?.sync_all())?;
        fs::remove_file(later)?;
        super::wait_until_reclaimed(&served, reclaimed + 1)?;
        served.stop()?;
        up.fsck().context("with held extents")?;
        let damaged = restore(&up, &file)?;
        ensure!(damaged.is_empty(), "the backup of the {name} server lacks {damaged:?}");
        let served = up.start()?;
        ensure!(fs::read(served.mount().join(name))? == content[..PART], "the restored file differs");
        served.stop()?;
    }

    // The restored backup is protected again, until it is released.
    let served = compact(&up)?;
    served.status_until(RECLAIMED_WITHIN, "held data", |status| Ok(number(status, HELD).unwrap_or(0) > 0))?;
    let listed: Value = serde_json::from_str(&up.ask("metadata backups --protected --json")?)?;
    ensure!(listed["backups"].as_array().is_some_and(|all| all.len() == 1), "not one backup: {listed}");
    let fragments = super::fragments(&served)?;
    up.ask(&format!("metadata release {}", listed["backups"][0]["id"]))?;
    super::wait_until_freed(&served, fragments)?;
    served.stop()?;
    up.fsck()
}

/// Writes the file `whole`, and one that shares its first bytes.
fn write_part(served: &Served, name: &str, content: &[u8]) -> anyhow::Result<()> {
    let whole = served.mount().join("whole");
    let mut file = File::create(&whole)?;
    file.write_all(content)?;
    file.sync_all()?;
    let mut part = File::create(served.mount().join(name))?;
    io::copy(&mut File::open(&whole)?.take(PART as u64), &mut part)?;
    Ok(part.sync_all()?)
}

/// Removes `whole`, and returns a server that has compacted what is left of its extent.
fn compact(up: &Up) -> anyhow::Result<Served> {
    let served = up.start()?;
    let used = |status: &Value| number(status, "/mounts/0/used_bytes");
    let before = used(&served.status()?)?;
    fs::remove_file(served.mount().join("whole"))?;
    served.status_until(RECLAIMED_WITHIN, "the file is reclaimed", |status| {
        Ok(used(status)? < before && number(status, "/mounts/0/to_reclaim_bytes")? == 0)
    })?;
    // A new mount looks at all files at once. This one may have been slow enough to find the window.
    served.stop()?;
    let served = up.start()?;
    served.status_until(RECLAIMED_WITHIN, "compaction", |status| {
        Ok(number(status, "/mounts/0/compacted_windows")? > 0 || number(status, HELD).unwrap_or(0) > 0)
    })?;
    Ok(served)
}
