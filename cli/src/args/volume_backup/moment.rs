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
    let (date, rest) = text.split_once(['T', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-', ' '])?);
    let [year @ 1970..=9999, month @ 1..=12, day @ 1..=31] = numbers(date, '-')?[..] else { return None };
    let (clock, fraction) =
        clock.split_once('.').filter(|_| clock.matches(':').count() == 2).unwrap_or((clock, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (hour, minute, second) = match numbers(clock, ':')?[..] {
        [hour, minute] => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    // Years begin in March, so that a leap day is the last of its year.
    let (years, months) = (year - u64::from(month <= 2), (month + 9) % 12);
    let days = 365 * years + years / 4 - years / 100 + years / 400 + (153 * months + 2) / 5 + day - 719_469;
    let local = days * 86_400 + hour * 3_600 + minute * 60 + second;
    if types::calendar(local) != [year, month, day, hour, minute, second] {
        return None;
    }
    match zone.trim_start() {
        "Z" | "UTC" => Some(local),
        zone => {
            let seconds = match numbers(zone.get(1..)?, ':')?[..] {
                [hours @ 0..=14, minutes @ 0..=59] => hours * 3_600 + minutes * 60,
                [both @ 0..=1400] if zone.len() == 5 && both % 100 < 60 => {
                    both / 100 * 3_600 + both % 100 * 60
                }
                _ => return None,
            };
            match zone.get(..1)? {
                "+" => local.checked_sub(seconds),
                "-" => Some(local + seconds),
                _ => None,
            }
        }
    }
}

fn numbers(text: &str, separator: char) -> Option<Vec<u64>> {
    let is_number = |part: &str| part.len() <= 4 && part.bytes().all(|byte| byte.is_ascii_digit());
    text.split(separator).map(|part| part.parse().ok().filter(|_| is_number(part))).collect()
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
