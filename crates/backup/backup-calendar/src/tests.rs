use jiff::Timestamp;

use super::{Calendar, MIDNIGHT_UTC};

fn seconds(text: &str) -> u64 {
    format!("2027-{text}:00Z").parse::<Timestamp>().expect("a time").as_second().unsigned_abs()
}

/// Checks the times of the backups that follow the first of `times`, which are in UTC.
#[track_caller]
fn check(at: &str, zone: &str, schedule: &str, times: &[&str]) {
    let (calendar, schedule) = (Calendar::parse(Some(at), Some(zone)).unwrap(), schedule.parse().unwrap());
    for pair in times.windows(2) {
        for delay in [0, 7] {
            assert_eq!(
                calendar.next_after(seconds(pair[0]) + delay, &schedule),
                Some(seconds(pair[1])),
                "{pair:?}"
            );
        }
    }
}

#[test]
fn without_settings_slots_begin_at_the_multiples_of_their_length() {
    let schedule = "7min:1,1w:1".parse().unwrap();
    assert_eq!(MIDNIGHT_UTC.next_after(1_000_000, &schedule), Some(1_000_020));
    assert_eq!([604_799, 604_800].map(|time| MIDNIGHT_UTC.slot(time, 604_800)), [0, 1]);
    assert_eq!(MIDNIGHT_UTC.next_after(0, &"none".parse().unwrap()), None);
}

#[test]
fn a_time_of_day_follows_its_zone_and_no_day_is_skipped_or_repeated() {
    // The clocks change on 28 March and 31 October, at 01:00 UTC.
    check(
        "02:30",
        "Europe/Berlin",
        "1d:14,1w:8",
        &["03-26T12:00", "03-27T01:30", "03-28T01:30", "03-29T00:30"],
    );
    check("2:30", "europe/berlin", "1d:14", &["10-30T00:30", "10-31T00:30", "11-01T01:30"]);
    check("04:00", "Europe/Berlin", "1d:14", &["03-27T03:00", "03-28T02:00", "03-29T02:00"]);
    check("04:00", "Europe/Berlin", "1d:14", &["10-30T02:00", "10-31T03:00", "11-01T03:00"]);
    check("00:15", "Europe/Berlin", "1h:24", &["10-30T23:15", "10-31T00:15", "10-31T01:15", "10-31T02:15"]);
    check("23:00", "Asia/Kolkata", "6h:4", &["05-01T17:30", "05-01T23:30", "05-02T05:30"]);
}

#[test]
fn each_daily_backup_of_a_year_has_a_slot_of_its_own() {
    for (at, zone) in
        [("02:30", "Europe/Berlin"), ("00:00", "America/Santiago"), ("0 0 * * *", "Australia/Lord_Howe")]
    {
        let (calendar, schedule) = (Calendar::parse(Some(at), Some(zone)).unwrap(), "1d:1".parse().unwrap());
        let mut time = calendar.next_after(seconds("01-01T00:00"), &schedule).unwrap();
        for _ in 0..365 {
            let next = calendar.next_after(time, &schedule).unwrap();
            assert_eq!(calendar.slot(next, 86_400), calendar.slot(time, 86_400) + 1, "{zone} {time}");
            time = next;
        }
    }
}

#[test]
fn a_cron_line_alone_decides_when_backups_are_due() {
    // 1 January is a Friday.
    check("0 22 * * mon-fri", "America/New_York", "1h:5", &["01-01T12:00", "01-02T03:00", "01-05T03:00"]);
    check("0/20 * * * *", "UTC", "1d:5", &["01-01T12:00", "01-01T12:20", "01-01T12:40"]);
    check("@monthly", "UTC", "1d:5", &["01-01T12:00", "02-01T00:00"]);
}

#[test]
fn what_could_mean_something_else_is_refused() {
    for at in [
        "",
        "2",
        "2:3",
        "24:00",
        "02:60",
        "2:30pm",
        "02:30:00",
        "0 0 2 * * *",
        "0 2 30 2 *",
        "@reboot",
        "61 * * * *",
    ] {
        assert!(Calendar::parse(Some(at), None).is_err(), "{at}");
    }
    for zone in ["", "Berlin", "CEST", "+02:00", "Etc/Unknown"] {
        assert!(Calendar::parse(None, Some(zone)).is_err(), "{zone}");
    }
}
