//! Which scheduled backups expire. They are kept by count, so a stopped plan or a wrong clock deletes nothing by itself.
//!
//! For each `INTERVAL:COUNT`, time is divided into slots of that length. The first backup of a slot represents it, and the last COUNT
//! representatives stay. Whole backups are also counted among themselves, so that partial and damaged ones push none of them out.

use std::collections::BTreeSet;

use backup_calendar::Calendar;
use types::Schedule;

/// A backup that a schedule has taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scheduled {
    /// Seconds since 1970.
    pub(super) time: u64,
    /// Whether it is neither partial nor damaged.
    pub(super) is_whole: bool,
}

/// The positions of the backups that expire. `backups` are in the order in which they were taken, whatever their times are.
pub(super) fn expired(schedule: &Schedule, calendar: &Calendar, backups: &[Scheduled]) -> BTreeSet<usize> {
    if schedule.0.is_empty() {
        return BTreeSet::new();
    }
    let mut expired: BTreeSet<usize> = (0..backups.len()).collect();
    for &(interval, count) in &schedule.0 {
        for only_whole in [false, true] {
            let mut slots = BTreeSet::new();
            let representatives: Vec<usize> = (0..backups.len())
                .filter(|&at| backups[at].is_whole || !only_whole)
                .filter(|&at| slots.insert(calendar.slot(backups[at].time, interval.0)))
                .collect();
            for at in representatives.iter().rev().take(count as usize) {
                expired.remove(at);
            }
        }
    }
    expired
}

#[cfg(test)]
mod tests {
    use backup_calendar::{Calendar, MIDNIGHT_UTC};

    use super::{Scheduled, expired};

    /// The hours of the backups that remain if expiry runs after each. A negative hour stands for a partial backup.
    fn remaining(schedule: &str, hours: impl IntoIterator<Item = i64>) -> Vec<i64> {
        remaining_by(&MIDNIGHT_UTC, schedule, hours)
    }

    fn remaining_by(calendar: &Calendar, schedule: &str, hours: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let (schedule, mut kept) = (schedule.parse().expect("a schedule"), Vec::new());
        for hour in hours {
            kept.push(hour);
            let backup = |hour: &i64| Scheduled { time: hour.unsigned_abs() * 3600, is_whole: *hour >= 0 };
            for at in
                expired(&schedule, calendar, &kept.iter().map(backup).collect::<Vec<_>>()).into_iter().rev()
            {
                kept.remove(at);
            }
        }
        kept
    }

    #[test]
    fn each_interval_keeps_the_first_backups_of_its_last_slots() {
        assert_eq!(remaining("1h:3,1d:3", 0..100), [48, 72, 96, 97, 98, 99]);
        let night = Calendar::parse(Some("02:00"), Some("Asia/Tokyo")).expect("a calendar");
        assert_eq!(remaining_by(&night, "1h:1,1d:3", 0..100), [41, 65, 89, 99]);
        assert_eq!(remaining("none", 0..3), [0, 1, 2]);
    }

    #[test]
    fn a_pause_or_a_wrong_clock_expires_no_more_than_one_backup() {
        assert_eq!(remaining("1h:3", [1, 2, 3, 9_000]), [2, 3, 9_000]);
        assert_eq!(remaining("1h:3", [10, 9_000, 12, 13, 14]), [12, 13, 14]);
    }

    #[test]
    fn partial_backups_push_out_only_each_other() {
        assert_eq!(remaining("1h:2", [1, 2, -3, -4, -5]), [1, 2, -4, -5]);
        assert_eq!(remaining("1h:2", [1, 2, -3, -4, 5, 6]), [5, 6]);
        assert_eq!(remaining("1d:2", [1, -24, 25, 26]), [1, -24, 25]);
    }
}
