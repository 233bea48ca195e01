//! Two sites in memory, on the real state machine and the real extent code.

mod block;
mod failover;
mod format;
mod gaps;
mod histories;
mod malformed;
mod policies;
mod rounds;
mod unsettled;
mod world;

use std::ops::Range;

/// This run's seeds, which are `count` in the gate.
fn seeds(count: u64) -> Seeds {
    let Range { start, end } = test_support::settings::seeds(0..count);
    Seeds { next: start, end }
}

struct Seeds {
    next: u64,
    end: u64,
}

impl Seeds {
    const SPARES: u64 = 100;

    /// The next seed. A test that has missed some state by chance gets spare ones, until it `has_seen_all`.
    fn next_until(&mut self, has_seen_all: bool) -> Option<u64> {
        let end = if has_seen_all { self.end } else { self.end + Seeds::SPARES };
        let seed = Some(self.next).filter(|seed| *seed < end)?;
        self.next += 1;
        println!("HOLDFAST_SEEDS={seed}..{}", self.next);
        Some(seed)
    }
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.next_until(true)
    }
}
