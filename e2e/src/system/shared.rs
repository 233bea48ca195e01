//! One volume with two mounts: changes on one show on the other, across failovers too.

mod dying;
pub(super) mod fenced;
pub mod holders;
mod locks;
mod mappings;

pub mod moving;
mod nfs;
pub mod nodes;
pub mod outages;
pub mod races;
pub mod stalls;
mod storms;
mod suites;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tooling::tree;

use super::{Run, Tally};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::served::{self, Kills, Served, Up};
use crate::system::coherence;

/// Between two deaths of the engine.
const KILL_EVERY: Duration = Duration::from_secs(1);

/// Threads that append at once, half of them on each mount.
const WRITERS: usize = 4;

/// Both mounts of the one volume, and what serves them.
struct Place<'a> {
    mounts: [PathBuf; 2],
    served: &'a Served,
    /// How long engines are killed.
    under_kills: Duration,
    scratch: PathBuf,
    run: &'a Run,
}

type Test = (&'static str, fn(&Place<'_>) -> anyhow::Result<()>);

const TESTS: &[Test] = &[
    ("what is done on one mount shows on the other", shows),
    ("fsx finds no fault", fsx),
    ("appends through both land once and whole while engines die", appends),
    ("a removed file is read where it is open, by the next engine too", removed),
];

/// Mounts one volume twice and runs the tests on it.
pub fn on_one_machine(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("shared")?;
    let mut up = Up::in_folder(&scratch, "2GiB");
    let second = scratch.join("mnt2");
    fs::create_dir(&second).context("make the second mount point")?;
    up.args.extend(["--mount".to_string(), format!("default={}", second.display())]);
    let served = up.start()?;
    for (name, test) in TESTS.iter().chain(locks::ALL).chain(mappings::ALL) {
        let place = Place {
            mounts: [served.mount().to_owned(), second.clone()],
            served: &served,
            under_kills: run.count(Duration::from_secs(8), Duration::from_secs(60)),
            scratch: scratch.clone(),
            run,
        };
        tally.test("shared", name, || test(&place));
    }
    suites::run_pjdfstest(&scratch, served.mount(), tally)?;
    served.stop()?;
    ensure!(!served::is_mounted(&second), "holdfast up stopped and left its second mount");
    up.fsck()
}

/// pjdfstest and fsx on the only mount of a shared volume in the mode `cached`, which holds a lease on the whole volume.
pub fn alone(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let (scratch, consistency) = (run.scratch("alone")?, Some("cached".to_owned()));
    let shape = Shape { clients: 1, shared: true, consistency, plain_disks: true, ..Shape::for_tests() };
    let lab = Lab::start(&scratch.join("lab"), &tree::holdfast(), &shape)?;
    suites::run_pjdfstest(&scratch, &lab.mount(1), tally)?;
    suites::run_fsx(&scratch, &[lab.mount(1)], run.count(4, 10), run.count(5_000, 20_000))?;
    if tally.failed() == 0 { lab.down() } else { Ok(()) }
}

/// Bytes that say where they belong.
fn pattern(len: usize, salt: usize) -> Vec<u8> {
    (0..len).map(|at| ((at / 7 + at + salt * 31) % 251) as u8).collect()
}

fn shows(place: &Place<'_>) -> anyhow::Result<()> {
    let args = coherence::Args::new(place.mounts.to_vec(), place.run.size(2_000, 10_000, 200_000), place.run);
    coherence::run(&args.only(&["calls"]))
}

fn fsx(place: &Place<'_>) -> anyhow::Result<()> {
    let (seeds, operations) = place.run.size((1, 1_500), (2, 5_000), (5, 20_000));
    suites::run_fsx(&place.scratch, &place.mounts[1..], seeds, operations)
}

/// Each writer counts its records; one that is lost, torn or there twice breaks the order.
fn appends(place: &Place<'_>) -> anyhow::Result<()> {
    let record =
        |writer: usize, number: usize| format!("{writer} {number} {}\n", "x".repeat(number * 37 % 3000));
    let until = Instant::now() + place.under_kills;
    let kills = Kills::begin(place.served.data(), KILL_EVERY);
    let written = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let log = place.mounts[writer % 2].join("log");
                scope.spawn(move || -> anyhow::Result<usize> {
                    let mut log = File::options().append(true).create(true).open(log)?;
                    let mut number = 0;
                    while Instant::now() < until {
                        let record = record(writer, number);
                        let len = log.write(record.as_bytes()).with_context(|| format!("append {number}"))?;
                        ensure!(len == record.len(), "a record was written in part");
                        number += 1;
                    }
                    Ok(number)
                })
            })
            .collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer does not panic")).collect::<Vec<_>>()
    });
    let kills = kills.end()?;
    let written = written.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    println!("{written:?} appends over {kills} kills");
    ensure!(kills >= 3, "{kills} engines died, which is too few");
    for mount in &place.mounts {
        let mut next = vec![0; WRITERS];
        for line in fs::read_to_string(mount.join("log"))?.split_inclusive('\n') {
            let writer: usize =
                line.split(' ').next().unwrap_or_default().parse().context("a torn record")?;
            ensure!(line == record(writer, next[writer]), "writer {writer}: {} is not next", next[writer]);
            next[writer] += 1;
        }
        ensure!(next == written, "{next:?} records are there and {written:?} were written");
    }
    Ok(())
}

fn removed(place: &Place<'_>) -> anyhow::Result<()> {
    let [a, b] = &place.mounts;
    let bytes = pattern(3 << 20, 1);
    fs::write(a.join("removed"), &bytes)?;
    let mut open = File::options().read(true).write(true).open(b.join("removed"))?;
    fs::remove_file(a.join("removed"))?;
    place.served.engine()?.kill(Duration::from_secs(10))?;
    let mut found = Vec::new();
    open.read_to_end(&mut found)?;
    ensure!(found == bytes, "other bytes");
    open.write_all_at(b"more", 5)?;
    let mut found = [0; 4];
    open.read_exact_at(&mut found, 5)?;
    ensure!(&found == b"more", "what was written is not there");
    ensure!(!a.join("removed").exists() && !b.join("removed").exists(), "the name is there");
    Ok(())
}
