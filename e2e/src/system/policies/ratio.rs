//! The space that Zstandard volumes take, beside the `zstd` program on the same frames.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use serde_json::Value;
use tooling::{shell, tree};

use super::{BACKGROUND_MAX, MIB, Run, Tally, log, write_synced};
use crate::harness::served::Up;
use crate::harness::wait::until_some;

/// The plaintext of a frame, as in docs/FORMATS/extents.md.
const FRAME: usize = 32 << 10;

const BLOCK: usize = types::BLOCK as usize;

/// Stores a log, and Holdfast's sources as an archive and as separate files.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut sources = tree::files()?;
    sources.retain(|file| file.starts_with("crates"));
    let archive = shell::output(shell::program("tar").args(["--create", "--file=-"]).args(&sources))?;
    ensure!(archive.status.success(), "tar failed: {}", String::from_utf8_lossy(&archive.stderr));
    let mut files =
        sources.iter().map(|file| fs::read(tree::root().join(file))).collect::<Result<Vec<_>, _>>()?;
    // Smaller files are stored in the metadata.
    files.retain(|file| file.len() > BLOCK);
    for (name, files) in
        [("log", vec![log(16 * MIB)]), ("source archive", vec![archive.stdout]), ("source files", files)]
    {
        tally.test("policies", name, || compare(&run.scratch(&name.replace(' ', "-"))?, name, &files));
    }
    Ok(())
}

/// The output of `zstd` counts in whole blocks for each file, as it would on any filesystem.
fn compare(dir: &Path, name: &str, files: &[Vec<u8>]) -> anyhow::Result<()> {
    let (stored, mut exact, mut in_blocks) = (stored_bytes(dir, files)?, 0, 0);
    for file in files {
        let compressed = by_the_program(dir, file)?;
        (exact, in_blocks) = (exact + compressed, in_blocks + compressed.next_multiple_of(BLOCK));
    }
    let (plain, ratio) = (files.iter().map(Vec::len).sum::<usize>(), stored as f64 / in_blocks as f64);
    println!(
        "{name}: {plain} bytes take {stored}; zstd gives {exact}, in blocks {in_blocks}; ratio {ratio:.3}"
    );
    ensure!((0.85..=1.15).contains(&ratio), "the stored bytes are not within 15 % of zstd");
    Ok(())
}

fn stored_bytes(dir: &Path, files: &[Vec<u8>]) -> anyhow::Result<usize> {
    let mut up = Up::in_folder(dir, "256MiB");
    let mount = super::with_volume(&mut up, "small", "--compression zstd")?;
    let served = up.start()?;
    files
        .iter()
        .enumerate()
        .try_for_each(|(number, file)| write_synced(&mount.join(number.to_string()), file))?;
    // After a restart, the first measurement includes all files.
    served.stop()?;
    let served = up.start()?;
    let stored = until_some(BACKGROUND_MAX, "the volume measured", || {
        let policy: Value = serde_json::from_str(&up.ask("policy get small --json")?)?;
        Ok(policy["data_size"]["stored_bytes"].as_u64())
    })?;
    served.stop()?;
    Ok(stored as usize)
}

/// The bytes of a file's frames at the default level of `zstd`.
fn by_the_program(dir: &Path, file: &[u8]) -> anyhow::Result<usize> {
    let mut zstd = shell::program("zstd");
    zstd.args(["-3", "--no-check", "--stdout"]);
    for (number, frame) in file.chunks(FRAME).enumerate() {
        let path = dir.join(format!("frame-{number}"));
        fs::write(&path, frame)?;
        zstd.arg(path);
    }
    let output = shell::output(&mut zstd)?;
    ensure!(output.status.success(), "zstd failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout.len())
}
