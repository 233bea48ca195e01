//! The simulation suites.

use anyhow::{Context, ensure};
use tooling::shell;
use tooling::suite::{Suite, Tier};
use tooling::tally::Tally;

use super::{Run, Selected};
use crate::sim;

const CRASHES: &str = "sim::crashes";
const REPLICAS: &str = "sim::replicas";
const MOVES: &str = "sim::moves";
const PLACEMENT: &str = "sim::placement";
const LEASES: &str = "sim::leases";
const LARGE_CLUSTER: &str = "sim::placement-scale";
const NARROW_VOLUMES: &str = "sim::placement-narrow";
const BUGS: &str = "sim-bugs::quick";
const PLACEMENT_BUGS: &str = "sim-bugs::placement";

/// The clusters of the full tier take longer than a shard, so each of these suites simulates a part.
const CLUSTERS: [&str; 10] = [
    PLACEMENT,
    "sim::placement-2",
    "sim::placement-3",
    "sim::placement-4",
    "sim::placement-5",
    "sim::placement-6",
    "sim::placement-7",
    "sim::placement-8",
    "sim::placement-9",
    "sim::placement-10",
];

/// The suites.
pub fn suites() -> impl Iterator<Item = Suite> {
    let gate = [BUGS, CRASHES, REPLICAS, MOVES, LEASES, PLACEMENT].map(|name| Suite::new(name, Tier::Gate));
    let full = CLUSTERS.into_iter().skip(1).chain([LARGE_CLUSTER, NARROW_VOLUMES, PLACEMENT_BUGS]);
    gate.into_iter().chain(full.map(|name| Suite::new(name, Tier::Full)))
}

/// Runs one of the [`suites`].
pub fn run(run: &Run<'_>, one: &Selected<'_>, tally: &mut Tally, output: &mut String) -> anyhow::Result<()> {
    ensure!(one.tests.is_empty(), "this suite runs only as a whole; `cargo xtask sim` has finer controls");
    let seed = run.args.seed;
    let by_tier = |gate: u64, full, long| match run.args.tier() {
        Tier::Gate | Tier::Smoke => gate,
        Tier::Full => full,
        Tier::Long => long,
    };
    // The search ends at the first violation. With seed 1, the rarest bug needs about 18,000 points.
    let bugs = sim::Args { bugs: true, ..sim::Args::points(by_tier(60_000, 200_000, 200_000), seed) };
    let simulations = match one.entry.suite.name.as_str() {
        CRASHES => vec![sim::Args::points(by_tier(15_000, 42_000, 300_000), seed)],
        REPLICAS if run.args.long => vec![sim::Args::worlds(2_000, 1, seed), sim::Args::worlds(50, 10, seed)],
        REPLICAS => vec![sim::Args::worlds(if run.args.tier() == Tier::Full { 200 } else { 20 }, 1, seed)],
        MOVES => vec![sim::Args::moves(by_tier(10, 200, 2_000), seed)],
        LEASES => vec![sim::Args::shared_mounts(by_tier(24, 500, 5_000), seed)],
        LARGE_CLUSTER => vec![sim::Args::large_cluster(50, seed)],
        NARROW_VOLUMES => vec![sim::Args::narrow_volumes(seed)],
        BUGS => vec![bugs],
        PLACEMENT_BUGS => vec![sim::Args { component: Some("placement".into()), ..bugs }],
        name => {
            let part = CLUSTERS.iter().position(|part| *part == name).context("no such simulation")?;
            let count = by_tier(12, 200, 2_000);
            vec![sim::Args::clusters(count, seed.wrapping_add(part as u64 * count))]
        }
    };
    for simulation in simulations {
        let result = shell::output(&mut sim::command(&simulation)?)?;
        if result.status.success() {
            // Standard error has only the expected panics of planted bugs.
            output.push_str(&String::from_utf8_lossy(&result.stdout));
            tally.passed += 1;
            continue;
        }
        let text = shell::printed(&result);
        output.push_str(&text);
        // The simulator prints one line for each violation, and for each planted bug that it missed.
        for finding in text.lines().filter(|line| line.contains("VIOLATED") || line.contains("NOT CAUGHT")) {
            tally.fail("simulation", finding);
        }
        ensure!(tally.failed() > 0, "{}: {text}", result.status);
    }
    Ok(())
}
