//! The results of the full tier for each commit, which a release requires.
//!
//! `target/results/COMMIT` has the list of the tier's suites, and a file with the last result of each. The directories of
//! shards that ran on several machines can be copied into one.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use tooling::tally::{Tally, counts};
use tooling::tree;

const LIST: &str = "suites.txt";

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

    /// Records the result of a whole suite.
    pub fn record(&self, suite: &str, tally: &Tally) -> anyhow::Result<()> {
        fs::write(self.file(suite), serde_json::to_vec(tally)?).context("record the result")
    }

    /// Checks that every suite has passed without a skip.
    pub fn check(&self) -> anyhow::Result<()> {
        let suites = fs::read_to_string(self.0.join(LIST))
            .with_context(|| format!("{} has no results", self.0.display()))?;
        let mut open = String::new();
        for suite in suites.lines() {
            match fs::read(self.file(suite)).ok().and_then(|json| serde_json::from_slice::<Tally>(&json).ok())
            {
                Some(tally) if tally.is_complete() => {}
                Some(tally) => open += &format!("\n{suite}: {}", counts([&tally])),
                None => open += &format!("\n{suite}: has not run"),
            }
        }
        ensure!(open.is_empty(), "these suites remain:{open}");
        Ok(())
    }

    fn file(&self, suite: &str) -> PathBuf {
        // GitHub's artifacts cannot have colons in their file names.
        self.0.join(format!("{}.json", suite.replace("::", ".")))
    }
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
        results.record("a::one", &passed)?;
        assert!(results.check().is_err(), "a missing shard");
        for (tally, is_accepted) in [(skipped, false), (passed, true), (failed, false)] {
            results.record("b", &tally)?;
            assert_eq!(results.check().is_ok(), is_accepted, "{tally:?}");
        }
        Ok(())
    }
}
