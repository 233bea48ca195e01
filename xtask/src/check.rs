//! `cargo xtask check`: the format, lints and tests of single crates, for use while editing.

use anyhow::{Context, ensure};
use tooling::shell;
use tooling::suite::Tier;
use tooling::tally::{Tally, counts};
use tooling::turn::{self, Need};

use crate::dev_build;
use crate::test::{Timings, unit};

/// The names that crates had in release 0.2, each with the crate that now contains its code.
const FORMER_NAMES: &[(&str, &str)] = &[
    ("failover-model", "protocol-models"),
    ("lease-model", "protocol-models"),
    ("nfs3", "nfs"),
    ("nfs4", "nfs"),
    ("replication", "one-way"),
    ("two-way-merge", "two-way"),
    ("web-console", "admin-api"),
    ("xdr", "onc-rpc"),
];

/// Arguments of `check`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The crates to check, by directory name: `vfs`, `operator`, `cli`.
    #[arg(value_name = "CRATE", required = true)]
    crates: Vec<String>,

    /// The seed of the property tests, or `new` for a random seed.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = tooling::seed::parse)]
    seed: u64,
}

/// Runs the checks and stops at the first that fails.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let known = dev_build::crates()?;
    let mut packages = Vec::new();
    for name in &args.crates {
        let name = FORMER_NAMES
            .iter()
            .find(|(old, _)| *old == name.replace('_', "-"))
            .map_or(name.as_str(), |(_, new)| *new);
        let found = known.iter().find(|known| known.is_named(name)).with_context(|| {
            let names: Vec<&str> = known.iter().map(|known| known.directory.as_str()).collect();
            format!("there is no crate {name}; the crates are {}", names.join(", "))
        })?;
        packages.push(found.package.as_str());
    }
    let mut timings = Timings::start();
    timings.step("format", || {
        let selection = packages.iter().flat_map(|package| ["--package", package]);
        shell::run(shell::cargo().args(["fmt", "--check"]).args(selection))
    })?;
    timings.step("lints", || shell::run(&mut dev_build::clippy(&packages)))?;
    let programs = timings.step("build", || dev_build::tests(&packages))?;
    println!("property tests use seed {}", args.seed);
    let _turn = turn::take(Need::Suite, &format!("the check of {}", packages.join(" ")))?;
    let mut tallies = Vec::new();
    for program in programs {
        tallies.push(timings.step(&format!("tests of {}", program.name()), || {
            let (mut tally, mut output) = (Tally::default(), String::new());
            let mut command = unit::seeded(&program, args.seed, Tier::Gate);
            unit::run_program(&mut command, Some(&program.prefix), &mut tally, &mut output)?;
            print!("{output}{}", tally.summary(&program.of_crate, &format!("--seed {}", args.seed)));
            ensure!(tally.failed() == 0, "tests of {}: {}", program.name(), counts([&tally]));
            Ok(tally)
        })?);
    }
    timings.print();
    println!("{}", counts(&tallies));
    Ok(())
}
