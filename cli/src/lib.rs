//! The `holdfast` command: arguments, the output of commands, and the wiring of `up`.
//!
//! [`run`] parses the command line and calls the module of the subcommand. The servers are in the crates `metadata`,
//! `node-agent` and `client`; what they share is in `daemon`.
//!
//! | module | has |
//! |---|---|
//! | `args` | commands, flags, help and examples |
//! | `up` | `holdfast up`: the holder process, and the engine process that combines metadata, disks and mounts |
//! | `serve` | `holdfast metadata serve`, `holdfast agent` and `holdfast replicator` |
//! | `devices` | `holdfast agent --list-devices` |
//! | `sizing` | `--threads` and `--memory` of all servers |
//! | `gateway` | `holdfast gateway`: its volumes, its stop and restart, and the wiring of each protocol |
//! | `cert`, `operator`, `status`, `top`, `volume`, `snapshot`, `locks`, `quota`, `session`, `sync`, `bench` | the commands of these names |
//! | `cache`, `read_cache` | `holdfast cache`; the read cache of `up` and gateways |
//! | `volume_backup` | `holdfast backup` |
//! | `migrate` | `holdfast migrate`, and the command in its pod |
//! | `disk`, `node`, `job`, `policy`, `scrub` | the commands that move and verify data |
//! | `key` | `holdfast key` |
//! | `location` | where the data of a volume is, by node and class |
//! | `links` | the table of links in `holdfast status` |
//! | `server` | requests to an admin socket, or through the kubeconfig to the operator |
//! | `local` | the status of the server on a data directory, or why it does not answer |
//! | `console` | `holdfast console`; the pages are in the crate `admin-api` |
//! | `site`, `replication`, `conflict` | the commands that connect sites and replicate volumes between them |
//! | `token`, `join` | `holdfast token`; the flags `--init` and `--join` |
//! | `commits`, `upgrade`, `abandon` | `holdfast bench-commits`; `holdfast client upgrade` and `abandon` |
//! | `backup`, `restore`, `export`, `replicas`, `partitions` | `holdfast metadata`: backup, restore, export; listing, removal and recovery of replicas; partitions |
//! | `bucket`, `heat`, `rebuild` | the commands of these names; the flags of a bucket as options |
//! | `terminal` | progress and questions for the crate `recovery`, which does the work of checks, restores and rebuilds |
//! | `fsck`, `dump` | `holdfast fsck`; stored formats as text |
//! | `doctor`, `support_bundle` | the commands that diagnose an installation |
//! | `confirm` | the question before a dangerous action |
//! | `advice` | the user's context in suggested commands |
//! | `check` | the online check for files that cannot be read |
//! | `output`, `table`, `text`, `progress`, `logging` | standard output, tables, times and escaped names, progress bars, logs |

// Both panic when their reader has gone away: see `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod abandon;
pub mod advice;
pub mod args;
pub mod backup;
pub mod bench;
pub mod bucket;
mod cache;
pub mod cert;
pub mod check;
mod commits;
mod confirm;
mod conflict;
pub mod console;
mod devices;
pub mod disk;
pub mod doctor;
pub mod dump;
pub mod export;
pub mod fsck;
mod gateway;
pub mod heat;
pub mod job;
mod join;
mod key;
mod links;
mod local;
mod location;
pub mod locks;
pub mod logging;
mod migrate;
pub mod node;
pub mod operator;
pub mod output;
mod partitions;
pub mod policy;
pub mod progress;
pub mod quota;
mod read_cache;
pub mod rebuild;
pub mod replicas;
pub mod replication;
pub mod restore;
pub mod scrub;
pub mod serve;
pub mod server;
pub mod session;
pub mod site;
mod sizing;
pub mod snapshot;
pub mod status;
pub mod support_bundle;
pub mod sync;
pub mod table;
mod terminal;
pub mod text;
pub mod token;
pub mod top;
pub mod up;
pub mod upgrade;
pub mod volume;
mod volume_backup;

use std::process::ExitCode;

use crate::args::{Args, ClientWhat, Command, CsiDriverArgs, MetadataWhat};

/// Runs the command line and returns the exit code: 0 for success, 1 for a failure or problems found, 2 for a usage
/// error.
pub fn run() -> ExitCode {
    let args = Args::from_words(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
    logging::start();
    let configured = daemon::network::configure().and_then(|()| sizing::configure(&args.command));
    let done = configured.and_then(|()| match args.command {
        Command::Up(args) => up::run(&args),
        Command::Holder(args) => up::hold(&args),
        Command::Engine(args) => up::serve(&args),
        Command::Client(args) => match args.what {
            ClientWhat::Upgrade { data, binary } => upgrade::run(&data, binary.as_deref()),
            ClientWhat::Abandon { run, yes } => abandon::run(&run, yes),
        },
        Command::Agent(args) => serve::agent(*args),
        Command::Gateway(args) => gateway::run(&args.what),
        Command::Cert(args) => cert::run(&args.what),
        Command::Token(args) => token::run(&args),
        Command::CsiDriver(CsiDriverArgs { run, kubelet_dir, node, endpoint }) => {
            let node = node.zip(kubelet_dir).map(|(name, kubelet)| csi_driver::Node { name, kubelet });
            csi_driver::run(csi_driver::Options { run, node, endpoint }).map(|()| ExitCode::SUCCESS)
        }
        Command::Operator(args) => operator::run(&args.what),
        Command::Status(args) => status::run(&args),
        Command::Console(args) => console::run(&args),
        Command::Doctor(args) => Ok(doctor::run(&args)),
        Command::SupportBundle(args) => support_bundle::run(&args),
        Command::Top(args) => top::run(&args),
        Command::Volume(args) => volume::run(&args),
        Command::Snapshot(args) => snapshot::run(&args),
        Command::Backup(args) => volume_backup::run(&args),
        Command::Site(args) => site::run(&args),
        Command::Migrate(args) => migrate::run(&args),
        Command::MigrateCopy(args) => migrate::copy::run(&args),
        Command::Replication(args) => replication::run(&args),
        Command::Conflict(args) => conflict::run(&args),
        Command::Replicator(args) => serve::replicator(args),
        Command::Disk(args) => disk::run(&args),
        Command::Node(args) => node::run(&args),
        Command::Job(args) => job::run(&args),
        Command::Policy(args) => policy::run(&args),
        Command::Key(args) => key::run(&args),
        Command::Heat(args) => heat::run(&args),
        Command::Bucket(args) => bucket::run(&args.what),
        Command::Rebuild(args) => rebuild::run(&args),
        Command::Scrub(args) => scrub::run(&args),
        Command::Session(args) => session::run(&args),
        Command::Fsck(args) => fsck::run(&args),
        Command::Dump(args) => dump::run(&args),
        Command::Quota(args) => quota::run(&args),
        Command::Lock(args) => locks::run(&args),
        Command::Cache(what) => cache::run(&what),
        Command::Sync(args) => sync::run(&args),
        Command::Metadata(args) => match args.what {
            MetadataWhat::Backup(args) => backup::run(&args),
            MetadataWhat::Export(args) => export::run(&args),
            MetadataWhat::Backups { server, protected: false, json } => backup::list(&server, json),
            MetadataWhat::Backups { server, protected: true, json } => {
                backup::protection::list(&server, json)
            }
            MetadataWhat::Release(args) => backup::protection::release(&args),
            MetadataWhat::Restore(args) => restore::run(&args),
            MetadataWhat::Verify { file } => backup::describe(&file),
            MetadataWhat::Serve(args) => serve::metadata(*args),
            MetadataWhat::Replicas { server, json } => replicas::list(&server, json),
            MetadataWhat::Partitions { server, count, json, yes } => {
                partitions::run(&server, count, json, yes)
            }
            MetadataWhat::Remove { server, replicas, yes } => replicas::remove(&server, &replicas, yes),
            MetadataWhat::Recover { data, yes, .. } => replicas::recover(&data, yes),
        },
        Command::Bench(args) => bench::run(args),
        Command::BenchFloor(args) => bench::serve_floor(&args),
        Command::BenchCommits(args) => commits::run(&args),
    });
    match done {
        Ok(code) => code,
        Err(error) => {
            // This is the only place that prints a command's error.
            output::note(text::sentence(&error));
            ExitCode::FAILURE
        }
    }
}
