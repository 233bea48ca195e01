//! Runs the unit, property, integration and documentation tests of the crates.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::ensure;
use test_support::{settings, skip};
use tooling::suite::Tier;
use tooling::tally::Tally;
use tooling::{conda, shell};

use super::{Run, Selected, isolated};
use crate::dev_build::TestProgram;

/// A command that runs a test program with this seed and the counts of this tier.
///
/// With a fixed seed, a new failure is due to a change. Other seeds look for older faults.
pub fn seeded(program: &TestProgram, seed: u64, tier: Tier) -> Command {
    let mut command = program.command();
    let (cases, factor) = match tier {
        Tier::Gate | Tier::Smoke => ("100", "1"),
        Tier::Full => ("300", "10"),
        Tier::Long => ("5000", "100"),
    };
    command.env(settings::SEED_VARIABLE, seed.to_string()).env(settings::CASES_VARIABLE, cases);
    command.env(settings::FACTOR_VARIABLE, factor);
    if tier >= Tier::Full {
        command.env(settings::FULL_VARIABLE, "1");
    }
    // Without it, the tests that need it say that they are skipped.
    if program.needs_vault
        && let Ok(vault) = conda::vault()
    {
        command.env("HOLDFAST_VAULT", vault);
    }
    // A skipped test passes, and only its output tells it apart.
    command.arg("--show-output");
    isolated(command)
}

/// Runs the test programs of one crate. A selected name is a test or a module of tests.
pub(super) fn run(
    run: &Run<'_>,
    one: &Selected<'_>,
    tally: &mut Tally,
    output: &mut String,
) -> anyhow::Result<()> {
    let mut unknown: Vec<&String> = one.tests.iter().collect();
    for program in run.programs.iter().filter(|program| one.entry.runs(program)) {
        let mut command = seeded(program, run.args.seed, run.args.tier());
        if !one.tests.is_empty() {
            let selects = |name: &String, test: &String| {
                format!("{}{test}::", program.prefix).starts_with(&format!("{name}::"))
            };
            let mut tests = program.tests()?;
            tests.retain(|test| one.tests.iter().any(|name| selects(name, test)));
            unknown.retain(|name| !tests.iter().any(|test| selects(name, test)));
            if tests.is_empty() {
                continue;
            }
            command.arg("--exact").args(tests);
        }
        run_program(&mut command, Some(&program.prefix), tally, output)?;
    }
    ensure!(unknown.is_empty(), "there is no test {}", unknown[0]);
    Ok(())
}

/// Runs one test program. The names of its tests start with `prefix`, which is `None` if they cannot be run alone.
pub fn run_program(
    command: &mut Command,
    prefix: Option<&str>,
    tally: &mut Tally,
    output: &mut String,
) -> anyhow::Result<()> {
    let result = shell::output(command)?;
    let printed = shell::printed(&result);
    let (text, skipped) = split_off_successes(&printed);
    let (passed, failed) = read(&text);
    let is_root = rustix::process::geteuid().is_root();
    for name in passed {
        record(tally, format!("{}{name}", prefix.unwrap_or_default()), skipped.get(name).copied(), is_root);
    }
    if result.status.success() && failed.is_empty() {
        return Ok(());
    }
    output.push_str(&text);
    for name in &failed {
        match prefix {
            Some(prefix) => tally.fail_named(format!("{prefix}{name}"), panic_of(&text, name)),
            None => tally.fail(*name, panic_of(&text, name)),
        }
    }
    // A program that crashed reports no failed test.
    if failed.is_empty() {
        tally.fail("a test program", format!("{}: {text}", result.status));
    }
    Ok(())
}

/// Records a test that did not fail, with the reason if it was skipped.
fn record(tally: &mut Tally, name: String, skipped: Option<&str>, is_root: bool) {
    match skipped {
        None => tally.pass(name),
        Some(skip::NEEDS_ROOT) if is_root => {
            tally.fail_named(name, "it was skipped for lack of root, but ran as root")
        }
        Some(reason) => tally.skip(name, reason),
    }
}

/// Removes the section that `--show-output` adds for the tests that did not fail. Returns the remaining text,
/// and the skipped tests with their reasons.
fn split_off_successes(text: &str) -> (String, BTreeMap<&str, &str>) {
    // The section has this heading twice: above the output of the tests, and above their indented names.
    const HEADING: &str = "\nsuccesses:\n";
    let parts =
        text.split_once(HEADING).and_then(|(before, rest)| Some((before, rest.rsplit_once(HEADING)?)));
    let Some((before, (outputs, after))) = parts else { return (text.to_owned(), BTreeMap::new()) };
    let (mut test, mut skipped) = ("", BTreeMap::new());
    for line in outputs.lines() {
        if let Some(name) = test_in_heading(line) {
            test = name;
        } else if let Some(reason) = line.strip_prefix(skip::PREFIX) {
            skipped.insert(test, reason);
        }
    }
    let after = after.split_inclusive('\n').skip_while(|line| line.starts_with("    "));
    (std::iter::once(before).chain(after).collect(), skipped)
}

/// The name of a test, if this line is the heading of its output.
fn test_in_heading(line: &str) -> Option<&str> {
    line.strip_prefix("---- ")?.strip_suffix(" stdout ----")
}

/// The names of the tests that passed and of those that failed, from what a test program of Rust prints.
fn read(text: &str) -> (Vec<&str>, Vec<&str>) {
    let (mut passed, mut failed) = (Vec::new(), Vec::new());
    for line in text.lines() {
        let Some((test, result)) = line.strip_prefix("test ").and_then(|line| line.rsplit_once(" ... "))
        else {
            continue;
        };
        let name = test.strip_suffix(" - should panic").unwrap_or(test);
        if result == "ok" { passed.push(name) } else { failed.push(name) }
    }
    (passed, failed)
}

/// Place and message of the panic that ended a test, without the backtrace; else all that the test printed.
fn panic_of(text: &str, test: &str) -> String {
    let head = format!("---- {test} stdout ----");
    let is_next = |line: &str| line == "failures:" || test_in_heading(line).is_some();
    let printed: Vec<&str> =
        text.lines().skip_while(|line| *line != head).skip(1).take_while(|line| !is_next(line)).collect();
    let from = printed.iter().position(|line| line.contains(" panicked at ")).unwrap_or(0);
    let is_trace = |line: &str| line.starts_with("stack backtrace:") || line.starts_with("note: run with ");
    let panic: Vec<&str> = printed[from..].iter().copied().take_while(|line| !is_trace(line)).collect();
    let panic = panic.join("\n");
    panic.split_once(" panicked at ").map_or(&*panic, |(_, panic)| panic).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::{Tally, panic_of, read, record, skip, split_off_successes};

    #[test]
    fn skips_are_read_from_the_output_of_tests_that_did_not_fail() {
        let results = "test a ... ok\ntest b ... ok\ntest c ... FAILED\n";
        let successes = "\nsuccesses:\n\n---- a stdout ----\ntest x ... y\n\n---- b stdout ----\nseed 1\nskipped: needs root\n\n\nsuccesses:\n    a\n    b\n";
        let failures = "\nfailures:\n\n---- c stdout ----\nskipped: no\n\nfailures:\n    c\n";
        let printed = [results, successes, failures].concat();
        let (text, skipped) = split_off_successes(&printed);
        assert_eq!(text, [results, failures].concat());
        assert_eq!(Vec::from_iter(skipped), [("b", "needs root")]);
        assert_eq!(split_off_successes(results).0, results, "a program that crashed has no such section");
    }

    #[test]
    fn root_may_not_skip_a_test_for_lack_of_root() {
        let outcome = |skipped, is_root| {
            let mut tally = Tally::default();
            record(&mut tally, "a".to_owned(), skipped, is_root);
            (tally.passed, tally.skipped.len(), tally.failed())
        };
        assert_eq!(outcome(None, false), (1, 0, 0));
        assert_eq!(outcome(Some(skip::NEEDS_ROOT), false), (0, 1, 0));
        assert_eq!(outcome(Some(skip::NEEDS_ROOT), true), (0, 0, 1));
        assert_eq!(outcome(Some("needs /dev/fuse"), true), (0, 1, 0));
    }

    #[test]
    fn results_are_read_by_name() {
        let text = "running 3 tests\ntest a::b ... ok\ntest c - should panic ... ok\ntest d ... FAILED\n\ntest result: FAILED. 2 passed; 1 failed\n";
        assert_eq!(read(text), (vec!["a::b", "c"], vec!["d"]));
    }

    #[test]
    fn the_panic_of_a_failed_test_is_found() {
        let text = "test a ... FAILED\ntest b ... FAILED\n\nfailures:\n\n---- a stdout ----\nready\n\nthread 'a' (17) panicked at src/a.rs:1:2:\nleft: 1\nright: 2\nstack backtrace:\n   0: main\n\n---- b stdout ----\nError: \"no\"\n\n\nfailures:\n    a\n    b\n";
        assert_eq!(panic_of(text, "a"), "src/a.rs:1:2:\nleft: 1\nright: 2");
        assert_eq!(panic_of(text, "b"), "Error: \"no\"");
    }
}
