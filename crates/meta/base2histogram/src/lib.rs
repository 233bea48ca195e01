//! Histograms for openraft's batch statistics.
//!
//! This crate replaces the parts of the published `base2histogram` that openraft uses. The published crate fills 26 MiB of
//! tables at startup, which takes 48 ms and delays applications during an engine failover. Remove this crate when openraft
//! no longer needs it.

use std::fmt;
use std::marker::PhantomData;

/// A class for each number of binary digits that a value can have.
const CLASSES: usize = u64::BITS as usize + 1;

/// Values, counted by how many binary digits they have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Histogram<T = ()> {
    counts: [u64; CLASSES],
    of: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Histogram<T> {
        Histogram { counts: [0; CLASSES], of: PhantomData }
    }
}

impl<T> Histogram<T> {
    /// An empty one.
    pub fn new() -> Histogram<T> {
        Histogram::default()
    }

    /// Counts a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts a value so many times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        self.counts[(u64::BITS - value.leading_zeros()) as usize] += times;
    }

    /// How many values were counted.
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// What the values are like.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.reached_by(1),
            p1: self.reached_by(10),
            p5: self.reached_by(50),
            p10: self.reached_by(100),
            p50: self.reached_by(500),
            p90: self.reached_by(900),
            p99: self.reached_by(990),
            p99_9: self.reached_by(999),
        }
    }

    /// The least value with as many digits as the one at this rank, in thousandths of all; 0 if there is none.
    fn reached_by(&self, per_mille: u64) -> u64 {
        let rank = (u128::from(self.total()) * u128::from(per_mille)).div_ceil(1000).max(1);
        let mut passed = 0;
        let reached = self.counts.iter().position(|count| {
            passed += u128::from(*count);
            passed >= rank
        });
        reached.and_then(|digits| digits.checked_sub(1)).map_or(0, |zeros| 1 << zeros)
    }
}

/// Values that so many percent of all do not exceed, each rounded down to a power of two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PercentileStats {
    /// How many values there are.
    pub samples: u64,
    /// 0.1 %.
    pub p0_1: u64,
    /// 1 %.
    pub p1: u64,
    /// 5 %.
    pub p5: u64,
    /// 10 %.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// 90 %.
    pub p90: u64,
    /// 99 %.
    pub p99: u64,
    /// 99.9 %.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PercentileStats { samples, p50, p99, .. } = self;
        write!(f, "{samples} samples, median {p50}, p99 {p99}")
    }
}

/// Several distributions below each other.
#[derive(Clone, Debug)]
pub struct AsciiChart<T = ()> {
    lines: Vec<(String, Histogram<T>)>,
}

impl<T> Default for AsciiChart<T> {
    fn default() -> AsciiChart<T> {
        AsciiChart { lines: Vec::new() }
    }
}

impl<T> AsciiChart<T> {
    /// An empty one.
    pub fn new() -> AsciiChart<T> {
        AsciiChart::default()
    }

    /// With one more line.
    #[must_use]
    pub fn add(mut self, name: &str, values: Histogram<T>) -> AsciiChart<T> {
        self.lines.push((name.to_string(), values));
        self
    }
}

impl<T> fmt::Display for AsciiChart<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|(name, values)| writeln!(f, "{name}: {}", values.percentile_stats()))
    }
}

#[cfg(test)]
mod tests {
    use super::{AsciiChart, Histogram};

    #[test]
    fn values_are_found_again_by_their_rank() {
        let mut values = Histogram::<()>::new();
        assert_eq!(values.percentile_stats().p50, 0);
        values.record_n(0, 40);
        values.record_n(5, 59);
        values.record(u64::MAX);
        let stats = values.percentile_stats();
        assert_eq!((stats.samples, stats.p10, stats.p50, stats.p99, stats.p99_9), (100, 0, 4, 4, 1 << 63));
        let chart = AsciiChart::new().add("sizes", values).to_string();
        assert_eq!(chart, "sizes: 100 samples, median 4, p99 4\n");
    }
}
