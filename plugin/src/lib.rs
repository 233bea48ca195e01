//! The administrative commands, and the program `kubectl-holdfast`, which has only those.
//!
//! This crate builds for Linux and macOS, so it uses no crate that mounts, serves or reads disks. `holdfast` runs the commands that
//! need those itself, and passes the others to [`dispatch`].
//!
//! | module | has |
//! |---|---|
//! | `args` | commands, flags, help and examples |
//! | `cert`, `status`, `top`, `volume`, `snapshot`, `locks`, `quota`, `session`, `key`, `cache`, `migrate` | the commands of these names |
//! | `volume_backup` | `holdfast backup` |
//! | `disk`, `node`, `job`, `policy`, `scrub` | the commands that move and verify data |
//! | `static_pv` | `holdfast operator pv` |
//! | `location` | where the data of a volume is, by node and class |
//! | `links` | the table of links in `holdfast status` |
//! | `server` | requests to an admin socket, or through the kubeconfig to the operator |
//! | `local` | the status of the server on a data directory, or why it does not answer |
//! | `console` | `holdfast console`; the pages are in the crate `admin-api` |
//! | `site`, `replication`, `conflict` | the commands that connect sites and replicate volumes between them |
//! | `backup`, `replicas`, `partitions`, `servers` | `holdfast metadata`: backups; listing and removal of replicas; partitions; sets of servers |
//! | `bucket`, `heat` | the commands of these names; the bucket that the flags name |
//! | `doctor`, `support_bundle` | the commands that diagnose an installation |
//! | `check` | the online check for files that cannot be read, and the output of `holdfast fsck` |
//! | `confirm` | the question before a dangerous action |
//! | `advice` | the user's context in suggested commands |
//! | `output`, `table`, `text`, `progress`, `logging` | standard output, tables, times and escaped names, progress bars, logs |

// Both panic when their reader has gone away: see `output`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod advice;
pub mod args;
pub mod backup;
pub mod bucket;
mod cache;
mod cert;
pub mod check;
pub mod confirm;
mod conflict;
mod console;
mod disk;
mod doctor;
mod heat;
mod job;
mod key;
mod links;
pub mod local;
mod location;
mod locks;
pub mod logging;
mod migrate;
mod node;
pub mod output;
mod partitions;
mod policy;
pub mod progress;
mod quota;
mod replicas;
mod replication;
mod scrub;
pub mod server;
mod servers;
mod session;
mod site;
mod snapshot;
pub mod static_pv;
mod status;
mod support_bundle;
pub mod table;
pub mod text;
mod top;
mod volume;
pub mod volume_backup;

use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};

use crate::args::help::COMMAND_GROUPS;
use crate::args::{Args, Command, MetadataWhat};

/// Runs the command line of the plugin, and returns the exit code.
pub fn run() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    let first = words.get(1).and_then(|word| word.to_str()).map(str::to_owned);
    let args: Args = match args::from_words(words) {
        Ok(args) => args,
        Err(error) => match first.filter(|first| is_left_out(first, &error)) {
            Some(command) => return exit_code(Err(needs_holdfast(&command))),
            None => error.exit(),
        },
    };
    exit_code(logging::start().and_then(|()| dispatch(args.command)))
}

/// Whether the parser has refused `command` although `holdfast` has it.
fn is_left_out(command: &str, error: &clap::Error) -> bool {
    error.kind() == ErrorKind::InvalidSubcommand
        && error.get(ContextKind::InvalidSubcommand).is_some_and(|name| name.to_string() == command)
        && COMMAND_GROUPS.iter().any(|(_, names)| names.contains(&command))
}

/// Runs a command, or fails if only `holdfast` can.
pub fn dispatch(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Cert(args) => cert::run(&args.what),
        Command::Operator(args) => static_pv::run(&args.what),
        Command::Status(args) => status::run(&args),
        Command::Console(args) => console::run(&args),
        Command::Doctor(args) => Ok(doctor::run(&args)),
        Command::SupportBundle(args) => support_bundle::run(&args),
        Command::Top(args) => top::run(&args),
        Command::Volume(args) => volume::run(&args),
        Command::Snapshot(args) => snapshot::run(&args),
        Command::Backup(args) => volume_backup::run(&args, None),
        Command::Site(args) => site::run(&args),
        Command::Migrate(args) => migrate::run(&args),
        Command::Replication(args) => replication::run(&args),
        Command::Conflict(args) => conflict::run(&args),
        Command::Disk(args) => disk::run(&args),
        Command::Node(args) => node::run(&args),
        Command::Job(args) => job::run(&args),
        Command::Policy(args) => policy::run(&args),
        Command::Key(args) => key::run(&args),
        Command::Heat(args) => heat::run(&args),
        Command::Bucket(args) => bucket::run(&args.what),
        Command::Scrub(args) => scrub::run(&args),
        Command::Session(args) => session::run(&args),
        Command::Fsck(args) if args.server.data().is_some() => Err(needs_holdfast("fsck --data")),
        Command::Fsck(args) => check::fsck(&args),
        Command::Quota(args) => quota::run(&args),
        Command::Lock(args) => locks::run(&args),
        Command::Cache(what) => cache::run(&what),
        Command::Metadata(args) => match args.what {
            MetadataWhat::Backup(args) if args.server.data().is_some() => {
                Err(needs_holdfast("metadata backup --data"))
            }
            MetadataWhat::Backup(args) => backup::run(&args, None),
            MetadataWhat::Backups { server, protected: false, json } => backup::list(&server, json),
            MetadataWhat::Backups { server, protected: true, json } => {
                backup::protection::list(&server, json)
            }
            MetadataWhat::Release(args) => backup::protection::release(&args),
            MetadataWhat::Verify { file } => backup::describe(&file),
            MetadataWhat::Replicas { server, json } => replicas::list(&server, json),
            MetadataWhat::Partitions { server, count, json, yes } => {
                partitions::run(&server, count, json, yes)
            }
            MetadataWhat::Servers(args) => servers::run(&args),
            MetadataWhat::Remove { server, replicas, yes } => replicas::remove(&server, &replicas, yes),
            MetadataWhat::Export(_) => Err(needs_holdfast("metadata export")),
            MetadataWhat::Restore(_) => Err(needs_holdfast("metadata restore")),
            MetadataWhat::Serve(_) => Err(needs_holdfast("metadata serve")),
            MetadataWhat::Recover { .. } => Err(needs_holdfast("metadata recover")),
        },
    }
}

/// The exit code of a command that has ended. This is the only place that prints a command's error.
pub fn exit_code(done: anyhow::Result<ExitCode>) -> ExitCode {
    done.unwrap_or_else(|error| {
        output::note(text::sentence(&error));
        ExitCode::FAILURE
    })
}

fn needs_holdfast(command: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "`{command}` is not part of the kubectl plugin; run it with the `holdfast` command, on Linux"
    )
}
