//! Arguments of `cert`.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};
use status::token::Secret;
use uuid::Uuid;

use super::ServerArg;
use super::parse::days_up_to;
use super::token::{node, secret};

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
    /// Show the CA, the certificate of each member, and the progress of a rotation.
    #[command(visible_aliases = ["show", "list"], alias = "describe")]
    Status {
        /// The server.
        #[command(flatten)]
        server: ServerArg,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Replace the CA and all certificates without interrupting the cluster.
    ///
    /// All members first trust the new CA, then renew their certificates, and finally drop the old CA. Each phase
    /// waits for every member. If a rotation is running, the command does not start another.
    RotateCa {
        /// The server.
        #[command(flatten)]
        server: ServerArg,

        /// Show the progress until the rotation has finished.
        #[arg(long)]
        wait: bool,
    },
    /// Forget the processes of a node that are not running.
    ///
    /// A rotation no longer waits for them, and new processes can join under their names. This does not revoke
    /// their certificates; `holdfast node revoke` does.
    Forget {
        /// The server.
        #[command(flatten)]
        server: ServerArg,

        /// Name of the node.
        #[arg(value_parser = node)]
        node: String,
    },
    /// Give a new certificate to a process that has missed a change of the CA, without restarting it.
    Rejoin {
        /// Token from `holdfast token create`, or a file that contains one.
        #[arg(value_name = "TOKEN_OR_FILE", value_parser = secret)]
        token: Secret,

        /// Data directory of the process.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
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
    /// Replicates volumes to and from other sites.
    Replicator,
}
