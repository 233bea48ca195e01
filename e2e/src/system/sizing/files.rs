//! One volume with 200,000 files, and one with 2 million. A tenth of the files is in one wide directory.
//!
//! Creating the files takes most of the time. `HOLDFAST_SIZING_DATA` may name a data directory that has the 2 million already.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tooling::shell;

use super::{check_memory, check_ratio, in_turns, row_bytes};
use crate::harness::served::{Served, Up};
use crate::system::memory::of_tree;
use crate::system::{Run, Tally};

const FILES: [usize; 2] = [200_000, 2_000_000];

/// The files of each directory other than the wide one.
const PER_DIRECTORY: usize = 400;

/// A cold operation has a directory of its own in each round.
const ROUNDS: usize = 60;

/// The start with the median ratio counts. All rounds of an operation can be over in 10 ms, so one start alone may give a ratio
/// of 0.6 or of 2 on the same data.
const STARTS: usize = 9;

/// The fixed budget of `holdfast up`.
const MEMORY_MIB: u64 = 520;

/// An operation on a directory, with the number of a file in it.
type Operation = fn(&Path, usize) -> anyhow::Result<()>;

const OPERATIONS: [(&str, Operation); 6] = [
    ("stat", |dir, file| Ok(fs::metadata(dir.join(name(file))).map(drop)?)),
    ("lookup of a missing name", |dir, file| {
        let found = fs::metadata(dir.join(format!("missing-{file}")));
        ensure!(found.is_err_and(|error| error.kind() == ErrorKind::NotFound), "the name is not missing");
        Ok(())
    }),
    ("create and fsync", |dir, file| Ok(File::create_new(dir.join(format!("new-{file}")))?.sync_all()?)),
    ("rename", |dir, file| Ok(fs::rename(dir.join(name(file + 1)), dir.join(format!("renamed-{file}")))?)),
    ("unlink", |dir, file| Ok(fs::remove_file(dir.join(name(file + 2)))?)),
    ("list", |dir, _| {
        let listed = fs::read_dir(dir)?.take(PER_DIRECTORY).collect::<Result<Vec<_>, _>>()?;
        ensure!(listed.len() == PER_DIRECTORY, "{} names are listed", listed.len());
        Ok(())
    }),
];

/// Fills both volumes, restarts their servers, and compares each operation.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let ups = [run.scratch("small")?, run.scratch("large")?].map(|dir| Up::in_folder(&dir, "2GiB"));
    let peak = fill(&ups[0], FILES[0])?;
    if let Some(data) = std::env::var_os("HOLDFAST_SIZING_DATA") {
        shell::read(Command::new("cp").args(["-a", "--sparse=always"]).arg(data).arg(&ups[1].data))?;
    } else {
        check_memory(
            tally,
            "memory while the files are created",
            [peak, fill(&ups[1], FILES[1])?],
            MEMORY_MIB,
        );
    }
    println!("sizing: the rows take {} and {} bytes", row_bytes(&ups[0].data)?, row_bytes(&ups[1].data)?);
    let (mut starts, mut at_start, mut at_end) = (Vec::new(), [0; 2], [0; 2]);
    for start in 0..STARTS {
        let served = [ups[0].start()?, ups[1].start()?];
        println!("sizing: started in {:?} and {:?}", served[0].start_took(), served[1].start_took());
        for (up, files) in ups.iter().zip(FILES) {
            let figures = rustix::fs::statvfs(&up.mount)?;
            let inodes = figures.f_files - figures.f_ffree;
            ensure!(inodes > files as u64, "the volume has {inodes} inodes instead of {files}");
        }
        note_memory(&mut at_start, &served)?;
        starts.push(measure(&ups, start)?);
        note_memory(&mut at_end, &served)?;
        served.into_iter().try_for_each(|served| served.stop().map(drop))?;
    }
    check_memory(tally, "memory after a restart", at_start, MEMORY_MIB);
    for (at, (name, _)) in starts[0].iter().enumerate() {
        let mut times: Vec<[f64; 2]> = starts.iter().map(|start| start[at].1).collect();
        times.sort_by(|a, b| (a[1] / a[0]).total_cmp(&(b[1] / b[0])));
        tally.prerequisite("sizing", name, || check_ratio(name, times[STARTS / 2]));
    }
    check_memory(tally, "memory after the operations", at_end, MEMORY_MIB);
    Ok(())
}

/// Times each operation on both volumes, with files that no earlier start has used.
fn measure(ups: &[Up; 2], start: usize) -> anyhow::Result<Vec<(String, [f64; 2])>> {
    let mut times = Vec::new();
    for (at, (name, operation)) in OPERATIONS.into_iter().enumerate() {
        // Spread over all directories of the volume.
        let dir = |side: usize, round: usize| {
            let number = (round * OPERATIONS.len() + at) * (FILES[side] / FILES[0]);
            directory(&ups[side].mount, number)
        };
        // The larger volume has more parent directories, whose lookups are not part of the operation.
        for dir in (0..ROUNDS).flat_map(|round| [dir(0, round), dir(1, round)]) {
            fs::metadata(dir)?;
        }
        let cold = in_turns(ROUNDS, |side, round| operation(&dir(side, round), 4 * start))?;
        // One directory, which the first rounds cache.
        let warm = in_turns(ROUNDS, |side, round| operation(&dir(side, ROUNDS + start), 4 * round))?;
        times.extend([(format!("cold {name}"), cold), (format!("warm {name}"), warm)]);
    }
    for (at, (name, operation)) in OPERATIONS.into_iter().enumerate() {
        let wide = in_turns(ROUNDS, |side, round| {
            let file = round * (FILES[side] / 10 / ROUNDS) + 4 * (start * OPERATIONS.len() + at);
            operation(&ups[side].mount.join("wide"), file)
        })?;
        times.push((format!("{name} in the wide directory"), wide));
    }
    Ok(times)
}

/// Sixteen characters.
fn name(file: usize) -> String {
    format!("file-{file:011}")
}

fn directory(mount: &Path, number: usize) -> PathBuf {
    mount.join(format!("{}/{}", number / 100, number % 100))
}

/// Creates empty files, and returns the most memory that the server had meanwhile.
fn fill(up: &Up, files: usize) -> anyhow::Result<u64> {
    let (served, began, mut peak) = (up.start()?, Instant::now(), 0);
    let wide = files / 10;
    let narrow =
        (0..(files - wide) / PER_DIRECTORY).map(|number| (directory(&up.mount, number), PER_DIRECTORY));
    let mut created = 0;
    for (dir, count) in narrow.chain([(up.mount.join("wide"), wide)]) {
        fs::create_dir_all(&dir)?;
        for file in 0..count {
            // Half as many requests as open and close.
            mknodat(CWD, dir.join(name(file)), FileType::RegularFile, Mode::from(0o644), 0)?;
            created += 1;
            if created % 20_000 == 0 {
                peak = peak.max(of_tree(served.pid())?);
            }
        }
    }
    ensure!(created == files, "{created} files were created");
    served.stop()?;
    println!("sizing: {files} files in {:.0?}, with at most {} MiB", began.elapsed(), peak >> 20);
    Ok(peak)
}

/// Raises `most` to the memory of each server.
fn note_memory(most: &mut [u64; 2], served: &[Served; 2]) -> anyhow::Result<()> {
    for (most, served) in most.iter_mut().zip(served) {
        *most = of_tree(served.pid())?.max(*most);
    }
    Ok(())
}
