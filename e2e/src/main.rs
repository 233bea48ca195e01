//! System tests and benchmarks. `cargo xtask` builds this program and forwards to it.
//!
//! | module | has |
//! |---|---|
//! | `suites` | the table of system test suites with their tiers, and the command that runs one suite |
//! | `system` | tests on real mounts and on clusters in network namespaces |
//! | `kubernetes` | a real Kubernetes on this machine, and tests for it or any other cluster |
//! | `bench` | benchmarks of the release binary |
//! | `harness` | what the tests share: a running `holdfast up`, clusters with fault injection, deadlines |

mod bench;
mod harness;
mod kubernetes;
mod suites;
mod system;

use std::os::unix::process::CommandExt;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use status::variables::{ALLOW_UNENCRYPTED, ROLLBACK_WINDOW, UNPROTECTED_MOUNT_POINT};
use tooling::turn::{self, Need};

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Print the system test suites as JSON, for `cargo xtask test`.
    #[command(hide = true)]
    Suites,
    /// Run one system test suite, for `cargo xtask test`.
    #[command(hide = true)]
    Suite(suites::Args),
    /// Record the stored data and the interface of a release as fixtures.
    #[command(hide = true)]
    RecordRelease(system::fixtures::Args),
    /// Cut the power under a real mount or kill it, then verify every acknowledged byte.
    Crash(system::crash::Args),
    /// Kill, stop and upgrade the engine of a mount while applications use it.
    Takeover(system::takeover::Args),
    /// Start a cluster on this machine and inject faults.
    Cluster(harness::cluster::Args),
    /// Compare several mounts of one volume with a model, call by call.
    Coherence(system::coherence::Args),
    /// Start a real Kubernetes on this machine and test Holdfast on it.
    E2e(kubernetes::Args),
    /// Benchmark the release binary against a plain directory and trivial FUSE filesystems.
    Bench(bench::Args),
}

fn main() -> ExitCode {
    // Tests delete their directories in many ways, all of which an immutable mount point would stop. Every program that they
    // start must inherit the variable, and setting it in a running process is not safe.
    if std::env::var_os(UNPROTECTED_MOUNT_POINT).is_none()
        && let Ok(program) = std::env::current_exe()
    {
        let mut again = std::process::Command::new(program);
        // Tests give one key to a mix of volumes, also with released programs, which lack the flag.
        again.env(ALLOW_UNENCRYPTED, "1");
        // Tests of upgrades wait for the new feature level.
        again.env(ROLLBACK_WINDOW, "0s");
        eprintln!(
            "xtask: {}",
            again.args(std::env::args_os().skip(1)).env(UNPROTECTED_MOUNT_POINT, "1").exec()
        );
        return ExitCode::FAILURE;
    }
    let done = match Args::parse().command {
        Command::Suites => suites::list(),
        Command::Suite(args) => suites::run(args),
        Command::RecordRelease(args) => system::fixtures::record(args),
        Command::Crash(args) => system::crash::run(&args),
        Command::Takeover(args) => system::takeover::run(&args),
        Command::Cluster(args) => harness::cluster::run(&args),
        Command::Coherence(args) => {
            turn::take(Need::Suite, "coherence").and_then(|_turn| system::coherence::run(&args))
        }
        Command::E2e(args) => kubernetes::run(&args),
        Command::Bench(args) => bench::run(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
