//! Formatting of values for people.

pub use status::text::{count, escaped, span, time};
use types::ByteSize;

/// Formats an error and its causes as one line, omitting causes that the text already contains.
pub fn sentence(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    escaped(&text.replace('\n', " "))
}

/// A size from a measurement, with its age unless it is recent.
pub(crate) fn measured(bytes: u64, age_seconds: Option<u64>) -> String {
    match age_seconds {
        Some(age @ 10..) => format!("{} (as of {} ago)", ByteSize(bytes), span(age)),
        _ => ByteSize(bytes).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::sentence;

    #[test]
    fn an_error_is_told_once_and_in_one_line() {
        let error =
            anyhow!("no entry (os error 2)").context("read a: no entry (os error 2)").context("open\nit");
        assert_eq!(sentence(&error), "open it: read a: no entry (os error 2)");
        assert_eq!(sentence(&anyhow!("why").context("what")), "what: why");
    }
}
