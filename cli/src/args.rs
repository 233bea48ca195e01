//! The command line of `holdfast`: the commands that the kubectl plugin lacks. [`plugin::args`] has the others, and says what a new
//! command needs.

use clap::{Parser, Subcommand};

mod agent;
mod bench;
mod csi;
mod devices;
mod gateway;
mod rebuild;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
mod up;

pub use agent::AgentArgs;
pub use bench::{BenchArgs, BenchCommitsArgs, BenchFloorArgs};
pub use csi::CsiDriverArgs;
pub use devices::DeviceArgs;
pub use gateway::{
    CommonGatewayArgs, ExportArg, Exporting, GatewayArgs, GatewayWhat, KeySource, NfsArgs, NfsClientArgs,
    NfsDataArgs, S3Args, SmbArgs,
};
pub use plugin::args::{
    BackupFilesArgs, BackupMountArgs, BackupName, CacheArgs, ClusterArgs, Command as Shared, DumpArgs,
    DumpWhat, EnrollArgs, ExportArgs, FsckArgs, JoinArgs, MetadataArgs, MetadataWhat, MigrateCopyArgs,
    OperatorWhat, ReadCacheArgs, RecoveryArgs, ReplicatorArgs, RestoreArgs, ServeMetadataArgs, SizingArgs,
    StoreArgs, SyncArgs, TokenArgs, TokenWhat, WarmArgs, options, parse, platform, token,
};
pub use rebuild::RebuildArgs;
pub use up::{Begin, ClientArgs, ClientWhat, HolderArgs, MountArg, UpArgs};

/// Holdfast: a shared POSIX filesystem on your own disks.
#[derive(Parser, Debug)]
#[command(name = "holdfast", version, max_term_width = 100)]
pub struct Args {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands of `holdfast`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Mount and serve volumes, on one machine or as a client of a cluster.
    ///
    /// Outside a cluster, this process stores all data and metadata itself. It runs until it receives SIGINT
    /// or SIGTERM.
    Up(UpArgs),
    /// Keep the mounts of `up` open while engines restart (internal).
    #[command(hide = true)]
    Holder(HolderArgs),
    /// Serve the mounts of a holder (internal).
    #[command(hide = true)]
    Engine(UpArgs),
    /// Manage a running `holdfast up`.
    Client(ClientArgs),
    /// Serve this node's disks to a cluster.
    ///
    /// Runs until it receives SIGINT or SIGTERM.
    Agent(Box<AgentArgs>),
    /// Serve volumes over S3, NFS or SMB.
    ///
    /// Runs until it receives SIGINT or SIGTERM.
    Gateway(Box<GatewayArgs>),
    /// Create, list and revoke the tokens with which machines join a cluster.
    Token(TokenArgs),
    /// Run the Kubernetes CSI driver, csi.holdfast.io.
    ///
    /// The Helm chart starts this command on every node. It runs until it receives SIGINT or SIGTERM.
    CsiDriver(CsiDriverArgs),
    /// Copy the files of a migration, in its pod (internal).
    #[command(hide = true)]
    MigrateCopy(MigrateCopyArgs),
    /// Transfer replicated volumes between this cluster and other sites.
    ///
    /// Each site runs one replicator. It runs until it receives SIGINT or SIGTERM.
    Replicator(ReplicatorArgs),
    /// Rebuild a cluster from its bucket after the loss of all disks and metadata.
    ///
    /// The command restores the newest recovery point, with all volumes and snapshots, and takes the bucket over from the old
    /// cluster. It asks first; without a terminal, it fails if the old cluster is running. File data stays in the bucket and is read
    /// from there. The exit code is 1 if objects are missing from the bucket; the directory is still usable.
    ///
    /// If the disks are intact, use `holdfast metadata restore --bucket` instead.
    Rebuild(RebuildArgs),
    /// Print the on-disk structures of a data directory.
    ///
    /// Stop the process that uses the directory first, and give either a subcommand or --map. The command
    /// changes nothing.
    Dump(DumpArgs),
    /// Make all earlier writes to a mount durable.
    ///
    /// It does what `sync -f` does, and on every mount includes the files that are still open or mapped.
    Sync(SyncArgs),
    /// Benchmark a mount against a plain directory and FUSE baselines.
    ///
    /// The exit code is 0 even if a result misses its goal.
    Bench(BenchArgs),
    /// Serve a FUSE baseline for `bench` until standard input closes (internal).
    #[command(hide = true)]
    BenchFloor(BenchFloorArgs),
    /// Benchmark metadata commits in a cluster and print the results as JSON.
    #[command(hide = true)]
    BenchCommits(BenchCommitsArgs),
    /// The commands that the kubectl plugin has too.
    #[command(flatten)]
    Shared(Shared),
}
