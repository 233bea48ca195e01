//! `holdfast metadata export`: its sources and its errors. The tests that need DuckDB are in `queries`.

pub mod queries;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::ensure;
use tooling::{shell, tree};

use super::volumes::refused;
use super::{Run, Tally, fixtures};
use crate::harness::served::Up;

/// Runs the tests of the gate.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    tally.test("export", "all sources give the same tables", || sources(&run.scratch("sources")?));
    tally.test("export", "a failed export leaves nothing", || failures(&run.scratch("failures")?));
    Ok(())
}

/// Runs a script in `dir`, with the binary under test as `holdfast` and `$HOLDFAST`.
fn script(dir: &Path, lines: &str) -> anyhow::Result<String> {
    let mut bash = shell::program("bash");
    bash.args(["-euo", "pipefail", "-c", &format!("holdfast() {{ \"$HOLDFAST\" \"$@\"; }}\n{lines}")]);
    shell::read(bash.current_dir(dir).env("HOLDFAST", tree::holdfast()).env("KUBECONFIG", "missing"))
}

fn sources(dir: &Path) -> anyhow::Result<()> {
    let served = Up::in_folder(dir, "256MiB").start()?;
    script(
        dir,
        "mkdir mnt/dir; echo secret-content > mnt/dir/file; ln mnt/dir/file mnt/link; touch mnt/$'\\xff'
         holdfast snapshot create first default --data data
         holdfast volume clone default@first copy --data data
         rm mnt/link; holdfast sync mnt
         holdfast metadata backup backup --data data",
    )?;
    let exports = |arguments: &str, expected: &str| {
        let said = script(dir, &format!("holdfast metadata export {arguments}"))?;
        ensure!(said.contains(expected), "{arguments}: expected {expected:?}, got {said}");
        Ok(())
    };
    let all = "2 volumes, 8 inodes and 7 names";
    exports("running --data data", all)?;
    served.stop()?;
    exports("stopped --data data", all)?;
    exports("file --backup backup", all)?;
    exports(". --backup - < backup", all)?;
    exports("clone --backup backup --volume copy", "1 volume, 4 inodes and 4 names")?;
    script(
        dir,
        "for other in stopped file .; do for table in inodes names; do cmp {running,$other}/$table.parquet; done; done",
    )?;
    script(dir, "grep -q secret-content backup; ! grep -r secret-content file")?;
    ensure!(fs::metadata(dir.join("names.parquet"))?.mode() & 0o077 == 0, "others can read the names");
    Ok(())
}

fn failures(dir: &Path) -> anyhow::Result<()> {
    let mut backup = fs::read(fixtures::dir(fixtures::RELEASES[0]).join("metadata.backup"))?;
    fs::write(dir.join("backup"), &backup)?;
    fs::write(dir.join("half"), &backup[..backup.len() / 2])?;
    fs::write(dir.join("almost"), &backup[..backup.len() - 1])?;
    backup[1_000] ^= 1;
    fs::write(dir.join("flipped"), &backup)?;
    script(
        dir,
        "holdfast metadata export earlier --backup backup; mkdir full; mount -t tmpfs -o size=32k none full",
    )?;
    let listing = || script(dir, "find . | sort; cksum earlier/*");
    let before = listing()?;
    for (arguments, says) in [
        ("out --backup half", "truncated"),
        ("out --backup almost", "truncated"),
        ("out --backup flipped", "damaged"),
        ("out --backup earlier/views.sql", "not a backup"),
        ("out --backup missing", "cannot open missing"),
        ("out --backup backup --volume other", "no volume \"other\""),
        ("out --backup backup --data earlier", "cannot be used with"),
        ("earlier --backup backup", "already exists"),
        ("half --backup backup", "not a directory"),
        ("missing/out --backup backup", "not a directory"),
        ("full/out --backup backup", "No space left"),
    ] {
        refused(script(dir, &format!("holdfast metadata export {arguments}")), says)?;
        ensure!(listing()? == before, "{arguments}: the files have changed");
    }
    script(dir, "umount full").map(drop)
}
