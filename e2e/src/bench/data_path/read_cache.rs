//! Epochs over a dataset through a disk cache, with round trips of 1 ms, beside JuiceFS with its own disk cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;

use super::files::{self, TestFile};
use super::proxy::Link;
use super::subject::{JUICEFS, Subject};
use super::table::{Goal, Table, in_turns, number};
use super::{MIB, Run};

const ROUND_TRIP: Duration = Duration::from_millis(1);

/// Both caches have 1 GiB, which is twice the larger dataset.
const HOLDFAST_CACHE: &str = "--read-cache=1GiB";
const JUICEFS_CACHE: &str = "--cache-size=1024";

/// The time that a cache gets after an epoch to store what it has queued.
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

/// The rates of three epochs. Then, for each byte of the second, the bytes from the network and those from the disk.
type Figures = [f64; 5];
const SECOND: usize = 1;
const THIRD: usize = 2;

/// Measures this build, JuiceFS and the plain directory.
pub fn run(run: &Run<'_>) -> anyhow::Result<String> {
    let small = TestFile::set("small", run.scaled(2_000), 100 << 10);
    let large = TestFile::set("large", 4, run.scaled(128 * MIB));
    let datasets = [
        Dataset { title: "100 KiB files", unit: "files/s", unit_bytes: 100 << 10, files: small, readers: 8 },
        Dataset { title: "large files", unit: "MB/s", unit_bytes: 1_000_000, files: large, readers: 4 },
    ];
    let link = Arc::<Link>::default();
    let mut subjects = Subject::all(&Run { binaries: &run.binaries[..1], ..*run }, Some(&link))?;
    for (_, subject) in &mut subjects {
        subject.mounted(|_, mount| {
            datasets.iter().try_for_each(|set| files::write(mount, &set.files, set.readers).map(drop))
        })?;
    }
    let mut goals = Table::of_comparisons();
    let mut details =
        Table::new(&["row", "subject", "unit", "epoch 1", "epoch 2", "epoch 3", "network", "disk"]);
    for dataset in &datasets {
        for (mode, holdfast_flags, juicefs_flags) in MODES {
            let row = format!("{}, {mode}", dataset.title);
            let rounds = in_turns(&row, run.args.rounds, &mut subjects, |subject, round| {
                turn(run, subject, (holdfast_flags, juicefs_flags), dataset, round, &link)
            })?;
            let names = subjects.iter().map(|(name, _)| *name);
            let medians: Vec<(&str, Figures)> = names.zip(rounds.iter().map(|of| of.medians())).collect();
            for (name, figures) in &medians {
                let cells = [row.as_str(), *name, dataset.unit].map(str::to_owned);
                details.push(&[&cells[..], &figures.map(number)[..]].concat());
            }
            for (epoch, at, goal) in
                [("second", SECOND, Goal::RatioAtLeast(1.0)), ("third", THIRD, Goal::None)]
            {
                let peer =
                    medians.iter().find(|(name, _)| *name == JUICEFS).map(|(name, of)| (*name, of[at]));
                goals.compare(&format!("{row}, {epoch} epoch"), dataset.unit, medians[0].1[at], peer, goal);
            }
        }
    }
    Ok(format!("{}\n{}", goals.0, details.0))
}

/// Three epochs on a new mount, whose disk cache is empty at first.
fn turn(
    run: &Run<'_>,
    subject: &mut Subject,
    (holdfast_flags, juicefs_flags): (&[&str], &[&str]),
    dataset: &Dataset,
    round: u64,
    link: &Link,
) -> anyhow::Result<Figures> {
    // The cache is the first of the directories that must leave the page cache.
    let dirs: Vec<PathBuf> = match subject {
        Subject::Holdfast(_) => vec![run.home("cache")],
        Subject::JuiceFs(peer) => peer.dirs().into(),
        Subject::Plain(_) => Vec::new(),
    };
    dirs.first().map(fs::create_dir_all).transpose()?;
    let mut flags = Vec::from_iter(holdfast_flags.iter().map(ToString::to_string));
    flags.extend([HOLDFAST_CACHE.into(), format!("--read-cache-dir={}", run.home("cache").display())]);
    let epochs =
        subject.mounted_with(&flags, &[juicefs_flags, &[JUICEFS_CACHE]].concat(), |subject, mount| {
            let mut epochs = [[0.0; 3]; 3];
            for (number, figures) in (0..).zip(&mut epochs) {
                if number > 0 && !dirs.is_empty() {
                    std::thread::sleep(PAUSE);
                }
                let data = dataset.files[0].name.parent().map(|dir| mount.join(dir));
                dirs.iter().chain(&data).try_for_each(|dir| files::evict(dir))?;
                link.set_round_trip(ROUND_TRIP);
                *figures = epoch(subject, mount, dataset, round * 3 + number)?;
                link.set_round_trip(Duration::ZERO);
            }
            Ok(epochs)
        })?;
    dirs.first().map(fs::remove_dir_all).transpose()?;
    let [first, [second, network, disk], third] = epochs;
    ensure!(
        dirs.is_empty() || third[1] < 0.5,
        "the cache is not in use: {:.2} bytes for each byte of the third epoch came over the network; a quarter of the \
         disk should be free",
        third[1]
    );
    Ok([first[0], second, third[0], if dirs.is_empty() { f64::NAN } else { network }, disk])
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
