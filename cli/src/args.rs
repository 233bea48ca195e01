//! The command line: the list of commands, with one module for the arguments of each group.
//!
//! Doc comments on commands and flags are the help texts. `-h` shows the first paragraph, and `--help` shows all of them.
//! `cargo xtask docs` generates `docs/reference/commands.md` from them.
//!
//! A new command also needs an example in `args/examples.txt` and, at the top level, a group in `args/help.rs`. Use the verbs `list`,
//! `show`, `create`, `set` and `delete`; `args/tests.rs` checks these rules. A released name stays, and the standard verb is its alias.

use std::ffi::OsString;

use clap::{FromArgMatches, Parser, Subcommand};

mod admin;
mod bench;
mod bucket;
mod cache;
mod cert;
mod cluster;
mod conflict;
mod console;
mod csi;
mod devices;
mod disk;
mod doctor;
mod export;
mod gateway;
mod help;
mod job;
mod key;
mod lock;
mod metadata;
mod migrate;
mod offline;
mod operator;
mod options;
mod parse;
pub mod platform;
mod quota;
mod rebuild;
#[cfg(test)]
mod reference;
mod replication;
mod respell;
mod session;
mod sizing;
mod snapshot;
#[cfg(test)]
mod tests;
mod token;
mod up;
mod volume;
mod volume_backup;

pub use admin::{KubeArgs, ServerArg, StatusArgs, SyncArgs, TopArgs, TopColumn};
pub use bench::{BenchArgs, BenchCommitsArgs, BenchFloorArgs};
pub use bucket::{BucketArgs, BucketWhat, CacheArgs, HeatArgs, OrderArgs, RecoveryArgs, StoreArgs};
pub use cache::{CacheWhat, DropCacheArgs, ReadCacheArgs, WarmArgs};
pub use cert::{CertArgs, CertWhat, RoleArg};
pub use cluster::{AgentArgs, ClusterArgs, EnrollArgs};
pub use conflict::{ConflictArgs, ConflictWhat, KeepArg};
pub use console::ConsoleArgs;
pub use csi::CsiDriverArgs;
pub use devices::DeviceArgs;
pub use disk::{DiskArgs, DiskWhat, NodeArgs, NodeWhat, StretchArgs};
pub use doctor::{DoctorArgs, SupportBundleArgs};
pub use export::ExportArgs;
pub use gateway::{
    CommonGatewayArgs, ExportArg, Exporting, GatewayArgs, GatewayWhat, KeySource, NfsArgs, NfsClientArgs,
    NfsDataArgs, S3Args, SmbArgs,
};
pub use job::{JobArgs, JobWhat, PolicyArgs, PolicyWhat, Rate, ScrubArgs, ScrubWhat};
pub use key::{KeyArgs, KeyWhat};
pub use lock::{LockArgs, LockWhat};
pub use metadata::{BackupArgs, MetadataArgs, MetadataWhat, ReleaseArgs, RestoreArgs, ServeMetadataArgs};
pub use migrate::{MigrateArgs, MigrateCopyArgs, SelectionArgs};
pub use offline::{DumpArgs, DumpWhat, FsckArgs};
pub use operator::{OperatorArgs, OperatorWhat};
pub use quota::{Limit, OwnerArg, QuotaArgs, QuotaOf, QuotaWhat};
pub use rebuild::RebuildArgs;
pub use replication::{
    Named, ReplicationArgs, ReplicationWhat, ReplicatorArgs, SiteArgs, SiteRoleArg, SiteWhat,
};
pub use session::{SessionArgs, SessionWhat};
pub use sizing::SizingArgs;
pub use snapshot::{SnapshotArgs, SnapshotName, SnapshotWhat};
pub use token::{JoinArgs, TokenArgs, TokenWhat};
pub use up::{Begin, ClientArgs, ClientWhat, HolderArgs, MountArg, UpArgs};
pub use volume::{CloneSource, VolumeArgs, VolumeSize, VolumeTarget, VolumeWhat};
pub use volume_backup::{
    AddTargetArgs, BackupFilesArgs, BackupMountArgs, BackupName, BackupRestoreArgs, ClaimArgs, Lock, Moment,
    PlanWhat, RestoreAllArgs, SourceArgs, TargetWhat, TimesArgs, VolumeBackupArgs, VolumeBackupWhat,
};

/// Holdfast: a shared POSIX filesystem on your own disks.
#[derive(Parser, Debug)]
#[command(name = "holdfast", version, max_term_width = 100)]
pub struct Args {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Parses a command line, including the program's name. The help is returned as an error, as usual with clap.
    pub fn from_words(mut words: Vec<OsString>) -> Result<Args, clap::Error> {
        let mut command = help::command();
        respell::move_connection_flags(&mut words, &command);
        if words.get(1).is_some_and(|word| word == "quota") {
            quota::accept_volume_name(&mut words);
        }
        let mut matches = command.try_get_matches_from_mut(&words).or_else(|error| {
            let respelled = respell::with_declared_booleans(&words);
            respelled.and_then(|words| help::command().try_get_matches_from(words).ok()).ok_or(error)
        })?;
        Args::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
    }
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
    /// Show the certificates of a cluster, rotate its CA, or issue certificates.
    Cert(CertArgs),
    /// Create, list and revoke the tokens with which machines join a cluster.
    Token(TokenArgs),
    /// Run the Kubernetes CSI driver, csi.holdfast.io.
    ///
    /// The Helm chart starts this command on every node. It runs until it receives SIGINT or SIGTERM.
    CsiDriver(CsiDriverArgs),
    /// Run the Kubernetes operator or one of its tools.
    Operator(OperatorArgs),
    /// Show the status of a cluster or of a running Holdfast process.
    Status(StatusArgs),
    /// Show the busiest volumes, and refresh the list until interrupted.
    ///
    /// Reads that the kernel serves from its page cache are not counted.
    Top(TopArgs),
    /// Check an installation, and show each problem with its cause and remedy.
    ///
    /// The command changes nothing. It exits with code 0 if it finds nothing, 1 for warnings, and 2 for failures.
    Doctor(DoctorArgs),
    /// Collect findings, status, resources, events, metrics and logs in one archive.
    ///
    /// The archive contains no Secrets, keys or file contents, but logs may name files. It lists what could not be collected.
    SupportBundle(SupportBundleArgs),
    /// Serve the web console on this machine, and print a link to it.
    ///
    /// The console listens only on 127.0.0.1, and has the same access as your other commands. It runs until it
    /// receives SIGINT or SIGTERM.
    Console(ConsoleArgs),
    /// List, show, create, change, clone, delete and recover volumes.
    Volume(VolumeArgs),
    /// Create, list, compare, roll back to and delete snapshots.
    Snapshot(SnapshotArgs),
    /// Back up volumes to an S3 bucket, and restore volumes or single files.
    ///
    /// With --bucket, the commands list, show, ls, extract and verify need no cluster. For backups of the metadata, see
    /// `holdfast metadata backup`.
    Backup(Box<VolumeBackupArgs>),
    /// Move a claim into Holdfast, or to another of its StorageClasses.
    ///
    /// The command copies the files while the application runs. Then stop the application, and repeat the command with --finish.
    /// The claim keeps its name, and the old volume is kept unchanged. After an interruption, repeat the same command.
    Migrate(MigrateArgs),
    /// Copy the files of a migration, in its pod (internal).
    #[command(hide = true)]
    MigrateCopy(MigrateCopyArgs),
    /// Connect this cluster to other sites, for replication.
    Site(SiteArgs),
    /// Replicate volumes to another site, and fail over to it.
    Replication(ReplicationArgs),
    /// List and resolve the conflicts of two-way replication.
    Conflict(ConflictArgs),
    /// Transfer replicated volumes between this cluster and other sites.
    ///
    /// Each site runs one replicator. It runs until it receives SIGINT or SIGTERM.
    Replicator(ReplicatorArgs),
    /// List, drain, retire and rebalance disks.
    Disk(DiskArgs),
    /// List storage nodes, prepare them for a shutdown, and set their zones.
    Node(NodeArgs),
    /// Follow and control the jobs that move data.
    Job(JobArgs),
    /// Show or change the storage policy of a volume.
    Policy(PolicyArgs),
    /// List, restore or delete the earlier keys of an encrypted volume.
    Key(KeyArgs),
    /// Show how much data of each volume is hot, warm, cold or only in the bucket.
    Heat(HeatArgs),
    /// Show or test the S3 bucket, take it over, or change its recovery key.
    Bucket(BucketArgs),
    /// Rebuild a cluster from its bucket after the loss of all disks and metadata.
    ///
    /// The command restores the newest recovery point, with all volumes and snapshots, and takes the bucket over from the old
    /// cluster. It asks first; without a terminal, it fails if the old cluster is running. File data stays in the bucket and is read
    /// from there. The exit code is 1 if objects are missing from the bucket; the directory is still usable.
    ///
    /// If the disks are intact, use `holdfast metadata restore --bucket` instead.
    Rebuild(RebuildArgs),
    /// Control the scrub, which periodically verifies all stored data.
    Scrub(ScrubArgs),
    /// List which nodes have mounted each volume, or evict a mount.
    Session(SessionArgs),
    /// Check the metadata and all stored data of a data directory.
    ///
    /// On one machine, stop `holdfast up` first. In a cluster, give the directory of the running metadata leader
    /// to check that every file has its copies, or the directory of a stopped replica or agent to check its contents. The
    /// check changes nothing, and exits with code 1 if it finds a problem. Without --data, it checks the cluster of the kubeconfig.
    Fsck(FsckArgs),
    /// Print the on-disk structures of a data directory.
    ///
    /// Stop the process that uses the directory first, and give either a subcommand or --map. The command
    /// changes nothing.
    Dump(DumpArgs),
    /// Manage byte and inode quotas of directories, users, groups and volumes.
    Quota(QuotaArgs),
    /// Inspect file locks on shared volumes.
    Lock(LockArgs),
    /// Make all earlier writes to a mount durable.
    ///
    /// Use this command instead of sync(1) or syncfs(2), which Linux 7.3 and older do not pass on.
    Sync(SyncArgs),
    /// Fill or empty the read cache of nodes.
    #[command(subcommand)]
    Cache(CacheWhat),
    /// Run, back up, restore and manage the metadata service.
    Metadata(MetadataArgs),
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
}
