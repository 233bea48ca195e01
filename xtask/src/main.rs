//! `cargo xtask`: the project's tasks. `cargo xtask help` lists them.
//!
//! | module | has |
//! |---|---|
//! | `test`, `check` | the test runner with its tiers; format, lints and tests of one crate |
//! | `verify`, `fix` | static checks of code and documentation; automatic fixes |
//! | `dev_build` | the one dev build that all tests share |
//! | `sim`, `e2e` | the simulator and the system tests, which are programs of their own |
//! | `release`, `dist`, `licenses` | all files of a release; its archive; the licenses of the dependencies |
//! | `manifests`, `docs`, `book` | generated manifests; generated reference pages; the manual as a site |

mod book;
mod check;
mod dev_build;
mod dist;
mod docs;
mod e2e;
mod fix;
mod licenses;
mod manifests;
mod release;
mod sim;
mod test;
mod verify;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tooling::image;

/// The tasks of this project.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check the format, lints and tests of one crate.
    Check(check::Args),
    /// Install what the tests need and run the gate, another tier, or single tests.
    Test(test::Args),
    /// Run the static checks: format, lints, layers, code map, links, invariants.
    Verify(verify::Args),
    /// Apply clippy's suggestions and format the code.
    Fix,
    /// Lower the recorded counts of untyped errors to what the crates have now.
    ErrorCounts,
    /// Enter the times of your test runs into the table from which the shards are planned.
    Durations(test::durations::Args),
    /// Crash the store, the Raft log and the state machine in simulation.
    Sim(sim::Args),
    /// Cut the power under a real mount or kill it, then verify every acknowledged byte.
    Crash(e2e::Forwarded),
    /// Kill, stop and upgrade the engine of a mount while applications use it.
    Takeover(e2e::Forwarded),
    /// Start a cluster on this machine and inject faults.
    Cluster(e2e::Forwarded),
    /// Compare several mounts of one volume with a model, call by call.
    Coherence(e2e::Forwarded),
    /// Start a real Kubernetes on this machine and test Holdfast on it.
    E2e(e2e::Forwarded),
    /// Benchmark the release binary against a plain directory and trivial FUSE filesystems.
    Bench(e2e::Forwarded),
    /// Write the container image to an archive.
    Image(image::Args),
    /// Write an archive of the release binary that unpacks into /usr/local.
    Dist,
    /// Write all files of a release, and optionally sign and push them.
    Release(release::Args),
    /// Generate the manifests from the chart and the CRDs.
    Manifests,
    /// Generate the CRDs and the references for commands, chart values and resources.
    Docs,
    /// Write the manual as a searchable site to target/book.
    Book,
}

fn main() -> ExitCode {
    let done = match Args::parse().command {
        Command::Check(args) => check::run(&args),
        Command::Test(args) => test::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Fix => fix::run(),
        Command::ErrorCounts => verify::lower_counts(),
        Command::Durations(args) => test::durations::update(&args),
        Command::Sim(args) => sim::run(&args),
        Command::Crash(args) => e2e::forward("crash", &args),
        Command::Takeover(args) => e2e::forward("takeover", &args),
        Command::Cluster(args) => e2e::forward("cluster", &args),
        Command::Coherence(args) => e2e::forward("coherence", &args),
        Command::E2e(args) => e2e::forward("e2e", &args),
        Command::Bench(args) => e2e::forward("bench", &args),
        Command::Image(args) => image::run(&args),
        Command::Dist => dist::run(),
        Command::Release(args) => release::run(&args),
        Command::Manifests => manifests::run(),
        Command::Docs => docs::run(),
        Command::Book => book::run(),
    };
    tooling::pin::remove_all();
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
