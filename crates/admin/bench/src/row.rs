//! The rows: what work is done, in which unit it is told, and which goal it has.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::rows::{cold, list, names, parallel, pgbench, rate, read, sqlite, sync, untar};
use crate::scale::Scale;
use crate::subject::Subject;

/// Which value is the better one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    /// A rate.
    More,
    /// A time.
    Less,
}

/// What a row is held to.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Goal {
    /// A rate of at least this part of the subject's.
    PartOf(f64, Subject),
    /// A time of at most so many times the subject's.
    Times(f64, Subject),
}

/// One line of the report.
pub struct Row {
    /// Its name, for `--only`.
    pub name: &'static str,
    /// What is done.
    pub title: &'static str,
    /// What the values count, for example `MB/s`.
    pub unit: &'static str,
    /// Which value is the better one.
    pub better: Better,
    /// What it is held to.
    pub goal: Option<Goal>,
    /// The subjects that do it.
    pub(crate) subjects: &'static [Subject],
    /// The most bytes that it has on each subject at a time.
    pub(crate) bytes: fn(&Scale) -> u64,
    /// Why it cannot be measured here.
    pub(crate) missing: fn() -> Option<String>,
    /// Makes what all rounds use.
    pub(crate) prepare: fn(&At<'_>) -> Done<()>,
    /// Does the work of one round.
    pub(crate) measure: Measure,
}

impl Row {
    /// Creates the row's files in an empty directory, for a caller that sets up its own filesystems and rounds.
    pub fn prepare_in(&self, dir: &Path, scale: &Scale) -> io::Result<()> {
        run_in(dir, scale, self.prepare)
    }

    /// Runs a first round in a prepared directory, which may be reached through another mount. Returns the rate in the row's
    /// unit, or calls per second if the row measures a latency.
    pub fn rate_in(&self, dir: &Path, scale: &Scale) -> io::Result<f64> {
        match self.measure {
            Measure::Rate(work) => run_in(dir, scale, work),
            Measure::Latency(work) => {
                run_in(dir, scale, work).map(|calls| rate(calls.len() as u64, calls.iter().sum()))
            }
        }
    }
}

fn run_in<T>(dir: &Path, scale: &Scale, work: fn(&At<'_>) -> Done<T>) -> io::Result<T> {
    let stop = &AtomicBool::new(false);
    let at = At { dir, backing: None, is_own: false, subject: Subject::Other, scale, round: 0, stop };
    work(&at).map_err(|halt| match halt {
        Halt::Failed(error) => error,
        Halt::Skipped(why) => io::Error::other(why),
        Halt::Stopped => io::ErrorKind::Interrupted.into(),
    })
}

/// The work of one round, by what it returns.
#[derive(Clone, Copy)]
pub(crate) enum Measure {
    /// A rate in the row's unit.
    Rate(fn(&At<'_>) -> Done<f64>),
    /// The duration of each call.
    Latency(fn(&At<'_>) -> Done<Vec<Duration>>),
}

/// Where and how much a row works.
pub(crate) struct At<'a> {
    /// An empty directory of the row's own, kept from round to round.
    pub(crate) dir: &'a Path,
    /// The directory to which the pass-to-file floor forwards `dir`.
    pub(crate) backing: Option<&'a Path>,
    /// Whether the benchmark created the subject, whose data is then on this machine.
    pub(crate) is_own: bool,
    pub(crate) subject: Subject,
    pub(crate) scale: &'a Scale,
    pub(crate) round: u64,
    pub(crate) stop: &'a AtomicBool,
}

impl At<'_> {
    /// To be called between the calls of a long round.
    pub(crate) fn go_on(&self) -> Done<()> {
        if self.stop.load(Ordering::Relaxed) { Err(Halt::Stopped) } else { Ok(()) }
    }
}

/// Why a round has no value.
#[derive(Debug)]
pub(crate) enum Halt {
    Stopped,
    /// The row cannot be measured here, for this reason. The other rows continue.
    Skipped(String),
    Failed(io::Error),
}

impl From<io::Error> for Halt {
    fn from(error: io::Error) -> Halt {
        Halt::Failed(error)
    }
}

impl From<rustix::io::Errno> for Halt {
    fn from(error: rustix::io::Errno) -> Halt {
        Halt::Failed(error.into())
    }
}

pub(crate) type Done<T> = Result<T, Halt>;

const NAMES_BYTES: u64 = 8 << 20;

/// All rows, in the order of the report.
pub fn rows() -> &'static [Row] {
    const RATE: Row = Row {
        name: "",
        title: "",
        unit: "/s",
        better: Better::More,
        goal: None,
        subjects: Subject::TREES,
        bytes: |_| NAMES_BYTES,
        missing: || None,
        prepare: |_| Ok(()),
        measure: Measure::Rate(|_| Ok(0.0)),
    };
    const TIME: Row = Row { unit: "µs", better: Better::Less, ..RATE };
    &[
        Row {
            name: "sequential-read",
            title: "warm sequential read",
            unit: "MB/s",
            goal: Some(Goal::PartOf(0.95, Subject::Memory)),
            bytes: |scale| scale.read_bytes,
            prepare: read::prepare,
            measure: Measure::Rate(read::sequential),
            ..RATE
        },
        Row {
            name: "random-read",
            title: "warm 4 KiB random read",
            goal: Some(Goal::PartOf(0.95, Subject::Memory)),
            bytes: |scale| scale.read_bytes,
            prepare: read::prepare,
            measure: Measure::Rate(read::random),
            ..RATE
        },
        Row {
            name: "cold-sequential-read",
            title: "cold sequential read",
            unit: "MB/s",
            goal: Some(Goal::PartOf(1.0, Subject::File)),
            subjects: Subject::ON_DISK,
            bytes: |scale| scale.cold_bytes,
            measure: Measure::Rate(cold::sequential),
            ..RATE
        },
        Row {
            name: "cold-random-read",
            title: "cold 4 KiB random read",
            subjects: Subject::ON_DISK,
            bytes: |scale| scale.cold_bytes,
            measure: Measure::Rate(cold::random),
            ..RATE
        },
        Row {
            name: "overwrite",
            title: "4 KiB overwrite + fdatasync, p50",
            goal: Some(Goal::Times(2.2, Subject::Plain)),
            subjects: Subject::TREES_AND_RAW,
            bytes: |scale| scale.overwrite_bytes,
            prepare: sync::prepare_overwrite,
            measure: Measure::Latency(sync::overwrite),
            ..TIME
        },
        Row {
            name: "append",
            title: "4 KiB append + fsync, p50",
            goal: Some(Goal::Times(1.7, Subject::Plain)),
            bytes: |scale| scale.syncs * 4096,
            measure: Measure::Latency(sync::append),
            ..TIME
        },
        Row {
            name: "big-file",
            title: "one large file + one fsync",
            unit: "MB/s",
            goal: Some(Goal::PartOf(1.0, Subject::File)),
            bytes: |scale| scale.big_bytes,
            measure: Measure::Rate(sync::big_file),
            ..RATE
        },
        Row {
            name: "parallel-writers",
            title: "four writers, one file and one fsync each",
            unit: "MB/s",
            bytes: |scale| parallel::WRITERS * scale.writer_bytes,
            measure: Measure::Rate(parallel::measure),
            ..RATE
        },
        Row {
            name: "small-files",
            title: "1 KiB file: create, write, fsync, close, p50",
            bytes: |scale| scale.syncs * 8192,
            measure: Measure::Latency(sync::small_files),
            ..TIME
        },
        Row {
            name: "stat",
            title: "stat of a cached file",
            goal: Some(Goal::PartOf(0.8, Subject::Memory)),
            prepare: names::prepare_stat,
            measure: Measure::Rate(names::stat),
            ..RATE
        },
        Row {
            name: "create",
            title: "create and close an empty file",
            goal: Some(Goal::PartOf(0.6, Subject::Memory)),
            measure: Measure::Rate(names::create),
            ..RATE
        },
        Row {
            name: "rename",
            title: "rename within a directory",
            goal: Some(Goal::PartOf(0.6, Subject::Memory)),
            measure: Measure::Rate(names::rename),
            ..RATE
        },
        Row {
            name: "unlink",
            title: "unlink an empty file",
            goal: Some(Goal::PartOf(0.6, Subject::Memory)),
            measure: Measure::Rate(names::unlink),
            ..RATE
        },
        Row {
            name: "list",
            title: "list a large directory with attributes, entries",
            goal: Some(Goal::PartOf(0.6, Subject::Memory)),
            bytes: |scale| NAMES_BYTES + scale.listed * 512,
            prepare: list::prepare,
            measure: Measure::Rate(list::measure),
            ..RATE
        },
        Row {
            name: "untar",
            title: "unpack a source tree, files",
            goal: Some(Goal::PartOf(0.75, Subject::Memory)),
            bytes: |scale| NAMES_BYTES + scale.unpacked * 16384,
            measure: Measure::Rate(untar::measure),
            ..RATE
        },
        Row {
            name: "sqlite",
            title: "SQLite, synchronous=FULL, transactions",
            goal: Some(Goal::PartOf(0.8, Subject::Plain)),
            missing: sqlite::missing,
            measure: Measure::Rate(sqlite::measure),
            ..RATE
        },
        Row {
            name: "pgbench",
            title: "PostgreSQL, pgbench with 4 clients, transactions",
            goal: Some(Goal::PartOf(0.8, Subject::Plain)),
            subjects: Subject::COMPLETE,
            // The tables, and the write-ahead log of the initial load and of one round.
            bytes: |scale| (128 + 32 * scale.pgbench_scale + 64 * scale.pgbench_seconds) << 20,
            missing: pgbench::missing,
            prepare: pgbench::prepare,
            measure: Measure::Rate(pgbench::measure),
            ..RATE
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::{Better, Goal, Measure, Subject, rows};
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_goals_can_be_looked_up() {
        let names: BTreeSet<&str> = rows().iter().map(|row| row.name).collect();
        assert_eq!(names.len(), rows().len());
        for row in rows() {
            assert!(row.subjects.contains(&Subject::Mount), "{}", row.name);
            assert_eq!(
                matches!(row.measure, Measure::Latency(_)),
                row.better == Better::Less,
                "{}",
                row.name
            );
            let (baseline, better) = match row.goal {
                None => continue,
                Some(Goal::PartOf(_, of)) => (of, Better::More),
                Some(Goal::Times(_, of)) => (of, Better::Less),
            };
            assert!(row.subjects.contains(&baseline), "{}", row.name);
            assert_eq!(row.better, better, "{}", row.name);
        }
    }
}
