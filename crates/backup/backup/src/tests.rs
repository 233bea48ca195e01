//! Backups of a cluster in memory, on the real state machine and the real extent code, to a bucket in memory.

mod cost;
mod damage;
mod histories;
mod manifests;
mod restores;
pub(crate) mod world;
mod writer;
mod writers;

/// The first `count` seeds, or those of `HOLDFAST_SEEDS=FROM..TO`.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    test_support::settings::seeds(0..count).inspect(|seed| println!("HOLDFAST_SEEDS={seed}..{}", seed + 1))
}
