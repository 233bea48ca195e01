//! Measures what an operation costs, and compares the counts of two sizes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::STAGE;
use crate::system::Tally;

/// Reads a counter that only grows.
pub type Counter<'a> = &'a dyn Fn() -> anyhow::Result<u64>;

/// How often a measurement is tried. Background work that happens once must not count as an operation's cost.
const ATTEMPTS: u64 = 3;

/// A counter is quiet if it grows little in this time.
const QUIET: Duration = Duration::from_secs(2);

/// A counter that is not quiet after this long is measured anyway.
const QUIET_WITHIN: Duration = Duration::from_secs(90);

/// The cost of one operation on one cluster.
pub struct Count {
    what: String,
    value: anyhow::Result<u64>,
    /// Values up to this are noise, and may more than double.
    floor: u64,
    /// No size may cost more.
    goal: Option<u64>,
}

impl Count {
    pub fn new(what: impl Into<String>, value: anyhow::Result<u64>, floor: u64) -> Count {
        Count { what: what.into(), value, floor, goal: None }
    }

    pub fn at_most(self, goal: u64) -> Count {
        Count { goal: Some(goal), ..self }
    }
}

/// The counts of a small cluster, and of one with ten times the data.
pub struct Comparison {
    name: &'static str,
    sizes: [u64; 2],
    counts: [anyhow::Result<Vec<Count>>; 2],
}

impl Comparison {
    /// Measures a tenth of `large` and all of it, at the same time.
    pub fn of(
        name: &'static str,
        large: u64,
        measure: impl Fn(u64) -> anyhow::Result<Vec<Count>> + Sync,
    ) -> Comparison {
        let sizes = [large / 10, large];
        let counts = std::thread::scope(|scope| {
            let measure = &measure;
            let threads = sizes.map(|size| scope.spawn(move || measure(size)));
            threads.map(|thread| thread.join().expect("a measurement has panicked"))
        });
        Comparison { name, sizes, counts }
    }

    /// Gives all counts a goal, or fails them if it is unknown.
    pub fn at_most(mut self, goal: anyhow::Result<u64>) -> Comparison {
        match goal {
            Ok(goal) => self.counts.iter_mut().flatten().flatten().for_each(|count| count.goal = Some(goal)),
            Err(error) => self.counts[0] = Err(error),
        }
        self
    }

    /// Prints each count, and records it as a test.
    pub fn judge(self, tally: &mut Tally) {
        match self.counts {
            [Ok(small), Ok(large)] => {
                for (small, large) in small.into_iter().zip(large) {
                    tally.test(STAGE, &large.what.clone(), || compare(self.sizes, small, large));
                }
            }
            [Err(error), _] | [_, Err(error)] => _ = tally.prerequisite(STAGE, self.name, || Err(error)),
        }
    }
}

fn compare([few, many]: [u64; 2], small: Count, large: Count) -> anyhow::Result<()> {
    let Count { what, value, floor, goal } = large;
    let small = small.value.with_context(|| format!("at size {few}"))?;
    let large = value.with_context(|| format!("at size {many}"))?;
    let figures = format!("{small} at size {few}, {large} at size {many}");
    println!("{STAGE}: {what}: {figures}");
    if let Some(goal) = goal {
        ensure!(small.max(large) <= goal, "{figures}; the goal is at most {goal}");
    }
    ensure!(large <= (2 * small).max(floor), "{figures}; it has more than doubled, and exceeds {floor}");
    Ok(())
}

/// How much a counter grows during an operation. The operation runs even if the counter is missing.
pub fn cost(counter: Counter<'_>, operation: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<u64> {
    let before = counter();
    operation()?;
    counter()?.checked_sub(before?).context("the counter has fallen")
}

/// The least of several measurements. They end with the first that is at most `floor`.
pub fn least(floor: u64, mut measure: impl FnMut() -> anyhow::Result<u64>) -> anyhow::Result<u64> {
    let mut least = u64::MAX;
    for _ in 0..ATTEMPTS {
        least = least.min(measure()?);
        if least <= floor {
            break;
        }
    }
    Ok(least)
}

/// Waits until a counter grows by at most `noise` in [`QUIET`], so that earlier work does not count towards the next.
///
/// If the counter is missing or stays busy, the measurement that follows reports that.
pub fn wait_until_quiet(counter: Counter<'_>, noise: u64) {
    let began = Instant::now();
    let growth = || {
        let before = counter()?;
        sleep(QUIET);
        anyhow::Ok(counter()?.saturating_sub(before))
    };
    while growth().is_ok_and(|growth| growth > noise) && began.elapsed() < QUIET_WITHIN {}
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::{Comparison, Count};
    use crate::system::Tally;

    #[test]
    fn every_count_that_doubles_misses_its_goal_or_is_missing_fails() {
        let mut tally = Tally::default();
        let comparison = Comparison::of("counts", 100, |size| {
            Ok(vec![
                Count::new("grows", Ok(size), 99),
                Count::new("is noise", Ok(size), 100),
                Count::new("is missing", Err(anyhow!("no such metric")), 100),
                Count::new("doubles", Ok(80 + size), 0),
                Count::new("misses its goal", Ok(7), 100).at_most(6),
            ])
        });
        comparison.judge(&mut tally);
        assert_eq!(Vec::from_iter(&tally.names), ["doubles", "is-noise"]);
        assert_eq!(tally.failed(), 3);
    }
}
