//! Epochs over a dataset through a disk cache, with round trips of 1 ms, beside JuiceFS with its own disk cache.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;

use super::files::{self, TestFile};
use super::subject::{JUICEFS, Subject};
use super::table::{Goal, Table, in_turns, number};
use super::{MIB, Run};
use crate::harness::cache_disk::CacheDisk;
use crate::harness::net::Link;

const ROUND_TRIP: Duration = Duration::from_millis(1);

/// Both caches have 1 GiB, which is twice the larger dataset.
const HOLDFAST_CACHE: &str = "--read-cache=1GiB";

/// A fifth of JuiceFS's buffer queues its fills, and it drops those that do not fit.
const JUICEFS_CACHE: &[&str] = &["--cache-size=1024", "--buffer-size=1024"];

/// A cache has everything once an epoch fetches at most this share, which must happen within so many epochs.
const MISSED_MAX: f64 = 0.02;
const EPOCHS_MAX: u64 = 12;

/// The time that a cache gets after the first epoch to store what it has queued.
const PAUSE: Duration = Duration::from_millis(500);

/// Mounts that promise about the same: the name of the pair, and the flags of Holdfast and of JuiceFS.
const MODES: [(&str, &[&str], &[&str]); 2] = [
    (
        "exclusive",
        &[],
        &["--attr-cache=3600", "--entry-cache=3600", "--dir-entry-cache=3600", "--open-cache=3600"],
    ),
    ("shared", &["--shared", "--consistency=cached"], &[]),
];

struct Dataset {
    title: &'static str,
    unit: &'static str,
    /// The bytes of one unit.
    unit_bytes: u64,
    files: Vec<TestFile>,
    readers: usize,
}

/// The rates of the first epoch, the second, and one without misses. Then, for each byte of the second, the bytes from the network and those from the disk.
type Figures = [f64; 5];
const SECOND: usize = 1;
const WARM: usize = 2;

/// Measures this build, JuiceFS and the plain directory.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let small = TestFile::set("small", run.scaled(2_000), 100 << 10);
    let large = TestFile::set("large", 4, run.scaled(128 * MIB));
    let datasets = [
        Dataset { title: "100 KiB files", unit: "files/s", unit_bytes: 100 << 10, files: small, readers: 8 },
        Dataset { title: "large files", unit: "MB/s", unit_bytes: 1_000_000, files: large, readers: 4 },
    ];
    let disk = CacheDisk::create(run.dir, "caches", 2 << 30)?;
    let (cache, link) = (disk.mount.join("cache"), Arc::<Link>::default());
    let mut subjects = Subject::all(&Run { binaries: &run.binaries[..1], ..*run }, Some(&link))?;
    for (_, subject) in &mut subjects {
        subject.mounted(|_, mount| {
            datasets.iter().try_for_each(|set| files::write(mount, &set.files, set.readers).map(drop))
        })?;
    }
    let mut goals = Table::of_comparisons();
    let mut details =
        Table::new(&["row", "subject", "unit", "epoch 1", "epoch 2", "all cached", "network", "disk"]);
    for dataset in &datasets {
        for (mode, holdfast_flags, juicefs_flags) in MODES {
            let row = format!("{}, {mode}", dataset.title);
            let rounds = in_turns(&row, run.args.rounds, &mut subjects, |subject, round| {
                turn(&cache, subject, (holdfast_flags, juicefs_flags), dataset, round, &link)
            })?;
            let names = subjects.iter().map(|(name, _)| *name);
            let medians: Vec<(&str, Figures)> = names.zip(rounds.iter().map(|of| of.medians())).collect();
            for (name, figures) in &medians {
                let cells = [row.as_str(), *name, dataset.unit].map(str::to_owned);
                details.push(&[&cells[..], &figures.map(number)[..]].concat());
            }
            for (epoch, at) in [("second epoch", SECOND), ("all cached", WARM)] {
                let peer =
                    medians.iter().find(|(name, _)| *name == JUICEFS).map(|(name, of)| (*name, of[at]));
                goals.compare(
                    &format!("{row}, {epoch}"),
                    dataset.unit,
                    medians[0].1[at],
                    peer,
                    Goal::RatioAtLeast(1.0),
                );
            }
        }
    }
    Ok(format!("{}\n{}", goals.0, details.0))
}

/// Two epochs on a new mount whose disk cache is empty, and another once the cache has everything.
fn turn(
    cache: &Path,
    subject: &mut Subject,
    (holdfast_flags, juicefs_flags): (&[&str], &[&str]),
    dataset: &Dataset,
    round: u64,
    link: &Link,
) -> anyhow::Result<Figures> {
    fs::create_dir(cache)?;
    let mut flags = Vec::from_iter(holdfast_flags.iter().map(ToString::to_string));
    flags.extend([HOLDFAST_CACHE.into(), format!("--read-cache-dir={}", cache.display())]);
    let peer_dir = format!("--cache-dir={}", cache.display());
    let peer_flags = [juicefs_flags, JUICEFS_CACHE, &[peer_dir.as_str()]].concat();
    let figures = subject.mounted_with(&flags, &peer_flags, |subject, mount| {
        let mut dirs = Vec::from_iter(dataset.files[0].name.parent().map(|dir| mount.join(dir)));
        dirs.push(cache.to_owned());
        if let Subject::JuiceFs(peer) = subject {
            dirs.push(peer.objects.clone());
        }
        let next = |number: u64| {
            dirs.iter().try_for_each(|dir| files::evict(dir))?;
            link.set_round_trip(ROUND_TRIP);
            let figures = epoch(subject, mount, dataset, round * EPOCHS_MAX + number);
            link.set_round_trip(Duration::ZERO);
            figures
        };
        let [first, ..] = next(0)?;
        std::thread::sleep(PAUSE);
        let [second, network, disk] = next(1)?;
        if matches!(subject, Subject::Plain(_)) {
            return Ok([first, second, f64::NAN, f64::NAN, disk]);
        }
        // A cache drops fills while its disk is busy, and catches up in later epochs.
        for number in 2..EPOCHS_MAX {
            let [rate, missed, _] = next(number)?;
            if missed <= MISSED_MAX {
                return Ok([first, second, rate, network, disk]);
            }
        }
        bail!("the cache still lacks data after {EPOCHS_MAX} epochs")
    })?;
    fs::remove_dir_all(cache)?;
    Ok(figures)
}

/// Reads all files in a new order. Returns the rate, and for each byte the bytes from the network and those from the disk.
fn epoch(subject: &Subject, mount: &Path, dataset: &Dataset, seed: u64) -> anyhow::Result<[f64; 3]> {
    let mut order = dataset.files.clone();
    files::shuffle(&mut order, seed);
    let before = subject.usage()?;
    let moved = files::read(mount, &order, dataset.readers, Duration::MAX)?;
    let (after, bytes) = (subject.usage()?, moved.bytes as f64);
    let rate = bytes / dataset.unit_bytes as f64 / moved.time.as_secs_f64();
    Ok([rate, (after.received - before.received) / bytes, (after.disk_read - before.disk_read) / bytes])
}
