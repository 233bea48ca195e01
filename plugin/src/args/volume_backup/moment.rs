//! A date and a time of day on the command line.

use std::str::FromStr;

/// A point in time, in seconds since 1970. The text must name its zone, because a guess could choose a backup from after a disaster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment(pub u64);

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Moment, &'static str> {
        parse(&text.trim().to_ascii_uppercase()).map(Moment).ok_or(
            "expected a date and a time with its zone, such as 2026-12-24T18:00Z, 2026-12-24T19:00+01:00 or \
             '2026-12-24 18:00:00 UTC'",
        )
    }
}

fn parse(text: &str) -> Option<u64> {
    let (date, time) = text.split_once(['T', ' '])?;
    let time = time.replace(' ', "").replace("UTC", "Z");
    format!("{date}T{time}").parse::<jiff::Timestamp>().ok()?.as_second().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::Moment;

    #[test]
    fn a_moment_has_a_real_date_and_a_zone() {
        for text in [
            "2000-02-29T23:59Z",
            "2000-02-29 23:59:00 UTC",
            "2000-03-01t00:59+01:00",
            "2000-02-29T18:29 -05:30",
            "2000-03-01T01:29:00.123456+0130",
        ] {
            assert_eq!(text.parse(), Ok(Moment(951_868_740)), "{text}");
        }
        assert_eq!("1970-01-01T00:00Z".parse(), Ok(Moment(0)));
        let bad =
            ["2026-12-24", "2026-12-24T18:00", "2026-02-29T18:00Z", "2026-12-24T24:00Z", "26-12-24T18:00Z"];
        for text in bad.into_iter().chain([
            "",
            "2h",
            "2026-12-24T18:00 CET",
            "2026-12-24T18:00+1",
            "2026-12-24T18:00 é",
        ]) {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
