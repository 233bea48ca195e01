//! Arguments of `cert`.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};
use uuid::Uuid;

use super::parse::days_up_to;

/// Arguments of `cert`.
#[derive(Parser, Debug)]
pub struct CertArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub what: CertWhat,
}

/// The subcommands of `cert`.
#[derive(Subcommand, Debug)]
pub enum CertWhat {
    /// Create the certificate authority (CA) of a cluster.
    ///
    /// Keep the CA's private key secret: it can issue a certificate for any process in the cluster.
    CreateCa {
        /// Directory for the CA's key and certificate; created if missing.
        #[arg(value_name = "DIR")]
        dir: PathBuf,

        /// ID of an existing cluster [default: a new random ID].
        ///
        /// Use this flag to turn the data directory of a standalone `holdfast up` into a cluster. `holdfast
        /// dump --data DIR cluster` shows its ID.
        #[arg(long, value_name = "UUID")]
        cluster: Option<Uuid>,
    },
    /// Issue a certificate for one process.
    Create {
        /// Directory for tls.crt, tls.key and ca.crt; created if missing.
        #[arg(value_name = "DIR")]
        dir: PathBuf,

        /// Directory of the CA, from `holdfast cert create-ca`.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,

        /// Role of the process, which determines its permissions.
        #[arg(long, ignore_case = true)]
        role: RoleArg,

        /// Name of the node on which the process runs.
        #[arg(long, value_name = "NAME")]
        node: String,

        /// Validity period in days (1 to 3650).
        #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = days_up_to(3650))]
        days: u16,
    },
}

/// The role of a process in a cluster.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleArg {
    /// Runs a replica of the metadata service.
    Metadata,
    /// Serves the disks of a node.
    Agent,
    /// Mounts existing volumes.
    Client,
    /// Mounts, creates and deletes volumes.
    Operator,
}
