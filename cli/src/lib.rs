//! The `holdfast` command: the wiring of the servers, and the commands that need Linux or a data directory.
//!
//! [`run`] parses the command line and calls the module of the subcommand. The administrative commands are in the crate `plugin`.
//! The servers are in the crates `metadata`, `node-agent` and `client`; what they share is in `daemon`.
//!
//! | module | has |
//! |---|---|
//! | `args` | the commands and flags that the kubectl plugin lacks |
//! | `up` | `holdfast up`: the holder process, and the engine process that combines metadata, disks and mounts |
//! | `serve` | `holdfast metadata serve`, `holdfast agent` and `holdfast replicator` |
//! | `devices` | `holdfast agent --list-devices` |
//! | `sizing` | `--threads` and `--memory` of all servers |
//! | `gateway` | `holdfast gateway`: its volumes, its stop and restart, and the wiring of each protocol |
//! | `operator`, `sync`, `bench`, `rebuild`, `migrate_copy` | the commands of these names |
//! | `warm`, `read_cache` | `holdfast cache warm`; the read cache of `up` and gateways |
//! | `volume_backup` | `holdfast backup extract`, `mount` and `--bucket` |
//! | `token`, `join` | `holdfast token`; the flags `--init` and `--join` |
//! | `commits`, `upgrade`, `abandon` | `holdfast bench-commits`; `holdfast client upgrade` and `abandon` |
//! | `backup_directory`, `restore`, `export`, `recover` | `holdfast metadata`: the backup of a data directory, restore, export and recovery |
//! | `bucket_access` | `holdfast bucket check`; the flags of a bucket as options |
//! | `terminal` | progress and questions for the crate `recovery`, which does the work of checks, restores and rebuilds |
//! | `fsck`, `dump` | `holdfast fsck`; stored formats as text |

// Both panic when their reader has gone away: see `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod abandon;
pub mod args;
mod backup_directory;
pub mod bench;
mod bucket_access;
mod commits;
mod devices;
pub mod dump;
pub mod export;
pub mod fsck;
mod gateway;
mod join;
mod migrate_copy;
pub mod operator;
mod read_cache;
pub mod rebuild;
mod recover;
pub mod restore;
pub mod serve;
mod sizing;
pub mod sync;
mod terminal;
pub mod token;
pub mod up;
pub mod upgrade;
mod volume_backup;
mod warm;

use std::process::ExitCode;

use plugin::args::{BucketArgs, BucketWhat, CacheWhat, CertArgs, CertWhat};
use plugin::{confirm, local, output, progress, server, table, text};

use crate::args::{Args, ClientWhat, Command, CsiDriverArgs, MetadataArgs, MetadataWhat, Shared};

/// Runs the command line and returns the exit code: 0 for success, 1 for a failure or problems found, 2 for a usage
/// error.
pub fn run() -> ExitCode {
    let args: Args =
        plugin::args::from_words(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
    let configured = plugin::logging::start()
        .and_then(|()| daemon::network::configure())
        .and_then(|()| sizing::configure(&args.command));
    plugin::exit_code(configured.and_then(|()| dispatch(args.command)))
}

fn dispatch(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Up(args) => up::run(&args),
        Command::Holder(args) => up::hold(&args),
        Command::Engine(args) => up::serve(&args),
        Command::Client(args) => match args.what {
            ClientWhat::Upgrade { data, binary } => upgrade::run(&data, binary.as_deref()),
            ClientWhat::Abandon { run, yes } => abandon::run(&run, yes),
        },
        Command::Agent(args) => serve::agent(*args),
        Command::Gateway(args) => gateway::run(&args.what),
        Command::Token(args) => token::run(&args),
        Command::CsiDriver(CsiDriverArgs { run, kubelet_dir, node, endpoint }) => {
            let node = node.zip(kubelet_dir).map(|(name, kubelet)| csi_driver::Node { name, kubelet });
            csi_driver::run(csi_driver::Options { run, node, endpoint }).map(|()| ExitCode::SUCCESS)
        }
        Command::MigrateCopy(args) => migrate_copy::run(&args),
        Command::Replicator(args) => serve::replicator(args),
        Command::Rebuild(args) => rebuild::run(&args),
        Command::Dump(args) => dump::run(&args),
        Command::Sync(args) => sync::run(&args),
        Command::Bench(args) => bench::run(args),
        Command::BenchFloor(args) => bench::serve_floor(&args),
        Command::BenchCommits(args) => commits::run(&args),
        Command::Shared(command) => dispatch_shared(command),
    }
}

/// Runs the subcommands that the plugin cannot, and passes the others to it.
fn dispatch_shared(command: Shared) -> anyhow::Result<ExitCode> {
    match command {
        Shared::Operator(args) => operator::run(&args.what),
        Shared::Backup(args) => volume_backup::run(&args),
        Shared::Fsck(args) => fsck::run(&args),
        Shared::Bucket(BucketArgs { what: BucketWhat::Check(args) }) => bucket_access::check(&args),
        Shared::Cache(CacheWhat::Warm(args)) => warm::run(&args).map(|()| ExitCode::SUCCESS),
        Shared::Cert(CertArgs { what: CertWhat::Rejoin { token, data } }) => {
            let identity::Name { role, node, .. } = join::rejoin(&data, &token)?;
            output::print_line(format_args!(
                "the {role} of {node} has a new certificate; no restart is needed"
            ))?;
            Ok(ExitCode::SUCCESS)
        }
        Shared::Metadata(MetadataArgs { what }) => match what {
            MetadataWhat::Backup(args) => {
                backup_directory::with(&args.server, |directory| plugin::backup::run(&args, directory))
            }
            MetadataWhat::Export(args) => {
                backup_directory::with(&args.server, |directory| export::run(&args, directory))
            }
            MetadataWhat::Restore(args) => restore::run(&args),
            MetadataWhat::Serve(args) => serve::metadata(*args),
            MetadataWhat::Recover { data, partitions_from, yes, .. } => {
                recover::run(&data, &partitions_from, yes)
            }
            what => plugin::dispatch(Shared::Metadata(MetadataArgs { what })),
        },
        command => plugin::dispatch(command),
    }
}
