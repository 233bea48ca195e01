//! Reads what the `check` script of xfstests prints.

/// What became of one test.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    Passed,
    /// It needs something that is missing, as the text says.
    NotRun(String),
    /// It failed, with this output.
    Failed(String),
    /// It has started and not ended.
    Running,
}

/// The tests that have started, in their order.
pub fn read(log: &str) -> Vec<(String, Verdict)> {
    let (tests, summary) = log.split_once("\nRan: ").unwrap_or((log, ""));
    let mut sections = tests.split("\ngeneric/").skip(1).peekable();
    let mut verdicts = Vec::new();
    while let Some(section) = sections.next() {
        let (number, text) = section.split_once(char::is_whitespace).unwrap_or((section, ""));
        let has_ended = sections.peek().is_some() || !summary.is_empty();
        verdicts.push((
            format!("generic/{number}"),
            if has_ended { verdict(text.trim()) } else { Verdict::Running },
        ));
    }
    verdicts
}

fn verdict(text: &str) -> Verdict {
    if let Some(reason) = text.strip_prefix("[not run]") {
        return Verdict::NotRun(reason.trim().to_owned());
    }
    // A test that has passed shows only its time.
    match text.strip_suffix('s').map(str::parse::<u64>) {
        Some(Ok(_)) => Verdict::Passed,
        _ => Verdict::Failed(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Failed, NotRun, Passed, Running};
    use super::read;

    #[test]
    fn a_test_has_a_verdict_once_the_next_has_started() {
        let log = "FSTYP -- fuse\n\ngeneric/001    3s\ngeneric/002   [not run] no quotas\n\
                   generic/003   - output mismatch\n    +generic/9 1s\ngeneric/004   ";
        let verdicts = |log: &str| read(log).into_iter().map(|(_, verdict)| verdict).collect::<Vec<_>>();
        let failure = Failed("- output mismatch\n    +generic/9 1s".into());
        assert_eq!(verdicts(log), [Passed, NotRun("no quotas".into()), failure, Running]);
        let ended = read(&format!("{log} 0s\nRan: generic/001 generic/002\n"));
        assert_eq!(ended[3..], [("generic/004".to_owned(), Passed)]);
    }
}
