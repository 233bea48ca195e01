//! Parsers for keywords, booleans and durations. All of them ignore case and surrounding blanks.

/// Whether `text` is one of `words`.
pub fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

/// Whether `text` asks for no limit.
pub fn is_unlimited(text: &str) -> bool {
    is_one_of(text, &["none", "unlimited"])
}

/// Parses `true`, `yes`, `on` or `1`, and their opposites.
pub fn boolean(text: &str) -> Option<bool> {
    let is_true = is_one_of(text, &["true", "yes", "on", "1"]);
    (is_true || is_one_of(text, &["false", "no", "off", "0"])).then_some(is_true)
}

const DAY_MINUTES: u64 = 24 * 60;

/// Units of time with their lengths in seconds. Months are missing because they differ in length.
const UNITS: [(&[&str], u64); 6] = [
    (&["s", "sec", "secs", "second", "seconds"], 1),
    (&["m", "min", "mins", "minute", "minutes"], 60),
    (&["h", "hr", "hrs", "hour", "hours"], 60 * 60),
    (&["d", "day", "days"], DAY_MINUTES * 60),
    (&["w", "week", "weeks"], 7 * DAY_MINUTES * 60),
    (&["y", "year", "years"], 365 * DAY_MINUTES * 60),
];

/// Parses a whole number of days, such as `14`, `14d` or `2 weeks`.
pub fn days(text: &str) -> Option<u64> {
    duration(text, DAY_MINUTES * 60)
}

/// Parses a whole number of seconds, such as `90s`, `12h` or `7d`.
pub fn seconds(text: &str) -> Option<u64> {
    duration(text, 1)
}

/// Parses a whole number of minutes, such as `120`, `120 min` or `2h`.
pub fn minutes(text: &str) -> Option<u64> {
    duration(text, 60)
}

/// Parses a duration as a multiple of `unit` seconds, which is also the unit of a bare number.
fn duration(text: &str, unit: u64) -> Option<u64> {
    let text = text.trim();
    let (number, name) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let scale = match name {
        "" => unit,
        // Some programs read it as months.
        "M" => return None,
        _ => UNITS.iter().find(|(names, _)| is_one_of(name, names))?.1,
    };
    let seconds = number.trim_end().parse::<u64>().ok()?.checked_mul(scale)?;
    seconds.is_multiple_of(unit).then_some(seconds / unit)
}

#[cfg(test)]
mod tests {
    use super::{boolean, days, minutes};

    #[test]
    fn a_duration_may_have_any_unit_that_gives_a_whole_number() {
        assert_eq!(["14", " 14 ", "14D", "14 days", "2 Weeks", "336h"].map(days), [Some(14); 6]);
        assert_eq!(["120", "120m", "120 min", "2H", "7200s"].map(minutes), [Some(120); 5]);
        for bad in ["", "d", "36h", "1m", "1 month", "-1", "1.5", "1 2d", "18446744073709551615y"] {
            assert_eq!(days(bad), None, "{bad}");
        }
        assert_eq!(minutes("1M"), None);
    }

    #[test]
    fn a_boolean_is_never_guessed() {
        assert_eq!(["True", " yes", "ON", "1"].map(boolean), [Some(true); 4]);
        assert_eq!(["FALSE", "no ", "Off", "0"].map(boolean), [Some(false); 4]);
        assert_eq!(["", "2", "ture"].map(boolean), [None; 3]);
    }
}
