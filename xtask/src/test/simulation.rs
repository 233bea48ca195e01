//! The simulation suites.

use anyhow::ensure;
use tooling::shell;
use tooling::suite::Tier;
use tooling::tally::Tally;

use super::{Run, Selected};
use crate::sim;

const CRASHES: &str = "sim::crashes";
const REPLICAS: &str = "sim::replicas";
const PLACEMENT: &str = "sim::placement";
const LEASES: &str = "sim::leases";
const BUGS: &str = "sim-bugs";

/// The suites. The planted bugs test the simulations rather than the product, and take minutes.
pub const SUITES: [(&str, Tier); 5] = [
    (CRASHES, Tier::Gate),
    (REPLICAS, Tier::Gate),
    (PLACEMENT, Tier::Gate),
    (LEASES, Tier::Gate),
    (BUGS, Tier::Full),
];

/// Runs one of [`SUITES`].
pub fn run(run: &Run<'_>, one: &Selected<'_>, tally: &mut Tally, output: &mut String) -> anyhow::Result<()> {
    ensure!(one.tests.is_empty(), "this suite runs only as a whole; `cargo xtask sim` has finer controls");
    let seed = run.args.seed;
    let simulations = match (one.entry.suite.name.as_str(), run.args.long) {
        (CRASHES, false) => vec![sim::Args::points(if run.args.full { 35_000 } else { 12_500 }, seed)],
        (CRASHES, true) => vec![sim::Args::points(250_000, seed)],
        (REPLICAS, false) => vec![sim::Args::worlds(20, 1, seed)],
        (REPLICAS, true) => vec![sim::Args::worlds(2_000, 1, seed), sim::Args::worlds(50, 10, seed)],
        (PLACEMENT, long) if long || run.args.full => vec![
            sim::Args::clusters(if long { 20_000 } else { 2_000 }, seed),
            sim::Args::large_cluster(50, seed),
            sim::Args::narrow_volumes(seed),
        ],
        (PLACEMENT, _) => vec![sim::Args::clusters(12, seed)],
        (LEASES, true) => vec![sim::Args::shared_mounts(5_000, seed)],
        (LEASES, false) => vec![sim::Args::shared_mounts(if run.args.full { 500 } else { 24 }, seed)],
        _ => {
            let bugs = sim::Args { bugs: true, ..sim::Args::points(20_000, seed) };
            vec![bugs.clone(), sim::Args { component: Some("placement".into()), ..bugs }]
        }
    };
    for simulation in simulations {
        let result = shell::output(&mut sim::command(&simulation))?;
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
