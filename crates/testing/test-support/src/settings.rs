//! The seeds and counts of this run, which `cargo xtask` or the developer sets in the environment.
//!
//! A value that cannot be parsed fails the test.

use std::ops::Range;

/// The value of `--seed`. Proptest reads it too.
pub const SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";

/// The number of cases of a property test. Proptest reads it too.
pub const CASES_VARIABLE: &str = "PROPTEST_CASES";

/// Set in the full and long tiers.
pub const FULL_VARIABLE: &str = "HOLDFAST_FULL_COUNTS";

/// `FROM..TO`: replaces the seeds of the tests that call [`seeds`].
const SEEDS_VARIABLE: &str = "HOLDFAST_SEEDS";

/// The seed of a test that plays one random history: the value of `--seed`, or 1.
pub fn seed() -> u64 {
    number(SEED_VARIABLE).unwrap_or(1)
}

/// The seeds of a test that plays many histories: those in `HOLDFAST_SEEDS`, or else `default`.
pub fn seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var(SEEDS_VARIABLE) else { return default };
    parse_range(&text)
        .unwrap_or_else(|| panic!("{SEEDS_VARIABLE} must be FROM..TO with FROM < TO, not {text:?}"))
}

/// The number of cases for a test that generates its own input. The default is that of proptest.
pub fn cases() -> u64 {
    number(CASES_VARIABLE).unwrap_or(256)
}

/// Chooses a count: `full` in the full and long tiers, and `gate` everywhere else.
pub fn by_tier<T>(gate: T, full: T) -> T {
    if std::env::var_os(FULL_VARIABLE).is_some() { full } else { gate }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

/// Refuses an empty range, with which a test would pass without running.
fn parse_range(text: &str) -> Option<Range<u64>> {
    let (from, to) = text.split_once("..")?;
    Some(from.parse().ok()?..to.parse().ok()?).filter(|range| !range.is_empty())
}

#[cfg(test)]
mod tests {
    use super::parse_range;

    #[test]
    fn a_range_has_two_ends_and_is_not_empty() {
        assert_eq!(parse_range("3..10"), Some(3..10));
        for text in ["", "3", "3..", "..3", "3..=4", "3..3", "4..3"] {
            assert_eq!(parse_range(text), None, "{text}");
        }
    }
}
