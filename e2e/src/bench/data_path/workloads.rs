//! Work like that of users on every subject, with the bytes that it transfers and the processor time that it costs.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use random::Random;
use serde_json::Value;
use tooling::shell;

use super::files::{self, BLOCK, Moved, TestFile};
use super::subject::{JUICEFS, PLAIN, Subject};
use super::table::{Goal, Table, in_turns, number};
use super::{MIB, Run};
use crate::harness::net::Link;

/// No read begins later than this, so a slow subject does not prolong the run.
const READ_LIMIT: Duration = Duration::from_secs(2);
const FIO_LIMIT: Duration = Duration::from_millis(750);

/// The size of large files, and of all files of a row with several readers.
const BYTES: u64 = 256 * MIB;

/// The file that is scanned gets as many updates for its size as 30,000 in 256 MiB.
const SCANNED_BYTES: u64 = 64 * MIB;
const UPDATES: u64 = 7_500;

const SAMPLES: u64 = 1_000;
const SAMPLE_BYTES: u64 = 100 << 10;
const LOADERS: usize = 8;

/// The share of the bytes that must come from the disk.
const COLD: f64 = 0.9;

const FIO_FILE: &str = "fio";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// So many threads read a file each.
    Readers(u64),
    Scan,
    Dataset,
    /// At this depth.
    Fio(u32),
    Write,
}

/// Each with its name for `--only`, and its title.
const ROWS: [(Work, &str, &str); 10] = [
    (Work::Readers(1), "cold-read", "one cold stream"),
    (Work::Readers(4), "readers-4", "4 readers"),
    (Work::Readers(32), "readers-32", "32 readers"),
    (Work::Dataset, "dataset", "shuffled 100 KiB files"),
    (Work::Fio(1), "fio-1", "4 KiB reads, depth 1"),
    (Work::Fio(8), "fio-8", "4 KiB reads, depth 8"),
    (Work::Fio(32), "fio-32", "4 KiB reads, depth 32"),
    (Work::Fio(128), "fio-128", "4 KiB reads, depth 128"),
    (Work::Scan, "scan", "a scan after updates"),
    (Work::Write, "write", "streaming write"),
];

impl Work {
    /// The unit of its rate, and the bytes of one.
    fn unit(self) -> (&'static str, u64) {
        match self {
            Work::Dataset => ("files/s", SAMPLE_BYTES),
            Work::Fio(_) => ("/s", BLOCK),
            _ => ("MB/s", 1_000_000),
        }
    }

    fn files(self, run: &Run<'_>) -> Vec<TestFile> {
        match self {
            Work::Readers(count) => {
                TestFile::set(&format!("readers-{count}"), count, run.scaled(BYTES) / count)
            }
            Work::Scan => TestFile::set("scan", 1, run.scaled(SCANNED_BYTES)),
            Work::Dataset => TestFile::set("dataset", run.scaled(SAMPLES), SAMPLE_BYTES),
            Work::Fio(_) => Vec::new(),
            Work::Write => TestFile::set("write", 1, run.scaled(BYTES)),
        }
    }
}

/// The medians of a row for each subject: the rate, the bytes transferred for each byte, and the processor seconds for each GiB.
type Figures = Vec<[f64; 3]>;
const RATE: usize = 0;
const TRANSFERRED: usize = 1;
const PROCESSOR: usize = 2;

/// Measures the rows, with a delay on every connection of a client or without any proxy.
pub fn run(run: &Run<'_>, round_trip: Option<Duration>) -> anyhow::Result<String> {
    let (only, names) = (&run.args.only, ROWS.map(|(_, name, _)| name));
    for name in only {
        ensure!(names.contains(&name.as_str()), "there is no row {name}; choose from {}", names.join(", "));
    }
    let rows = ROWS.iter().filter(|(_, name, _)| only.is_empty() || only.iter().any(|only| only == name));
    let works: Vec<Work> = rows.clone().map(|(work, ..)| *work).collect();
    let link = round_trip.map(|_| Arc::<Link>::default());
    let mut subjects = Subject::all(run, link.as_ref())?;
    for (name, subject) in &mut subjects {
        subject.mounted(|_, mount| prepare(run, mount, &works)).with_context(|| format!("prepare {name}"))?;
    }
    let set_delay = |is_on: bool| {
        link.iter().for_each(|link| link.set_round_trip(round_trip.filter(|_| is_on).unwrap_or_default()));
    };
    let mut results =
        Results { subjects: subjects.iter().map(|(name, _)| *name).collect(), rows: Vec::new() };
    for (work, name, title) in rows {
        let rounds = in_turns(name, run.args.rounds, &mut subjects, |subject, round| {
            turn(run, subject, *work, round, &set_delay)
        })?;
        let figures = rounds.iter().map(|rounds| rounds.medians()).collect();
        results.rows.push((*work, format!("{title} (`{name}`)"), figures));
    }
    let mut tables = vec![results.rates(), results.costs()];
    tables.extend((round_trip.is_none() && only.is_empty()).then(|| results.goals()));
    Ok(Vec::from_iter(tables.into_iter().map(|table| table.0)).join("\n"))
}

/// A new client reads this before it is measured, to open its connections and touch its memory.
fn warm_up_file(run: &Run<'_>) -> Vec<TestFile> {
    TestFile::set("warm-up", 1, run.scaled(16 * MIB))
}

/// Writes the files that all rounds read.
fn prepare(run: &Run<'_>, mount: &Path, works: &[Work]) -> anyhow::Result<()> {
    files::write(mount, &warm_up_file(run), 1)?;
    for work in works {
        match work {
            Work::Readers(_) => files::write(mount, &work.files(run), 1).map(drop)?,
            Work::Dataset => files::write(mount, &work.files(run), LOADERS).map(drop)?,
            _ => {}
        }
    }
    if works.iter().any(|work| matches!(work, Work::Fio(_))) {
        let mut file = File::create(mount.join(FIO_FILE))?;
        for start in (0..run.scaled(BYTES)).step_by(MIB as usize) {
            // fio's pattern `%o`: each block repeats its offset.
            let blocks = (start..start + MIB).step_by(BLOCK as usize);
            let blocks = Vec::from_iter(blocks.map(|offset| offset.to_le_bytes().repeat(BLOCK as usize / 8)));
            file.write_all(&blocks.concat())?;
        }
        file.sync_all()?;
    }
    Ok(())
}

/// One round of a row on one subject. `set_delay` turns the delay on and off.
fn turn(
    run: &Run<'_>,
    subject: &mut Subject,
    work: Work,
    round: u64,
    set_delay: &dyn Fn(bool),
) -> anyhow::Result<[f64; 3]> {
    let mut files = work.files(run);
    // A filesystem may compact a file that was read, so each round scans a new one. JuiceFS takes too long to update it.
    let keeps_file = work == Work::Scan && matches!(subject, Subject::JuiceFs(_));
    match work {
        Work::Scan => {
            files[0].plan_updates(run.scaled(UPDATES));
            if round == 0 || !keeps_file {
                subject.mounted(|_, mount| {
                    files::write(mount, &files, 1).and_then(|_| files[0].update(mount))
                })?;
            }
        }
        Work::Dataset => {
            let mut random = Random::new(round);
            files.sort_by_cached_key(|_| random.draw());
        }
        _ => {}
    }
    subject.mounted(|subject, mount| {
        set_delay(true);
        files::read(mount, &warm_up_file(run), 1, READ_LIMIT)?;
        let before = subject.usage()?;
        let moved = match work {
            Work::Readers(_) | Work::Scan => files::read(mount, &files, files.len(), READ_LIMIT),
            Work::Dataset => files::read(mount, &files, LOADERS, READ_LIMIT),
            Work::Fio(depth) => fio(mount, depth, round),
            Work::Write => files::write(mount, &files, 1),
        }?;
        let (after, bytes) = (subject.usage()?, moved.bytes as f64);
        set_delay(false);
        let transferred = if work == Work::Write {
            after.sent - before.sent
        } else {
            let from_disk = after.disk_read - before.disk_read;
            ensure!(
                from_disk >= COLD * bytes,
                "the reads were not cold: the disk read {from_disk} of {bytes} bytes"
            );
            after.received - before.received
        };
        if matches!(work, Work::Scan | Work::Write) && !keeps_file {
            files::remove(mount, &files)?;
        }
        let rate = bytes / work.unit().1 as f64 / moved.time.as_secs_f64();
        Ok([rate, transferred / bytes, (after.seconds - before.seconds) / moved.gib()])
    })
}

/// Random reads, which fio verifies. It reads no block twice.
fn fio(mount: &Path, depth: u32, round: u64) -> anyhow::Result<Moved> {
    let mut fio = Command::new("fio");
    fio.current_dir(mount).args(["--name=reads", "--filename", FIO_FILE, "--readonly", "--thread"]);
    fio.args(["--ioengine=libaio", "--direct=1", "--rw=randread", "--bs=4k", "--output-format=json"]);
    fio.args(["--verify=pattern", "--verify_pattern=%o", "--verify_fatal=1", "--verify_state_save=0"]);
    fio.args([format!("--iodepth={depth}"), format!("--randseed={}", round + 1)]);
    let output = shell::read(fio.arg(format!("--runtime={}ms", FIO_LIMIT.as_millis())))?;
    let report: Value = serde_json::from_str(&output).context("parse the report of fio")?;
    let field = |name: &str| report["jobs"][0]["read"][name].as_u64().context("fio reported no reads");
    Ok(Moved { bytes: field("io_bytes")?, time: Duration::from_millis(field("runtime")?) })
}

struct Results {
    /// This build is the first.
    subjects: Vec<&'static str>,
    rows: Vec<(Work, String, Figures)>,
}

impl Results {
    fn rates(&self) -> Table {
        let names = ["row", "unit"].iter().chain(&self.subjects).map(ToString::to_string);
        let mut table = Table::new(&Vec::from_iter(
            names.chain(self.subjects[1..].iter().map(|name| format!("/ {name}"))),
        ));
        for (work, title, figures) in &self.rows {
            let mut cells = vec![title.clone(), work.unit().0.to_owned()];
            cells.extend(figures.iter().map(|of| number(of[RATE])));
            cells.extend(figures[1..].iter().map(|other| number(figures[0][RATE] / other[RATE])));
            table.push(&cells);
        }
        table
    }

    fn costs(&self) -> Table {
        let subjects = self.subjects.iter().copied().enumerate();
        let columns: Vec<_> =
            (subjects.clone().map(|(at, name)| (at, TRANSFERRED, format!("bytes: {name}"))))
                .chain(
                    subjects
                        .filter(|(_, name)| *name != PLAIN)
                        .map(|(at, name)| (at, PROCESSOR, format!("s/GiB: {name}"))),
                )
                .collect();
        let mut table = Table::new(&Vec::from_iter(
            ["row"].into_iter().chain(columns.iter().map(|(.., name)| name.as_str())),
        ));
        for (_, title, figures) in &self.rows {
            let cells = columns.iter().map(|(subject, figure, _)| number(figures[*subject][*figure]));
            table.push(&Vec::from_iter([title.clone()].into_iter().chain(cells)));
        }
        table
    }

    /// NaN if that was not measured.
    fn figure(&self, work: Work, subject: &str, figure: usize) -> f64 {
        let row = self.rows.iter().find(|(other, ..)| *other == work);
        let column = self.subjects.iter().position(|name| *name == subject);
        row.zip(column).map_or(f64::NAN, |((.., figures), column)| figures[column][figure])
    }

    fn goals(&self) -> Table {
        let (mut table, stream, old) = (Table::of_comparisons(), Work::Readers(1), "old binary");
        let ours = |work, figure| self.figure(work, self.subjects[0], figure);
        for (work, figure, other, goal) in [
            (stream, RATE, old, Goal::RatioAtLeast(2.0)),
            (stream, RATE, JUICEFS, Goal::RatioAtLeast(1.0)),
            (Work::Fio(32), RATE, old, Goal::RatioAtLeast(2.0)),
            (Work::Fio(32), RATE, JUICEFS, Goal::RatioAtLeast(1.0)),
            (stream, PROCESSOR, old, Goal::RatioAtMost(0.6)),
            (Work::Write, PROCESSOR, old, Goal::RatioAtMost(0.6)),
            (Work::Readers(4), TRANSFERRED, old, Goal::AtMost(1.15)),
            (Work::Readers(32), TRANSFERRED, old, Goal::AtMost(1.15)),
            (Work::Scan, TRANSFERRED, old, Goal::AtMost(2.0)),
        ] {
            let title = ROWS.iter().find(|(other, ..)| *other == work).map_or("", |(.., title)| title);
            let unit = [work.unit().0, "bytes for each byte", "s/GiB"][figure];
            table.compare(
                title,
                unit,
                ours(work, figure),
                Some((other, self.figure(work, other, figure))),
                goal,
            );
        }
        let fresh = Some(("one cold stream", ours(stream, RATE)));
        table.compare(
            "a scan after updates",
            "MB/s",
            ours(Work::Scan, RATE),
            fresh,
            Goal::RatioAtLeast(0.25),
        );
        table
    }
}
