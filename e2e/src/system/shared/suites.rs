//! The test suites for single mounts, on one of several mounts of a volume.

use std::fs::{self, File};
use std::io::{Read, Seek};
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tooling::shell;

use crate::system::Tally;
use crate::system::{fsx, pjdfstest};

/// fsx, with mappings: `seeds` runs on one file, from each of the mounts in turn. All keep it open, and read the same
/// after each run.
pub fn run_fsx(scratch: &Path, mounts: &[PathBuf], seeds: u64, operations: u64) -> anyhow::Result<()> {
    run_fsx_with(scratch, mounts, 1..seeds + 1, operations)
}

/// The same with these seeds.
pub fn run_fsx_with(
    scratch: &Path,
    mounts: &[PathBuf],
    seeds: Range<u64>,
    operations: u64,
) -> anyhow::Result<()> {
    fsx::configure(scratch)?;
    let paths: Vec<PathBuf> = mounts.iter().map(|mount| mount.join("fsx")).collect();
    File::create(&paths[0]).context("make the file")?;
    let open = paths.iter().map(File::open).collect::<Result<Vec<_>, _>>().context("open the file")?;
    for (seed, path) in seeds.zip(paths.iter().cycle()) {
        shell::read(&mut fsx::command(scratch, path, seed, operations))?;
        let left = fs::read(path).context("read what fsx left")?;
        for (mut file, path) in open.iter().zip(&paths) {
            let mut found = Vec::new();
            file.rewind().and_then(|()| file.read_to_end(&mut found)).context("read the open file")?;
            ensure!(found == left, "{} has other bytes than fsx left with seed {seed}", path.display());
        }
    }
    Ok(())
}

/// pjdfstest, all of it.
pub fn run_pjdfstest(scratch: &Path, mount: &Path, tally: &mut Tally) -> anyhow::Result<()> {
    pjdfstest::suite(scratch, mount, tally)
}
