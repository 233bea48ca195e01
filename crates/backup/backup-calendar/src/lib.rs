//! When the scheduled backups of a plan are due. Times are seconds since 1970.
//!
//! Each interval of a schedule divides time into *slots*, and retention keeps the first backup of a slot. A time of day and a time
//! zone move the beginnings of all slots, and a backup is due whenever one begins. With a cron line, the slots begin at midnight
//! and serve only for retention.

#[cfg(test)]
mod tests;

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use types::Schedule;

const HOUR: i64 = 3_600;

/// A cron line must have an occurrence after this time, in 2027.
const EARLIEST: u64 = 1_800_000_000;

/// Why a time or a zone is invalid, and what to write instead.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CalendarError {
    /// The text is neither a time of day nor a cron line.
    #[error(
        "invalid time {text:?} ({why}); use a time of day such as 02:30, or a cron line such as \"30 2 * * 1-5\""
    )]
    Time {
        /// The text.
        text: String,
        /// What is wrong with it.
        why: String,
    },
    /// The zone is not in the IANA database.
    #[error("unknown time zone {0:?}; use a name such as Europe/Berlin or UTC")]
    Zone(String),
}

/// The time of day or the cron line of a plan, in its time zone.
#[derive(Clone, Debug)]
pub struct Calendar {
    zone: TimeZone,
    /// The seconds after midnight at which a day begins.
    start: i64,
    cron: Option<Cron>,
}

/// The calendar of a plan that names no time and no zone.
pub static MIDNIGHT_UTC: Calendar = Calendar { zone: TimeZone::UTC, start: 0, cron: None };

impl Calendar {
    /// `at` is a time of day or a cron line of five fields.
    pub fn parse(at: Option<&str>, zone: Option<&str>) -> Result<Calendar, CalendarError> {
        let named = |name: &str| {
            let zone = TimeZone::get(name.trim()).ok().filter(|zone| zone.iana_name().is_some());
            zone.ok_or_else(|| CalendarError::Zone(name.to_owned()))
        };
        let mut calendar = Calendar { zone: zone.map_or(Ok(TimeZone::UTC), named)?, start: 0, cron: None };
        let Some(text) = at.map(str::trim) else { return Ok(calendar) };
        let invalid =
            |why: &dyn std::fmt::Display| CalendarError::Time { text: text.to_owned(), why: why.to_string() };
        if text.contains(':') {
            calendar.start = time_of_day(text).ok_or_else(|| invalid(&"it is not from 00:00 to 23:59"))?;
            return Ok(calendar);
        }
        // Kubernetes accepts steps such as 0/15 too.
        let parser =
            CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).sloppy_ranges(true);
        calendar.cron = Some(parser.build().parse(text).map_err(|error| invalid(&error))?);
        calendar.occurrence_after(EARLIEST).ok_or_else(|| invalid(&"it never occurs"))?;
        Ok(calendar)
    }

    /// The same for settings that were checked before. A zone that this release lacks must not stop the backups.
    pub fn of_stored(at: Option<&str>, zone: Option<&str>) -> Calendar {
        let parsed = Calendar::parse(at, zone).or_else(|_| Calendar::parse(at, None));
        parsed.unwrap_or_else(|_| MIDNIGHT_UTC.clone())
    }

    /// Whether a cron line decides when backups are due.
    pub fn has_cron(&self) -> bool {
        self.cron.is_some()
    }

    /// The number of the slot of `interval` seconds that contains a time.
    pub fn slot(&self, time: u64, interval: u32) -> i64 {
        let (time, interval) = (signed(time), i64::from(interval.max(1)));
        (time + self.shift(time, interval)).div_euclid(interval)
    }

    /// When a backup is due, if the last one was taken at `last`. `None` without a schedule.
    pub fn next_after(&self, last: u64, schedule: &Schedule) -> Option<u64> {
        if self.has_cron() && !schedule.0.is_empty() {
            return self.occurrence_after(last);
        }
        schedule.0.iter().map(|(interval, _)| self.next_slot(last, interval.0)).min()
    }

    fn occurrence_after(&self, time: u64) -> Option<u64> {
        let local = timestamp(signed(time)).to_zoned_datetime(self.zone.clone());
        let next = self.cron.as_ref()?.find_next_occurrence(&local, false).ok()?;
        next.timestamp().as_second().try_into().ok()
    }

    /// When the slot after that of `time` begins. The zone's offset may change before then, so both offsets are tried.
    fn next_slot(&self, time: u64, interval: u32) -> u64 {
        let (slot, length) = (self.slot(time, interval), i64::from(interval.max(1)));
        let start_by_offset_at = |at: i64| (slot + 1) * length - self.shift(at, length);
        let first = start_by_offset_at(signed(time));
        let second = start_by_offset_at(first);
        let [early, late] = [first.min(second), first.max(second)].map(|start| start.max(0).unsigned_abs());
        if early > time && self.slot(early, interval) > slot { early } else { late }
    }

    /// What is added to a time so that slots begin at multiples of their length.
    fn shift(&self, time: i64, interval: i64) -> i64 {
        let shift = i64::from(self.zone.to_offset(timestamp(time)).seconds()) - self.start;
        // Short slots ignore whole hours. Otherwise the hour that is repeated in autumn would have no backups.
        if interval <= HOUR { shift.rem_euclid(HOUR) } else { shift }
    }
}

/// The seconds of `HH:MM` after midnight.
fn time_of_day(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':').filter(|(_, minutes)| minutes.len() == 2)?;
    let below = |text: &str, end: u8| text.parse::<u8>().ok().filter(|number| *number < end).map(i64::from);
    Some(below(hours, 24)? * HOUR + below(minutes, 60)? * 60)
}

/// A forged manifest may have any time.
fn signed(time: u64) -> i64 {
    time.min(1 << 48) as i64
}

fn timestamp(time: i64) -> Timestamp {
    Timestamp::from_second(time).unwrap_or(Timestamp::UNIX_EPOCH)
}
