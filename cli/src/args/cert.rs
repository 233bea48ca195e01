//! Arguments of `cert`.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};
use uuid::Uuid;

/// Arguments of `cert`.
#[derive(Parser, Debug)]
pub struct CertArgs {
    /// What to do.
    #[command(subcommand)]
    pub what: CertWhat,
}

/// What `cert` can do.
#[derive(Subcommand, Debug)]
pub enum CertWhat {
    /// Begin a cluster: make the authority that all of its certificates come from. Its private key can issue a
    /// certificate for any process of the cluster.
    CreateCa {
        /// Where its key and certificate are kept.
        #[arg(value_name = "DIR")]
        dir: PathBuf,

        /// The cluster's id, for one that an `up` began: `holdfast dump --data DIR cluster` shows it. [default: a new one]
        #[arg(long, value_name = "UUID")]
        cluster: Option<Uuid>,
    },
    /// Make the certificate of one process.
    Create {
        /// Where it is put: tls.crt, tls.key and ca.crt.
        #[arg(value_name = "DIR")]
        dir: PathBuf,

        /// The directory of the authority.
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,

        /// What the process is.
        #[arg(long)]
        role: RoleArg,

        /// The name of its node.
        #[arg(long, value_name = "NAME")]
        node: String,

        /// For how long it is good.
        #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..=3650))]
        days: u16,
    },
}

/// What a process may do in a cluster.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleArg {
    /// The metadata service.
    Metadata,
    /// The disks of a node.
    Agent,
    /// Mounts on a node.
    Client,
    /// Mounts on a node, and volumes: it also deletes them.
    Operator,
}
