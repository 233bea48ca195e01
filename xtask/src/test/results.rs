//! The results of the full tier for each commit, which a release requires.
//!
//! `target/results/COMMIT` has the list of the tier's suites, and a directory for each with its last result for each tier and
//! seed. The directories of shards that ran on several machines can be copied into one.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tooling::tally::{Tally, counts};
use tooling::tree;

const LIST: &str = "suites.txt";

/// These variables make tests check something other than their tier does.
const NARROWING: [&str; 9] = [
    "HOLDFAST_DISASTER_CLAIMS",
    "HOLDFAST_LOAD_RPO",
    "HOLDFAST_LOAD_SECONDS",
    "HOLDFAST_MODEL_DEPTH",
    "HOLDFAST_OUTAGE_SECONDS",
    "HOLDFAST_SEEDS",
    "HOLDFAST_SIZE_FILES",
    "HOLDFAST_STORAGE_TESTS",
    "HOLDFAST_UPDATE",
];

/// A variable that is set, and with which neither the times nor the results of this run count.
pub fn narrowing_variable() -> Option<&'static str> {
    NARROWING.into_iter().find(|name| std::env::var_os(name).is_some())
}

/// The results of one commit.
pub struct Results(PathBuf);

impl Results {
    /// Those of this revision.
    pub fn of(revision: &str) -> Results {
        Results(tree::target().join("results").join(revision))
    }

    /// Records which suites the full tier has.
    pub fn expect_suites(&self, suites: &[&str]) -> anyhow::Result<()> {
        fs::create_dir_all(&self.0)
            .and_then(|()| fs::write(self.0.join(LIST), suites.join("\n")))
            .with_context(|| format!("write to {}", self.0.display()))
    }

    /// Records the result of a suite, with the flags that repeat the run. A skip does not replace a failure.
    pub fn record(&self, suite: &str, flags: &str, tally: &Tally) -> anyhow::Result<()> {
        let directory = self.directory(suite);
        let file = directory.join(format!("{}.json", flags.replace("--", "").replace(' ', "-")));
        if !tally.skipped.is_empty() && read(&file).is_some_and(|(_, last)| last.failed() > 0) {
            return Ok(());
        }
        fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
        fs::write(file, serde_json::to_vec(&(flags, tally))?).context("record the result")
    }

    /// Checks that every suite has passed without a skip, and that each failed run has passed since.
    pub fn check(&self) -> anyhow::Result<()> {
        let suites = fs::read_to_string(self.0.join(LIST))
            .with_context(|| format!("{} has no results", self.0.display()))?;
        let required: BTreeSet<String> = suites.lines().map(str::to_owned).collect();
        // The suites of the long tier need not run, but their failures count.
        let directories = entries(&self.0).filter(|path| path.is_dir());
        let have_run = directories.filter_map(|path| Some(path.file_name()?.to_str()?.replace('.', "::")));
        let mut open = String::new();
        for suite in &(&required | &have_run.collect()) {
            let mut runs = Vec::new();
            for file in entries(&self.directory(suite)) {
                match read(&file) {
                    Some(run) => runs.push(run),
                    None => open += &format!("\n{suite}: cannot read {}; repeat that run", file.display()),
                }
            }
            let lacks_pass = required.contains(suite) && !runs.iter().any(|(_, tally)| tally.is_complete());
            if lacks_pass && runs.is_empty() {
                open += &format!("\n{suite}: has not run");
            }
            for (flags, tally) in runs.iter().filter(|(_, tally)| lacks_pass || tally.failed() > 0) {
                open += &format!("\n{suite} {flags}: {}", counts([tally]));
            }
        }
        ensure!(open.is_empty(), "these suites remain:{open}");
        Ok(())
    }

    fn directory(&self, suite: &str) -> PathBuf {
        // GitHub's artifacts cannot have colons in their file names.
        self.0.join(suite.replace("::", "."))
    }
}

/// What a directory contains, if it exists.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The flags and the result of a run.
fn read(file: &Path) -> Option<(String, Tally)> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::{Results, Tally};

    #[test]
    fn a_release_refuses_missing_skipped_and_failed_suites() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let results = Results(dir.path().join("commit"));
        assert!(results.check().is_err(), "no run");
        let [mut passed, mut skipped, mut failed]: [Tally; 3] = Default::default();
        passed.pass("test");
        skipped.skip("test", "needs a checkout");
        failed.fail("test", "wrong");
        results.expect_suites(&["a::one", "b"])?;
        results.record("a::one", "--full --seed 1", &passed)?;
        assert!(results.check().is_err(), "a missing shard");
        for (flags, tally, is_accepted) in [
            ("--full --seed 2", &skipped, false),
            ("--full --seed 1", &passed, true),
            ("--long --seed 7", &failed, false),
            ("--long --seed 1", &passed, false),
            ("--full --seed 7", &passed, false),
            ("--long --seed 7", &skipped, false),
            ("--long --seed 7", &passed, true),
            ("--full --seed 1", &failed, false),
        ] {
            results.record("b", flags, tally)?;
            assert_eq!(results.check().is_ok(), is_accepted, "{flags}: {tally:?}");
        }
        Ok(())
    }

    #[test]
    fn failures_of_the_long_tier_and_unreadable_records_count() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let results = Results(dir.path().join("commit"));
        let [mut passed, mut skipped, mut failed]: [Tally; 3] = Default::default();
        passed.pass("test");
        skipped.skip("test", "needs a checkout");
        failed.fail("test", "wrong");
        results.expect_suites(&["a"])?;
        results.record("a", "--full --seed 1", &passed)?;
        for (tally, is_accepted) in [(&skipped, true), (&failed, false), (&passed, true)] {
            results.record("long::only", "--long --seed 5", tally)?;
            assert_eq!(results.check().is_ok(), is_accepted, "{tally:?}");
        }
        std::fs::write(results.directory("a").join("full-seed-7.json"), "")?;
        assert!(results.check().is_err(), "a record that a full disk has cut short");
        Ok(())
    }
}
