//! The command line: the commands that `holdfast` and the kubectl plugin share, with one module for the arguments of each group.
//!
//! Doc comments on commands and flags are the help texts. `-h` shows the first paragraph, and `--help` shows all of them.
//! `cargo xtask docs` generates `docs/reference/commands.md` from them.
//!
//! A new command also needs an example in `args/examples.txt` and, at the top level, a group in `args/help.rs`. Use the verbs `list`,
//! `show`, `create`, `set` and `delete`; `cli/src/args/tests.rs` checks these rules. A released name stays, and the standard verb is
//! its alias.

use std::ffi::OsString;

use clap::{Parser, Subcommand};

mod admin;
mod bucket;
mod cache;
mod cert;
mod cluster;
mod conflict;
mod console;
mod disk;
mod doctor;
mod export;
pub mod help;
mod job;
mod key;
mod lock;
mod metadata;
mod migrate;
mod offline;
mod operator;
pub mod options;
pub mod parse;
pub mod platform;
mod quota;
mod replication;
mod respell;
mod session;
mod sizing;
mod snapshot;
#[cfg(test)]
mod tests;
pub mod token;
mod volume;
mod volume_backup;

pub use admin::{KubeArgs, ServerArg, StatusArgs, SyncArgs, TopArgs, TopColumn};
pub use bucket::{BucketArgs, BucketWhat, CacheArgs, HeatArgs, OrderArgs, RecoveryArgs, StoreArgs};
pub use cache::{CacheWhat, DropCacheArgs, ReadCacheArgs, WarmArgs};
pub use cert::{CertArgs, CertWhat, RoleArg};
pub use cluster::{ClusterArgs, EnrollArgs};
pub use conflict::{ConflictArgs, ConflictWhat, KeepArg};
pub use console::ConsoleArgs;
pub use disk::{DiskArgs, DiskWhat, NodeArgs, NodeWhat, StretchArgs};
pub use doctor::{DoctorArgs, SupportBundleArgs};
pub use export::ExportArgs;
pub use job::{JobArgs, JobWhat, PolicyArgs, PolicyWhat, Rate, ScrubArgs, ScrubWhat};
pub use key::{KeyArgs, KeyWhat};
pub use lock::{LockArgs, LockWhat};
pub use metadata::{
    BackupArgs, MetadataArgs, MetadataWhat, ReleaseArgs, RestoreArgs, ServeMetadataArgs, ServersArgs, sets_of,
};
pub use migrate::{MigrateArgs, MigrateCopyArgs, SelectionArgs};
pub use offline::{DumpArgs, DumpWhat, FsckArgs};
pub use operator::{OperatorArgs, OperatorWhat};
pub use quota::{Limit, OwnerArg, QuotaArgs, QuotaOf, QuotaWhat};
pub use replication::{
    Named, ReplicationArgs, ReplicationWhat, ReplicatorArgs, SiteArgs, SiteRoleArg, SiteWhat,
};
pub use session::{SessionArgs, SessionWhat};
pub use sizing::SizingArgs;
pub use snapshot::{SnapshotArgs, SnapshotName, SnapshotWhat};
pub use token::{JoinArgs, TokenArgs, TokenWhat};
pub use volume::{CloneSource, VolumeArgs, VolumeSize, VolumeTarget, VolumeWhat};
pub use volume_backup::{
    AddTargetArgs, BackupFilesArgs, BackupMountArgs, BackupName, BackupRestoreArgs, ClaimArgs, Lock, Moment,
    PlanWhat, RestoreAllArgs, SourceArgs, TargetWhat, TimesArgs, VolumeBackupArgs, VolumeBackupWhat,
};

/// Administer Holdfast on Kubernetes.
#[derive(Parser, Debug)]
#[command(name = "holdfast", version, max_term_width = 100)]
pub struct Args {
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Parses the command line of `holdfast` or of the plugin, including the program's name. The help is returned as an error, as
/// usual with clap.
pub fn from_words<A: Parser>(mut words: Vec<OsString>) -> Result<A, clap::Error> {
    let mut command = help::command::<A>();
    respell::move_connection_flags(&mut words, &command);
    if words.get(1).is_some_and(|word| word == "quota") {
        quota::accept_volume_name(&mut words);
    }
    let mut matches = command.try_get_matches_from_mut(&words).or_else(|error| {
        let respelled = respell::with_declared_booleans(&words);
        respelled.and_then(|words| help::command::<A>().try_get_matches_from(words).ok()).ok_or(error)
    })?;
    A::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

/// The commands of both programs.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show the certificates of a cluster, rotate its CA, or issue certificates.
    Cert(CertArgs),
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
    /// Connect this cluster to other sites, for replication.
    Site(SiteArgs),
    /// Replicate volumes to another site, and fail over to it.
    Replication(ReplicationArgs),
    /// List and resolve the conflicts of two-way replication.
    Conflict(ConflictArgs),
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
    /// Control the scrub, which periodically verifies all stored data.
    Scrub(ScrubArgs),
    /// List which nodes have mounted each volume, or evict a mount.
    Session(SessionArgs),
    /// Check the metadata and all stored data of a data directory.
    ///
    /// The directory of a running `holdfast up` or metadata leader is checked for files that lack copies. Stop `holdfast up`
    /// to verify checksums too, or a replica or an agent to check its contents. The check changes nothing, and exits with code 1
    /// if it finds a problem. Without --data, it checks the cluster of the kubeconfig.
    Fsck(FsckArgs),
    /// Manage byte and inode quotas of directories, users, groups and volumes.
    Quota(QuotaArgs),
    /// Inspect file locks on shared volumes.
    Lock(LockArgs),
    /// Fill or empty the read cache of nodes.
    #[command(subcommand)]
    Cache(CacheWhat),
    /// Run, back up, restore and manage the metadata service.
    Metadata(MetadataArgs),
}
