//! Parsers for keywords, booleans and durations. All of them ignore case and surrounding blanks.

use alloc::string::String;
use core::fmt;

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

/// Why a duration is refused, and what to write instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DurationError {
    /// This text is no duration.
    Invalid(String),
    /// This number has no unit.
    NoUnit(u64),
    /// This number has the unit `m`, where people mean months as often as minutes.
    BareM(String),
}

impl fmt::Display for DurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(text) => {
                write!(f, "invalid duration {text:?}; use a value such as 30min, 24h, 7d or 6mo")
            }
            Self::NoUnit(n) => {
                write!(f, "invalid duration \"{n}\"; add a unit, as in {n}s, {n}min, {n}h or {n}d")
            }
            Self::BareM(n) => write!(f, "{n}m is ambiguous; write {n}mo for months, or {n}min for minutes"),
        }
    }
}

impl core::error::Error for DurationError {}

/// Parses a duration in seconds. Only 0 needs no unit.
///
/// # Errors
/// The text is no duration, or lacks its unit.
pub fn lifetime(text: &str) -> Result<u64, DurationError> {
    match seconds(text) {
        None => Err(DurationError::Invalid(text.into())),
        Some(number) if number > 0 && !text.contains(char::is_alphabetic) => {
            Err(DurationError::NoUnit(number))
        }
        Some(seconds) => Ok(seconds),
    }
}

/// Parses the seconds for which something is kept or locked, which may be months.
///
/// # Errors
/// As [`lifetime`], or the only unit is `m`.
pub fn retention(text: &str) -> Result<u64, DurationError> {
    let seconds = lifetime(text)?;
    match text.trim().strip_suffix('m').filter(|number| seconds > 0 && !number.contains(char::is_alphabetic))
    {
        Some(number) => Err(DurationError::BareM(number.trim_end().into())),
        None => Ok(seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::{DurationError, boolean, days, lifetime, minutes, retention, seconds};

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
    fn a_retention_needs_a_unit_other_than_m() {
        for (text, number) in [("1m", "1"), (" 10 m ", "10"), ("1.5m", "1.5")] {
            assert_eq!(retention(text), Err(DurationError::BareM(number.into())));
        }
        assert_eq!(["90min", "1h30m", "90m0s"].map(|text| retention(text).ok()), [Some(5_400); 3]);
        assert_eq!(["0", "0m"].map(|text| retention(text).ok()), [Some(0); 2]);
        assert_eq!((lifetime("3600"), lifetime("30m")), (Err(DurationError::NoUnit(3_600)), Ok(1_800)));
    }
}
