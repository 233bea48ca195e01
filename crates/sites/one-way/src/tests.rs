//! Two sites in memory, on the real state machine and the real extent code.

mod block;
mod failover;
mod format;
mod gaps;
mod histories;
mod malformed;
mod policies;
mod rounds;
mod world;

/// The first `count` seeds, or those of `HOLDFAST_SEEDS=FROM..TO`.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    test_support::settings::seeds(0..count).inspect(|seed| println!("HOLDFAST_SEEDS={seed}..{}", seed + 1))
}
