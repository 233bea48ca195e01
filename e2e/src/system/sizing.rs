//! What ten times as many volumes or files cost: two installations do the same operations in turns.

pub mod files;
pub mod volumes;

use std::time::Instant;

use anyhow::{Context, ensure};

use super::Tally;

/// How much longer an operation may take on the larger installation.
const RATIO_MAX: f64 = 1.5;

/// The median times of an operation on the small and on the large installation, in microseconds. Each goes first in every other
/// round. `work` gets the installation's index and the round.
fn in_turns(
    rounds: usize,
    mut work: impl FnMut(usize, usize) -> anyhow::Result<()>,
) -> anyhow::Result<[f64; 2]> {
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for side in [round % 2, 1 - round % 2] {
            let began = Instant::now();
            work(side, round)?;
            times[side].push(began.elapsed().as_secs_f64() * 1e6);
        }
    }
    let [small, large] = times.map(|times| ::bench::median(&times));
    Ok([small.context("no rounds")?, large.context("no rounds")?])
}

/// Prints the times of an operation, and returns their ratio.
fn print(name: &str, [small, large]: [f64; 2]) -> f64 {
    println!("sizing: {name}: {small:.0} us, {large:.0} us, ratio {:.2}", large / small);
    large / small
}

/// Tests that an operation takes about as long on both installations.
fn compare(
    tally: &mut Tally,
    name: &str,
    rounds: usize,
    work: impl FnMut(usize, usize) -> anyhow::Result<()>,
) {
    // Later operations rely on the effects of earlier ones.
    tally.prerequisite("sizing", name, || check_ratio(name, in_turns(rounds, work)?));
}

fn check_ratio(name: &str, times: [f64; 2]) -> anyhow::Result<()> {
    let ratio = print(name, times);
    ensure!(ratio <= RATIO_MAX, "it takes {ratio:.2} times as long");
    Ok(())
}

/// Tests the memory of the small and of the large installation.
fn check_memory(tally: &mut Tally, name: &str, bytes: [u64; 2], most_mib: u64) {
    tally.prerequisite("sizing", name, || {
        let [small, large] = bytes.map(|bytes| bytes.div_ceil(1 << 20));
        println!("sizing: {name}: {small} MiB, {large} MiB, of at most {most_mib}");
        ensure!(small > 1 && small.max(large) <= most_mib, "{small} and {large} MiB, of at most {most_mib}");
        Ok(())
    });
}

/// The bytes of the rows in a data directory.
fn row_bytes(data: &std::path::Path) -> anyhow::Result<u64> {
    let du = tooling::shell::read(std::process::Command::new("du").arg("-sb").arg(data.join("meta/rows")))?;
    Ok(du.split_whitespace().next().context("du printed nothing")?.parse()?)
}
