//! `cargo xtask sim`: crash and fault simulation, by the program of crates/testing/sim.

use std::process::Command;

use tooling::shell;
use tooling::turn::{self, Need};

use crate::dev_build;

/// Arguments of `sim`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The number of distinct crash points to try, over all components.
    #[arg(long, default_value_t = 100_000)]
    pub points: u64,

    /// The seed of the workloads, or `new` for a random seed.
    #[arg(long, value_name = "N|new", default_value = "1", value_parser = tooling::seed::parse)]
    pub seed: u64,

    /// Simulate only this component: store, metadata, intents, leases, replicas, moves, placement, placement-scale or placement-narrow.
    #[arg(long)]
    pub component: Option<String>,

    /// Plant each known bug in turn and fail unless it is caught.
    #[arg(long)]
    pub bugs: bool,

    /// Simulate this many groups of metadata replicas instead, or worlds of `--component moves`, `leases` or `placement`, one for each seed.
    #[arg(long, value_name = "N", conflicts_with_all = ["points", "bugs"])]
    pub seeds: Option<u64>,

    /// The simulated minutes for which each group runs.
    #[arg(long, value_name = "M", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..), requires = "seeds")]
    pub minutes: u64,

    /// The number of nodes for `--component placement-scale`; 50 by default.
    #[arg(long, value_name = "N", requires = "component")]
    pub nodes: Option<u64>,
}

impl Args {
    /// So many crash points of each component.
    pub fn points(points: u64, seed: u64) -> Args {
        Args { points, seed, component: None, bugs: false, seeds: None, minutes: 1, nodes: None }
    }

    /// So many worlds of replicas, for so many minutes each.
    pub fn worlds(seeds: u64, minutes: u64, seed: u64) -> Args {
        Args { seeds: Some(seeds), minutes, ..Args::points(0, seed) }
    }

    /// So many worlds of replicas that move to other machines.
    pub fn moves(seeds: u64, seed: u64) -> Args {
        Args { component: Some("moves".into()), ..Args::worlds(seeds, 1, seed) }
    }

    /// So many small clusters with overlapping faults.
    pub fn clusters(seeds: u64, seed: u64) -> Args {
        Args { component: Some("placement".into()), seeds: Some(seeds), ..Args::points(0, seed) }
    }

    /// So many worlds of shared mounts under leases.
    pub fn shared_mounts(seeds: u64, seed: u64) -> Args {
        Args { component: Some("leases".into()), seeds: Some(seeds), ..Args::points(0, seed) }
    }

    /// One cluster of so many nodes.
    pub fn large_cluster(nodes: u64, seed: u64) -> Args {
        Args { component: Some("placement-scale".into()), nodes: Some(nodes), ..Args::points(0, seed) }
    }

    /// One cluster with many narrow volumes.
    pub fn narrow_volumes(seed: u64) -> Args {
        Args { component: Some("placement-narrow".into()), ..Args::points(0, seed) }
    }
}

/// Builds the simulation and runs it.
pub fn run(args: &Args) -> anyhow::Result<()> {
    dev_build::program("sim")?;
    let _turn = turn::take(Need::Suite, "sim")?;
    shell::run(&mut command(args)?)
}

/// The simulation as this process has built it, in the profile of the tests: its assertions stay on, and a
/// panic that a planted bug causes is caught, where a release would abort.
pub fn command(args: &Args) -> anyhow::Result<Command> {
    let mut command = Command::new(dev_build::path("sim")?);
    command.args(["--points", &args.points.to_string(), "--seed", &args.seed.to_string()]);
    if let Some(component) = &args.component {
        command.args(["--component", component]);
    }
    if args.bugs {
        command.arg("--bugs");
    }
    if let Some(seeds) = args.seeds {
        command.args(["--seeds", &seeds.to_string(), "--minutes", &args.minutes.to_string()]);
    }
    if let Some(nodes) = args.nodes {
        command.args(["--nodes", &nodes.to_string()]);
    }
    Ok(command)
}
