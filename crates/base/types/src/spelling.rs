//! Parsers for keywords, booleans and durations. All of them ignore case and surrounding blanks.

use alloc::format;
use alloc::string::String;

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

const MINUTE: u64 = 60;
const DAY: u64 = 24 * 60 * MINUTE;
const MONTH: u64 = 30 * DAY;

/// Units of time with their lengths in seconds.
const UNITS: [(&[&str], u64); 7] = [
    (&["s", "sec", "secs", "second", "seconds"], 1),
    (&["m", "min", "mins", "minute", "minutes"], MINUTE),
    (&["h", "hr", "hrs", "hour", "hours"], 60 * MINUTE),
    (&["d", "day", "days"], DAY),
    (&["w", "week", "weeks"], 7 * DAY),
    (&["mo", "month", "months"], MONTH),
    (&["y", "year", "years"], 365 * DAY),
];

/// Parses a whole number of days, such as `14`, `14d` or `2 weeks`.
pub fn days(text: &str) -> Option<u64> {
    duration(text, DAY)
}

/// Parses a whole number of seconds, such as `90s`, `1h30m` or `6mo`.
pub fn seconds(text: &str) -> Option<u64> {
    duration(text, 1)
}

/// Parses a whole number of minutes, such as `120`, `120 min` or `2h`.
pub fn minutes(text: &str) -> Option<u64> {
    duration(text, MINUTE)
}

/// Parses a duration as a multiple of `unit` seconds, which is also the unit of a bare number.
///
/// As in Go, it may have several terms and fractions. The units must descend, so that `6m2d` is not taken for minutes.
fn duration(text: &str, unit: u64) -> Option<u64> {
    let mut rest = text.trim();
    if !rest.contains(char::is_alphabetic) {
        return rest.parse().ok().filter(|number: &u64| number.checked_mul(unit).is_some());
    }
    let (mut seconds, mut previous) = (0_u64, None::<u64>);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        let (name, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        let scale = UNITS.iter().find(|(names, _)| is_one_of(name, names))?.1;
        // Some programs read `M` as months, and so would anybody the `m` in `1y6m`.
        let is_ambiguous = name == "M" || (name == "m" && previous >= Some(MONTH));
        if is_ambiguous || previous.is_some_and(|previous| previous <= scale) {
            return None;
        }
        seconds = seconds.checked_add(scaled(number.trim(), scale)?)?;
        (rest, previous) = (tail, Some(scale));
    }
    seconds.is_multiple_of(unit).then_some(seconds / unit)
}

/// The product of a decimal number and `scale`, if it is whole.
fn scaled(number: &str, scale: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let divisor = 10_u64.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let part = fraction.parse::<u64>().ok().filter(|_| !fraction.starts_with('+'))?.checked_mul(scale)?;
    let whole = whole.parse::<u64>().ok()?.checked_mul(scale)?;
    whole.checked_add(part / divisor).filter(|_| part.is_multiple_of(divisor))
}

/// The number in a duration such as `6m`, whose author may have meant months.
fn with_bare_m(text: &str) -> Option<u64> {
    text.trim().strip_suffix('m')?.trim_end().parse::<u64>().ok().filter(|number| *number > 0)
}

fn not_months(number: u64) -> String {
    format!(
        "{number}m means minutes, not months; write {number}mo for months of 30 days, or {number}min to avoid this warning"
    )
}

/// A warning if the time of a lock is written like `6m`. No lock is useful for minutes.
pub fn lock_warning(text: &str) -> Option<String> {
    with_bare_m(text).map(not_months)
}

/// A warning if a duration, or an interval of a schedule, is written like `6m` and probably means months. Minutes usually
/// come in multiples of five.
pub fn months_warning(text: &str) -> Option<String> {
    let mut numbers = text.split(',').filter_map(|entry| with_bare_m(entry.split(':').next()?));
    numbers.find(|number| *number <= 36 && !number.is_multiple_of(5)).map(not_months)
}

#[cfg(test)]
mod tests {
    use super::{boolean, days, lock_warning, minutes, months_warning, seconds};

    #[test]
    fn a_duration_may_have_any_unit_that_gives_a_whole_number() {
        assert_eq!(["14", " 14 ", "14D", "14 days", "2 Weeks", "336h"].map(days), [Some(14); 6]);
        assert_eq!(["120", "120m", "120 min", "2H", "7200s"].map(minutes), [Some(120); 5]);
        for bad in ["", "d", "36h", "1m", "-1", "1.5", "1 2d", "18446744073709551615y"] {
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

    #[test]
    fn a_month_has_30_days_and_is_never_guessed() {
        assert_eq!(["6mo", "6 Months", "6MO", "180d"].map(days), [Some(180); 4]);
        assert_eq!(days("1y 6mo"), Some(545));
        assert_eq!(["6M", "1y6m", "1mo6m", "6m2d", "1h30M"].map(seconds), [None; 5]);
    }

    #[test]
    fn the_durations_of_go_are_accepted() {
        assert_eq!(["1h30m", "1h30m0s", "1.5h", "1h 30min", "+90m", "0h90m"].map(minutes), [Some(90); 6]);
        assert_eq!((days("168h0m0s"), seconds("0s")), (Some(7), Some(0)));
        for bad in ["1h30", "1h1h", "30m1h", "0.5s", "1.h", "1.+5h", "1.5.5h", "1h-5m", "h", "1h,"] {
            assert_eq!(seconds(bad), None, "{bad}");
        }
    }

    #[test]
    fn minutes_that_look_like_months_keep_their_meaning_and_get_a_warning() {
        assert_eq!(minutes("6m"), Some(6));
        for (text, advice) in [("6m", "write 6mo"), ("1d:7,1w:4, 1 m:12", "write 1mo")] {
            assert!(months_warning(text).is_some_and(|warning| warning.contains(advice)), "{text}");
        }
        for clear in ["6min", "6mo", "30m", "15m:4,1h:24", "1h6m", "0m", "none", ""] {
            assert_eq!(months_warning(clear), None, "{clear}");
        }
        assert_eq!(["60m", "60min", "14d"].map(|text| lock_warning(text).is_some()), [true, false, false]);
    }
}
