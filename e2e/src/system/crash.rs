//! `cargo xtask crash`: crash consistency. Power cuts and SIGKILL hit a real `holdfast up` under writers that note each
//! acknowledged sync outside of the mount; after a restart every byte and name is compared.

mod durable;
mod kill;
mod load;
mod model;
mod power;
mod scatter;
mod seen;
pub mod writer;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use tooling::tree;

pub use load::{Load, Running};

use crate::system::Tally;

/// Arguments of `crash`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The number of power cuts while applications write.
    #[arg(long, default_value_t = 25)]
    pub cycles: u64,

    /// The number of power cuts during the first start.
    #[arg(long, default_value_t = 5)]
    pub first_start: u64,

    /// The number of times to kill all processes while applications write.
    #[arg(long, default_value_t = 0)]
    pub kill: u64,

    /// The number of files in the mount during the kills.
    #[arg(long, default_value_t = 5_000)]
    pub files: u64,

    /// The seed of all random choices, or `new` for a random seed. Cycle N with seed S makes the same choices as
    /// cycle 0 with seed S+N.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = tooling::seed::parse)]
    pub seed: u64,

    /// Write the results to target/crash-results.txt.
    #[arg(long)]
    pub record: bool,
}

/// The result of one kind of crash.
#[derive(Clone, Default, Debug)]
pub struct Outcome {
    /// Cycles that lost nothing.
    passed: u64,
    /// Syncs that were acknowledged in them.
    syncs: u64,
    /// Lines for the report.
    notes: Vec<String>,
}

impl Args {
    /// No crashes at all, from `seed`.
    pub fn seeded(seed: u64) -> Args {
        Args { cycles: 0, first_start: 0, kill: 0, files: 0, seed, record: false }
    }
}

/// Builds the program and crashes it.
pub fn run(args: &Args) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "crashes need loop devices and mounts: run this as root");
    tooling::build::pinned_release()?;
    let _turn = tooling::turn::take(tooling::turn::Need::Suite, "crash")?;
    let mut tally = Tally::default();
    run_built(args, &mut tally)?;
    println!("{} passed, {} failed", tally.passed, tally.failed());
    if tally.failed() > 0 {
        bail!("something was lost, or could not be told");
    }
    Ok(())
}

/// The suite `crash`: power cuts.
pub fn power_suite(run: &super::Run, tally: &mut Tally) -> anyhow::Result<()> {
    run_built(
        &Args { cycles: run.count(3, 25), first_start: run.count(2, 5), ..Args::seeded(run.seed) },
        tally,
    )
}

/// The suite `kill`: `kill -9` of all processes.
pub fn kill_suite(run: &super::Run, tally: &mut Tally) -> anyhow::Result<()> {
    run_built(
        &Args { kill: run.count(5, 100), files: run.count(5_000, 100_000), ..Args::seeded(run.seed) },
        tally,
    )
}

type Kind = (&'static str, fn(&Args, &Path) -> anyhow::Result<Outcome>);

const KINDS: &[Kind] =
    &[("first-start", power::first_starts), ("power", power::cycles), ("kill", kill::cycles)];

/// Crashes the program that is built. The files of a failed kind are kept for diagnosis.
pub fn run_built(args: &Args, tally: &mut Tally) -> anyhow::Result<()> {
    let mut notes = Vec::new();
    for (name, run) in KINDS {
        let scratch = scratch(name)?;
        match run(args, &scratch) {
            Ok(outcome) => {
                tally.passed += outcome.passed;
                notes.extend(outcome.notes);
            }
            Err(error) => {
                println!("crash: {name} with seed {} FAILED: {error:#}", args.seed);
                tally.fail(*name, format!("{error:#}"));
            }
        }
    }
    for note in &notes {
        println!("crash: {note}");
    }
    if args.record && tally.failed() == 0 {
        record(args, &notes)?;
    }
    Ok(())
}

fn scratch(name: &str) -> anyhow::Result<PathBuf> {
    crate::harness::scratch::empty(&format!("crash-{name}"))
}

/// Writes the notes of a run that passed to the build directory. The manual keeps no log of runs.
fn record(args: &Args, notes: &[String]) -> anyhow::Result<()> {
    let path = tree::target().join("crash-results.txt");
    let text = format!("seed {}\n{}\n", args.seed, notes.join("\n"));
    std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    println!("the results are in {}", path.display());
    Ok(())
}
