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

/// How many times more histories than in the gate a test plays.
pub const FACTOR_VARIABLE: &str = "HOLDFAST_HISTORY_FACTOR";

/// The distance between the histories of neighboring values of `--seed`, which is more than any test plays. It is a multiple of
/// 1 to 16, so a test that chooses its variant by a seed's remainder always plays the same variants.
const STRIDE: u64 = 720_720;

/// `FROM..TO`: replaces the seeds of the tests that call [`seeds`].
const SEEDS_VARIABLE: &str = "HOLDFAST_SEEDS";

/// The seed of a test that plays one random history: the value of `--seed`, or 1.
pub fn seed() -> u64 {
    number(SEED_VARIABLE).unwrap_or(1)
}

/// As [`seed`], for a test whose seed in the gate is `gate`.
pub fn vary(gate: u64) -> u64 {
    gate + offset(seed())
}

/// The seeds of a test that plays the histories `gate` in the gate. `--seed` moves the range, the higher tiers lengthen it, and
/// `HOLDFAST_SEEDS` replaces it. Most tests should loop over [`histories`] instead.
pub fn seeds(gate: Range<u64>) -> Range<u64> {
    match std::env::var(SEEDS_VARIABLE) {
        Ok(text) => parse_range(&text)
            .unwrap_or_else(|| panic!("{SEEDS_VARIABLE} must be FROM..TO with FROM < TO, not {text:?}")),
        Err(_) => scaled(gate, seed(), number(FACTOR_VARIABLE).unwrap_or(1)),
    }
}

/// Yields [`seeds`], and then the rest of `gate`. So a test may assert that its histories have reached some states: if that holds
/// in the gate, it holds for any seed. A panic in the loop prints how to replay its history.
pub fn histories(gate: Range<u64>) -> impl Iterator<Item = u64> {
    let mut playing = Playing(None);
    union(seeds(gate.clone()), gate).inspect(move |seed| playing.begin(*seed))
}

/// The number of cases for a test that generates its own input. The default is that of proptest.
pub fn cases() -> u64 {
    number(CASES_VARIABLE).unwrap_or(256)
}

/// Chooses a count: `full` in the full and long tiers, and `gate` everywhere else.
pub fn by_tier<T>(gate: T, full: T) -> T {
    if std::env::var_os(FULL_VARIABLE).is_some() { full } else { gate }
}

/// The history that a test is playing.
struct Playing(Option<u64>);

impl Playing {
    fn begin(&mut self, seed: u64) {
        self.0 = Some(seed);
    }
}

impl Drop for Playing {
    fn drop(&mut self) {
        if let Some(seed) = self.0.filter(|_| std::thread::panicking()) {
            println!("history {seed} failed; {SEEDS_VARIABLE}={seed}..{} replays it", seed + 1);
        }
    }
}

/// Zero for seed 1. It is below 2^52, so that tests can derive further seeds without overflow.
fn offset(seed: u64) -> u64 {
    seed.wrapping_sub(1) % (1 << 32) * STRIDE
}

fn scaled(gate: Range<u64>, seed: u64, factor: u64) -> Range<u64> {
    assert!(factor > 0, "{FACTOR_VARIABLE} must not be 0");
    let start = gate.start + offset(seed);
    start..start + (gate.end - gate.start) * factor
}

fn union(first: Range<u64>, second: Range<u64>) -> impl Iterator<Item = u64> {
    first.clone().chain(second.filter(move |seed| !first.contains(seed)))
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
    use super::{parse_range, scaled, union};

    #[test]
    fn seed_1_keeps_the_histories_of_the_gate_and_no_two_seeds_share_any() {
        assert_eq!([1, 10].map(|factor| scaled(5..7, 1, factor)), [5..7, 5..25]);
        let ranges = [1, 2, 3, u64::MAX, 0].map(|seed| scaled(0..5_000, seed, 100));
        assert!(ranges.is_sorted_by(|one, next| one.end <= next.start && next.end < 1 << 52), "{ranges:?}");
    }

    #[test]
    fn the_histories_of_the_gate_are_played_last_and_once() {
        assert_eq!(Vec::from_iter(union(7..9, 0..2)), [7, 8, 0, 1]);
        assert_eq!(Vec::from_iter(union(1..3, 0..2)), [1, 2, 0]);
    }

    #[test]
    fn a_range_has_two_ends_and_is_not_empty() {
        assert_eq!(parse_range("3..10"), Some(3..10));
        for text in ["", "3", "3..", "..3", "3..=4", "3..3", "4..3"] {
            assert_eq!(parse_range(text), None, "{text}");
        }
    }
}
