//! Points in time, as file attributes carry them.

use core::fmt;

/// Nanoseconds since the Unix epoch; negative before it. Covers the years 1677 to 2262.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Nanos(pub i64);

impl Nanos {
    /// The nearest point to `secs + nanos` that the type can hold: POSIX lets a filesystem clamp what it cannot store.
    pub fn from_parts(secs: i64, nanos: u32) -> Nanos {
        Nanos(secs.saturating_mul(1_000_000_000).saturating_add(i64::from(nanos)))
    }

    /// Whole seconds, rounded down.
    pub fn secs(self) -> i64 {
        self.0.div_euclid(1_000_000_000)
    }

    /// Whole seconds since 1970, or 0 for an earlier time.
    pub fn unix_secs(self) -> u64 {
        self.secs().max(0).unsigned_abs()
    }

    /// The nanoseconds after [`Nanos::secs`], 0 to 999,999,999.
    pub fn subsec_nanos(self) -> u32 {
        self.0.rem_euclid(1_000_000_000) as u32
    }
}

impl fmt::Debug for Nanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:09}", self.secs(), self.subsec_nanos())
    }
}

/// Seconds since 1970 in UTC: the year, month, day, hour, minute and second.
pub fn calendar(seconds: u64) -> [u64; 6] {
    // Years are counted from March 1, so that the leap day comes last. The calendar repeats every 146,097 days.
    let (days, second) = (seconds / 86_400 + 719_468, seconds % 86_400);
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let from_march = (5 * day_of_year + 2) / 153;
    let (month, day) = ((from_march + 2) % 12 + 1, day_of_year - (153 * from_march + 2) / 5 + 1);
    [
        era * 400 + year_of_era + u64::from(month <= 2),
        month,
        day,
        second / 3_600,
        second / 60 % 60,
        second % 60,
    ]
}

#[cfg(test)]
mod tests {
    use super::Nanos;

    #[test]
    fn parts_before_the_epoch_round_down() {
        let t = Nanos(-1);
        assert_eq!((t.secs(), t.subsec_nanos()), (-1, 999_999_999));
        assert_eq!(Nanos::from_parts(-1, 999_999_999), t);
        assert_eq!(Nanos::from_parts(i64::MAX, 0), Nanos(i64::MAX));
    }
}
