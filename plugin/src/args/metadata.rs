//! Arguments of `metadata`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::EnrollArgs;
use super::parse::{address, days_up_to, host_and_port, minutes_up_to, protected_days, servers_around_slash};

/// Arguments of `metadata`.
#[derive(Parser, Debug)]
pub struct MetadataArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub what: MetadataWhat,
}

/// The subcommands of `metadata`.
#[derive(Subcommand, Debug)]
pub enum MetadataWhat {
    /// Write a consistent backup of all metadata to a file.
    ///
    /// Works whether or not the data directory is in use. The backup does not contain file data, except for
    /// small files (up to 4 KiB) that are stored in the metadata.
    #[command(visible_alias = "create-backup")]
    Backup(BackupArgs),
    /// List the scheduled backups of the metadata leader, or of the replica that --data names.
    #[command(visible_alias = "list-backups")]
    Backups {
        /// The server.
        #[command(flatten)]
        server: super::ServerArg,
        /// List all protected backups instead, including manual ones, and the space that they hold.
        #[arg(long)]
        protected: bool,
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// End the protection of backups, to free the space that they hold.
    ///
    /// The backup files are kept. Compaction and deduplication may then free data that a restore of them would need. A backup
    /// cannot be protected again.
    Release(ReleaseArgs),
    /// Export the names and attributes of all files as Parquet tables, with views for DuckDB.
    ///
    /// Reads a backup file, a running or stopped data directory, or the cluster of the kubeconfig. The export
    /// is a consistent view of one moment, and contains no file data.
    Export(super::ExportArgs),
    /// Run a replica of a cluster's metadata service.
    ///
    /// Runs until it receives SIGINT or SIGTERM.
    Serve(Box<ServeMetadataArgs>),
    /// List the metadata replicas, and show which one leads and which ones lag.
    ///
    /// --data may name any running replica.
    #[command(visible_alias = "list-replicas")]
    Replicas {
        /// The server.
        #[command(flatten)]
        server: super::ServerArg,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// List the metadata partitions, or add more.
    ///
    /// Each partition is a Raft group with some of the volumes, and their leaders are spread over the replicas.
    /// Existing volumes stay where they are.
    #[command(visible_alias = "list-partitions")]
    Partitions {
        /// The server.
        #[command(flatten)]
        server: super::ServerArg,

        /// Grow to this many partitions, and wait until they are ready. Partitions in use cannot be removed.
        ///
        /// A lower number withdraws the request for partitions that are still starting.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
        count: Option<u8>,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// List the sets of metadata servers, or add and remove sets.
    ///
    /// Each partition is stored by one set of 3 or 5 servers. Partitions move while they are in use, one at a time, until all sets
    /// have about as many.
    #[command(visible_alias = "list-servers")]
    Servers(ServersArgs),
    /// Permanently remove metadata replicas from the cluster.
    ///
    /// 1, 3 or 5 replicas must remain. You do not need this command to replace a lost replica: start a new
    /// one at the same address with an empty data directory.
    #[command(visible_alias = "delete-replicas")]
    Remove {
        /// The server.
        #[command(flatten)]
        server: super::ServerArg,

        /// Addresses or IDs of the replicas to remove, as shown by `holdfast metadata replicas`.
        #[arg(required = true, value_name = "REPLICA")]
        replicas: Vec<String>,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Recover from a permanent loss of quorum by making one replica the only replica.
    ///
    /// Changes that reached only the other replicas are lost. Stop all surviving replicas first, and choose
    /// the one with the longest log. `holdfast dump --data DIR log` prints the log.
    Recover {
        /// Data directory of the stopped replica to keep.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,

        /// Data directory of another stopped server, or a copy of it; repeat the flag for one server of each further set.
        ///
        /// Each partition is copied from the directory that has its longest log.
        #[arg(long, value_name = "DIR")]
        partitions_from: Vec<PathBuf>,

        /// Confirm that the other replicas will never start again with their current data.
        ///
        /// Move their data directories away before you restart them.
        #[arg(long, required = true)]
        give_up_others: bool,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Replace the metadata of a data directory with a backup, or with the newest recovery point of its bucket.
    ///
    /// Files return to their state at the time of the backup, but data that has been freed since is not
    /// restored. On one machine, the command lists the affected files. In a cluster, stop all replicas, restore
    /// one, and start the others with empty data directories. The previous metadata is kept in the data
    /// directory as meta.replaced-N.
    Restore(RestoreArgs),
    /// Verify the checksums of a backup, and print its cluster and time.
    Verify {
        /// Backup file, from `holdfast metadata backup` or --backup-dir.
        file: PathBuf,
    },
}

/// Arguments of `metadata servers`.
#[derive(Parser, Debug)]
pub struct ServersArgs {
    /// Use these sets, and wait until the partitions have moved.
    ///
    /// Separate the sets by slashes, and begin with set 0, as in `holdfast metadata serve --replicas`. Sets that are omitted at
    /// the end are emptied and removed. The cluster needs at least one partition for each set.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = servers_around_slash)]
    pub sets: Vec<String>,

    /// Begin no further move; a running one continues.
    #[arg(long, conflicts_with_all = ["resume", "cancel_move"])]
    pub pause: bool,

    /// End the pause, and wait until the partitions have moved.
    #[arg(long, conflicts_with = "cancel_move")]
    pub resume: bool,

    /// Return the partition that is moving to its former set, and pause.
    #[arg(long)]
    pub cancel_move: bool,

    /// Return at once instead of waiting for the moves.
    #[arg(long)]
    pub no_wait: bool,

    /// Print JSON instead of a table.
    #[arg(long)]
    pub json: bool,

    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,
}

/// The sets in the values of --replicas or --sets, which were split at commas.
pub fn sets_of(values: &[String]) -> Vec<Vec<String>> {
    let set = |set: &str| set.split(',').map(str::to_owned).collect();
    values.join(",").split_terminator('/').map(set).collect()
}

/// Arguments of `metadata serve`.
#[derive(Parser, Debug)]
#[command(mut_arg("bucket", |arg| arg.requires("recovery_key")))]
pub struct ServeMetadataArgs {
    /// Data directory of this replica; created if missing.
    ///
    /// Give the data directory of a stopped standalone `holdfast up` to use its metadata for a cluster.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// IP address and port to listen on, for example 10.0.0.1:7400 or `[fd00::1]:7400`.
    ///
    /// Required with --init and --certs.
    ///
    /// [default: port 7400 on the address from which this machine reaches the cluster]
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub listen: Option<SocketAddr>,

    /// Addresses of all 3 or 5 replicas, including this one, separated by commas.
    ///
    /// Run each replica on a different node. New replicas join the existing cluster, or form a new cluster
    /// once all of them are running. Omit this flag to run a single replica, or with --init and --join.
    ///
    /// With several sets of servers, separate the sets by slashes. A server outside the first set stores the partitions that
    /// `holdfast metadata servers` gives to its set; it needs this flag also with --join.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = servers_around_slash)]
    pub replicas: Vec<String>,

    /// Address at which the other replicas reach this one [default: the --listen address].
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub advertise: Option<String>,

    /// Position of this replica in --replicas, counted from 0.
    ///
    /// Use instead of --advertise, for example with the ordinal of a StatefulSet pod.
    #[arg(long, value_name = "N", requires = "replicas", conflicts_with = "advertise")]
    pub replica: Option<u8>,

    /// Directory with this process's certificate, which must have the `metadata` role.
    #[arg(long, value_name = "DIR", requires = "listen")]
    pub certs: Option<PathBuf>,

    /// Create a cluster with its own CA, which other processes then join by token.
    ///
    /// Existing metadata in the data directory is kept. The flag has no effect at later starts.
    #[arg(long, requires = "listen", conflicts_with_all = ["certs", "enroll", "join", "replicas"])]
    pub init: bool,

    /// With --init: copy the cluster's existing CA from DIR instead of creating one.
    ///
    /// Use it after a restore, or to switch from --certs.
    #[arg(long, value_name = "DIR", requires = "init", conflicts_with_all = ["certs", "join"])]
    pub ca: Option<PathBuf>,

    /// The token with which to join.
    #[command(flatten)]
    pub joining: super::JoinArgs,

    /// The source of the certificate on Kubernetes.
    #[command(flatten)]
    pub enroll: EnrollArgs,

    /// Provision volumes for a local CSI driver, through sockets in DIR.
    #[arg(long, value_name = "DIR")]
    pub run: Option<PathBuf>,

    /// Scrub all data every DAYS days (1 to 365) and report corruption.
    #[arg(long, visible_alias = "scrub-period", value_name = "DAYS", default_value_t = 7, value_parser = days_up_to(365))]
    pub scrub_days: u16,

    /// Keep no copies of the metadata on the agents' disks, although there is only one replica.
    ///
    /// Use it if the storage nodes must not see names and small files. The replica's disk then needs backups.
    /// HOLDFAST_NO_DISK_COPIES=true does the same.
    #[arg(long)]
    pub no_disk_copies: bool,

    /// Keep the feature level for this long after an upgrade, so that it can be rolled back.
    ///
    /// [default: HOLDFAST_ROLLBACK_WINDOW, or 1h]
    #[arg(long, value_name = "DURATION", value_parser = super::platform::window)]
    pub rollback_window: Option<std::time::Duration>,

    /// Accept a data directory in memory, as on tmpfs, although a reboot erases it.
    ///
    /// HOLDFAST_ALLOW_VOLATILE=true does the same.
    #[arg(long)]
    pub allow_volatile: bool,

    /// Serve /metrics, /healthz and /readyz on this address, for example 127.0.0.1:7490.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,

    /// The threads and the memory.
    #[command(flatten)]
    pub sizing: super::SizingArgs,

    /// Write scheduled metadata backups to DIR; created if missing.
    ///
    /// Give each replica its own directory, on a different disk from --data.
    #[arg(long, value_name = "DIR")]
    pub backup_dir: Option<PathBuf>,

    /// Write a backup every MINUTES minutes (1 to 10080).
    #[arg(long, value_name = "MINUTES", default_value_t = status::backup::SCHEDULED_MINUTES, requires = "backup_dir", value_parser = minutes_up_to(10080))]
    pub backup_minutes: u16,

    /// Keep the newest N scheduled backups (1 to 1000).
    #[arg(long, value_name = "N", default_value_t = status::backup::SCHEDULED_KEPT, requires = "backup_dir", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub backup_keep: u16,

    /// The bucket.
    #[command(flatten)]
    pub store: super::StoreArgs,

    /// Its recovery points.
    #[command(flatten)]
    pub recovery: super::RecoveryArgs,
}

/// Arguments of `metadata backup`.
#[derive(Parser, Debug)]
#[command(mut_arg("data", |arg| arg.help("Data directory of `holdfast up`, of the metadata leader, or of a stopped replica [default: use the kubeconfig]")))]
pub struct BackupArgs {
    /// Backup file to write, or - for standard output; an existing backup is replaced.
    ///
    /// Store it on a different disk from the data directory.
    pub file: PathBuf,

    /// Fetch this scheduled backup of the leader instead of taking a new one; `latest` is the newest.
    #[arg(long, value_name = "NAME")]
    pub scheduled: Option<String>,

    /// Protect the backup from compaction and deduplication for DAYS days (0 to 3650).
    ///
    /// Use the time for which you keep the file. `holdfast metadata release` ends the protection earlier.
    #[arg(long, value_name = "DAYS", default_value_t = status::backup::PROTECTED_DAYS, value_parser = protected_days)]
    pub protect_days: u16,

    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,
}

/// Arguments of `metadata release`.
#[derive(Parser, Debug)]
pub struct ReleaseArgs {
    /// IDs of the backups, as shown by `holdfast metadata backups --protected`.
    #[arg(value_name = "ID", required_unless_present = "all")]
    pub ids: Vec<u64>,

    /// Release all protected backups.
    #[arg(long, conflicts_with = "ids")]
    pub all: bool,

    /// Do not ask for confirmation at a terminal.
    #[arg(long, short = 'y')]
    pub yes: bool,

    /// The server.
    #[command(flatten)]
    pub server: super::ServerArg,
}

/// Arguments of `metadata restore`.
#[derive(Parser, Debug)]
#[command(mut_arg("bucket", |arg| {
    let help = "Restore the newest recovery point under this prefix of an S3 bucket, instead of a file";
    arg.requires("recovery_key").help(help).long_help(help)
}))]
pub struct RestoreArgs {
    /// Backup file, or - for standard input.
    #[arg(required_unless_present_any = ["bucket", "disks"], conflicts_with_all = ["bucket", "recovery_key", "allow_older", "yes"])]
    pub file: Option<PathBuf>,

    /// Restore the copy of the metadata on this data disk, instead of a file; repeat it for all disks that are left.
    ///
    /// Stop the process that uses the disks first. They are not changed.
    #[arg(long = "disk", value_name = "PATH", conflicts_with_all = ["file", "bucket", "recovery_key", "allow_older", "yes"])]
    pub disks: Vec<PathBuf>,

    /// Data directory to restore into; stop the process that uses it first.
    ///
    /// A missing or empty directory becomes a metadata replica of the backup's cluster. With the disks of one machine, it
    /// becomes that machine's data directory.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// The bucket.
    #[command(flatten)]
    pub store: super::StoreArgs,

    /// File with the cluster's recovery key; required with --bucket.
    #[arg(long, value_name = "FILE")]
    pub recovery_key: Option<PathBuf>,

    /// Use an older recovery point if the store repeatedly fails to return the newest one.
    #[arg(long)]
    pub allow_older: bool,

    /// Put all volumes in partition 0 for good, even if the cluster had several sets of metadata servers.
    ///
    /// This takes less space, but these volumes can never move to other servers.
    #[arg(long)]
    pub one_partition: bool,

    /// Take the bucket over without asking.
    #[arg(long, short = 'y')]
    pub yes: bool,
}
