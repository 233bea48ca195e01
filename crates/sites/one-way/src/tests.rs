//! Two sites in memory, on the real state machine and the real extent code.

mod cluster;
mod failover;
mod files;
mod format;
mod gaps;
mod histories;
mod malformed;
mod policies;
mod rounds;
mod tree;
mod world;

/// The first `count` seeds, or those of `HOLDFAST_SEEDS=FROM..TO`.
fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let chosen = std::env::var("HOLDFAST_SEEDS").ok().map(|text| {
        let (from, to) = text.split_once("..").expect("HOLDFAST_SEEDS is FROM..TO");
        from.parse().unwrap()..to.parse().unwrap()
    });
    chosen.unwrap_or(0..count).inspect(|seed| println!("HOLDFAST_SEEDS={seed}..{}", seed + 1))
}
