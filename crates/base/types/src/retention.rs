//! The settings for a volume's scheduled snapshots and its stay in the trash, as users write them.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::size::ByteSize;
use crate::spelling::{is_one_of, is_unlimited, minutes};

/// The most snapshots that a schedule keeps, which leaves room for others below the limit of a volume.
const KEPT_MAX: u64 = 1_000;

/// The longest period: ten years.
const MINUTES_MAX: u64 = 10 * 365 * 24 * 60;

/// Why a setting is invalid, and what to write instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RetentionError(String);

impl fmt::Display for RetentionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl core::error::Error for RetentionError {}

/// A whole number of minutes, such as `30m`, `24h`, `7d` or `0`. The field is in seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Period(pub u32);

impl FromStr for Period {
    type Err = RetentionError;

    fn from_str(text: &str) -> Result<Period, RetentionError> {
        // A bare number could mean any unit.
        let is_clear = |minutes: &u64| *minutes == 0 || text.contains(char::is_alphabetic);
        let minutes = minutes(text).filter(is_clear).filter(|minutes| *minutes <= MINUTES_MAX);
        let invalid = || {
            RetentionError(format!(
                "invalid duration {text:?}; use whole minutes up to 10 years, such as 30min, 24h, 7d or 6mo"
            ))
        };
        minutes.map(|minutes| Period(minutes as u32 * 60)).ok_or_else(invalid)
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("w", 7 * 86_400), ("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];
        match units.into_iter().find(|(_, unit)| self.0 > 0 && self.0.is_multiple_of(*unit)) {
            Some((name, unit)) => write!(f, "{}{name}", self.0 / unit),
            None => f.write_str("0"),
        }
    }
}

/// Intervals, each with the number of snapshots to keep, such as `1h:24,1d:7`; or `none`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Schedule(pub Vec<(Period, u32)>);

impl FromStr for Schedule {
    type Err = RetentionError;

    fn from_str(text: &str) -> Result<Schedule, RetentionError> {
        if text.trim().is_empty() || is_one_of(text, &["none"]) {
            return Ok(Schedule::default());
        }
        let invalid = |why: &str| RetentionError(format!("invalid schedule {text:?}; {why}"));
        if text.trim_start().starts_with('@') || text.contains('*') {
            return Err(invalid(
                "a cron line does not say how many to keep, so use INTERVAL:COUNT pairs such as 1d:7; \
                 a backup plan also takes a cron line, in --at, the field at or the parameter backupAt",
            ));
        }
        let entry = |entry: &str| {
            let (interval, count) = entry.split_once(':')?;
            Some((interval.parse::<Period>().ok()?, count.trim().parse::<u32>().ok()?))
                .filter(|(interval, count)| interval.0 > 0 && *count > 0)
        };
        let entries: Option<Vec<_>> = text.split(',').map(entry).collect();
        let mut entries = entries.ok_or_else(|| {
            invalid("use INTERVAL:COUNT pairs in whole minutes, such as 1h:24,1d:7,1mo:12, or none")
        })?;
        entries.sort_unstable();
        if entries.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(invalid("give each interval once"));
        }
        if entries.iter().map(|(_, count)| u64::from(*count)).sum::<u64>() > KEPT_MAX {
            return Err(invalid(&format!("keep at most {KEPT_MAX} in total")));
        }
        Ok(Schedule(entries))
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<String> =
            self.0.iter().map(|(interval, count)| format!("{interval}:{count}")).collect();
        if entries.is_empty() { f.write_str("none") } else { f.write_str(&entries.join(",")) }
    }
}

/// The bytes that a volume's snapshots may hold, such as `100Gi`; or `none`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotLimit(pub Option<u64>);

impl FromStr for SnapshotLimit {
    type Err = RetentionError;

    fn from_str(text: &str) -> Result<SnapshotLimit, RetentionError> {
        if is_unlimited(text) {
            return Ok(SnapshotLimit(None));
        }
        let invalid =
            |_| RetentionError(format!("invalid snapshot limit {text:?}; use a size such as 100Gi, or none"));
        text.parse().map(|ByteSize(bytes)| SnapshotLimit(Some(bytes))).map_err(invalid)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::{Period, Schedule, SnapshotLimit};

    #[test]
    fn a_schedule_is_shown_in_order_and_in_the_largest_units() {
        let shown = |text: &str| text.parse::<Schedule>().map(|schedule| schedule.to_string());
        assert_eq!(shown(" 24h:7, 60 min : 24,14d:1").as_deref(), Ok("1h:24,1d:7,2w:1"));
        assert_eq!(shown("None").as_deref(), Ok("none"));
        for bad in
            ["1h", "1h:0", "0:3", "30s:2", "5:5", "1h:2,60m:3", "1h:600,1d:401", "1h:2,", "11y:1", "1h:-1"]
        {
            assert!(shown(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_zero_needs_no_unit() {
        assert_eq!(
            ["0", "90m", "24"].map(|text| text.parse().ok()),
            [Some(Period(0)), Some(Period(5_400)), None]
        );
        assert_eq!(
            ["none", "1Ki"].map(|text| text.parse().ok()),
            [Some(SnapshotLimit(None)), Some(SnapshotLimit(Some(1024)))]
        );
    }

    #[test]
    fn a_schedule_takes_months_and_says_where_a_cron_line_belongs() {
        let shown = |text: &str| match text.parse::<Schedule>() {
            Ok(schedule) => schedule.to_string(),
            Err(error) => error.to_string(),
        };
        assert_eq!(shown("1mo:12,168h0m0s:4,1h30m:2"), "90m:2,1w:4,30d:12");
        for (text, advice) in [("1M:12", "1mo:12"), ("0 2 * * *", "--at"), ("@daily", "--at")] {
            assert!(shown(text).contains(advice), "{text}");
        }
    }
}
