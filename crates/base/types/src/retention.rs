//! The settings for a volume's scheduled snapshots and its stay in the trash, as users write them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::size::ByteSize;
use crate::spelling::{DurationError, is_one_of, lifetime, retention};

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

/// A whole number of minutes, such as `30min`, `24h`, `7d` or `0`. The field is in seconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Period(pub u32);

/// A parser of durations in seconds.
type Seconds = fn(&str) -> Result<u64, DurationError>;

impl Period {
    fn parse(text: &str, seconds: Seconds) -> Result<Period, RetentionError> {
        let seconds = seconds(text).map_err(|error| RetentionError(error.to_string()))?;
        if !seconds.is_multiple_of(60) || seconds / 60 > MINUTES_MAX {
            return Err(RetentionError(format!(
                "invalid duration {text:?}; use whole minutes up to 10 years, such as 30min, 24h, 7d or 6mo"
            )));
        }
        Ok(Period(seconds as u32))
    }
}

impl FromStr for Period {
    type Err = RetentionError;

    fn from_str(text: &str) -> Result<Period, RetentionError> {
        Period::parse(text, retention)
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("w", 7 * 86_400), ("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1)];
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
        Schedule::parse(text, retention)
    }
}

impl Schedule {
    /// Reads a schedule that was accepted earlier. Up to release 0.4, minutes were stored as `m`.
    pub fn stored(text: &str) -> Option<Schedule> {
        Schedule::parse(text, lifetime).ok()
    }

    /// The text of a stored schedule, in a spelling that is accepted as input.
    pub fn respelled(text: &str) -> String {
        let outdated = Schedule::stored(text).filter(|_| text.parse::<Schedule>().is_err());
        outdated.map_or_else(|| text.into(), |schedule| schedule.to_string())
    }

    fn parse(text: &str, seconds: Seconds) -> Result<Schedule, RetentionError> {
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
        let malformed =
            || invalid("use INTERVAL:COUNT pairs in whole minutes, such as 1h:24,1d:7,1mo:12, or none");
        let mut entries = Vec::new();
        for entry in text.split(',') {
            let (interval, count) = entry.split_once(':').ok_or_else(malformed)?;
            let interval = Period::parse(interval, seconds).map_err(|error| invalid(&error.0))?;
            let count = count.trim().parse::<u32>().ok().filter(|count| interval.0 > 0 && *count > 0);
            entries.push((interval, count.ok_or_else(malformed)?));
        }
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
        ByteSize::parse_limit(text)
            .map(SnapshotLimit)
            .map_err(|error| RetentionError(format!("invalid snapshot limit: {error}")))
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
            ["1h", "1h:0", "0:3", "30s:2", "5:5", "1h:2,60min:3", "1h:600,1d:401", "1h:2,", "11y:1", "1h:-1"]
        {
            assert!(shown(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_zero_needs_no_unit() {
        assert_eq!(
            ["0", "90min", "24"].map(|text| text.parse().ok()),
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
        assert_eq!(shown("1mo:12,168h0m0s:4,1h30m:2"), "90min:2,1w:4,30d:12");
        for (text, advice) in
            [("1M:12", "6mo"), ("1d:7,1m:12", "write 1mo"), ("0 2 * * *", "--at"), ("@daily", "--at")]
        {
            assert!(shown(text).contains(advice), "{text}");
        }
    }

    #[test]
    fn a_stored_m_stays_minutes_and_is_shown_so_that_it_parses() {
        assert!("30m".parse::<Period>().is_err());
        assert_eq!(Period(1_800).to_string().parse(), Ok(Period(1_800)));
        assert_eq!(Schedule::stored("30m:4"), "30min:4".parse().ok());
        assert_eq!(
            ["30m:4,1d:7", "24h:7", "often"].map(Schedule::respelled),
            ["30min:4,1d:7", "24h:7", "often"]
        );
    }
}
