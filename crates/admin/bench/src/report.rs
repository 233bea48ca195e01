//! The report: figures of each row, as a table and as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::machine::Machine;
use crate::median::{median, p99};
use crate::row::{Better, Goal, Row};
use crate::subject::Subject;

/// The figures of a benchmark.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The release.
    pub version: String,
    /// Little work: the figures show that everything works, and nothing else.
    pub quick: bool,
    /// Rounds of each row.
    pub rounds: u64,
    /// What it was measured on.
    pub machine: Machine,
    /// One for each row that was measured.
    pub rows: Vec<RowReport>,
    /// Rows that could not be measured here.
    pub left_out: Vec<LeftOut>,
}

/// A row that could not be measured.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeftOut {
    /// Its name.
    pub row: String,
    /// Why.
    pub why: String,
}

/// The figures of a row; the keys of the maps are names of subjects.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RowReport {
    /// The row's name.
    pub name: String,
    /// What was done.
    pub title: String,
    /// What the values count.
    pub unit: String,
    /// Which value is the better one.
    pub better: Better,
    /// The median of the rounds.
    pub median: BTreeMap<String, f64>,
    /// The value of each round.
    pub rounds: BTreeMap<String, Vec<f64>>,
    /// How fast the mount is as a part of each other subject: above 1 it is faster. Of the medians.
    pub ratio: BTreeMap<String, f64>,
    /// What the row is held to.
    pub goal: Option<String>,
    /// Whether it holds.
    pub holds: Option<bool>,
    /// The 99th percentile, if the row measures latency. The other fields then describe the 50th.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99: Option<Percentile>,
}

/// One percentile of a row's latency; the keys of the maps are names of subjects.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Percentile {
    /// The median of the rounds.
    pub median: BTreeMap<String, f64>,
    /// The value of each round.
    pub rounds: BTreeMap<String, Vec<f64>>,
    /// Each other subject's median divided by the mount's: above 1 the mount is faster.
    pub ratio: BTreeMap<String, f64>,
}

/// The result of one round on one subject.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// A rate, or the median latency in µs.
    value: f64,
    p99: Option<f64>,
}

impl Sample {
    pub(crate) fn rate(value: f64) -> Sample {
        Sample { value, p99: None }
    }

    pub(crate) fn latency(calls: &[Duration]) -> Sample {
        let us: Vec<f64> = calls.iter().map(|call| call.as_nanos() as f64 / 1e3).collect();
        Sample { value: median(&us).unwrap_or(f64::NAN), p99: p99(&us) }
    }
}

impl RowReport {
    pub(crate) fn new(row: &Row, samples: &BTreeMap<Subject, Vec<Sample>>) -> RowReport {
        let rounds = figure(samples, |sample| Some(sample.value));
        let tails = figure(samples, |sample| sample.p99);
        let (middle, tail) = (medians(&rounds), medians(&tails));
        RowReport {
            name: row.name.to_string(),
            title: row.title.to_string(),
            unit: row.unit.to_string(),
            better: row.better,
            ratio: ratios(row.better, &middle),
            goal: row.goal.map(sentence),
            holds: row.goal.and_then(|goal| holds(goal, &middle)),
            median: named(middle),
            rounds: named(rounds),
            p99: (!tail.is_empty()).then(|| Percentile {
                ratio: ratios(row.better, &tail),
                median: named(tail),
                rounds: named(tails),
            }),
        }
    }
}

/// One figure of every sample.
fn figure(
    samples: &BTreeMap<Subject, Vec<Sample>>,
    of: fn(&Sample) -> Option<f64>,
) -> BTreeMap<Subject, Vec<f64>> {
    samples.iter().map(|(subject, rounds)| (*subject, rounds.iter().filter_map(of).collect())).collect()
}

fn medians(rounds: &BTreeMap<Subject, Vec<f64>>) -> BTreeMap<Subject, f64> {
    rounds.iter().filter_map(|(subject, values)| Some((*subject, median(values)?))).collect()
}

/// The speed of the mount relative to each other filesystem.
fn ratios(better: Better, medians: &BTreeMap<Subject, f64>) -> BTreeMap<String, f64> {
    let Some(mount) = medians.get(&Subject::Mount).copied() else { return BTreeMap::new() };
    let ratio = |other: f64| match better {
        Better::More => mount / other,
        Better::Less => other / mount,
    };
    let others = medians.iter().filter(|(subject, _)| !matches!(subject, Subject::Mount | Subject::Raw));
    others.map(|(subject, other)| (subject.name().to_string(), ratio(*other))).collect()
}

fn named<T>(map: BTreeMap<Subject, T>) -> BTreeMap<String, T> {
    map.into_iter().map(|(subject, value)| (subject.name().to_string(), value)).collect()
}

fn sentence(goal: Goal) -> String {
    match goal {
        Goal::PartOf(1.0, of) => format!("at least as fast as {}", of.phrase()),
        Goal::PartOf(part, of) => format!("at least {part} of {}", of.phrase()),
        Goal::Times(times, of) => format!("at most {times} times {}", of.phrase()),
    }
}

fn holds(goal: Goal, medians: &BTreeMap<Subject, f64>) -> Option<bool> {
    let mount = *medians.get(&Subject::Mount)?;
    Some(match goal {
        Goal::PartOf(part, of) => mount >= part * medians.get(&of)?,
        Goal::Times(times, of) => mount <= times * medians.get(&of)?,
    })
}

#[cfg(test)]
mod tests {
    use super::{Report, RowReport, Sample};
    use crate::machine::Machine;
    use crate::row::{Better, Goal, rows};
    use crate::subject::Subject;
    use std::collections::BTreeMap;
    use std::time::Duration;

    fn report(name: &str, values: &[(Subject, [f64; 3])]) -> RowReport {
        let row = rows().iter().find(|row| row.name == name).expect("a row");
        let rounds: BTreeMap<_, _> =
            values.iter().map(|(subject, values)| (*subject, values.map(Sample::rate).to_vec())).collect();
        RowReport::new(row, &rounds)
    }

    #[test]
    fn a_rate_is_held_against_its_floor() {
        let values = |mount| [(Subject::Mount, mount), (Subject::Memory, [100.0, 1.0, 1000.0])];
        let held = report("sequential-read", &values([95.0, 0.0, 1e9]));
        assert_eq!((held.better, held.holds), (Better::More, Some(true)));
        assert_eq!(held.ratio["memory"], 0.95);
        let missed = report("sequential-read", &values([94.0, 0.0, 1e9]));
        assert_eq!((missed.ratio["memory"], missed.holds), (0.94, Some(false)));
        assert_eq!(missed.goal.as_deref(), Some("at least 0.95 of the memory floor"));
    }

    #[test]
    fn goals_hold_up_to_their_limits() {
        for (name, baseline, met, missed) in [
            ("overwrite", Subject::Plain, 219.0, 221.0),
            ("append", Subject::Plain, 169.0, 171.0),
            ("pgbench", Subject::Plain, 81.0, 79.0),
            ("sqlite", Subject::Plain, 81.0, 79.0),
            ("big-file", Subject::File, 100.0, 99.0),
            ("cold-sequential-read", Subject::File, 100.0, 99.0),
            ("untar", Subject::Memory, 75.0, 74.0),
        ] {
            let holds =
                |mount: f64| report(name, &[(Subject::Mount, [mount; 3]), (baseline, [100.0; 3])]).holds;
            assert_eq!((holds(met), holds(missed)), (Some(true), Some(false)), "{name}");
        }
        assert_eq!(
            report("big-file", &[]).goal.as_deref(),
            Some("at least as fast as the pass-to-file floor")
        );
    }

    #[test]
    fn a_latency_has_a_p50_and_a_p99_and_a_rate_has_neither() {
        // Calls of 1 to 100 times `step` µs.
        let round = |step: u64| {
            let calls: Vec<Duration> = (1..=100).map(|call| Duration::from_micros(call * step)).collect();
            Sample::latency(&calls)
        };
        let samples = BTreeMap::from([
            (Subject::Mount, vec![round(50), round(1), round(2)]),
            (Subject::Plain, vec![round(1); 3]),
            (Subject::Raw, vec![round(1); 3]),
        ]);
        let row = rows().iter().find(|row| row.name == "overwrite").expect("a row");
        let overwrite = RowReport::new(row, &samples);
        assert_eq!((overwrite.median["mount"], overwrite.ratio["plain"]), (101.0, 0.5));
        assert!(!overwrite.ratio.contains_key("raw"));
        let p99 = overwrite.p99.expect("a p99");
        assert_eq!((p99.median["mount"], p99.ratio["plain"]), (198.0, 0.5));
        assert_eq!(p99.rounds["mount"], [4950.0, 99.0, 198.0]);
        let rate = serde_json::to_value(report("create", &[(Subject::Mount, [1.0; 3])])).expect("JSON");
        assert!(rate.get("p99").is_none(), "{rate}");
    }

    #[test]
    fn a_row_without_a_goal_has_no_verdict_and_a_floor_that_is_missing_none_either() {
        assert_eq!(report("small-files", &[(Subject::Mount, [1.0; 3])]).holds, None);
        let alone = report("create", &[(Subject::Mount, [1.0; 3])]);
        assert_eq!((alone.holds, alone.ratio.len()), (None, 0));
        assert!(matches!(
            rows().iter().find(|row| row.name == "create").and_then(|row| row.goal),
            Some(Goal::PartOf(..))
        ));
    }

    #[test]
    fn it_is_read_as_it_was_written() {
        let machine = Machine {
            kernel: "6".into(),
            processor: "p".into(),
            processors: 2,
            memory_bytes: 1,
            filesystem: "ext4".into(),
        };
        let rows = vec![report("append", &[(Subject::Mount, [1.5; 3]), (Subject::Plain, [1.0; 3])])];
        let report =
            Report { version: "1".into(), quick: true, rounds: 3, machine, rows, left_out: Vec::new() };
        let text = serde_json::to_string(&report).expect("written");
        assert_eq!(serde_json::from_str::<Report>(&text).expect("read"), report);
    }
}
