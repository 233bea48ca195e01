//! The results of one suite, and the selection of single tests in it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The most failures that the summary of a suite lists.
const LISTED_MAX: usize = 20;

/// The most characters of an error that the summary shows.
const ERROR_CHARS_MAX: usize = 300;

/// The error of a test or suite that lacks a tool or a checkout, with what to do about it. It counts as a skip.
#[derive(Debug)]
pub struct Missing(pub String);

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Missing {}

/// The results of a suite's tests.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tally {
    /// How many tests passed.
    pub passed: u64,
    /// The names of the tests that passed, where they have names.
    pub names: BTreeSet<String>,
    /// The tests that could not run on this machine, each with the reason.
    pub skipped: BTreeMap<String, String>,
    failures: Vec<Failure>,
    /// The tests to run; empty means all.
    selected: Vec<String>,
    /// The names of all tests that the suite offered, whether they ran or not.
    offered: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Failure {
    test: String,
    error: String,
    /// `test` is a name that selects this test alone.
    is_selectable: bool,
}

impl Tally {
    /// A tally that runs only the tests with these names, or all tests if there are no names.
    pub fn selecting(selected: Vec<String>) -> Tally {
        Tally { selected, ..Tally::default() }
    }

    /// Runs one test if it is selected, and records and prints its result. Returns false if it failed or was skipped.
    ///
    /// The test's name is `title` in lower case, with hyphens between the words.
    pub fn test(&mut self, stage: &str, title: &str, run: impl FnOnce() -> anyhow::Result<()>) -> bool {
        if self.selects(title) {
            return self.prerequisite(stage, title, run);
        }
        self.offered.push(name_of(title));
        true
    }

    /// Whether [`Tally::test`] would run the test with this title.
    pub fn selects(&self, title: &str) -> bool {
        self.selected.is_empty() || self.selected.contains(&name_of(title))
    }

    /// Like [`Tally::test`], for a test that later tests build on: it runs even if it is not selected.
    pub fn prerequisite(
        &mut self,
        stage: &str,
        title: &str,
        run: impl FnOnce() -> anyhow::Result<()>,
    ) -> bool {
        let began = Instant::now();
        let result = run();
        self.report(stage, title, began.elapsed(), result)
    }

    /// Records and prints the result of a test that has already run. Returns false if it failed or was skipped.
    pub fn report(&mut self, stage: &str, title: &str, took: Duration, result: anyhow::Result<()>) -> bool {
        let name = name_of(title);
        self.offered.push(name.clone());
        match &result {
            Ok(()) => {
                println!("{stage}: {name}: ok in {:.1} s", took.as_secs_f64());
                self.pass(name);
            }
            Err(error) if self.skip_if_missing(stage, &name, error) => {}
            Err(error) => {
                println!("{stage}: {name}: FAILED: {error:#}");
                self.fail_named(name, format!("{error:#}"));
            }
        }
        result.is_ok()
    }

    /// Records a named test that passed. Prints nothing.
    pub fn pass(&mut self, name: impl Into<String>) {
        self.passed += 1;
        self.names.insert(name.into());
    }

    /// Records a test that could not run on this machine. Prints nothing.
    pub fn skip(&mut self, name: impl Into<String>, reason: impl Into<String>) {
        self.skipped.insert(name.into(), reason.into());
    }

    /// Records and prints a skip, and returns true, if the error is [`Missing`].
    pub fn skip_if_missing(&mut self, stage: &str, name: &str, error: &anyhow::Error) -> bool {
        let Some(Missing(reason)) = error.downcast_ref() else { return false };
        println!("{stage}: {name}: skipped: {reason}");
        self.skip(name, reason);
        true
    }

    /// Whether no test failed or was skipped.
    pub fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.skipped.is_empty()
    }

    /// Records a failure that only the whole suite can reproduce. Prints nothing.
    pub fn fail(&mut self, what: impl Into<String>, error: impl Into<String>) {
        self.failures.push(Failure { test: what.into(), error: error.into(), is_selectable: false });
    }

    /// Records the failure of a test that can be run alone by this name. Prints nothing.
    pub fn fail_named(&mut self, name: impl Into<String>, error: impl Into<String>) {
        self.failures.push(Failure { test: name.into(), error: error.into(), is_selectable: true });
    }

    /// Records a failure for each selected name that the suite did not offer, so that a typo cannot pass.
    pub fn fail_unknown_names(&mut self) {
        let known = match self.offered.is_empty() {
            true => "this suite runs only as a whole".to_owned(),
            false => format!("this suite has {}", self.offered.join(", ")),
        };
        for name in self.selected.clone() {
            if !self.offered.contains(&name) {
                println!("there is no test {name}; {known}");
                self.fail(name, format!("there is no such test; {known}"));
            }
        }
    }

    /// How many tests failed.
    pub fn failed(&self) -> usize {
        self.failures.len()
    }

    /// Each failure with its error and the command that repeats it with `flags`; empty if all tests passed.
    pub fn summary(&self, suite: &str, flags: &str) -> String {
        let mut text = String::new();
        for Failure { test, error, is_selectable } in self.failures.iter().take(LISTED_MAX) {
            let name = if *is_selectable { format!("{suite}::{test}") } else { suite.to_owned() };
            text.push_str(&format!("FAILED {suite}: {test}: {}\n", one_line(error)));
            text.push_str(&format!("  to repeat it: cargo xtask test {name} {flags}\n"));
        }
        if self.failed() > LISTED_MAX {
            text.push_str(&format!("  and {} more\n", self.failed() - LISTED_MAX));
        }
        text
    }
}

/// The counts of these results, such as `7 passed, 0 failed, 3 skipped (needs root: 3)`.
pub fn counts<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> String {
    let (mut passed, mut failed, mut reasons) = (0, 0, BTreeMap::<&str, usize>::new());
    for tally in tallies {
        passed += tally.passed;
        failed += tally.failed();
        for reason in tally.skipped.values() {
            *reasons.entry(reason).or_default() += 1;
        }
    }
    if reasons.is_empty() {
        return format!("{passed} passed, {failed} failed");
    }
    let skipped: usize = reasons.values().sum();
    let reasons: Vec<String> = reasons.iter().map(|(reason, count)| format!("{reason}: {count}")).collect();
    format!("{passed} passed, {failed} failed, {skipped} skipped ({})", reasons.join("; "))
}

/// A name for a test that needs no quoting in a shell.
fn name_of(title: &str) -> String {
    let words = title.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-").to_lowercase()
}

/// An error on one line. A long error loses its middle, since it starts with what failed and ends with the cause.
fn one_line(error: &str) -> String {
    let line = error.split_whitespace().collect::<Vec<_>>().join(" ");
    let chars: Vec<char> = line.chars().collect();
    if chars.len() <= ERROR_CHARS_MAX {
        return line;
    }
    let half = ERROR_CHARS_MAX / 2;
    let (first, last) = (&chars[..half], &chars[chars.len() - half..]);
    format!("{} … {}", first.iter().collect::<String>(), last.iter().collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::{ERROR_CHARS_MAX, LISTED_MAX, Missing, Tally, counts};
    use anyhow::anyhow;

    #[test]
    fn the_summary_has_each_failed_test_with_its_error_and_the_command_that_repeats_it() {
        let mut tally = Tally::default();
        assert!(tally.test("fsx", "seed 1", || Ok(())));
        assert_eq!(tally.summary("fsx", "--seed 7"), "");
        assert!(!tally.test("fsx", "Seed, 2", || Err(anyhow!("byte 7\n  differs").context("compare"))));
        tally.fail("seed 3", format!("exit status 1: {} the cause", "é ".repeat(ERROR_CHARS_MAX)));
        assert_eq!((tally.passed, tally.failed()), (1, 2));
        let summary = tally.summary("fsx", "--seed 7");
        let lines: Vec<&str> = summary.lines().collect();
        assert_eq!(lines.len(), 4);
        assert_eq!(lines[0], "FAILED fsx: seed-2: compare: byte 7 differs");
        assert_eq!(lines[1], "  to repeat it: cargo xtask test fsx::seed-2 --seed 7");
        assert!(lines[2].starts_with("FAILED fsx: seed 3: exit status 1: é é"));
        assert!(lines[2].ends_with("é the cause") && lines[2].chars().count() < ERROR_CHARS_MAX + 30);
        assert_eq!(lines[3], "  to repeat it: cargo xtask test fsx --seed 7");
    }

    #[test]
    fn skipped_tests_are_counted_by_reason() {
        let mut tally = Tally::default();
        tally.pass("a");
        assert_eq!(counts([&tally]), "1 passed, 0 failed");
        tally.skip("b", "needs root");
        tally.skip("c", "needs /dev/fuse");
        assert_eq!(
            counts([&tally, &tally]),
            "2 passed, 0 failed, 4 skipped (needs /dev/fuse: 2; needs root: 2)"
        );
    }

    #[test]
    fn a_test_that_lacks_a_tool_neither_passes_nor_fails() {
        let mut tally = Tally::default();
        tally.test("s3", "a", || Err(anyhow!(Missing("needs Go".into())).context("start a server")));
        assert_eq!(counts([&tally]), "0 passed, 0 failed, 1 skipped (needs Go: 1)");
        assert!(!tally.is_complete());
    }

    #[test]
    fn a_summary_stays_short() {
        let mut tally = Tally::default();
        (0..LISTED_MAX + 5).for_each(|test| tally.fail(test.to_string(), "no"));
        let summary = tally.summary("unit", "");
        assert_eq!(summary.lines().count(), 2 * LISTED_MAX + 1);
        assert!(summary.ends_with("  and 5 more\n"));
    }

    #[test]
    fn only_selected_tests_and_prerequisites_run_and_an_unknown_name_fails() {
        let mut tally = Tally::selecting(vec!["the-third".into(), "typo".into()]);
        tally.prerequisite("stage", "the first", || Ok(()));
        assert!(tally.test("stage", "the second", || Err(anyhow!("it ran"))));
        tally.test("stage", "the third", || Ok(()));
        assert_eq!(Vec::from_iter(&tally.names), ["the-first", "the-third"]);
        assert_eq!(tally.failed(), 0);
        tally.fail_unknown_names();
        assert_eq!(tally.failed(), 1);
        assert!(tally.summary("stage", "").contains("typo: there is no such test; this suite has the-first"));
    }
}
