//! `holdfast up`: a holder process that keeps the mounts open, and a restartable engine process that does the work.
//!
//! [`run`] validates the arguments and execs the holder ([`hold`]). The holder mounts, keeps every file descriptor, and
//! restarts the engine ([`serve`]) whenever it dies. The engine combines the metadata service, the node agent and the
//! client. docs/design/takeover.md explains the design.

mod admin;
mod backups;
mod engine;
mod first;
mod holding;
mod last_flush;
mod pages;
mod parts;
mod report;
mod sizes;
mod validate;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, bail};
use daemon::data_dir::{admin_socket, holder_socket, is_in_use, socket_path};
use daemon::runtime::on_this_thread;
use daemon::tuning::Tuning;
use node_agent::disks;

use crate::args::{MountArg, UpArgs};
use crate::local;

pub use self::engine::serve;
pub use self::holding::hold;

/// Serves until a signal arrives or the last mount is unmounted, then flushes all buffered writes.
pub fn run(args: &UpArgs) -> anyhow::Result<ExitCode> {
    args.check_usage().unwrap_or_else(|error| error.exit());
    if args.run.is_some() {
        join(args)?;
        return first::run();
    }
    let begin = match is_without_holder(&args.data) {
        true => {
            is_mounted_there(args)?;
            vec![OsString::from("--begin=adopt")]
        }
        false => {
            check(args)?;
            join(args)?;
            Vec::new()
        }
    };
    process::close_files_on_exec();
    let program = std::env::current_exe().context("cannot locate the holdfast binary")?;
    // The holder lives as long as the mounts, and a fresh process uses the least memory.
    let error = Command::new(program).arg("holder").args(begin).args(words()).exec();
    Err(error).context("cannot start the holder")
}

// These methods are not in `args`, because they read the data directory.
impl UpArgs {
    /// Whether this process is a client of a cluster.
    fn is_client(&self) -> bool {
        self.cluster.is_some() || self.joining.join.is_some() || crate::join::is_client(&self.data)
    }

    /// Checks the flags whose validity depends on whether the data directory has joined a cluster.
    fn check_usage(&self) -> Result<(), clap::Error> {
        let why = match self.is_client() {
            false if self.joining.node.is_some() => "--node requires --join\n",
            true if self.store.bucket.is_some() || self.allow_missing_disks => {
                "--bucket and --allow-missing-disks cannot be used on a client of a cluster\n"
            }
            false if self.reads.bytes() > 0 && self.store.bucket.is_none() => {
                "--read-cache requires --metadata, --join or --bucket; without them, all data is on this machine's disks\n"
            }
            _ => return Ok(()),
        };
        Err(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, why))
    }
}

/// Joins by token before anything is mounted, so that engines only have to load the certificate.
fn join(args: &UpArgs) -> anyhow::Result<()> {
    if args.cluster.is_none() && args.is_client() {
        crate::join::prepare(&args.data, &args.joining, identity::Role::Client)?;
    }
    Ok(())
}

/// The original arguments of `up`, also when called in the holder.
fn words() -> impl Iterator<Item = OsString> {
    std::env::args_os().skip(2).skip_while(|word| word.to_string_lossy().starts_with("--begin="))
}

/// Validates as much as possible before anything is created or mounted.
fn check(args: &UpArgs) -> anyhow::Result<()> {
    args.key_file.as_deref().map(client::read_key_file).transpose()?;
    crate::bucket_access::options(&args.store, Some(&args.recovery), None)?;
    let (tuning, plan) = (Tuning::from_env()?, validate::plan(args)?);
    on_this_thread()?.block_on(async {
        match &plan.dir {
            None => {
                must_have_no_copy(args, &tuning).await?;
                disks::look(&plan.disks.plans, &tuning).await
            }
            Some(dir) if plan.disks.copies == 1 => disks::check(dir, &plan.disks.plans, &tuning).await,
            Some(_) => Ok(()),
        }
    })
}

/// Rejects a new data directory for disks that can bring their own back.
async fn must_have_no_copy(args: &UpArgs, tuning: &Tuning) -> anyhow::Result<()> {
    let (mut flags, mut has_copy) = (String::new(), false);
    for disk in &args.disks {
        if let Some(is_there) = recovery::restore::has_copy_of_machine(disk.clone(), tuning).await {
            has_copy |= is_there;
            flags.push_str(&format!(" --disk {}", disk.display()));
        }
    }
    let data = args.data.display();
    anyhow::ensure!(
        !has_copy,
        "{data} is new, but its disks belong to an existing filesystem; if the disk with its data directory is only not \
         mounted, mount it; if that disk is lost, run `holdfast metadata restore{flags} --data {data}`"
    );
    Ok(())
}

/// Whether an engine serves the data directory whose holder is dead.
fn is_without_holder(data: &Path) -> bool {
    let socket = socket_path(holder_socket(data));
    is_in_use(data) && holder::HolderClient::connect(&socket, holder::Role::Standby).is_err() && {
        // A process that is still starting has neither socket.
        std::os::unix::net::UnixStream::connect(socket_path(admin_socket(data))).is_ok()
    }
}

/// Checks that the arguments include every mount of the running engine, which the new holder will adopt.
fn is_mounted_there(args: &UpArgs) -> anyhow::Result<()> {
    let report = on_this_thread()?.block_on(local::ask(&args.data))?;
    if report.mounts.is_empty() {
        bail!(
            "{} is in use by process {}, which serves a cluster from it; choose another --data directory, \
             or stop that process first",
            args.data.display(),
            report.pid
        );
    }
    let mut asked = Vec::new();
    for MountArg { volume, dir } in &args.mounts {
        // This does not hang, because the engine is serving.
        asked.push((volume.clone(), dir.canonicalize().context("cannot resolve the mount point")?));
    }
    let there: Vec<_> = report.mounts.into_iter().map(|mount| (mount.volume, mount.dir)).collect();
    // One that was unmounted meanwhile comes back at the next start.
    if there.iter().any(|mount| !asked.contains(mount)) {
        let there = there.iter().map(|(volume, dir)| format!("--mount {volume}={}", dir.display()));
        bail!(
            "{} is in use by process {}; pass {} to keep serving its mounts, or stop it first",
            args.data.display(),
            report.pid,
            there.collect::<Vec<_>>().join(" ")
        );
    }
    Ok(())
}
