//! The cost of snapshots and clones on one machine: the time of their commands, and what they do to writes, lookups and reads.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ::bench::Scale;
use anyhow::{Context, ensure};

use super::median;
use crate::harness::served::Up;
use crate::harness::wait::until;

/// The files of the small and of the large volume.
const SIZES: [(&str, usize); 2] = [("small", 1_000), ("large", 500_000)];

const FILES_PER_DIRECTORY: usize = 1_000;

/// The files that change between two snapshots.
const CHANGES: usize = 100;

/// The number of nested clones.
const DEPTH: usize = 4;

const SCALE: Scale = Scale { big_bytes: 128 << 20, names: 500, unpacked: 1_000, syncs: 200, ..Scale::FULL };

/// Measures everything, and returns the table.
pub fn run(dir: &Path, rounds: usize) -> anyhow::Result<String> {
    let unmounted = Up::in_folder(dir, "4GiB");
    let mut table = format!(
        "Medians of {rounds} rounds.\n\n| row | unit | measured | compared with | its figure | ratio |\n|{}\n",
        "---|".repeat(6)
    );
    let mut line = |row: &str, unit: &str, other: &str, [ours, theirs]: [f64; 2]| {
        table.push_str(&format!(
            "| {row} | {unit} | {ours:.0} | {other} | {theirs:.0} | {:.2} |\n",
            ours / theirs
        ));
    };
    let mut up = unmounted.clone();
    let mounts = [up.also_mount("large")?, up.also_mount("small")?];
    let (with, without) = (up.also_mount("with")?, up.also_mount("without")?);
    let served = up.start()?;
    for (name, files) in SIZES {
        fill(&dir.join(name), files)?;
    }
    // These include the start of the command.
    let timed = |command: &dyn Fn(&str, usize) -> String| {
        in_turns(rounds, |turn, round| milliseconds(|| up.ask(&command(SIZES[1 - turn].0, round)).map(drop)))
    };
    let (large, small) = ("500,000 files", "1,000 files");
    line(
        &format!("snapshot of {large}"),
        "ms",
        small,
        timed(&|volume, round| format!("snapshot create s{round} {volume}"))?,
    );
    line(
        &format!("clone of {large}"),
        "ms",
        small,
        timed(&|volume, round| format!("volume clone {volume}@s0 {volume}-{round}"))?,
    );
    for (mount, (name, files)) in mounts.iter().zip(SIZES.into_iter().rev()) {
        change(mount, files, 0)?;
        up.ask(&format!("snapshot create changed {name}"))?;
        ensure!(
            up.ask(&format!("snapshot diff {name}@s0 changed"))?.lines().count() == CHANGES,
            "the diff is wrong"
        );
    }
    line(
        &format!("diff of {CHANGES} changes among {large}"),
        "ms",
        small,
        timed(&|volume, _| format!("snapshot diff {volume}@s0 changed"))?,
    );
    for name in ["create", "untar", "overwrite", "big-file"] {
        let row = ::bench::rows().iter().find(|row| row.name == name).context("the row is missing")?;
        let rates = in_turns(rounds, |turn, round| {
            let dir = [&with, &without][turn].join(format!("{name}-{round}"));
            fs::create_dir(&dir).and_then(|()| row.prepare_in(&dir, &SCALE))?;
            // Both have flushed when the round begins.
            File::open(&dir)?.sync_all()?;
            up.ask(&format!("snapshot create {name}-{round}-{turn} {}", ["with", "small"][turn]))?;
            let rate = row.rate_in(&dir, &SCALE)?;
            fs::remove_dir_all(&dir)?;
            Ok(rate)
        })?;
        line(
            &format!("`{name}` right after a snapshot"),
            if name == "big-file" { "MB/s" } else { "/s" },
            "no snapshots",
            rates,
        );
    }
    served.stop()?;
    line(
        &format!("uncached lookups at clone depth {DEPTH}"),
        "/s",
        "the source",
        lookups(&unmounted, rounds)?,
    );
    for (other, rates) in
        ["a plain directory", "no file cache"].into_iter().zip(warm_reads(&unmounted, dir, rounds)?)
    {
        line("warm sequential read of a read-only clone", "MB/s", other, rates);
    }
    fs::remove_dir_all(&unmounted.data).context("remove the data")?;
    Ok(table)
}

fn path(mount: &Path, file: usize) -> PathBuf {
    mount.join(format!("{}/{}", file / FILES_PER_DIRECTORY, file % FILES_PER_DIRECTORY))
}

fn fill(mount: &Path, files: usize) -> anyhow::Result<()> {
    (0..files / FILES_PER_DIRECTORY)
        .try_for_each(|directory| fs::create_dir(mount.join(directory.to_string())))?;
    (0..files).try_for_each(|file| File::create_new(path(mount, file)).map(drop))?;
    Ok(File::open(mount)?.sync_all()?)
}

/// Writes to files all over a volume.
fn change(mount: &Path, files: usize, offset: usize) -> anyhow::Result<()> {
    Ok((0..CHANGES)
        .try_for_each(|change| fs::write(path(mount, change * (files / CHANGES) + offset), "changed"))?)
}

pub(super) fn milliseconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let began = Instant::now();
    work().map(|()| began.elapsed().as_secs_f64() * 1e3)
}

/// The medians of two subjects, each of which goes first in every other round.
pub(super) fn in_turns(
    rounds: usize,
    mut measure: impl FnMut(usize, usize) -> anyhow::Result<f64>,
) -> anyhow::Result<[f64; 2]> {
    let mut figures = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for turn in [round % 2, 1 - round % 2] {
            figures[turn].push(measure(turn, round)?);
        }
    }
    Ok(figures.map(median))
}

/// Every lookup goes to the metadata service. Each clone in the chain has changes before and after its snapshot.
fn lookups(unmounted: &Up, rounds: usize) -> anyhow::Result<[f64; 2]> {
    const LOOKUPS: usize = 1_000;
    let (files, mut last) = (SIZES[1].1, "large-0".to_owned());
    for depth in 2..=DEPTH {
        let mut up = unmounted.clone();
        let (mount, next) = (up.also_mount(&last)?, format!("depth-{depth}"));
        let served = up.start()?;
        change(&mount, files, 2 * depth)?;
        up.ask(&format!("volume clone {last} {next}"))?;
        change(&mount, files, 2 * depth + 1)?;
        served.stop()?;
        last = next;
    }
    let mut up = unmounted.clone();
    up.args.push("--consistency=uncached".into());
    // A volume with two mounts is shared.
    for volume in [last.as_str(), "large"] {
        let second = up.mount.with_file_name(format!("second-{volume}"));
        fs::create_dir(&second)?;
        up.args.push(format!("--mount={volume}={}", second.display()));
    }
    let mounts = [up.also_mount(&last)?, up.also_mount("large")?];
    let served = up.start()?;
    let rates = in_turns(rounds, |turn, round| {
        let mut paths =
            (0..LOOKUPS).map(|lookup| path(&mounts[turn], (lookup * 499 + round * 7 + turn) % files));
        Ok(LOOKUPS as f64 * 1e3
            / milliseconds(|| Ok(paths.try_for_each(|path| fs::metadata(path).map(drop))?))?)
    });
    served.stop()?;
    rates
}

/// Reads of a file in the file cache, against the same file in a plain directory and on a writable volume.
fn warm_reads(unmounted: &Up, dir: &Path, rounds: usize) -> anyhow::Result<[[f64; 2]; 2]> {
    const BYTES: usize = 256 << 20;
    const PASSES: usize = 20;
    let (plain, writable) = (dir.join("warm"), unmounted.mount.join("warm"));
    let served = unmounted.start()?;
    let content = random::content(1, BYTES);
    [&plain, &writable].into_iter().try_for_each(|path| fs::write(path, &content))?;
    unmounted.ask("volume clone default immutable --read-only")?;
    served.stop()?;

    let mut up = unmounted.clone();
    up.args.push("--file-cache=1GiB".into());
    let cached = up.also_mount("immutable")?.join("warm");
    let served = up.start()?;
    let mut buffer = vec![0; 1 << 20];
    let mut read = |path: &Path| {
        let mut file = File::open(path)?;
        while file.read(&mut buffer)? > 0 {}
        anyhow::Ok(())
    };
    read(&cached)?;
    until(Duration::from_secs(120), "the file copied", || Ok(up.ask("status")?.contains("FILE CACHE")))?;
    // All three get their pages from the kernel's read-ahead, which decides their size.
    let file = File::open(&plain)?;
    file.sync_all()?;
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    let mut against = |other: &Path| {
        in_turns(rounds, |turn, _| {
            let path = [&cached, other][turn];
            read(path)?;
            Ok((PASSES * BYTES) as f64 / 1e3 / milliseconds(|| (0..PASSES).try_for_each(|_| read(path)))?)
        })
    };
    let rates = [against(&plain)?, against(&writable)?];
    served.stop()?;
    fs::remove_file(&plain)?;
    Ok(rates)
}
