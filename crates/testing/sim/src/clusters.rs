//! Runs the placement simulations and prints their results.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use planted_bugs::Bug;
use sim::placement;

/// The component of small clusters with overlapping faults.
pub const FAULTS: &str = "placement";

/// The component of one large cluster.
pub const SCALE: &str = "placement-scale";

/// The component of one large cluster with many narrow volumes.
pub const NARROW: &str = "placement-narrow";

/// Bugs that show only in a rare race, and so are planted only if the component is named.
pub const SLOW_BUGS: [Bug; 2] = [Bug::SweepOpenLayout, Bug::MoveWithoutFence];

/// A progress line is printed after this many seeds.
const PROGRESS_EVERY: u64 = 100;

/// The most seeds that are tried to catch one planted bug.
const BUG_SEEDS: u64 = 2_000;

/// Runs one cluster for each seed, and for some a second one through upkeep or with bad blocks; true if all checks passed and the faults really happened.
pub fn run_faults(first: u64, seeds: u64) -> bool {
    let (began, mut violations, mut simulated) = (Instant::now(), 0, Duration::ZERO);
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    println!("{seeds} clusters from seed {first}");
    for number in 1..=seeds {
        let seed = first.wrapping_add(number - 1);
        let others = [placement::upkeep, placement::bad_blocks].into_iter().filter_map(|run| run(seed));
        for outcome in [placement::faults(seed)].into_iter().chain(others) {
            simulated += outcome.elapsed;
            outcome.counts.into_iter().for_each(|(what, times)| *counts.entry(what).or_default() += times);
            if let Some(text) = outcome.violation {
                violations += 1;
                println!("  VIOLATED seed {seed}: {text}");
                println!("    again: cargo xtask sim --component {FAULTS} --seeds 1 --seed {seed}");
            }
        }
        if number % PROGRESS_EVERY == 0 || number == seeds {
            let each = began.elapsed().as_millis() / u128::from(number);
            println!("  {number} clusters, {violations} violations, {each} ms each");
        }
    }
    print_counts(&counts);
    let missing = placement::missing_events(&counts, seeds);
    for event in &missing {
        println!("  VIOLATED: {seeds} seeds should include \"{event}\", but none did");
    }
    println!(
        "sim: {seeds} clusters, {} simulated minutes, {violations} violations",
        simulated.as_secs() / 60
    );
    violations == 0 && missing.is_empty()
}

/// Runs one large cluster, with two leader changes for each node; true if all checks passed.
pub fn run_scale(seed: u64, nodes: u64) -> bool {
    let began = Instant::now();
    println!("{nodes} nodes of 8 disks, seed {seed}");
    let outcome = placement::scale(seed, nodes, 2 * nodes);
    print_outcome(&outcome, &format!("{SCALE} --nodes {nodes}"), seed, began)
}

/// Runs one large cluster with many narrow volumes; true if all checks passed.
pub fn run_narrow(seed: u64) -> bool {
    let began = Instant::now();
    println!("200 narrow volumes on 100 disks, seed {seed}");
    print_outcome(&placement::narrow(seed), NARROW, seed, began)
}

fn print_outcome(outcome: &placement::Outcome, component: &str, seed: u64, began: Instant) -> bool {
    print_counts(&outcome.counts);
    if let Some(text) = &outcome.violation {
        println!("  VIOLATED seed {seed}: {text}");
        println!("    again: cargo xtask sim --component {component} --seed {seed}");
    }
    println!("sim: {} simulated seconds in {:.1?}", outcome.elapsed.as_secs(), began.elapsed());
    outcome.violation.is_none()
}

/// Runs seeds until one catches the planted bug; true if one does.
pub fn catch(bug: Bug, first: u64) -> bool {
    for tried in 1..=BUG_SEEDS {
        let seed = first.wrapping_add(tried - 1);
        planted_bugs::plant(Some(bug));
        let violation = placement::provoke(seed, bug);
        planted_bugs::plant(None);
        let Some(text) = violation else { continue };
        // It counts only if the same run passes without the bug.
        if placement::provoke(seed, bug).is_some() {
            continue;
        }
        println!("{bug:?}: caught by {FAULTS} within {tried} seeds: {text}");
        return true;
    }
    println!("{bug:?}: NOT CAUGHT within {BUG_SEEDS} seeds");
    false
}

fn print_counts(counts: &BTreeMap<&str, u64>) {
    for (what, times) in counts {
        println!("  {what:<48} {times:>9}");
    }
}
