//! fsx: random reads, writes, maps, truncates, holes and copies of one file, checked against a copy in memory.

use std::ops::Range;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::Context;
use tooling::{setup, shell};

use super::ways::Way;
use super::{Run, Tally};
use crate::harness::served::Served;

/// How many work at once, on files of their own in one mount.
const TOGETHER: u64 = 4;

/// So much of what a failed one printed is shown.
const SHOWN: usize = 3000;

/// Every operation that it knows.
pub const CONFIG: &str = "flen = 2097152

[weights]
close_open = 2
invalidate = 2
read = 10
write = 10
mapread = 10
mapwrite = 10
truncate = 5
fsync = 1
fdatasync = 1
posix_fallocate = 3
punch_hole = 5
sendfile = 5
posix_fadvise = 2
copy_file_range = 5
";

/// Runs seeds in files of their own, one after another; then several at once, in each way in which a mount is served.
pub fn run(run: &Run, tally: &mut Tally, ways: &[Way]) -> anyhow::Result<()> {
    let (seeds, operations) = run.size((2, 2_500), (4, 5_000), (10, 20_000));
    let mut next = run.seed + seeds;
    for way in ways {
        println!("fsx: {}", way.name);
        let scratch = run.scratch("fsx")?;
        configure(&scratch)?;
        let (alone, operations) =
            if way.is_plain() { (run.seed..run.seed + seeds, operations) } else { (0..0, operations / 2) };
        way.serve(&scratch, "2GiB", tally, |served, tally| {
            for seed in alone.clone() {
                at_once(&scratch, served, tally, seed..seed + 1, operations)?;
            }
            at_once(&scratch, served, tally, next..next + TOGETHER, operations)?;
            next += TOGETHER;
            Ok(())
        })?;
    }
    Ok(())
}

fn at_once(
    scratch: &Path,
    served: &Served,
    tally: &mut Tally,
    seeds: Range<u64>,
    operations: u64,
) -> anyhow::Result<()> {
    let mount = served.mount();
    let command = |seed: u64| command(scratch, &mount.join(format!("seed-{seed}")), seed, operations);
    let outputs = std::thread::scope(|scope| {
        let command = &command;
        let running: Vec<_> =
            seeds.clone().map(|seed| scope.spawn(move || shell::output(&mut command(seed)))).collect();
        running.into_iter().map(|one| one.join().expect("it runs another program")).collect::<Vec<_>>()
    });
    for (seed, output) in seeds.zip(outputs) {
        note(tally, &format!("seed {seed}, {operations} operations"), &output?);
    }
    Ok(())
}

/// Writes the configuration that [`command`] looks for in `scratch`.
pub fn configure(scratch: &Path) -> anyhow::Result<()> {
    std::fs::write(scratch.join("fsx.toml"), CONFIG).context("write its configuration")
}

/// So many `operations` on `file`; what a wrong one leaves for a look at it lies in `scratch`.
pub fn command(scratch: &Path, file: &Path, seed: u64, operations: u64) -> Command {
    let mut command = Command::new(setup::program("fsx"));
    command.arg("-f").arg(scratch.join("fsx.toml")).arg("-P").arg(scratch);
    command.args(["-N", &operations.to_string(), "-S", &seed.to_string()]).arg(file);
    command
}

fn note(tally: &mut Tally, test: &str, output: &Output) {
    if output.status.success() {
        println!("fsx: {test} right");
        tally.passed += 1;
        return;
    }
    let text = shell::printed(output);
    let from = text.char_indices().rev().nth(SHOWN).map_or(0, |(at, _)| at);
    println!("fsx: {test} WRONG:\n{}", &text[from..]);
    tally.fail(test, format!("{}: {text}", output.status));
}
