//! The command line: the list of commands, with one module for the arguments of each group.
//!
//! Doc comments on commands and flags are the help texts. `-h` shows the first paragraph, and `--help` shows all of them.

use clap::{Parser, Subcommand};

mod admin;
mod bench;
mod cert;
mod cluster;
mod csi;
mod lock;
mod metadata;
mod offline;
mod operator;
mod parse;
mod quota;
mod session;
mod up;

pub use admin::{DiskArgs, DiskWhat, StatusArgs, SyncArgs};
pub use bench::{BenchArgs, BenchCommitsArgs, BenchFloorArgs};
pub use cert::{CertArgs, CertWhat, RoleArg};
pub use cluster::{AgentArgs, ClusterArgs, EnrollArgs};
pub use csi::CsiDriverArgs;
pub use lock::{LockArgs, LockWhat};
pub use metadata::{BackupArgs, MetadataArgs, MetadataWhat, RestoreArgs, ServeMetadataArgs};
pub use offline::{DumpArgs, DumpWhat, FsckArgs};
pub use operator::{OperatorArgs, OperatorWhat};
pub use quota::{Limit, QuotaArgs, QuotaOf, QuotaWhat};
pub use session::{SessionArgs, SessionWhat};
pub use up::{Begin, ClientArgs, ClientWhat, HolderArgs, MountArg, UpArgs};

/// Holdfast: a shared POSIX filesystem on your own disks.
#[derive(Parser, Debug)]
#[command(name = "holdfast", version, max_term_width = 100)]
pub struct Args {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Serve a filesystem from a data directory until SIGINT or SIGTERM.
    Up(UpArgs),
    /// Keep the mounts of `up` while engines come and go: `up` becomes this.
    #[command(hide = true)]
    Holder(HolderArgs),
    /// Serve what a holder keeps: it starts this.
    #[command(hide = true)]
    Engine(UpArgs),
    /// The mounts of a running `up`: have a newer program take them over.
    Client(ClientArgs),
    /// Serve the disks of this node to a cluster, until SIGINT or SIGTERM.
    Agent(AgentArgs),
    /// The certificates by which the processes of a cluster know each other.
    Cert(CertArgs),
    /// Make volumes for Kubernetes and mount them in its pods: the driver csi.holdfast.io, until SIGINT or SIGTERM.
    CsiDriver(CsiDriverArgs),
    /// Keep a cluster on Kubernetes as its resources say.
    Operator(OperatorArgs),
    /// Show how a running `up` does.
    Status(StatusArgs),
    /// The disks of a running `up`: list them, or give one up.
    Disk(DiskArgs),
    /// The nodes that have volumes mounted: list them, or take a volume from one.
    Session(SessionArgs),
    /// Check every row and every stored byte of a stopped data directory; changes nothing.
    Fsck(FsckArgs),
    /// Print what a stopped data directory holds, format by format; changes nothing.
    Dump(DumpArgs),
    /// Limit a directory, or the volume, of a running `up` in bytes and inodes.
    Quota(QuotaArgs),
    /// The locks of programs on files, of volumes that have several mounts.
    Lock(LockArgs),
    /// Make everything durable that was written to a mount before: sync(1) and syncfs(2) do not reach it.
    Sync(SyncArgs),
    /// Back up and restore the metadata, which files there are and where their data lie; or serve them to a cluster.
    Metadata(MetadataArgs),
    /// Measure a mount beside a plain directory and beside what FUSE itself allows.
    Bench(BenchArgs),
    /// Serve one of the filesystems that `bench` measures beside the mount, until standard input ends.
    #[command(hide = true)]
    BenchFloor(BenchFloorArgs),
    /// Measure commits of a cluster's metadata, and print them as JSON.
    #[command(hide = true)]
    BenchCommits(BenchCommitsArgs),
}

#[cfg(test)]
mod tests {
    use super::Args;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }
}
