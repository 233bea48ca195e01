//! A disk file that grows on demand, on a filesystem that another program fills.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use anyhow::{Context, ensure};
use random::content;

use super::{Bench, MIB, is_full};
use crate::harness::served::{self, Up};
use crate::system::filesystem;

/// Half of it is what the disk file may become.
const FILESYSTEM: u64 = 3072 * MIB;

/// What a first start may take of it.
const START_MAX: u64 = 700 * MIB;

/// More than a first start has room for.
const BEFORE: u64 = 600;

/// The other program leaves what the metadata needs, and no more.
const LEFT: u64 = 200 * MIB;

/// Bytes without any sync, so that they are accepted and not stored yet when the room ends.
const PIECE: usize = MIB as usize;

/// Writes more than there is room for at first; then another program takes the rest.
pub fn run(bench: &Bench) -> anyhow::Result<()> {
    let scratch = bench.up.data.parent().context("the data directory lies in a folder")?;
    let disk = filesystem::mount(scratch, FILESYSTEM)?;
    let mut up = bench.up.clone();
    (up.data, up.args) = (disk.join("data"), Vec::new());
    let verdict = grows(&up, &disk, bench.seed);
    served::detach(&disk);
    verdict
}

fn grows(up: &Up, disk: &Path, seed: u64) -> anyhow::Result<()> {
    let empty = filesystem::free(disk)?;
    let served = up.start()?;
    let start = empty - filesystem::free(disk)?;
    let free = served.free()?;
    ensure!(start < START_MAX, "a first start takes {} MiB", start / MIB);
    ensure!(
        free > empty / 5 * 2,
        "df tells {} MiB free of the {} that may be taken",
        free / MIB,
        empty / 2 / MIB
    );
    let path = up.mount.join("grows");
    let file = File::create(&path).context("make a file")?;
    let write = |number: u64| file.write_all_at(&content(seed ^ number, PIECE), number * MIB);
    for number in 0..BEFORE {
        write(number).with_context(|| format!("write MiB {number} while there is room"))?;
    }
    filesystem::fill(disk, LEFT)?;
    let (said, mut written) = (served.free()?, BEFORE);
    loop {
        match write(written) {
            Ok(()) => written += 1,
            Err(error) if is_full(&error) => break,
            Err(error) => return Err(error).context("write beside another program"),
        }
    }
    file.sync_all().context("what was accepted cannot be synced")?;
    let took = (written - BEFORE) * MIB;
    ensure!(took < empty / 4, "{} MiB were written after the room had ended", took / MIB);
    ensure!(took + 32 * MIB > said, "{} MiB were accepted of {} that df told", took / MIB, said / MIB);
    println!(
        "full: a disk of {} MiB began with {}; {} MiB were accepted after another program had taken the rest",
        free / MIB,
        start / MIB,
        took / MIB
    );
    drop(file);
    served.stop()?;
    up.fsck()?;
    let served = up.start()?;
    let file = File::options().read(true).write(true).open(&path).context("open it again")?;
    let mut read = vec![0; PIECE];
    for number in 0..written {
        file.read_exact_at(&mut read, number * MIB).context("read it again")?;
        ensure!(read == content(seed ^ number, PIECE), "MiB {number} is not what was written");
    }
    fs::remove_file(disk.join(filesystem::FILLER)).context("make room")?;
    for number in written..written + 100 {
        file.write_all_at(&read, number * MIB).context("write when there is room again")?;
    }
    file.sync_all().context("sync")?;
    drop(file);
    served.stop()?;
    up.fsck()?;
    let allocated = fs::metadata(up.data.join("disks/disk-0")).context("see the disk file")?.blocks() * 512;
    ensure!(allocated < (written + 100) * MIB + START_MAX, "the disk file has {} MiB", allocated / MIB);
    Ok(())
}
