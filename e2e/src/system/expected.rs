//! Lists of a foreign test suite's tests, such as its expected failures.
//!
//! A list consists of paragraphs. Each has a reason, in lines that begin with `#`, and then the names of its tests.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};

/// Tests, each with the reason for listing it.
pub struct TestList(BTreeMap<String, String>);

impl TestList {
    /// Reads a list. Fails if a test has no reason or is listed twice.
    pub fn parse(text: &str) -> anyhow::Result<TestList> {
        let mut reasons = BTreeMap::new();
        for paragraph in text.split("\n\n") {
            let comments: Vec<_> = paragraph.lines().filter_map(|line| line.strip_prefix("# ")).collect();
            let names = paragraph.lines().filter(|line| !line.starts_with('#'));
            for name in names.flat_map(str::split_whitespace) {
                ensure!(!comments.is_empty(), "{name} is listed without a reason");
                let earlier = reasons.insert(name.to_owned(), comments.join(" "));
                ensure!(earlier.is_none(), "{name} is listed twice");
            }
        }
        Ok(TestList(reasons))
    }

    /// How many tests are listed.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Why a test is listed, if it is.
    pub fn reason(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Checks that a test has failed if this list of expected failures has it, and only then.
    pub fn judge(&self, name: &str, failure: Option<&str>) -> anyhow::Result<()> {
        match (failure, self.reason(name)) {
            (Some(failure), None) => bail!("{failure}"),
            (None, Some(_)) => bail!("did not fail; remove it from the list of expected failures"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TestList;

    #[test]
    fn only_listed_tests_may_fail_and_they_must() -> anyhow::Result<()> {
        let list = TestList::parse("# A title.\n\n# Two\n# lines.\na b\nc\n")?;
        assert_eq!((list.count(), list.reason("c")), (3, Some("Two lines.")));
        assert!(list.judge("a", Some("wrong")).is_ok() && list.judge("d", None).is_ok());
        assert!(list.judge("a", None).is_err() && list.judge("d", Some("wrong")).is_err());
        Ok(())
    }

    #[test]
    fn each_test_needs_one_reason() {
        assert!(TestList::parse("# Why.\na\n\nb\n").is_err());
        assert!(TestList::parse("# Why.\na\n\n# Another reason.\na\n").is_err());
    }
}
