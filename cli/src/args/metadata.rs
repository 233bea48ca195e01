//! Arguments of `metadata`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::EnrollArgs;
use super::parse::{address, host_and_port};

/// Arguments of `metadata`.
#[derive(Parser, Debug)]
pub struct MetadataArgs {
    /// What to do.
    #[command(subcommand)]
    pub what: MetadataWhat,
}

/// What `metadata` can do.
#[derive(Subcommand, Debug)]
pub enum MetadataWhat {
    /// Write all metadata of one moment into a file, whether `up` runs or not. The files' data are not in it, but for
    /// those of up to 4 KiB. An older backup at FILE is replaced.
    Backup(BackupArgs),
    /// Serve the metadata of a cluster, until SIGINT or SIGTERM.
    Serve(Box<ServeMetadataArgs>),
    /// Show the replicas of a cluster's metadata: which of them leads, and which lag behind.
    Replicas {
        /// The data directory of a running `metadata serve`.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,

        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Take replicas out of the group for good, so that 1, 3 or 5 are left. Started empty at the address of one that is gone, another one
    /// takes its place without this.
    Remove {
        /// The data directory of a running `metadata serve`, of whichever replica.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,

        /// Their addresses or ids, as `replicas` shows them.
        #[arg(required = true, value_name = "REPLICA")]
        replicas: Vec<String>,
    },
    /// When the majority of the replicas is lost for good: make the stopped one in a data directory the only one, with all that it has.
    /// What only the others had is lost. Take the one whose log is the longest: `holdfast dump --data DIR log` shows it.
    Recover {
        /// The data directory of the replica.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,

        /// The others never come back: their directories are gone, or will be removed before anything is started there.
        #[arg(long, required = true)]
        give_up_others: bool,
    },
    /// Put a backup in the place of the metadata of a stopped data directory, over its disks as they are. Files are as at
    /// the backup; those whose data were freed since are named. The metadata that were there are kept aside.
    Restore(RestoreArgs),
}

/// Arguments of `metadata serve`.
#[derive(Parser, Debug)]
pub struct ServeMetadataArgs {
    /// Where the metadata are kept; made if it is not there. That of an `up` goes on as a cluster's.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Where agents and clients reach it.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub listen: SocketAddr,

    /// All replicas of the metadata, this one among them, 3 or 5 on as many nodes. Those that are new begin a cluster once all of
    /// them run, or join the one that there is.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', value_parser = host_and_port)]
    pub replicas: Vec<String>,

    /// Where the other replicas reach this one, if that is not the address of --listen.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub advertise: Option<String>,

    /// Which of --replicas this one is, counted from 0, in the place of --advertise: the number of a pod in its StatefulSet.
    #[arg(long, value_name = "N", requires = "replicas", conflicts_with = "advertise")]
    pub replica: Option<u8>,

    /// The directory with this process's certificate, of the role metadata.
    #[arg(long, value_name = "DIR")]
    pub certs: PathBuf,

    /// Where the certificate comes from, on Kubernetes.
    #[command(flatten)]
    pub enroll: EnrollArgs,

    /// Make volumes for a CSI driver: it finds this process by the sockets in DIR.
    #[arg(long, value_name = "DIR")]
    pub run: Option<PathBuf>,

    /// Read every stored byte again within so many days, and tell what is bad.
    #[arg(long, value_name = "DAYS", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=365))]
    pub scrub_days: u16,

    /// Serve /metrics, /healthz and /readyz there.
    #[arg(long, value_name = "ADDR", value_parser = address)]
    pub metrics: Option<SocketAddr>,
}

/// Arguments of `metadata backup`.
#[derive(Parser, Debug)]
pub struct BackupArgs {
    /// The backup to be made; keep it on another disk.
    pub file: PathBuf,

    /// The data directory.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
}

/// Arguments of `metadata restore`.
#[derive(Parser, Debug)]
pub struct RestoreArgs {
    /// The backup.
    pub file: PathBuf,

    /// The data directory; no `up` may run on it.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
}
