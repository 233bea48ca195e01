//! `holdfast bench`: how fast a mount is, and how fast it could be.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ::bench::{Floor, LeftOut, Options, Plan, Report, RowReport, Subject};
use anyhow::Context;
use signal_hook::consts::{SIGINT, SIGTERM};
use types::ByteSize;

use crate::args::{BenchArgs, BenchFloorArgs};
use crate::output::{note, print, print_line};
use crate::progress::Progress;
use crate::table::Table;

/// Runs the benchmarks and prints the results. Missed goals do not affect the exit code, because they depend on the
/// machine.
pub fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop))
            .context("cannot install handlers for SIGINT and SIGTERM")?;
    }
    let program = std::env::current_exe().context("cannot locate the holdfast binary")?;
    let BenchArgs { dir, mount, against, only, rounds, first_round, quick, json } = args;
    let first = u64::from(first_round);
    let options = Options { program, dir, mount, against, only, quick, rounds: first..first + rounds };
    let plan = Plan::make(options)?;
    note(plan.announcement());
    let mut progress = Progress::new("bench");
    let report = plan.run(&stop, &mut |step| progress.at(step.done, step.all))?;
    drop(progress);
    if json {
        print_line(admin_api::exact::to_string(&report).context("cannot encode the results")?)?;
    } else {
        print(for_people(&report))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Serves a floor until standard input ends.
pub fn serve_floor(args: &BenchFloorArgs) -> anyhow::Result<ExitCode> {
    let floor = args.below.clone().map_or(Floor::Memory, Floor::File);
    ::bench::serve(&floor, &args.mount)?;
    Ok(ExitCode::SUCCESS)
}

fn for_people(report: &Report) -> String {
    let told = |of: fn(&RowReport) -> &BTreeMap<String, f64>| {
        let is_told = |subject: &Subject| report.rows.iter().any(|row| of(row).contains_key(subject.name()));
        Subject::ALL.into_iter().filter(is_told).collect::<Vec<_>>()
    };
    let (measured, compared) = (told(|row| &row.median), told(|row| &row.ratio));
    let mut header = vec!["ROW".to_string(), "UNIT".to_string()];
    header.extend(measured.iter().map(|subject| subject.name().to_uppercase()));
    header.extend(compared.iter().map(|subject| format!("/ {}", subject.name().to_uppercase())));
    header.extend(["HOLDS".to_string(), "GOAL".to_string()]);
    let mut table = Table::new(&header.iter().map(String::as_str).collect::<Vec<_>>());
    for row in &report.rows {
        let mut cells = vec![row.name.clone(), row.unit.clone()];
        cells.extend(numbers(&row.median, &measured, 0));
        cells.extend(numbers(&row.ratio, &compared, 2));
        cells.push(row.holds.map_or("", |holds| if holds { "yes" } else { "NO" }).to_string());
        cells.push(row.goal.clone().filter(|_| row.holds.is_some()).unwrap_or_default());
        table.row(cells);
        if let Some(p99) = &row.p99 {
            let mut cells = vec![format!("{} p99", row.name), row.unit.clone()];
            cells.extend(numbers(&p99.median, &measured, 0));
            cells.extend(numbers(&p99.ratio, &compared, 2));
            cells.extend([String::new(), String::new()]);
            table.row(cells);
        }
    }
    let machine = &report.machine;
    let mut text = table.to_string();
    for LeftOut { row, why } in &report.left_out {
        text.push_str(&format!("skipped: {row}: {why}\n"));
    }
    text.push_str(&format!(
        "medians of {} interleaved rounds; a ratio above 1 means that the mount is faster\n\
         holdfast {}, Linux {}, {} processors ({}), {} of memory, {}\n",
        report.rounds,
        report.version,
        machine.kernel,
        machine.processors,
        machine.processor,
        ByteSize(machine.memory_bytes),
        machine.filesystem
    ));
    if report.quick {
        text.push_str("--quick: these results only show that the benchmarks run\n");
    }
    text
}

/// One cell for each subject, empty if the subject has no value.
fn numbers(values: &BTreeMap<String, f64>, subjects: &[Subject], digits: usize) -> Vec<String> {
    let cell = |subject: &Subject| values.get(subject.name()).map(|value| format!("{value:.digits$}"));
    subjects.iter().map(|subject| cell(subject).unwrap_or_default()).collect()
}

#[cfg(test)]
mod tests {
    use super::for_people;
    use ::bench::{Better, LeftOut, Machine, Percentile, Report, RowReport};
    use std::collections::BTreeMap;

    #[test]
    fn the_table_tells_values_ratios_and_what_does_not_hold() {
        let values = BTreeMap::from([("mount".to_string(), 400.4), ("file".to_string(), 200.0)]);
        let row = RowReport {
            name: "overwrite".into(),
            title: "4 KiB overwrite".into(),
            unit: "µs".into(),
            better: Better::Less,
            rounds: values.iter().map(|(name, value)| (name.clone(), vec![*value])).collect(),
            median: values,
            ratio: BTreeMap::from([("file".to_string(), 0.4995)]),
            goal: Some("at most 350".into()),
            holds: Some(false),
            p99: Some(Percentile {
                median: BTreeMap::from([("mount".to_string(), 900.0), ("file".to_string(), 300.0)]),
                rounds: BTreeMap::new(),
                ratio: BTreeMap::from([("file".to_string(), 0.333)]),
            }),
        };
        let machine = Machine {
            kernel: "6.18".into(),
            processor: "p".into(),
            processors: 2,
            memory_bytes: 1 << 30,
            filesystem: "ext4".into(),
        };
        let left_out = vec![LeftOut { row: "sqlite".into(), why: "it is not installed".into() }];
        let report =
            Report { version: "1".into(), quick: true, rounds: 5, machine, rows: vec![row], left_out };
        let text = for_people(&report);
        let cells: Vec<&str> = text.lines().nth(1).expect("a row").split_whitespace().collect();
        assert_eq!(cells, ["overwrite", "µs", "400", "200", "0.50", "NO", "at", "most", "350"]);
        let cells: Vec<&str> = text.lines().nth(2).expect("a row").split_whitespace().collect();
        assert_eq!(cells, ["overwrite", "p99", "µs", "900", "300", "0.33"]);
        assert!(text.contains("skipped: sqlite: it is not installed") && text.contains("--quick"), "{text}");
    }
}
