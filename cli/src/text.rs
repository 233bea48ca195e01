//! Formatting of values for people.

pub use status::text::{count, span};

/// Escapes control characters and bidirectional overrides, so that a name cannot alter the terminal or forge a line.
pub fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            true => out.extend(c.escape_default()),
            false => out.push(c),
        }
    }
    out
}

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

/// Seconds since 1970 as a date and time in UTC.
pub fn time(seconds: u64) -> String {
    let [year, month, day, hour, minute, second] = types::calendar(seconds);
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::{escaped, sentence, span, time};

    #[test]
    fn an_error_is_told_once_and_in_one_line() {
        let error =
            anyhow!("no entry (os error 2)").context("read a: no entry (os error 2)").context("open\nit");
        assert_eq!(sentence(&error), "open it: read a: no entry (os error 2)");
        assert_eq!(sentence(&anyhow!("why").context("what")), "what: why");
    }

    #[test]
    fn a_span_is_shown_in_the_unit_that_fits() {
        let shown = [0, 119, 120, 7_199, 7_200, 172_799, 172_800].map(span);
        assert_eq!(shown, ["0 s", "119 s", "2 min", "119 min", "2 h", "47 h", "2 days"]);
    }

    #[test]
    fn dates_follow_the_calendar() {
        let shown = [0, 951_868_799, 4_107_542_400].map(time);
        assert_eq!(shown, ["1970-01-01 00:00:00 UTC", "2000-02-29 23:59:59 UTC", "2100-03-01 00:00:00 UTC"]);
    }

    #[test]
    fn names_cannot_control_the_terminal() {
        assert_eq!(escaped("é 'a'\n\x1b[2J\u{202e}"), "é 'a'\\n\\u{1b}[2J\\u{202e}");
    }
}
