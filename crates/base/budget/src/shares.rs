//! Divides one limit of a volume among its mounts, by max-min fairness.
//!
//! Each mount reports its demand at least once a second, and gets its share in reply. Both are fractions of the limit, so a new
//! limit needs no new division. If the demands fit, every mount gets its own and an equal part of the rest. Otherwise they are cut
//! off at the level at which they fill the limit.
//!
//! A mount learns of a smaller share only at its next report. Until then that part is given to nobody else, so the sum stays within
//! the limit. The exception is a small minimum, with which a new mount can begin.
//!
//! The table is not stored. A new one does not know all mounts yet, so at first it lets none grow beyond the share that it has.

use core::time::Duration;
use std::collections::BTreeMap;

/// The share that stands for the whole limit.
pub const WHOLE_SHARE: u32 = 1_000_000;

/// The minimums of all mounts add up to the limit divided by this.
const MINIMUM_DIVISOR: u64 = 32;

/// A mount that has not reported for this long loses its share.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// All mounts have reported to a table of this age.
const LEARNING: Duration = Duration::from_secs(2);

/// The level is computed again when one in so many mounts has reported, so that a report takes about constant time.
const RECOMPUTE_DIVISOR: usize = 16;

const WHOLE: u64 = WHOLE_SHARE as u64;

/// The shares of one limit.
#[derive(Debug, Default)]
pub struct Shares {
    mounts: BTreeMap<u64, Mount>,
    /// The sum of their shares.
    granted: u64,
    began: Duration,
    last_report: Duration,
    /// The number of reports since `division` was computed.
    reports: usize,
    division: Division,
}

#[derive(Debug, Default)]
struct Mount {
    demand: u64,
    share: u64,
    reported: Duration,
}

/// A mount is due its demand, kept between `minimum` and `level`, plus `extra`.
#[derive(Debug, Default)]
struct Division {
    minimum: u64,
    level: u64,
    extra: u64,
}

impl Division {
    fn of(mut demands: Vec<u64>) -> Division {
        let count = demands.len() as u64;
        let minimum = (WHOLE / MINIMUM_DIVISOR / count).max(1);
        demands.sort_unstable();
        let mut left = WHOLE;
        for (demand, sharers) in demands.into_iter().zip((1..=count).rev()) {
            if demand.max(minimum) > left / sharers {
                return Division { minimum, level: left / sharers, extra: 0 };
            }
            left -= demand.max(minimum);
        }
        Division { minimum, level: WHOLE, extra: left / count }
    }
}

impl Shares {
    /// Notes the demand of a mount that has the share `held`, and returns its new share, which is never 0.
    pub fn report(&mut self, now: Duration, mount: u64, demand: u32, held: u32) -> u32 {
        // If all mounts were silent, the service was probably unreachable, and they still use their shares.
        if self.mounts.is_empty() || now > self.last_report + SILENCE_MAX {
            *self = Shares { began: now, ..Shares::default() };
        }
        let demand = u64::from(demand).min(WHOLE);
        let before = self.mounts.insert(mount, Mount { demand, share: 0, reported: now });
        self.granted -= before.map_or(0, |before| before.share);
        (self.last_report, self.reports) = (now, self.reports + 1);
        if self.reports > self.mounts.len() / RECOMPUTE_DIVISOR {
            self.recompute(now);
        }
        let Division { minimum, level, extra } = self.division;
        let due = demand.max(minimum).min(level) + extra;
        let mut share = due.min(WHOLE.saturating_sub(self.granted)).max(minimum);
        if now < self.began + LEARNING {
            share = share.min(held.max(1).into());
        }
        self.mounts.insert(mount, Mount { demand, share, reported: now });
        self.granted += share;
        share as u32
    }

    fn recompute(&mut self, now: Duration) {
        self.mounts.retain(|_, mount| now <= mount.reported + SILENCE_MAX);
        self.granted = self.mounts.values().map(|mount| mount.share).sum();
        self.division = Division::of(self.mounts.values().map(|mount| mount.demand).collect());
        self.reports = 0;
    }
}

#[cfg(test)]
mod tests;
