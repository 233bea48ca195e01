//! The chart's default shape on one machine and one disk: three metadata replicas, three agents and three copies.
//!
//! `holdfast bench` compares only two directories. So this module runs it for one round at a time, and interleaves those rounds
//! with bare commits and with the cluster of an older binary.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::Value;
use tooling::{shell, tree};

use super::{commits, median, network, row_of};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::launch::Launcher;

/// The name of the table.
pub const TABLE: &str = "default-shape";

/// The rows of `holdfast bench` that are measured without `--only`.
pub const ROWS: [&str; 3] = ["overwrite", "append", "big-file"];

/// The variable that names a binary to compare with.
const OLD_BINARY: &str = "HOLDFAST_OLD_BINARY";

const REPLICAS: u8 = 3;

/// The duration of the bare commits of a round.
const COMMIT_SECONDS: u32 = 1;

/// The parts of a round.
#[derive(Clone, Copy)]
enum Part<'a> {
    Current,
    Old(&'a Lab),
    Commits,
}

/// One figure of a row, in every round. A subject that was not measured has no values.
#[derive(Default)]
struct Rounds {
    current: Vec<f64>,
    plain: Vec<f64>,
    commit: Vec<f64>,
    old: Vec<f64>,
}

/// The binary to compare with, if the environment names one.
pub fn old_binary() -> anyhow::Result<Option<PathBuf>> {
    let path = std::env::var_os(OLD_BINARY);
    path.map(fs::canonicalize).transpose().with_context(|| format!("find the binary in {OLD_BINARY}"))
}

/// Measures the rows in a directory, and returns the table.
pub fn run(dir: &Path, rows: &[&str], rounds: u16, old: Option<&Path>) -> anyhow::Result<String> {
    with_cluster(&dir.join("default"), &tree::holdfast(), |current| match old {
        Some(program) => {
            with_cluster(&dir.join("old"), program, |old| measure(current, Some(old), rows, rounds))
        }
        None => measure(current, None, rows, rounds),
    })
}

/// Starts a cluster, and stops it after the work, even if the work fails.
fn with_cluster(
    dir: &Path,
    program: &Path,
    work: impl FnOnce(&Lab) -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    let shape = Shape {
        metadata: REPLICAS,
        agents: 3,
        clients: 1,
        capacity: network::CAPACITY << 30,
        redundancy: "replica:3".to_owned(),
        plain_disks: true,
        ..Shape::for_tests()
    };
    let lab = Lab::start(dir, program, &shape)?;
    let table = work(&lab);
    let stopped = lab.down();
    table.and_then(|table| stopped.map(|()| table))
}

fn measure(current: &Lab, old: Option<&Lab>, rows: &[&str], rounds: u16) -> anyhow::Result<String> {
    let plain = current.home("plain");
    fs::create_dir(&plain).context("create the plain directory")?;
    let certs = commit_certificate(current)?;
    let mut table = format!("Medians of {rounds} rounds.\n\n{}", header(old.is_some()));
    for name in rows {
        let mut parts = vec![Part::Current];
        parts.extend(old.map(Part::Old));
        parts.push(Part::Commits);
        let (mut p50, mut p99, mut unit) = (Rounds::default(), Rounds::default(), String::new());
        for round in 0..rounds {
            eprintln!("default shape: {name}, round {} of {rounds}", round + 1);
            for part in &parts {
                match *part {
                    Part::Current => {
                        let row = one_round(current, &plain, name, round)?;
                        unit = row["unit"].as_str().unwrap_or_default().to_owned();
                        for (values, figure) in [(&mut p50, &row), (&mut p99, &row["p99"])] {
                            values.current.extend(figure["median"]["mount"].as_f64());
                            values.plain.extend(figure["median"]["other"].as_f64());
                        }
                    }
                    Part::Old(lab) => {
                        let row = one_round(lab, &plain, name, round)?;
                        p50.old.extend(row["median"]["mount"].as_f64());
                        p99.old.extend(row["p99"]["median"]["mount"].as_f64());
                    }
                    // Only latencies have a p99. The first round begins with the current binary, which shows that.
                    Part::Commits if p99.current.is_empty() => {}
                    Part::Commits => {
                        let figures = bare_commits(current, &certs)?;
                        p50.commit.push(figures.p50_us);
                        p99.commit.push(figures.p99_us);
                    }
                }
            }
            parts.reverse();
        }
        table.push_str(&lines(name, &unit, &p50, &p99)?);
    }
    Ok(table)
}

/// One round of a row on the cluster's volume and in the plain directory.
fn one_round(lab: &Lab, plain: &Path, name: &str, round: u16) -> anyhow::Result<Value> {
    let mut command = super::command(&lab.home("client-1"));
    command.arg("--mount").arg(lab.mount(1)).arg("--against").arg(plain);
    command.args(["--only", name, "--rounds", "1", "--first-round", &round.to_string()]);
    let figures: Value = serde_json::from_str(&shell::read(&mut command)?).context("read the figures")?;
    row_of(&figures, name).cloned()
}

/// Creates the certificate for the bare commits. It names a node of its own, because `bench-commits` registers its node, which
/// would end the session of a client on that node.
fn commit_certificate(lab: &Lab) -> anyhow::Result<PathBuf> {
    let certs = lab.home("commit-certs");
    Launcher::built().certify(&lab.home("ca"), &certs, "operator", "bench").map(|()| certs)
}

/// The latency of one client's commits, from the network of the volume's client.
fn bare_commits(lab: &Lab, certs: &Path) -> anyhow::Result<commits::Figures> {
    let mut replicas = Vec::new();
    for number in 1..=REPLICAS {
        replicas.push(lab.address(&format!("metadata-{number}"))?.to_string());
    }
    lab.in_network("client-1", || commits::measure(&replicas.join(","), certs, 1, COMMIT_SECONDS))
}

fn header(has_old: bool) -> String {
    let mut names = vec!["row", "unit", "mount", "plain", "speed / plain", "bare commit", "time / commit"];
    if has_old {
        names.extend(["old binary", "speed / old"]);
    }
    format!("| {} |\n|{}\n", names.join(" | "), "---|".repeat(names.len()))
}

/// One line of the table for a rate, and two for a latency.
fn lines(name: &str, unit: &str, p50: &Rounds, p99: &Rounds) -> anyhow::Result<String> {
    let text = if p99.current.is_empty() {
        line(&format!("`{name}`"), unit, p50, |mount, other| mount / other)
    } else {
        let latency = |percentile: &str, rounds: &Rounds| {
            line(&format!("`{name}`, {percentile}"), unit, rounds, |mount, other| other / mount)
        };
        latency("p50", p50).zip(latency("p99", p99)).map(|(first, second)| format!("{first}{second}"))
    };
    text.with_context(|| format!("the figures lack a part of {name}"))
}

/// `speed` turns the figures of the mount and of another subject into the mount's relative speed.
fn line(label: &str, unit: &str, rounds: &Rounds, speed: fn(f64, f64) -> f64) -> Option<String> {
    let middle = |values: &[f64]| (!values.is_empty()).then(|| median(values.to_vec()));
    let (mount, plain) = (middle(&rounds.current)?, middle(&rounds.plain)?);
    let mut text = format!("| {label} | {unit} | {mount:.0} | {plain:.0} | {:.2} |", speed(mount, plain));
    match middle(&rounds.commit) {
        Some(commit) => text.push_str(&format!(" {commit:.0} | {:.2} |", mount / commit)),
        None => text.push_str("  |  |"),
    }
    if let Some(old) = middle(&rounds.old) {
        text.push_str(&format!(" {old:.0} | {:.2} |", speed(mount, old)));
    }
    text.push('\n');
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::{Rounds, header, lines};

    fn columns(table: &str) -> Vec<usize> {
        table.lines().map(|line| line.matches('|').count() - 1).collect()
    }

    #[test]
    fn a_latency_is_compared_with_the_disk_a_commit_and_the_old_binary() {
        let rounds = |times: f64| Rounds {
            current: vec![9e9, 1200.0 * times, 1.0],
            plain: vec![120.0],
            commit: vec![1000.0],
            old: vec![3600.0],
        };
        let text = lines("append", "µs", &rounds(1.0), &rounds(2.0)).expect("two lines");
        assert_eq!(
            text,
            "| `append`, p50 | µs | 1200 | 120 | 0.10 | 1000 | 1.20 | 3600 | 3.00 |\n\
             | `append`, p99 | µs | 2400 | 120 | 0.05 | 1000 | 2.40 | 3600 | 1.50 |\n"
        );
        assert_eq!(columns(&header(true)), columns(&text));
    }

    #[test]
    fn a_rate_has_no_commit_and_needs_both_directories() {
        let none = Rounds::default();
        let rate = Rounds { current: vec![180.0], plain: vec![600.0], ..Rounds::default() };
        let text = lines("big-file", "MB/s", &rate, &none).expect("a line");
        assert_eq!(text, "| `big-file` | MB/s | 180 | 600 | 0.30 |  |  |\n");
        assert_eq!(columns(&format!("{}{text}", header(false))), [7, 7, 7]);
        assert!(lines("big-file", "MB/s", &Rounds { plain: Vec::new(), ..rate }, &none).is_err());
    }
}
