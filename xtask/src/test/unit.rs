//! Runs the unit, property, integration and documentation tests of the crates.

use std::process::Command;

use anyhow::ensure;
use tooling::shell;
use tooling::suite::Tier;
use tooling::tally::Tally;

use super::{Run, Selected, isolated};
use crate::dev_build::TestProgram;

/// A command that runs a test program with seeded property tests.
///
/// With a fixed seed, a new failure is due to a change. Other seeds look for older faults.
pub fn seeded(program: &TestProgram, seed: u64, tier: Tier) -> Command {
    let mut command = program.command();
    let cases = match tier {
        Tier::Gate | Tier::Smoke => "100",
        Tier::Full => "300",
        Tier::Long => "5000",
    };
    command.env("PROPTEST_RNG_SEED", seed.to_string()).env("PROPTEST_CASES", cases);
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
pub(super) fn run_program(
    command: &mut Command,
    prefix: Option<&str>,
    tally: &mut Tally,
    output: &mut String,
) -> anyhow::Result<()> {
    let result = shell::output(command)?;
    let text = shell::printed(&result);
    let (passed, failed) = read(&text);
    passed.iter().for_each(|name| tally.pass(format!("{}{name}", prefix.unwrap_or_default())));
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
    let is_next =
        |line: &str| line == "failures:" || (line.starts_with("---- ") && line.ends_with(" stdout ----"));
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
    use super::{panic_of, read};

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
