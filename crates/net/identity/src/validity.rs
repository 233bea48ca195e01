//! The validity period of a certificate. webpki checks it, but does not expose it.

use std::time::Duration;

use rustls::pki_types::CertificateDer;

const DAY: u64 = 24 * 60 * 60;

/// The longest notice before a certificate expires, in seconds.
const NOTICE_MAX: u64 = 30 * DAY;

/// 9999-12-31 23:59:59 UTC, the last time that X.509 can express.
const TIME_MAX: u64 = 253_402_300_799;

/// DER tags.
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The first and the last second of validity, in seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Validity {
    pub not_before: u64,
    pub not_after: u64,
}

impl Validity {
    /// Reads it from a certificate (RFC 5280, section 4.1). `None` if the certificate is malformed.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Validity> {
        let mut fields = sequence(&mut sequence(&mut certificate.as_ref())?)?;
        if fields.first() == Some(&VERSION) {
            element(&mut fields)?;
        }
        // The serial number, the signature algorithm and the issuer.
        for _ in 0..3 {
            element(&mut fields)?;
        }
        let mut times = sequence(&mut fields)?;
        Some(Validity { not_before: time(&mut times)?, not_after: time(&mut times)? })
    }

    /// Whether it is time to warn: in the last 30 days, but only in the last quarter of the period. Tools that renew
    /// short-lived certificates usually do so when a third is left.
    pub(crate) fn ends_soon(&self, now: u64) -> bool {
        let notice = (self.not_after.saturating_sub(self.not_before) / 4).min(NOTICE_MAX);
        self.not_after.saturating_sub(now) <= notice
    }
}

/// Formats seconds since 1970 as a date and time in UTC.
pub(crate) fn date(seconds: u64) -> String {
    let at = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.min(TIME_MAX));
    let (hour, minute, second) = at.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", at.date())
}

/// Takes the next DER element from `input`, and returns its tag and content.
fn element<'a>(input: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&[tag, first], rest) = input.split_first_chunk::<2>()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (bytes.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some((tag, content))
}

fn sequence<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    element(input).filter(|(tag, _)| *tag == SEQUENCE).map(|(_, content)| content)
}

/// Takes `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ` from `input`. Times before 1970 become 0.
fn time(input: &mut &[u8]) -> Option<u64> {
    let (tag, text) = element(input)?;
    let digits = text.strip_suffix(b"Z").filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    let (pairs, []) = digits.as_chunks::<2>() else { return None };
    let pairs: Vec<u8> = pairs.iter().map(|[tens, ones]| (tens - b'0') * 10 + (ones - b'0')).collect();
    let (century, rest) = match (tag, &pairs[..]) {
        (UTC_TIME, [year, ..]) => (if *year < 50 { 20 } else { 19 }, &pairs[..]),
        (GENERALIZED_TIME, [century, rest @ ..]) => (*century, rest),
        _ => return None,
    };
    let &[year, month @ 1..=12, day @ 1..=31, hour, minute, second] = rest else { return None };
    // This panics on an invalid date, but the first day of a month is always valid.
    let month = rcgen::date_time_ymd(i32::from(century) * 100 + i32::from(year), month, 1).unix_timestamp();
    let hours = i64::from(day - 1) * 24 + i64::from(hour);
    Some(u64::try_from(month + (hours * 60 + i64::from(minute)) * 60 + i64::from(second)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use uuid::Uuid;

    use super::{DAY, Validity, date};
    use crate::{Authority, Name, Role};

    #[test]
    fn both_time_formats_are_read_and_damage_does_not_panic() {
        let authority = Authority::new(Uuid::new_v4()).unwrap();
        let name = Name { cluster: authority.cluster(), role: Role::Agent, node: "a".into() };
        // The format changes in 2050.
        let (from, valid) = (1_709_210_096, 29 * 365 * DAY);
        let start = SystemTime::UNIX_EPOCH + Duration::from_secs(from);
        let issued = authority.issue_from(&name, start, Duration::from_secs(valid)).unwrap();
        let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        assert_eq!(Validity::of(&der), Some(Validity { not_before: from - 3600, not_after: from + valid }));
        assert_eq!(date(from), "2024-02-29 12:34:56 UTC");
        assert_eq!(date(u64::MAX), "9999-12-31 23:59:59 UTC");
        for at in 0..der.len() {
            assert_eq!(Validity::of(&der[..at].into()), None);
            for byte in [0, b'0', b'9', 0x83, 0xff] {
                let mut damaged = der.to_vec();
                damaged[at] = byte;
                Validity::of(&damaged.into());
            }
        }
    }
}
